"""Dropped messages, and size limits that reject sends."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest
from support import in_event_loop

import posthaste


def texts(messages: list[posthaste.Message]) -> list[str]:
    return [it.text() for it in messages]


def test_dropped_messages_are_listed_restored_and_discarded(client: posthaste.Client, queue: posthaste.Queue) -> None:
    assert queue.update(max_messages=1, overflow="drop-oldest", keep_dropped=3600)["keep_dropped"] == "1h"
    queue.send_many(["a", "b", "c"])
    queue.reject(*queue.receive(), reason="broken")
    a, b, c = queue.dropped(since="1h", until=datetime.now(UTC) + timedelta(hours=1))
    assert (a.dropped["cause"], c.attempt, c.dropped["last_error"]["reason"]) == ("size_limit", 1, "broken")
    assert texts(queue.dropped(1, after=a)) == ["b"] and queue.dropped(until=3600) == []
    assert {"queue": queue.name, "kept": 3} in client.dropped_status()["queues"]
    for mistake in [lambda: queue.ack(a), lambda: queue.discard_dropped(cause="typo"), lambda: queue.browse(after=a)]:
        with pytest.raises(posthaste.InvalidArgumentError):
            mistake()
    assert queue.discard_dropped(id=b.id) == 1
    assert [queue.restore_dropped(cause="rejected") for _ in range(2)] == [1, 0]
    assert [(it.id, it.dropped) for it in queue.browse()] == [(c.id, None)]
    with pytest.raises(posthaste.NotFoundError, match="create it"):
        client.queue("absent").restore_dropped()


def test_a_full_queue_rejects_sends_and_ends_a_restore_that_may_not_wait(queue: posthaste.Queue) -> None:
    queue.send_many(["a", "b"])
    queue.reject(*queue.receive(2))
    assert queue.update(max_messages=1, overflow="reject")["overflow"] == "reject"
    with pytest.raises(posthaste.PartialFailureError, match="after 1 message"):
        queue.restore_dropped(wait=0)
    for call in [lambda: queue.restore_dropped(wait=0), lambda: queue.send("c")]:
        with pytest.raises(posthaste.QuotaExceededError, match="is full"):
            call()


@in_event_loop
async def test_a_restore_waits_for_room_until_its_client_is_closed(queue: posthaste.Queue) -> None:
    queue.send_many(["a", "b", "c", "d"])
    queue.reject(*queue.receive(4))
    queue.update(max_messages=1, overflow="drop-oldest")
    async with posthaste.connect() as client:
        jobs = client.queue(queue.name)
        assert await jobs.discard_dropped(id=(await jobs.dropped())[0].id) == 1
        assert (await client.dropped_status())["kept"] == 3
        restoring = asyncio.create_task(jobs.restore_dropped())
        await jobs.ack(*await jobs.receive(wait=60))
        assert texts(await jobs.receive(wait=60, lease="1h")) == ["c"]
    with pytest.raises(posthaste.OutcomeUnknownError):
        await restoring
    assert texts(queue.dropped()) == ["d"]
