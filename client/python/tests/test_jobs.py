"""Rejections, delivery dates and schedules."""

from datetime import UTC, datetime, timedelta

import pytest
from support import counts, in_event_loop

import posthaste


def test_a_rejected_message_is_not_retried(client, queue):
    def handler(message):
        raise posthaste.Reject(message.text())

    queue.update(max_deliveries=9, dead_letter="dead")
    queue.send("by hand", key="k", priority=3)
    assert queue.reject(*queue.receive(), reason="because") == ["done"]
    queue.send("malformed")
    queue.work(handler, until_empty=True)
    dead = client.queue("dead")
    first, second = dead.browse()
    assert dead.failure(first) == {"queue": queue.name, "deliveries": 1, "cause": "rejected", "reason": "because"}
    assert (dead.details(first)["key"], dead.details(first)["priority"]) == ("k", 3)
    assert dead.failure(second)["reason"].startswith("posthaste.Reject: malformed")


def test_a_date_needs_a_time_zone_and_is_at_most_a_year_ahead(queue):
    now = datetime.now(UTC)
    queue.send("later", at=now + timedelta(days=365))
    queue.send("overdue", at="2020-01-01T00:00:00+01:00")
    for date, text in [(now + timedelta(days=367), "366 days"), (now.replace(tzinfo=None), "no time zone")]:
        with pytest.raises(posthaste.InvalidArgumentError, match=text):
            queue.send("x", at=date)
    assert counts(queue) == (1, 0, 1)


@in_event_loop
async def test_a_schedule_sends_until_it_is_deleted(queue):
    async with posthaste.connect() as client:
        schedule = client.queue(queue.name).schedule("pulse")
        with pytest.raises(posthaste.InvalidArgumentError, match="column 3"):
            await schedule.set("0 24 * * *")
        await schedule.set("* * * * * *", {"a": 1}, tz="Asia/Tokyo", headers={"b": "c"}, catch_up="1h")
        [tick] = queue.receive(wait=20)
        assert (tick.json(), tick.headers["b"], tick.headers["posthaste:schedule"]) == ({"a": 1}, "c", "pulse")
        await schedule.pause()
        info = await schedule.describe()
        assert (info["paused"], info["catch_up_ms"], [info]) == (True, 3_600_000, queue.schedules())
        assert {*info, "body_base64"} == set(posthaste.ScheduleInfo.__annotations__)
        await schedule.resume()
        assert not (await schedule.describe())["paused"]
        await schedule.delete()
        assert queue.schedules() == []
