"""Tenants, their limits, and snoozes."""

import contextlib
import enum
import http.client
import itertools
import json
import re
import runpy
import threading
import time
import urllib.request

import pytest
from support import DOCS, counts, in_event_loop, until

import posthaste
from posthaste import testing

SNOOZING = """
@app.task(name="sync", queue="jobs", retries=0, tenant="shop")
def sync(shop, log):
    call = posthaste.current_call()
    with open(log, "a") as file:
        print(call.tenant, call.attempt, time.monotonic(), file=file)
    if shop == "acme" and len(open(log).readlines()) < 4:
        raise posthaste.Snooze("300ms", tenant=True)
"""
LOGGING = """
@app.task(name="log", queue="jobs", retries=100)
def log(path):
    start = time.monotonic()
    time.sleep(0.15 if posthaste.current_call().tenant == "slow" else 0.002)
    with open(path, "a") as file:
        print("python", posthaste.current_call().tenant, start, time.monotonic(), file=file)
"""


class Shop(enum.Enum):
    ACME = "acme"


def test_a_call_gets_its_tenant_from_an_argument_an_option_or_a_hook(client):
    app = posthaste.App()

    @app.task(tenant="shop")
    def sync(page: int, shop: object = "default"):
        seen.append(posthaste.current_call().tenant)

    @app.around_send
    @contextlib.contextmanager
    def hook(call):
        call.tenant = 2**70 if call.args[0] == 9 else call.tenant
        yield

    seen = []
    sync.send(1, "a")
    sync.send(1, shop=17)
    sync.send(1)
    sync.options(tenant="chosen").send(1, "a")
    sync.send(9)
    app.send_many([sync.prepare(1, "prepared")])
    assert sync.send(1, None).record()["tenant"] is None
    assert [it["tenant"] for it in client.queue("default").tenants()] == [str(2**70), "17", "a", "chosen", "default", "prepared"]
    testing.run_tasks(app)
    assert set(seen) == {"17", "a", "chosen", "default", str(2**70), "prepared", None}
    with pytest.raises(TypeError, match="`shop` is the tenant"):
        sync.send(1, [])
    with pytest.raises(posthaste.InvalidArgumentError, match="has no `acme`"):
        app.task(lambda shop: None, tenant="acme")

    @app.task(tenant="shop")
    def typed(shop: Shop): ...

    assert typed.send(Shop.ACME).record()["tenant"] == "acme"


def test_a_snoozed_task_keeps_its_attempt_and_holds_back_its_tenant_alone(queue, worker, tmp_path):
    log = tmp_path / "log"
    log.touch()
    queue.update(tenant_concurrency=1)
    for shop in ("acme", "acme", "globex"):
        queue.send({"args": [shop, str(log)]}, headers={"task": "sync"}, tenant=shop)
    worker(more=SNOOZING)
    until(lambda: counts(queue) == (0, 0, 0))
    tenants, attempts, times = zip(*map(str.split, log.read_text().splitlines()))
    assert (tenants, set(attempts)) == (("acme", "globex", "acme", "acme", "acme"), {"1"})
    assert float(times[2]) - float(times[0]) > 0.25


def test_calls_that_were_received_ahead_do_not_start_once_their_tenant_is_snoozed(queue, worker):
    codes = ["pass"] * 300 + ["raise posthaste.Snooze('1h', tenant=True)"] * 100
    queue.send_many([posthaste.NewMessage({"args": [it]}, headers={"task": "run"}, tenant="acme") for it in codes])
    worker()
    until(lambda: counts(queue)[1] == 0 and counts(queue)[2] > 0)
    # The answer to a receive may be on its way.
    assert counts(queue)[2] <= 4


def test_a_tenant_whose_calls_keep_failing_does_not_delay_another(queue, worker):
    def call(code, tenant):
        return posthaste.NewMessage({"args": [code]}, headers={"task": "slow"}, tenant=tenant)

    queue.send_many([call("time.sleep(1); 1 / 0", "broken")] * 300)
    running = worker(more='app.task(run, name="slow", queue="jobs", retries=0)')
    running.expect('of tenant "broken" in a row')
    for number in range(5):
        queue.send_many([call(f"print('sound', {number}, flush=True)", "sound")])
        running.expect(f"sound {number}")
    assert queue.tenant("broken")["delayed"] > 0 and running.output().count("ZeroDivisionError: ") < 20


def test_a_call_with_a_tenant_stays_under_its_limits_whatever_its_priority(client):
    app = posthaste.App()
    app._has_low_priorities = True
    task = app.task(lambda: None, name="export").options(queue="default.low", priority=99)
    assert [task.options(tenant=it).send().queue for it in ("acme", None)] == ["default", "default.low"]
    assert client.queue("default").details(client.queue("default").browse()[0])["priority"] == 0


@in_event_loop
async def test_handlers_and_receivers_snooze_and_limits_are_changed_one_by_one(client):
    async with posthaste.connect() as other:
        queue, attempts = other.queue("jobs"), []
        assert (await queue.declare(max_deliveries=1, rate="50/s, burst=9"))["rate"] == "50/s,burst=9"
        await queue.send("x", tenant="acme")
        [message] = await queue.receive()
        assert (message.tenant, message.headers) == ("acme", {})
        assert await queue.snooze(message, delay=0) == ["done"]
        await queue.limit_tenant("acme", rate="100/s")
        assert await queue.limit_tenant("acme", concurrency=0) == {"concurrency": 0, "rate": "100/s"}
        assert (await queue.tenant("acme"))["held_back"]["by"] == "tenant_pause"
        await queue.limit_tenant("acme", concurrency=None)

        async def handler(message):
            attempts.append(message.attempt)
            raise posthaste.Snooze("2d", tenant=True)

        await queue.work(handler, until_empty=True)
        assert (attempts, (await queue.tenant("acme"))["held_back"]["by"]) == ([1], "tenant_snooze")
        await queue.wake("acme")
        assert [(it["delayed"], it["held_back"]) for it in await queue.tenants()] == [(1, None)]
        with pytest.raises(TypeError, match="concurrency, rate$"):
            await queue.limit_tenant("acme", tags={})
    assert [posthaste.Snooze(it).seconds for it in (None, -1, "120", "2m", "Fri, 01 Jan 2021 09:30:00 GMT")] == [30, 0, 120, 120, 0]
    with pytest.raises(TypeError, match="tenant=True"):
        posthaste.Snooze(1, tenant="acme")
    client.queue("ids").send("x", tenant=17)
    assert client.queue("ids").tenant(17)["available"] == 1


def test_the_manuals_task_snoozes(client, tmp_path):
    [(name, text)] = re.findall(r"^```python (\S+)\n(.*?)^```", (DOCS / "guide/tenants.md").read_text(), re.MULTILINE | re.DOTALL)
    (tmp_path / name).write_text(text)
    module = runpy.run_path(str(tmp_path / name))
    assert module["sync"].send("acme").record()["tenant"] == "acme"
    with pytest.raises(posthaste.Snooze, match="for 30s, with its tenant"):
        testing.run_tasks(module["app"])


class ClusterWithHttp(testing.Cluster):
    def __init__(self):
        self.listeners = testing._free_addresses(3)
        super().__init__(3)

    def start(self, node):
        self._environment["POSTHASTE_HTTP"] = self.listeners[node - 1]
        super().start(node)


def consume(kind, listeners, log, is_over):
    """Works over HTTP or SQS. Its log has only the time within the lease."""
    lease = 3

    def post(path, body=None, action=None):
        headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"} if action else {}
        body = json.dumps({"QueueUrl": "http://sqs/000000000000/jobs", **body}).encode() if action else b""
        with urllib.request.urlopen(urllib.request.Request(f"http://{address}{path}", body, headers), timeout=5) as answer:
            return json.load(answer)

    for address in itertools.takewhile(lambda _: not is_over.is_set(), itertools.cycle(listeners)):
        with contextlib.suppress(OSError, http.client.HTTPException):
            asked = time.monotonic()
            if kind == "http":
                found = [(it["tenant"], it["handle"]) for it in post(f"/queues/jobs/receive?wait=1s&lease={lease}s")["messages"]]
            else:
                request = {"WaitTimeSeconds": 1, "VisibilityTimeout": lease, "MessageSystemAttributeNames": ["All"]}
                answer = post("/", request, "ReceiveMessage").get("Messages", [])
                found = [(it["Attributes"]["MessageGroupId"], it["ReceiptHandle"]) for it in answer]
            for tenant, handle in found:
                start = time.monotonic()
                time.sleep(0.15 if tenant == "slow" else 0.002)
                with log.open("a") as file:
                    print(kind, tenant, start, min(time.monotonic(), asked + lease), file=file)
                if kind == "http":
                    post(f"/queues/jobs/ack?handle={handle}")
                else:
                    post("/", {"ReceiptHandle": handle}, "DeleteMessage")


def test_no_limit_is_exceeded_by_workers_of_three_protocols_while_leaders_are_killed(worker, tmp_path):
    concurrency, rate, burst, clock_tolerance = 3, 30, 3, 0.5
    log, is_over = tmp_path / "log", threading.Event()
    log.touch()
    with ClusterWithHttp() as cluster, cluster.as_default(), cluster.connect(timeout=60) as client:
        queue = client.queue("jobs")
        queue.create(tenant_concurrency=concurrency, tenant_rate=f"{rate}/s,burst={burst}")
        for tenant, count in {"slow": 400, "quick": 600}.items():
            queue.send_many([posthaste.NewMessage({"args": [str(log)]}, headers={"task": "log"}, tenant=tenant)] * count)
        worker("--processes=4", more=LOGGING)
        threads = [threading.Thread(target=consume, args=(it, cluster.listeners, log, is_over)) for it in ["http", "sqs"] * 4]
        for thread in threads:
            thread.start()
        try:
            for done in (200, 400, 600):
                until(lambda done=done: len(log.read_text().splitlines()) > done)
                cluster.kill(leader := client.leader())
                time.sleep(1)
                cluster.start(leader)
            until(lambda: counts(queue) == (0, 0, 0))
        finally:
            is_over.set()
            for thread in threads:
                thread.join()
    lines = [it.split() for it in log.read_text().splitlines()]
    assert {it[0] for it in lines} == {"http", "sqs", "python"} and len(lines) >= 1_000
    peaks = {}
    for tenant in ("slow", "quick"):
        runs = sorted((float(start), float(end)) for _, own, start, end in lines if own == tenant)
        peaks[tenant] = max(sum(start <= at < end for start, end in runs) for at, _ in runs)
        # A job starts some time after its delivery, and no more than `concurrency` can be in between.
        for (first, (since, _)), (last, (to, _)) in itertools.combinations(enumerate(runs), 2):
            assert last - first + 1 <= burst + concurrency + rate * (to - since + clock_tolerance)
    assert peaks["quick"] <= peaks["slow"] == concurrency
