"""Details in which SQS must be as Amazon's: dead letters sent again, tracing, encryption, tags, JSON, and STS."""

import base64
import json
import time
import urllib.error
import urllib.parse
import urllib.request

import boto3
import pytest
from botocore.exceptions import ClientError
from cluster import Secured, connect
from support import INVALID, Queue, bodies, entries, fails, outcomes, string

TRACE = "Root=1-5759e988-bd862e3fe1be46a994272793;Sampled=1"


def query(url, accept="application/json", **parameters):
    request = urllib.request.Request(url, urllib.parse.urlencode(parameters).encode(), {"Accept": accept})
    try:
        answer = urllib.request.urlopen(request, timeout=60)
    except urllib.error.HTTPError as error:
        answer = error
    with answer:
        return json.load(answer) if answer.headers["Content-Type"] == "application/json" else answer.read().decode()


def sts(url, keys, verify=None):
    return boto3.client(
        "sts", "us-east-1", endpoint_url=url, aws_access_key_id=keys[0], aws_secret_access_key=keys[1], verify=verify,
    )


def test_a_fifo_dead_letter_can_be_sent_back_under_the_id_that_it_shows(sqs):
    dead = Queue.create(sqs, FifoQueue="true")
    queue = Queue.create(sqs, FifoQueue="true", RedrivePolicy=dead.as_target())
    queue.send(MessageGroupId="g", MessageDeduplicationId="first")
    for _ in range(2):
        assert bodies(queue.receive(VisibilityTimeout=0)) == ["boots"]
        [letter] = dead.receive(WaitTimeSeconds=20)
        assert letter["Attributes"]["MessageDeduplicationId"] == letter["MessageId"]
        queue.send(letter["Body"], MessageGroupId="g", MessageDeduplicationId=letter["MessageId"])
        dead.delete(letter)
    assert queue.counts() == (1, 0, 0)


def test_visibility_ends_twelve_hours_after_the_receive(queue):
    queue.send()
    [message] = queue.receive()
    queue.hide(message, 43_000)
    time.sleep(2)
    with fails(INVALID, "Total VisibilityTimeout for the message is beyond the limit [43200 seconds]"):
        queue.hide(message, 43_200)
    batch = entries("ReceiptHandle", [message["ReceiptHandle"]], VisibilityTimeout=43_200)
    assert outcomes(queue.change_message_visibility_batch(Entries=batch)) == [INVALID]
    queue.hide(message, 0)
    assert bodies(queue.receive()) == ["boots"]


def test_the_trace_header_of_a_request_goes_to_messages_without_their_own(cluster, queue):
    traced, traces = Queue(connect(cluster.url(1)), queue.name), iter([TRACE, "Root=retry", TRACE])

    def add_headers(request, **_):
        request.headers["X-Amzn-Trace-Id"], request.headers["amz-sdk-invocation-id"] = next(traces), queue.name
        del request.headers["amz-sdk-request"]

    traced.sqs.meta.events.register("before-send.sqs", add_headers)
    first, retry = traced.send(), traced.send()
    assert first["MessageId"] == retry["MessageId"] and "MD5OfMessageSystemAttributes" not in first
    traced.send("own", MessageSystemAttributes={"AWSTraceHeader": string("Root=own")})
    assert [it["Attributes"]["AWSTraceHeader"] for it in queue.receive()] == [TRACE, "Root=own"]


def test_a_queue_has_one_kind_of_encryption(sqs):
    def encryption():
        return {name: value for name, value in queue.attributes().items() if name.startswith(("Kms", "Sqs"))}

    queue = Queue.create(sqs, KmsMasterKeyId="k")
    assert encryption() == {"KmsMasterKeyId": "k", "KmsDataKeyReusePeriodSeconds": "300", "SqsManagedSseEnabled": "false"}
    with fails("QueueAlreadyExists", "SqsManagedSseEnabled"):
        sqs.create_queue(QueueName=queue.name, Attributes={"SqsManagedSseEnabled": "true"})
    with fails("InvalidAttributeName", "You can use one type of server-side encryption (SSE) at one time."):
        queue.set(KmsMasterKeyId="k", SqsManagedSseEnabled="true")
    queue.set(SqsManagedSseEnabled="true")
    assert encryption() == {"SqsManagedSseEnabled": "true"}


def test_a_standard_queue_knows_no_fifo_attribute_not_even_as_false(sqs, queue, fifo):
    for name in ["new", queue.name]:
        with fails("InvalidAttributeName", "Unknown Attribute FifoQueue."):
            sqs.create_queue(QueueName=name, Attributes={"FifoQueue": "false"})
    with fails("InvalidAttributeName", "Unknown Attribute FifoQueue."):
        queue.set(FifoQueue="false")
    with fails("InvalidAttributeName", "You can specify the DeduplicationScope only when FifoQueue is set to true."):
        queue.set(DeduplicationScope="queue")
    with fails("InvalidAttributeValue", "Modifying queue type is not supported."):
        fifo.set(FifoQueue="false")


def test_a_queue_has_fifty_tags_of_bounded_length(sqs, queue):
    tags = {f"{number:ü>128}": "ü" * 256 for number in range(50)}
    queue.tag_queue(Tags=tags), queue.tag_queue(Tags=tags)
    with fails(INVALID, "Too many tags"):
        queue.tag_queue(Tags={"more": ""})
    for wrong in [tags | {"more": ""}, {"k" * 129: ""}, {"k": "v" * 257}, {"aws:k": ""}]:
        with fails(INVALID, "tag"):
            sqs.create_queue(QueueName="mistagged", tags=wrong)
    assert queue.list_queue_tags()["Tags"] == tags


def test_a_dead_letter_queue_takes_only_the_sources_that_it_allows(sqs, queue):
    dead = Queue.create(sqs, RedriveAllowPolicy=json.dumps({"redrivePermission": "denyAll"}))
    with fails(INVALID, "RedriveAllowPolicy"):
        queue.set(RedrivePolicy=dead.as_target())
    dead.set(RedriveAllowPolicy=json.dumps({"redrivePermission": "byQueue", "sourceQueueArns": [queue.arn]}))
    queue.set(RedrivePolicy=dead.as_target())
    with fails(INVALID, "RedriveAllowPolicy"):
        Queue.create(sqs, RedrivePolicy=dead.as_target())


def test_a_number_has_38_digits_within_its_range(queue):
    for right in ["0.000", "-1e126", "1E-128", "00" + "9" * 38 + "00"]:
        queue.send(MessageAttributes={"n": string(right, "Number")})
    for wrong in ["1e127", "1e-129", "1e-999", "0." + "9" * 39]:
        with fails(INVALID, "38 significant digits"):
            queue.send(MessageAttributes={"n": string(wrong, "Number")})


def test_the_largest_batch_is_within_the_bound_on_names(queue):
    attributes = {f"a{at}": string("v") | {"StringListValues": [], "BinaryListValues": []} for at in range(10)}
    system = {"AWSTraceHeader": string(TRACE)}
    batch = entries("MessageBody", "0123456789", MessageAttributes=attributes, MessageSystemAttributes=system)
    assert outcomes(queue.send_message_batch(Entries=batch)) == [None] * 10


def test_no_error_repeats_long_input(queue):
    long = "x" * 100_000
    for call in [
        lambda: queue.delete_message(ReceiptHandle=long),
        lambda: queue.send(MessageGroupId=long),
        lambda: queue.set(RedrivePolicy=long),
        lambda: queue.set(Policy=json.dumps({"Id": long})),
        lambda: queue.sqs.create_queue(QueueName=long),
    ]:
        with pytest.raises(ClientError) as caught:
            call()
        assert len(caught.value.response["Error"]["Message"]) < 700


def test_a_query_that_accepts_json_gets_it_in_amazons_shape(queue):
    def result(action, **parameters):
        [(name, response)] = query(queue.url, Action=action, **parameters).items()
        assert name == f"{action}Response" and response.pop("ResponseMetadata")["RequestId"]
        return response.get(f"{action}Result")

    assert result("ReceiveMessage") == {"messages": None}
    attribute = {"Name": "a", "Value.DataType": "Binary", "Value.BinaryValue": base64.b64encode(b"\0")}
    sent = result("SendMessage", MessageBody='<"', **{f"MessageAttribute.1.{key}": it for key, it in attribute.items()})
    [message] = result("ReceiveMessage", MessageAttributeName="All")["messages"]
    assert (message["MessageId"], message["Body"], message["Attributes"]) == (sent["MessageId"], '<"', None)
    assert message["MessageAttributes"] == [{"Name": "a", "Value": {"DataType": "Binary", "BinaryValue": "AA=="}}]
    assert result("GetQueueAttributes", AttributeName="QueueArn") == {"Attributes": [{"Name": "QueueArn", "Value": queue.arn}]}
    assert result("ListQueues", QueueNamePrefix=queue.name)["queueUrls"] == [queue.url]
    assert result("PurgeQueue") is None
    error = query(queue.url, "application/json, text/plain, */*", Action="Fly")
    assert (error.keys(), error["Error"]["Code"]) == ({"Error", "RequestId"}, "InvalidAction")
    for accept in ["*/*", "application/json;q=0", "text/xml, application/json;q=0.9"]:
        assert query(queue.url, accept, Action="PurgeQueue").startswith("<?xml")


def test_a_signed_query_without_an_action_says_so(queue):
    request = urllib.request.Request(queue.url, b"Version=2012-11-05", {"Authorization": "AWS4-HMAC-SHA256 Credential=any"})
    with pytest.raises(urllib.error.HTTPError) as caught:
        urllib.request.urlopen(request, timeout=60)
    assert b"<Code>MissingAction<" in caught.value.read()


def test_sts_tells_who_the_caller_is_and_nothing_else(cluster, tmp_path):
    anybody = sts(cluster.url(1), ("any", "any"))
    assert anybody.get_caller_identity().items() >= {"Account": "0" * 12, "Arn": f"arn:aws:iam::{'0' * 12}:root"}.items()
    with fails_in_sts("InvalidAction"):
        anybody.get_session_token()
    with Secured(tmp_path) as secured:
        name, secret = secured.keys("add", "shop", "--send", "orders")
        url, authority = secured.url(2, "https"), str(secured.authority)
        assert sts(url, (name, secret), authority).get_caller_identity()["Arn"].endswith(":user/shop")
        with fails_in_sts("SignatureDoesNotMatch"):
            sts(url, (name, "0" * 64), authority).get_caller_identity()


def fails_in_sts(code):
    return pytest.raises(ClientError, match=rf"\({code}\)")
