"""Visibility, long polls, FIFO queues, dead letters and move tasks."""

import hashlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import until
from support import INVALID, PROTOCOL, Queue, bodies, entries, fails

has_move_tasks = pytest.mark.skipif(PROTOCOL == "query", reason="this boto3 is older; see test_wire.py")


def test_a_handle_counts_after_its_timeout_and_after_somebody_else_got_the_message(queue):
    queue.send_message_batch(Entries=entries("MessageBody", "abc"))
    a, b, c = queue.receive(VisibilityTimeout=1)
    until(lambda: queue.counts() == (3, 0, 0))
    queue.delete(a), queue.hide(b, 43000)
    [again] = queue.receive()
    queue.hide(c, 0)
    assert (again["Body"], queue.counts()) == ("c", (1, 1, 0))
    queue.receive(), queue.delete(c)
    assert queue.counts() == (0, 1, 0)
    queue.delete(b), queue.delete(again), queue.delete(again)
    assert queue.counts() == (0, 0, 0)
    with fails(INVALID, "Message does not exist or is not available for visibility timeout change."):
        queue.hide(again, 5)


def test_a_handle_that_this_queue_never_gave_out_is_invalid(sqs, queue):
    queue.send()
    handle = queue.receive()[0]["ReceiptHandle"]
    for target, wrong in [(queue, "made up"), (queue, "A" + handle[1:]), (Queue.create(sqs), handle)]:
        with fails("ReceiptHandleIsInvalid", f'The input receipt handle "{wrong}" is not a valid receipt handle.', 404):
            target.delete_message(ReceiptHandle=wrong)


def test_a_poll_is_woken_by_the_end_of_a_delay_and_of_a_timeout(sqs):
    queue = Queue.create(sqs, DelaySeconds="1", VisibilityTimeout="1", ReceiveMessageWaitTimeSeconds="20")
    queue.send()
    first, second = (queue.receive()[0]["Attributes"] for _ in range(2))
    assert int(first["ApproximateFirstReceiveTimestamp"]) - int(first["SentTimestamp"]) >= 1000
    assert second["ApproximateReceiveCount"] == "2"


def test_a_messages_own_delay_replaces_the_queues(queue):
    queue.set(DelaySeconds="900", MessageRetentionPeriod="60")
    queue.send("later"), queue.send("now", DelaySeconds=0)
    assert bodies(queue.receive()) == ["now"]


def test_a_queues_delay_holds_for_native_sends(cluster, queue):
    queue.set(DelaySeconds="900")
    cluster.posthaste("send", queue.name, "later")
    assert queue.counts() == (0, 0, 1)


def test_idle_polls_wait_their_time_and_write_nothing(cluster, clients, queue):
    def poll(number):
        return Queue(clients[1 + number % 3], queue.name).receive(WaitTimeSeconds=number % 2)

    def is_quiet():
        before, began = cluster.leader()["last_index"], time.monotonic()
        assert not any(ThreadPoolExecutor(12).map(poll, range(12)))
        assert time.monotonic() - began >= 1
        return cluster.leader()["last_index"] == before

    # An election, or the timer of another queue, may add an entry.
    until(is_quiet)


def test_each_send_wakes_a_poll_on_any_node(clients, queue):
    pool = ThreadPoolExecutor(9)
    polls = [pool.submit(Queue(sqs, queue.name).receive, 1, WaitTimeSeconds=20) for sqs in [*clients.values()] * 3]
    for number in range(9):
        queue.send(str(number))
        until(lambda: sum(poll.done() for poll in polls) == number + 1)
    assert sorted(poll.result()[0]["Body"] for poll in polls) == list("012345678")


def test_groups_keep_their_order_and_take_turns(fifo):
    numbers = [fifo.send(it, MessageGroupId=it[0])["SequenceNumber"] for it in ["a1", "b1", "a2", "c1", "b2", "a3"]]
    assert numbers == sorted(set(numbers)) and {len(number) for number in numbers} == {20}
    [a1], [b1] = fifo.receive(1, ReceiveRequestAttemptId="first"), fifo.receive(1)
    assert bodies([a1, b1]) == ["a1", "b1"]
    assert a1["Attributes"].items() >= {
        "MessageGroupId": "a", "SequenceNumber": numbers[0], "MessageDeduplicationId": hashlib.sha256(b"a1").hexdigest(),
    }.items()
    fifo.delete(a1), fifo.delete(a1)
    assert bodies(fifo.receive()) == ["c1", "a2", "a3"]
    fifo.hide(b1, 0)
    assert bodies(fifo.receive()) == ["b1", "b2"]


def test_a_fifo_handle_ends_with_its_timeout(fifo):
    fifo.send(MessageGroupId="g")
    [message] = fifo.receive(VisibilityTimeout=0)
    for settle in [lambda: fifo.delete(message), lambda: fifo.hide(message, 5)]:
        with fails(INVALID, "The receipt handle has expired."):
            settle()


def test_a_deduplication_id_outlives_its_message_and_ends_with_a_purge(fifo):
    def send(body, group):
        sent = fifo.send(body, MessageGroupId=group, MessageDeduplicationId="!" + "~" * 127)
        assert sent["MD5OfMessageBody"] == hashlib.md5(body.encode()).hexdigest()
        return sent["MessageId"], sent["SequenceNumber"]

    first = send("one", "a")
    fifo.delete(*fifo.receive())
    assert send("two", "b") == first and fifo.counts() == (0, 0, 0)
    fifo.purge_queue()
    assert send("three", "a") != first
    fifo.set(DeduplicationScope="messageGroup")
    assert send("four", "b") == send("five", "b") != send("six", "c")
    assert len({fifo.send(body, MessageGroupId="a")["MessageId"] for body in "xyx"}) == 2


def test_each_kind_of_queue_takes_its_own_parameters(sqs, queue):
    fifo = Queue.create(sqs, FifoQueue="true", DelaySeconds="900")
    ids = {"MessageGroupId": "g", "MessageDeduplicationId": "d"}
    with fails("MissingParameter", "MessageGroupId"):
        fifo.send(MessageDeduplicationId="d")
    with fails(INVALID, "ContentBasedDeduplication"):
        fifo.send(MessageGroupId="g")
    for name in ids:
        with fails(INVALID):
            fifo.send_message_batch(Entries=entries("MessageBody", "a", **ids) + [{"Id": "b", "MessageBody": "b", name: "x"}])
        for wrong in ["", "a b", "ü", "x" * 129]:
            with fails(INVALID, f"{name} can only include alphanumeric and punctuation characters. 1 to 128 in length."):
                fifo.send(**ids | {name: wrong})
    for send in [lambda: fifo.send(DelaySeconds=1, **ids), lambda: queue.send(**ids)]:
        with fails(INVALID, "The request include parameter that is not valid for this queue type."):
            send()
    fifo.send(DelaySeconds=0, **ids)
    assert fifo.counts() == (0, 0, 1)
    queue.send_message_batch(Entries=entries("MessageBody", "ab", MessageGroupId="g"))
    assert bodies(queue.receive(1) + queue.receive(1)) == ["a", "b"]


@pytest.mark.parametrize("kind", [{}, {"FifoQueue": "true", "ContentBasedDeduplication": "true"}])
def test_a_dead_letter_keeps_its_identity_and_goes_on_counting(sqs, kind):
    dead = Queue.create(sqs, **kind)
    queue = Queue.create(sqs, RedrivePolicy=dead.as_target(2), VisibilityTimeout="0", **kind)
    queue.send(MessageGroupId="g", MessageAttributes={"a": {"DataType": "Number", "StringValue": "1"}})
    [first], [_], [], [letter] = queue.receive(), queue.receive(), queue.receive(), dead.receive()
    first["Attributes"] |= {"ApproximateReceiveCount": "3", "DeadLetterQueueSourceArn": queue.arn}
    if kind:
        first["Attributes"]["MessageDeduplicationId"] = first["MessageId"]
    assert letter == first | {"ReceiptHandle": letter["ReceiptHandle"]}


def ended_task(queue):
    def tasks():
        return queue.sqs.list_message_move_tasks(SourceArn=queue.arn)["Results"]

    until(lambda: tasks()[0]["Status"] != "RUNNING")
    [task] = tasks()
    return task


@has_move_tasks
def test_a_move_task_brings_dead_letters_back(sqs, queue):
    dead = Queue.create(sqs)
    queue.set(RedrivePolicy=dead.as_target())
    queue.send("a"), queue.send("b"), queue.receive(VisibilityTimeout=0)
    sqs.start_message_move_task(SourceArn=dead.arn)
    task = ended_task(dead)
    assert abs(task.pop("StartedTimestamp") / 1000 - time.time()) < 120
    assert task == {
        "Status": "COMPLETED", "SourceArn": dead.arn, "ApproximateNumberOfMessagesMoved": 2,
        "ApproximateNumberOfMessagesToMove": 2,
    }
    assert bodies(queue.receive()) == ["a", "b"]
    dead.send("from nowhere")
    sqs.start_message_move_task(SourceArn=dead.arn)
    assert ended_task(dead)["FailureReason"] == "CouldNotDetermineMessageSource"
    tasks = sqs.list_message_move_tasks(SourceArn=dead.arn, MaxResults=10)["Results"]
    assert [task["Status"] for task in tasks] == ["FAILED", "COMPLETED"]


@has_move_tasks
def test_a_move_task_runs_alone_until_it_is_cancelled(sqs, clients, queue, fifo):
    other = Queue.create(sqs)
    for _ in range(6):
        queue.send_message_batch(Entries=entries("MessageBody", "0123456789"))
    task = {"SourceArn": queue.arn, "DestinationArn": other.arn, "MaxNumberOfMessagesPerSecond": 1}
    for name in ["SourceArn", "DestinationArn"]:
        text = f"The resource that you specified for the {name} parameter doesn't exist."
        with fails("ResourceNotFoundException", text, 404):
            sqs.start_message_move_task(**task | {name: queue.arn + "x"})
    for wrong in [{"DestinationArn": fifo.arn}, {"DestinationArn": queue.arn}, {"MaxNumberOfMessagesPerSecond": 501}]:
        with fails(INVALID):
            sqs.start_message_move_task(**task | wrong)
    handle = sqs.start_message_move_task(**task)["TaskHandle"]
    with fails(INVALID, "There is already a task running."):
        sqs.start_message_move_task(**task)
    [running] = clients[2].list_message_move_tasks(SourceArn=queue.arn)["Results"]
    assert running.items() >= (task | {"Status": "RUNNING", "TaskHandle": handle}).items()
    moved = clients[3].cancel_message_move_task(TaskHandle=handle)["ApproximateNumberOfMessagesMoved"]
    assert (ended_task(queue)["Status"], queue.counts()[0], other.counts()[0]) == ("CANCELLED", 60 - moved, moved)
    with fails("ResourceNotFoundException", "Task does not exist.", 404):
        sqs.cancel_message_move_task(TaskHandle=handle)
    with fails(INVALID, "Value for parameter TaskHandle is invalid."):
        sqs.cancel_message_move_task(TaskHandle="made-up")


def test_a_poll_keeps_a_queue_that_ends_when_unused(cluster, sqs):
    cluster.posthaste("queue", "create", "replies", "--max-unused=3s")
    queue = Queue(sqs, "replies")
    assert queue.receive(WaitTimeSeconds=4) == [] and queue.counts() == (0, 0, 0)
