"""Compares task workers of two processes on running three-node clusters; see docs/reference/measurements.md.

    python tasks.py POSTHASTE_HOST:PORT RABBITMQ_HOST:PORT VALKEY_HOST:PORT

Needs celery[redis] and dramatiq[rabbitmq]. Each pass drains a backlog of empty tasks with each system in turn.
"""

# mypy: disable-error-code="import-not-found, import-untyped", allow-subclassing-any

import os
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

TASKS = 5_000
WARM_UP = 1_000
PASSES = 3
CELERY = "celery -A tasks:app worker -c 2 --without-gossip --without-mingle --without-heartbeat"
WORKERS = {
    "posthaste": "posthaste worker tasks:app --processes 2",
    "posthaste, with results": "posthaste worker tasks:app --processes 2",
    "celery": CELERY,
    "celery, with results": CELERY,
    "celery, prefetching 256": CELERY + " --prefetch-multiplier 128",
    "dramatiq": "dramatiq tasks:app --processes 2",
}


def job() -> int:
    return os.write(progress, b".")


def discard() -> None:
    """Dramatiq logs a warning for each result that it has no backend for."""
    job()


def declare(system: str, address: str, queue: str, results: str = "") -> tuple[Any, Callable[[], object]]:
    """The system's app, and a function that sends a task. All acknowledge a task after it has run."""
    app: Any
    if system == "posthaste":
        import posthaste

        app = posthaste.App(address)
        return app, app.task(job, queue=queue, track=bool(results)).send
    if system == "celery":
        import celery

        app = celery.Celery(broker=f"amqp://{address}", broker_transport_options={"confirm_publish": True})
        app.conf.update(task_default_queue=queue, task_default_queue_type="quorum", task_acks_late=True)
        app.conf.update(task_ignore_result=not results, worker_enable_remote_control=False)
        app.conf.update(result_backend=f"redis://{results}" if results else None)
        return app, app.task(job).delay
    import dramatiq
    from dramatiq.brokers.rabbitmq import RabbitmqBroker

    class QuorumBroker(RabbitmqBroker):
        def _build_queue_arguments(self, queue_name: str) -> Any:
            return super()._build_queue_arguments(queue_name) | {"x-queue-type": "quorum"}

    app = QuorumBroker(url=f"amqp://{address}", confirm_delivery=True)
    return app, dramatiq.actor(discard, broker=app, queue_name=queue).send


def fill() -> None:
    send()
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda _: send(), range(TASKS - 1)))


def measure(command: list[str], address: str, results: str) -> float:
    with tempfile.NamedTemporaryFile() as file:
        os.environ.update(BENCH=f"{command[0]} {address} bench-{uuid.uuid4()} {results}", BENCH_PROGRESS=file.name)
        subprocess.check_call([sys.executable, "-c", "import tasks; tasks.fill()"])
        times = []
        with subprocess.Popen([sys.executable, "-m", *command], stdout=sys.stderr) as worker:
            for target in (WARM_UP, TASKS):
                while (done := os.path.getsize(file.name)) < target:
                    assert worker.poll() is None
                    time.sleep(0.005)
                times.append((done, time.monotonic()))
            worker.terminate()
    (first, began), (last, ended) = times
    return (last - first) / (ended - began)


def main(ours: str, rabbitmq: str, valkey: str) -> None:
    os.chdir(Path(__file__).parent)
    rates: dict[str, list[float]] = {name: [] for name in WORKERS}
    for _ in range(PASSES):
        for name, command in WORKERS.items():
            address = ours if name.startswith("posthaste") else rabbitmq
            rates[name].append(measure(command.split(), address, valkey if name.endswith("results") else ""))
            print(f"{name}: {rates[name][-1]:.0f}", flush=True)
    for name, found in rates.items():
        print(f"{name}: {statistics.median(found):.0f} ({min(found):.0f} to {max(found):.0f}) tasks a second")


if __name__ == "__main__":
    main(*sys.argv[1:]) if len(sys.argv) == 4 else sys.exit(__doc__)
else:
    progress = os.open(os.environ["BENCH_PROGRESS"], os.O_WRONLY | os.O_APPEND)
    app, send = declare(*os.environ["BENCH"].split())
