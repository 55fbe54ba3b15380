"""Schedules, subscriptions and limits through deployments, beside `posthaste apply`, and in a secured cluster."""

import json
import os
import re
import shlex

import pytest
from support import DOCS, call, command, counts, dead_letters, until

from posthaste.testing import Cluster

TICK = """
@app.task(name={name!r}, queue={queue!r}, cron={cron!r})
def tick():
    print("tick", posthaste.current_call().headers["posthaste:scheduled-at"])
"""


def ticking(name="tick", queue="jobs", cron="* * * * * *"):
    return TICK.format(name=name, queue=queue, cron=cron)


def schedules():
    listed = map(json.loads, command("schedule", "list", "--json")[1].splitlines())
    return [(it["queue"], it["name"]) for it in listed if "name" in it]


def deploy(worker, more, *flags):
    (process := worker(*flags, more=more)).expect("serving")
    return process


def test_a_task_has_one_schedule_through_moves_renames_and_removals(client, worker):
    for version, expected in [
        (ticking(), [("jobs", "task.tick")]),
        (ticking(queue="billing"), [("billing", "task.tick")]),
        (ticking(queue="reports"), [("reports", "task.tick")]),
        (ticking(), [("jobs", "task.tick")]),
        (ticking(name="renamed"), [("jobs", "task.renamed")]),
        (ticking(name="renamed", cron=None), []),
    ]:
        process = deploy(worker, version)
        assert schedules() == expected
        process.terminate()
        assert process.wait() == 0


def test_two_versions_side_by_side_send_each_tick_once_and_the_survivor_takes_over(client, worker):
    (old := deploy(worker, ticking())).expect("tick 2")
    new = deploy(worker, ticking(queue="billing"))
    until(lambda: (old.output() + new.output()).count("tick 2") >= 10)
    assert schedules() == [("billing", "task.tick")]
    ticks = re.findall(r"tick (2\S+)", old.output() + new.output())
    assert len(ticks) == len(set(ticks))
    new.kill()
    until(lambda: schedules() == [("jobs", "task.tick")])


def test_the_advice_for_a_schedule_of_the_last_release_works(queue, worker):
    queue.schedule("task.gone <for good>").set("@daily", {}, headers={"task": "gone <for good>"})
    queue.schedule("task.run").set("@daily", {}, headers={"task": "run"})
    [advice] = worker().expect(r"obsolete, run: posthaste (.*)")
    until(lambda: len(schedules()) == 1)
    assert command(*shlex.split(advice))[0] == 0 and schedules() == []


@pytest.mark.parametrize("stated", ["", "max_deliveries = 24", "max_deliveries = 3\ndead_letter = 'own'"])
def test_apply_and_a_worker_do_not_undo_each_other(client, queue, worker, tmp_path, stated):
    more = ticking(cron="@yearly") + "app.task(print, name='audit', queue='other', topic='events')"
    (file := tmp_path / "shop.toml").write_text(f"[queues.jobs]\nmax_age = '14d'\n{stated}")
    deploy(worker, more).kill()
    before = queue.describe()["settings"]
    assert command("apply", file, "--prune", "--delete-messages")[0] == 0
    after = queue.describe()["settings"]
    expected = (3, "own") if "own" in stated else (before["max_deliveries"], "jobs.dead")
    assert (after["max_deliveries"], after["dead_letter"]) == expected and after["max_age"]
    assert schedules() == [("jobs", "task.tick")] and len(client.topic("events").subscriptions()) == 1
    deploy(worker, more)
    assert command("apply", file, "--prune", "--dry-run", "--exit-code")[0] == 0
    assert not re.search(r"posthaste:|task\.tick|subscriptions", command("export")[1])


def test_the_permissions_of_the_manual_suffice_and_less_is_an_error_that_names_the_task(worker, tmp_path, monkeypatch):
    [line] = re.findall(r"^posthaste (user add worker .*)", (DOCS / "guide/task-workers.md").read_text(), re.MULTILINE)
    monkeypatch.chdir(tmp_path)
    with Cluster(secure=True) as cluster, cluster.as_default():
        assert command(*shlex.split(line))[0] == 0
        assert command("user", "add", "plain", "--send=*", "--receive=*", "--out=plain.pass")[0] == 0
        os.environ["POSTHASTE_PASS"] = "plain.pass"
        refused = worker("--queues=default", more=ticking(queue="default"))
        assert refused.wait() == 1 and "error: cannot schedule the task `tick`" in refused.output()
        os.environ["POSTHASTE_PASS"] = "worker.pass"
        for queue in ("default", "mail"):
            (process := deploy(worker, ticking(queue=queue), "--queues=default,mail")).expect("tick 2")
            assert not re.search("WARNING(?!.*no task names)", process.output())
        os.environ["POSTHASTE_PASS"] = "plain.pass"
        assert "WARNING" not in deploy(worker, ticking(queue="mail"), "--queues=mail", "--no-setup").output()


def test_doctor_names_a_task_whose_calls_no_longer_fit(queue, worker):
    [receipt] = queue.send_many([call("invoice", 17)])
    deploy(worker, "app.task(lambda order, currency: None, name='invoice', queue='jobs')")
    until(lambda: re.search("`invoice` does not match.*'currency'", command("doctor")[1]))
    until(lambda: "delayed until" in command("browse", "jobs")[1])
    queue.remove(receipt.id)
    until(lambda: "posthaste:worker-problem" not in command("queue", "show", "jobs", "--json")[1])


def test_a_task_subscribes_to_a_topic_and_publishes_as_a_follow_up(client, worker):
    more = """
import dataclasses, datetime
@dataclasses.dataclass
class Paid:
    order: int
    on: datetime.date

@app.task(name="pay", queue="jobs")
def pay(order):
    app.publish_follow_up("events", Paid(order, datetime.date(2030, 1, 31)), subject="eu.paid")

@app.task(name="audit", queue="jobs", topic="events", match="eu.*")
async def audit(event: Paid):
    print("got", event, posthaste.current_call().subject)
"""
    process = deploy(worker, more)
    client.topic("events").publish("ignored", subject="us.paid")
    client.topic("events").publish("not JSON", subject="eu.paid", headers={"task": "run"})
    client.queue("jobs").send_many([call("pay", 17)])
    process.expect(re.escape("got Paid(order=17, on=datetime.date(2030, 1, 31)) eu.paid"))
    until(lambda: counts(client.queue("audit.events")) == (0, 0, 0))
    [reason] = dead_letters(client.queue("audit.events.dead"))
    assert "cannot decode the arguments of `audit`" in reason


def test_a_subscriber_keeps_its_backlog_when_its_queue_changes(client, worker):
    def version(queue):
        return f"app.task(lambda event: print('got', event), name='audit', queue='{queue}', topic='events')"

    deploy(worker, version("first")).kill()
    client.topic("events").publish("17")
    deploy(worker, version("second"), "--queues=second").expect("got 17")


def test_the_advice_for_the_subscription_of_an_earlier_name_works(client, worker):
    more = "app.task(print, name='audit', queue='jobs', topic='events')"
    deploy(worker, more).kill()
    [advice] = worker(more=f"app._name = 'shop'\n{more}").expect(r"obsolete, run: posthaste (.*)")
    assert command(*shlex.split(advice))[0] == 0
    until(lambda: len(client.topic("events").subscriptions()) == 1)
    assert "shop.audit.events" in command("topic", "show", "events")[1]
    client.queue("audit.events").send('"left behind"')
    worker("--no-setup", "--queues=audit.events", more=f"app._name = 'shop'\n{more}").expect("left behind")


def test_a_renamed_package_takes_over_the_subscription_of_its_task(client, worker):
    more = "app.task(print, name='audit', queue='jobs', topic='events', match={!r}); app._name = {!r}"
    for version in [("#", "old"), ("eu.#", "new")]:
        deploy(worker, more.format(*version)).kill()
    assert [it["match"] for it in client.topic("events").subscriptions()] == ["eu.#"]


def test_doctor_names_a_queue_that_the_app_has_left_with_calls(client, worker):
    deploy(worker, ticking(queue="reports")).kill()
    client.queue("reports").send_many([call("run", "print('has run')")])
    deploy(worker, "")
    assert schedules() == []
    until(lambda: "queue `reports`, which their app no longer has" in command("doctor")[1])
    deploy(worker, "", "--no-setup", "--queues=reports").expect("has run")


def test_any_queue_may_be_named_like_that_of_a_subscriber(client, worker):
    client.queue("audit.events").send_many([call("run", "print('has run')")])
    worker("--queues=audit.events").expect("has run")


def test_ticks_expire_after_the_ttl_of_their_task(client, worker):
    more = "app.task(lambda: None, name='tick', queue='ticks', cron='* * * * * *', ttl=1)"
    deploy(worker, more).kill()
    until(lambda: len(client.queue("ticks").dropped()) >= 2)


def test_the_command_line_points_the_way(queue):
    assert "python -m posthaste worker" in command("worker", "shop.tasks:app")[1]
    receipt = queue.send("x")
    queue.reject(*queue.receive())
    [advice] = re.findall("with the cause rejected; `posthaste (.*)`", command("get", "jobs", receipt.id)[1])
    assert command(*shlex.split(advice))[0] == 0 and counts(queue) == (1, 0, 0)
