"""Describes an app to the worker in Rust, passes signals on to it, and writes its log."""

import argparse
import inspect
import logging
import os
import signal
import socket
import sys
import time
from typing import Any

from .._errors import UnavailableError
from .._native import Pool
from .._waiting import block_on, wait_briefly
from .._worker.handlers import RECONNECT_SECONDS
from .app import LOW_PRIORITY_SUFFIX, App, Task
from .loader import default_name

log = logging.getLogger("posthaste")


class Supervisor:
    def __init__(self, app: App, flags: argparse.Namespace) -> None:
        self._app, self._flags = app, flags
        self._pool: Pool | None = None
        self._signals: list[int] = []

    def run(self) -> None:
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
                signal.signal(number, self._on_signal)
        while not (pool := self._pool):
            if self._signals:
                return
            try:
                self._pool = Pool(self._app._connector.connect(), self._describe())
            except UnavailableError as error:
                log.warning("waiting for the cluster: %s", error)
                time.sleep(RECONNECT_SECONDS)
        is_stopping = has_ended = False
        while not has_ended:
            has_ended = wait_briefly(pool.call)
            if self._signals and not is_stopping:
                is_stopping = True
                pool.stop(at_once=False)
                log.info("stopping: waiting for running tasks; a second signal kills them")
            for level, line in pool.take_log():
                log.log(level, "%s", line)
        pool.call.result()

    def status(self) -> tuple[str | None, str]:
        """Why the worker cannot run calls now, and its metrics."""
        return block_on(self._pool.status()) if self._pool else ("waiting for the cluster", "")

    def _on_signal(self, number: int, _: object) -> None:
        # A terminal that closes may send SIGHUP twice.
        if self._pool:
            self._pool.stop(at_once=bool(self._signals) and number != signal.SIGHUP)
        self._signals.append(number)

    def _describe(self) -> dict[str, Any]:
        app, flags = self._app, self._flags
        sources = app._sources(flags.queues or app._queues)
        places = {queue: at for at, queue in enumerate(sources)}
        return {
            "command": [sys.executable, "-u", "-m", f"{__package__}.child", flags.app, str(os.getpid())],
            "name": app._name or default_name(flags.app),
            "is_named": bool(app._name),
            "worker": f"{socket.gethostname():.54}:{os.getpid()}",
            "tasks": [self._describe_task(it) for it in app._tasks.values()],
            "queues": list(app._sources(app._queues)),
            "sources": [
                (queue, f"{owner}.dead", places.get(owner) if queue == owner + LOW_PRIORITY_SUFFIX else None)
                for queue, owner in sources.items()
            ],
            "reports_losses": bool(app._loss_hooks),
            "processes": flags.processes,
            "concurrency": flags.concurrency,
            "lease": flags.lease,
            "grace": flags.grace,
            "calls_per_process": flags.max_calls_per_process,
            "memory_per_process": flags.max_memory_per_process,
            "sets_up": not flags.no_setup,
        }

    def _describe_task(self, task: Task[..., Any]) -> dict[str, Any]:
        schedule = task.queue, task._cron, task._tz, task._options["priority"], task._options.get("ttl")
        subscription = task._subscriber_queue, task._topic, task._match, list(task._where)
        return {
            "name": task.name,
            "retries": task._retries,
            "backoff": tuple(task._backoff) or None,
            "time_limit": task._time_limit,
            "is_async": self._flags.concurrency > 1 and inspect.iscoroutinefunction(task._function),
            "track": task._options["track"],
            "schedule": schedule if task._cron else None,
            "subscription": subscription if task._topic else None,
        }
