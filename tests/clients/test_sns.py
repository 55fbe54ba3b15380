"""SNS through boto3 and the SDK for JavaScript, in an open cluster."""

import contextlib
import datetime
import http.client
import json
import subprocess
import urllib.parse
import urllib.request
import uuid
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

import pytest
from cluster import connect, until
from manual import block
from support import Queue, bodies, entries, outcomes, string
from topics import ACCOUNT, Topic, envelopes, refused

NO_TOPIC = ("Topic does not exist", "NotFound", 404)
NO_SUBSCRIPTION = ("Subscription does not exist", "NotFound", 404)
ATTRIBUTES = {
    "kind": string("paid"),
    "price": string("9", "Number"),
    "sizes": string('["s", 42]', "String.Array"),
    "photo": {"DataType": "Binary", "BinaryValue": b"\0\xff"},
}


@pytest.fixture(scope="module")
def nodes(cluster):
    return {node: connect(cluster.url(node), service="sns") for node in cluster.NODES}


@pytest.fixture
def sns(nodes):
    """At another node than `sqs`."""
    return nodes[2]


@pytest.fixture
def topic(sns):
    return Topic.create(sns)


def attributes_of(sns, subscription):
    return sns.get_subscription_attributes(SubscriptionArn=subscription)["Attributes"]


def change(sns, subscription, **attributes):
    for name, value in attributes.items():
        sns.set_subscription_attributes(SubscriptionArn=subscription, AttributeName=name, AttributeValue=value)


def test_the_manuals_example_delivers_its_message(cluster):
    printed = {}
    exec(block("sns.md", "Clients", "python").replace("http://127.0.0.1:9324", cluster.url(1)), printed)  # noqa: S102
    assert bodies(printed["messages"]) == ["one pair of boots"]


def test_the_sdk_for_javascript_uses_every_action(cluster):
    subprocess.run(["node", "sns.cjs", cluster.url(3)], check=True, timeout=180)


def test_a_topic_is_created_once_and_deleted_as_often_as_asked(sns):
    name = "n" * 256
    topic = Topic(sns, sns.create_topic(Name=name, Attributes={"DisplayName": "A", "FifoTopic": "false"})["TopicArn"])
    assert topic.arn == f"arn:aws:sns:us-east-1:{ACCOUNT}:{name}"
    for attributes in [{}, {"DisplayName": "A"}]:
        assert sns.create_topic(Name=name, Attributes=attributes)["TopicArn"] == topic.arn
    with refused("Invalid parameter: Attributes Reason: Topic already exists with different attributes"):
        sns.create_topic(Name=name, Attributes={"DisplayName": "B"})
    topic.send()
    for _ in range(2):
        topic.delete_topic()
    for call in [topic.attributes, topic.send, topic.list_subscriptions_by_topic, lambda: topic.set("DisplayName", "")]:
        with refused(*NO_TOPIC):
            call()


def test_wrong_names_and_actions_are_refused(sns):
    for name, fifo in [("", "false"), ("a b", "false"), ("n" * 257, "false"), ("a.fifo", "false"), ("a", "true")]:
        with refused("Invalid parameter: Topic Name"):
            sns.create_topic(Name=name, Attributes={"FifoTopic": fifo})
    with refused("Invalid parameter: TopicArn Reason: An ARN must have at least 6 elements, not 1"):
        Topic(sns, "orders").send()
    with refused("Invalid parameter: TopicArn"):
        Topic(sns, f"arn:aws:sqs:us-east-1:{ACCOUNT}:orders").send()
    with refused("ListPlatformApplications", "InvalidAction"):
        sns.list_platform_applications()


def test_a_topic_shows_its_defaults_and_what_was_set(topic):
    shown = topic.attributes()
    assert json.loads(shown.pop("Policy"))["Statement"][0]["Resource"] == topic.arn
    assert "http" in json.loads(shown.pop("EffectiveDeliveryPolicy"))
    counts = {f"Subscriptions{it}": "0" for it in ["Confirmed", "Pending", "Deleted"]}
    assert shown == {"TopicArn": topic.arn, "Owner": ACCOUNT, "DisplayName": "", **counts}
    kept = {"DisplayName": "<é>", "Policy": '{"a": 1}', "DeliveryPolicy": "{}", "SQSSuccessFeedbackSampleRate": "5"}
    for name, value in kept.items():
        topic.set(name, value)
    assert kept.items() <= topic.attributes().items()
    for name in ["Color", "TopicArn", "ArchivePolicy"]:
        with refused("Invalid parameter: AttributeName"):
            topic.set(name, "{}")
    for name, value in [("Policy", "{"), ("FifoTopic", "true"), ("ContentBasedDeduplication", "true")]:
        with refused(name):
            topic.set(name, value)


@pytest.mark.parametrize("name, accepted, unenforced", [
    ("SignatureVersion", "1", "2"),
    ("TracingConfig", "PassThrough", "Active"),
    ("DeliveryPolicy", '{"http": {}}', '{"sqs": {}}'),
    ("SQSSuccessFeedbackRoleArn", "", "role"),
    ("SQSFailureFeedbackRoleArn", "", "role"),
])
def test_a_topic_refuses_what_would_have_no_effect(sns, name, accepted, unenforced):
    topic = Topic.create(sns, **{name: accepted})
    for call in [lambda: topic.set(name, unenforced), lambda: Topic.create(sns, **{name: unenforced})]:
        with refused(f"Attributes Reason: {name}: "):
            call()
    assert topic.attributes().get(name, "") == accepted


def test_a_subscription_and_a_publish_refuse_what_would_have_no_effect(sns, topic, queue):
    arn = topic.add(queue)
    for name, value in [
        ("DeliveryPolicy", '{"throttlePolicy": {"maxReceivesPerSecond": 1}}'), ("SubscriptionRoleArn", "role"),
        ("RedrivePolicy", Queue(None, "dead").as_target(3)),
    ]:
        with refused(f"Attributes Reason: {name}: "):
            change(sns, arn, **{name: value})
        with refused(f"Attributes Reason: {name}: "):
            topic.add(Queue(None, "other"), **{name: value})
    for name, value in [("PhoneNumber", "+15550100"), ("TargetArn", topic.arn + "-other")]:
        with refused(f"Invalid parameter: {name}"):
            topic.send(**{name: value})
    assert queue.receive() == []


def test_another_account_has_no_topics_subscriptions_or_queues(sns, topic, queue):
    def foreign(arn):
        return arn.replace(ACCOUNT, "111122223333", 1)

    arn, other = topic.add(queue), Topic(sns, foreign(topic.arn))
    for call in [other.send, other.delete_topic, other.attributes, other.list_subscriptions_by_topic,
                 lambda: other.add(queue), lambda: sns.unsubscribe(SubscriptionArn=foreign(arn))]:
        with refused(f"only the account {ACCOUNT}", "NotFound", 404):
            call()
    with refused(f"only the account {ACCOUNT}", "ResourceNotFound", 404):
        sns.list_tags_for_resource(ResourceArn=other.arn)
    for endpoint in [queue.arn, Queue(None, "other").arn]:
        with refused("Endpoint: A queue's ARN must begin with"):
            topic.subscribe(Protocol="sqs", Endpoint=foreign(endpoint))
    with refused("RedrivePolicy: A queue's ARN must begin with"):
        change(sns, arn, RedrivePolicy=json.dumps({"deadLetterTargetArn": foreign(Queue(None, "dead").arn)}))
    topic.send("own")
    assert [it["Message"] for it in envelopes(queue)] == ["own"]


def test_tags_and_permissions_are_kept(sns, topic):
    def statements():
        return {it["Sid"]: it["Action"] for it in json.loads(topic.attributes()["Policy"])["Statement"]}

    tags = [{"Key": "a", "Value": "1"}, {"Key": "b", "Value": ""}]
    tagged = sns.create_topic(Name="tagged", Tags=tags[:1])["TopicArn"]
    sns.create_topic(Name="tagged", Tags=tags[:1])
    with refused("Topic already exists with different tags"):
        sns.create_topic(Name="tagged", Tags=tags)
    sns.tag_resource(ResourceArn=tagged, Tags=tags[1:])
    assert sns.list_tags_for_resource(ResourceArn=tagged)["Tags"] == tags
    with refused("50", "TagLimitExceeded"):
        sns.tag_resource(ResourceArn=tagged, Tags=[{"Key": f"{it}", "Value": ""} for it in range(49)])
    sns.untag_resource(ResourceArn=tagged, TagKeys=["a", "b"])
    assert sns.list_tags_for_resource(ResourceArn=tagged)["Tags"] == []
    with refused("Resource does not exist", "ResourceNotFound", 404):
        sns.tag_resource(ResourceArn=tagged + "-not", Tags=tags)

    topic.add_permission(Label="shop", AWSAccountId=["111122223333"], ActionName=["Publish"])
    assert statements()["shop"] == "SNS:Publish"
    topic.remove_permission(Label="shop")
    assert list(statements()) == ["__default_statement_ID"]


def test_lists_have_pages_of_a_hundred_and_concurrent_changes_all_count(nodes, sns, topic):
    def add(number):
        Topic(nodes[1 + number % 3], topic.arn).add(Queue(None, f"q{number}"))
        return sns.create_topic(Name=f"{topic.name}-{number}")["TopicArn"]

    def pages(action, **arguments):
        return list(sns.get_paginator(action).paginate(**arguments))

    with ThreadPoolExecutor(3) as pool:
        topics = set(pool.map(add, range(101)))
    own = [page["Subscriptions"] for page in pages("list_subscriptions_by_topic", TopicArn=topic.arn)]
    assert [len(page) for page in own] == [100, 1]
    assert topic.attributes()["SubscriptionsConfirmed"] == "101"
    everywhere = [it for page in pages("list_subscriptions") for it in page["Subscriptions"]]
    assert [it for it in everywhere if it["TopicArn"] == topic.arn] == own[0] + own[1]
    listed = [it["TopicArn"] for page in pages("list_topics") for it in page["Topics"]]
    assert topics <= set(listed) and len(listed) == len(set(listed))
    with refused("Invalid parameter: NextToken"):
        sns.list_topics(NextToken="made up")


def test_a_queue_subscribes_once_and_unsubscribes_as_often_as_asked(sns, topic, queue, fifo):
    arn = topic.add(queue, FilterPolicy='{"a": [1], "b": [2]}')
    assert uuid.UUID(arn.removeprefix(topic.arn + ":")).version == 4
    assert topic.add(queue) == topic.add(queue, FilterPolicy='{"b":[2],"a":[1]}', RawMessageDelivery="false") == arn
    with refused("Invalid parameter: Attributes Reason: Subscription already exists with different attributes"):
        topic.add(queue, RawMessageDelivery="true")
    summary = {"SubscriptionArn": arn, "TopicArn": topic.arn, "Owner": ACCOUNT, "Protocol": "sqs", "Endpoint": queue.arn}
    assert topic.list_subscriptions_by_topic()["Subscriptions"] == [summary]
    change(sns, arn, FilterPolicy="{}")
    assert attributes_of(sns, arn) == summary | {
        "RawMessageDelivery": "false", "PendingConfirmation": "false", "ConfirmationWasAuthenticated": "true",
        "SubscriptionPrincipal": f"arn:aws:iam::{ACCOUNT}:root",
    }
    with refused("Invalid parameter: AttributeName"):
        change(sns, arn, ReplayPolicy="{}")
    with refused(*NO_SUBSCRIPTION):
        attributes_of(sns, f"{topic.arn}:{uuid.uuid4()}")
    for _ in range(2):
        sns.unsubscribe(SubscriptionArn=arn)
    with refused(*NO_SUBSCRIPTION):
        change(sns, arn, RawMessageDelivery="true")
    topic.send()
    assert queue.receive() == []

    with refused("Invalid parameter: Protocol"):
        topic.subscribe(Protocol="http", Endpoint=queue.url)
    with refused("Invalid parameter: SQS endpoint ARN"):
        topic.subscribe(Protocol="sqs", Endpoint=queue.url)
    with refused("FIFO SQS Queues can not be subscribed to standard SNS topics"):
        topic.add(fifo)
    with refused(*NO_TOPIC):
        Topic(sns, topic.arn + "-not").add(queue)


def test_each_queue_gets_a_copy_of_its_own_raw_or_in_the_envelope(cluster, sqs, topic, queue):
    raw, subscription, body = topic.raw_queue(sqs), topic.add(queue), 'red <boots> & "🥾"\r\n'
    told = topic.send(body, Subject="Your order", MessageAttributes=ATTRIBUTES)["MessageId"]
    [plain], [wrapped] = raw.receive(), queue.receive(VisibilityTimeout=0)
    assert (plain["Body"], plain["MessageAttributes"]) == (body, ATTRIBUTES)
    assert len({told, plain["MessageId"], wrapped["MessageId"]}) == 3
    assert "MessageAttributes" not in wrapped and "DeadLetterQueueSourceArn" not in wrapped["Attributes"]
    raw.delete(plain)
    [again] = queue.receive()
    assert (again["MessageId"], again["MD5OfBody"]) == (wrapped["MessageId"], wrapped["MD5OfBody"])

    envelope = json.loads(wrapped["Body"])
    assert list(envelope) == list(json.loads(block("sns.md", "Delivery", "json")))
    stamp = datetime.datetime.fromisoformat(envelope.pop("Timestamp"))
    assert round(stamp.timestamp() * 1000) == int(wrapped["Attributes"]["SentTimestamp"])
    assert envelope == {
        "Type": "Notification", "MessageId": told, "TopicArn": topic.arn, "Subject": "Your order", "Message": body,
        "SignatureVersion": "1", "Signature": "", "SigningCertURL": "https://sns.us-east-1.amazonaws.com/unsigned.pem",
        "UnsubscribeURL": f"{cluster.url(1)}/?Action=Unsubscribe&SubscriptionArn={subscription}",
        "MessageAttributes": {
            name: {"Type": it["DataType"], "Value": it.get("StringValue", "AP8=")} for name, it in ATTRIBUTES.items()
        },
    }
    with urllib.request.urlopen(envelope["UnsubscribeURL"]) as answer:
        assert b'<UnsubscribeResponse xmlns="http://sns.amazonaws.com/doc/2010-03-31/">' in answer.read()
    assert topic.attributes()["SubscriptionsConfirmed"] == "1"


def test_the_envelope_holds_any_text_and_the_publishers_region(cluster, topic, queue):
    topic.add(queue)
    paris = Topic(connect(cluster.url(3), region="eu-west-3", service="sns"), topic.arn)
    paris.send("\0\uffff", Subject="靴" * 100)
    topic.send()
    first, second = envelopes(queue)
    assert (first["Message"], first["Subject"]) == ("\0\uffff", "靴" * 100)
    assert first["TopicArn"] == topic.arn.replace("us-east-1", "eu-west-3")
    assert not {"Subject", "MessageAttributes"} & set(second)


def test_a_publish_is_checked_against_the_topics_current_limits(sns, sqs, topic):
    queue = topic.raw_queue(sqs)
    for text, options in [
        ("Empty message", {"Message": ""}),
        ("Message too long", {"Message": "x" * 262_140, "MessageAttributes": {"a": string("b")}}),
        ("Subject", {"Message": "x", "Subject": "two\nlines"}),
        ("Subject", {"Message": "x", "Subject": "s" * 101}),
        ("MessageDeduplicationId", {"Message": "x", "MessageDeduplicationId": "1"}),
        ("Message Structure - No default entry in JSON message body", {"Message": "{}", "MessageStructure": "json"}),
        ("Message Structure - JSON message body failed to parse", {"Message": "{", "MessageStructure": "json"}),
    ]:
        with refused(f"Invalid parameter: {text}"):
            topic.publish(**options)
    for attributes in [{"a": string("x", "Number")}, {f"a{it}": string("x") for it in range(31)}]:
        with refused("attribute", "ParameterValueInvalid"):
            topic.send(MessageAttributes=attributes)
    topic.send('{"default": "any", "sqs": "queue"}', MessageStructure="json")
    sns.publish(TargetArn=topic.arn, Message='{"default": "any", "sms": "phone"}', MessageStructure="json")
    topic.send("x" * 262_144)
    topic.set("MaximumMessageSize", str(1 << 20))
    topic.send("y" * (1 << 20))
    topic.set("MaximumMessageSize", "1024")
    with refused("Message too long"):
        topic.send("z" * 1025)
    assert [it[:5] for it in bodies(queue.receive() + queue.receive())] == ["queue", "any", "xxxxx", "yyyyy"]


def test_a_batch_fails_by_entry_or_whole(sqs, topic):
    def publish(batch):
        return topic.publish_batch(PublishBatchRequestEntries=batch)

    queue = topic.raw_queue(sqs)
    assert outcomes(publish(entries("Message", ["a", "", "b"]))) == [None, "InvalidParameter", None]
    assert publish(entries("Message", [""]))["Successful"] == []
    wrong = {"Id": "wrong", "Message": "x", "MessageAttributes": {"a": string("")}}
    for code, batch in [
        ("EmptyBatchRequest", []),
        ("TooManyEntriesInBatchRequest", entries("Message", "x" * 11)),
        ("BatchEntryIdsNotDistinct", entries("Message", "x") * 2),
        ("InvalidBatchEntryId", [{"Id": "a.b", "Message": "x"}]),
        ("BatchRequestTooLong", entries("Message", ["x" * 140_000] * 2)),
        ("ParameterValueInvalid", [*entries("Message", "x"), wrong]),
    ]:
        with refused("", code):
            publish(batch)
    assert bodies(queue.receive()) == ["a", "b"]


def test_the_fullest_batch_fits(cluster, sqs):
    traced = connect(cluster.url(3), service="sns")
    traced.meta.events.register("before-sign", lambda request, **_: request.headers.add_header("X-Amzn-Trace-Id", "t"))
    topic, attributes = Topic.create(traced, FifoTopic="true"), {f"a{it}": string("1", "Number") for it in range(30)}
    queue, common = topic.raw_queue(sqs), {"Message": "x", "Subject": "s", "MessageGroupId": "g"}
    batch = entries("MessageDeduplicationId", "0123456789", MessageAttributes=attributes, **common)
    assert outcomes(topic.publish_batch(PublishBatchRequestEntries=batch)) == [None] * 10
    assert [it["MessageAttributes"] for it in queue.receive()] == [attributes] * 10
    topic.publish(MessageDeduplicationId="last", **common)
    assert queue.receive()[0]["Attributes"]["AWSTraceHeader"] == "t"


def test_a_fifo_topic_deduplicates_and_keeps_its_groups_in_order(sns, sqs, fifo):
    topic = Topic.create(sns, FifoTopic="true")
    standard, _ = topic.raw_queue(sqs), topic.add(fifo)
    assert topic.attributes()["ContentBasedDeduplication"] == "false"
    with refused("Invalid parameter: The MessageGroupId parameter is required for FIFO topics"):
        topic.send()
    with refused("ContentBasedDeduplication enabled or MessageDeduplicationId provided"):
        topic.send(MessageGroupId="g")
    first = topic.send("1", MessageGroupId="g", MessageDeduplicationId="one")
    repeated = topic.send("other", MessageGroupId="h", MessageDeduplicationId="one")
    assert all(first[it] == repeated[it] for it in ["MessageId", "SequenceNumber"])
    topic.set("ContentBasedDeduplication", "true")
    topic.set("FifoThroughputScope", "MessageGroup")
    for group in "ggh":
        topic.send("2", MessageGroupId=group)
    assert bodies(standard.receive()) == ["1", "2", "2"]

    [head] = fifo.receive(1)
    envelope, shown = json.loads(head["Body"]), head["Attributes"]
    assert envelope["SequenceNumber"] == shown["SequenceNumber"] == first["SequenceNumber"]
    assert (shown["MessageGroupId"], shown["MessageDeduplicationId"], "Signature" in envelope) == ("g", "one", False)
    assert [it["Attributes"]["MessageGroupId"] for it in fifo.receive()] == ["h"]
    fifo.delete(head)
    assert [it["Message"] for it in envelopes(fifo)] == ["2"]


def test_filter_policies_choose_by_attributes_or_body_and_change_at_once(nodes, sns, sqs, topic, queue):
    printed = topic.raw_queue(sqs, FilterPolicy=block("sns.md", "Filter policies", "json"))
    sized = topic.raw_queue(sqs, FilterPolicy='{"sizes": [42], "photo": [{"exists": false}]}')
    arn, nested = topic.add(queue, RawMessageDelivery="true"), '{"order": {"price": [{"numeric": [">", 5]}]}}'
    with refused("Invalid parameter: FilterPolicy: the filter policy, key `order`"):
        change(sns, arn, FilterPolicy=nested)
    change(sns, arn, FilterPolicyScope="MessageBody")
    assert "FilterPolicyScope" not in attributes_of(sns, arn)
    change(sns, arn, FilterPolicy=nested)
    assert {"FilterPolicy": nested, "FilterPolicyScope": "MessageBody"}.items() <= attributes_of(sns, arn).items()
    with refused("Invalid parameter: FilterPolicy"):
        change(sns, arn, FilterPolicyScope="MessageAttributes")

    order = '{"order": [{"price": 6}]}'
    topic.send("cheap", MessageAttributes=ATTRIBUTES)
    topic.send("dear", MessageAttributes={"kind": string("refunded"), "price": string("1e2", "Number")})
    topic.send(order)
    assert [bodies(it.receive()) for it in [printed, sized, queue]] == [["dear"], ["cheap"], [order]]
    change(nodes[3], arn, FilterPolicy='{"order": {"price": [7]}}')
    topic.send(order)
    change(nodes[1], arn, FilterPolicy="")
    topic.send("any")
    assert bodies(queue.receive()) == ["any"]


def test_a_topic_has_two_hundred_filter_policies(topic):
    for number in range(200):
        topic.add(Queue(None, f"q{number}"), FilterPolicy='{"a": [1]}')
    with refused("200", "FilterPolicyLimitExceeded", 403):
        topic.add(Queue(None, "last"), FilterPolicy='{"a": [1]}')


def test_a_queue_subscribes_to_1024_topics(sns):
    queue = Queue(None, "insatiable")
    with ThreadPoolExecutor(8) as pool:
        topics = list(pool.map(lambda _: Topic.create(sns), range(1025)))
        list(pool.map(lambda topic: topic.add(queue), topics[1:]))
        with refused("1024", "SubscriptionLimitExceeded", 403):
            topics[0].add(queue)
        list(pool.map(lambda topic: topic.delete_topic(), topics))


def test_a_subscription_outlives_its_queue_and_falls_back_meanwhile(sns, sqs, topic, queue):
    fallback = Queue.create(sqs)
    policy = json.dumps({"deadLetterTargetArn": fallback.arn})
    arn = topic.add(queue, RawMessageDelivery="true", RedrivePolicy=policy)
    queue.delete_queue()
    topic.send("meanwhile")
    sqs.create_queue(QueueName=queue.name)
    topic.send("later")
    assert [bodies(it.receive()) for it in [fallback, queue]] == [["meanwhile"], ["later"]]
    assert attributes_of(sns, arn)["RedrivePolicy"] == policy
    sns.set_subscription_attributes(SubscriptionArn=arn, AttributeName="RedrivePolicy")
    assert "RedrivePolicy" not in attributes_of(sns, arn)


def test_a_copy_for_a_missing_queue_can_be_restored(cluster, sqs, topic, queue):
    topic.add(queue)
    queue.delete_queue()
    topic.send("meanwhile")
    sqs.create_queue(QueueName=queue.name)
    cluster.posthaste("dropped", "restore", queue.name, "--cause", "missed")
    assert [it["Message"] for it in envelopes(queue)] == ["meanwhile"]


def test_a_copy_waits_for_its_queues_delay(cluster, sqs, topic):
    queue, old = (Queue.create(sqs, DelaySeconds="900") for _ in range(2))
    # As a queue is that got its attribute before level 8.
    cluster.posthaste("queue", "change", old.name, "--unset=copy-delay")
    topic.add(queue)
    topic.add(old)
    topic.send()
    queue.set(DelaySeconds="0")
    topic.send()
    assert (queue.counts(), old.counts()) == ((1, 0, 1), (0, 0, 2))


def test_other_clients_share_the_topics(cluster, topic, queue, tmp_path):
    native = Queue(None, f"{topic.name}-native")
    topic.add(queue, FilterPolicy='{"kind": ["paid"]}')
    cluster.posthaste("subscribe", native.name, topic.name, "--match=eu.#")
    assert [it["Endpoint"] for it in topic.list_subscriptions_by_topic()["Subscriptions"]] == [queue.arn, native.arn]
    (tmp_path / "body").write_bytes(b"\xff")
    cluster.posthaste("publish", topic.name, f"--file={tmp_path}/body", "--subject=us", "--header=kind=paid")
    cluster.posthaste("publish", topic.name, "hats", "--header=kind=sent")
    topic.send("boots", Subject="eu.de")
    [envelope] = envelopes(queue)
    assert (envelope["TopicArn"], envelope["Subject"], envelope["Message"]) == (topic.arn, "us", "/w==")
    assert envelope["MessageAttributes"] == {
        "kind": {"Type": "String", "Value": "paid"}, "posthaste.encoding": {"Type": "String", "Value": "base64"},
    }
    topic.add(native)
    topic.send("socks")
    received = cluster.posthaste("--json", "receive", native.name, "--max=10").splitlines()
    assert [json.loads(line)["body"] for line in received] == ["boots", "socks"]


def test_copies_keep_their_ids_and_envelopes_in_a_shared_dead_letter_queue(sqs, topic):
    dead = Queue.create(sqs)
    sources = [Queue.create(sqs, RedrivePolicy=dead.as_target(1)) for _ in range(2)]
    for source in sources:
        topic.add(source)
    topic.send()
    first = {it.arn: it.receive(VisibilityTimeout=0)[0] for it in sources}
    until(lambda: dead.counts() == (2, 0, 0))
    letters = {it["Attributes"]["DeadLetterQueueSourceArn"]: it for it in dead.receive()}
    assert len({it["MessageId"] for it in letters.values()}) == 2
    for arn, message in first.items():
        assert all(letters[arn][it] == message[it] for it in ["MessageId", "Body"])


@pytest.fixture
def attempt(cluster):
    """Makes attempt number N, at node N, of calls that all have one invocation id. Gives the answer's texts by name."""
    invocation = str(uuid.uuid4())

    def attempt(number, action, status=200, **members):
        headers = {"amz-sdk-invocation-id": invocation, "amz-sdk-request": f"attempt={number}; max=3"}
        form = urllib.parse.urlencode({"Action": action, "Version": "2010-03-31", **members})
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", cluster.ports[number], 60)) as connection:
            connection.request("POST", "/", form, headers)
            answer = connection.getresponse()
            texts = {it.tag.split("}")[1]: it.text for it in ElementTree.parse(answer).iter()}
        assert answer.status == status, texts
        return texts

    return attempt


def test_two_first_attempts_are_two_publishes_and_a_repetition_is_none(attempt, topic, queue):
    topic.add(queue)
    told = [attempt(number, "Publish", TopicArn=topic.arn, Message="x")["MessageId"] for number in (1, 1, 2)]
    told.append(attempt(3, "Publish", TopicArn=topic.arn, Message="x", Subject="of a fork")["MessageId"])
    assert told.pop(2) == told[0]
    assert [it["MessageId"] for it in envelopes(queue)] == told


def test_a_repeated_change_succeeds_and_undoes_no_later_one(attempt, sns, topic, queue):
    named = {"TopicArn": topic.arn, "AttributeName": "DisplayName", "AttributeValue": "old"}
    attempt(1, "SetTopicAttributes", **named)
    topic.set("DisplayName", "new")
    attempt(2, "SetTopicAttributes", **named)
    assert topic.attributes()["DisplayName"] == "new"
    permission = {"Label": "once", "AWSAccountId.member.1": ACCOUNT, "ActionName.member.1": "Publish"}
    for number in (1, 2):
        attempt(number, "AddPermission", TopicArn=topic.arn, **permission)

    wrapped = {"Attributes.entry.1.key": "RawMessageDelivery", "Attributes.entry.1.value": "false"}
    subscription = {"TopicArn": topic.arn, "Protocol": "sqs", "Endpoint": queue.arn, **wrapped}
    arn = attempt(1, "Subscribe", **subscription)["SubscriptionArn"]
    raw = {"SubscriptionArn": arn, "AttributeName": "RawMessageDelivery", "AttributeValue": "true"}
    attempt(1, "SetSubscriptionAttributes", **raw)
    assert attempt(2, "Subscribe", **subscription)["SubscriptionArn"] == arn
    change(sns, arn, RawMessageDelivery="false")
    attempt(2, "SetSubscriptionAttributes", **raw)
    assert attributes_of(sns, arn)["RawMessageDelivery"] == "false"
    sns.unsubscribe(SubscriptionArn=arn)
    attempt(3, "SetSubscriptionAttributes", **raw)
    assert attempt(3, "Subscribe", **subscription)["SubscriptionArn"] == arn
    assert topic.list_subscriptions_by_topic()["Subscriptions"] == []

    attempt(2, "DeleteTopic", TopicArn=topic.arn)
    attempt(2, "CreateTopic", Name=topic.name)
    attempt(3, "DeleteTopic", TopicArn=topic.arn)
    assert "had no effect" in attempt(1, "DeleteTopic", 400, TopicArn=topic.arn)["Message"]
    topic.send()
    topic.delete_topic()
    attempt(3, "CreateTopic", Name=topic.name)
    with refused(*NO_TOPIC):
        topic.attributes()
