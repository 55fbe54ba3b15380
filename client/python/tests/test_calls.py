"""Queues, topics and transactions. Each test runs through the blocking and the asyncio API."""

import asyncio
import inspect
import pickle
import uuid
from datetime import timedelta

import pytest
from support import counts, until

import posthaste
from posthaste import InvalidArgumentError, NewMessage


class Awaiting:
    """Gives an object of the asyncio API the blocking one."""

    def __init__(self, target, runner):
        self.target, self.runner = target, runner

    def __getattr__(self, name):
        def call(*args, **kwargs):
            result = getattr(self.target, name)(*args, **kwargs)
            return self.runner.run(result) if inspect.iscoroutine(result) else Awaiting(result, self.runner)

        return call


@pytest.fixture(params=["blocking", "asyncio"])
def client(request, posthaste_cluster):
    with asyncio.Runner() as runner:
        client = posthaste_cluster.connect()
        if request.param == "asyncio":
            client = Awaiting(runner.run(client.__aenter__()), runner)
        yield client
        client.close()


def test_every_kind_of_body_arrives_unchanged(queue):
    large = bytes(range(256)) * 4096
    receipts = queue.send_many([b"", large, bytearray(b"a"), memoryview(b"b.c")[::2], "ü", {"a": [1]}])
    messages = []
    while batch := queue.receive(10):
        messages += batch
    assert [it.body for it in messages] == [b"", large, b"a", b"bc", b"\xc3\xbc", b'{"a":[1]}']
    assert [it.id for it in messages] == [it.id for it in receipts]
    assert sorted({it.position for it in receipts}) == [it.position for it in receipts]
    assert (messages[4].text(), messages[5].json()) == ("ü", {"a": [1]})
    with pytest.raises(UnicodeDecodeError):
        messages[1].text()


def test_the_options_of_a_message_are_read_back(queue):
    queue.update(grouped=True)
    id = uuid.uuid4()
    queue.send("x", id=id, headers={"a": "b"}, sender="shop", subject="eu.de", group="ann")
    [it] = queue.receive()
    assert (it.id, it.headers, it.sender, it.subject, it.group) == (str(id), {"a": "b"}, "shop", "eu.de", "ann")
    assert (it.queue, it.topic, it.attempt, it.cancelled) == ("jobs", None, 1, False)
    assert queue.send("x", id=it.id).duplicate


def test_delays_priorities_keys_and_times_to_live_take_effect(queue):
    queue.send_many([NewMessage("late", delay=it) for it in (3600, "1h", timedelta(hours=1))])
    first, _, _ = queue.send_many(
        [NewMessage("low", key="k"), NewMessage("high", priority=9), NewMessage("", ttl=0.001)]
    )
    again = queue.send("again", key="k")
    assert (again.duplicate, again.id, again.copies, first.copies) == (True, first.id, 0, 1)
    until(lambda: counts(queue) == (2, 0, 3))
    assert [it.text() for it in queue.receive(9)] == ["high", "low"]
    queue.send("", key="brief", key_window=0.001)
    until(lambda: not queue.send("", key="brief").duplicate)


def test_a_settlement_says_whether_the_lease_was_held(queue):
    queue.send("x")
    [first] = queue.receive(lease="1h")
    assert queue.extend(first, lease=0.001) == ["done"]
    [second] = queue.receive(wait=60)
    assert queue.ack(first, second) == ["expired", "done"]
    assert queue.ack(second) == ["gone"]
    assert queue.receive(wait=0.01) == queue.ack() == queue.send_many([]) == []
    queue.send("x")
    queue.nack(*queue.receive(), delay="1h")
    assert counts(queue) == (0, 0, 1)


def test_dead_letters_are_browsed_explained_and_redriven(client, queue):
    dead = client.queue("dead")
    queue.update(max_deliveries=1, dead_letter="dead")
    queue.send_many(["a", "b"])
    assert queue.failure(queue.browse()[0]) is None
    queue.nack(*queue.receive(2), reason="no stock")
    [first] = dead.browse(1)
    assert [it.text() for it in dead.browse(after=first)] == ["b"]
    assert dead.failure(first) == {"queue": "jobs", "deliveries": 1, "cause": "nacked", "reason": "no stock"}
    assert dead.redrive() == 2
    until(lambda: counts(queue) == (2, 0, 0))
    assert (queue.purge(), queue.delete()) == (2, 0)
    assert [it["queue"] for it in client.queues()] == ["dead"]


def test_settings_are_read_back_in_a_form_that_sets_them(client, queue):
    settings = queue.update(max_age=timedelta(days=2), share="64M", backoff=(0.1, "5m"), paused=True, tags={"a": "b"})
    assert settings.items() >= {"max_age": "48h", "share": 64 << 20, "backoff": "100ms..5m", "paused": True}.items()
    copy = client.queue("copy")
    assert copy.create(**settings) and not copy.create(exist_ok=True)
    assert copy.describe()["settings"] == settings and settings["tags"] == {"a": "b"}
    assert copy.update(share=None, tags=None) == {**settings, "share": None, "tags": {}}
    with pytest.raises(posthaste.AlreadyExistsError):
        copy.create()


def test_results_have_the_keys_of_their_types(client, queue):
    topic = client.topic("events")
    topic.create()
    for result, declared in [
        (queue.describe(), posthaste.QueueDescription),
        (queue.update(), posthaste.QueueSettings),
        (client.queues()[0], posthaste.QueueInfo),
        (topic.describe(), posthaste.TopicDescription),
        (topic.update(), posthaste.TopicSettings),
        (client.topics()[0], posthaste.TopicInfo),
    ]:
        assert result.keys() == declared.__annotations__.keys()


def test_a_topic_routes_and_replays(client, queue):
    topic = client.topic("events")
    topic.create(max_messages=10)
    subscription = topic.subscribe("jobs", match="eu.#", where=["a=1", "b"], any=True)
    topic.subscribe("red", filter='{"colour": ["red"]}', filter_body=True)
    assert topic.publish({"colour": "red"}, subject="eu.de", headers={"b": ""}).copies == 2
    assert [it.copies for it in topic.publish_many([{"colour": "red"}, NewMessage("", subject="eu.de")])] == [1, 0]
    assert queue.receive()[0].topic == "events"
    topic.unsubscribe(subscription)
    subscription = topic.subscribe("jobs")
    topic.seek(subscription, "start")
    assert queue.receive(wait=60)[0].subject == "eu.de"
    topic.unsubscribe(subscription)
    topic.subscribe("other", to_topic=True)
    options = {"fallback": "spare", "wrapped": True, "outlives": True}
    topic.subscribe("absent", **options)
    _, other, absent = topic.subscriptions()
    assert other["to_topic"] == "other" and absent.items() >= options.items()
    topic.delete()
    with pytest.raises(posthaste.NotFoundError):
        topic.publish("x")


def test_a_transaction_takes_effect_once_or_not_at_all(client, queue):
    client.topic("events").subscribe("out")
    queue.send("x")
    [stale], [current] = queue.receive(lease=0.001), queue.receive(wait=60)
    with pytest.raises(posthaste.LeaseLostError):
        client.transaction().ack(stale).send("out", "stale").commit()
    transaction = client.transaction().ack(current).send("out", "sent").publish("events", "published", priority=1)
    assert len(transaction.commit()) == 2
    for reuse in (transaction.commit, lambda: transaction.send("out", "late")):
        with pytest.raises(posthaste.FailedPreconditionError):
            reuse()
    assert [it.text() for it in client.queue("out").receive(9)] == ["published", "sent"]
    assert counts(queue) == (0, 0, 0)


def test_bad_input_is_refused_with_its_value_and_changes_nothing(client, queue):
    queue.send("x")
    [message], before = queue.receive(), queue.describe()
    for error, text, call in [
        (TypeError, "not int", lambda: queue.send(5)),
        (TypeError, "dealy", lambda: queue.send("", dealy=5)),
        (TypeError, "must be strings", lambda: queue.send("", headers={"a": 1})),
        (TypeError, "list of messages", lambda: queue.send_many("abc")),
        (TypeError, "True is not a duration", lambda: queue.receive(wait=True)),
        (TypeError, "max_age", lambda: queue.update(maxage=1)),
        (ValueError, "JSON", lambda: queue.send([float("nan")])),
        (InvalidArgumentError, "key=", lambda: queue.send("", id="order 17")),
        (InvalidArgumentError, "key=", lambda: queue.send("", key_window=1)),
        (InvalidArgumentError, "priority 256", lambda: queue.send("", priority=256)),
        (InvalidArgumentError, "-1", lambda: queue.send("", delay=-1)),
        (InvalidArgumentError, "days=-1", lambda: queue.send("", delay=timedelta(days=-1))),
        (InvalidArgumentError, "inf", lambda: queue.receive(wait=float("inf"))),
        (InvalidArgumentError, "`soon`", lambda: queue.send("", delay="soon")),
        (InvalidArgumentError, "count 0", lambda: queue.receive(0)),
        (InvalidArgumentError, "4097", lambda: queue.send_many([""] * 4097)),
        (InvalidArgumentError, "name", lambda: client.queue("").send("")),
        (InvalidArgumentError, "max_messages: `-1`", lambda: queue.update(paused=True, max_messages=-1)),
        (InvalidArgumentError, "from queue `jobs`", lambda: client.queue("other").ack(message)),
        (InvalidArgumentError, "browsed", lambda: queue.ack(*queue.browse())),
        (InvalidArgumentError, "concurrency is 0", lambda: queue.work(print, concurrency=0)),
        (posthaste.TooLargeError, "2097152", lambda: queue.send_many(["", bytes(2 << 20)])),
    ]:
        with pytest.raises(error, match=text):
            call()
    assert queue.describe() == before


def test_an_error_keeps_its_fields_when_pickled(queue):
    queue.update(share=1)
    with pytest.raises(posthaste.QuotaExceededError) as raised:
        for _ in range(2):
            queue.send("x")
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.code, error.effect, error.retryable, str(error)) == (
        "quota_exceeded",
        "none",
        True,
        str(raised.value),
    )


def test_a_closed_client_refuses_calls(client, queue):
    client.close()
    with pytest.raises(posthaste.ClosedError):
        queue.send("x")
