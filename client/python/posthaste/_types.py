"""The types of arguments and results."""

import json
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from enum import Enum
from typing import Any, Literal, NotRequired, TypeAlias, TypedDict
from uuid import UUID

Body: TypeAlias = bytes | bytearray | memoryview | str | dict[str, Any] | list[Any]
"""A string is sent as UTF-8, and a dictionary or list as JSON."""
Duration: TypeAlias = float | timedelta | str
"""Seconds, a timedelta, or a string such as "5m"."""
Tenant: TypeAlias = str | int | UUID | Enum
"""The name of a tenant, or an id that stands for its text."""
Settled: TypeAlias = Literal["done", "expired", "gone"]
"""The settlement took effect, the lease was lost, or the message has left the queue."""
DropCause: TypeAlias = Literal[
    "max_deliveries", "rejected", "size_limit", "max_age", "ttl", "idle_queue", "missed", "cancelled"
]
JobState: TypeAlias = Literal["waiting", "delayed", "running", "completed", "failed", "cancelled"]

# Consumers in other languages cannot parse NaN.
encode_json = json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode


def tenant_name(tenant: object) -> str:
    value = tenant.value if isinstance(tenant, Enum) else tenant
    if isinstance(value, bool) or not isinstance(value, str | int | UUID):
        raise TypeError(f"a tenant must be a str, an int, a UUID or an enum of these, not {type(value).__name__}")
    return str(value)


class SendOptions(TypedDict, total=False):
    headers: Mapping[str, str] | None
    id: UUID | str | None
    """Sending the same id again has no effect."""
    sender: str | None
    subject: str | None
    """What the patterns of subscriptions match."""
    delay: Duration | None
    at: datetime | str | None
    """The delivery date, with a time zone, at most 366 days ahead."""
    group: str | None
    """A grouped queue delivers the messages of a group in order."""
    key: str | None
    """Further sends with this key have no effect within `key_window`, by default five minutes."""
    key_window: Duration | None
    priority: int
    """From 0 to 255; the highest is delivered first."""
    ttl: Duration | None
    track: bool
    """Makes the message a job, whose record can be read, awaited and cancelled."""
    tenant: Tenant | None
    """Whose message it is. A queue serves its tenants in turns; a grouped queue has none."""


class WorkOptions(TypedDict, total=False):
    concurrency: int
    lease: Duration | None
    backoff: tuple[Duration, Duration] | None
    """The first and the longest delay after a failure."""
    grace: Duration | None
    """How long a graceful shutdown waits for running handlers."""
    until_empty: bool


class SubscribeOptions(TypedDict, total=False):
    to_topic: bool
    """The target is another topic."""
    match: str | None
    """A subject pattern, such as "eu.#"."""
    where: Sequence[str]
    """Header conditions: "NAME=VALUE", "NAME^=PREFIX", "NAME" or "!NAME"."""
    any: bool
    """One condition suffices."""
    filter: str | None
    """An SNS filter policy, as JSON."""
    filter_body: bool
    fallback: str | None
    """The queue that gets the copies while the target does not exist."""
    wrapped: bool
    """SQS consumers get the JSON envelope of SNS."""
    outlives: bool
    """The subscription stays when its target is deleted."""
    start: str
    """Replays retained messages from "start", a duration before now, or an RFC 3339 time."""
    replace: bool
    """This becomes the topic's only subscription for the target. An existing one is changed, and keeps its progress."""


class TopicSettings(TypedDict, total=False):
    max_age: Duration | None
    max_bytes: int | str | None
    max_messages: int | None
    tags: dict[str, str] | None


class QueueSettings(TopicSettings, total=False):
    grouped: bool | None
    paused: bool | None
    max_deliveries: int | None
    dead_letter: str | None
    backoff: tuple[Duration, Duration] | Duration | None
    max_unused: Duration | None
    share: int | str | None
    expired_to: str | None
    copy_delay: Duration | None
    abandon_after: Duration | None
    overflow: Literal["reject", "drop-oldest"] | None
    keep_dropped: Duration | None
    keep_finished: Duration | None
    concurrency: int | None
    rate: str | None
    """Such as "10/s", "100/h" or "10/s,burst=50"."""
    tenant_concurrency: int | None
    tenant_rate: str | None


class TenantLimits(TypedDict, total=False):
    """A tenant's own limits. Where it has none, those of its queue apply."""

    concurrency: int | None
    """0 pauses the tenant."""
    rate: str | None


class HeldBack(TypedDict):
    by: Literal["snooze", "concurrency", "rate", "tenant_snooze", "tenant_concurrency", "tenant_rate", "tenant_pause"]
    messages: int
    until_millis: int | None
    """The earliest time at which a snooze or a rate lets the last of them through."""


class TenantInfo(TypedDict):
    tenant: str
    available: int
    leased: int
    delayed: int
    concurrency: int | None
    rate: str | None
    held_back: HeldBack | None


class QueueInfo(TypedDict):
    queue: str
    available: int
    leased: int
    delayed: int
    bytes: int
    sent_total: int
    dropped_total: int
    dead_lettered_total: int


class QueueDescription(QueueInfo):
    settings: QueueSettings


class TopicInfo(TypedDict):
    topic: str
    subscriptions: int
    replaying: int
    published_total: int
    copies_total: int
    missed_total: int
    retained: int
    retained_bytes: int


class TopicDescription(TopicInfo):
    settings: TopicSettings


class Failure(TypedDict):
    """Why a message became a dead letter."""

    queue: str
    deliveries: int
    cause: str
    reason: str | None


class MessageDetails(TypedDict):
    priority: int
    expires_at_millis: int | None
    key: str | None
    """The deduplication key, while it is in effect."""
    key_expires_at_millis: int | None


class Attempt(TypedDict):
    attempt: int
    started_at_millis: int
    ended_at_millis: int | None
    outcome: Literal["completed", "nacked", "rejected", "lease_expired"] | None
    worker: str | None
    error: str | None


class JobRecord(TypedDict):
    """What has become of a job."""

    id: str
    queue: str
    position: str
    key: str | None
    task: str | None
    tenant: str | None
    headers: dict[str, str]
    body: bytes
    state: JobState
    summary: str
    """Such as "has failed: out of paper"."""
    stored_at_millis: int
    finished_at_millis: int | None
    attempts: int
    history: list[Attempt]
    """The first attempt, and the last four."""
    progress: str | None
    cancelling: bool
    """Whether it still runs, but was cancelled."""
    cause: str | None
    """Why it has failed."""
    error: str | None
    """That of the last attempt that has ended, unless the job has completed."""
    held_by: str | None
    """The other queue that holds a failed job."""
    result: bytes | None
    result_omitted: str | None
    """Why it has completed without the result that it had."""


class DroppedFilter(TypedDict, total=False):
    cause: DropCause | None
    id: UUID | str | None
    since: datetime | Duration | None
    """Dropped at or after this date, or this long ago."""
    until: datetime | Duration | None


class _LastError(TypedDict):
    cause: str
    reason: str | None


class DroppedInfo(TypedDict):
    cause: DropCause
    dropped_at_millis: int
    attempts: int
    priority: int
    last_error: _LastError | None


class _DroppedCount(TypedDict):
    queue: str
    kept: int


class DroppedStatus(TypedDict):
    keep_dropped_ms: int
    kept: int
    disk_bytes: int
    memory_bytes: int
    memory_bytes_max: int
    restored_total: int
    deleted_total: int
    expired_total: int
    evicted_total: int
    queues: list[_DroppedCount]
    """The 256 queues that keep most."""


class ScheduleOptions(TypedDict, total=False):
    tz: str
    """An IANA time zone; UTC by default."""
    catch_up: Duration | None
    """A tick that is later than this is skipped, unless it is the latest one. Five minutes by default."""
    headers: Mapping[str, str] | None
    group: str | None
    priority: int
    ttl: Duration | None
    """Counted from the tick."""
    tenant: Tenant | None
    track: bool


class ScheduleInfo(TypedDict):
    queue: str
    name: str
    cron: str
    tz: str
    catch_up_ms: int
    body: NotRequired[str]
    body_base64: NotRequired[str]
    headers: list[list[str]]
    group: str | None
    priority: int
    ttl_ms: int | None
    tenant: str | None
    track: bool
    paused: bool
    next_tick_millis: int | None
    last_tick_millis: int | None
    sent_total: int
    skipped_total: int
    blocked_by: str | None
