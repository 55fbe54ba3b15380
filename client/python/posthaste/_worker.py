"""Runs the handlers of a worker, in threads or in tasks. The Rust worker receives, extends and settles."""

import asyncio
import contextlib
import contextvars
import inspect
import logging
import threading
import traceback
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from queue import SimpleQueue

from ._native import Job, Message, Worker
from ._waiting import block_on, result_of

log = logging.getLogger("posthaste")

# Leaves room for the place within the 512 bytes that a dead letter keeps.
_EXCEPTION_BYTES_MAX = 380


class Reject(Exception):
    """Raised by a handler to fail its message without a retry. A dead letter keeps the text."""

    __module__ = "posthaste"


class HandlerError(TypeError):
    """The handler cannot process any message, so the worker ends instead of failing them all."""


def check_handler(handler: Callable[[Message], object], is_async: bool) -> None:
    if inspect.iscoroutinefunction(handler) and not is_async:
        raise HandlerError("a blocking worker cannot run an async handler; use `async with posthaste.connect()`")
    try:
        # Some built-in functions have no signature.
        with contextlib.suppress(ValueError):
            inspect.signature(handler, follow_wrapped=False).bind(None)
    except TypeError as error:
        raise HandlerError(f"the handler must take a message as its only argument: {error}") from None


def _succeed(job: Job, result: object) -> None:
    if result is not None and isinstance(result, Awaitable | Generator | AsyncGenerator):
        if inspect.iscoroutine(result):
            result.close()
        raise HandlerError(f"the handler returned {result!r}, which has not run; it must finish before it returns")
    job.succeed()


def _fail(job: Job, message: Message, error: BaseException) -> None:
    text = "".join(traceback.format_exception_only(error)).strip()
    reason = text.encode(errors="backslashreplace")[:_EXCEPTION_BYTES_MAX]
    for frame in traceback.extract_tb(error.__traceback__, limit=-1):
        reason += f" (in {frame.name}, line {frame.lineno} of {frame.filename})".encode(errors="backslashreplace")
    log.error("message %s of queue %s failed in attempt %d", message.id, message.queue, message.attempt, exc_info=error)
    finish = job.reject if isinstance(error, Reject) else job.fail
    finish(reason.decode(errors="ignore"))


class ThreadRunner:
    def __init__(self, worker: Worker, handler: Callable[[Message], object], concurrency: int) -> None:
        self._worker, self._handler, self._concurrency = worker, handler, concurrency
        self._jobs: SimpleQueue[tuple[Job, Message] | None] = SimpleQueue()
        self._thread_count = 0
        self._fatal: BaseException | None = None

    def run(self, stop: threading.Event | None) -> None:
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
            self._worker.ready().wait()
            events = self._worker.take_events()
            for started in events["started"].values():
                self._jobs.put(started)
            for _ in range(min(len(events["started"]), self._concurrency - self._thread_count)):
                # Unlike an executor's threads, these do not block the exit after the grace period.
                context = contextvars.copy_context()
                threading.Thread(target=context.run, args=[self._serve], name="posthaste-worker", daemon=True).start()
                self._thread_count += 1
            for warning in events["warnings"]:
                log.warning("%s", warning)
            if events["ended"]:
                return

    def _serve(self) -> None:
        while started := self._jobs.get():
            job, message = started
            try:
                if not message.cancelled and not self._fatal:
                    self._run_job(job, message)
            except BaseException as error:  # noqa: BLE001 - `run` raises it
                self._fatal = error
                self._worker.stop()
            finally:
                job.release()
        self._jobs.put(None)

    def _run_job(self, job: Job, message: Message) -> None:
        try:
            _succeed(job, self._handler(message))
        except HandlerError:
            raise
        except Exception as error:  # noqa: BLE001 - logged and recorded
            _fail(job, message, error)


class TaskRunner:
    def __init__(
        self, worker: Worker, handler: Callable[[Message], Awaitable[object]], time_limit: float | None
    ) -> None:
        self._worker, self._handler, self._time_limit = worker, handler, time_limit
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._is_cancelled = False
        self._fatal: HandlerError | None = None
        self._owner = asyncio.current_task()
        self._earlier_cancellations = self._owner.cancelling() if self._owner else 0

    async def run(self, stop: asyncio.Event | None) -> None:
        stopper = asyncio.create_task(self._stop_on(stop or asyncio.Event()))
        try:
            await self._dispatch()
            await result_of(self._worker.call)
        except asyncio.CancelledError:
            self._worker.stop()
            self._cancel_all()
            await self._dispatch()
            raise
        finally:
            stopper.cancel()
            self._worker.call.cancel()
            self._cancel_all()
            await asyncio.wait([stopper, *self._tasks.values()])
        if self._fatal:
            raise self._fatal

    async def _stop_on(self, stop: asyncio.Event) -> None:
        try:
            await stop.wait()
        finally:
            self._worker.stop()

    def _cancel_all(self) -> None:
        self._is_cancelled = True
        for task in self._tasks.values():
            if not task.cancelling():
                task.cancel()

    async def _dispatch(self) -> None:
        while True:
            await result_of(self._worker.ready())
            events = self._worker.take_events()
            for number in events["cancelled"]:
                if task := self._tasks.get(number):
                    task.cancel()
            for number, (job, message) in events["started"].items():
                self._start(number, job, message)
            for warning in events["warnings"]:
                log.warning("%s", warning)
            if events["ended"]:
                return

    def _start(self, number: int, job: Job, message: Message) -> None:
        # A `finally` would not run if the task is cancelled before its first step.
        def on_done(_: object) -> None:
            del self._tasks[number]
            job.release()

        if self._is_cancelled:
            job.release()
        else:
            self._tasks[number] = asyncio.create_task(self._run_job(job, message))
            self._tasks[number].add_done_callback(on_done)

    async def _run_job(self, job: Job, message: Message) -> None:
        if message.cancelled:
            return
        try:
            result = await (self._handle(message) if self._time_limit is None else self._handle_in_time(message))
            # A handler that swallowed its cancellation has not done its work.
            if not self._is_interrupted(message):
                _succeed(job, result)
        except HandlerError as error:
            self._fatal = error
            self._worker.stop()
        except (Exception, asyncio.CancelledError) as error:
            if not self._is_interrupted(message):
                _fail(job, message, error)
            elif isinstance(error, Exception):
                log.warning("the cancelled handler of message %s failed", message.id, exc_info=error)

    def _is_interrupted(self, message: Message) -> bool:
        # When a loop shuts down it cancels all tasks, and a handler may notice that before `run` does.
        is_owner_cancelled = self._owner is not None and self._owner.cancelling() > self._earlier_cancellations
        return self._is_cancelled or is_owner_cancelled or message.cancelled

    async def _handle(self, message: Message) -> object:
        result: object = self._handler(message)
        while result is not None and inspect.isawaitable(result):
            result = await result
        return result

    async def _handle_in_time(self, message: Message) -> object:
        try:
            async with asyncio.timeout(self._time_limit) as limit:
                return await self._handle(message)
        finally:
            if limit.expired():
                raise TimeoutError(f"the job exceeded its time limit of {self._time_limit:g}s")
