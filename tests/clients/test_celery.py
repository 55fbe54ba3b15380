"""Celery as docs/guide/sqs.md sets it up, while one node after another is restarted or killed."""

import collections
import contextlib
import os
import select
import signal
import subprocess
import sys
import time

import pytest
from cluster import Cluster, Secured, connect, until
from manual import block, variables_of_a_client
from proxies import SET_UPS, behind
from support import Queue

TASKS = int(os.environ.get("TASKS", "300"))
WORKERS = int(os.environ.get("WORKERS", "2"))
RESTARTS = int(os.environ.get("RESTARTS", "3"))
KILL_SECONDS = float(os.environ.get("KILL_SECONDS", "1"))
# Sends are paced, so that they go on through each stop with its delay, and through several kills, on any machine.
SECONDS_PER_RESTART = 3
TASKS_PER_SECOND = 100

OPEN = block("sqs.md", "Celery", "python")
SECURED = block("sqs.md", "Celery and JavaScript in a secured cluster", "python")
SURVIVING = block("sqs.md", "Celery and broken connections", "python")
CONTROLLED = block("sns.md", "Celery's remote control", "python")


class Shop(contextlib.ExitStack):
    """Workers and a producer of shop.py, whose `app` this code sets up."""

    def __init__(self, home, url, code, variables, workers=WORKERS):
        super().__init__()
        self.home, self.logs = home, [home / f"worker{number}.log" for number in range(workers)]
        address = url.split("://")[1]
        code = code.replace("127.0.0.1:9324", address).replace("queues.example:9324", address)
        (home / "broker.py").write_text(f"from celery import Celery\n{code}")
        (home / "ledger").touch()
        self.variables = variables | {"PYTHONPATH": f"{home}:{os.path.dirname(__file__)}"}

    def start(self):
        worker = ["celery", "-A", "shop", "worker", "-c", "2", "-l", "info", "-n"]
        files = {log.stem: self.enter_context(log.open("w")) for log in self.logs}
        self.workers = [self.spawn(*worker, name, stdout=file, stderr=file) for name, file in files.items()]
        self.producer = self.spawn("shop", stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self.producer.stdout.readline() == "ready\n"
        self.until(lambda: all(" ready." in log.read_text() for log in self.logs))
        self.began = time.monotonic()

    def spawn(self, *arguments, **options):
        def end():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

        command = [sys.executable, "-m", *arguments]
        process = subprocess.Popen(command, cwd=self.home, env=self.variables, start_new_session=True, **options)
        self.enter_context(process)
        self.callback(end)
        return process

    def until(self, condition):
        """Fails as soon as a worker has exited."""

        def check():
            for worker, log in zip(self.workers, self.logs):
                assert worker.poll() is None, log.read_text()[-3000:]
            return condition()

        until(check, 180 + TASKS / 10)

    def begin_to_send(self, first, end, seconds):
        print(first, end, seconds, file=self.producer.stdin, flush=True)

    def has_sent(self):
        if not select.select([self.producer.stdout], [], [], 0)[0]:
            return False
        assert self.producer.stdout.readline() == "sent\n", "a send failed"
        return True

    def done(self):
        return (self.home / "ledger").read_text().split()

    def drain(self, queue):
        def is_empty():
            time.sleep(0.2)
            return queue.counts() == (0, 0, 0)

        self.until(is_empty)

    def assert_each_ran_once(self, tasks, faults):
        effects = collections.Counter(map(int, self.done()))
        lost = [number for number in range(tasks) if number not in effects]
        repeated = [number for number, count in effects.items() if count > 1]
        print(f"{tasks} tasks, {faults}, {len(lost)} lost, {len(repeated)} repeated, {time.monotonic() - self.began:.0f} s")
        assert (lost, repeated) == ([], [])


def admit_shop(cluster):
    cluster.posthaste("user", "add", "shop", "--send=celery", "--receive=celery", f"--out={cluster.home}/shop.pass")
    return variables_of_a_client(cluster.home)


@pytest.mark.parametrize("program, kind", SET_UPS)
def test_orderly_restarts_behind_a_proxy_lose_no_worker_no_request_and_no_task(program, kind, tmp_path):
    with behind(program, kind, tmp_path) as proxy:
        cluster = proxy.cluster
        if kind == "secured":
            sqs = connect(proxy.url, cluster.admin_keys, verify=str(proxy.certificate))
            code, variables = SECURED, admit_shop(cluster) | {"AWS_CA_BUNDLE": str(proxy.certificate)}
        else:
            sqs, code, variables = connect(proxy.url), OPEN, os.environ
        # A message that waits out its timeout becomes a dead letter.
        dead = Queue.create(sqs)
        attributes = {"VisibilityTimeout": "60", "RedrivePolicy": dead.as_target(1)}
        queue = Queue(sqs, sqs.create_queue(QueueName="celery", Attributes=attributes)["QueueUrl"])

        with Shop(tmp_path, proxy.url, code, variables | {"AWS_MAX_ATTEMPTS": "1"}) as shop:
            shop.start()
            for turn in range(RESTARTS):
                first, end = TASKS * turn // RESTARTS, TASKS * (turn + 1) // RESTARTS
                shop.begin_to_send(first, end, SECONDS_PER_RESTART)
                shop.until(lambda first=first: len(shop.done()) > first or dead.counts()[0])
                cluster.restart(cluster.NODES[turn % 3])
                shop.until(shop.has_sent)
            shop.drain(queue)
            assert dead.counts() == (0, 0, 0)
            statuses = collections.Counter(proxy.statuses())
            assert list(statuses) == [200] and statuses[200] > 2 * TASKS, f"see {proxy.log}"
            shop.assert_each_ran_once(TASKS, f"{RESTARTS} restarts behind {program}, {kind}")


def test_a_worker_gets_tasks_from_a_secured_node(tmp_path):
    with Secured(tmp_path) as cluster:
        cluster.connect(cluster.admin_keys).create_queue(QueueName="celery")
        with Shop(tmp_path, cluster.url(1), SECURED, admit_shop(cluster), workers=1) as shop:
            shop.start()
            shop.begin_to_send(0, 5, 0)
            shop.until(shop.has_sent)
            shop.until(lambda: len(shop.done()) >= 5)
            shop.assert_each_ran_once(5, "no faults")


def test_a_ping_is_answered_by_all_workers(tmp_path):
    with Cluster(tmp_path) as cluster, Shop(tmp_path, cluster.url(1), OPEN + CONTROLLED, dict(os.environ)) as shop:
        shop.start()
        ping = [sys.executable, "-c", "import shop; print(*(name for it in shop.app.control.ping() for name in it))"]
        everybody = {f"celery@{log.stem}" for log in shop.logs}
        # A ping waits for only a second, which a busy machine may miss.
        until(lambda: set(subprocess.check_output(ping, env=shop.variables, text=True, timeout=60).split()) == everybody)


def test_each_task_has_its_effect_once_while_nodes_are_killed(cluster, balancer, tmp_path):
    sqs = connect(balancer.url, attempts=5)
    queue = Queue(sqs, sqs.create_queue(QueueName="celery", Attributes={"VisibilityTimeout": "20"})["QueueUrl"])
    with Shop(tmp_path, balancer.url, OPEN + SURVIVING, dict(os.environ)) as shop:
        shop.start()
        shop.begin_to_send(0, TASKS, TASKS / TASKS_PER_SECOND)
        kills, has_sent = 0, False
        while not has_sent or queue.counts()[0] > 0:
            time.sleep(max(0, shop.began + (kills + 1) * KILL_SECONDS - time.monotonic()))
            # Two of three kills hit the leader.
            leader, kills = cluster.leader()["node"], kills + 1
            victim = leader if kills % 3 else 1 + leader % 3
            cluster.kill(victim)
            queue.counts()
            cluster.start(victim)
            shop.until(lambda: True)
            has_sent = has_sent or shop.has_sent()
        shop.drain(queue)
        shop.assert_each_ran_once(TASKS, f"{kills} kills")
