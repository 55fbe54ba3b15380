"""`python -m posthaste worker`, with real processes."""

import os
import signal
import subprocess

import pytest
from support import HANGS, call, counts, dead_letters, has_ended, until

import posthaste
from posthaste.testing import Cluster


def test_each_failure_is_charged_to_its_call(client, queue, worker):
    failures = {
        "ZeroDivisionError: division by zero (in <module>": call("run", "1 / 0"),
        "SystemExit: 2": call("run", "sys.exit(2)"),
        "exited with code 3": call("run", "os._exit(3)"),
        "killed by signal 9": call("run", "os.fork() and os.kill(os.getpid(), 9); time.sleep(600)"),
        "Retry: busy": call("run", "raise posthaste.Retry(0, 'busy')"),
        "cannot send the follow-ups": call("run", "run.options(queue='x' * 300).follow_up('')"),
        "Reject: no stock": call("run", "raise posthaste.Reject('no stock')"),
        "time limit of 1s": call("limited", HANGS),
        "decode the arguments of `run`: ValueError": call("run", {"$date": "never"}),
        'expected {"args"': posthaste.NewMessage({"code": ""}, headers={"task": "run"}),
        "no header `task`": "{}",
    }
    sound = call("run", "os.fork() and print('sound', posthaste.current_call().attempt)")
    queue.send_many([it for failure in failures.values() for it in [failure, *[sound] * 5]])
    process = worker()
    until(lambda: counts(queue) == (0, 0, 0))
    dead = client.queue("jobs.dead")
    found = list(zip(dead_letters(dead), dead.browse()))
    assert [it.attempt for text in failures for reason, it in found if text in reason] == [2] * 5 + [1] * 6
    assert process.output().count("sound 1") == 55
    until(lambda: all(map(has_ended, process.expect(r"pids (\d+) (\d+) "))))


def test_a_task_chooses_its_delay_and_an_idle_process_may_die(queue, worker):
    queue.send_many([call("run", "print('pid', os.getpid(), '.'); raise posthaste.Retry('1h')")])
    [pid] = (process := worker()).expect(r"pid (\d+) ")
    until(lambda: counts(queue) == (0, 0, 1))
    os.kill(int(pid), signal.SIGKILL)
    until(lambda: has_ended(pid))
    queue.send_many([call("run", "print('in attempt', posthaste.current_call().attempt)")])
    assert process.expect(r"in attempt (\d)") == ("1",) and counts(queue)[2] == 1


@pytest.mark.parametrize("more", ["", "os.fork() or time.sleep(600)"], ids=["alone", "with a fork"])
def test_a_process_that_died_idle_starts_no_call_however_late_that_is_noticed(queue, worker, more):
    process = worker(more=f"if 'worker' not in sys.argv: {more or 'pass'}")
    for round in range(4):
        queue.send_many(
            [call("limited", f"print('round {round}', os.getpid(), posthaste.current_call().attempt, '.')")]
        )
        pid, attempt = process.expect(rf"round {round} (\d+) (\d+) ")
        until(lambda: counts(queue) == (0, 0, 0))
        assert attempt == "1"
        os.kill(int(pid), signal.SIGSTOP)
        queue.send_many([call("limited", "pass")])
        until(lambda: counts(queue) == (0, 1, 0))
        os.kill(int(pid), signal.SIGKILL)
    until(lambda: counts(queue) == (0, 0, 0))
    assert queue.describe()["dead_lettered_total"] == 0


def test_a_crash_is_noticed_while_a_detached_fork_keeps_the_socket_open(queue, worker):
    code = "if not os.fork(): os.setsid(); print('pids', os.getppid(), os.getpid(), '.')\ntime.sleep(600)"
    queue.send_many([call("unlimited", code)])
    process = worker(more="app.task(run, name='unlimited', queue='jobs', retries=0, time_limit=None)")
    parent, fork = map(int, process.expect(r"pids (\d+) (\d+) "))
    try:
        os.kill(parent, signal.SIGKILL)
        process.expect("killed by signal 9")
    finally:
        os.kill(fork, signal.SIGKILL)


def test_a_task_can_terminate_its_own_forks(queue, worker):
    code = "import multiprocessing as m; p = m.get_context('fork').Process(target=time.sleep, args=[5]); p.start(); "
    queue.send_many([call("run", code + "p.terminate(); p.join(); print('code', p.exitcode, '.')")])
    assert worker().expect(r"code (\S+) ") == ("-15",)


def test_a_follow_up_that_cannot_be_built_fails_only_its_call(queue, worker):
    queue.send_many([call("limited", "run.options(queue=chr(0xDCFF)).follow_up('')")])
    worker().expect("is not retried: cannot send the follow-ups")


def test_a_redriven_call_has_its_retries_again(client, queue, worker):
    queue.send_many([call("run", "1 / 0")])
    process = worker()
    until(lambda: queue.describe()["dead_lettered_total"] == 1)
    client.queue("jobs.dead").redrive()
    until(lambda: queue.describe()["dead_lettered_total"] == 2)
    assert process.output().count("raised an exception") == 4


def test_a_rolling_deployment_loses_no_call(client, queue, worker):
    queue.send_many([call("new"), call("changed", 1)])
    old = worker(more="app.task(lambda: None, name='changed', retries=0)")
    old.expect("unknown task `new`")
    old.expect("`changed` does not match")
    until(lambda: counts(queue) == (0, 0, 2))
    old.terminate()
    new = worker(more="for name in ('new', 'changed'): app.task(lambda _=0: print('ran'), name=name, retries=0)")
    until(lambda: counts(queue) == (0, 0, 0))
    assert new.output().count("ran\n") == 2 and not client.queue("jobs.dead").browse()


def test_a_task_that_stays_unknown_is_kept_with_that_reason(client, queue, worker):
    worker().expect("serving")
    assert queue.describe()["settings"]["max_deliveries"] == 24
    queue.update(max_deliveries=1)
    queue.send_many([call("new")])
    until(lambda: counts(queue) == (0, 0, 0))
    assert dead_letters(client.queue("jobs.dead"))[0].startswith("unknown task `new`")


def test_a_stop_of_all_processes_lets_the_running_task_finish(queue, worker):
    code = "for pid in (os.getpid(), os.getppid()): os.kill(pid, signal.SIGTERM)\ntime.sleep(1); other.follow_up('')"
    queue.send_many([call("run", code)] * 2)
    process = worker(more="import atexit; atexit.register(print, 'exit handler')")
    assert process.wait() == 0 and counts(queue) == (1, 0, 0) and process.output().count("exit handler") == 2


@pytest.mark.parametrize("ending", ["grace", "second signal", "kill", "lost lease"])
def test_no_process_outlives_its_worker_or_its_lease(queue, worker, ending):
    queue.send_many([call("run", HANGS)])
    process = worker("--lease=5s", "--grace=" + ("100ms" if ending == "grace" else "1h"))
    pids = process.expect(r"pids (\d+) (\d+) ")
    {"kill": process.kill, "lost lease": queue.purge}.get(ending, process.terminate)()
    if ending == "second signal":
        process.expect("stopping")
        process.terminate()
    until(lambda: all(map(has_ended, pids)))
    if ending in ("grace", "second signal"):
        assert process.wait() == 0 and queue.receive()[0].attempt == 1


def test_prefetched_calls_do_not_wait_behind_a_long_task(queue, worker):
    quick = [call("run", "")] * 100
    queue.send_many([*quick, call("run", HANGS), *quick])
    worker().expect("pids")
    until(lambda: counts(queue) == (100, 1, 0))


def test_a_busy_queue_starves_no_other(client, worker):
    for name in "abc":
        client.queue(name).send_many([call("run", "time.sleep(1.1)")] * 1_000)
    worker("--queues=a,b,c")
    until(lambda: all(sum(counts(client.queue(it))) < 1_000 for it in "abc"))


def test_follow_ups_wait_for_room(client, queue, worker):
    full = client.queue("other")
    full.create(max_messages=1, overflow="reject")
    full.send("x")
    queue.send_many([call("limited", "other.follow_up('')")])
    worker("--queues=jobs").expect("cannot send the follow-ups of call .* yet")
    full.purge()
    until(lambda: counts(queue) == (0, 0, 0))
    assert counts(full) == (1, 0, 0)


def test_a_worker_waits_for_its_cluster_and_sets_schedules(posthaste_cluster, queue, worker):
    posthaste_cluster.kill(1)
    process = worker(more="@app.task(queue='jobs', cron='* * * * * *', tz='Asia/Tokyo')\ndef tick(): print('ticked')")
    process.expect("waiting for the cluster")
    posthaste_cluster.start(1)
    process.expect("ticked")
    assert [it["tz"] for it in queue.schedules()] == ["Asia/Tokyo"]


def test_a_worker_needs_no_permission_to_manage(worker, tmp_path):
    with Cluster(secure=True) as cluster, cluster.as_default():
        subprocess.check_call(["posthaste", "user", "add", "w", "--receive", "jobs", "--out", tmp_path / "pass"])
        posthaste.connect().queue("jobs").send_many([call("run", "print('ran')")])
        os.environ["POSTHASTE_PASS"] = str(tmp_path / "pass")
        worker("--queues=jobs").expect("(?s)cannot set up the dead-letter queue.*ran\n")
        assert worker().wait() == 1


def test_a_worker_that_cannot_start_says_why(queue, worker, module):
    for start, code, expected in [
        (lambda: worker("--processes=0"), 2, "1 to 1024"),
        (lambda: worker("--lease=soon"), 2, "soon"),
        (lambda: worker("--concurrency=0"), 2, "1 to 4096"),
        (lambda: worker("--max-memory-per-process=much"), 2, "much"),
        (lambda: worker("--metrics=9000"), 2, "like 127.0.0.1:7402"),
        (lambda: worker(more="app = posthaste.App()"), 2, "has no tasks"),
        (lambda: module("posthaste", "worker", "tasks.py"), 2, "shop.tasks:app"),
        (lambda: module("posthaste", "worker", "absent.tasks"), 2, "no module `absent.tasks`"),
        (lambda: module("posthaste", "worker", "tasks:run"), 2, "no posthaste.App named `run`"),
        (lambda: worker(more="app.task(lambda: None, name='t', cron='often')"), 1, "cannot schedule the task `t`"),
        (lambda: worker(more="assert 'worker' in sys.argv"), 1, "cannot load the app"),
    ]:
        assert (process := start()).wait() == code and expected in process.output()


CHAIN = """
@app.task(name="step", queue="jobs", retries=1, backoff=(0, 0), time_limit=5)
def step(number, code):
    last.follow_up(number)
    exec(code)

@app.task(name="last", queue="other", retries=0)
async def last(number):
    last.options(queue="results").follow_up([number, posthaste.current_call().attempt])
"""


def test_each_sound_task_commits_its_follow_up_once_while_workers_and_nodes_are_killed(worker):
    total, rounds = 20_000, 8
    faults = ["sys.exit(2)", "os._exit(0)", "os.kill(os.getpid(), 9)", "ctypes.string_at(0)", "time.sleep(600)"]
    bad = {number: faults[index % len(faults)] for index, number in enumerate(range(7, total, 1_000))}
    with Cluster(3) as cluster, cluster.as_default(), cluster.connect(timeout=120) as client:
        jobs, results = client.queue("jobs"), client.queue("results")
        results.create()
        workers = [worker("--processes=2", "--lease=8s", more=CHAIN) for _ in range(2)]
        for round in range(rounds):
            numbers = range(total * round // rounds, total * (round + 1) // rounds)
            jobs.send_many([call("step", it, bad.get(it, "")) for it in numbers])
            until(lambda numbers=numbers: counts(results)[0] > numbers.start)
            assert workers[0].poll() is None
            workers.pop(0).kill()
            victims = [1, 2, 3] if round == rounds // 2 else [client.leader()]
            for action in (cluster.kill, cluster.start):
                for node in victims:
                    action(node)
            workers.append(worker("--processes=2", "--lease=8s", more=CHAIN))
        until(lambda: counts(jobs) == counts(client.queue("other")) == (0, 0, 0))

        found = []
        while batch := results.receive(4096, lease="1h"):
            found += [it.json()["args"][0] for it in batch]
        assert sorted(number for number, _ in found) == [it for it in range(total) if it not in bad]
        assert sorted(it.json()["args"][0] for it in client.queue("jobs.dead").browse()) == list(bad)
        assert not client.queue("other.dead").browse()
        redelivered = sum(attempt > 1 for _, attempt in found)
        print(f"{len(found)} results, of which {redelivered} needed another delivery")
        assert redelivered > 0
