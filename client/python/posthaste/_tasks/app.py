"""Declares tasks, and sends calls to them."""

import copy
import functools
import inspect
import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Generic, ParamSpec, Self, TypedDict, TypeVar, Unpack, overload

from .. import _native
from .._asyncio import AsyncClient
from .._blocking import Client
from .._connector import Connector
from .._errors import FailedPreconditionError, InvalidArgumentError, TooLargeError
from .._failures import DELAY_SECONDS_MAX, time_limit_seconds
from .._native import Receipt
from .._options import check_options, new_message
from .._types import Duration, SendOptions
from . import codec
from .call import NAME_HEADER, Hook, TaskCall, running_call, within

P = ParamSpec("P")
R = TypeVar("R")
H = TypeVar("H", bound=Hook)

_RETRIES_MAX = 1_000_000
# The most messages of a transaction.
_FOLLOW_UPS_MAX = 4_096


class TaskOptions(TypedDict, total=False):
    queue: str
    name: str
    retries: int
    backoff: tuple[Duration, Duration] | None
    """The first and the longest delay after a failure."""
    time_limit: Duration | None
    priority: int
    cron: str | None
    tz: str


class App:
    """A set of tasks. It takes the arguments of `connect`, and connects at its first send in each process."""

    def __init__(
        self,
        nodes: str | Sequence[str] | None = None,
        *,
        credentials: str | os.PathLike[str] | None = None,
        timeout: Duration = 10,
        connect_timeout: Duration = 5,
    ) -> None:
        self._connector = Connector(nodes, credentials, timeout, connect_timeout, is_for_app=True)
        self._tasks: dict[str, Task[..., Any]] = {}
        # An ordered set.
        self._queues: dict[str, None] = {}
        self._send_hooks: list[Hook] = []
        self._run_hooks: list[Hook] = []

    @overload
    def task(self, function: Callable[P, R], /, **options: Unpack[TaskOptions]) -> "Task[P, R]": ...
    @overload
    def task(self, /, **options: Unpack[TaskOptions]) -> "Callable[[Callable[P, R]], Task[P, R]]": ...
    def task(self, function: Callable[..., Any] | None = None, /, **options: Unpack[TaskOptions]) -> object:
        """A decorator that makes a task of a blocking or async function."""
        check_options("task", options, TaskOptions)
        if function is None:
            return functools.partial(self.task, **options)
        task = Task(self, function, options)
        if task.name in self._tasks and not _is_redefinition(function, self._tasks[task.name]._function):
            raise InvalidArgumentError(f"there already is a task `{task.name}`; give this one another name=")
        self._tasks[task.name], self._queues[task.queue] = task, None
        return task

    def around_send(self, hook: H) -> H:
        """Adds a context manager around each send and follow-up. It may change the call's headers."""
        self._send_hooks.append(hook)
        return hook

    def around_run(self, hook: H) -> H:
        """Adds a context manager around each attempt, in the process that runs it."""
        self._run_hooks.append(hook)
        return hook


class Task(Generic[P, R]):
    """A function that can also be sent to a worker; see `App.task`."""

    def __init__(self, app: App, function: Callable[P, R], options: TaskOptions) -> None:
        self._app, self._function = app, function
        # A decorator may supply some of the arguments itself.
        self._signature = inspect.signature(function, follow_wrapped=False)
        functools.update_wrapper(self, function, updated=())
        self.name = options.get("name") or _default_name(function)
        self.queue = options.get("queue", "default")
        self._retries = options.get("retries", 3)
        self._backoff = [_native.seconds(it) for it in options.get("backoff") or ()]
        self._time_limit = time_limit_seconds(options.get("time_limit", "10m"))
        self._cron, self._tz = options.get("cron"), str(options.get("tz", "UTC"))
        self._options: SendOptions = {"priority": options.get("priority", 0)}
        self._validate()

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self._function(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<Task {self.name} of queue {self.queue!r}>"

    def options(self, *, queue: str | None = None, **options: Unpack[SendOptions]) -> Self:
        """A copy of the task that sends with these options."""
        other = copy.copy(self)
        other.queue, other._options = queue or self.queue, self._options | options
        new_message("options", b"", other._options)
        if Connector.test_cluster:
            self._app._queues[other.queue] = None
        return other

    def send(self, /, *args: P.args, **kwargs: P.kwargs) -> Receipt:
        """Sends a call, and returns once a quorum has it on disk."""
        with within(self._app._send_hooks, call := self._new_call(args, kwargs)):
            body, options = self._encode(call)
            receipt = Client(self._app._connector).queue(call.queue).send(body, **options)
            call.id = receipt.id
            return receipt

    async def send_async(self, /, *args: P.args, **kwargs: P.kwargs) -> Receipt:
        """Like `send`, without blocking the event loop."""
        with within(self._app._send_hooks, call := self._new_call(args, kwargs)):
            body, options = self._encode(call)
            receipt = await AsyncClient(self._app._connector).queue(call.queue).send(body, **options)
            call.id = receipt.id
            return receipt

    def follow_up(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Sends a call if the current task succeeds, in one transaction with its acknowledgement."""
        with within(self._app._send_hooks, call := self._new_call(args, kwargs)):
            body, options = self._encode(call)
            new_message("follow_up", b"", options)
            encoded, current = codec.encode([str(call.queue), body, options]), running_call.get(None)
            if not current or current._follow_ups is None:
                raise FailedPreconditionError(
                    "follow_up() works only while a worker runs a task; elsewhere, use send()"
                )
            if current.name not in self._app._tasks:
                raise FailedPreconditionError(f"`{self.name}` is of another app than `{current.name}`; use send()")
            if len(current._follow_ups) >= _FOLLOW_UPS_MAX:
                raise TooLargeError(f"a task has at most {_FOLLOW_UPS_MAX} follow-ups; divide them among several tasks")
            current._follow_ups.append(encoded)

    def _validate(self) -> None:
        if inspect.isgeneratorfunction(self._function) or inspect.isasyncgenfunction(self._function):
            raise TypeError(f"`{self.name}` is a generator, which would never run; remove its `yield`")
        if type(self._retries) is not int or not 0 <= self._retries <= _RETRIES_MAX:
            raise InvalidArgumentError(f"invalid retries {self._retries!r}; it must be 0 to {_RETRIES_MAX}")
        if self._backoff and not self._backoff[0] <= self._backoff[1] <= DELAY_SECONDS_MAX:
            raise InvalidArgumentError(f"invalid backoff of {self._backoff} seconds; it must rise, to at most 12h")
        new_message("task", b"", self._options)
        if self._cron:
            self._check_arguments((), {}, "its schedule, which has no arguments")

    def _check_arguments(self, args: Sequence[object], kwargs: dict[str, Any], what: str = "these arguments") -> None:
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"the task `{self.name}` does not match {what}: {error}") from None

    def _new_call(self, args: Sequence[object], kwargs: dict[str, Any]) -> TaskCall:
        self._check_arguments(args, kwargs)
        return TaskCall(self.name, self.queue, args, kwargs, dict(self._options.get("headers") or {}))

    def _encode(self, call: TaskCall) -> tuple[str, SendOptions]:
        body = codec.encode({"args": list(call.args), "kwargs": call.kwargs})
        return body, self._options | {"headers": call.headers | {NAME_HEADER: self.name}}


def _is_redefinition(new: Callable[..., object], old: Callable[..., object]) -> bool:
    """As after a reload. Lambdas and closures share their names without being the same."""
    return "<" not in getattr(new, "__qualname__", "<") and _default_name(new) == _default_name(old)


def _default_name(function: Callable[..., object]) -> str:
    module = function.__module__
    if module in ("__main__", "__mp_main__"):
        # The name under which a worker imports the script.
        main = sys.modules[module]
        module = main.__spec__.name if main.__spec__ else Path(getattr(main, "__file__", module)).stem
    return f"{module}.{function.__qualname__}"
