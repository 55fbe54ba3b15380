"""`python -m posthaste worker`; see docs/guide/tasks.md."""

import argparse
import asyncio
import logging
import os
import signal
import sys

from . import _native
from ._errors import Error
from ._tasks.loader import AppNotFoundError, load_app
from ._tasks.supervisor import Supervisor

log = logging.getLogger("posthaste")

_PROCESSES_MAX = 1_024


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m posthaste")
    summary = "Run the tasks of an app in a pool of processes"
    worker = parser.add_subparsers(required=True).add_parser("worker", help=summary, description=summary)
    add = worker.add_argument
    add("app", metavar="MODULE:APP", help="the posthaste.App, like shop.tasks:app")
    add("--processes", type=int, default=_processor_count(), metavar="COUNT", help="tasks to run at once [%(default)s]")
    add("--queues", action="append", default=[], metavar="A,B", help="queues to serve [those of all tasks]")
    add("--lease", type=_duration, default="30s", metavar="DURATION", help="wait after a worker's death [%(default)s]")
    add("--grace", type=_duration, default="25s", metavar="DURATION", help="wait for tasks at shutdown [%(default)s]")
    arguments = parser.parse_args()
    queues = [name.strip() for names in arguments.queues for name in names.split(",")]
    if "" in queues:
        worker.error("--queues has an empty name; write it like mail,default")
    if not 1 <= arguments.processes <= _PROCESSES_MAX:
        worker.error(f"invalid --processes {arguments.processes}; it must be 1 to {_PROCESSES_MAX}")
    if not 0.1 <= arguments.lease <= _native.seconds("12h"):
        worker.error(f"invalid --lease {arguments.lease:g}s; it must be 100ms to 12h")
    try:
        app = load_app(arguments.app)
    except AppNotFoundError as error:
        worker.error(str(error))
    for name in set(queues) - app._queues.keys():
        log.warning("no task names the queue %s; the app has %s", name, ", ".join(app._queues))
    supervisor = Supervisor(app, arguments.app, arguments.processes, arguments.lease, arguments.grace)
    try:
        asyncio.run(_run(supervisor, list(dict.fromkeys(queues) or app._queues)))
    except (Error, OSError) as error:
        sys.exit(f"error: {error}")


async def _run(supervisor: Supervisor, queues: list[str]) -> None:
    def on_signal(number: int) -> None:
        if not supervisor.stopping.is_set():
            log.info("stopping: waiting for running tasks; a second signal kills them")
            supervisor.stop()
        # A terminal that closes may send SIGHUP twice.
        elif number != signal.SIGHUP:
            supervisor.kill_running()

    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
            asyncio.get_running_loop().add_signal_handler(number, on_signal, number)
    await supervisor.run(queues)


def _duration(text: str) -> float:
    try:
        return _native.seconds(text)
    except Error as error:
        raise argparse.ArgumentTypeError(error) from None


def _processor_count() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


if __name__ == "__main__":
    main()
