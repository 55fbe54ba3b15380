"""The asyncio API. It mirrors `_blocking`."""

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Self, Unpack
from uuid import UUID

from . import _native
from ._batches import TransactionBuilder, batch_of
from ._connector import Connector
from ._job_scope import track
from ._native import Message, NewMessage, Receipt
from ._options import check_options, new_message
from ._sends import Send, raise_unseen
from ._types import (
    Body,
    DroppedFilter,
    DroppedStatus,
    Duration,
    Failure,
    JobRecord,
    JobState,
    MessageDetails,
    QueueDescription,
    QueueInfo,
    QueueSettings,
    ScheduleInfo,
    ScheduleOptions,
    SendOptions,
    Settled,
    SubscribeOptions,
    Tenant,
    TenantInfo,
    TenantLimits,
    TopicDescription,
    TopicInfo,
    TopicSettings,
    WorkOptions,
)
from ._waiting import future_of, result_of
from ._worker.coroutines import AsyncRunner


def connect_async(
    nodes: str | Sequence[str] | None = None,
    *,
    credentials: str | os.PathLike[str] | None = None,
    timeout: Duration = 10,
    connect_timeout: Duration = 5,
) -> "AsyncClient":
    """Like `connect`, for an asyncio client that connects at its first call. It needs no running event loop."""
    return AsyncClient(Connector(nodes, credentials, timeout, connect_timeout))


class AsyncQueue:
    """A handle on a queue, which need not exist."""

    def __init__(self, connector: Connector, name: str, transient_ids: bool, must_exist: bool) -> None:
        self.name, self._must_exist = name, must_exist
        self._connector = connector
        self._transient_ids = transient_ids

    async def send(self, body: Body, **options: Unpack[SendOptions]) -> Receipt:
        """Sends a message, and returns once a quorum has it on disk. Creates the queue if necessary."""
        return await result_of((await self._queue()).send(new_message("send", body, options)))

    async def send_many(self, messages: Iterable[Body | NewMessage]) -> list[Receipt]:
        """Sends up to 4,096 messages atomically."""
        return await result_of((await self._queue()).send_many(batch_of(messages)))

    async def enqueue(self, body: Body, **options: Unpack[SendOptions]) -> asyncio.Future[Receipt]:
        """Starts a send after this client's earlier ones. Waits only while too many are in flight."""
        if room := (await self._connector.connect_async()).backpressure():
            await result_of(room)
        call = (await self._queue()).send(new_message("enqueue", body, options))
        future = future_of(call)
        track(Send(self._connector, self.name, call, future))
        return future

    async def receive(self, count: int = 1, *, wait: Duration = 0, lease: Duration = 30) -> list[Message]:
        """Leases up to `count` messages. Waits up to `wait` for the first, and returns none if none arrives."""
        return await result_of((await self._queue()).receive(count, wait, lease))

    async def ack(self, *messages: Message) -> list[Settled]:
        """Acknowledges messages, which removes them."""
        return await result_of((await self._queue()).ack(messages))

    async def nack(self, *messages: Message, delay: Duration = 0, reason: str = "") -> list[Settled]:
        """Requeues messages after `delay`, or else the queue's backoff. A dead letter keeps `reason`."""
        return await result_of((await self._queue()).nack(messages, delay, reason))

    async def snooze(self, *messages: Message, delay: Duration, tenant: bool = False) -> list[Settled]:
        """Requeues messages after `delay`, without counting their deliveries. See `Snooze` for `tenant`."""
        return await result_of((await self._queue()).snooze(messages, delay, tenant))

    async def reject(self, *messages: Message, reason: str = "") -> list[Settled]:
        """Fails messages without a retry. They move to the dead-letter queue, or are dropped if there is none."""
        return await result_of((await self._queue()).reject(messages, reason))

    async def extend(self, *messages: Message, lease: Duration = 30) -> list[Settled]:
        """Lets the leases end `lease` from now."""
        return await result_of((await self._queue()).extend(messages, lease))

    async def work(
        self,
        handler: Callable[[Message], Awaitable[object]],
        *,
        stop: asyncio.Event | threading.Event | None = None,
        time_limit: Duration | None = None,
        **options: Unpack[WorkOptions],
    ) -> None:
        """Runs `handler` in a task for each message. A return acknowledges it, and an exception requeues it."""
        check_options("work", options, WorkOptions)
        await AsyncRunner(handler, time_limit, options).run(self._queue, stop)

    async def browse(self, count: int = 100, *, after: Message | None = None) -> list[Message]:
        """Reads messages in order without receiving them. For the next page, give the last one as `after`."""
        return await result_of((await self._queue()).browse(count, after))

    async def get(self, id: UUID | str) -> Message | None:
        """Reads the message with this id without receiving it."""
        return await result_of((await self._queue()).get(id))

    async def remove(self, id: UUID | str) -> bool:
        """Deletes the message with this id, unless it has left the queue. Returns whether there was one."""
        return await result_of((await self._queue()).remove(id))

    async def complete(self, message: Message, result: Body) -> Settled:
        """Acknowledges a message, and stores a result in the record of its job."""
        return await result_of((await self._queue()).complete(message, result))

    async def progress(self, message: Message, text: str) -> Settled:
        """Shows the first 128 bytes of `text` in the record of a running job."""
        return await result_of((await self._queue()).progress(message, text))

    async def record(
        self, id: UUID | str | None = None, *, key: str | None = None, wait: Duration | None = 0
    ) -> JobRecord | None:
        """The newest job with this id or key, once it is finished or `wait` has passed. `None` waits for ever."""
        return next(iter(await result_of(_native.TrackedJob(await self._queue(), id, key, None).record(wait))), None)

    async def records(
        self, count: int = 100, *, state: JobState | None = None, after: JobRecord | None = None
    ) -> list[JobRecord]:
        """Reads up to 256 jobs, newest first. For the next page, give the last one as `after`."""
        return await result_of((await self._queue()).records(count, state, after["position"] if after else None))

    async def cancel(self, id: UUID | str | None = None, *, key: str | None = None) -> JobState:
        """Cancels the newest job with this id or key, and returns its state afterwards."""
        return await result_of(_native.TrackedJob(await self._queue(), id, key, None).cancel())

    async def failure(self, message: Message) -> Failure | None:
        """Why a message that is still in this queue became a dead letter."""
        return (await self.failures([message]))[0]

    async def failures(self, messages: Iterable[Message]) -> list[Failure | None]:
        """Like `failure`, for many messages at once."""
        return await result_of((await self._queue()).failures(list(messages)))

    async def details(self, message: Message) -> MessageDetails | None:
        """The priority, expiry and deduplication key of a message that is still in this queue."""
        return await result_of((await self._queue()).details(message))

    async def schedules(self) -> list[ScheduleInfo]:
        """The queue's schedules, ordered by name."""
        return await result_of((await self._queue()).schedules())

    def schedule(self, name: str) -> "AsyncSchedule":
        return AsyncSchedule(self, name)

    async def tenants(self) -> list[TenantInfo]:
        """The tenants that have messages here, or limits of their own, ordered by name."""
        return await result_of(_native.Tenants(await self._queue()).all())

    async def tenant(self, name: Tenant) -> TenantInfo:
        """A tenant's backlog and own limits, and what holds it back."""
        return await result_of(_native.Tenants(await self._queue()).describe(name))

    async def limit_tenant(self, name: Tenant, **limits: Unpack[TenantLimits]) -> TenantLimits:
        """Changes the given limits of one tenant, and returns both. `None` removes one."""
        return await result_of(_native.Tenants(await self._queue()).limit(name, limits))

    async def wake(self, tenant: Tenant | None = None) -> None:
        """Ends the snooze of a tenant, or that of the whole queue. The snoozed messages keep their delays."""
        await result_of(_native.Tenants(await self._queue()).wake(tenant))

    async def redrive(self, to: str | None = None, *, per_second: int | None = None) -> int:
        """Starts to move the available messages to `to`, or back to where they failed. Returns their number."""
        return await result_of((await self._queue()).redrive(to, per_second))

    async def dropped(
        self, count: int = 100, *, after: Message | None = None, **which: Unpack[DroppedFilter]
    ) -> list[Message]:
        """Reads up to 256 dropped messages, oldest first. For the next page, give the last one as `after`."""
        check_options("dropped", which, DroppedFilter)
        return await result_of(_native.Dropped(await self._queue(), **which).page(count, after))

    async def restore_dropped(self, *, wait: Duration | None = None, **which: Unpack[DroppedFilter]) -> int:
        """Moves dropped messages back, and returns their number. Waits for room, by default without a limit."""
        check_options("restore_dropped", which, DroppedFilter)
        return await result_of(_native.Dropped(await self._queue(), **which).restore(wait))

    async def discard_dropped(self, **which: Unpack[DroppedFilter]) -> int:
        """Destroys dropped messages, and returns their number."""
        check_options("discard_dropped", which, DroppedFilter)
        return await result_of(_native.Dropped(await self._queue(), **which).discard())

    async def create(self, *, exist_ok: bool = False, **settings: Unpack[QueueSettings]) -> bool:
        """Creates the queue. With `exist_ok`, an existing queue keeps its settings, and the result is false."""
        return await result_of((await self._queue()).create(exist_ok, settings))

    async def declare(self, **settings: Unpack[QueueSettings]) -> QueueSettings:
        """Creates the queue or changes the given settings, and returns all of them. Safe to call at every start."""
        return await result_of((await self._queue()).update(settings, creates=True))

    async def update(self, **settings: Unpack[QueueSettings]) -> QueueSettings:
        """Changes the given settings, and returns all of them. `None` removes one."""
        return await result_of((await self._queue()).update(settings, creates=False))

    async def describe(self) -> QueueDescription:
        """The queue's counters and settings."""
        return await result_of((await self._queue()).describe())

    async def purge(self) -> int:
        """Removes all messages, and returns their number."""
        return await result_of((await self._queue()).purge())

    async def delete(self) -> int:
        """Deletes the queue, and returns how many messages it had."""
        return await result_of((await self._queue()).delete())

    async def _queue(self) -> _native.Queue:
        return _native.Queue(await self._connector.connect_async(), self.name, self._transient_ids, self._must_exist)


class AsyncSchedule:
    """A handle on a schedule, which sends a message to its queue at each tick of a cron expression."""

    def __init__(self, queue: AsyncQueue, name: str) -> None:
        self.name, self._queue = name, queue

    async def set(self, cron: str, body: Body = b"", **options: Unpack[ScheduleOptions]) -> None:
        """Creates the schedule and its queue, or replaces the schedule's settings."""
        check_options("set", options, ScheduleOptions)
        await result_of((await self._schedule()).set(cron, body, **options))

    async def describe(self) -> ScheduleInfo:
        """The schedule's settings and progress."""
        return await result_of((await self._schedule()).describe())

    async def pause(self) -> None:
        """Stops the ticks, including overdue ones."""
        await result_of((await self._schedule()).pause())

    async def resume(self) -> None:
        """Continues with the next tick from now."""
        await result_of((await self._schedule()).resume())

    async def delete(self) -> None:
        """Deletes the schedule. Its messages stay in the queue."""
        await result_of((await self._schedule()).delete())

    async def _schedule(self) -> _native.Schedule:
        return _native.Schedule(await self._queue._queue(), self.name)


class AsyncTopic:
    """A handle on a topic, which need not exist."""

    def __init__(self, connector: Connector, name: str) -> None:
        self.name = name
        self._connector = connector

    async def publish(self, body: Body, **options: Unpack[SendOptions]) -> Receipt:
        """Copies a message to every queue whose subscription matches. The topic must exist."""
        return (await self.publish_many([new_message("publish", body, options)]))[0]

    async def publish_many(self, messages: Iterable[Body | NewMessage]) -> list[Receipt]:
        """Publishes up to 4,096 messages atomically."""
        return await result_of((await self._topic()).publish_many(batch_of(messages)))

    async def subscribe(self, target: str, **options: Unpack[SubscribeOptions]) -> int:
        """Subscribes a queue, creating it and the topic if necessary. Returns the subscription's id."""
        check_options("subscribe", options, SubscribeOptions)
        return await result_of((await self._topic()).subscribe(target, **options))

    async def unsubscribe(self, subscription: int) -> None:
        """Removes a subscription. Its copies stay in their queue."""
        await result_of((await self._topic()).unsubscribe(subscription))

    async def seek(self, subscription: int, to: str) -> None:
        """Replays retained messages from "start", a duration before now, or an RFC 3339 time."""
        await result_of((await self._topic()).seek(subscription, to))

    async def subscriptions(self) -> list[dict[str, Any]]:
        """The subscriptions, with the fields of the HTTP API."""
        return await result_of((await self._topic()).subscriptions())

    async def create(self, *, exist_ok: bool = False, **settings: Unpack[TopicSettings]) -> bool:
        """Creates the topic. With `exist_ok`, an existing topic keeps its settings, and the result is false."""
        return await result_of((await self._topic()).create(exist_ok, settings))

    async def declare(self, **settings: Unpack[TopicSettings]) -> TopicSettings:
        """Creates the topic or changes the given settings, and returns all of them. Safe to call at every start."""
        return await result_of((await self._topic()).update(settings, creates=True))

    async def update(self, **settings: Unpack[TopicSettings]) -> TopicSettings:
        """Changes the given settings, and returns all of them. `None` removes one."""
        return await result_of((await self._topic()).update(settings, creates=False))

    async def describe(self) -> TopicDescription:
        """The topic's counters and settings."""
        return await result_of((await self._topic()).describe())

    async def delete(self) -> None:
        """Deletes the topic with its subscriptions and retained messages."""
        await result_of((await self._topic()).delete())

    async def _topic(self) -> _native.Topic:
        return _native.Topic(await self._connector.connect_async(), self.name)


class AsyncTransaction(TransactionBuilder):
    """Acknowledgements, sends and publishes that take effect together or not at all."""

    def __init__(self, connector: Connector) -> None:
        super().__init__()
        self._connector = connector

    async def commit(self) -> list[Receipt]:
        """Applies all steps or none, and returns a receipt for each message."""
        return await result_of(self._submit(await self._connector.connect_async()))


class AsyncClient:
    """A client for asyncio, from `connect_async()`, `async with connect()` or `await connect()`."""

    def __init__(self, connector: Connector) -> None:
        self._connector = connector

    def queue(self, name: str, *, transient_ids: bool = False, must_exist: bool = False) -> AsyncQueue:
        """With `transient_ids`, the cluster forgets a generated id as soon as its message leaves the queue.

        With `must_exist`, a send raises `NotFoundError` instead of creating the queue.
        """
        return AsyncQueue(self._connector, name, transient_ids, must_exist)

    def topic(self, name: str) -> AsyncTopic:
        return AsyncTopic(self._connector, name)

    def transaction(self) -> AsyncTransaction:
        return AsyncTransaction(self._connector)

    async def queues(self) -> list[QueueInfo]:
        """The names and counters of all queues."""
        return await result_of((await self._connector.connect_async()).queues())

    async def topics(self) -> list[TopicInfo]:
        """The names and counters of all topics."""
        return await result_of((await self._connector.connect_async()).topics())

    async def dropped_status(self) -> DroppedStatus:
        """How many dropped messages the cluster keeps, and in which queues."""
        return await result_of((await self._connector.connect_async()).dropped_status())

    async def leader(self) -> int:
        """The number of the node that leads the cluster."""
        return await result_of((await self._connector.connect_async()).leader())

    async def close(self) -> None:
        """Ends workers and receives, waits for the other calls in flight, and disconnects.

        Raises the error of an enqueued send whose result nobody has read.
        """
        await self.__aexit__(None)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, error_type: object, *_: object) -> None:
        await self._connector.close_async()
        raise_unseen(self._connector, unless=error_type)
