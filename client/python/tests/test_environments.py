"""Tests beside a real cluster, gevent, and clusters that are down or replaced."""

import asyncio
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import counts, in_event_loop, until

import posthaste

SUITE = """
import asyncio, functools, posthaste, pytest
jobs = posthaste.connect().queue("jobs")
jobs.describe()
async_jobs = asyncio.run(posthaste.connect().__aenter__()).queue("jobs")
cached = functools.cache(posthaste.connect)

@pytest.fixture
def clean():
    jobs.work(print, until_empty=True)

@pytest.mark.parametrize("round", [1, 2])
def test_clients(clean, posthaste_client, round):
    jobs.send("x"), asyncio.run(async_jobs.send("x")), cached().queue("jobs").send("x")
    assert posthaste_client.queue("jobs").purge() == 3
"""
APP_SUITE = """
import os, posthaste, pytest
task = posthaste.App(os.environ["POSTHASTE_NODES"]).task(lambda: None, queue="jobs")

def test_with_the_fixture(posthaste_client):
    task.send()
    assert posthaste_client.queue("jobs").purge() == 1

def test_without_it():
    with pytest.raises(posthaste.FailedPreconditionError, match="posthaste_cluster"):
        task.send()

@pytest.mark.posthaste_external
def test_on_purpose():
    task.send()
"""


@pytest.mark.parametrize("suite, left", [(SUITE, 5), (APP_SUITE, 6)], ids=["clients", "apps"])
def test_a_test_does_not_reach_the_cluster_of_its_environment(queue, tmp_path, suite, left):
    queue.send_many([*"12345"])
    (tmp_path / "test_it.py").write_text(suite)
    code = subprocess.call([sys.executable, "-m", "pytest", "--strict-markers"], cwd=tmp_path)
    assert counts(queue) == (left, 0, 0) and code == 0


def test_calls_and_workers_cooperate_with_gevent(queue, python):
    queue.send_many([*"12345678"])
    process = python("""
        import gevent.monkey
        gevent.monkey.patch_all()
        client, barrier = posthaste.connect(), threading.Barrier(8)
        with gevent.Timeout(0.1, False):
            client.queue("idle").receive(wait="1h")
        client.queue("jobs").work(lambda _: (time.sleep(0.05), barrier.wait()), concurrency=8, until_empty=True)
        sys.stderr = sys.stdout
        posthaste.connect().queue("jobs").enqueue(bytes(20 << 20))
    """)
    assert "TooLargeError" in process.stdout.read() and process.wait() == 1 and counts(queue) == (0, 0, 0)


@in_event_loop
async def test_an_event_of_threading_stops_an_asyncio_worker(queue):
    queue.send("x")
    stop, blocking_waits = threading.Event(), []
    stop.wait = lambda *_: blocking_waits.append(stop)
    async with posthaste.connect() as client:
        await client.queue("jobs").work(lambda _: stop.set(), stop=stop)
    assert counts(queue) == (0, 0, 0) and not blocking_waits


@pytest.mark.parametrize("connect", ["connect", "connect_async"])
def test_a_worker_waits_for_its_cluster(posthaste_cluster, queue, caplog, connect):
    def work():
        jobs = getattr(posthaste, connect)(connect_timeout=1).queue("jobs")
        if coroutine := jobs.work(print, until_empty=True):
            asyncio.run(coroutine)

    queue.send("x")
    posthaste_cluster.kill(1)
    with ThreadPoolExecutor() as pool:
        worker = pool.submit(work)
        until(lambda: "waiting for the cluster" in caplog.text or worker.done())
        posthaste_cluster.start(1)
        worker.result()
    assert counts(queue) == (0, 0, 0)


def test_the_command_line_worker_waits_too(posthaste_cluster, queue):
    queue.send("x")
    posthaste_cluster.kill(1)
    command = ["posthaste", "work", "jobs", "--", "/bin/sh", "-c", "kill $PPID"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as worker:
        said = worker.stderr.readline()
        posthaste_cluster.start(1)
        assert worker.wait() == 0 and "waiting for the cluster" in said


def test_a_replaced_cluster_is_reported_before_any_timeout(posthaste_cluster):
    queue = posthaste.connect(timeout="1h").queue("jobs")
    queue.send("x")
    with ThreadPoolExecutor() as pool:
        worker = pool.submit(queue.work, print)
        until(lambda: counts(queue) == (0, 0, 0))
        posthaste_cluster.kill(1)
        shutil.rmtree(posthaste_cluster._data(1))
        posthaste_cluster.start(1)
        for call in (queue.describe, lambda: queue.send("x")):
            with pytest.raises(posthaste.UnavailableError, match="cluster was replaced.*restart this process"):
                call()
        with pytest.raises(posthaste.FailedPreconditionError, match="cluster was replaced"):
            worker.result()
