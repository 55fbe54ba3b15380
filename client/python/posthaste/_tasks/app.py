"""Declares tasks, and sends calls to them."""

import copy
import functools
import inspect
import json
import os
import sys
from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import date, time
from decimal import Decimal
from pathlib import Path
from typing import Any, Generic, ParamSpec, Self, TypedDict, TypeVar, Unpack, cast, overload
from uuid import UUID

from .. import _native
from .._asyncio import AsyncClient
from .._batches import TransactionBuilder
from .._blocking import Client
from .._connector import Connector
from .._errors import FailedPreconditionError, InvalidArgumentError, TooLargeError
from .._failures import DELAY_SECONDS_MAX, time_limit_seconds
from .._native import Receipt
from .._options import check_options, new_message
from .._signatures import signature_of
from .._types import Duration, SendOptions, Tenant, tenant_name
from . import codec
from .arguments import Parameters, flatten
from .call import NAME_HEADER, Hook, LossHook, Output, TaskCall, running_call, within
from .job import MISSING, Job, SentJob

P = ParamSpec("P")
R = TypeVar("R")
V = TypeVar("V")
H = TypeVar("H", bound=Hook)
T = TypeVar("T", bound=TransactionBuilder)

LOW_PRIORITY_SUFFIX = ".low"
"""Of the queue for the calls that rank below the default, which is the lowest priority of a message."""
REFUSED_FOLLOW_UP = "_posthaste_refused_follow_up"
"""Marks an exception that a retry of its task would raise again, after repeating that task's work."""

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
    soft_time_limit: Duration | None
    priority: int
    ttl: Duration | None
    """A call or tick that has waited this long expires."""
    track: bool
    """Whether its calls have records and results. True by default."""
    tenant: str | None
    """The name of the parameter whose argument is the tenant of a call."""
    cron: str | None
    tz: str
    topic: str | None
    """The task gets each message of this topic as its argument."""
    match: str | None
    where: Sequence[str]


class App:
    """A set of tasks. It takes the arguments of `connect`, and connects at its first send in each process."""

    def __init__(
        self,
        nodes: str | Sequence[str] | None = None,
        *,
        name: str | None = None,
        credentials: str | os.PathLike[str] | None = None,
        timeout: Duration = 10,
        connect_timeout: Duration = 5,
    ) -> None:
        self._connector = Connector(nodes, credentials, timeout, connect_timeout, is_for_app=True)
        self._name = name
        self._tasks: dict[str, Task[..., Any]] = {}
        # An ordered set.
        self._queues: dict[str, None] = {}
        self._send_hooks: list[Hook] = []
        self._run_hooks: list[Hook] = []
        self._loss_hooks: list[LossHook] = []
        self._has_low_priorities = False
        # How `run_tasks` runs a coroutine, if not in an event loop of its own.
        self._run_in_test: Callable[[Coroutine[Any, Any, None]], object] | None = None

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
        """Adds a context manager around each send and follow-up. It may change the call's headers and tenant."""
        self._send_hooks.append(hook)
        return hook

    def around_run(self, hook: H) -> H:
        """Adds a context manager around each attempt, in the process that runs it."""
        self._run_hooks.append(hook)
        return hook

    def send_many(self, calls: Iterable[str]) -> list[SentJob[Any]]:
        """Sends up to 4,096 calls from `Task.prepare` atomically, and returns once a quorum has them on disk."""
        transaction, names = _transaction_of(calls, Client(self._connector).transaction)
        return self._jobs(names, transaction.commit() if names else [])

    async def send_many_async(self, calls: Iterable[str]) -> list[SentJob[Any]]:
        """Like `send_many`, without blocking the event loop."""
        transaction, names = _transaction_of(calls, AsyncClient(self._connector).transaction)
        return self._jobs(names, await transaction.commit() if names else [])

    def publish_follow_up(self, topic: str, body: object, **options: Unpack[SendOptions]) -> None:
        """Publishes a message if the current task succeeds, in one transaction with its acknowledgement."""
        follow_ups = self._follow_ups_of_current("publish_follow_up", topic)
        with _refusing_follow_up():
            headers = dict(options.get("headers") or {})
        call = TaskCall(running_call.get().name, topic, (body,), {}, headers, topic=topic, tenant=options.get("tenant"))
        with within(self._send_hooks, call), _refusing_follow_up():
            if not isinstance(body, str | bytes | bytearray | memoryview):
                body = json.dumps(
                    flatten(body, is_complete=True), default=_as_text, separators=(",", ":"), allow_nan=False
                )
            options |= {"headers": call.headers, "tenant": call.tenant}
            _add(follow_ups, (topic, True, new_message("publish_follow_up", body, options)))

    def _jobs(self, names: list[tuple[str, str]], receipts: list[Receipt]) -> list[SentJob[Any]]:
        """`names` has the queue and the task of each call."""
        jobs: list[SentJob[Any]] = []
        for (queue, name), receipt in zip(names, receipts):
            decode = task._decode_result if (task := self._tasks.get(name)) else _decode_plain
            jobs.append(SentJob(receipt)._bind(self._connector, queue, (receipt.id, None, None), decode))
        return jobs

    def _follow_ups_of_current(self, method: str, target: str) -> list[Output]:
        current = running_call.get(None)
        if not current or current._follow_ups is None:
            other = "send" if method == "follow_up" else "publish"
            raise FailedPreconditionError(
                f"{method}() works only while a worker runs a task, and in that task's thread or context; elsewhere, "
                f"use {other}()"
            )
        if current.name not in self._tasks:
            with _refusing_follow_up():
                raise FailedPreconditionError(f"`{target}` is of another app than `{current.name}`; use send()")
        return current._follow_ups

    def _sources(self, queues: Collection[str]) -> dict[str, str]:
        """These queues and those that come with them, each with the one whose dead-letter queue it shares."""
        sources = {it: it for it in queues}
        for task in self._tasks.values():
            if task._topic and task.queue in sources:
                sources[task._subscriber_queue] = task._subscriber_queue
        if self._has_low_priorities:
            for queue in queues:
                queue = queue.removesuffix(LOW_PRIORITY_SUFFIX)
                sources.pop(queue + LOW_PRIORITY_SUFFIX, None)
                sources[queue + LOW_PRIORITY_SUFFIX] = queue
        return sources


class Task(Generic[P, R]):
    """A function that can also be sent to a worker; see `App.task`."""

    def __init__(self, app: App, function: Callable[P, R], options: TaskOptions) -> None:
        self._app, self._function = app, function
        # A decorator may supply some of the arguments itself.
        self._signature = signature_of(function)
        self._parameters: Parameters | None = Parameters(function)
        functools.update_wrapper(self, function, updated=())
        self.name = options.get("name") or _default_name(function)
        self.queue = options.get("queue", "default")
        self._retries = options.get("retries", 3)
        self._backoff = [_native.seconds(it) for it in options.get("backoff") or ()]
        self._time_limit = time_limit_seconds(options.get("time_limit", "10m"))
        self._soft_time_limit = time_limit_seconds(options.get("soft_time_limit"))
        self._topic, self._match, self._where = options.get("topic"), options.get("match"), options.get("where", ())
        self._subscriber_queue = ".".join(filter(None, [app._name, self.name, "events"]))
        self._finds_events = bool(self._topic)
        self._tenant_parameter = options.get("tenant")
        self._cron, self._tz = options.get("cron"), str(options.get("tz", "UTC"))
        self._options: SendOptions = {"priority": options.get("priority", 0), "track": options.get("track", True)}
        # Unlike the option of a call, the worker knows this one.
        self._has_results = self._options["track"]
        if (ttl := options.get("ttl")) is not None:
            self._options["ttl"] = ttl
        self._validate()

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self._function(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<Task {self.name} of queue {self.queue!r}>"

    def options(self, *, queue: str | None = None, **options: Unpack[SendOptions]) -> Self:
        """A copy of the task that sends with these options."""
        other = copy.copy(self)
        other.queue, other._options = queue or self.queue, self._options | options
        other._finds_events &= not queue
        # Within a task, the error is left to `follow_up`, where it causes no retry.
        if not running_call.get(None):
            new_message("options", b"", other._options)
        if Connector.test_cluster:
            self._app._queues[other.queue] = None
        return other

    @overload
    def send(self: "Task[P, Coroutine[Any, Any, V]]", /, *args: P.args, **kwargs: P.kwargs) -> SentJob[V]: ...
    @overload
    def send(self, /, *args: P.args, **kwargs: P.kwargs) -> SentJob[R]: ...
    def send(self, /, *args: Any, **kwargs: Any) -> SentJob[Any]:
        """Sends a call, and returns once a quorum has it on disk."""
        with within(self._app._send_hooks, call := self._new_call(args, kwargs)):
            body, options = self._encode(call)
            receipt = Client(self._app._connector).queue(call.queue).send(body, **options)
            call.id = receipt.id
            return self._sent(call.queue, receipt)

    @overload
    async def send_async(
        self: "Task[P, Coroutine[Any, Any, V]]", /, *args: P.args, **kwargs: P.kwargs
    ) -> SentJob[V]: ...
    @overload
    async def send_async(self, /, *args: P.args, **kwargs: P.kwargs) -> SentJob[R]: ...
    async def send_async(self, /, *args: Any, **kwargs: Any) -> SentJob[Any]:
        """Like `send`, without blocking the event loop."""
        with within(self._app._send_hooks, call := self._new_call(args, kwargs)):
            body, options = self._encode(call)
            receipt = await AsyncClient(self._app._connector).queue(call.queue).send(body, **options)
            call.id = receipt.id
            return self._sent(call.queue, receipt)

    @overload
    def find(
        self: "Task[P, Coroutine[Any, Any, V]]", id: UUID | str | None = None, *, key: str | None = None
    ) -> Job[V]: ...
    @overload
    def find(self, id: UUID | str | None = None, *, key: str | None = None) -> Job[R]: ...
    def find(self, id: UUID | str | None = None, *, key: str | None = None) -> Job[Any]:
        """A handle on the newest call with this id or key, which need not exist."""
        if (id is None) == (key is None):
            raise InvalidArgumentError("give either the id of a call or key=")
        if not isinstance(key, str | None):
            raise TypeError(f"`key` must be a str, not {type(key).__name__}")
        queue = self._subscriber_queue if self._finds_events and key is None else self.queue
        return Job()._bind(self._app._connector, queue, (id, key, self.name), self._decode_result)

    def prepare(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """A call as text, for `App.send_many`. It may be stored, and sent by another process."""
        with within(self._app._send_hooks, call := self._new_call(args, kwargs)):
            body, options = self._encode(call)
            return codec.encode(flatten([call.queue, body, options]))

    def follow_up(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Sends a call if the current task succeeds, in one transaction with its acknowledgement."""
        follow_ups = self._app._follow_ups_of_current("follow_up", self.name)
        with _refusing_follow_up():
            call = self._new_call(args, kwargs)
        with within(self._app._send_hooks, call), _refusing_follow_up():
            message = new_message("follow_up", *self._encode(call))
            _add(follow_ups, (call.queue, False, message))

    def _sent(self, queue: str, receipt: Receipt) -> SentJob[Any]:
        return SentJob(receipt)._bind(self._app._connector, queue, (receipt.id, None, None), self._decode_result)

    def _encode_result(self, value: object) -> bytes | str | None:
        """The task has done its work, so a value that cannot be stored gives a reason instead of an error."""
        if value is None or not self._has_results:
            return None
        try:
            return codec.encode(self._parameters.flatten_result(value) if self._parameters else flatten(value)).encode()
        except Exception as error:  # noqa: BLE001 - recorded
            reason = f"cannot encode the {type(value).__name__} that it returned: {error}"
            return reason.encode(errors="replace").decode()

    def _decode_result(self, result: bytes | None) -> object:
        if result is None:
            is_expected = self._parameters is not None and self._parameters.excludes_none_as_result()
            return MISSING if is_expected or not self._has_results else None
        return self._parameters.restore_result(_decode_plain(result)) if self._parameters else _decode_plain(result)

    def _validate(self) -> None:
        if inspect.isgeneratorfunction(self._function) or inspect.isasyncgenfunction(self._function):
            raise TypeError(f"`{self.name}` is a generator, which would never run; remove its `yield`")
        if type(self._retries) is not int or not 0 <= self._retries <= _RETRIES_MAX:
            raise InvalidArgumentError(f"invalid retries {self._retries!r}; it must be 0 to {_RETRIES_MAX}")
        if self._backoff and not self._backoff[0] <= self._backoff[1] <= DELAY_SECONDS_MAX:
            raise InvalidArgumentError(f"invalid backoff of {self._backoff} seconds; it must rise, to at most 12h")
        if self._soft_time_limit and self._time_limit and self._soft_time_limit >= self._time_limit:
            raise InvalidArgumentError(f"soft_time_limit must be below the time_limit of {self._time_limit:g}s")
        if (self._match or self._where) and not self._topic:
            raise InvalidArgumentError("match and where select the messages of a topic; add topic=")
        if self._topic and self._cron:
            raise InvalidArgumentError("give topic= or cron=, not both")
        if self._topic and "ttl" in self._options:
            raise InvalidArgumentError("a task with topic= takes no ttl=; give one to the published messages")
        if (parameter := self._tenant_parameter) is not None:
            if self._topic or self._cron:
                raise InvalidArgumentError("a task with topic= or cron= takes no tenant=; its messages have their own")
            if not (self._parameters and self._parameters.has(parameter)):
                raise InvalidArgumentError(
                    f"tenant= names a parameter, and `{self.name}` has no `{parameter}`; for a fixed tenant, send with "
                    "options(tenant=...)"
                )
        new_message("task", b"", self._options)
        if self._topic:
            self._check_arguments((None,), {}, "its topic, whose message is its only argument")
        if self._cron:
            self._check_arguments((), {}, "its schedule, which has no arguments")

    def _check_arguments(self, args: Sequence[object], kwargs: dict[str, Any], what: str = "these arguments") -> None:
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"the task `{self.name}` does not match {what}: {error}") from None

    def _new_call(self, args: Sequence[object], kwargs: dict[str, Any]) -> TaskCall:
        self._check_arguments(args, kwargs)
        headers = dict(self._options.get("headers") or {})
        return TaskCall(self.name, self.queue, args, kwargs, headers, tenant=self._tenant_of(args, kwargs))

    def _tenant_of(self, args: Sequence[object], kwargs: dict[str, Any]) -> Tenant | None:
        if "tenant" in self._options or not (self._tenant_parameter and self._parameters):
            return self._options.get("tenant")
        value = self._parameters.value_of(self._tenant_parameter, args, kwargs)
        try:
            return None if value is None else tenant_name(value)
        except TypeError as error:
            raise TypeError(f"the argument `{self._tenant_parameter}` is the tenant of `{self.name}`: {error}") from None

    def _encode(self, call: TaskCall) -> tuple[str, SendOptions]:
        args, kwargs = (
            self._parameters.flatten(call.args, call.kwargs) if self._parameters else (call.args, call.kwargs)
        )
        body = codec.encode({"args": list(args), "kwargs": kwargs})
        options = self._options | {"headers": call.headers | {NAME_HEADER: self.name}}
        options["tenant"] = None if call.tenant is None else tenant_name(call.tenant)
        # A tenant's limits are those of one queue, and count for more than a low priority.
        if call.tenant is not None and self._app._has_low_priorities and call.queue.endswith(LOW_PRIORITY_SUFFIX):
            call.queue, options["priority"] = call.queue.removesuffix(LOW_PRIORITY_SUFFIX), 0
        return body, options


def _decode_plain(result: bytes | None) -> object:
    if result is None:
        return None
    return codec.decode(result.decode())


def _transaction_of(calls: Iterable[str], begin: Callable[[], T]) -> tuple[T, list[tuple[str, str]]]:
    """Also returns the queue and the task of each call."""
    if isinstance(calls, str):
        raise TypeError("send_many() takes a list of calls, not one")
    decoded, names = [], []
    for call in calls:
        match codec.decode(call) if isinstance(call, str) and call.startswith("[") else None:
            case [str(queue), str(body), dict(options)]:
                decoded.append((queue, False, new_message("send_many", body, cast(SendOptions, options))))
                names.append((queue, options.get("headers", {}).get(NAME_HEADER, "")))
            case _:
                raise TypeError(f"send_many() takes the results of task.prepare(...), not {call!r:.50}")
    transaction = begin()
    transaction._outputs = decoded
    return transaction, names


@contextmanager
def _refusing_follow_up() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        setattr(error, REFUSED_FOLLOW_UP, True)
        raise


def _add(follow_ups: list[Output], output: Output) -> None:
    if len(follow_ups) >= _FOLLOW_UPS_MAX:
        raise TooLargeError(f"a task has at most {_FOLLOW_UPS_MAX} follow-ups; divide them among several tasks")
    # This raises if the name cannot be sent.
    output[0].encode()
    follow_ups.append(output)


def _as_text(value: object) -> str:
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, Decimal | UUID):
        return str(value)
    raise TypeError(f"a message cannot have a value of type {type(value).__name__}; convert it to JSON's types")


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
