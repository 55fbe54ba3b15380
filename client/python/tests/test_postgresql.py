"""Django on a real PostgreSQL: restarts of the database, the outbox of the manual, and a long run with all at once."""

import collections
import itertools
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest
from support import DOCS, call, counts, until

from posthaste.testing import Cluster

PROGRAMS = os.environ.get("POSTGRESQL_PROGRAMS")
pytestmark = [
    pytest.mark.skipif(sys.version_info < (3, 12), reason="Django 6 needs Python 3.12"),
    pytest.mark.skipif(not PROGRAMS, reason="POSTGRESQL_PROGRAMS must name the folder of pg_ctl"),
]

FILES = dict(
    re.findall(r"^```python (\S+)\n(.*?)^```", (DOCS / "guide/django.md").read_text(), re.MULTILINE | re.DOTALL)
)
SETTINGS = """
SECRET_KEY, INSTALLED_APPS = "-", ["outbox"]
DATABASES = {{"default": {{"ENGINE": "django.db.backends.postgresql", "HOST": {host!r}, "USER": "shop", "NAME": "postgres", "CONN_MAX_AGE": {age}}}}}
"""
TASKS = """
import asyncio, os, time, posthaste
app = posthaste.App(timeout=60)
from outbox.models import Outbox

def note(*words):
    with open("notes", "a") as file:
        file.write(" ".join(map(str, [*words, time.time()])) + "\\n")

@app.task(name="result", queue="results")
def result(number): pass

@app.task(name="blocking")
def blocking(number):
    Outbox.objects.count(), note("ran", number), result.follow_up(number)

@app.task(name="async")
async def coroutine(number):
    await Outbox.objects.acount(), note("ran", number), result.follow_up(number)

@app.task(name="thread")
async def thread(number):
    await asyncio.to_thread(Outbox.objects.count), note("ran", number), result.follow_up(number)

app.task(lambda: 1 / 0, name="fails")
app.task(lambda: time.sleep(3_600), name="hangs")
app.task(lambda: os._exit(1), name="crashes")
"""
TICK = """
@app.task(name="tick", queue={!r}, cron="* * * * * *")
def tick():
    note("tick", posthaste.current_call().headers["posthaste:scheduled-at"], posthaste.current_call().id)
"""


class Database:
    def __init__(self, folder):
        # PostgreSQL refuses to run as root.
        self.folder, self.user = folder, "nobody" if os.getuid() == 0 else None
        if self.user:
            shutil.chown(folder, self.user)
        self.control("init", "--options=--username=shop --no-sync")

    def control(self, *arguments):
        options = [] if arguments[0] == "init" else [f"--options=-k {self.folder} -h '' -F", f"--log={self.folder}/log"]
        command = [f"{PROGRAMS}/pg_ctl", *arguments, f"--pgdata={self.folder}/data", "--silent", *options]
        subprocess.check_call(command, user=self.user, cwd=self.folder, env={"PATH": "/usr/bin:/bin"})


@pytest.fixture
def database():
    with tempfile.TemporaryDirectory() as folder:
        (database := Database(folder)).control("start")
        yield database
        database.control("stop", "--mode=immediate")


@pytest.fixture
def site(database, module, tmp_path, monkeypatch):
    """Writes a project, and returns a function that starts its worker."""

    def write(name, text):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / "new").write_text(text)
        (tmp_path / "new").replace(tmp_path / name)

    def start(*flags, more="", age=0):
        write("settings.py", SETTINGS.format(host=database.folder, age=age))
        write("shop/tasks.py", TASKS + more)
        return module("posthaste", "worker", *(flags or ["shop.tasks", "--queues=default"]), "--processes=2")

    for name in ("outbox/models.py", "outbox/tasks.py"):
        write(name, FILES[name])
    write("notes", "")
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    start("--help").wait()
    assert module("django", "migrate", "--run-syncdb").wait() == 0
    return start


def notes(folder, kind):
    return [it.split()[1:] for it in Path(folder, "notes").read_text().splitlines() if it.startswith(kind)]


@pytest.mark.parametrize("age", [0, None])
def test_no_kind_of_task_fails_after_a_restart_of_the_database(client, database, site, age):
    queue, worker = client.queue("default"), site(age=age)
    for _ in range(2):
        queue.send_many([call(name, 0) for name in ("async", "thread", "blocking") for _ in range(10)])
        until(lambda: counts(queue)[:2] == (0, 0) or "failed" in worker.output())
        assert "failed" not in worker.output()
        database.control("restart")


SIGN_UPS = """
import contextlib, os
from django.db import transaction
from outbox.tasks import relay, send_on_commit
from shop.tasks import app, result
with transaction.atomic():
    send_on_commit(result, "committed")
with contextlib.suppress(ZeroDivisionError), transaction.atomic():
    send_on_commit(result, "rolled back"), 1 / 0
with transaction.atomic():
    transaction.on_commit(lambda: os._exit(0))
    send_on_commit(result, "died after the commit")
"""
DIES_AFTER_THE_SEND = """
import os
from django.db import transaction
from outbox.tasks import send_on_commit
from shop.tasks import app, result
send_many, app.send_many = app.send_many, lambda calls: (send_many(calls), os._exit(0))
with transaction.atomic():
    send_on_commit(result, "died after the send")
"""


def test_the_outbox_of_the_manual_sends_each_committed_call_once(client, site, module):
    for script in (SIGN_UPS, DIES_AFTER_THE_SEND):
        assert module("django", "shell", "-c", script).wait() == 0
    assert counts(client.queue("results")) == (2, 0, 0)
    site("outbox.tasks", "--queues=default")
    is_empty = "from outbox.models import Outbox; raise SystemExit(Outbox.objects.count())"
    until(lambda: module("django", "shell", "-c", is_empty).wait() == 0)
    sent = sorted(it.json()["args"][0] for it in client.queue("results").browse())
    assert sent == ["committed", "died after the commit", "died after the send"]


@pytest.mark.timeout(1_800)
def test_sound_tasks_flow_beside_broken_ones_through_a_deployment_a_failover_and_a_restart(database, site, tmp_path):
    """`SOAK_SECONDS=600` runs it for ten minutes."""
    seconds, flags = (
        float(os.environ.get("SOAK_SECONDS", "40")),
        ["shop.tasks", "--queues=default,billing", "--grace=5s"],
    )
    with Cluster(3) as cluster, cluster.as_default(), cluster.connect(timeout=60) as client:
        queue, workers = client.queue("default"), [site(*flags, more=TICK.format("default"))]
        workers[0].expect("serving")
        queue.send_many([call(name) for name in ("fails", "hangs", "crashes") for _ in range(100)])

        def deploy():
            workers.append(site(*flags, more=TICK.format("billing")))
            workers[1].expect("serving")
            workers[0].terminate()

        faults, began, sent = (
            [deploy, lambda: cluster.kill(client.leader()), lambda: database.control("restart")],
            time.time(),
            [],
        )
        for number, name in enumerate(itertools.cycle(["blocking", "async"])):
            if (elapsed := time.time() - began) > seconds:
                break
            if faults and elapsed > seconds * (4 - len(faults)) / 4:
                faults.pop(0)()
            broken = [call(("fails", "hangs", "crashes")[number // 10 % 3])] if number % 10 == 0 else []
            queue.send_many([call(name, number), *broken])
            sent.append(time.time())
            time.sleep(0.1)
        results = client.queue("results")
        until(lambda: counts(results)[0] >= len(sent))
        done = [it.json()["args"][0] for _ in range(0, len(sent), 4_096) for it in results.receive(4_096, lease="1h")]
        assert sorted(done) == list(range(len(sent))) and workers[0].wait() == 0 and workers[1].poll() is None
        runs = notes(tmp_path, "ran")
        assert len(runs) == len(sent)
        ticks = collections.Counter(tick for tick, _ in {(tick, id) for tick, id, _ in notes(tmp_path, "tick")})
        assert set(ticks.values()) == {1}
        waits = sorted(float(at) - sent[int(number)] for number, at in runs)
        print(
            f"{len(sent)} calls and {len(ticks)} ticks; median wait {waits[len(waits) // 2]:.3f}s, longest {waits[-1]:.1f}s"
        )
