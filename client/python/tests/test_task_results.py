"""Records, results, progress and cancellation."""

import asyncio
import dataclasses
import random
import re
import runpy
import signal
import time
from collections import Counter
from decimal import Decimal

import pytest
from support import DOCS, TASKS, counts, in_event_loop, until

import posthaste
from posthaste.testing import Cluster, run_tasks

MORE = """
import asyncio
call = posthaste.current_call

@app.task(name="value", queue="jobs", retries=1, backoff=(0, 0))
def value(code):
    return eval(code)

@app.task(name="awaited", queue="jobs")
async def awaited(code):
    try:
        return await eval(code)
    finally:
        print("has cleaned up")

async def insist():
    other.follow_up("")
    call().progress("paying")
    try:
        await asyncio.sleep(600)
    except asyncio.CancelledError:
        return "charged"

def cooperate():
    while not call().cancelled:
        call().progress("waiting")
        time.sleep(0.01)
    raise posthaste.Reject()
"""
STEPS = """
@app.task(name="step", queue="jobs", retries=1000, backoff=(0, 0))
def step(number, log):
    attempt = posthaste.current_call().attempt
    with open(log, "a") as file:
        file.write(f"{number} {attempt}\\n")
    if number % 500 == 7:
        raise posthaste.Reject(number)
    return number, attempt
"""


@dataclasses.dataclass
class Invoice:
    total: Decimal


def load(source):
    """The names of a worker's module, for a sender."""
    names = {"__name__": "tasks"}
    exec(TASKS + source, names)  # noqa: S102 - the test's own code
    return names


@pytest.fixture
def tasks(client):
    return load(MORE)


def test_each_end_of_a_call_has_its_value_or_error(tasks, worker):
    value, process = tasks["value"], worker("--queues=jobs", more=MORE)
    assert value.send("(1, b'two', {3: None})").result() == (1, b"two", {3: None})
    assert value.send("other.follow_up('') or 0").result() == 0
    assert value.send("None").result() is None
    for code, reason in [("object()", "cannot encode the object"), ("'x' * 2_000_000", "the result has 2000002 bytes")]:
        with pytest.raises(posthaste.ResultOmittedError, match=reason) as omitted:
            value.send(code).result()
        assert omitted.value.record["attempts"] == 1
    with pytest.raises(posthaste.JobFailedError, match="ZeroDivisionError") as failed:
        value.options(key="k").send("1 / 0").result()
    record = value.find(key="k").record()
    assert record == failed.value.record and record["held_by"] == "jobs.dead"
    assert [it["outcome"] for it in record["history"]] == ["nacked", "rejected"]
    assert record["history"][0]["worker"].endswith(f":{process.pid}")
    assert tasks["awaited"].find(key="k").record() is None
    with pytest.raises(posthaste.NotFoundError):
        value.options(track=False).send("1").result()
    with pytest.raises(TimeoutError, match="is still delayed"):
        value.options(delay="1h").send("1").result(timeout="50ms")


@pytest.mark.parametrize(
    "task, code", [("value", "cooperate()"), ("value", "time.sleep(600)"), ("awaited", "asyncio.sleep(600)")]
)
def test_a_running_call_is_stopped_and_its_worker_goes_on(client, tasks, worker, task, code):
    process, job = worker("--queues=jobs", "--lease=6s", more=MORE), tasks[task].send(code)
    until(lambda: job.record()["progress"] if code == "cooperate()" else job.record()["state"] == "running")
    time.sleep(1)
    assert job.cancel() == "running"
    with pytest.raises(posthaste.JobCancelledError):
        job.result()
    assert job.record()["attempts"] == 1 and counts(client.queue("jobs.dead")) == (0, 0, 0)
    assert tasks["value"].send("2").result() == 2
    assert ("has cleaned up" in process.output()) == (task == "awaited")


def test_an_async_call_that_returns_after_its_cancellation_has_completed(client, tasks, worker):
    worker("--queues=jobs", more=MORE)
    job = tasks["awaited"].send("insist()")
    until(lambda: job.record()["progress"])
    assert (job.cancel(), job.result()) == ("running", "charged")
    assert [it["task"] for it in client.queue(tasks["other"].queue).records(1)] == [tasks["other"].name]


@in_event_loop
async def test_calls_are_awaited_and_cancelled_in_an_event_loop(tasks, worker):
    worker("--queues=jobs", more=MORE)
    awaited = tasks["awaited"]
    jobs = await tasks["app"].send_many_async(awaited.prepare(f"asyncio.sleep(0.1, {it})") for it in range(50))
    assert await asyncio.gather(*(it.result_async() for it in jobs)) == list(range(50))
    later = await awaited.options(delay="1h").send_async("")
    assert isinstance(later, posthaste.Receipt) and await awaited.find(later.id).cancel_async() == "cancelled"


def test_an_annotation_restores_a_result_also_in_a_test(client):
    app = posthaste.App()

    @app.task
    def bill() -> list[Invoice]:
        posthaste.current_call().progress(1)
        return [Invoice(Decimal("1.10"))]

    job = bill.send()
    run_tasks(app)
    assert (job.result(), job.record()["progress"]) == ([Invoice(Decimal("1.10"))], "1")


def test_a_result_is_never_that_of_another_task_nor_made_up(client):
    app = posthaste.App()

    @app.task(queue="jobs")
    def count() -> int:
        return 1

    @app.task(queue="jobs")
    def mail() -> str | None:
        return None

    counted, mailed, queue = count.send(), mail.send(), client.queue("jobs")
    foreign = mail.find(counted.id)
    assert foreign.record() is None
    for call in foreign.cancel, foreign.result, lambda: asyncio.run(foreign.cancel_async()):
        with pytest.raises(posthaste.NotFoundError):
            call()
    queue.ack(*queue.receive(2))
    assert (queue.remove(mailed.id), mailed.result()) == (False, None)
    with pytest.raises(posthaste.ResultOmittedError, match="stored no result"):
        count.find(counted.id).result()


def test_the_return_value_of_an_untracked_task_stays_in_its_worker(client):
    app = posthaste.App()
    job = app.task(lambda: "secret", name="token", track=False).options(track=True).send()
    run_tasks(app)
    with pytest.raises(posthaste.ResultOmittedError):
        job.result()


def test_any_queue_serves_requests_and_replies(queue):
    first, second = (queue.send(it, track=True, key=it) for it in ("first", "second"))
    [message] = queue.receive()
    assert (queue.progress(message, "half"), queue.complete(message, {"ok": 1})) == ("done", "done")
    assert (queue.complete(message, ""), queue.cancel(key="second")) == ("gone", "cancelled")
    assert queue.record(first.id, wait=None)["result"] == b'{"ok":1}'
    [newest] = queue.records(1)
    assert [newest["id"], *(it["id"] for it in queue.records(after=newest))] == [second.id, first.id]
    assert newest.keys() == posthaste.JobRecord.__annotations__.keys()


@pytest.mark.parametrize("completes", [True, False])
def test_a_cancelled_handler_keeps_its_lease_and_completes_only_if_it_says_so(queue, completes):
    def handler(message):
        queue.cancel(message.id)
        until(lambda: message.cancelled)
        time.sleep(0.5)
        states.append(queue.record(message.id)["state"])
        if completes:
            queue.complete(message, "done")

    states, sent = [], queue.send("", track=True)
    queue.work(handler, until_empty=True)
    assert [*states, queue.record(sent.id)["state"]] == ["running", "completed" if completes else "cancelled"]


def test_a_subscriber_finds_the_calls_of_its_topic(client):
    app = posthaste.App()
    task = app.task(lambda event: 7, name="seen", topic="events")
    run_tasks(app)
    client.queue("seen.events").update(keep_finished="1h")
    published = client.topic("events").publish({})
    run_tasks(app)
    assert task.find(published.id).result(timeout="5s") == 7


def test_the_ticks_of_a_periodic_task_are_jobs(queue, worker):
    worker("--queues=jobs", more="app.task(lambda: 7, name='tick', queue='jobs', cron='* * * * * *')")
    until(lambda: queue.records(state="completed"))
    assert queue.records(state="completed")[0]["result"] == b"7"


def test_the_example_of_the_manual(client, module, tmp_path, monkeypatch, capsys):
    page = (DOCS / "guide/jobs.md").read_text()
    for name, text in re.findall(r"^```python (\S+)\n(.*?)^```", page, re.MULTILINE | re.DOTALL):
        (tmp_path / name).write_text(text)
    assert module("mypy", "--strict", "ask.py").wait() == 0
    module("posthaste", "worker", "reports:app", "--processes=1")
    monkeypatch.syspath_prepend(tmp_path)
    runpy.run_path(tmp_path / "ask.py")
    assert capsys.readouterr().out == "8 pages\ncancelled\n"


def test_records_agree_with_what_tasks_did_while_workers_and_nodes_are_killed(worker, tmp_path):
    total, rounds, log, choices = 20_000, 8, tmp_path / "steps", random.Random(1)
    with Cluster(3) as cluster, cluster.as_default(), cluster.connect(timeout=120) as client:
        names = load(STEPS)
        app, step = names["app"], names["step"]
        workers = [worker("--processes=2", "--lease=8s", more=STEPS) for _ in range(2)]
        jobs, answers = [], {}
        for round in range(rounds):
            numbers = range(total * round // rounds, total * (round + 1) // rounds)
            jobs += app.send_many(step.prepare(it, str(log)) for it in numbers)
            answers |= {it: jobs[it].cancel() for it in choices.sample(numbers, 100)}
            assert workers[0].poll() is None
            workers.pop(0).kill()
            victims = [1, 2, 3] if round == rounds // 2 else [client.leader()]
            for action in (cluster.kill, cluster.start):
                for node in victims:
                    action(node)
            workers.append(worker("--processes=2", "--lease=8s", more=STEPS))

        async def await_all():
            ends = []
            for start in range(0, total, 500):
                waits = (it.result_async() for it in jobs[start : start + 500])
                ends += await asyncio.gather(*waits, return_exceptions=True)
            return ends

        ends = asyncio.run(await_all())
    runs = {tuple(map(int, it.split())) for it in log.read_text().splitlines()}
    last_run = dict(sorted(runs))
    for number, end in enumerate(ends):
        if isinstance(end, posthaste.JobCancelledError):
            assert answers[number] in ("cancelled", "running")
            assert last_run.get(number, 0) <= end.record["attempts"]
        else:
            assert answers.get(number) != "cancelled"
            if number % 500 == 7:
                assert isinstance(end, posthaste.JobFailedError) and number in last_run
            else:
                assert end == (number, last_run[number])
    kinds = Counter(type(it).__name__ for it in ends)
    print(kinds, Counter(answers.values()))
    assert kinds["JobCancelledError"] > 0 and max(last_run.values()) > 1


def test_an_async_call_that_swallows_the_loss_of_its_lease_runs_again(worker):
    more = MORE + """
async def swallow():
    try:
        call().progress("begun")
        await asyncio.sleep(600 if call().attempt == 1 else 0)
    except asyncio.CancelledError:
        return "partial"
    return "whole"
"""
    with Cluster(1) as cluster, cluster.as_default():
        worker("--queues=jobs", "--lease=2s", "--processes=1", more=more)
        awaited = load(more)["awaited"]
        awaited.send("asyncio.sleep(0)").result()
        jobs = [awaited.send("swallow()") for _ in range(4)]
        until(lambda: all(it.record()["progress"] for it in jobs))
        cluster._processes[1].send_signal(signal.SIGSTOP)
        time.sleep(4)
        cluster._processes[1].send_signal(signal.SIGCONT)
        assert [it.result() for it in jobs] == ["whole"] * 4
