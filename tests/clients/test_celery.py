"""Celery behind a load balancer, while one node after another is killed."""

import collections
import contextlib
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from cluster import connect, until
from support import Queue

TASKS = int(os.environ.get("TASKS", 400))
KILL_SECONDS = float(os.environ.get("KILL_SECONDS", 1))
WORKERS = 4
# Sends are paced, so that the run lasts for several kills on any machine.
TASKS_PER_SECOND = 150


@contextlib.contextmanager
def worker(log):
    command = [sys.executable, "-m", "celery", "-A", "shop", "worker", "-c", "2", "-l", "info", "-n", log.stem]
    with log.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file, start_new_session=True) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def test_each_task_has_its_effect_once(cluster, balancer, tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL_SQS", balancer.url)
    from shop import ship

    ledger, logs = tmp_path / "ledger", [tmp_path / f"worker{number}.log" for number in range(WORKERS)]
    queue = Queue(connect(balancer.url, attempts=5), "celery")

    def produce_and_drain():
        for number in range(TASKS):
            time.sleep(max(0, began + number / TASKS_PER_SECOND - time.monotonic()))
            ship.delay(str(ledger), number)
        until(lambda: queue.counts()[0] == 0, 60 + TASKS / 10)

    with contextlib.ExitStack() as stack:
        workers = [stack.enter_context(worker(log)) for log in logs]
        until(lambda: all(" ready." in log.read_text() for log in logs), 180)
        began, kills = time.monotonic(), 0
        running = ThreadPoolExecutor(1).submit(produce_and_drain)
        while True:
            until(lambda: running.done() or time.monotonic() >= began + (kills + 1) * KILL_SECONDS)
            if running.done():
                break
            # Two of three kills hit the leader.
            leader, kills = cluster.leader()["node"], kills + 1
            victim = leader if kills % 3 else 1 + leader % 3
            cluster.kill(victim)
            queue.counts()
            cluster.start(victim)
        running.result()
        until(lambda: queue.counts() == (0, 0, 0), 180)
        assert [process.poll() for process in workers] == [None] * WORKERS, f"see the logs in {tmp_path}"

    effects = collections.Counter(map(int, ledger.read_text().split()))
    lost = [number for number in range(TASKS) if number not in effects]
    repeated = [number for number, count in effects.items() if count > 1]
    print(f"{TASKS} tasks, {kills} kills, {len(lost)} lost, {len(repeated)} repeated, {time.monotonic() - began:.0f} s")
    assert kills > 0 and (lost, repeated) == ([], [])
