"""A call that was sent: its record, its result and its cancellation."""

from collections.abc import Callable
from typing import Any, Generic, Self, TypeVar, cast
from uuid import UUID

from .. import _native
from .._connector import Connector
from .._errors import NotFoundError
from .._native import Receipt
from .._types import Duration, JobRecord, JobState
from .._waiting import block_on, result_of

R = TypeVar("R")
MISSING = object()
"""What the lack of a result decodes to, if the task never returns `None`."""


class JobError(Exception):
    """A job has no result to return."""

    __module__ = "posthaste"

    def __init__(self, record: JobRecord) -> None:
        super().__init__(record)
        self.record = record

    def __str__(self) -> str:
        return f"call {self.record['id']} of {self.record['task']} {self.record['summary']}"


class JobFailedError(JobError):
    """The job is a dead letter or a dropped message."""

    __module__ = "posthaste"


class JobCancelledError(JobError):
    """The job was cancelled before it completed."""

    __module__ = "posthaste"


class ResultOmittedError(JobError):
    """The job has completed, but its return value could not be stored."""

    __module__ = "posthaste"


class Job(Generic[R]):
    """A handle on a call of a task, from `Task.send` or `Task.find`."""

    queue: str
    _connector: Connector
    _name: tuple[UUID | str | None, str | None, str | None]
    """Its id or else its key, and the task that it has to be a call of."""
    _decode: Callable[[bytes | None], Any]

    def record(self) -> JobRecord | None:
        """What has become of the call. `None` if it is not tracked, or its record has ended."""
        return self._own(block_on(self._job(self._connector.connect()).record(0)))

    def result(self, timeout: Duration | None = None) -> R:
        """Waits for the return value. Raises a `JobError`, `TimeoutError` or `NotFoundError` for any other end."""
        if self._may_be_foreign:
            self._found(self.record())
        return self._value(block_on(self._job(self._connector.connect()).record(timeout)))

    def cancel(self) -> JobState:
        """Returns the state afterwards. A running call is stopped, unless it completes first."""
        if self._may_be_foreign:
            self._found(self.record())
        return block_on(self._job(self._connector.connect()).cancel())

    async def record_async(self) -> JobRecord | None:
        """Like `record`, without blocking the event loop."""
        return self._own(await result_of(self._job(await self._connector.connect_async()).record(0)))

    async def result_async(self, timeout: Duration | None = None) -> R:
        """Like `result`, without blocking the event loop."""
        if self._may_be_foreign:
            self._found(await self.record_async())
        return self._value(await result_of(self._job(await self._connector.connect_async()).record(timeout)))

    async def cancel_async(self) -> JobState:
        """Like `cancel`, without blocking the event loop."""
        if self._may_be_foreign:
            self._found(await self.record_async())
        return await result_of(self._job(await self._connector.connect_async()).cancel())

    def _bind(
        self,
        connector: Connector,
        queue: str,
        name: tuple[UUID | str | None, str | None, str | None],
        decode: Callable[[bytes | None], Any],
    ) -> Self:
        self._connector, self.queue, self._name, self._decode = connector, queue, name, decode
        return self

    def _job(self, connection: _native.Connection) -> _native.TrackedJob:
        return _native.TrackedJob(_native.Queue(connection, self.queue, False, False), *self._name)

    @property
    def _may_be_foreign(self) -> bool:
        """The cluster confines a key to a task, but not an id."""
        return self._name[0] is not None and self._name[2] is not None

    def _own(self, found: list[JobRecord]) -> JobRecord | None:
        # A copy from a topic names no task.
        return next((it for it in found if not self._may_be_foreign or it["task"] in (None, self._name[2])), None)

    def _found(self, record: JobRecord | None) -> JobRecord:
        if record is None:
            raise NotFoundError(
                f"queue `{self.queue}` has no such call of this task; it was never sent, it was not tracked (see `track`, "
                "`keep_finished`, `keep_dropped` and the feature level), or its record has ended"
            )
        return record

    def _value(self, found: list[JobRecord]) -> R:
        match record := self._found(self._own(found)):
            case {"state": "failed"}:
                raise JobFailedError(record)
            case {"state": "cancelled"}:
                raise JobCancelledError(record)
            case {"state": "completed", "result_omitted": str()}:
                raise ResultOmittedError(record)
        if record["state"] != "completed":
            raise TimeoutError(str(JobError(record)))
        if (value := self._decode(record["result"])) is MISSING:
            raise ResultOmittedError({**record, "summary": "has completed, but its consumer stored no result"})
        return cast(R, value)


class SentJob(Job[R], Receipt):
    """A `Job` that is also the receipt of its send."""
