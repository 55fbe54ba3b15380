"""Tells which of the async calls of a process runs now, has a thread or a program, or has held the others up.

A call includes the asyncio tasks that it starts, since they inherit its context.
"""

import asyncio
import contextvars
import functools
import time
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from typing import Any

from .channel import RUNNING

# A call that runs for this long without an `await` blocks the others.
_STEP_SECONDS_MAX = 0.2

_current: contextvars.ContextVar["Account"] = contextvars.ContextVar("posthaste_account")


class Account:
    """What one call does and suffers."""

    def __init__(self, number: int, loop_seconds: float) -> None:
        self.number, self.has_blocked = number, False
        self.threads: set[object] = set()
        self.programs: list[asyncio.SubprocessTransport] = []
        # The time that calls had run in the event loop before it began, and its own since.
        self.loop_seconds = loop_seconds
        # For how long it has waited for a thread, while other calls had them.
        self.queued_seconds = 0.0
        self._counted_until = 0.0

    def running_programs(self) -> list[asyncio.SubprocessTransport]:
        return [it for it in self.programs if it.get_returncode() is None]

    def end_wait(self, since: float) -> None:
        """A function no longer waits for a thread."""
        now = time.monotonic()
        if not self.threads:
            self.queued_seconds += now - max(since, self._counted_until)
        self._counted_until = now


class Attribution:
    """asyncio has no hook for this, and a wrapper around each coroutine would break libraries that inspect them."""

    def __init__(self, loop: asyncio.AbstractEventLoop, notes: memoryview) -> None:
        self._notes, self._step_began, self._loop_seconds = notes, 0.0, 0.0
        self._accounts: set[Account] = set()
        self._run_in_executor = loop.run_in_executor
        run = asyncio.Handle._run

        def run_watched(handle: Any) -> None:
            account = handle._context.get(_current)
            if account not in self._accounts or handle._loop is not loop:
                return run(handle)
            notes[RUNNING], self._step_began = account.number, time.monotonic()
            try:
                run(handle)
            finally:
                self._end_step(account)

        asyncio.Handle._run = run_watched  # type: ignore[assignment, method-assign]
        loop.run_in_executor = self._run_in_watched_thread  # type: ignore[assignment, method-assign]
        for name in ("subprocess_exec", "subprocess_shell"):
            setattr(loop, name, functools.partial(_start_watched_program, getattr(loop, name)))

    def open(self, number: int, context: contextvars.Context) -> Account:
        self._accounts.add(account := Account(number, self._loop_seconds))
        context.run(_current.set, account)
        return account

    def lost_seconds(self, account: Account) -> float:
        """For how long other calls have had the event loop, or the threads that it needed."""
        return self._loop_seconds - account.loop_seconds + account.queued_seconds

    def close(self, account: Account) -> None:
        self._end_step(account)
        self._accounts.remove(account)

    def _end_step(self, account: Account) -> None:
        if self._notes[RUNNING] != account.number:
            return
        self._notes[RUNNING] = 0
        seconds = time.monotonic() - self._step_began
        self._loop_seconds += seconds
        account.loop_seconds += seconds
        account.has_blocked |= seconds > _STEP_SECONDS_MAX

    def _run_in_watched_thread(
        self, executor: Executor | None, func: Callable[..., object], *args: object
    ) -> asyncio.Future[object]:
        account = _current.get(None)
        # Other executors may pickle the function.
        if not account or not (executor is None or type(executor) is ThreadPoolExecutor):
            return self._run_in_executor(executor, func, *args)
        since, has_started, thread = time.monotonic(), False, object()

        def run() -> object:
            nonlocal has_started
            has_started = True
            account.end_wait(since)
            account.threads.add(thread)
            try:
                return func(*args)
            finally:
                account.end_wait(since)
                account.threads.remove(thread)

        future = self._run_in_executor(executor, run)
        future.add_done_callback(lambda _: None if has_started else account.end_wait(since))
        return future


async def _start_watched_program(start: Callable[..., Any], /, *args: object, **kwargs: object) -> object:
    transport, protocol = await start(*args, **kwargs)
    if account := _current.get(None):
        account.programs = [*account.running_programs(), transport]
    return transport, protocol
