"""What balancers and clients see of a node that stops, is cut off, is removed, or is crowded."""

import contextlib
import http.client
import json
import os
import signal
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import Cluster, Secured, connect, free_port, probe, run, until
from support import Queue, bodies


def ask(port, method, path, body=None):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request(method, path, body)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()


@pytest.fixture
def own(tmp_path):
    """A cluster that this test may break, with metrics."""
    metrics = {node: free_port() for node in Cluster.NODES}
    with Cluster(tmp_path, flags=lambda node: [f"--metrics=127.0.0.1:{metrics[node]}"]) as cluster:
        cluster.metrics = metrics
        cluster.wait_until_ready()
        yield cluster


def test_an_orderly_stop_answers_polls_and_finishes_uploads(own):
    node = own.leader()["node"]
    queue = Queue.create(connect(own.url(1 + node % 3)))
    *polls, upload = [http.client.HTTPConnection("127.0.0.1", own.ports[node], timeout=60) for _ in range(21)]
    for poll in polls:
        poll.request("POST", "/queues/quiet/receive?wait=60s")
    upload.request("POST", f"/queues/{queue.name}/messages", "bo", {"Content-Length": "5"})
    own.processes[node].terminate()
    for answer in (poll.getresponse() for poll in polls):
        assert (answer.status, answer.will_close, json.load(answer)) == (200, True, {"messages": []})
    assert ask(own.metrics[node], "GET", "/readyz") == (503, "not ready: the node is stopping\n")
    until(lambda: probe("127.0.0.1", own.ports[node]) is None)
    upload.send(b"ots")
    assert upload.getresponse().status == 200
    assert own.processes[node].wait(30) == 0
    assert bodies(queue.receive()) == ["boots"]


def test_a_node_without_a_leader_is_not_ready_and_refuses_all_but_stale_reads(own):
    port = own.ports[1]
    assert ask(port, "POST", "/queues/jobs/messages", "kept")[0] == 200
    until(lambda: "kept" in ask(port, "GET", "/queues/jobs/messages?stale")[1])
    with ThreadPoolExecutor() as pool:
        poll = pool.submit(ask, port, "POST", "/queues/quiet/receive?wait=60s")
        own.kill(2), own.kill(3)
        assert poll.result()[0] == 503
    status, text = ask(port, "POST", "/queues/jobs/messages", "refused")
    assert status == 503 and "within 25000 ms" not in text
    assert (probe("127.0.0.1", port), probe("127.0.0.1", port, "/healthz")) == (503, 200)
    assert "kept" in ask(port, "GET", "/queues/jobs/messages?stale")[1]
    own.start(2), own.wait_until_ready(1)
    assert [it["body"] for it in json.loads(ask(port, "GET", "/queues/jobs/messages")[1])["messages"]] == ["kept"]


def test_a_removed_node_serves_nobody(own):
    own.posthaste("members", "remove", "3")
    until(lambda: "removed" in ask(own.ports[3], "GET", "/readyz")[1])
    for path in ["/queues", "/?Action=ListQueues"]:
        status, text = ask(own.ports[3], "GET", path)
        assert status == 503 and "removed from the cluster" in text


def test_the_polls_of_a_queue_share_one_watch_which_ends_when_they_hang_up(own):
    def waiting():
        page = ask(own.metrics[own.leader()["node"]], "GET", "/metrics")[1]
        return next(int(line.split()[1]) for line in page.splitlines() if line.startswith("posthaste_waiting_requests"))

    polls = [http.client.HTTPConnection("127.0.0.1", own.ports[1], timeout=60) for _ in range(50)]
    for poll in polls:
        poll.request("POST", "/queues/quiet/receive?wait=60s")
    assert ask(own.ports[1], "POST", "/queues/quiet/receive?wait=1s")[0] == 200
    until(lambda: waiting() == 1, 30)
    for poll in polls:
        poll.close()
    until(lambda: waiting() == 0, 20)


def test_idle_connections_make_room_for_probes(own):
    with contextlib.ExitStack() as stack:
        idle = [stack.enter_context(socket.create_connection(("127.0.0.1", own.metrics[1]))) for _ in range(100)]
        assert probe("127.0.0.1", own.metrics[1], "/healthz") == 200
        # The oldest has made room; none has run into its timeout.
        assert idle[0].recv(1) == b""
        with pytest.raises(BlockingIOError):
            idle[-1].recv(1, socket.MSG_DONTWAIT)


def test_parallel_reads_of_large_messages_are_all_answered_and_cut_no_connection(own):
    batch = json.dumps({"messages": [{"body": "x" * 40_000}] * 100})
    assert ask(own.ports[1], "POST", "/queues/large/batch", batch)[0] == 200
    with ThreadPoolExecutor(30) as pool:
        pages = [pool.submit(ask, own.ports[1], "GET", "/queues/large/messages?body_max=1") for _ in range(30)]
        assert ask(own.ports[1], "POST", "/queues/small/messages", "x")[0] == 200
        assert [page.result()[0] for page in pages] == [200] * 30
    assert not any("disconnected the slow client" in own.log(node) for node in own.NODES)


def test_hundreds_of_users_stay_logged_in_and_outlast_a_failover(tmp_path):
    def send(token):
        context = ssl.create_default_context(cafile=cluster.authority)
        with contextlib.closing(http.client.HTTPSConnection("127.0.0.1", port, timeout=60, context=context)) as connection:
            connection.request("POST", "/queues/shared/messages", "x", {"Authorization": f"Bearer {token}"})
            assert connection.getresponse().status == 200

    def add(number):
        cluster.posthaste("user", "add", f"u{number}", "--send", "shared", f"--out={tmp_path}/{number}.pass")
        return run("posthaste", f"--pass={tmp_path}/{number}.pass", "pass", "token").strip()

    count = int(os.environ.get("USERS", "160"))
    with Secured(tmp_path, flags=lambda _: ["--election-timeout=1s"]) as cluster, ThreadPoolExecutor(4) as pool:
        tokens, leader = list(pool.map(add, range(count))), cluster.leader()["node"]
        port = cluster.ports[1 + leader % 3]
        list(pool.map(send, tokens))
        before = cluster.leader()["last_index"]
        for token in tokens:
            send(token)
        # A login would add two entries to each send's one.
        assert cluster.leader()["last_index"] - before < 1.5 * count
        cluster.processes[leader].send_signal(signal.SIGKILL)
        list(pool.map(send, tokens[-20:]))
