"""Runs async calls side by side, for as long as the process has any."""

import asyncio
import concurrent.futures.thread
import contextlib
import contextvars
import sys
import time
import traceback
import types
from collections.abc import Coroutine, Generator
from typing import Any

from .._native import Request
from .app import App
from .call import Output
from .channel import LAST_STARTED, RUNNING, Channel
from .execution import decode_call, execute_async

_HEARTBEAT_SECONDS = 0.25
# A call that runs for this long without an `await` blocks the others.
_STEP_SECONDS_MAX = 0.2
# A thread that outlasts a cancelled call by this long is taken for that call's.
_THREAD_SECONDS_MAX = 0.5


class SharedLoop:
    def __init__(self, app: App, channel: Channel, loop: asyncio.AbstractEventLoop) -> None:
        self._app, self._channel, self._loop = app, channel, loop
        self._calls: dict[int, _Call] = {}
        self._context = contextvars.copy_context()

    def run(self, first: Request) -> None:
        """Returns after the last call has ended."""
        self._start(first)
        self._take_frames()
        self._loop.add_reader(self._channel.socket, self._on_readable)
        self._heartbeat = self._loop.call_later(_HEARTBEAT_SECONDS, self._beat)
        while self._calls:
            # An exit in an asyncio task also interrupts the loop. The call that awaits the task gets it next.
            with contextlib.suppress(SystemExit, KeyboardInterrupt):
                self._loop.run_forever()
        self._heartbeat.cancel()

    def _on_readable(self) -> None:
        self._channel.read()
        self._take_frames()

    def _take_frames(self) -> None:
        while self._channel.has_frame() and (request := self._channel.take_frame()):
            if not request.is_cancellation:
                self._start(request)
            elif call := self._calls.get(request.number):
                call.cancel()

    def _beat(self) -> None:
        self._channel.say_alive()
        self._heartbeat = self._loop.call_later(_HEARTBEAT_SECONDS, self._beat)

    def _start(self, request: Request) -> None:
        call = self._calls[request.number] = _Call(request.number, self._channel.notes)
        call.task = self._loop.create_task(self._run(request, call), context=self._context.copy())

    async def _run(self, request: Request, call: "_Call") -> None:
        result: list[Output] | BaseException | None = None
        try:
            result = None if call.is_cancelled else await call.watch(self._execute(request))
        except BaseException as error:  # noqa: BLE001 - reported
            result = error
        is_cut_short = call.is_cancelled or isinstance(result, BaseException) and call.was_interrupted
        spoils_process = is_cut_short and await _has_lasting_thread()
        del self._calls[request.number]
        if not self._calls:
            # The answer lets the supervisor send a blocking call.
            self._loop.remove_reader(self._channel.socket)
            self._loop.stop()
        result = None if call.is_cancelled else result
        self._channel.finish(request, result, has_blocked=call.has_blocked, spoils_process=spoils_process)

    async def _execute(self, request: Request) -> list[Output]:
        self._channel.notes[LAST_STARTED] = request.number
        return await execute_async(*decode_call(self._app, request.task, request))


class _Call:
    task: asyncio.Task[None]

    def __init__(self, number: int, notes: memoryview) -> None:
        self._number, self._notes, self._is_running = number, notes, False
        self.is_cancelled = self.was_interrupted = self.has_blocked = False

    def cancel(self) -> None:
        self.is_cancelled = True
        if self._is_running:
            self.task.cancel()

    @types.coroutine
    def watch(self, work: Coroutine[Any, Any, list[Output]]) -> Generator[Any, Any, list[Output]]:
        """Awaits `work`, and notes when its code runs, so that a crash or a blocked loop can be blamed on it."""
        resume: Any = work.send
        value: object = None
        self._is_running = True
        try:
            while True:
                self._notes[RUNNING], began = self._number, time.monotonic()
                try:
                    awaited = resume(value)
                except StopIteration as end:
                    return end.value  # type: ignore[no-any-return]
                finally:
                    self._notes[RUNNING] = 0
                    self.has_blocked |= time.monotonic() - began > _STEP_SECONDS_MAX
                try:
                    resume, value = work.send, (yield awaited)
                except BaseException as error:  # noqa: BLE001 - passed on
                    resume, value = work.throw, error
                    self.was_interrupted |= isinstance(error, asyncio.CancelledError)
        finally:
            self._is_running = False


async def _has_lasting_thread() -> bool:
    """A cancellation does not end the function that a call has given to an executor."""
    if not (busy := _executor_frames()):
        return False
    await asyncio.sleep(_THREAD_SECONDS_MAX)
    return bool(busy & _executor_frames())


def _executor_frames() -> set[types.FrameType]:
    frames = (frame for top in sys._current_frames().values() for frame, _ in traceback.walk_stack(top))
    return {
        it
        for it in frames
        if it.f_code.co_name == "run" and it.f_code.co_filename == concurrent.futures.thread.__file__
    }
