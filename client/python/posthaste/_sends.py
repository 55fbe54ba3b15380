"""Watches enqueued sends, so that a process outlives them and logs the failures that nobody has seen.

The watcher is not a daemon thread, because `multiprocessing` waits for threads but skips `atexit`.
"""

import asyncio
import logging
import os
import threading
import time
from typing import Any, NamedTuple

from ._native import Call

log = logging.getLogger("posthaste")

POLL_SECONDS = 0.001
_REPORT_SECONDS = 0.05


class Send(NamedTuple):
    queue: str
    call: Call[object]
    future: asyncio.Future[Any] | None = None

    def unseen_error(self) -> BaseException | None:
        # `Future.exception()` would mark the error as seen.
        if self.future and self.future._log_traceback:
            return self.future._exception
        return self.call.error()


class _Watcher:
    def __init__(self) -> None:
        self.reset()
        os.register_at_fork(after_in_child=self.reset)

    def reset(self) -> None:
        self._lock = threading.RLock()
        # Bounded by the backpressure of `enqueue`.
        self._sends: list[Send] = []
        self._is_running = False

    def watch(self, send: Send) -> None:
        with self._lock:
            is_watched = not _is_exiting() and (self._is_running or self._start())
            if is_watched:
                self._sends.append(send)
        if not is_watched:
            while not send.call.done():
                time.sleep(POLL_SECONDS)
            _log_failures([send])

    def report_failures(self) -> None:
        done: list[Send] = []
        with self._lock:
            sends, self._sends = self._sends, []
            for send in sends:
                (done if send.call.done() else self._sends).append(send)
        _log_failures(done)

    def _start(self) -> bool:
        try:
            threading.Thread(target=self._run, name="posthaste-sends", daemon=False).start()
        except RuntimeError:
            return False
        self._is_running = True
        return True

    def _run(self) -> None:
        while True:
            time.sleep(_REPORT_SECONDS)
            self.report_failures()
            with self._lock:
                if not self._sends:
                    self._is_running = False
                    return


def _is_exiting() -> bool:
    """Whether it is too late for the caller to keep the process alive with a thread."""
    main = threading.main_thread()
    return not main.is_alive() and (threading.current_thread() is main or threading.current_thread().daemon)


def _log_failures(sends: list[Send]) -> None:
    failures: dict[tuple[str, type], list[BaseException]] = {}
    for send in sends:
        if error := send.unseen_error():
            failures.setdefault((send.queue, type(error)), []).append(error)
    for (queue, kind), errors in failures.items():
        log.error("%d enqueued send(s) to queue %s failed: %s: %s", len(errors), queue, kind.__name__, errors[0])


_watcher = _Watcher()
watch, report_failures = _watcher.watch, _watcher.report_failures
