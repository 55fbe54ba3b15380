"""The work that a handler has begun. Its job succeeds only when all of that has."""

import asyncio
import concurrent.futures
import inspect
import operator
import time
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Generator, Iterable
from contextvars import ContextVar
from typing import Self

from . import _sends
from ._errors import FailedPreconditionError


class HandlerError(TypeError):
    """The handler cannot process any message, so the worker ends instead of failing them all."""


class JobScope:
    def __init__(self) -> None:
        self.open_transactions: set[object] = set()
        self.value: object = None
        """What the handler has returned, once that is finished."""
        self._sends: deque[_sends.Send] = deque()
        self._is_open = True

    @staticmethod
    def current() -> "JobScope | None":
        # A background task inherits the variable, and may outlive the job.
        scope = _current.get()
        return scope if scope and scope._is_open else None

    def __enter__(self) -> Self:
        self._token = _current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        self._is_open = False
        _current.reset(self._token)

    def finish(self, result: object) -> None:
        """Waits for the futures that the handler has returned and the sends that it has enqueued."""
        self.value = _with_items(result, [_wait_for(it) for it in _items(result)])
        while not self._is_finished():
            time.sleep(_sends.POLL_SECONDS)

    async def finish_async(self, result: object) -> None:
        self.value = await _await_all(result)
        while not self._is_finished():
            await asyncio.sleep(_sends.POLL_SECONDS)

    def _is_finished(self) -> bool:
        self._is_open = False
        while self._sends and self._sends[0].call.done():
            if error := self._sends.popleft().unseen_error():
                raise error
        if self.open_transactions:
            raise FailedPreconditionError(
                "the handler began a transaction that has not committed; call or await commit(), or call discard()"
            )
        return not self._sends


def track(send: _sends.Send) -> None:
    """Makes the process, and the current job if there is one, wait for a send."""
    if scope := JobScope.current():
        # Its failure is the job's.
        send = send._replace(owner=None)
        scope._sends.append(send)
    _sends.watch(send)


def _wait_for(item: object) -> object:
    while isinstance(item, concurrent.futures.Future):
        item = item.result()
    _check_has_run(item)
    return item


async def _await_all(result: object) -> object:
    values = []
    for item in _items(result):
        if isinstance(item, concurrent.futures.Future):
            item = asyncio.wrap_future(item)
        if inspect.isawaitable(item):
            item = await _await_all(await item)
        _check_has_run(item)
        values.append(item)
    return _with_items(result, values)


def _with_items(result: object, values: list[object]) -> object:
    """`result`, with these values in place of its futures."""
    if all(map(operator.is_, _items(result), values)):
        return result
    return tuple(values) if isinstance(result, tuple) else values if isinstance(result, list | set) else values[0]


def _items(result: object) -> Iterable[object]:
    return () if result is None else result if isinstance(result, list | tuple | set) else [result]


def _check_has_run(result: object) -> None:
    if isinstance(result, Awaitable | Generator | AsyncGenerator):
        if inspect.iscoroutine(result):
            result.close()
        raise HandlerError(f"the handler returned {result!r}, which has not run; it must finish before it returns")


_current: ContextVar[JobScope | None] = ContextVar("posthaste_job_scope", default=None)
