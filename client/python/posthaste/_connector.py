"""Chooses a client's cluster, and connects to it at the first call in each process."""

import asyncio
import atexit
import copy
import os
import sys
import threading
import weakref
from collections.abc import Sequence
from typing import ClassVar, Self

from . import _native, _sends
from ._errors import ClosedError, FailedPreconditionError
from ._types import Duration
from ._waiting import block_on, result_of


class Connector:
    test_cluster: ClassVar["Connector | None"] = None
    """Takes the calls of all apps, and of clients without an explicit address."""
    needs_test_cluster: ClassVar[bool | None] = None
    """Whether the current pytest test may send tasks only to a test cluster."""

    _connection: _native.Connection | None
    _dialling: asyncio.Task[_native.Connection] | None
    _redirect: "tuple[Connector, Connector] | None"
    """A test's cluster, and the connector that replaces this one in that test."""

    def __init__(
        self,
        nodes: str | Sequence[str] | None,
        credentials: str | os.PathLike[str] | None,
        timeout: Duration,
        connect_timeout: Duration,
        *,
        is_for_app: bool = False,
    ) -> None:
        self._is_for_app, self._is_explicit = is_for_app, bool(nodes)
        nodes = os.environ.get("POSTHASTE_NODES", "") if nodes is None else nodes
        credentials = os.environ.get("POSTHASTE_PASS") if credentials is None else credentials
        self._addresses = ([nodes] if nodes.strip() else []) if isinstance(nodes, str) else list(nodes)
        self._credentials = os.path.abspath(credentials) if credentials else None
        self._timeouts = timeout, connect_timeout
        # Variables that were read during a test are that test's choice.
        self._created_in = Connector.test_cluster if self._addresses else None
        self._is_closed = False
        self._reset()

    def duplicate(self) -> Self:
        """An open connector with the same arguments."""
        other = copy.copy(self)
        other._is_closed = False
        other._reset()
        return other

    def connect(self) -> _native.Connection:
        it = self._effective()
        # Without a lock, or each thread would wait for the timeouts of all others during an outage.
        return it._connection or it._adopt(block_on(it._dial()))

    async def connect_async(self) -> _native.Connection:
        it = self._effective()
        if it._connection:
            return it._connection
        dialling = it._dialling
        if not dialling or dialling.done() or dialling.get_loop() is not asyncio.get_running_loop():
            dialling = it._dialling = asyncio.create_task(it._dial_async())
        return await asyncio.shield(dialling)

    def close(self) -> None:
        if closing := self._begin_close():
            block_on(closing)
            _sends.report_failures()

    async def close_async(self) -> None:
        if closing := self._begin_close():
            await result_of(closing)
            _sends.report_failures()

    def _begin_close(self) -> _native.Call[object] | None:
        with self._lock:
            it, self._is_closed = self._redirected(), True
            it._is_closed = True
        return it._connection.close() if it._connection else None

    def _effective(self) -> "Connector":
        if self._is_closed:
            raise _closed()
        if self._is_for_app and not Connector.test_cluster and _needs_test_cluster():
            raise FailedPreconditionError(
                "this test would send a task to a real cluster; request the fixture `posthaste_cluster`, or mark the "
                "test with `posthaste_external`; without pytest, use Cluster.as_default()"
            )
        return self._redirected()

    def _redirected(self) -> "Connector":
        if not (test := Connector.test_cluster):
            self._redirect = None
            return self
        if not self._is_for_app and (self._is_explicit or self._created_in is test):
            return self
        with self._lock:
            if not self._redirect or self._redirect[0] is not test:
                self._redirect = test, Connector(test._addresses, test._credentials or "", *self._timeouts)
            return self._redirect[1]

    def _dial(self) -> _native.Call[_native.Connection]:
        return _native.connect(self._addresses, self._credentials, *self._timeouts)

    async def _dial_async(self) -> _native.Connection:
        try:
            return self._adopt(await result_of(self._dial()))
        finally:
            self._dialling = None

    def _adopt(self, connection: _native.Connection) -> _native.Connection:
        with self._lock:
            if self._is_closed:
                raise _closed()
            self._connection = self._connection or connection
            return self._connection

    def _reset(self) -> None:
        self._lock = threading.RLock()
        self._connection = self._dialling = self._redirect = None
        _connectors.add(self)


def _needs_test_cluster() -> bool:
    if Connector.needs_test_cluster is not None:
        return Connector.needs_test_cluster
    # Django's own test runner has no public sign that it is running.
    return hasattr(getattr(sys.modules.get("django.test.utils"), "_TestState", None), "saved_data")


def _closed() -> ClosedError:
    return ClosedError("the client is closed; call posthaste.connect() for a new one")


_connectors: weakref.WeakSet[Connector] = weakref.WeakSet()


@atexit.register
def _close_all() -> None:
    for connector in list(_connectors):
        connector.close()
    _sends.fail_process_if_unseen()


def _reset_all() -> None:
    for connector in list(_connectors):
        connector._reset()


os.register_at_fork(after_in_child=_reset_all)
