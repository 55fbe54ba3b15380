"""Keeps Django's database connections usable from one call to the next, whichever thread has them."""

import asyncio
import contextlib
import contextvars
import importlib
import logging
import threading
from collections.abc import Iterator
from typing import Any

from .call import TaskCall

log = logging.getLogger("posthaste")


class FreshConnections:
    """A hook that does for a call what Django does for a request."""

    def __init__(self) -> None:
        self._database = importlib.import_module("django.db")
        self._started_calls = self._running_calls = 0
        self._has_async_queries = False
        importlib.import_module("django.db.backends.signals").connection_created.connect(self._watch, weak=False)

    @contextlib.contextmanager
    def __call__(self, _: TaskCall) -> Iterator[None]:
        self._started_calls += 1
        self._running_calls += 1
        self._close_old()
        try:
            yield
        finally:
            self._running_calls -= 1
            self._close_old()
            if self._has_async_queries and not self._running_calls:
                # They share one thread, on which this waits for its turn. No call waits for it.
                executor = importlib.import_module("asgiref.sync").SyncToAsync.single_thread_executor
                executor.submit(contextvars.Context().run, self._close_old)

    def _watch(self, connection: Any, **_: object) -> None:
        """Only its own thread may use a connection, so it checks itself before its first query after a call began."""
        self._has_async_queries |= threading.current_thread() is not threading.main_thread()
        opened, checked_at = connection.connection, self._started_calls

        def check() -> None:
            nonlocal checked_at
            if checked_at != self._started_calls and connection.connection is opened and connection.autocommit:
                checked_at = self._started_calls
                if not connection.in_atomic_block and not connection.is_usable():
                    connection.close()
            type(connection).close_if_health_check_failed(connection)

        connection.close_if_health_check_failed = check

    def _close_old(self) -> None:
        with contextlib.suppress(RuntimeError):
            asyncio.get_running_loop()
            return
        # A task that has succeeded must not fail here.
        try:
            self._database.reset_queries()
            self._database.close_old_connections()
        except Exception:
            log.exception("cannot close the database connections")
