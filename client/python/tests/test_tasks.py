"""Declaring, sending and running tasks, within the test's process."""

import asyncio
import contextlib
import enum
import functools
import subprocess
import sys
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import uuid4

import pytest
from support import counts

import posthaste
from posthaste.testing import run_tasks


@pytest.fixture
def app(queue):
    return posthaste.App()


@pytest.fixture
def seen():
    return []


@pytest.fixture
def record(app, seen):
    return app.task(lambda self: seen.append(self), name="record", queue="jobs")


def test_arguments_arrive_with_their_types(app, record, seen):
    values = [None, True, 10**30, 1.0, "Müller\udcff", b"\xff", Decimal("1.10"), uuid4(), datetime.now(UTC), date.max]
    values += [time(1, 2), timedelta(-1, 2, 3), (1, [()]), {1: 2, (3,): 4}, {"$date": "x"}, {"$dict": {"$": 1}}, {}]
    record.send(values)
    asyncio.run(record.send_async(self={"all": values}))
    assert run_tasks(app) == 2 and repr(seen) == repr([values, {"all": values}])


def test_a_decorator_may_supply_arguments_and_a_module_may_be_reloaded(app, seen):
    def supply(function):
        return functools.wraps(function)(lambda *args: function(seen, *args))

    module = {"__name__": "shop", "app": app, "supply": supply}
    for version in (1, 2):
        exec(f"@app.task\n@supply\ndef add(into, value): into.append(value * {version})", module)  # noqa: S102
    module["add"].send(21)
    assert run_tasks(app) == 1 and seen == [42]


def test_bad_declarations_and_calls_are_refused(app, record, queue):
    for call, expected in [
        (lambda: record.send([{1}]), "type set"),
        (lambda: record.send(enum.IntEnum("Size", "S").S), "type Size"),
        (lambda: record.send(float("nan")), "Out of range"),
        (lambda: record.send(1, 2), "`record` does not match"),
        (lambda: record.options(countdown=1), "delay"),
        (lambda: record.follow_up(1), "use send"),
        (lambda: app.task(max_retries=1), "it takes queue, name, retries"),
        (lambda: app.task(lambda: None, name="record"), "already"),
        (lambda: app.task(lambda: (yield)), "generator"),
        (lambda: app.task(lambda _: None, cron="@daily"), "its schedule"),
        (lambda: app.task(lambda: None, retries=-1), "retries -1"),
        (lambda: app.task(lambda: None, backoff=(2, 1)), "backoff"),
        (lambda: app.task(lambda: None, priority=256), "priority"),
        (lambda: posthaste.Retry("1d"), "12h"),
        (posthaste.current_call, "no task is running"),
    ]:
        with pytest.raises((TypeError, ValueError, posthaste.Error), match=expected):
            call()
    assert counts(queue) == (0, 0, 0)


@pytest.mark.parametrize("how", ["send", "follow_up"])
def test_options_apply(app, record, seen, queue, how):
    @app.task
    async def start():
        later = {"at": datetime.now(UTC) + timedelta(1)}, {"delay": timedelta(1)}
        for number, options in enumerate([{"key": "k"}, {"key": "k"}, {"priority": 9}, *later, {"queue": "other"}]):
            getattr(record.options(**options), how)(number)

    start.send()
    assert run_tasks(app) == 4 and seen == [2, 0, 5] and counts(queue) == (0, 0, 2)


def test_a_failed_task_sends_no_follow_up_even_if_a_hook_suppresses_its_error(app, record):
    app.around_run(lambda _: contextlib.suppress(Exception))
    app.around_send(lambda _: contextlib.suppress(Exception))
    app.task(lambda: (record.follow_up(1), 1 / 0)).send()
    with pytest.raises(ZeroDivisionError):
        run_tasks(app)
    with pytest.raises(posthaste.TooLargeError):
        record.send("x" * (20 << 20))
    assert run_tasks(app) == 0


def test_follow_ups_and_test_runs_are_bounded(app, record, queue):
    fan_out = app.task(lambda count: [record.follow_up(it) for it in range(count)])
    fan_out.send(4_097)
    with pytest.raises(posthaste.TooLargeError, match="4096 follow-ups"):
        run_tasks(app)
    fan_out.send(4_096)
    with pytest.raises(posthaste.FailedPreconditionError, match="after 3 calls"):
        run_tasks(app, limit=3)
    assert queue.describe()["sent_total"] == 4_096


def test_mypy_checks_calls_against_the_function(tmp_path):
    lines = ["import posthaste", "app = posthaste.App()", "@app.task(retries=1)", "def bill(order: int) -> None: ..."]
    lines += ["bill.send(order=1)", "bill.send('1')", "bill.options(delay=1).follow_up()", "_ = bill.send_async(1, 2)"]
    command = [sys.executable, "-m", "mypy", "--strict", "-c", "\n".join(lines)]
    output = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, check=False).stdout
    assert [it.split(":")[1] for it in output.splitlines() if ": error:" in it] == ["6", "7", "8"]
