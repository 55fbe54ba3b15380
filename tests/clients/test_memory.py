"""With 512 MiB for each node, no request and no 200 requests at once end a node or keep /readyz from answering.

The cap is RLIMIT_DATA, which needs no privileges. It counts the heap and the stacks, touched or not, and a node that
goes beyond it aborts. All requests go to the leader, whose process has the most to do.
"""

import contextlib
import functools
import itertools
import json
import re
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from cluster import Cluster, Secured, free_port, probe, run, until
from manual import ROOT

MIB = 1 << 20
CAP = 512 * MIB
# The cap must be there from the start: without one, the allocator reserves 1 GiB at once.
CAPPED = ["sh", "-c", f'ulimit -d {CAP >> 10} && exec "$0" "$@"']
AT_ONCE = 200
BODY_BYTES_MAX = 8 * MIB
# A probe that takes longer counts as unanswered. A caller gives up when its node takes nothing for that long.
PROBE_SECONDS, STALL_SECONDS = 15, 1
# Callers that stall hold their connections until no further answer has begun for the first span, at most for the second.
QUIET_SECONDS, HOLD_SECONDS_MAX = 1.5, 4
ADMITTED, REFUSED = ["anybody", "administrator"], ["stranger", "no rights"]


def test_the_cap_binds():
    ended = subprocess.run([*CAPPED, sys.executable, "-c", f"b'x' * {CAP}"], check=False, capture_output=True)
    assert b"MemoryError" in ended.stderr


class Caller:
    """Writes requests for the leader as bytes, with the credentials of a pass or without."""

    def __init__(self, cluster, node, pass_file=None):
        self.port, self.tls, self.keys, self.headers = cluster.ports[node], None, None, {}
        if isinstance(cluster, Secured):
            self.tls = ssl.create_default_context(cafile=cluster.authority)
        if pass_file:
            show = functools.partial(run, "posthaste", f"--pass={pass_file}", "pass")
            self.keys = Credentials(*(word.split("=")[1] for word in show("aws").split()))
            self.headers = {"Authorization": f"Bearer {show('token').strip()}"}

    def http(self, method, path, body=b"", headers=None):
        """A head and a body."""
        headers = headers or self.headers | {"Content-Type": "application/json"}
        headers = {"Host": f"127.0.0.1:{self.port}", "Content-Length": len(body)} | headers
        lines = [f"{method} {path} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items()), "", ""]
        return "\r\n".join(lines).encode(), body

    def sqs(self, action, body):
        """Without an action it is in the Query protocol."""
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        if action:
            headers = {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"AmazonSQS.{action}"}
        request = AWSRequest("POST", f"https://127.0.0.1:{self.port}/", headers, body)
        if self.keys:
            SigV4Auth(self.keys, "sqs", "us-east-1").add_auth(request)
        return self.http("POST", "/", body, dict(request.headers))

    def connect(self, port=None):
        wire = socket.socket()
        wire.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        wire.settimeout(60)
        wire.connect(("127.0.0.1", port or self.port))
        return self.tls.wrap_socket(wire, server_hostname="127.0.0.1") if self.tls and not port else wire

    def write(self, wire, parts, seconds=STALL_SECONDS):
        """A node may refuse a request before it has all of it, or leave it unread."""
        wire.settimeout(seconds)
        with contextlib.suppress(OSError):
            for part in map(memoryview, parts):
                for at in range(0, len(part), 1 << 18):
                    wire.sendall(part[at : at + (1 << 18)])

    def call(self, parts):
        with self.connect() as wire:
            self.write(wire, parts, 60)
            return read_status(wire)

    def call_at_once(self, requests):
        with ThreadPoolExecutor(AT_ONCE) as pool:
            return set(pool.map(self.call, itertools.islice(itertools.cycle(requests), AT_ONCE)))

    def stall_at_once(self, requests, port=None):
        """Writes the requests, and reads no more of an answer than its status."""
        unanswered = set()

        def stall(parts):
            # A node may turn a connection away.
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                wire = held.enter_context(self.connect(port))
                self.write(wire, parts)
                wire.setblocking(False)
                unanswered.add(wire)

        with contextlib.ExitStack() as held:
            with ThreadPoolExecutor(AT_ONCE) as pool:
                list(pool.map(stall, itertools.islice(itertools.cycle(requests), AT_ONCE)))
            began = last = time.monotonic()
            while unanswered and time.monotonic() < min(last + QUIET_SECONDS, began + HOLD_SECONDS_MAX):
                time.sleep(0.1)
                for wire in list(unanswered):
                    with contextlib.suppress(BlockingIOError, ssl.SSLWantReadError):
                        read_status(wire)
                        unanswered.remove(wire)
                        last = time.monotonic()


def read_status(wire):
    """None if the node has closed the connection instead."""
    with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
        return int(wire.recv(12)[9:] or 0) or None


class Target:
    """A capped cluster with a queue of large messages, and one of middling ones."""

    def __init__(self, cluster, metrics):
        self.cluster, self.metrics = cluster, metrics
        cluster.wait_until_ready()
        assert self.largest("VmData") <= CAP
        self.node = cluster.leader()["node"]
        caller = functools.partial(Caller, cluster, self.node)
        if isinstance(cluster, Secured):
            cluster.keys("add", "idle")
            self.owner = caller(cluster.home / "1" / "admin.pass")
            self.callers = {"stranger": caller(), "no rights": caller(cluster.home / "new.pass"), "administrator": self.owner}
        else:
            self.owner = caller()
            self.callers = {"anybody": self.owner}
        # JSON writes a quotation mark in two bytes, and XML in up to six.
        for queue, count, size in [("large", 40, MIB), ("middling", 100, 40_000)]:
            for _ in range(count):
                until(lambda queue=queue, size=size: self.can_send(queue, b'"' * size))

    def can_send(self, queue, body):
        return self.owner.call(self.owner.http("POST", f"/queues/{queue}/messages", body)) in (200, 201)

    def largest(self, field):
        """The bytes of a field of /proc/PID/status, for the node that has the most."""

        def of(process):
            return 1024 * int(re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1])

        return max(map(of, self.cluster.processes.values()))

    def assert_alive(self):
        for node, process in self.cluster.processes.items():
            assert process.poll() is None, f"node {node} has ended: {self.cluster.log(node).split('stack backtrace')[0][-500:]}"

    @contextlib.contextmanager
    def watched(self, name=None):
        """Probes both ports all the while. Afterwards the node must serve again."""
        done, waits = threading.Event(), []

        def watch(port):
            while not done.wait(0.1):
                began = time.monotonic()
                assert probe("127.0.0.1", port, seconds=PROBE_SECONDS) in (200, 503), f"no answer on port {port}"
                waits.append(time.monotonic() - began)

        with ThreadPoolExecutor(2) as pool:
            watchers = [pool.submit(watch, port) for port in (self.cluster.ports[self.node], self.metrics[self.node])]
            try:
                yield self.callers.get(name, self.owner)
            finally:
                done.set()
                self.assert_alive()
        for watcher in watchers:
            watcher.result()
        until(lambda: self.assert_alive() or self.can_send("afterwards", b"boots"))
        peak = self.largest("VmHWM")
        print(f"peak {peak // MIB} MiB, slowest probe {max(waits, default=0):.1f} s")
        assert peak < CAP


@pytest.fixture(scope="module")
def target_of(tmp_path_factory):
    """Gives the open or the secured cluster; a new one, if a test has ended a node."""
    targets = {}

    def of(kind):
        if kind not in targets or any(it.poll() is not None for it in targets[kind].cluster.processes.values()):
            home, metrics = tmp_path_factory.mktemp("capped"), {node: free_port() for node in Cluster.NODES}
            for node in Cluster.NODES:
                # pytest would keep a gigabyte.
                clusters.callback(shutil.rmtree, home / str(node), ignore_errors=True)
            # Busy nodes must not hold elections, which would take the load away from the leader.
            cluster = kind(
                home, launcher=CAPPED, flags=lambda node: [f"--metrics=127.0.0.1:{metrics[node]}", "--election-timeout=1s"]
            )
            targets[kind] = Target(clusters.enter_context(cluster), metrics)
        return targets[kind]

    with contextlib.ExitStack() as clusters:
        yield of


@pytest.fixture
def watched(target_of, name):
    """A context that gives the caller of this name, and judges the nodes."""
    return target_of(Cluster if name == "anybody" else Secured).watched(name)


@functools.cache
def filled(start, item, end, size):
    """As many items as fit: small in the text, and large as a tree."""
    return (start + item * ((size - len(start) - len(end)) // len(item)) + end).encode()


def huge_requests(caller, size):
    """For every route a body that it would parse, or else a large tree."""
    tree = filled('{"tags":[', '{"":0},', "0]}", size)
    handles = filled('{"handles":[', '"",', '""]}', size)
    bodies = {"batch": filled('{"messages":[', "{},", "{}]}", size), "ack": handles, "nack": handles, "extend": handles}
    routes = json.loads((ROOT / "node/gateway/src/rest/openapi.json").read_text())["paths"]
    for path, item in routes.items():
        for method in item.keys() & {"get", "put", "post", "patch", "delete"}:
            yield caller.http(method.upper(), re.sub(r"\{\w+\}", "huge", path), bodies.get(path.split("/")[-1], tree))
    yield caller.http("POST", "/queues/huge/batch", filled('{"messages":[{"headers":[', '["",""],', '["",""]]}]}', size))
    yield caller.http("PUT", "/queues/huge", b"[" * size)
    # All actions of SQS share their parsers.
    for action, member in [("SendMessageBatch", "Entries"), ("DeleteMessageBatch", "Entries"), ("TagQueue", "Tags")]:
        yield caller.sqs(action, filled(f'{{"QueueUrl":"large","{member}":[', '{"":0},', "{}]}", size))
    yield caller.sqs("ReceiveMessage", filled('{"QueueUrl":"large","AttributeNames":[', '"",', '""]}', size))
    yield caller.sqs(None, filled("Action=SendMessage&QueueUrl=large", "&a", "", size))
    yield caller.sqs(None, numbered_form(size))


@functools.cache
def numbered_form(size):
    entries = (f"&Tag.{number}.Key=" for number in range(1, size // 16))
    return ("Action=TagQueue&QueueUrl=large" + "".join(entries)).encode()[:size]


def sends(caller):
    return [caller.http("POST", "/queues/sent/messages", b"x" * MIB)]


def browses(caller):
    large, middling = (caller.http("GET", f"/queues/{queue}/messages?max=100") for queue in ("large", "middling"))
    return [large, middling, large * 20]


def receives(caller):
    # The messages come back at once, so that each receive can have them.
    parameters = {"QueueUrl": "large", "MaxNumberOfMessages": 10, "VisibilityTimeout": 0, "WaitTimeSeconds": 5}
    form = "&".join(f"{name}={value}" for name, value in parameters.items())
    return [
        caller.http("POST", "/queues/large/receive?max=100&lease=1ms&wait=5s"),
        caller.sqs("ReceiveMessage", json.dumps(parameters).encode()),
        caller.sqs(None, f"Action=ReceiveMessage&{form}".encode()),
    ]


def short_uploads(caller):
    body = b" " * BODY_BYTES_MAX
    requests = [caller.http("POST", "/queues/huge/batch", body), caller.sqs("SendMessageBatch", body)]
    return [(head, memoryview(body)[:-1]) for head, body in requests]


@pytest.mark.parametrize("name", ADMITTED + REFUSED)
def test_uploads_that_stop_one_byte_short(watched):
    with watched as caller:
        caller.stall_at_once(short_uploads(caller))


@pytest.mark.parametrize("name", ADMITTED + REFUSED)
def test_huge_json_on_each_route(watched, name):
    with watched as caller:
        requests = list(huge_requests(caller, BODY_BYTES_MAX))
        # Alone, none is refused for the others' sake.
        statuses = set(map(caller.call, requests))
        assert bool(statuses & {401, 403}) == (name in REFUSED)
        # A route may have a lower bound, up to which it parses.
        caller.call_at_once([*requests, *huge_requests(caller, MIB), *huge_requests(caller, 60_000)])


@pytest.mark.parametrize("name", ADMITTED)
def test_sends_of_the_largest_message(watched):
    with watched as caller:
        assert caller.call_at_once(sends(caller)) & {200, 201}


@pytest.mark.parametrize("name", ADMITTED)
@pytest.mark.parametrize("reads", [browses, receives])
def test_reads_of_large_messages_whose_answers_nobody_takes(watched, reads):
    with watched as caller:
        assert all(caller.call(request) == 200 for request in reads(caller))
        caller.stall_at_once(reads(caller))


@pytest.mark.parametrize("name", ["anybody", *REFUSED])
def test_all_kinds_together(watched):
    with watched as caller:
        caller.stall_at_once([*sends(caller), *browses(caller), *receives(caller), *short_uploads(caller)])


@pytest.mark.parametrize("kind", [Cluster, Secured])
@pytest.mark.parametrize("is_metrics", [False, True], ids=["http", "metrics"])
def test_huge_heads_and_idle_connections(target_of, kind, is_metrics):
    target = target_of(kind)
    port, line = target.metrics[target.node] if is_metrics else None, b"GET /readyz HTTP/1.1\r\n"
    heads = [(line, b"X: " + b"x" * 60_000), (line, b"X: x\r\n" * MIB), (b"GET /", b"x" * BODY_BYTES_MAX)]
    with target.watched() as caller:
        caller.stall_at_once(heads, port)
        caller.stall_at_once([()], port)
