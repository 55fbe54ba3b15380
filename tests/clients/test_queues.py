"""The life of queues: names, attributes, tags, permissions and lists."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import connect
from support import INVALID, NO_QUEUE, PROTOCOL, Queue, bodies, entries, fails, outcomes


def test_a_new_queue_is_on_every_node_at_once_under_that_nodes_address(cluster, clients, queue):
    for node, sqs in clients.items():
        found = sqs.get_queue_url(QueueName=queue.name, QueueOwnerAWSAccountId="000000000000")
        assert found["QueueUrl"] == f"{cluster.url(node)}/000000000000/{queue.name}"
    elsewhere = Queue(connect(cluster.url(2), region="eu-north-1"), queue.name)
    assert elsewhere.attributes()["QueueArn"] == f"arn:aws:sqs:eu-north-1:000000000000:{queue.name}"


def test_another_account_has_no_queues(sqs, queue):
    def foreign(text):
        return text.replace("000000000000", "111122223333", 1)

    dead, other = Queue.create(sqs), Queue(sqs, foreign(queue.url))
    queue.send()
    for call in [other.purge_queue, other.delete_queue, other.send, other.receive, other.attributes,
                 lambda: other.set(DelaySeconds="1"),
                 lambda: sqs.get_queue_url(QueueName=queue.name, QueueOwnerAWSAccountId="111122223333")]:
        with fails(NO_QUEUE, "only the account 000000000000"):
            call()
    for source, destination in [(foreign(queue.arn), dead.arn), (queue.arn, foreign(dead.arn))]:
        with fails("ResourceNotFoundException", "only the account 000000000000", 404):
            sqs.start_message_move_task(SourceArn=source, DestinationArn=destination)
    queue.set(RedrivePolicy=dead.as_target())
    sources = json.dumps({"redrivePermission": "byQueue", "sourceQueueArns": [dead.arn]})
    for name, value in [("RedrivePolicy", foreign(dead.as_target())), ("RedriveAllowPolicy", foreign(sources)),
                        ("RedrivePolicy", dead.as_target().replace(":sqs:", ":sns:"))]:
        with fails("InvalidAttributeValue", "the only account"):
            queue.set(**{name: value})
        for queue_name in [queue.name, "new"]:
            with fails("InvalidAttributeValue", "the only account"):
                sqs.create_queue(QueueName=queue_name, Attributes={name: value})
    assert queue.counts() == (1, 0, 0)


def test_names_follow_the_kind_of_queue(sqs):
    fifo = {"FifoQueue": "true"}
    for name, attributes in [("aZ0_-" * 16, {}), ("a" * 75 + ".fifo", fifo)]:
        assert sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"].endswith(name)
    wrong = [(name, {}) for name in ["", "a" * 81, "a" * 300, "a b", "ä", "a.b", "a.fifo"]]
    for name, attributes in wrong + [(name, fifo) for name in ["a", ".fifo", "a" * 76 + ".fifo"]]:
        with fails(INVALID, "1 to 80 in length"):
            sqs.create_queue(QueueName=name, Attributes=attributes)


def test_creating_again_succeeds_unless_a_given_attribute_differs(sqs, queue):
    queue.set(DelaySeconds="5")
    for same in [{}, {"DelaySeconds": "5", "VisibilityTimeout": "30", "MessageRetentionPeriod": "345600"}]:
        assert sqs.create_queue(QueueName=queue.name, Attributes=same)["QueueUrl"] == queue.url
    text = "A queue already exists with the same name and a different value for attribute DelaySeconds"
    with fails("QueueAlreadyExists", text):
        sqs.create_queue(QueueName=queue.name, Attributes={"DelaySeconds": "0"})
    with fails("InvalidAttributeName"):
        sqs.create_queue(QueueName=queue.name, Attributes={"Colour": "red"})


def test_a_deleted_queue_is_gone_everywhere_and_can_be_created_at_once(sqs, clients, queue):
    queue.send()
    Queue(clients[2], queue.name).delete_queue()
    text = "The specified queue does not exist" + {"json": ".", "query": " for this wsdl version."}[PROTOCOL]
    for call in [queue.send, queue.receive, queue.attributes, queue.purge_queue, queue.delete_queue,
                 queue.list_queue_tags, queue.list_dead_letter_source_queues]:
        with fails(NO_QUEUE, text):
            call()
    with pytest.raises(sqs.exceptions.QueueDoesNotExist):
        sqs.get_queue_url(QueueName=queue.name)
    clients[3].create_queue(QueueName=queue.name)
    queue.send("new")
    assert bodies(queue.receive()) == ["new"]


def test_a_purge_removes_messages_in_every_state_and_can_be_repeated(queue):
    for _ in range(2):
        queue.send(), queue.send(), queue.send(DelaySeconds=900), queue.receive(1)
        assert queue.counts() == (1, 1, 1)
        queue.purge_queue()
        assert queue.counts() == (0, 0, 0)


def test_all_gives_the_defaults(sqs, queue):
    attributes = queue.attributes()
    for stamp in ["CreatedTimestamp", "LastModifiedTimestamp"]:
        assert abs(int(attributes.pop(stamp)) - time.time()) < 120
    assert attributes == {
        "QueueArn": queue.arn, "VisibilityTimeout": "30", "DelaySeconds": "0", "ReceiveMessageWaitTimeSeconds": "0",
        "MessageRetentionPeriod": "345600", "MaximumMessageSize": "1048576", "SqsManagedSseEnabled": "false",
        "ApproximateNumberOfMessages": "0", "ApproximateNumberOfMessagesNotVisible": "0",
        "ApproximateNumberOfMessagesDelayed": "0",
    }
    assert "Attributes" not in queue.get_queue_attributes()
    assert queue.get_queue_attributes(AttributeNames=["DelaySeconds", "Policy"])["Attributes"] == {"DelaySeconds": "0"}
    assert Queue.create(sqs, FifoQueue="true").attributes().items() >= {
        "FifoQueue": "true", "ContentBasedDeduplication": "false", "DeduplicationScope": "queue",
        "FifoThroughputLimit": "perQueue",
    }.items()


@pytest.mark.parametrize("name, valid, invalid", [
    ("VisibilityTimeout", [0, 43200], [-1, 43201, "soon", ""]),
    ("DelaySeconds", [900, 0], [-1, 901]),
    ("ReceiveMessageWaitTimeSeconds", [20, 0], [-1, 21]),
    ("MessageRetentionPeriod", [60, 1209600], [59, 1209601]),
    ("MaximumMessageSize", [1024, 1048576], [1023, 1048577]),
    ("KmsDataKeyReusePeriodSeconds", [60, 86400, ""], [59, 86401]),
    ("KmsMasterKeyId", ["alias/shop", ""], []),
    ("Policy", ['{ "Statement": [] }', ""], ["{"]),
    ("RedriveAllowPolicy", ['{"redrivePermission": "allowAll"}', ""],
     ["all", '{"redrivePermission": "DenyAll"}', '{"redrivepermission": "denyAll"}', '{"sourceQueueArns": ["a"]}']),
    ("SqsManagedSseEnabled", ["false", "true"], ["perhaps"]),
    ("FifoQueue", ["true"], ["false"]),
    ("ContentBasedDeduplication", ["false", "true"], ["1"]),
    ("DeduplicationScope", ["messageGroup", "queue"], ["world"]),
    ("FifoThroughputLimit", ["perMessageGroupId", "perQueue"], ["none"]),
])
def test_an_attribute_reads_back_as_written_within_its_limits(fifo, name, valid, invalid):
    for value in map(str, valid):
        fifo.set(**{name: value})
        assert fifo.attributes().get(name) == (value or None)
    for value in map(str, invalid):
        with fails("InvalidAttributeValue", f"Invalid value for the parameter {name}."):
            fifo.set(**{name: value})


def test_unknown_read_only_and_fifo_attributes_cannot_be_set(queue):
    for name in ["Colour", "QueueArn", "CreatedTimestamp", "FifoQueue", "ContentBasedDeduplication"]:
        with fails("InvalidAttributeName", f"Unknown Attribute {name}."):
            queue.set(DelaySeconds="1", **{name: "true"})
    assert queue.attributes()["DelaySeconds"] == "0"
    with fails("InvalidAttributeName", "Unknown Attribute Colour."):
        queue.get_queue_attributes(AttributeNames=["Colour"])


def test_a_redrive_policy_needs_a_count_and_an_existing_target_of_the_same_kind(sqs, queue, fifo):
    dead = Queue.create(sqs)
    for policy in [dead.as_target(1), "", dead.as_target("1000")]:
        queue.set(RedrivePolicy=policy)
        assert queue.attributes().get("RedrivePolicy") == (policy or None)
    sqs.create_queue(QueueName=queue.name, Attributes={"RedrivePolicy": dead.as_target(1000)})
    for policy in ["{", "{}", dead.as_target(0), dead.as_target(1001), fifo.as_target(), Queue(sqs, "no").as_target()]:
        with fails(INVALID, "for parameter RedrivePolicy is invalid"):
            queue.set(RedrivePolicy=policy)
        with fails(INVALID, "for parameter RedrivePolicy is invalid"):
            Queue.create(sqs, RedrivePolicy=policy)
    with fails(INVALID):
        queue.set(RedrivePolicy=queue.as_target())
    with fails("InvalidAttributeValue", "It takes only deadLetterTargetArn and maxReceiveCount"):
        queue.set(RedrivePolicy=dead.as_target().replace("{", '{"delay": 5, '))


def test_a_change_through_one_node_counts_at_once_on_another(clients, queue):
    other, large = Queue(clients[2], queue.name), "x" * 2000
    queue.send()
    for size, outcome in [("1024", INVALID), ("2000", None)]:
        other.set(MaximumMessageSize=size)
        assert outcomes(queue.send_message_batch(Entries=entries("MessageBody", [large]))) == [outcome]
    other.set(VisibilityTimeout="0")
    assert len(queue.receive()) == len(queue.receive()) == 2


def test_tags_are_added_replaced_and_removed(sqs):
    queue = Queue(sqs, sqs.create_queue(QueueName="tagged", tags={"a": "1", "b": "2"})["QueueUrl"])
    sqs.create_queue(QueueName="tagged", tags={"a": "1"})
    with fails("QueueAlreadyExists", "different tags"):
        sqs.create_queue(QueueName="tagged", tags={"a": "2"})
    queue.tag_queue(Tags={"b": "<&>", "c": ""})
    assert queue.list_queue_tags()["Tags"] == {"a": "1", "b": "<&>", "c": ""}
    queue.untag_queue(TagKeys=["a", "b", "c", "never"])
    assert "Tags" not in queue.list_queue_tags()
    with fails(INVALID, "at most 256 characters"):
        queue.tag_queue(Tags={"long": "x" * 70_000})


def test_concurrent_creations_and_changes_all_take_effect(clients):
    def create_and_tag(number):
        sqs = clients[1 + number % 3]
        sqs.tag_queue(QueueUrl=sqs.create_queue(QueueName="raced")["QueueUrl"], Tags={str(number): "x"})

    list(ThreadPoolExecutor(12).map(create_and_tag, range(12)))
    assert len(clients[1].list_queue_tags(QueueUrl="raced")["Tags"]) == 12


def test_permissions_are_statements_of_the_policy(queue):
    permission = {"Label": "shop", "AWSAccountIds": ["111122223333"], "Actions": ["SendMessage", "PurgeQueue"]}
    queue.add_permission(**permission)
    assert json.loads(queue.attributes()["Policy"])["Statement"] == [{
        "Sid": "shop", "Effect": "Allow", "Principal": {"AWS": "arn:aws:iam::111122223333:root"},
        "Action": ["SQS:SendMessage", "SQS:PurgeQueue"], "Resource": queue.arn,
    }]
    with fails(INVALID, "Already exists"):
        queue.add_permission(**permission)
    queue.remove_permission(Label="shop")
    assert "Policy" not in queue.attributes()
    with fails(INVALID, "Label"):
        queue.remove_permission(Label="shop")


def test_lists_come_in_pages(sqs, queue):
    names, policy = ["pagd-z", "page", "page-1", "page-2", "pagf"], {"RedrivePolicy": queue.as_target()}
    urls = [sqs.create_queue(QueueName=name, Attributes=policy)["QueueUrl"] for name in names]

    def pages(action, member, **options):
        return [it[member] for it in sqs.get_paginator(action).paginate(PaginationConfig={"PageSize": 2}, **options)]

    assert pages("list_queues", "QueueUrls", QueueNamePrefix="page") == [urls[1:3], urls[3:4]]
    assert pages("list_dead_letter_source_queues", "queueUrls", QueueUrl=queue.url) == [urls[:2], urls[2:4], urls[4:]]
    assert set(sqs.list_queues()["QueueUrls"]) >= {queue.url, *urls}
    assert "QueueUrls" not in sqs.list_queues(QueueNamePrefix="nothing")
    for wrong in [{"MaxResults": 0}, {"MaxResults": 1001}, {"NextToken": "made-up"}]:
        with fails(INVALID):
            sqs.list_queues(**wrong)


def test_an_empty_value_removes_a_queues_share(sqs):
    queue = Queue.create(sqs, PosthasteShareBytes="1024")
    queue.set(PosthasteShareBytes="")
    assert "PosthasteShareBytes" not in queue.attributes()
