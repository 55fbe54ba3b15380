"""One broken task harms no other, and a task that has succeeded does not run again."""

import re
import shutil
import subprocess
import sys
import time
import urllib.error
import urllib.request

import pytest
from support import HANGS, call, command, counts, dead_letters, has_ended, until

import posthaste

DEFAULTS = """
import asyncio
app.task(run, name="broken", queue="jobs")
app.task(run, name="sound", queue="jobs")

@app.task(name="wait", queue="jobs", retries=0)
async def wait(code, seconds=0):
    await asyncio.sleep(seconds)
    await (eval(code) or asyncio.sleep(0))

app.task(wait._function, name="brief", queue="jobs", retries=0, time_limit=1)
app.task(wait._function, name="soft async", queue="jobs", retries=0, soft_time_limit=0.2)
"""


def worker_of_defaults(worker, *flags):
    return worker("--queues=jobs", *flags, more=DEFAULTS.rsplit("app.task(", 1)[0])


@pytest.mark.parametrize("code", ["1 / 0", "os._exit(1)", "time.sleep(600)"])
def test_a_hundred_calls_of_a_broken_task_delay_no_other(queue, worker, code):
    queue.send_many([call("broken", code)] * 100 + [call("sound", "print('is sound')")] * 5)
    process = worker_of_defaults(worker, "--processes=2")
    until(lambda: process.output().count("is sound") == 5)
    # At its full speed, the worker would have used up these calls or all of its processes.
    assert sum(counts(queue)) >= 100 and process.output().count(", failed: ") < 200


@pytest.mark.parametrize(
    "follow_up",
    [
        "other.follow_up('x' * 2_000_000)",
        "other.options(group='g').follow_up('')",
        "broken.options(key='k').follow_up('')",
        "other.follow_up(object())",
        "other.options(delay='-1s').follow_up('')",
        "app.publish_follow_up('events', '', headers=5)",
        "[other.follow_up('') for _ in range(5_000)]",
    ],
)
def test_a_refused_follow_up_does_not_repeat_its_task(client, queue, worker, follow_up):
    body = {"args": [f"print('is charged'); broken = app._tasks['broken']; {follow_up}"]}
    queue.send(body, headers={"task": "broken"}, key="k")
    process = worker_of_defaults(worker)
    until(lambda: counts(queue) == (0, 0, 0))
    assert "cannot send the follow-ups" in dead_letters(client.queue("jobs.dead"))[0]
    assert process.output().count("is charged\n") == 1


def test_async_calls_share_a_process(queue, worker):
    worker(more=DEFAULTS + "barrier = asyncio.Barrier(100)")
    queue.send_many([call("wait", "barrier.wait()")] * 100)
    until(lambda: counts(queue) == (0, 0, 0))
    assert queue.describe()["dead_lettered_total"] == 0


@pytest.mark.parametrize(
    "culprit, reason",
    [
        (call("wait", "os._exit(3)", 0.5), "exited with code 3"),
        (call("wait", "sys.exit(3)", 0.5), "SystemExit: 3"),
        (call("wait", "asyncio.create_task(asyncio.to_thread(ctypes.string_at, 0))", 0.5), "killed by signal 11"),
        (call("brief", "time.sleep(600)", 0.5), "`brief` exceeded its time limit of 1s (in <module>"),
        (call("brief", "asyncio.sleep(600)"), "`brief` exceeded its time limit of 1s (in wait"),
        (call("brief", "asyncio.to_thread(time.sleep, 600)"), "`brief` exceeded its time limit of 1s"),
        (call("soft async", "asyncio.sleep(600)"), "SoftTimeLimitExceeded"),
    ],
)
def test_an_async_call_that_fails_makes_no_dead_letters_of_those_beside_it(client, queue, worker, culprit, reason):
    queue.send_many([*[call("wait", "None", 1)] * 3, culprit])
    worker("--processes=1", more=DEFAULTS)
    until(lambda: counts(queue) == (0, 0, 0))
    [found] = dead_letters(client.queue("jobs.dead"))
    assert reason in found


@pytest.mark.parametrize(
    "culprit, sound",
    [
        ("asyncio.gather(block(1.5))", "asyncio.sleep(0.5)"),
        ("asyncio.gather(*(asyncio.to_thread(time.sleep, 2) for _ in range(32)))", "asyncio.to_thread(str)"),
    ],
)
def test_a_call_is_not_blamed_for_the_time_that_another_has_taken(queue, worker, culprit, sound):
    more = DEFAULTS + "async def block(seconds): time.sleep(seconds)"
    queue.send_many([call("wait", culprit, 0.1), *[call("brief", sound, 0.2)] * 3])
    process = worker("--processes=1", more=more)
    until(lambda: counts(queue) == (0, 0, 0))
    assert queue.describe()["dead_lettered_total"] == 0 and "used up its time" in process.output()
    assert ("`wait` has blocked" in process.output()) == ("block" in culprit)


def test_async_calls_do_not_use_up_each_others_time(queue, worker):
    more = DEFAULTS + "async def compute():\n for _ in range(6): time.sleep(0.05); await asyncio.sleep(0)"
    queue.send_many([call("brief", "compute()")] * 6)
    worker(more=more)
    until(lambda: counts(queue) == (0, 0, 0))
    assert queue.describe()["dead_lettered_total"] == 0


def test_a_timeout_within_a_task_does_not_end_the_threads_of_others(queue, worker):
    slow = "print('slow starts') or asyncio.to_thread(time.sleep, 3)"
    queue.send_many(
        [call("wait", slow), call("wait", "asyncio.wait_for(asyncio.sleep(9), 0.1)"), call("brief", "asyncio.sleep(9)")]
    )
    process = worker("--processes=1", "--grace=100ms", more=DEFAULTS)
    until(lambda: counts(queue) == (0, 0, 0))
    assert process.output().count("slow starts\n") == 1


def test_a_thread_does_not_outlive_the_time_limit_of_its_call_for_long(queue, worker):
    queue.send_many([call("brief", "print('pid', os.getpid(), '.') or asyncio.to_thread(time.sleep, 600)")])
    [pid] = worker(more=DEFAULTS).expect(r"pid (\d+) ")
    until(lambda: has_ended(pid))


def test_a_program_does_not_outlive_the_time_limit_of_its_async_call(queue, worker):
    more = """
async def start():
    program = await asyncio.create_subprocess_exec(sys.executable, "-c", "import time; time.sleep(600)")
    print("pid", program.pid, ".")
    await program.wait()
"""
    queue.send_many([call("wait", "asyncio.sleep(600)"), call("brief", "start()")])
    [pid] = worker("--grace=1h", more=DEFAULTS + more).expect(r"pid (\d+) ")
    until(lambda: has_ended(pid))


def test_a_deleted_call_is_cancelled_alone(queue, worker):
    [deleted, _] = queue.send_many([call("wait", "print('waits') or asyncio.sleep(600)")] * 2)
    process = worker("--lease=1h", more=DEFAULTS)
    until(lambda: process.output().count("waits\n") == 2)
    assert queue.get(deleted.id).attempt == 1 and "leased until" in command("get", "jobs", deleted.id)[1]
    assert queue.remove(deleted.id) and not queue.remove(deleted.id) and queue.get(deleted.id) is None
    process.expect(f"{deleted.id} was deleted")
    assert [it.attempt for it in queue.browse()] == [1] and process.output().count("waits\n") == 2


def test_a_task_may_handle_its_soft_time_limit(queue, worker):
    code = "try: time.sleep(600)\nexcept posthaste.SoftTimeLimitExceeded as error: print('got', error)"
    queue.send_many([call("soft", code), call("run", "time.sleep(0.5)")])
    process = worker(more="app.task(run, name='soft', queue='jobs', soft_time_limit=0.2)")
    until(lambda: counts(queue) == (0, 0, 0))
    assert (
        "got the task `soft` exceeded its soft time limit of 0.2s" in process.output()
        and "failed" not in process.output()
    )


def test_a_killed_attempt_names_its_task_and_where_it_was(client, queue, worker):
    more = "def stuck(): time.sleep(600)\ndef crash(): ctypes.string_at(0)\n"
    more += "for it in (stuck, crash): app.task(it, name=it.__name__, queue='jobs', retries=0, time_limit=1)"
    queue.send_many([call("stuck"), call("crash")])
    process = worker(more=more)
    until(lambda: counts(queue) == (0, 0, 0))
    stuck, crash = dead_letters(client.queue("jobs.dead"))
    assert re.match(r"the task `stuck` exceeded its time limit of 1s \(in stuck, line \d+ of .*tasks.py\)", stuck)
    assert "signal 11 (in crash, line" in crash and "most recent call first" in process.output()
    assert re.search(r"stuck +\{", command("browse", "jobs.dead")[1])
    assert command("browse", "jobs.dead", "--search", "TIME LIMIT")[1].count('{"args"') == 1
    dead = client.queue("jobs.dead")
    assert [it["reason"] for it in dead.failures(dead.browse())] == [stuck, crash]


@pytest.mark.parametrize("flag, processes", [("--max-calls-per-process=2", 3), ("--max-memory-per-process=1M", 6)])
def test_processes_are_recycled(queue, worker, flag, processes):
    queue.send_many([call("limited", "print('pid', os.getpid())")] * 6)
    process = worker(flag)
    until(lambda: counts(queue) == (0, 0, 0))
    pids = re.findall(r"pid (\d+)", process.output())
    assert (len(pids), len(set(pids))) == (6, processes)


@pytest.mark.parametrize(
    "flags, others", [(["--processes=2"], [call("broken", HANGS)]), (["--max-calls-per-process=1"], [])]
)
def test_a_long_async_call_keeps_no_other_from_a_process(queue, worker, flags, others):
    queue.send_many([*others, call("wait", "print('waits') or asyncio.sleep(600)")])
    (process := worker_of_defaults(worker, *flags)).expect("waits")
    queue.send_many([call("sound", "print('is sound')"), call("wait", "print('is awaited')")])
    until(lambda: "is sound" in process.output() and "is awaited" in process.output())


def test_a_worker_reports_its_health_and_metrics_by_task(posthaste_cluster, queue, worker):
    def get(path):
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}") as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    queue.send_many([call("run", ""), call("run", "1 / 0")])
    [port] = worker("--metrics=127.0.0.1:0").expect(r"on port (\d+)")
    until(lambda: counts(queue) == (0, 0, 0))
    for line in ('calls_total{task="run",outcome="%s"} 1' % it for it in ("succeeded", "retried", "dead")):  # noqa: UP031
        assert f"posthaste_worker_{line}\n" in get("/metrics")[1]
    assert 'attempt_seconds_bucket{task="run",le="+Inf"} 3' in get("/metrics")[1] and get("/readyz")[0] == 200
    posthaste_cluster.kill(1)
    while get("/readyz") != (503, "waiting for the cluster\n"):
        time.sleep(0.5)
    assert get("/healthz")[0] == 200


def test_a_worker_that_cannot_start_processes_any_more_exits(queue, worker, tmp_path):
    queue.send_many([call("run", "print('is loaded')")])
    (process := worker()).expect("is loaded")
    (tmp_path / "tasks.py").unlink()
    queue.send_many([call("limited", "os._exit(1)")])
    assert process.wait() == 1 and "error: cannot load the app" in process.output()


def test_workers_exit_when_their_cluster_is_replaced(posthaste_cluster, queue, worker):
    client = posthaste_cluster.connect()
    client.queue("plain").send("x")
    tasks, program = worker(), subprocess.Popen(["posthaste", "work", "plain", "--", "/bin/sh", "-c", ":"])
    tasks.expect("serving")
    until(lambda: counts(client.queue("plain")) == (0, 0, 0))
    posthaste_cluster.kill(1)
    shutil.rmtree(posthaste_cluster._data(1))
    posthaste_cluster.start(1)
    try:
        assert (tasks.wait(), program.wait()) == (1, 1) and "error: the cluster was replaced" in tasks.output()
    finally:
        program.kill()


@pytest.mark.skipif(sys.platform != "linux", reason="needs PID namespaces")
def test_as_the_first_process_of_a_container_the_worker_leaves_no_zombie(queue, worker, tmp_path):
    unshare = [shutil.which("unshare", path="/usr/bin:/bin") or "/bin/false", "-rpf", "--mount-proc", "--kill-child"]
    if subprocess.call([*unshare, "/bin/true"]):
        pytest.skip("this user cannot create PID namespaces")
    worker("--processes=0").wait()
    look = "time.sleep(1); import glob; print('zombies', sum(') Z ' in open(it).read() for it in glob.glob('/proc/[0-9]*/stat')))"
    queue.send_many([call("limited", HANGS), call("run", look + "; os.kill(1, signal.SIGTERM)")])
    output = subprocess.check_output(
        [*unshare, sys.executable, "-m", "posthaste", "worker", "tasks", "--processes=1"], cwd=tmp_path
    )
    assert b"zombies 0" in output


def test_a_late_reply_need_not_create_its_queue_again(client):
    with pytest.raises(posthaste.NotFoundError):
        client.queue("replies", must_exist=True).send("late")
    assert client.queues() == []
