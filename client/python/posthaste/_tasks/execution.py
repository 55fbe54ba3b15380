"""Runs one call, for a pool process or a test."""

import asyncio
import contextlib
import contextvars
import inspect
import json
import signal
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from decimal import Decimal
from typing import Any, Protocol, Self, TypeAlias
from zoneinfo import ZoneInfoNotFoundError

from .._failures import Reject, SoftTimeLimitExceeded
from .._job_scope import JobScope
from . import codec
from .app import App, Task
from .arguments import Arguments
from .call import Output, Success, TaskCall, Worker, running_call, within

Runner: TypeAlias = Callable[[Coroutine[Any, Any, None]], object]

EXCEEDED_SECONDS = "_posthaste_exceeded_seconds"
"""The time limit, on the exception that its end has caused."""


class UnknownTaskError(LookupError):
    """Only another version of the application can run the call."""

    @classmethod
    def named(cls, name: str) -> Self:
        return cls(f"unknown task `{name}`; deploy it, and import its module with the app")


class Delivery(Protocol):
    """What a call needs of its message."""

    @property
    def id(self) -> str: ...
    @property
    def queue(self) -> str: ...
    @property
    def attempt(self) -> int: ...
    @property
    def topic(self) -> str | None: ...
    @property
    def subject(self) -> str | None: ...
    @property
    def tenant(self) -> str | None: ...
    @property
    def headers(self) -> dict[str, str]: ...
    @property
    def body(self) -> bytes: ...


def decode_call(app: App, name: str, message: Delivery, worker: Worker | None = None) -> tuple[Task[..., Any], TaskCall]:
    if not (task := app._tasks.get(name)):
        raise UnknownTaskError.named(name)
    is_event = bool(task._topic) and f".{message.queue}".endswith(f".{name}.events")
    try:
        args, kwargs = _decode_event(task, message.body) if is_event else _decode_arguments(message.body)
    except ZoneInfoNotFoundError as error:
        raise UnknownTaskError(f"the task `{name}` got an unknown time zone; install the package tzdata") from error
    except Exception as error:
        raise Reject(f"cannot decode the arguments of `{name}`: {type(error).__name__}: {error}") from error
    try:
        task._check_arguments(args, kwargs)
    except TypeError as error:
        raise UnknownTaskError(str(error)) from None
    try:
        if task._parameters:
            args, kwargs = task._parameters.restore(args, kwargs, is_foreign=is_event)
    except TypeError as error:
        if is_event:
            raise Reject(f"the task `{name}` does not match this message: {error}: {error.__cause__}") from None
        raise UnknownTaskError(f"the task `{name}` does not match these arguments: {error}") from error.__cause__
    details = message.headers, message.id, message.attempt, message.topic, message.subject, message.tenant
    call = TaskCall(name, message.queue, args, kwargs, *details)
    call._worker = worker
    return task, call


def execute(task: Task[..., Any], call: TaskCall, run: Runner, *, is_limited: bool) -> Success:
    """Raises the task's error. The supervisor keeps the hard time limit."""
    soft_limit = task._soft_time_limit if is_limited else None

    def in_own_context() -> Success:
        with _attempt(task, call) as (scope, follow_ups):
            with _interrupted_after(task, soft_limit) if soft_limit else contextlib.nullcontext():
                result = task(*call.args, **call.kwargs)
            if inspect.isawaitable(result):
                run(_within_soft_limit(task, scope.finish_async(result), soft_limit))
            else:
                scope.finish(result)
        return Success(follow_ups, task._encode_result(scope.value))

    return contextvars.copy_context().run(in_own_context)


async def execute_async(task: Task[..., Any], call: TaskCall) -> Success:
    """Like `execute`, in an asyncio task of its own."""
    with _attempt(task, call) as (scope, follow_ups):
        try:
            async with asyncio.timeout(task._time_limit) as limit:
                await _within_soft_limit(
                    task, scope.finish_async(task(*call.args, **call.kwargs)), task._soft_time_limit
                )
        except TimeoutError as error:
            if not limit.expired():
                raise
            raise _exceeded(TimeoutError, task, "time limit", task._time_limit, error) from None
        if limit.expired():
            raise _exceeded(TimeoutError, task, "time limit", task._time_limit, None)
    return Success(follow_ups, task._encode_result(scope.value))


@contextlib.contextmanager
def _attempt(task: Task[..., Any], call: TaskCall) -> Iterator[tuple[JobScope, list[Output]]]:
    running_call.set(call)
    call._follow_ups = []
    try:
        with within(task._app._run_hooks, call), JobScope() as scope:
            yield scope, call._follow_ups
    finally:
        call._follow_ups = None


async def _within_soft_limit(task: Task[..., Any], work: Awaitable[None], seconds: float | None) -> None:
    if seconds is None:
        return await work
    try:
        async with asyncio.timeout(seconds) as limit:
            await work
    except TimeoutError as error:
        if not limit.expired():
            raise
        raise _exceeded(SoftTimeLimitExceeded, task, "soft time limit", seconds, error) from None


@contextlib.contextmanager
def _interrupted_after(task: Task[..., Any], seconds: float) -> Iterator[None]:
    is_running = True

    def interrupt(*_: object) -> None:
        if is_running:
            raise _exceeded(SoftTimeLimitExceeded, task, "soft time limit", seconds, None)

    earlier = signal.signal(signal.SIGUSR1, interrupt)
    timer = threading.Timer(seconds, signal.pthread_kill, [threading.get_ident(), signal.SIGUSR1])
    timer.start()
    try:
        yield
    finally:
        is_running = False
        timer.cancel()
        timer.join()
        signal.signal(signal.SIGUSR1, earlier)


def _exceeded(
    kind: type[Exception], task: Task[..., Any], limit: str, seconds: float | None, timeout: TimeoutError | None
) -> Exception:
    """The traceback of the cancellation behind `timeout` shows where the task was waiting."""
    cancellation = timeout and timeout.__context__
    error = kind(f"the task `{task.name}` exceeded its {limit} of {seconds:g}s")
    setattr(error, EXCEEDED_SECONDS, seconds)
    return error.with_traceback(cancellation.__traceback__ if cancellation else None)


def _decode_event(task: Task[..., Any], body: bytes) -> Arguments:
    annotation = task._parameters and task._parameters.first_annotation()
    if annotation in (bytes, bytes | None):
        return [body], {}
    is_text = annotation == str | None or isinstance(annotation, type) and issubclass(annotation, str)
    return [body.decode() if is_text else json.loads(body, parse_float=Decimal)], {}


def _decode_arguments(body: bytes) -> Arguments:
    decoded = codec.decode(body.decode())
    match {"args": [], "kwargs": {}} | decoded if isinstance(decoded, dict) else None:
        case {"args": list(args), "kwargs": dict(kwargs), **others} if not others:
            return args, kwargs
    raise ValueError('expected {"args": [...], "kwargs": {...}}')
