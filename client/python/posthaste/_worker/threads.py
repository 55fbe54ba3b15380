"""The blocking worker."""

import contextvars
import queue
import threading
import time
from collections.abc import Callable

from .._errors import FailedPreconditionError, UnavailableError
from .._failures import time_limit_error, time_limit_seconds
from .._job_scope import HandlerError, JobScope
from .._native import Job, Message, Queue, Worker
from .._types import Duration, WorkOptions
from .._waiting import block_on, wait_briefly
from .handlers import RECONNECT_SECONDS, check_handler, fail, log

# A thread cannot be killed, so only a restart of the process frees those that hang. This many exceed the concurrency.
_ABANDONED_THREADS_MAX = 64


class ThreadRunner:
    def __init__(self, handler: Callable[[Message], object], time_limit: Duration | None, options: WorkOptions) -> None:
        check_handler(handler, is_async=False)
        self._handler, self._time_limit, self._options = handler, time_limit_seconds(time_limit), options
        self._concurrency = options.get("concurrency", 1)
        self._context = contextvars.copy_context()
        self._jobs: queue.SimpleQueue[tuple[int, Job, Message] | None] = queue.SimpleQueue()
        # Jobs with their start times, oldest first. Whoever removes a job ends it: its thread, or the time limit.
        self._running: dict[int, tuple[Job, Message, float]] = {}
        # Running jobs that have lost their message, but still occupy a thread.
        self._cancelled: set[int] = set()
        self._threads: list[threading.Thread] = []
        self._usable_thread_count = 0
        self._fatal: BaseException | None = None

    def run(self, connect: Callable[[], Queue], stop: threading.Event | None) -> None:
        while True:
            try:
                self._worker = Worker(connect(), **self._options)
                break
            except UnavailableError as error:
                log.warning("waiting for the cluster: %s", error)
            time.sleep(RECONNECT_SECONDS)
            if stop and stop.is_set():
                return
        try:
            self._dispatch(stop)
            block_on(self._worker.call)
        except (KeyboardInterrupt, SystemExit):
            self._worker.stop()
            log.warning("waiting for running handlers; interrupt again to stop at once")
            self._dispatch(None)
            raise
        finally:
            self._worker.call.cancel()
            self._jobs.put(None)
        if self._fatal:
            raise self._fatal

    def _dispatch(self, stop: threading.Event | None) -> None:
        while True:
            if stop and stop.is_set():
                self._worker.stop()
            wait_briefly(self._worker.ready())
            events = self._worker.take_events()
            if self._time_limit:
                self._abandon_overdue(self._time_limit)
            self._cancelled = {it for it in [*self._cancelled, *events["cancelled"]] if it in self._running}
            self._worker.set_capacity(self._concurrency - len(self._cancelled))
            for number, (job, message) in events["started"].items():
                self._start(number, job, message)
            for warning in events["warnings"]:
                log.warning("%s", warning)
            if events["ended"]:
                return

    def _start(self, number: int, job: Job, message: Message) -> None:
        if len(self._running) >= self._concurrency:
            job.release()
            return
        self._running[number] = job, message, time.monotonic()
        if self._usable_thread_count < len(self._running):
            # Unlike an executor's threads, these do not block the exit after the grace period.
            self._threads.append(threading.Thread(target=self._serve, name="posthaste-worker", daemon=True))
            self._threads[-1].start()
            self._usable_thread_count += 1
        self._jobs.put((number, job, message))

    def _abandon_overdue(self, limit: float) -> None:
        for number, (job, message, started_at) in self._running.copy().items():
            if time.monotonic() < started_at + limit:
                return
            if self._running.pop(number, None):
                self._usable_thread_count -= 1
                self._threads = [it for it in self._threads if it.is_alive()]
                if (
                    hung := len(self._threads) - self._usable_thread_count
                ) > self._concurrency + _ABANDONED_THREADS_MAX:
                    self._end(
                        FailedPreconditionError(f"{hung} handlers hang beyond their time limit; restart the process")
                    )
                job.cancel()
                fail(job, message, time_limit_error(limit))

    def _serve(self) -> None:
        while started := self._jobs.get():
            if not self._context.copy().run(self._run_job, *started):
                return
        self._jobs.put(None)

    def _run_job(self, number: int, job: Job, message: Message) -> bool:
        """Returns false if the time limit has ended the job, and this thread was replaced."""
        failure, is_skipped = None, message.cancelled or self._fatal
        try:
            if not is_skipped:
                with JobScope() as scope:
                    scope.finish(self._handler(message))
        except BaseException as error:  # noqa: BLE001 - logged and recorded
            failure = error
        if not self._running.pop(number, None):
            return False
        try:
            if failure is not None:
                raise failure
            # A handler may return early once it is told.
            if not is_skipped and not message.cancelled:
                job.succeed()
        except HandlerError as error:
            self._end(error)
        except BaseException as error:  # noqa: BLE001 - logged and recorded
            fail(job, message, error)
        finally:
            job.release()
        return True

    def _end(self, error: BaseException) -> None:
        self._fatal = error
        self._worker.stop()
