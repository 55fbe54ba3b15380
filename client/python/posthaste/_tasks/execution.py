"""Runs one call, for a pool process or a test."""

import asyncio
import contextvars
import inspect
from collections.abc import Iterable
from typing import Any, NamedTuple, Self, TypeVar

from .._batches import TransactionBuilder
from .._failures import Reject
from .._job_scope import JobScope
from .._native import Message
from . import codec
from .app import App
from .call import NAME_HEADER, TaskCall, running_call, within

T = TypeVar("T", bound=TransactionBuilder)


class UnknownTaskError(LookupError):
    """Only another version of the application can run the call."""

    @classmethod
    def named(cls, name: str) -> Self:
        return cls(f"unknown task `{name}`; deploy it, and import its module with the app")


class Request(NamedTuple):
    """What a pool process needs of a message."""

    id: str
    queue: str
    attempt: int
    headers: dict[str, str]
    body: bytes

    @classmethod
    def of(cls, message: Message) -> Self:
        return cls(message.id, message.queue, message.attempt, message.headers, message.body)


def execute(app: App, request: Request, runner: asyncio.Runner) -> list[str]:
    """Returns the follow-ups, or raises the task's error."""
    return contextvars.copy_context().run(_execute, app, request, runner)


def add_follow_ups(transaction: T, follow_ups: Iterable[str]) -> T:
    for queue, body, options in map(codec.decode, follow_ups):
        transaction.send(queue, body, **options)
    return transaction


def _execute(app: App, request: Request, runner: asyncio.Runner) -> list[str]:
    if not (name := request.headers.get(NAME_HEADER)):
        raise Reject(f"the message is not a call of a task: it has no header `{NAME_HEADER}`")
    if not (task := app._tasks.get(name)):
        raise UnknownTaskError.named(name)
    args, kwargs = _decode_arguments(name, request.body)
    try:
        task._check_arguments(args, kwargs)
    except TypeError as error:
        raise UnknownTaskError(str(error)) from None
    call = TaskCall(name, request.queue, args, kwargs, request.headers, request.id, request.attempt)
    running_call.set(call)
    call._follow_ups = []
    try:
        with within(app._run_hooks, call), JobScope() as scope:
            result = task(*call.args, **call.kwargs)
            if inspect.isawaitable(result):
                runner.run(scope.finish_async(result), context=contextvars.copy_context())
            else:
                scope.finish(result)
        return call._follow_ups
    finally:
        call._follow_ups = None


def _decode_arguments(name: str, body: bytes) -> tuple[list[Any], dict[str, Any]]:
    try:
        decoded = codec.decode(body.decode())
    except Exception as error:
        raise Reject(f"cannot decode the arguments of `{name}`: {type(error).__name__}: {error}") from error
    match {"args": [], "kwargs": {}} | decoded if isinstance(decoded, dict) else None:
        case {"args": list(args), "kwargs": dict(kwargs), **others} if not others:
            return args, kwargs
    raise Reject(f'cannot decode the arguments of `{name}`: expected {{"args": [...], "kwargs": {{...}}}}')
