"""The exceptions by which a handler judges its message, and the reason that a dead letter records."""

import contextlib
import os
import time
import traceback
from collections.abc import Iterator
from datetime import timedelta

from . import _native
from ._errors import InvalidArgumentError
from ._types import Duration

DELAY_SECONDS_MAX = 12 * 60 * 60
# For an answer without the header Retry-After.
_SNOOZE_SECONDS_DEFAULT = 30
# Leaves room for the place within the 512 bytes that a dead letter keeps.
_EXCEPTION_BYTES_MAX = 300
_LIBRARY_PATHS = (os.path.dirname(os.__file__) + os.sep, os.path.dirname(__file__) + os.sep, "<frozen")


class Reject(Exception):
    """Raised by a handler to fail its message without a retry. A dead letter keeps the text."""

    __module__ = "posthaste"


class Retry(Exception):
    """Raised by a handler to fail its message, and to choose the delay before the next attempt."""

    __module__ = "posthaste"

    def __init__(self, delay: Duration, reason: str = "") -> None:
        super().__init__(delay, reason)
        self.seconds, self.reason = _native.seconds(delay), str(reason)
        if self.seconds > DELAY_SECONDS_MAX:
            raise InvalidArgumentError(f"a retry delay of {delay!r} exceeds 12h; send a new message with delay= or at=")

    def __str__(self) -> str:
        return self.reason or f"after {self.seconds:g}s"


class Snooze(Exception):
    """Raised by a handler to get its message again after a delay, without using up an attempt.

    With `tenant`, all messages of its tenant wait as long; if it has none, those of its queue do.
    """

    __module__ = "posthaste"

    def __init__(self, delay: Duration | None, tenant: bool = False) -> None:
        super().__init__(delay, tenant)
        if not isinstance(tenant, bool):
            raise TypeError(f"Snooze takes tenant=True, for the tenant of its own message, and not {tenant!r}")
        delay = _SNOOZE_SECONDS_DEFAULT if delay is None or delay == "" else delay
        delay = _retry_after(delay) if isinstance(delay, str) else delay
        # A delay that is computed from a date may have passed.
        has_passed = isinstance(delay, int | float) and delay < 0 or isinstance(delay, timedelta) and delay.days < 0
        self.seconds = 0 if has_passed else min(_native.seconds(delay), DELAY_SECONDS_MAX)
        self.tenant = tenant

    def __str__(self) -> str:
        return f"for {self.seconds:g}s" + (", with its tenant" if self.tenant else "")


class SoftTimeLimitExceeded(Exception):
    """Raised in a blocking task at its `soft_time_limit`."""

    __module__ = "posthaste"


def decisive(error: BaseException) -> BaseException:
    """The exception that decides a job's end, which may be within a group."""
    return max(_leaves(error), key=lambda it: (isinstance(it, Reject), isinstance(it, Snooze), isinstance(it, Retry)))


def reason_of(error: BaseException) -> str:
    """The exception, the last frame of the application, and where it was raised if that is in a library."""
    text = "".join(traceback.format_exception_only(error)).strip()
    reason = text.encode(errors="backslashreplace")[:_EXCEPTION_BYTES_MAX]
    frames = traceback.extract_tb(error.__traceback__)
    own = [it for it in frames if not it.filename.startswith(_LIBRARY_PATHS)]
    own = [it for it in own if f"-packages{os.sep}" not in it.filename] or own
    places = (f" (in {it.name}, line {it.lineno} of {it.filename})" for it in own[-1:] + frames[-1:])
    return (reason + "".join(dict.fromkeys(places)).encode(errors="backslashreplace")).decode(errors="ignore")


def time_limit_seconds(time_limit: Duration | None) -> float | None:
    seconds = None if time_limit is None else _native.seconds(time_limit)
    if seconds == 0:
        raise InvalidArgumentError("time_limit must be greater than zero, or None")
    return seconds


def time_limit_error(seconds: float) -> TimeoutError:
    return TimeoutError(f"the job exceeded its time limit of {seconds:g}s")


def _retry_after(text: str) -> Duration:
    """The seconds or the date of the header Retry-After. Other texts stay as they are."""
    with contextlib.suppress(ValueError):
        return float(text)
    # Only here, since it would slow the start of every worker.
    from email.utils import parsedate_to_datetime

    with contextlib.suppress(ValueError):
        return parsedate_to_datetime(text).timestamp() - time.time()
    return text


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            yield from _leaves(member)
    else:
        yield error
