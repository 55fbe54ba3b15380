"""Compares Python clients on running three-node clusters; see docs/reference/measurements.md. Needs nats-py and pika.

Each pass measures the systems in turn, on a new queue. A row has the median and the range of messages per second.
"""

# mypy: disable-error-code="import-not-found, import-untyped"

import argparse
import asyncio
import statistics
import time
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import nats
import pika
from pika.adapters.asyncio_connection import AsyncioConnection

import posthaste

BODY = bytes(256)
BATCH = 256
SENDS_BY_CALLERS = {1: 1_024, 64: 10_240, 1_024: 20_480}


@dataclass
class Queue:
    send: Callable[[], Awaitable[object]]
    """Sends one message, and waits for its confirmation."""
    drain: Callable[[int], Awaitable[None]]
    """Receives and acknowledges so many messages, in batches."""


@asynccontextmanager
async def open_posthaste(address: str, name: str) -> AsyncIterator[Queue]:
    async def drain(count: int) -> None:
        acks = []
        while count > 0:
            batch = await queue.receive(BATCH, wait=10)
            count -= sum(it.body == BODY for it in batch)
            acks.append(asyncio.create_task(queue.ack(*batch)))
        await asyncio.gather(*acks)

    async with posthaste.connect(address) as client:
        queue = client.queue(name)
        await queue.create()
        yield Queue(lambda: queue.send(BODY), drain)
        assert await queue.delete() == 0


@asynccontextmanager
async def open_nats(address: str, name: str) -> AsyncIterator[Queue]:
    async def drain(count: int) -> None:
        while count > 0:
            for message in await consumer.fetch(min(BATCH, count), timeout=30):
                count -= message.data == BODY
                # Only the last acknowledgement is confirmed.
                await (message.ack() if count else message.ack_sync(timeout=30))

    async with await nats.connect(address) as connection:
        stream: Any = connection.jetstream(timeout=30)
        await stream.add_stream(name=name, num_replicas=3, retention="workqueue")
        consumer = await stream.pull_subscribe(name, durable=name)
        yield Queue(lambda: stream.publish(name, BODY), drain)
        await stream.delete_stream(name)


@asynccontextmanager
async def open_rabbitmq(address: str, name: str) -> AsyncIterator[Queue]:
    loop = asyncio.get_running_loop()
    unconfirmed: dict[int, asyncio.Future[None]] = {}
    sent, persistent = 0, pika.BasicProperties(delivery_mode=2)

    async def completion(start: Callable[[Any], object]) -> Any:
        future = loop.create_future()
        start(future.set_result)
        return await future

    def send() -> Awaitable[None]:
        nonlocal sent
        channel.basic_publish("", name, BODY, persistent)
        sent += 1
        return unconfirmed.setdefault(sent, loop.create_future())

    def on_confirm(frame: Any) -> None:
        assert frame.method.NAME == "Basic.Ack"
        last = frame.method.delivery_tag
        for tag in range(next(iter(unconfirmed)) if frame.method.multiple else last, last + 1):
            if future := unconfirmed.pop(tag, None):
                future.set_result(None)

    async def drain(count: int) -> None:
        def on_message(_channel: object, method: Any, _properties: object, body: bytes) -> None:
            assert body == BODY
            # AMQP does not confirm acknowledgements.
            if method.delivery_tag % BATCH == 0 or method.delivery_tag == count:
                channel.basic_ack(method.delivery_tag, multiple=True)
            if method.delivery_tag == count:
                drained.set()

        drained = asyncio.Event()
        consumer = channel.basic_consume(name, on_message)
        await drained.wait()
        await completion(lambda done: channel.basic_cancel(consumer, done))

    connection = await completion(lambda done: AsyncioConnection(pika.URLParameters(f"amqp://{address}"), done))
    channel = await completion(lambda done: connection.channel(on_open_callback=done))
    channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
    channel.basic_qos(prefetch_count=4 * BATCH)
    await completion(lambda done: channel.confirm_delivery(on_confirm, done))
    yield Queue(send, drain)
    await completion(lambda done: channel.queue_delete(name, callback=done))
    connection.close()


SYSTEMS = {"posthaste": open_posthaste, "nats": open_nats, "rabbitmq": open_rabbitmq}


async def measure(queue: Queue) -> dict[str, float]:
    async def send(count: int) -> None:
        for _ in range(count):
            await queue.send()

    rates = {}
    await queue.send()
    for callers, count in SENDS_BY_CALLERS.items():
        began = time.perf_counter()
        await asyncio.gather(*(send(count // callers) for _ in range(callers)))
        rates[f"send, {callers:,} in flight"] = count / (time.perf_counter() - began)
    began, count = time.perf_counter(), 1 + sum(SENDS_BY_CALLERS.values())
    await queue.drain(count)
    rates["receive and acknowledge"] = count / (time.perf_counter() - began)
    return rates


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("clusters", nargs="+", metavar="SYSTEM=HOST:PORT", help=f"SYSTEM is {', '.join(SYSTEMS)}")
    parser.add_argument("--passes", type=int, default=5)
    arguments = parser.parse_args()
    if unknown := [it for it in arguments.clusters if it.rpartition("=")[0] not in SYSTEMS]:
        parser.error(f"invalid cluster {unknown[0]}; write it like nats=127.0.0.1:4222")
    rows: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for cluster in arguments.clusters * arguments.passes:
        print(f"measuring {cluster}", flush=True)
        system, address = cluster.split("=")
        async with asyncio.timeout(600), SYSTEMS[system](address, f"bench-{uuid.uuid4().hex}") as queue:
            for row, rate in (await measure(queue)).items():
                rows[row][cluster].append(rate)
    print("| load |", " | ".join(arguments.clusters), "|")
    for row, rates in rows.items():
        cells = (f"{statistics.median(it):,.0f} ({min(it):,.0f} to {max(it):,.0f})" for it in rates.values())
        print(f"| {row} |", " | ".join(cells), "|")


if __name__ == "__main__":
    asyncio.run(main())
