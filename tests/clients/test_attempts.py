"""Calls that are repeated, forked or given up, and deliveries that nobody saw."""

import contextlib
import http.client
import json
import os
import signal
import socket
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import until
from support import Queue, bodies, entries, fails, string


def begin(port, action, queue, invocation, attempt, **members):
    """Writes one attempt of a call, and returns its connection."""
    headers = {
        "Content-Type": "application/x-amz-json-1.0",
        "X-Amz-Target": f"AmazonSQS.{action}",
        "amz-sdk-invocation-id": invocation,
        "amz-sdk-request": f"attempt={attempt}; max=3",
    }
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    connection.request("POST", "/", json.dumps({"QueueUrl": queue.name, **members}), headers)
    return connection


@pytest.fixture
def attempt(cluster):
    """Makes attempt number N, at node N, of calls that all have one invocation id."""
    invocation = str(uuid.uuid4())

    def attempt(number, action, queue, status=200, **members):
        with contextlib.closing(begin(cluster.ports[number], action, queue, invocation, number, **members)) as connection:
            answer = connection.getresponse()
            value = json.load(answer)
        assert answer.status == status, value
        return value

    return attempt


def test_forked_workers_with_one_invocation_id_each_store_their_message(attempt, queue, fifo):
    for customer in "1234":
        for number in (2, 3):
            attempt(number, "SendMessage", queue, MessageBody="refresh", MessageAttributes={"customer": string(customer)})
    assert [it["MessageAttributes"]["customer"]["StringValue"] for it in queue.receive()] == list("1234")
    for group, key in ["aa", "ab", "bc"]:
        attempt(2, "SendMessage", fifo, MessageBody="x", MessageGroupId=group, MessageDeduplicationId=key)
    assert len(fifo.receive()) == 3


def test_two_first_attempts_are_two_calls_and_a_repetition_is_none(attempt, queue):
    batch = entries("MessageBody", "ab")
    told = [attempt(number, "SendMessageBatch", queue, Entries=batch)["Successful"] for number in (1, 1, 2)]
    first, second, repeated = [[it["MessageId"] for it in answer] for answer in told]
    assert [it["MessageId"] for it in queue.receive()] == first + second
    assert repeated == first


@pytest.mark.parametrize("action", ["PurgeQueue", "DeleteQueue"])
def test_no_further_attempt_of_a_destructive_call_touches_later_messages(attempt, sqs, queue, action):
    attempt(2, action, queue)
    sqs.create_queue(QueueName=queue.name)
    queue.send("later")
    attempt(3, action, queue)
    assert "had no effect" in attempt(1, action, queue, status=400)["message"]
    assert bodies(queue.receive()) == ["later"]


def test_a_repeated_change_succeeds_and_undoes_no_later_one(attempt, queue):
    attempt(1, "SetQueueAttributes", queue, Attributes={"DelaySeconds": "1"})
    attempt(1, "SetQueueAttributes", queue, Attributes={"DelaySeconds": "1"})
    queue.set(DelaySeconds="0")
    attempt(2, "SetQueueAttributes", queue, Attributes={"DelaySeconds": "1"})
    assert queue.attributes()["DelaySeconds"] == "0"
    for number in (1, 2):
        attempt(number, "AddPermission", queue, Label="once", AWSAccountIds=["000000000000"], Actions=["SendMessage"])
    queue.send()
    [message] = queue.receive()
    attempt(1, "ChangeMessageVisibility", queue, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
    queue.hide(message, 900)
    attempt(2, "ChangeMessageVisibility", queue, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
    assert queue.counts() == (0, 1, 0)


def test_a_repeated_move_task_is_the_same_task(attempt, sqs, queue):
    for _ in range(6):
        queue.send_message_batch(Entries=entries("MessageBody", "0123456789"))
    task = {"SourceArn": queue.arn, "DestinationArn": Queue.create(sqs).arn, "MaxNumberOfMessagesPerSecond": 1}
    started = attempt(1, "StartMessageMoveTask", queue, **task)
    assert attempt(2, "StartMessageMoveTask", queue, **task) == started
    assert attempt(1, "CancelMessageMoveTask", queue, **started) == attempt(2, "CancelMessageMoveTask", queue, **started)


def test_what_waits_for_a_leader_is_dropped_with_its_request(cluster, sqs):
    dead = Queue.create(sqs)
    queue = Queue.create(sqs, RedrivePolicy=dead.as_target())
    queue.send("first"), queue.send("second"), queue.send("third")
    queue.delete(*queue.receive(1))
    for node in (2, 3):
        cluster.processes[node].send_signal(signal.SIGSTOP)
        os.waitpid(cluster.processes[node].pid, os.WUNTRACED)
    try:
        calls = [("PurgeQueue", {}), ("DeleteQueue", {}), ("ReceiveMessage", {"VisibilityTimeout": 900})]
        waiting = [begin(cluster.ports[1], action, queue, "", 1, **members) for action, members in calls]
        waiting.append(http.client.HTTPConnection("127.0.0.1", cluster.ports[1], timeout=60))
        waiting[-1].request("POST", f"/queues/{queue.name}/receive?take")
        until(lambda: "no leader" in readiness(cluster) or "no answer" in readiness(cluster))
        for connection in waiting:
            connection.sock.shutdown(socket.SHUT_WR)
            connection.sock.recv(1)
            connection.close()
    finally:
        for node in (2, 3):
            cluster.processes[node].send_signal(signal.SIGCONT)
    cluster.wait_until_ready()
    queue.send("fourth")
    until(lambda: queue.counts() == (3, 0, 0))
    assert [it["Attributes"]["ApproximateReceiveCount"] for it in queue.receive()] == ["1"] * 3


def readiness(cluster):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", cluster.ports[1], timeout=60)) as connection:
        connection.request("GET", "/readyz")
        return connection.getresponse().read().decode()


def test_a_delivery_whose_answer_was_not_written_does_not_count(cluster, sqs):
    dead = Queue.create(sqs)
    queue = Queue.create(sqs, RedrivePolicy=dead.as_target())
    # Escaped, they are more than the kernel buffers.
    for _ in range(6):
        queue.send("&" * (1 << 20))
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", cluster.ports[1], timeout=60)) as connection:
        connection.request("GET", f"/{queue.name}?Action=ReceiveMessage&MaxNumberOfMessages=10&VisibilityTimeout=900")
        assert connection.sock.recv(1) == b"H"
    until(lambda: queue.counts()[1] == 0)
    assert (queue.counts(), dead.counts()) == ((6, 0, 0), (0, 0, 0))


def test_polls_that_have_hung_up_take_nothing_from_those_that_wait(cluster, clients, queue):
    gone = [begin(cluster.ports[1], "ReceiveMessage", queue, "", 1, WaitTimeSeconds=20) for _ in range(50)]
    assert queue.receive() == []
    for connection in gone:
        connection.sock.shutdown(socket.SHUT_WR)
        assert connection.sock.recv(1) == b""
        connection.close()
    with ThreadPoolExecutor(9) as pool:
        polls = [pool.submit(Queue(clients[1 + at % 3], queue.name).receive, 1, WaitTimeSeconds=20) for at in range(9)]
        queue.send_message_batch(Entries=entries("MessageBody", "123456789"))
        assert sorted(body for poll in polls for body in bodies(poll.result())) == list("123456789")


def test_a_hang_up_is_seen_behind_a_pipelined_request(cluster, queue):
    poll = f"POST /queues/{queue.name}/receive?wait=60s HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()
    with socket.create_connection(("127.0.0.1", cluster.ports[1]), timeout=30) as connection:
        connection.sendall(3 * poll)
        assert queue.receive() == []
        connection.shutdown(socket.SHUT_WR)
        assert connection.recv(1) == b""


def test_a_fifo_receive_that_is_repeated_gets_the_same_messages(clients, fifo):
    fifo.send("first", MessageGroupId="g"), fifo.send("second", MessageGroupId="g")
    lost = fifo.receive(ReceiveRequestAttemptId="a")
    again = Queue(clients[2], fifo.name).receive(ReceiveRequestAttemptId="a")
    assert bodies(again) == bodies(lost) == ["first", "second"]
    assert again[0]["Attributes"]["ApproximateReceiveCount"] == "1"
    assert fifo.receive(ReceiveRequestAttemptId="b") == []
    for message in again:
        fifo.delete(message)
    assert fifo.counts() == (0, 0, 0)


def test_a_dead_letter_names_the_queue_in_which_it_failed_and_one_without_a_way_back_stops_no_other(sqs):
    def fail(queue):
        queue.hide(*queue.receive(WaitTimeSeconds=20), 0)

    def move(source, **options):
        sqs.start_message_move_task(SourceArn=source.arn, **options)
        tasks = lambda: sqs.list_message_move_tasks(SourceArn=source.arn)["Results"]
        return until(lambda: next((it for it in tasks() if it["Status"] != "RUNNING"), None))

    dead, first = Queue.create(sqs), Queue.create(sqs)
    gone, second = [Queue.create(sqs, RedrivePolicy=dead.as_target()) for _ in range(2)]
    gone.send("orphan"), fail(gone), gone.delete_queue()
    first.send("moved"), move(first, DestinationArn=second.arn), fail(second)
    letters = dead.receive(VisibilityTimeout=0)
    assert [it["Attributes"]["DeadLetterQueueSourceArn"] for it in letters] == [gone.arn, second.arn]
    task = move(dead)
    assert task["Status"] == "FAILED" and gone.name in task["FailureReason"] and dead.name in task["FailureReason"]
    assert (bodies(second.receive()), bodies(dead.receive())) == (["moved"], ["orphan"])
    with fails("AWS.SimpleQueueService.NonExistentQueue"):
        gone.receive()
