"""What both kinds of worker do before and after a handler."""

import contextlib
import inspect
import logging
from collections.abc import Callable

from .._failures import Reject, Retry, Snooze, decisive, reason_of
from .._job_scope import HandlerError
from .._native import Job, Message
from .._signatures import signature_of

log = logging.getLogger("posthaste")

RECONNECT_SECONDS = 0.5


def check_handler(handler: Callable[[Message], object], is_async: bool) -> None:
    if inspect.iscoroutinefunction(handler) and not is_async:
        raise HandlerError("a blocking worker cannot run an async handler; use `async with posthaste.connect()`")
    try:
        # Some built-in functions have no signature.
        with contextlib.suppress(ValueError):
            signature_of(handler).bind(None)
    except TypeError as error:
        raise HandlerError(f"the handler must take a message as its only argument: {error}") from None


def fail(job: Job, message: Message, error: BaseException) -> None:
    cause = decisive(error)
    if isinstance(cause, Snooze):
        log.info("message %s of queue %s is snoozed %s", message.id, message.queue, cause)
        job.snooze(cause.seconds, cause.tenant)
        return
    if isinstance(cause, Retry):
        log.info("message %s of queue %s is retried: %s", message.id, message.queue, cause)
        job.retry(cause.seconds, reason_of(cause))
        return
    log.error("message %s of queue %s failed in attempt %d", message.id, message.queue, message.attempt, exc_info=error)
    (job.reject if isinstance(cause, Reject) else job.fail)(reason_of(cause))
