"""Watches enqueued sends, so that a process outlives them and reports the failures that nobody has seen.

The watcher is not a daemon thread, because `multiprocessing` waits for threads but skips `atexit`.
"""

import asyncio
import ctypes
import logging
import os
import sys
import threading
import time
from collections import deque
from typing import Any, NamedTuple

from ._native import Call

log = logging.getLogger("posthaste")

POLL_SECONDS = 0.001
_REPORT_SECONDS = 0.05
# Older failures are only in the log.
_FAILURES_MAX = 65_536


class Send(NamedTuple):
    owner: object
    """Stands for its client. `None` if a job answers for it."""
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
        self._lock, self._late_exit = threading.RLock(), threading.Lock()
        # Bounded by the backpressure of `enqueue`.
        self._sends: list[Send] = []
        self._failed: deque[Send] = deque(maxlen=_FAILURES_MAX)
        self._is_running = False

    def watch(self, send: Send) -> None:
        with self._lock:
            is_watched = not _is_exiting() and (self._is_running or self._start())
            if is_watched:
                self._sends.append(send)
        if not is_watched:
            while not send.call.done():
                time.sleep(POLL_SECONDS)
            self._on_done([send])
            if _is_exiting():
                self.fail_process_if_unseen()

    def report_failures(self) -> None:
        done: list[Send] = []
        with self._lock:
            sends, self._sends = self._sends, []
            for send in sends:
                (done if send.call.done() else self._sends).append(send)
            self._on_done(done)

    def raise_unseen(self, owner: object, *, unless: object) -> None:
        """`unless` is an exception that is on its way already."""
        with self._lock:
            self.report_failures()
            errors = [error for it in self._failed if it.owner is owner and (error := it.unseen_error())]
            if errors and not unless:
                self._failed = deque((it for it in self._failed if it.owner is not owner), _FAILURES_MAX)
                errors[0].add_note(f"{len(errors)} enqueued send(s) failed, and nobody has read their results")
                raise errors[0]

    def fail_process_if_unseen(self) -> None:
        """Python cannot change the exit code this late, and an exit right now would lose what files have buffered."""
        if self._has_unseen():
            libc = ctypes.CDLL(None)
            libc["__cxa_atexit"](libc["_exit"], ctypes.c_void_p(1), None)

    def _has_unseen(self) -> bool:
        with self._lock:
            self.report_failures()
            return any(it.unseen_error() for it in self._failed)

    def _on_done(self, sends: list[Send]) -> None:
        failed = [it for it in sends if it.unseen_error()]
        _log_failures(failed)
        self._failed += (it for it in failed if it.owner)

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
                    break
        multiprocessing = sys.modules.get("multiprocessing")
        if (
            multiprocessing
            and multiprocessing.parent_process()
            and self._failed
            and self._late_exit.acquire(blocking=False)
        ):
            self._end_child_process()

    def _end_child_process(self) -> None:
        """Such a process ends with `os._exit` after its last thread."""
        own = threading.current_thread()
        while others := [it for it in threading.enumerate() if it is not own and not it.daemon and it.is_alive()]:
            others[0].join()
        if self._has_unseen():
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(1)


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
raise_unseen, fail_process_if_unseen = _watcher.raise_unseen, _watcher.fail_process_if_unseen
