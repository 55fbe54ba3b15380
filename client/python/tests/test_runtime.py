"""Ordering, threads, cancellation, signals, fork, shutdown and credentials."""

import asyncio
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import counts, in_event_loop, until

import posthaste
from posthaste.testing import Cluster


def test_enqueued_sends_stay_in_order_through_a_failover():
    with Cluster(3) as cluster, cluster.connect() as client:
        queue, leader, pending = client.queue("jobs"), client.leader(), []
        for number in range(20_000):
            if number == 5_000:
                cluster.kill(leader)
            pending.append(queue.enqueue(b""))
        positions = [it.result().position for it in pending]
        assert positions == sorted(positions) and counts(queue) == (20_000, 0, 0)


@in_event_loop
async def test_enqueue_waits_while_too_many_sends_are_in_flight(posthaste_cluster):
    async with posthaste_cluster.connect() as client:
        queue, pending = client.queue("jobs", transient_ids=True), []
        posthaste_cluster.kill(1)
        with pytest.raises(TimeoutError):
            while len(pending) < 10_000:
                async with asyncio.timeout(0.5):
                    pending.append(await queue.enqueue(b""))
        posthaste_cluster.start(1)
        positions = [it.position for it in await asyncio.gather(*pending)]
        assert positions == sorted(positions) and (await queue.describe())["available"] == len(pending)


@in_event_loop
async def test_calls_behind_a_backlog_time_out_too(posthaste_cluster):
    async with posthaste_cluster.connect(timeout=1) as client:
        posthaste_cluster.kill(1)
        errors = await asyncio.gather(*(client.queue("jobs").send("") for _ in range(20_000)), return_exceptions=True)
        assert {type(it) for it in errors} == {posthaste.UnavailableError}
        assert any("behind earlier calls" in str(it) for it in errors)


def test_threads_share_a_client_while_others_block(queue):
    with ThreadPoolExecutor(16) as pool:
        receives = [pool.submit(queue.receive, wait=60) for _ in range(8)]
        sent = {it.id for it in pool.map(queue.send, "abcdefgh")}
        assert {it.result()[0].id for it in receives} == sent


@in_event_loop
async def test_a_cancelled_receive_requeues_its_messages_uncounted(queue):
    async with posthaste.connect() as client:
        for round in range(60):
            queue.send("x")
            receive = asyncio.create_task(client.queue("jobs").receive(wait=60, lease="1h"))
            await asyncio.sleep(0)
            if round % 2:
                until(lambda: counts(queue) == (0, 1, 0))
            receive.cancel()
            await asyncio.wait([receive])
            [message] = queue.receive(wait=20)
            assert message.attempt == 1 and queue.ack(message) == ["done"]


@in_event_loop
async def test_closing_ends_receives_and_workers_and_completes_sends(posthaste_cluster):
    client = await posthaste.connect(timeout="1h")
    waiting = asyncio.gather(
        client.queue("a").receive(wait="1h"), client.queue("a").work(print), return_exceptions=True
    )
    await client.queues()
    sends = [await client.queue("b").enqueue("") for _ in range(3_000)]
    async with asyncio.timeout(20):  # A long poll lasts for 30 s.
        await client.close()
    assert len({it.id for it in await asyncio.gather(*sends)}) == 3_000
    assert [type(it) for it in await waiting] == [posthaste.ClosedError] * 2


def test_an_async_client_works_in_several_event_loops(posthaste_cluster):
    client = asyncio.run(posthaste.connect().__aenter__())
    asyncio.run(client.queue("jobs").send("x"))
    assert asyncio.run(client.queue("jobs").receive())[0].text() == "x"


def test_dropped_clients_and_closed_loops_leave_no_descriptors(posthaste_cluster):
    async def use():
        await (await posthaste.connect()).queue("jobs").send("x")

    before = len(os.listdir("/dev/fd"))
    for _ in range(20):
        posthaste.connect().queue("jobs").send("x")
        asyncio.run(use())
    until(lambda: len(os.listdir("/dev/fd")) <= before)


def test_ctrl_c_interrupts_a_receive_and_the_client_goes_on(queue, python):
    process = python("""
        with posthaste.connect() as client:
            try:
                threading.Timer(0.2, print, ["waiting"]).start()
                client.queue("jobs").receive(wait="1h", lease="1h")
            except KeyboardInterrupt:
                client.queue("jobs").send("x")
    """)
    assert process.stdout.readline() == "waiting\n"
    process.send_signal(signal.SIGINT)
    assert process.wait() == 0 and counts(queue) == (1, 0, 0)


def test_an_exit_completes_sends_and_does_not_wait_for_daemon_threads(posthaste_cluster, queue, python):
    process = python("""
        client = posthaste.connect(timeout="1h")
        threading.excepthook = lambda _: None
        threading.Thread(target=lambda: client.queue("idle").receive(wait="1h"), daemon=True).start()
        print(client.leader())
        input()
        for _ in range(300):
            client.queue("jobs").enqueue("x")
    """)
    posthaste_cluster.kill(int(process.stdout.readline()))
    print(file=process.stdin, flush=True)
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(1)
    posthaste_cluster.start(1)
    assert process.wait() == 0 and counts(queue) == (300, 0, 0)


def test_after_fork_clients_work_and_inherited_calls_fail_clearly(queue, python):
    process = python("""
        queue = posthaste.connect().queue("jobs")
        inherited = asyncio.run(posthaste.connect().__aenter__())
        for _ in range(20):
            pending = [queue.enqueue("parent") for _ in range(200)]
            if os.fork() == 0:
                queue.send("child")
                assert asyncio.run(inherited.queues())
                try:
                    pending[-1].result()
                except posthaste.ClosedError as error:
                    print(error)
                sys.exit()
            assert os.wait()[1] == 0
    """)
    assert process.stdout.read().count("cannot be used after fork()") == 20
    assert process.wait() == 0 and counts(queue) == (20 * 201, 0, 0)


def test_an_unreachable_cluster_is_named_and_tried_again_at_the_next_call(posthaste_cluster):
    posthaste_cluster.kill(1)
    client = posthaste.connect(connect_timeout=2)
    with pytest.raises(posthaste.UnavailableError, match=posthaste_cluster.addresses[0]):
        client.queues()
    posthaste_cluster.start(1)
    assert posthaste_cluster.connect().queues() == client.queues() == []


def test_credentials_and_permissions_apply(tmp_path, monkeypatch):
    file = tmp_path / "shop.pass"
    with Cluster(secure=True) as cluster:
        with pytest.raises(posthaste.UnauthenticatedError):
            posthaste.connect(cluster.addresses).queues()
        with pytest.raises(posthaste.InvalidArgumentError, match=r"shop\.pass"):
            posthaste.connect(credentials=file).queues()
        add = ["posthaste", "--pass", cluster.credentials, "user", "add", "shop", "--send", "jobs", "--out", file]
        subprocess.run(add, check=True)
        monkeypatch.setenv("POSTHASTE_PASS", str(file))
        with posthaste.connect() as shop, cluster.connect() as admin:
            shop.queue("jobs").send("x")
            with pytest.raises(posthaste.PermissionDeniedError):
                shop.queue("jobs").work(print)
            assert admin.queue("jobs").receive()[0].sender == "shop"
