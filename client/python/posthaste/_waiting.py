"""Waits for native calls, on a thread or in an event loop."""

import asyncio
import contextlib
import importlib
import itertools
import sys
import weakref
from typing import Any, TypeVar

from ._errors import Error
from ._native import Call, Notifier

T = TypeVar("T")

_GEVENT_WAIT_SECONDS = 0.05


class _WaitEnded(Exception):
    pass


def wait_briefly(call: Call[object]) -> bool:
    """Returns whether the result is ready. Under gevent, other greenlets run meanwhile."""
    monkey = sys.modules.get("gevent.monkey")
    if not monkey or not monkey.is_module_patched("socket"):
        return call.wait()
    notifier = Notifier()
    if not call.poll(notifier, 0):
        with contextlib.suppress(_WaitEnded):
            importlib.import_module("gevent.socket").wait_read(notifier.fileno(), _GEVENT_WAIT_SECONDS, _WaitEnded())
    return call.done()


def block_on(call: Call[T]) -> T:
    try:
        while not wait_briefly(call):
            pass
        return call.result()
    except BaseException:
        # A traceback would keep the call alive.
        call.cancel()
        raise


async def result_of(call: Call[T]) -> T:
    """Takes the result in the caller's task, so that a cancellation cannot drop received messages."""
    reactor, token = _Reactor.current(), next(_tokens)
    try:
        await reactor.watch(token, call, takes_result=False)
        return call.result()
    except BaseException:
        reactor.forget(token)
        call.cancel()
        raise


def future_of(call: Call[T]) -> asyncio.Future[T]:
    return _Reactor.current().watch(next(_tokens), call, takes_result=True)


class _Reactor:
    """Completes the futures of one event loop, which keeps it alive."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._notifier = Notifier()
        self._waiting: dict[int, tuple[asyncio.Future[Any], Call[object] | None]] = {}
        loop.add_reader(self._notifier.fileno(), self._on_readable)

    @staticmethod
    def current() -> "_Reactor":
        loop = asyncio.get_running_loop()
        return _reactors.get(id(loop)) or _reactors.setdefault(id(loop), _Reactor(loop))

    def watch(self, token: int, call: Call[object], takes_result: bool) -> asyncio.Future[Any]:
        future = self._loop.create_future()
        is_ready = call.poll(self._notifier, token)
        self._waiting[token] = future, call if takes_result else None
        if is_ready:
            # Every call yields to the loop, so that a busy task cannot starve the others.
            self._loop.call_soon(self._complete, token)
        return future

    def forget(self, token: int) -> None:
        self._waiting.pop(token, None)

    def _on_readable(self) -> None:
        for token in self._notifier.drain():
            self._complete(token)

    def _complete(self, token: int) -> None:
        future, call = self._waiting.pop(token, (None, None))
        if future is None or future.done():
            return
        try:
            future.set_result(call and call.result())
        except Error as error:
            future.set_exception(error)


_reactors: weakref.WeakValueDictionary[int, _Reactor] = weakref.WeakValueDictionary()
_tokens = itertools.count()
