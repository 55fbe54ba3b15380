"""What messages and batches may contain, and what receivers get back."""

import base64
import hashlib
import json
import time

import pytest
from support import INVALID, OLD, PROTOCOL, Queue, bodies, entries, fails, outcomes, string

MIB = 1 << 20
BYTES = {"DataType": "Binary", "BinaryValue": b"\x00\x01\xff"}


def test_a_body_comes_back_as_it_was_sent(queue):
    body = " <a>&amp;]]>\"'\\+%20\r\n\t\x7f\x85 ü \ud7ff\ue000\ufffd\U00010000\U0010ffff "
    sent = queue.send(body)
    queue.send()
    [message] = queue.receive_message()["Messages"]
    assert message.keys() == {"MessageId", "ReceiptHandle", "Body", "MD5OfBody"}
    assert sent.keys() == {"MessageId", "MD5OfMessageBody", "ResponseMetadata"}
    assert (message["Body"], message["MessageId"]) == (body, sent["MessageId"])
    assert message["MD5OfBody"] == sent["MD5OfMessageBody"] == hashlib.md5(body.encode()).hexdigest()


def test_empty_bodies_and_characters_outside_xml_are_refused(queue):
    for character in "\x00\x08\x0b\x1f\ufffe\uffff":
        with fails("InvalidMessageContents"):
            queue.send("a" + character)
        with fails(INVALID, "Message attribute 'a' is invalid."):
            queue.send(MessageAttributes={"a": string(character)})
    with fails("MissingParameter", "The request must contain the parameter MessageBody."):
        queue.send("")


def test_a_message_has_a_mebibyte_with_its_attributes(queue):
    attributes = {"a": {"DataType": "Binary", "BinaryValue": b"\xff" * (MIB - len("x" "a" "Binary"))}}
    for body, attributes in [("ü" * (MIB // 2), {}), ("x", attributes)]:
        queue.send(body, MessageAttributes=attributes)
        [message] = queue.receive()
        assert (message["Body"], message.get("MessageAttributes", {})) == (body, attributes)
        with fails(INVALID, "One or more parameters are invalid. Reason: Message must be shorter than 1048576 bytes."):
            queue.send(body + "x", MessageAttributes=attributes)


def test_the_digest_is_of_the_attributes_that_are_given(queue):
    two = {"n": string("1", "Number.int"), "a": BYTES}
    assert queue.send(MessageAttributes=two)["MD5OfMessageAttributes"] == "9cd373eff2ea632078993764a8156609"
    assert queue.receive()[0]["MD5OfMessageAttributes"] == "9cd373eff2ea632078993764a8156609"
    queue.send(MessageAttributes=two | {"timestamp": string("1493147359900", "Number")})
    [message] = queue.receive(MessageAttributeNames=["timestamp"])
    assert message["MD5OfMessageAttributes"] == "235c5c510d26fb653d073faed50ae77c"


def test_attributes_are_chosen_by_name_prefix_or_all(queue):
    attributes = {"shoe.size": string("-4.5e1", "Number"), "shoe.photo": BYTES | {"DataType": "Binary.png"}}
    attributes |= {name: string("\r<", "String." + "x" * 249) for name in ["größe", "n" * 256, "AWS", *"_-0aZ"]}
    queue.send(MessageAttributes=attributes)
    everything = [([pattern], attributes) for pattern in ["All", ".*", "*"]]
    for patterns, names in everything + [(["shoe.*", "a"], ["shoe.size", "shoe.photo", "a"]), (["shoe"], []), ([], [])]:
        [message] = queue.receive(VisibilityTimeout=0, MessageAttributeNames=patterns)
        assert message.get("MessageAttributes", {}) == {name: attributes[name] for name in names}
        assert ("MD5OfMessageAttributes" in message) == bool(names)


def test_invalid_attributes_are_refused(queue):
    names = ["", "n" * 257, "aWs.a", "AMAZON.a", ".a", "a.", "a b", "a:b", "名"]
    values = [string(""), string("x", "Number"), string("x", "Binary"), BYTES | {"BinaryValue": b""}]
    values += [string("x", kind) for kind in ["", "Text", "Stringy", "String.", "String." + "x" * 250]]
    eleven = {f"n{number}": BYTES for number in range(11)}
    for attributes in [{name: BYTES} for name in names] + [{"a": value} for value in values] + [eleven]:
        with fails(INVALID):
            queue.send(MessageAttributes=attributes)
    with fails(OLD + "UnsupportedOperation"):
        queue.send(MessageAttributes={"a": {"DataType": "String", "StringListValues": ["x"]}})
    with fails(INVALID, "AWSTraceHeader"):
        queue.send(MessageSystemAttributes={"SenderId": string("x")})
    assert queue.counts() == (0, 0, 0)


def test_system_attributes_tell_a_messages_history(queue):
    trace = {"AWSTraceHeader": string("Root=1-5-7")}
    sent = queue.send(MessageSystemAttributes=trace, MessageAttributes=trace, MessageGroupId="tenant")
    assert sent["MD5OfMessageSystemAttributes"] == sent["MD5OfMessageAttributes"]
    first, second = (queue.receive(VisibilityTimeout=0)[0]["Attributes"] for _ in range(2))
    assert second == first | {"ApproximateReceiveCount": "2"}
    sent_at, received_at = (int(first.pop(it + "Timestamp")) / 1000 for it in ["Sent", "ApproximateFirstReceive"])
    assert time.time() - 120 < sent_at <= received_at < time.time() + 120
    assert first == {
        "SenderId": "000000000000", "ApproximateReceiveCount": "1", "AWSTraceHeader": "Root=1-5-7",
        "MessageGroupId": "tenant",
    }
    member = {"json": "MessageSystemAttributeNames", "query": "AttributeNames"}[PROTOCOL]
    assert queue.receive_message(**{member: ["SenderId"]})["Messages"][0]["Attributes"].keys() == {"SenderId"}


def test_numbers_outside_their_ranges_are_refused(queue):
    for call, name, values, reason in [
        (queue.receive_message, "MaxNumberOfMessages", [0, 11], "Must be between 1 and 10, if provided."),
        (queue.receive_message, "WaitTimeSeconds", [-1, 21], "Must be >= 0 and <= 20, if provided."),
        (queue.receive_message, "VisibilityTimeout", [-1, 43201], ""),
        (queue.send, "DelaySeconds", [-1, 901], ""),
    ]:
        for value in values:
            with fails(INVALID, f"Value {value} for parameter {name} is invalid. Reason: {reason}"):
                call(**{name: value})


@pytest.mark.parametrize("action, member", [
    ("send_message_batch", "MessageBody"),
    ("delete_message_batch", "ReceiptHandle"),
    ("change_message_visibility_batch", "ReceiptHandle"),
])
def test_a_batch_has_one_to_ten_entries_with_distinct_ids(queue, action, member):
    entry = action.title().replace("_", "") + "RequestEntry"
    rule = "A batch entry id can only contain alphanumeric characters, hyphens and underscores. It can be at most 80"
    for ids, code, text in [
        ([], "EmptyBatchRequest", f"There should be at least one {entry} in the request."),
        ("abcdefghijk", "TooManyEntriesInBatchRequest", "entries per request are 10. You have sent 11."),
        (["a" * 80, "b", "b"], "BatchEntryIdsNotDistinct", "Id b repeated."),
        *(([wrong], "InvalidBatchEntryId", rule) for wrong in ["", "a.b", "a" * 81]),
    ]:
        with fails(OLD + code, text):
            getattr(queue, action)(Entries=[{"Id": it, member: "x"} for it in ids])


def test_a_batch_keeps_its_order_and_has_a_mebibyte(queue):
    sent = queue.send_message_batch(Entries=entries("MessageBody", "0123456789", MessageAttributes={"a": BYTES}))
    received = queue.receive()
    assert bodies(received) == list("0123456789")
    for member in ["MessageId", "MD5OfMessageAttributes"]:
        assert [it[member] for it in sent["Successful"]] == [it[member] for it in received]
    halves = ["x" * (MIB // 2)] * 2
    queue.send_message_batch(Entries=entries("MessageBody", halves))
    with fails(OLD + "BatchRequestTooLong", "cannot be longer than 1048576 bytes. You have sent 1048577 bytes."):
        queue.send_message_batch(Entries=entries("MessageBody", halves + ["x"]))
    assert queue.counts() == (2, 10, 0)


def test_an_entry_fails_alone(queue):
    queue.set(MaximumMessageSize="1024")
    sent = queue.send_message_batch(Entries=entries("MessageBody", ["\0", "a", "x" * 1025, "b"]))
    assert outcomes(sent) == ["InvalidMessageContents", None, INVALID, None]
    a, b = (message["ReceiptHandle"] for message in queue.receive())
    deleted = queue.delete_message_batch(Entries=entries("ReceiptHandle", ["x", a]))
    assert outcomes(deleted) == ["ReceiptHandleIsInvalid", None]
    changed = queue.change_message_visibility_batch(Entries=entries("ReceiptHandle", ["x", a, b], VisibilityTimeout=0))
    assert outcomes(changed) == ["ReceiptHandleIsInvalid", INVALID, None]
    assert bodies(queue.receive()) == ["b"]


def test_native_clients_share_queues_and_headers(cluster, sqs, tmp_path):
    name = "shop/orders: 100%"
    (tmp_path / "body").write_bytes(b"\x00\xff")
    cluster.posthaste("send", name, f"--file={tmp_path}/body", "--from=till", "--header=color=red", "--header=a b=c")
    queue = Queue(sqs, sqs.get_queue_url(QueueName=name)["QueueUrl"])
    [message] = queue.receive()
    assert base64.b64decode(message["Body"]) == b"\x00\xff"
    assert message["MD5OfBody"] == hashlib.md5(message["Body"].encode()).hexdigest()
    assert message["MessageAttributes"] == {"color": string("red"), "posthaste.encoding": string("base64")}
    assert message["Attributes"]["SenderId"] == "till"
    queue.delete(message)
    sent = queue.send(MessageAttributes={"color": string("blue")})
    native = json.loads(cluster.posthaste("--json", "receive", name))
    assert (native["id"], native["body"], dict(native["headers"])) == (sent["MessageId"], "boots", {"color": "blue"})
