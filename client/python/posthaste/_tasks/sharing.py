"""Runs async calls side by side, for as long as the process has any."""

import asyncio
import contextlib
import contextvars
import logging

from .._native import Request
from .app import App
from .attribution import Account, Attribution
from .call import Success
from .channel import LAST_STARTED, Channel
from .execution import EXCEEDED_SECONDS, decode_call, execute_async

log = logging.getLogger("posthaste")

_HEARTBEAT_SECONDS = 0.25
# A thread that outlasts its cancelled call by this long may hang.
_THREAD_SECONDS_MAX = 0.5
# A call is not to blame for exceeding a time limit if other calls have taken this much of it.
_LOST_SHARE_MIN = 0.5


class SharedLoop:
    def __init__(self, app: App, channel: Channel, loop: asyncio.AbstractEventLoop) -> None:
        self._app, self._channel, self._loop = app, channel, loop
        self._calls: dict[int, _Call] = {}
        self._context = contextvars.copy_context()
        self._attribution = Attribution(loop, channel.notes)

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
        context = self._context.copy()
        call = self._calls[request.number] = _Call(self._attribution.open(request.number, context))
        call.task = self._loop.create_task(self._run(request, call), context=context)

    async def _run(self, request: Request, call: "_Call") -> None:
        result = None if call.is_cancelled else await self._execute(request, call)
        account, limit = call.account, getattr(result, EXCEEDED_SECONDS, None)
        if limit and self._attribution.lost_seconds(account) >= _LOST_SHARE_MIN * limit:
            log.warning("call %s of %s is requeued: other calls have used up its time", request.id, request.task)
            result = None
        # A cancellation does not end the function that a call has given to a thread.
        is_cut_short = bool(limit) or call.is_cancelled
        # Their own children end with this process.
        for program in (programs := account.running_programs() if is_cut_short else []):
            with contextlib.suppress(ProcessLookupError):
                program.kill()
        if is_cut_short and account.threads:
            await asyncio.sleep(_THREAD_SECONDS_MAX)
        self._attribution.close(account)
        del self._calls[request.number]
        if not self._calls:
            # The answer lets the supervisor send a blocking call.
            self._loop.remove_reader(self._channel.socket)
            self._loop.stop()
        result, spoils_process = (
            None if call.is_cancelled and not isinstance(result, Success) else result,
            is_cut_short and bool(account.threads or programs),
        )
        self._channel.finish(request, result, has_blocked=account.has_blocked, spoils_process=spoils_process)

    async def _execute(self, request: Request, call: "_Call") -> Success | BaseException:
        self._channel.notes[LAST_STARTED], call.is_running = request.number, True
        worker = self._channel.worker_for(request, lambda: call.is_cancelled)
        try:
            return await execute_async(*decode_call(self._app, request.task, request, worker))
        except BaseException as error:  # noqa: BLE001 - reported
            return error
        finally:
            call.is_running = False


class _Call:
    task: asyncio.Task[None]

    def __init__(self, account: Account) -> None:
        self.account = account
        self.is_running = self.is_cancelled = False

    def cancel(self) -> None:
        self.is_cancelled = True
        if self.is_running:
            self.task.cancel()
