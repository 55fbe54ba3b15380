"""Decides what becomes of a call after an attempt."""

import asyncio
import logging
import random
import time
from typing import Any

from .._asyncio import AsyncClient
from .._errors import Error, LeaseLostError
from .._native import Job, Message
from .app import Task
from .execution import add_follow_ups
from .protocol import Outcome

log = logging.getLogger("posthaste")

_UNKNOWN_TASK_DELAYS = (2, 10 * 60)
_COMMIT_PAUSE_SECONDS = 0.2
_WARNING_INTERVAL_SECONDS = 10


def fail(job: Job, message: Message, task: Task[..., Any] | None, outcome: Outcome) -> None:
    what = f"call {message.id} of queue {message.queue}, attempt {message.attempt}"
    if outcome.kind == "rejected" or (outcome.kind != "unknown" and task and message.attempt > task._retries):
        log.error("%s, failed and is not retried: %s", what, outcome.reason)
        job.reject(outcome.reason)
        return
    log.warning("%s, failed: %s", what, outcome.reason)
    if outcome.kind == "unknown":
        job.retry(_doubled(message.attempt, *_UNKNOWN_TASK_DELAYS), outcome.reason)
    elif outcome.retry_seconds is not None:
        job.retry(outcome.retry_seconds, outcome.reason)
    elif task and task._backoff:
        job.retry(_doubled(message.attempt, *task._backoff) * random.uniform(0.5, 1), outcome.reason)
    else:
        job.fail(outcome.reason)


async def commit(
    client: AsyncClient, job: Job, message: Message, task: Task[..., Any] | None, outcome: Outcome
) -> None:
    """Acknowledges a call together with its follow-ups. A repetition is safe, since it needs the same lease."""
    warn_at = time.monotonic() + _WARNING_INTERVAL_SECONDS
    try:
        while not message.cancelled:
            try:
                await add_follow_ups(client.transaction().ack(message), outcome.follow_ups).commit()
                return job.succeed()
            except LeaseLostError:
                return
            except (Error, ValueError) as error:
                if not isinstance(error, Error) or (not error.retryable and error.effect == "none"):
                    return fail(job, message, task, Outcome("failed", f"cannot send the follow-ups: {error}"))
                if time.monotonic() > warn_at:
                    log.warning("cannot send the follow-ups of call %s yet: %s", message.id, error)
                    warn_at = time.monotonic() + _WARNING_INTERVAL_SECONDS
            await asyncio.sleep(_COMMIT_PAUSE_SECONDS)
    finally:
        job.release()


def _doubled(attempt: int, first: float, longest: float) -> float:
    return min(first * 2.0 ** min(attempt - 1, 64), longest)
