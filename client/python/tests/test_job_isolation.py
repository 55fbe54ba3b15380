"""One job harms no other, and none is both acknowledged and unfinished."""

import asyncio
import contextvars
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import counts, dead_letters, in_event_loop, until

import posthaste


@pytest.fixture
def dead(client, queue):
    queue.update(max_deliveries=1, dead_letter="dead")
    return lambda: dead_letters(client.queue("dead"))


@pytest.fixture(params=["blocking", "asyncio"])
def work(request, queue):
    async def in_loop(handler, **options):
        async with posthaste.connect() as client:
            await client.queue("jobs").work(handler, until_empty=True, **options)

    if request.param == "blocking":
        return lambda handler, **options: queue.work(handler, until_empty=True, **options)
    return lambda handler, **options: asyncio.run(in_loop(handler, **options))


@pytest.mark.parametrize("error", [SystemExit, BaseException])
def test_an_exit_fails_only_its_job(queue, dead, work, error):
    def handler(message):
        if message.text() == "bad":
            raise error(2)

    queue.send_many(["bad", *"12345"])
    work(handler)
    [reason] = dead()
    assert reason.startswith(f"{error.__name__}: 2") and counts(queue) == (0, 0, 0)


def test_an_exit_in_a_signal_handler_ends_an_asyncio_worker(queue, dead, python):
    queue.send("x")
    process = python("""
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(9))
        async def main():
            async with posthaste.connect() as client:
                await client.queue("jobs").work(lambda _: signal.raise_signal(signal.SIGTERM))
        asyncio.run(main())
    """)
    assert process.wait() == 9 and counts(queue) == (1, 0, 0)


def test_a_time_limit_replaces_a_thread_that_hangs(queue, dead):
    queue.send_many(["hangs", "sound"])
    seen, ends = [], threading.Event()
    queue.work(lambda it: (seen.append(it), it.text() == "sound" or ends.wait()), time_limit=1, until_empty=True)
    ends.set()
    assert [it.cancelled for it in seen] == [True, False]
    assert dead() == ["TimeoutError: the job exceeded its time limit of 1s"]


def test_the_threads_that_hang_are_bounded(queue):
    queue.send("x")
    ends = threading.Event()
    with pytest.raises(posthaste.FailedPreconditionError, match="66 handlers hang"):
        queue.work(lambda _: ends.wait(), time_limit=0.05, backoff=(0, 0))
    ends.set()


def test_a_worker_holds_nothing_for_a_thread_that_is_busy(queue):
    def handler(message):
        queue.purge()
        queue.send("next")
        until(lambda: message.cancelled)
        time.sleep(0.5)
        seen.extend(queue.receive(wait=5))
        stop.set()

    queue.send("first")
    seen, stop = [], threading.Event()
    queue.work(handler, lease=1, stop=stop)
    assert [it.attempt for it in seen] == [1]


@in_event_loop
async def test_a_time_limit_applies_to_blocking_code_under_asyncio(queue, dead):
    async with posthaste.connect() as client:
        for handler in (lambda _: time.sleep(0.3), lambda it: asyncio.to_thread(until, lambda: it.cancelled)):
            queue.send("x")
            await client.queue("jobs").work(handler, time_limit=0.1, until_empty=True)
    assert ["time limit of 0.1s" in it for it in dead()] == [True, True]


def test_a_job_that_kills_its_process_is_the_only_dead_letter(client, queue, dead, python):
    queue.update(max_deliveries=3)
    queue.send_many([*"123", "bad", *"4567"])
    script = """
        def handler(message):
            time.sleep(0.2)
            if message.text() == "bad":
                os.kill(os.getpid(), signal.SIGKILL)
            time.sleep(0.2)
        posthaste.connect().queue("jobs").work(handler, concurrency=8, lease=2, until_empty=True)
    """
    while python(script).wait() == -signal.SIGKILL:
        until(lambda: counts(queue)[1] == 0)
    assert [it.text() for it in client.queue("dead").browse()] == ["bad"] and counts(queue) == (0, 0, 0)


def test_each_job_has_its_own_context(queue, work):
    user, seen = contextvars.ContextVar("user"), []
    user.set("worker")
    queue.send_many([*"ab"])
    work(lambda it: (seen.append(user.get()), user.set(it.text())))
    assert seen == ["worker", "worker"]


def test_a_job_fails_with_the_work_that_it_has_begun(client, queue, dead, work):
    full = client.queue("full")
    full.create(max_messages=1, overflow="reject")
    full.send("x")
    with ThreadPoolExecutor() as pool:
        for handler, expected in [
            (lambda _: pool.submit(int, "x"), "ValueError"),
            (lambda _: [pool.submit(int, it) for it in "1x"], "ValueError"),
            (lambda _: full.enqueue("x") and None, "QuotaExceededError"),
            (lambda _: client.transaction().send("out", "x") and None, "has not committed"),
        ]:
            queue.send("x")
            work(handler)
            assert [expected in it for it in dead()] == [True]
            client.queue("dead").purge()
    for handler in [
        lambda _: pytest.raises(posthaste.QuotaExceededError, full.enqueue("x").result),
        lambda _: client.transaction().send("out", "x").discard(),
    ]:
        queue.send("x")
        work(handler)
        assert not dead()


@in_event_loop
async def test_a_job_fails_with_a_send_that_it_has_not_awaited(queue, dead):
    async def handler(message):
        sent = await client.queue("out").enqueue(bytes(20 << 20))
        if message.text() == "waits":
            await asyncio.wait([sent])
        if message.text() == "handles":
            with pytest.raises(posthaste.TooLargeError):
                await sent

    queue.send_many(["returns", "waits", "handles"])
    async with posthaste.connect() as client:
        await client.queue("jobs").work(handler, until_empty=True)
    assert ["TooLargeError" in it for it in dead()] == [True, True]


@in_event_loop
async def test_a_handler_that_has_acknowledged_is_not_cancelled(queue):
    async def handler(message):
        await (client.queue("jobs").ack(message) if message.body else client.transaction().ack(message).commit())
        await asyncio.sleep(2)
        ended.append(message)

    queue.send_many(["", "ack"])
    async with posthaste.connect() as client:
        ended = []
        await client.queue("jobs").work(handler, concurrency=2, lease=2, until_empty=True)
    assert len(ended) == 2


def test_a_handler_chooses_its_retry_delay(queue, work):
    def handler(_):
        raise posthaste.Retry("1h")

    queue.send("x")
    work(handler, backoff=(0, 0))
    assert not queue.receive(wait=0.1) and counts(queue) == (0, 0, 1)


def test_a_reason_has_the_frame_of_the_application_and_the_cause_within_a_group(queue, dead, work):
    def handler(message):
        message.json()
        raise ExceptionGroup("several", [OSError(), posthaste.Reject("bad address")])

    queue.send("not JSON")
    work(handler)
    queue.update(max_deliveries=5)
    queue.send("1")
    work(handler)
    assert "(in handler, line " in dead()[0] and "json/decoder.py" in dead()[0]
    assert dead()[1] == "posthaste.Reject: bad address"
