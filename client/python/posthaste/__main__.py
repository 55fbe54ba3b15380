"""`python -m posthaste worker`; see docs/guide/task-workers.md."""

import argparse
import logging
import os
import sys
import urllib.parse
from collections.abc import Callable
from typing import TypeVar

from . import _native
from ._errors import Error
from ._tasks.health import serve_health
from ._tasks.loader import AppNotFoundError, load_app
from ._tasks.reaping import fork_reaper
from ._tasks.supervisor import Supervisor

T = TypeVar("T")

log = logging.getLogger("posthaste")

_COUNTS_MAX = {"processes": 1_024, "concurrency": 4_096, "max_calls_per_process": 10**12}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m posthaste")
    summary = "Run the tasks of an app in a pool of processes"
    worker = parser.add_subparsers(required=True).add_parser("worker", help=summary, description=summary)
    add, duration, size = worker.add_argument, _checked(_native.seconds), _checked(_native.size)
    add("app", metavar="MODULE:APP", help="the posthaste.App, like shop.tasks:app")
    add(
        "--processes",
        type=int,
        default=_native.processor_count(),
        metavar="COUNT",
        help="size of the pool [%(default)s]",
    )
    add("--concurrency", type=int, default=256, metavar="COUNT", help="async calls in each process [%(default)s]")
    add("--queues", action="append", default=[], metavar="A,B", help="queues to serve [those of all tasks]")
    add("--lease", type=duration, default="30s", metavar="DURATION", help="wait after a worker's death [%(default)s]")
    add("--grace", type=duration, default="25s", metavar="DURATION", help="wait for tasks at shutdown [%(default)s]")
    add("--max-calls-per-process", type=int, metavar="COUNT", help="replace a process after this many calls")
    add(
        "--max-memory-per-process", type=size, metavar="SIZE", help="replace a process that has used this much, like 1G"
    )
    add("--metrics", type=_checked(_address), metavar="HOST:PORT", help="serve /healthz, /readyz and /metrics here")
    add("--no-setup", action="store_true", help="leave schedules, subscriptions and settings to another worker")
    flags = parser.parse_args()
    flags.queues = [name.strip() for names in flags.queues for name in names.split(",")]
    if "" in flags.queues:
        worker.error("--queues has an empty name; write it like mail,default")
    for name, most in _COUNTS_MAX.items():
        if (count := getattr(flags, name)) is not None and not 1 <= count <= most:
            worker.error(f"invalid --{name.replace('_', '-')} {count}; it must be 1 to {most}")
    if not 0.1 <= flags.lease <= _native.seconds("12h"):
        worker.error(f"invalid --lease {flags.lease:g}s; it must be 100ms to 12h")
    if os.getpid() == 1:
        fork_reaper()
    try:
        app = load_app(flags.app)
    except AppNotFoundError as error:
        worker.error(str(error))
    for name in set(flags.queues) - app._sources(app._queues).keys():
        log.warning("no task names the queue %s; the app has %s", name, ", ".join(app._queues))
    supervisor = Supervisor(app, flags)
    try:
        if flags.metrics:
            host, port = flags.metrics
            log.info("health and metrics are on port %d", serve_health(host, port, supervisor.status))
    except OSError as error:
        sys.exit(f"error: cannot listen at the address of --metrics: {error}")
    try:
        supervisor.run()
    except (Error, OSError) as error:
        sys.exit(f"error: {error}")


def _checked(parse: Callable[[str], T]) -> Callable[[str], T]:
    def checked(text: str) -> T:
        try:
            return parse(text)
        except ValueError as error:
            raise argparse.ArgumentTypeError(error) from None

    return checked


def _address(text: str) -> tuple[str, int]:
    address = urllib.parse.urlsplit(f"//{text}")
    if not address.hostname or address.port is None:
        raise ValueError(f"`{text}` is not an address; write it like 127.0.0.1:7402")
    return address.hostname, address.port


if __name__ == "__main__":
    main()
