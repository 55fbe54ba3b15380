"""An enqueued send is stored or reported, however its process ends normally."""

import contextlib
import signal
import subprocess

import pytest
from support import counts, in_event_loop, until

import posthaste

PRELUDE = """
import atexit, multiprocessing
sys.stderr = sys.stdout
def stall():
    for node in sys.argv[1:]:
        os.kill(int(node), signal.SIGSTOP)
        print("stalled")
def blocking():
    queue = posthaste.connect(timeout=60).__enter__().queue("jobs")
    stall()
    return [queue.enqueue(bytes(2048)) for _ in range(1000)]
async def coroutine(lingers):
    queue = (await posthaste.connect(timeout=60)).queue("jobs")
    stall()
    futures = [await queue.enqueue(bytes(2048)) for _ in range(1000)]
    if lingers:
        await asyncio.wait(futures)
    return futures
"""
ENDINGS = [
    "blocking()",
    "kept = blocking(); sys.exit()",
    "asyncio.run(coroutine(False))",
    "kept = asyncio.run(coroutine(True))",
    "threading.Thread(target=blocking).start()",
    "multiprocessing.get_context('fork').Process(target=blocking).start()",
    "atexit.register(blocking)",
]


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_process_completes_its_sends(posthaste_cluster, queue, python, ending):
    node = posthaste_cluster._processes[1]
    process = python(PRELUDE + ending, str(node.pid))
    assert process.stdout.readline() == "stalled\n"
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(0.5)
    node.send_signal(signal.SIGCONT)
    assert (process.stdout.read(), process.wait(), counts(queue)) == ("", 0, (1000, 0, 0))


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_process_reports_its_failed_sends(queue, python, ending):
    queue.update(max_messages=999, overflow="reject")
    is_forked = "multiprocessing" in ending
    process = python(
        PRELUDE + (f"(it := {ending[:-8]}).start(); it.join(); sys.exit(it.exitcode)" if is_forked else ending)
    )
    assert "1 enqueued send(s) to queue jobs failed: QuotaExceededError" in process.stdout.read()
    assert process.wait() == 1


def test_a_failed_exit_loses_no_buffered_output_and_a_failure_that_was_read_is_none(queue, python, tmp_path):
    script = "file = open(sys.argv[1], 'w'); file.write('kept'); it = posthaste.connect().queue('jobs').enqueue(bytes(20 << 20))"
    assert python(script, tmp_path / "file").wait() == 1 and (tmp_path / "file").read_text() == "kept"
    late_read = "\ntime.sleep(0.5)\ntry: it.result()\nexcept posthaste.TooLargeError: pass"
    assert python(script + late_read, tmp_path / "file").wait() == 0


@in_event_loop
async def test_closing_a_client_raises_an_unseen_failure(queue):
    with pytest.raises(posthaste.TooLargeError, match="2 enqueued"), posthaste.connect() as client:
        [client.queue("jobs").enqueue(bytes(20 << 20)) for _ in range(2)]
    with pytest.raises(posthaste.TooLargeError):
        async with posthaste.connect() as client:
            await client.queue("jobs").enqueue(bytes(20 << 20))


def test_a_running_process_reports_them_too(client, queue, caplog):
    queue.enqueue(bytes(20 << 20))
    until(lambda: "TooLargeError" in caplog.text)
    with pytest.raises(posthaste.TooLargeError):
        client.close()
