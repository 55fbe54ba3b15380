"""The asyncio worker."""

import asyncio
import signal
import threading
import traceback
from collections.abc import Awaitable, Callable
from typing import TypeVar

from .._errors import Error
from .._failures import time_limit_error, time_limit_seconds
from .._job_scope import HandlerError, JobScope
from .._native import Job, Message, Queue, Worker
from .._types import Duration, WorkOptions
from .._waiting import result_of
from .handlers import RECONNECT_SECONDS, check_handler, fail, log

T = TypeVar("T")

_STOP_POLL_SECONDS = 0.05


async def wait_for_cluster(call: Callable[[], Awaitable[T]], stop: asyncio.Event | threading.Event) -> T | None:
    """Repeats an idempotent call through an outage. Returns `None` if `stop` is set first."""
    while True:
        try:
            return await call()
        except Error as error:
            # A new cluster supports all calls only once all of its nodes have started.
            if error.code not in ("unavailable", "outcome_unknown", "unsupported"):
                raise
            log.warning("waiting for the cluster: %s", error)
        await asyncio.sleep(RECONNECT_SECONDS)
        if stop.is_set():
            return None


class AsyncRunner:
    def __init__(
        self, handler: Callable[[Message], Awaitable[object]], time_limit: Duration | None, options: WorkOptions
    ) -> None:
        check_handler(handler, is_async=True)
        self._handler, self._time_limit, self._options = handler, time_limit_seconds(time_limit), options
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._is_cancelled = False
        self._fatal: HandlerError | None = None
        self._owner = asyncio.current_task()
        self._earlier_cancellations = self._owner.cancelling() if self._owner else 0

    async def run(self, connect: Callable[[], Awaitable[Queue]], stop: asyncio.Event | threading.Event | None) -> None:
        stop = stop or asyncio.Event()
        if not (queue := await wait_for_cluster(connect, stop)):
            return
        self._worker = Worker(queue, **self._options)
        stopper = asyncio.create_task(self._stop_on(stop))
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

    async def _stop_on(self, stop: asyncio.Event | threading.Event) -> None:
        try:
            if isinstance(stop, asyncio.Event):
                await stop.wait()
            else:
                while not stop.is_set():
                    await asyncio.sleep(_STOP_POLL_SECONDS)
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
            await (self._handle_in_time(message, self._time_limit) if self._time_limit else self._handle(message))
            # A handler that swallowed its cancellation has not done its work.
            if not self._is_interrupted(message):
                job.succeed()
        except HandlerError as error:
            self._fatal = error
            self._worker.stop()
        except BaseException as error:
            if _is_from_signal(error):
                raise
            # An exit in a subtask ends the event loop, which cancels the worker.
            if not self._is_interrupted(message) or isinstance(error, SystemExit):
                fail(job, message, error)
            elif isinstance(error, Exception):
                log.warning("the cancelled handler of message %s failed", message.id, exc_info=error)
            # For threads that the handler has left running.
            job.cancel()

    def _is_interrupted(self, message: Message) -> bool:
        # When a loop shuts down it cancels all tasks, and a handler may notice that before `run` does.
        is_owner_cancelled = self._owner is not None and self._owner.cancelling() > self._earlier_cancellations
        return self._is_cancelled or is_owner_cancelled or message.cancelled

    async def _handle(self, message: Message) -> None:
        with JobScope() as scope:
            await scope.finish_async(self._handler(message))

    async def _handle_in_time(self, message: Message, seconds: float) -> None:
        now = asyncio.get_running_loop().time
        deadline = now() + seconds
        try:
            async with asyncio.timeout_at(deadline) as limit:
                await self._handle(message)
        finally:
            if limit.expired():
                raise time_limit_error(seconds)
        if now() > deadline:
            raise TimeoutError(f"{time_limit_error(seconds)} while it blocked the event loop; use asyncio.to_thread")


def _is_from_signal(error: BaseException) -> bool:
    """A signal handler raises its exception in whichever task is running, but means the process."""
    if not isinstance(error, SystemExit):
        return isinstance(error, KeyboardInterrupt)
    handlers = (signal.getsignal(number) for number in signal.valid_signals())
    codes = [getattr(getattr(it, "func", it), "__code__", None) for it in handlers]
    return any(frame.f_code in codes for frame, _ in traceback.walk_tb(error.__traceback__))
