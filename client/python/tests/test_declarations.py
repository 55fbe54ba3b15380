"""A declaration takes effect, or says that it does not."""

import subprocess
from datetime import timedelta

import pytest

import posthaste


@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_create_warns_of_ignored_settings_and_declare_converges(client, caplog, kind):
    it = getattr(client, kind)("orders")
    it.create(max_age=3600, max_messages=9)
    assert not it.create(max_age="1h", exist_ok=True) and not caplog.text
    assert not it.create(max_age="2h", exist_ok=True) and 'ignores max_age="2h"; call declare()' in caplog.text
    assert it.declare(max_age="2h").items() >= {"max_age": "2h", "max_messages": 9}.items()
    assert getattr(client, kind)("new").declare(max_age="3h")["max_age"] == "3h"


def test_a_second_subscription_warns_and_replace_converges(client, caplog):
    topic = client.topic("events")
    client.topic("other").subscribe("q")
    first = topic.subscribe("q", match="eu.#")
    assert topic.subscribe("q", match="eu.#") == first and not caplog.text
    topic.subscribe("q", match="eu.fr")
    assert "pass replace=True" in caplog.text
    assert [topic.subscribe("q", match="eu.de", replace=True) for _ in range(2)] == [first] * 2
    assert [topic.publish("", subject=it).copies for it in ("eu.de", "eu.fr")] == [1, 0]
    assert client.topic("other").publish("").copies == 1
    assert client.topic("new").subscribe("absent", replace=True) > first


def test_the_warnings_of_other_interfaces_are_logged(queue, caplog):
    queue.update(max_unused="900ms")
    assert "can delete the queue while a consumer waits" in caplog.text


def test_the_syntax_of_other_systems_is_refused(client, queue):
    topic = client.topic("events")
    for call, advice in [
        (lambda: topic.subscribe("q", where=["price>100"]), "to compare numbers"),
        (lambda: topic.subscribe("q", match="eu.>"), "as in NATS"),
        (lambda: queue.schedule("weekly").set("0 0 3 ? * 2"), "as in Quartz"),
    ]:
        with pytest.raises(posthaste.InvalidArgumentError, match=advice):
            call()


def test_a_dead_letter_queue_needs_no_delivery_limit(client, queue):
    queue.update(dead_letter="dead")
    queue.send("x")
    queue.reject(*queue.receive())
    assert len(client.queue("dead").browse()) == 1
    assert b"were rejected" in subprocess.run(["posthaste", "doctor"], stdout=subprocess.PIPE, check=False).stdout


def test_a_wrong_option_names_the_call_and_what_it_takes(client, queue):
    for call, expected in [
        (lambda: queue.send("x", countdown=5), r"^send\(\) has no option `countdown`; it takes .*delay"),
        (lambda: queue.work(print, threads=5), r"^work\(\) .*concurrency"),
        (lambda: queue.work(print, backoff=5), r"backoff=\(1, '5m'\)"),
        (lambda: queue.dropped(reason="x"), r"^dropped\(\) .*cause"),
        (lambda: client.topic("t").subscribe("q", where="a=b"), r"where=\['a=b'\]"),
        (lambda: queue.send("x", delay=timedelta(days=30)), "14d.*use at="),
    ]:
        with pytest.raises((TypeError, posthaste.InvalidArgumentError), match=expected):
            call()
