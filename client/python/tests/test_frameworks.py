"""The manual's page on tasks works as printed, with real FastAPI and Django applications."""

import http.client
import json
import re
import shlex
import sys

import pytest
from support import DOCS, counts, until

PAGE = "".join((DOCS / f"guide/{it}.md").read_text() for it in ("tasks", "django"))
FILES = dict(re.findall(r"^```python (\S+)\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL))
WORKER, DJANGO_WORKER = (shlex.split(it) for it in re.findall(r"python -m (posthaste worker .*)", PAGE))

TRACING = """
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider, export
provider = TracerProvider()
exporter = export.ConsoleSpanExporter(out=open("spans", "a"), formatter=lambda it: it.to_json(None) + "\\n")
provider.add_span_processor(export.SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)
"""
TRACED_API = """
import shop.hooks
from opentelemetry.instrumentation.fastapi import FastAPIInstrumentor
FastAPIInstrumentor.instrument_app(api)
"""
TRACED_SITE = """
from opentelemetry.instrumentation.django import DjangoInstrumentor
DjangoInstrumentor().instrument()
application = get_wsgi_application()
"""
DJANGO_TESTS = """
import asyncio, datetime, posthaste, posthaste.django
from django.contrib.auth.models import User
from django.tasks import signals, task
from django.test import TestCase
from django.utils import timezone
from posthaste.testing import Cluster, run_tasks
from .tasks import welcome
seen = []

@task(takes_context=True)
async def record(context, value):
    seen.append((value, context.attempt, context.task_result.id == posthaste.current_call().id))

@task
def halve(number):
    return {"half": number / 2}

@task
async def count_users():
    seen.append(await User.objects.acount())

class Unprepared(TestCase):
    def test_no_task_reaches_the_real_cluster(self):
        self.assertRaisesRegex(posthaste.FailedPreconditionError, "as_default", welcome.enqueue, 1)

class Tests(TestCase):
    def setUp(self):
        seen.clear()
        self.enterContext(self.enterContext(Cluster()).as_default())

    def test_what_the_backend_declares(self):
        record.using(priority=-100).enqueue("low")
        record.using(run_after=timezone.now() + datetime.timedelta(days=30)).enqueue("later")
        asyncio.run(record.aenqueue(value=(1, 2)))
        result = record.using(priority=100).enqueue("high")
        run_tasks(posthaste.django.app)
        self.assertEqual(seen, [(it, 1, True) for it in ("high", [1, 2], "low")])
        result.refresh()
        self.assertEqual((result.status, result.attempts, result.args), ("SUCCESSFUL", 1, ["high"]))
        self.assertRaises(TypeError, record.enqueue, timezone.now())

    def test_results(self):
        from django.tasks.exceptions import TaskResultDoesNotExist
        low, broken, cancelled = halve.using(priority=-1).enqueue(5), halve.enqueue("x"), halve.enqueue(1)
        self.assertEqual(halve.get_result(low.id).status, "READY")
        self.assertEqual([halve.get_result(it.id).task for it in (low, broken)], [low.task, broken.task])
        posthaste.connect().queue("default").cancel(cancelled.id)
        self.assertRaises(TypeError, run_tasks, posthaste.django.app)
        run_tasks(posthaste.django.app)
        self.assertEqual(asyncio.run(halve.aget_result(low.id)).return_value, {"half": 2.5})
        broken.refresh(), cancelled.refresh()
        self.assertEqual([broken.status, cancelled.status, broken.errors[0].exception_class], ["FAILED", "FAILED", TypeError])
        for id in ("17", "8590d130-3b5b-4025-9360-d9fcb5734fc5"):
            self.assertRaises(TaskResultDoesNotExist, halve.get_result, id)

    def test_the_defaults_of_all_senders_rank_equally(self):
        other = posthaste.django.app.task(lambda it: seen.append((it,)), name="other")
        record.using(priority=-2).enqueue(6), record.using(priority=-1).enqueue(5)
        record.enqueue(2), other.send(3), record.enqueue(4), other.options(priority=50).send(1)
        run_tasks(posthaste.django.app)
        self.assertEqual([it[0] for it in seen], [1, 2, 3, 4, 5, 6])
        posthaste.connect().queue("default").update(grouped=True)
        record.enqueue("in a grouped queue")

    def test_subclasses_arrive_as_plain_json(self):
        from django.db import models
        from django.utils.safestring import mark_safe
        record.enqueue([mark_safe("<b>"), models.TextChoices("Size", "S").S, {"n": models.IntegerChoices("Rank", "A").A}])
        run_tasks(posthaste.django.app)
        self.assertEqual(repr(seen[0][0]), repr(["<b>", "S", {"n": 1}]))

    def test_an_async_task_sees_the_transaction_of_its_test(self):
        User.objects.create_user("bob")
        count_users.enqueue()
        run_tasks(posthaste.django.app)
        self.assertEqual(seen, [User.objects.count()])

    def test_signals_and_errors(self):
        states = []
        receiver = lambda task_result, **_: states.append(task_result.status)
        for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
            signal.connect(receiver)
        welcome.enqueue(User.objects.create_user("ann").id)
        welcome.enqueue(0)
        self.assertRaises(User.DoesNotExist, run_tasks, posthaste.django.app)
        self.assertEqual(states, "READY READY RUNNING SUCCESSFUL RUNNING FAILED".split())
"""


def append(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        with (folder / name).open("a") as file:
            file.write(text)


def succeeds(process):
    return process.wait() == 0


def request(server, method, path):
    connection = http.client.HTTPConnection(*server.expect(r"running on http://(\S+) "))
    connection.request(method, path)
    return connection.getresponse().status


def assert_trace(folder, *names):
    """Each span is a descendant of the one before it."""
    until(lambda: all(f'"name": "{it}"' in (folder / "spans").read_text() for it in names))
    spans = {it["context"]["span_id"]: it for it in map(json.loads, (folder / "spans").read_text().splitlines())}
    chain = [next(it for it in spans.values() if it["name"] == names[-1])]
    while parent := spans.get(chain[0]["parent_id"]):
        chain.insert(0, parent)
    assert [it["name"] for it in chain if it["name"] in names] == list(names)
    assert len({it["context"]["trace_id"] for it in chain}) == 1


def test_the_tasks_of_the_manual_run_and_type_check(client, module, tmp_path):
    append(tmp_path, FILES | {"shop/__init__.py": ""})
    assert succeeds(module("send")) and succeeds(module("pytest", "test_shop.py"))
    module(*WORKER).expect("(?s)charging, attempt 1.*invoice for order 17")
    until(lambda: counts(client.queue("mail")) == (0, 0, 1))
    assert succeeds(module("shop.more"))
    assert succeeds(module("mypy", "--strict", "shop", "send.py", "test_shop.py"))


def test_one_trace_spans_a_fastapi_request_and_its_tasks(posthaste_cluster, module, tmp_path):
    append(tmp_path, FILES)
    append(tmp_path, {"shop/__init__.py": TRACING, "shop/api.py": TRACED_API})
    posthaste_cluster.kill(1)
    server = module("uvicorn", "shop.api:api", "--port=0")
    server.expect("startup complete")
    posthaste_cluster.start(1)
    worker = module("posthaste", "worker", "shop.hooks:app", "--processes=1")
    worker.expect("serving")
    assert request(server, "POST", "/orders/17") == 200
    worker.expect("(?s)charge runs for eu.*invoice for order 17")
    steps = [f"{step} {queue}" for queue in ("default", "mail") for step in ("send", "process")]
    assert_trace(tmp_path, "POST /orders/{order_id}", *steps)


@pytest.mark.skipif(sys.version_info < (3, 12), reason="Django 6 needs Python 3.12")
def test_one_trace_spans_a_django_request_and_its_task(posthaste_cluster, module, tmp_path, monkeypatch):
    assert succeeds(module("django", "startproject", "mysite", "."))
    append(tmp_path, {name: text for name, text in FILES.items() if "outbox" not in name})
    rest = {
        "settings.py": "INSTALLED_APPS += ['mysite']" + TRACING,
        "urls.py": "from .views import sign_up\nurlpatterns += [path('users/<name>', sign_up)]",
        "wsgi.py": TRACED_SITE,
        "tests.py": DJANGO_TESTS,
    }
    append(tmp_path / "mysite", rest)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "mysite.settings")
    assert succeeds(module("django", "migrate"))
    server = module("uvicorn", "mysite.wsgi:application", "--interface=wsgi", "--port=0")
    assert request(server, "GET", "/users/ann") == 200
    module(*DJANGO_WORKER).expect("welcome, ann")
    assert_trace(tmp_path, "GET users/<name>", "send default", "process default")
    module("django", "test", "mysite").expect(r"Ran 7 tests.*\s+OK")


KILLED = """
import os, time
from django.tasks import signals, task
@task
def hang(): time.sleep(600)
@task(priority=-1)
async def crash(): os._exit(1)
signals.task_finished.connect(lambda task_result, **_: print(task_result.status, task_result.errors[0].exception_class_path), weak=False)
"""


@pytest.mark.skipif(sys.version_info < (3, 12), reason="Django 6 needs Python 3.12")
def test_a_killed_attempt_has_its_span_and_its_signal(posthaste_cluster, module, tmp_path, monkeypatch):
    assert succeeds(module("django", "startproject", "mysite", "."))
    settings = FILES["mysite/settings.py"].replace('"2m"', "1").replace('"RETRIES": 5', '"RETRIES": 0')
    append(
        tmp_path / "mysite", {"settings.py": settings + "INSTALLED_APPS += ['mysite']" + TRACING, "tasks.py": KILLED}
    )
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "mysite.settings")
    assert succeeds(module("django", "shell", "-c", "from mysite.tasks import *; crash.enqueue(); hang.enqueue()"))
    module(*DJANGO_WORKER, "--processes=1").expect(
        "(?s)FAILED builtins.TimeoutError.*FAILED builtins.ChildProcessError"
    )
    until(lambda: (tmp_path / "spans").read_text().count('"process default') == 2)
    spans = [it for it in map(json.loads, (tmp_path / "spans").read_text().splitlines()) if "process" in it["name"]]
    found = [
        (it["attributes"]["messaging.posthaste.task"], it["attributes"]["error.type"], bool(it["parent_id"]))
        for it in spans
    ]
    assert found == [("mysite.tasks.hang", "TimeoutError", True), ("mysite.tasks.crash", "ChildProcessError", True)]
