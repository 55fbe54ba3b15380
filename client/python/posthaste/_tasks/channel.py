"""A pool process's link to its supervisor: the frames of src/frames.rs, and the notes of src/pool_process.rs."""

import faulthandler
import logging
import mmap
import os
import resource
import signal
import socket
import sys
import threading
from collections.abc import Callable

from .._failures import Reject, Retry, Snooze, decisive, reason_of
from .._native import Request, finished_frame, progress_frame
from .app import REFUSED_FOLLOW_UP
from .call import Success, Worker
from .execution import UnknownTaskError

log = logging.getLogger("posthaste")

RUNNING, LAST_STARTED, _CANCELLED = 0, 1, 2
_LENGTH_BYTES = 8
_NUMBERS_BYTES = 24
_READ_BYTES = 1 << 16
_MAXRSS_UNIT_BYTES = 1 if sys.platform == "darwin" else 1_024


class Channel:
    def __init__(self, socket_descriptor: int, notes_descriptor: int) -> None:
        for descriptor in (socket_descriptor, notes_descriptor):
            os.set_inheritable(descriptor, False)
        self.socket = socket.socket(fileno=socket_descriptor)
        # An application may have set a default timeout.
        self.socket.setblocking(True)
        self.notes = memoryview(mmap.mmap(notes_descriptor, _NUMBERS_BYTES)).cast("Q")
        self._notes_descriptor, self._process, self._unread = notes_descriptor, os.getpid(), bytearray()
        # Any thread of a task may report its progress.
        self._writing = threading.RLock()

    def note_stacks(self) -> None:
        """At a crash, and when the supervisor asks. It works while a task holds the GIL."""
        os.lseek(self._notes_descriptor, _NUMBERS_BYTES, os.SEEK_SET)
        faulthandler.enable(self._notes_descriptor)
        faulthandler.register(signal.SIGUSR2, self._notes_descriptor)

    def read(self) -> None:
        """Waits for more bytes."""
        try:
            data = self.socket.recv(_READ_BYTES)
        except ConnectionError:
            data = b""
        if not data:
            _end_with_supervisor()
        self._unread += data

    def has_frame(self) -> bool:
        return len(self._unread) >= _LENGTH_BYTES + int.from_bytes(self._unread[:_LENGTH_BYTES])

    def take_frame(self) -> Request | None:
        """`None` asks the process to exit."""
        while not self.has_frame():
            self.read()
        end = _LENGTH_BYTES + int.from_bytes(self._unread[:_LENGTH_BYTES])
        frame = bytes(self._unread[_LENGTH_BYTES:end])
        del self._unread[:end]
        return Request(frame) if frame else None

    def say_alive(self) -> None:
        self._write(bytes(_LENGTH_BYTES))

    def worker_for(self, request: Request, is_cancelled: Callable[[], bool] | None = None) -> Worker:
        number = request.number

        def report_progress(text: str) -> None:
            if os.getpid() == self._process:
                self._write(progress_frame(number, text))

        return Worker(report_progress, is_cancelled or (lambda: self.notes[_CANCELLED] == number))

    def finish(
        self,
        request: Request,
        result: Success | BaseException | None,
        *,
        has_blocked: bool = False,
        spoils_process: bool = False,
    ) -> None:
        """`result` is `None` if the call was cancelled."""
        # The copy of a task that has forked must not answer too.
        if os.getpid() != self._process:
            if isinstance(result, BaseException):
                raise result
            os._exit(0)
        success = Success([], None)
        if isinstance(result, BaseException):
            outcome = _outcome_of(request, result)
        else:
            outcome, success = ("interrupted" if result is None else "succeeded", "", 0), result or success
        memory_bytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * _MAXRSS_UNIT_BYTES
        self._write(finished_frame(request.number, outcome, *success, (has_blocked, spoils_process, memory_bytes)))

    def _write(self, frame: bytes) -> None:
        try:
            with self._writing:
                self.socket.sendall(frame)
        except ConnectionError:
            _end_with_supervisor()


def _outcome_of(request: Request, error: BaseException) -> tuple[str, str, float]:
    cause = decisive(error)
    if isinstance(cause, Snooze):
        log.info("call %s of %s is snoozed %s", request.id, request.task, cause)
        return "snoozed_tenant" if cause.tenant else "snoozed", "", cause.seconds
    if isinstance(cause, Retry):
        return "postponed", reason_of(cause), cause.seconds
    if isinstance(error, UnknownTaskError):
        if error.__cause__:
            log.warning("call %s of %s has an invalid argument: %s", request.id, request.task, error.__cause__)
        return "mismatched", str(error).encode(errors="backslashreplace").decode(), 0
    log.error("call %s of %s raised an exception", request.id, request.task, exc_info=error)
    if hasattr(cause, REFUSED_FOLLOW_UP):
        return "rejected", f"cannot send the follow-ups: {reason_of(cause)}", 0
    return "rejected" if isinstance(cause, Reject) else "failed", reason_of(cause), 0


def _end_with_supervisor() -> None:
    """An exit would end the watchdog before it kills what tasks have left behind."""
    os.killpg(0, signal.SIGKILL)
