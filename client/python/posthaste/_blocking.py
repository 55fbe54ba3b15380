"""`connect` and the blocking API, which `_asyncio` mirrors."""

import os
import threading
from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Any, Self, Unpack
from uuid import UUID

from . import _native
from ._asyncio import AsyncClient
from ._batches import TransactionBuilder, batch_of
from ._connector import Connector
from ._errors import Error, FailedPreconditionError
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
from ._waiting import block_on, wait_briefly
from ._worker.threads import ThreadRunner


def connect(
    nodes: str | Sequence[str] | None = None,
    *,
    credentials: str | os.PathLike[str] | None = None,
    timeout: Duration = 10,
    connect_timeout: Duration = 5,
) -> "Client":
    """Returns a blocking client, or an `AsyncClient` if used with `async with` or `await`.

    `nodes` defaults to POSTHASTE_NODES, and `credentials` to POSTHASTE_PASS. An empty string overrides the variable.
    """
    return Client(Connector(nodes, credentials, timeout, connect_timeout))


class Client:
    """A thread-safe blocking client, from `connect`. It connects at its first call in each process."""

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        self._connect = connector.connect
        self._async: AsyncClient | None = None

    def queue(self, name: str, *, transient_ids: bool = False, must_exist: bool = False) -> "Queue":
        """With `transient_ids`, the cluster forgets a generated id as soon as its message leaves the queue.

        With `must_exist`, a send raises `NotFoundError` instead of creating the queue.
        """
        return Queue(self, name, transient_ids, must_exist)

    def topic(self, name: str) -> "Topic":
        return Topic(self, name)

    def transaction(self) -> "Transaction":
        return Transaction(self)

    def queues(self) -> list[QueueInfo]:
        """The names and counters of all queues."""
        return block_on(self._connect().queues())

    def topics(self) -> list[TopicInfo]:
        """The names and counters of all topics."""
        return block_on(self._connect().topics())

    def dropped_status(self) -> DroppedStatus:
        """How many dropped messages the cluster keeps, and in which queues."""
        return block_on(self._connect().dropped_status())

    def leader(self) -> int:
        """The number of the node that leads the cluster."""
        return block_on(self._connect().leader())

    def close(self) -> None:
        """Ends workers and receives, waits for the other calls in flight, and disconnects.

        Raises the error of an enqueued send whose result nobody has read.
        """
        self.__exit__(None)

    def __enter__(self) -> Self:
        self._connect()
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        self._connector.close()
        raise_unseen(self._connector, unless=error_type)

    def __await__(self) -> Generator[Any, None, AsyncClient]:
        connector = self._connector.duplicate()
        yield from connector.connect_async().__await__()
        return AsyncClient(connector)

    async def __aenter__(self) -> AsyncClient:
        client = await self
        if self._async:
            raise FailedPreconditionError("this client is already in an `async with`; share the result of that one")
        self._async = client
        return client

    async def __aexit__(self, error_type: object, *_: object) -> None:
        client, self._async = self._async, None
        if client:
            await client.__aexit__(error_type)


class Pending:
    """A send in flight. If it fails and nobody reads its result, closing the client raises its error."""

    def __init__(self, call: _native.Call[Receipt]) -> None:
        self._call = call
        self._outcome: Receipt | Error | None = None

    def result(self) -> Receipt:
        """Waits for the receipt, or raises the error of the send. One thread may wait at a time."""
        while self._outcome is None:
            try:
                if wait_briefly(self._call):
                    self._outcome = self._call.result()
            except Error as error:
                self._outcome = error
        if isinstance(self._outcome, Error):
            raise self._outcome
        return self._outcome


class Queue:
    """A handle on a queue, which need not exist."""

    def __init__(self, client: Client, name: str, transient_ids: bool, must_exist: bool) -> None:
        self.name, self._must_exist = name, must_exist
        self._client, self._transient_ids = client, transient_ids

    def send(self, body: Body, **options: Unpack[SendOptions]) -> Receipt:
        """Sends a message, and returns once a quorum has it on disk. Creates the queue if necessary."""
        return block_on(self._queue().send(new_message("send", body, options)))

    def send_many(self, messages: Iterable[Body | NewMessage]) -> list[Receipt]:
        """Sends up to 4,096 messages atomically."""
        return block_on(self._queue().send_many(batch_of(messages)))

    def enqueue(self, body: Body, **options: Unpack[SendOptions]) -> Pending:
        """Starts a send after this client's earlier ones. Waits only while too many are in flight."""
        if room := self._client._connect().backpressure():
            block_on(room)
        call = self._queue().send(new_message("enqueue", body, options))
        track(Send(self._client._connector, self.name, call))
        return Pending(call)

    def receive(self, count: int = 1, *, wait: Duration = 0, lease: Duration = 30) -> list[Message]:
        """Leases up to `count` messages. Waits up to `wait` for the first, and returns none if none arrives."""
        return block_on(self._queue().receive(count, wait, lease))

    def ack(self, *messages: Message) -> list[Settled]:
        """Acknowledges messages, which removes them."""
        return block_on(self._queue().ack(messages))

    def nack(self, *messages: Message, delay: Duration = 0, reason: str = "") -> list[Settled]:
        """Requeues messages after `delay`, or else the queue's backoff. A dead letter keeps `reason`."""
        return block_on(self._queue().nack(messages, delay, reason))

    def snooze(self, *messages: Message, delay: Duration, tenant: bool = False) -> list[Settled]:
        """Requeues messages after `delay`, without counting their deliveries. See `Snooze` for `tenant`."""
        return block_on(self._queue().snooze(messages, delay, tenant))

    def reject(self, *messages: Message, reason: str = "") -> list[Settled]:
        """Fails messages without a retry. They move to the dead-letter queue, or are dropped if there is none."""
        return block_on(self._queue().reject(messages, reason))

    def extend(self, *messages: Message, lease: Duration = 30) -> list[Settled]:
        """Lets the leases end `lease` from now."""
        return block_on(self._queue().extend(messages, lease))

    def work(
        self,
        handler: Callable[[Message], object],
        *,
        stop: threading.Event | None = None,
        time_limit: Duration | None = None,
        **options: Unpack[WorkOptions],
    ) -> None:
        """Runs `handler` in a thread for each message. A return acknowledges it, and an exception requeues it."""
        check_options("work", options, WorkOptions)
        ThreadRunner(handler, time_limit, options).run(self._queue, stop)

    def browse(self, count: int = 100, *, after: Message | None = None) -> list[Message]:
        """Reads messages in order without receiving them. For the next page, give the last one as `after`."""
        return block_on(self._queue().browse(count, after))

    def get(self, id: UUID | str) -> Message | None:
        """Reads the message with this id without receiving it."""
        return block_on(self._queue().get(id))

    def remove(self, id: UUID | str) -> bool:
        """Deletes the message with this id, unless it has left the queue. Returns whether there was one."""
        return block_on(self._queue().remove(id))

    def complete(self, message: Message, result: Body) -> Settled:
        """Acknowledges a message, and stores a result in the record of its job."""
        return block_on(self._queue().complete(message, result))

    def progress(self, message: Message, text: str) -> Settled:
        """Shows the first 128 bytes of `text` in the record of a running job."""
        return block_on(self._queue().progress(message, text))

    def record(
        self, id: UUID | str | None = None, *, key: str | None = None, wait: Duration | None = 0
    ) -> JobRecord | None:
        """The newest job with this id or key, once it is finished or `wait` has passed. `None` waits for ever."""
        return next(iter(block_on(_native.TrackedJob(self._queue(), id, key, None).record(wait))), None)

    def records(
        self, count: int = 100, *, state: JobState | None = None, after: JobRecord | None = None
    ) -> list[JobRecord]:
        """Reads up to 256 jobs, newest first. For the next page, give the last one as `after`."""
        return block_on(self._queue().records(count, state, after["position"] if after else None))

    def cancel(self, id: UUID | str | None = None, *, key: str | None = None) -> JobState:
        """Cancels the newest job with this id or key, and returns its state afterwards."""
        return block_on(_native.TrackedJob(self._queue(), id, key, None).cancel())

    def failure(self, message: Message) -> Failure | None:
        """Why a message that is still in this queue became a dead letter."""
        return self.failures([message])[0]

    def failures(self, messages: Iterable[Message]) -> list[Failure | None]:
        """Like `failure`, for many messages at once."""
        return block_on(self._queue().failures(list(messages)))

    def details(self, message: Message) -> MessageDetails | None:
        """The priority, expiry and deduplication key of a message that is still in this queue."""
        return block_on(self._queue().details(message))

    def schedules(self) -> list[ScheduleInfo]:
        """The queue's schedules, ordered by name."""
        return block_on(self._queue().schedules())

    def schedule(self, name: str) -> "Schedule":
        return Schedule(self, name)

    def tenants(self) -> list[TenantInfo]:
        """The tenants that have messages here, or limits of their own, ordered by name."""
        return block_on(_native.Tenants(self._queue()).all())

    def tenant(self, name: Tenant) -> TenantInfo:
        """A tenant's backlog and own limits, and what holds it back."""
        return block_on(_native.Tenants(self._queue()).describe(name))

    def limit_tenant(self, name: Tenant, **limits: Unpack[TenantLimits]) -> TenantLimits:
        """Changes the given limits of one tenant, and returns both. `None` removes one."""
        return block_on(_native.Tenants(self._queue()).limit(name, limits))

    def wake(self, tenant: Tenant | None = None) -> None:
        """Ends the snooze of a tenant, or that of the whole queue. The snoozed messages keep their delays."""
        block_on(_native.Tenants(self._queue()).wake(tenant))

    def redrive(self, to: str | None = None, *, per_second: int | None = None) -> int:
        """Starts to move the available messages to `to`, or back to where they failed. Returns their number."""
        return block_on(self._queue().redrive(to, per_second))

    def dropped(
        self, count: int = 100, *, after: Message | None = None, **which: Unpack[DroppedFilter]
    ) -> list[Message]:
        """Reads up to 256 dropped messages, oldest first. For the next page, give the last one as `after`."""
        check_options("dropped", which, DroppedFilter)
        return block_on(_native.Dropped(self._queue(), **which).page(count, after))

    def restore_dropped(self, *, wait: Duration | None = None, **which: Unpack[DroppedFilter]) -> int:
        """Moves dropped messages back, and returns their number. Waits for room, by default without a limit."""
        check_options("restore_dropped", which, DroppedFilter)
        return block_on(_native.Dropped(self._queue(), **which).restore(wait))

    def discard_dropped(self, **which: Unpack[DroppedFilter]) -> int:
        """Destroys dropped messages, and returns their number."""
        check_options("discard_dropped", which, DroppedFilter)
        return block_on(_native.Dropped(self._queue(), **which).discard())

    def create(self, *, exist_ok: bool = False, **settings: Unpack[QueueSettings]) -> bool:
        """Creates the queue. With `exist_ok`, an existing queue keeps its settings, and the result is false."""
        return block_on(self._queue().create(exist_ok, settings))

    def declare(self, **settings: Unpack[QueueSettings]) -> QueueSettings:
        """Creates the queue or changes the given settings, and returns all of them. Safe to call at every start."""
        return block_on(self._queue().update(settings, creates=True))

    def update(self, **settings: Unpack[QueueSettings]) -> QueueSettings:
        """Changes the given settings, and returns all of them. `None` removes one."""
        return block_on(self._queue().update(settings, creates=False))

    def describe(self) -> QueueDescription:
        """The queue's counters and settings."""
        return block_on(self._queue().describe())

    def purge(self) -> int:
        """Removes all messages, and returns their number."""
        return block_on(self._queue().purge())

    def delete(self) -> int:
        """Deletes the queue, and returns how many messages it had."""
        return block_on(self._queue().delete())

    def _queue(self) -> _native.Queue:
        return _native.Queue(self._client._connect(), self.name, self._transient_ids, self._must_exist)


class Schedule:
    """A handle on a schedule, which sends a message to its queue at each tick of a cron expression."""

    def __init__(self, queue: Queue, name: str) -> None:
        self.name, self._queue = name, queue

    def set(self, cron: str, body: Body = b"", **options: Unpack[ScheduleOptions]) -> None:
        """Creates the schedule and its queue, or replaces the schedule's settings."""
        check_options("set", options, ScheduleOptions)
        block_on(self._schedule().set(cron, body, **options))

    def describe(self) -> ScheduleInfo:
        """The schedule's settings and progress."""
        return block_on(self._schedule().describe())

    def pause(self) -> None:
        """Stops the ticks, including overdue ones."""
        block_on(self._schedule().pause())

    def resume(self) -> None:
        """Continues with the next tick from now."""
        block_on(self._schedule().resume())

    def delete(self) -> None:
        """Deletes the schedule. Its messages stay in the queue."""
        block_on(self._schedule().delete())

    def _schedule(self) -> _native.Schedule:
        return _native.Schedule(self._queue._queue(), self.name)


class Topic:
    """A handle on a topic, which need not exist."""

    def __init__(self, client: Client, name: str) -> None:
        self.name = name
        self._client = client

    def publish(self, body: Body, **options: Unpack[SendOptions]) -> Receipt:
        """Copies a message to every queue whose subscription matches. The topic must exist."""
        return self.publish_many([new_message("publish", body, options)])[0]

    def publish_many(self, messages: Iterable[Body | NewMessage]) -> list[Receipt]:
        """Publishes up to 4,096 messages atomically."""
        return block_on(self._topic().publish_many(batch_of(messages)))

    def subscribe(self, target: str, **options: Unpack[SubscribeOptions]) -> int:
        """Subscribes a queue, creating it and the topic if necessary. Returns the subscription's id."""
        check_options("subscribe", options, SubscribeOptions)
        return block_on(self._topic().subscribe(target, **options))

    def unsubscribe(self, subscription: int) -> None:
        """Removes a subscription. Its copies stay in their queue."""
        block_on(self._topic().unsubscribe(subscription))

    def seek(self, subscription: int, to: str) -> None:
        """Replays retained messages from "start", a duration before now, or an RFC 3339 time."""
        block_on(self._topic().seek(subscription, to))

    def subscriptions(self) -> list[dict[str, Any]]:
        """The subscriptions, with the fields of the HTTP API."""
        return block_on(self._topic().subscriptions())

    def create(self, *, exist_ok: bool = False, **settings: Unpack[TopicSettings]) -> bool:
        """Creates the topic. With `exist_ok`, an existing topic keeps its settings, and the result is false."""
        return block_on(self._topic().create(exist_ok, settings))

    def declare(self, **settings: Unpack[TopicSettings]) -> TopicSettings:
        """Creates the topic or changes the given settings, and returns all of them. Safe to call at every start."""
        return block_on(self._topic().update(settings, creates=True))

    def update(self, **settings: Unpack[TopicSettings]) -> TopicSettings:
        """Changes the given settings, and returns all of them. `None` removes one."""
        return block_on(self._topic().update(settings, creates=False))

    def describe(self) -> TopicDescription:
        """The topic's counters and settings."""
        return block_on(self._topic().describe())

    def delete(self) -> None:
        """Deletes the topic with its subscriptions and retained messages."""
        block_on(self._topic().delete())

    def _topic(self) -> _native.Topic:
        return _native.Topic(self._client._connect(), self.name)


class Transaction(TransactionBuilder):
    """Acknowledgements, sends and publishes that take effect together or not at all."""

    def __init__(self, client: Client) -> None:
        super().__init__()
        self._client = client

    def commit(self) -> list[Receipt]:
        """Applies all steps or none, and returns a receipt for each message."""
        return block_on(self._submit(self._client._connect()))
