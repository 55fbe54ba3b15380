"""A worker acknowledges only what its handler has completed."""

import asyncio
import contextlib
import ctypes
import signal
import threading

import pytest
from support import counts, in_event_loop, until

import posthaste


@pytest.fixture
def reason(client, queue):
    """Sends a message with one delivery. Returns a function that reads why it became a dead letter."""
    queue.update(max_deliveries=1, dead_letter="dead")
    queue.send("x")
    dead = client.queue("dead")
    return lambda: dead.failure(*dead.browse())["reason"]


def assert_requeued_uncounted(queue):
    assert [it.attempt for it in queue.receive(wait=20)] == [1]


def test_handlers_run_in_parallel_and_their_threads_end(queue):
    queue.send_many(["x"] * 32)
    barrier, threads = threading.Barrier(8), threading.active_count()
    queue.work(lambda _: barrier.wait(), concurrency=8, until_empty=True)
    assert counts(queue) == (0, 0, 0)
    until(lambda: threading.active_count() <= threads)


def test_groups_stay_in_order_through_failures(queue):
    queue.update(grouped=True)
    queue.send_many([posthaste.NewMessage(str(number), group=group) for number in range(10) for group in "ab"])
    done, stop = {"a": "", "b": ""}, threading.Event()

    def handler(message):
        assert message.attempt > 1
        done[message.group] += message.text()
        if len(done["a"] + done["b"]) == 20:
            stop.set()

    queue.work(handler, concurrency=4, backoff=(0.001, 0.001), stop=stop)
    assert done == {"a": "0123456789", "b": "0123456789"} and counts(queue) == (0, 0, 0)


def test_a_handler_that_holds_the_gil_keeps_its_lease(queue, reason, client):
    queue.work(lambda _: ctypes.PyDLL(None).sleep(5), lease=4, until_empty=True)
    assert counts(queue) == counts(client.queue("dead")) == (0, 0, 0)


def test_a_dead_letter_has_the_exception_and_its_place(queue, reason, caplog):
    def handler(_):
        raise ValueError("\udcff" + "€" * 1000)

    queue.work(handler, until_empty=True)
    assert reason().startswith("ValueError: \\udcff€€") and "(in handler, line " in reason()
    assert caplog.records[0].exc_info[0] is ValueError


@pytest.mark.parametrize("commits", [False, True])
def test_a_job_whose_transaction_did_not_commit_fails(client, queue, reason, commits):
    def handler(message):
        transaction = client.transaction().ack(message).publish("missing", "output")
        if commits:
            with contextlib.suppress(posthaste.NotFoundError):
                transaction.commit()

    queue.work(handler, until_empty=True)
    assert "has not committed" in reason()


def test_a_committed_transaction_is_no_failure(client, queue, reason, caplog):
    queue.work(lambda it: client.transaction().ack(it).send("out", "x").commit(), until_empty=True)
    assert counts(client.queue("out")) == (1, 0, 0) and not caplog.records


def test_a_handler_cannot_nack_its_message(queue, reason):
    queue.work(queue.nack, until_empty=True)
    assert "raise an exception in the handler" in reason()


async def coroutine(_):
    pass


def generator(_):
    yield


@pytest.mark.parametrize(
    "handler", [None, coroutine, generator, lambda it: coroutine(it), lambda it: generator(it), lambda: None]
)
def test_a_handler_that_cannot_run_costs_no_delivery(queue, reason, handler):
    with pytest.raises(TypeError, match="handler"):
        queue.work(handler, until_empty=True)
    assert_requeued_uncounted(queue)


def test_a_thread_that_returns_after_the_grace_period_acknowledges_nothing(queue, reason):
    stop, returned = threading.Event(), threading.Event()

    def handler(message):
        stop.set()
        until(lambda: message.cancelled)
        returned.set()

    queue.work(handler, stop=stop, grace=0.05, lease="1h")
    returned.wait()
    assert_requeued_uncounted(queue)


@pytest.mark.parametrize("twice", [False, True])
def test_ctrl_c_lets_handlers_finish_and_a_second_one_requeues(queue, reason, python, twice):
    process = python("""
        sys.stderr = sys.stdout
        with posthaste.connect() as client:
            client.queue("jobs").work(lambda _: (print("started"), os.read(0, 1)), grace="1h", lease="1h")
    """)
    assert process.stdout.readline() == "started\n"
    process.send_signal(signal.SIGINT)
    assert "waiting for running handlers" in process.stdout.readline()
    if twice:
        process.send_signal(signal.SIGINT)
    else:
        process.stdin.close()
    assert process.wait() == -signal.SIGINT
    assert counts(queue) == (twice, 0, 0) and queue.describe()["dead_lettered_total"] == 0


@pytest.mark.parametrize("reaction", ["propagates", "swallows", "raises"])
@in_event_loop
async def test_cancelling_a_worker_cancels_its_handlers_and_requeues(queue, reason, reaction):
    async def handler(_):
        worker.cancel()
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await asyncio.sleep(0.05)
            during_cleanup.append(counts(queue))
            if reaction == "raises":
                raise OSError from None
            if reaction == "propagates":
                raise

    async with posthaste.connect() as client:
        worker, during_cleanup = asyncio.create_task(client.queue("jobs").work(handler, grace="1h")), []
        await asyncio.wait([worker])
        assert worker.cancelled() and during_cleanup == [(0, 1, 0)] and len(asyncio.all_tasks()) == 1
        assert_requeued_uncounted(queue)


@in_event_loop
async def test_a_stop_lets_tasks_finish(queue, reason):
    async def handler(_):
        stop.set()
        await asyncio.sleep(0.1)

    async with posthaste.connect() as client:
        await client.queue("jobs").work(handler, stop=(stop := asyncio.Event()))
    assert counts(queue) == (0, 0, 0) and queue.describe()["dead_lettered_total"] == 0


@in_event_loop
async def test_a_lost_lease_cancels_its_task(queue, reason, caplog):
    async def handler(_):
        queue.purge()
        try:
            await asyncio.Event().wait()
        finally:
            stop.set()

    async with posthaste.connect() as client:
        await client.queue("jobs").work(handler, lease=1, stop=(stop := asyncio.Event()))
    assert "was deleted" in caplog.text


@in_event_loop
async def test_a_time_limit_fails_the_job(queue, reason):
    async with posthaste.connect() as client:
        await client.queue("jobs").work(lambda _: asyncio.Event().wait(), time_limit="50ms", until_empty=True)
    assert "time limit of 0.05s" in reason()


@in_event_loop
async def test_a_cancellation_from_within_a_handler_counts_as_a_failure(queue, reason):
    async def handler(_):
        asyncio.current_task().cancel()
        await asyncio.sleep(1)

    async with posthaste.connect() as client:
        await client.queue("jobs").work(handler, until_empty=True)
    assert "CancelledError" in reason()


@in_event_loop
async def test_a_task_that_returns_a_generator_is_not_acknowledged(queue, reason):
    async with posthaste.connect() as client:
        with pytest.raises(TypeError, match="handler"):
            await client.queue("jobs").work(lambda it: generator(it), until_empty=True)
    assert_requeued_uncounted(queue)


def test_the_end_of_an_event_loop_costs_no_deliveries(queue, reason):
    async def main():
        async def handler(_):
            await barrier.wait()
            await asyncio.Event().wait()

        barrier, client = asyncio.Barrier(33), await posthaste.connect()
        worker = asyncio.create_task(client.queue("jobs").work(handler, concurrency=32))
        await barrier.wait()
        return worker

    queue.send_many(["x"] * 31)
    assert asyncio.run(main()).cancelled() and counts(queue) == (32, 0, 0)
