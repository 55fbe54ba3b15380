"""Shorthands for the tests."""

import contextlib
import functools
import json
import os
import uuid

import pytest
from botocore.exceptions import ClientError

PROTOCOL = os.environ.get("SQS_PROTOCOL", "json")
OLD = "AWS.SimpleQueueService."
NO_QUEUE = OLD + "NonExistentQueue"
INVALID = "InvalidParameterValue"
# The JSON names that do not follow from the codes.
NAMES = {
    NO_QUEUE: "QueueDoesNotExist",
    "QueueAlreadyExists": "QueueNameExists",
    INVALID: "InvalidParameterValueException",
    "MissingParameter": "MissingRequiredParameterException",
    "AccessDenied": "AccessDeniedException",
    "SignatureDoesNotMatch": "InvalidSignatureException",
    "InvalidClientTokenId": "UnrecognizedClientException",
}


@contextlib.contextmanager
def fails(code, text="", status=400):
    with pytest.raises(ClientError) as caught:
        yield
    error, metadata = caught.value.response["Error"], caught.value.response["ResponseMetadata"]
    assert (error["Code"], error["Type"], metadata["HTTPStatusCode"]) == (code, "Sender", status)
    assert text in error["Message"]
    if PROTOCOL == "json":
        assert error["QueryErrorCode"] == NAMES.get(code, code.removeprefix(OLD))


def entries(member, values, **common):
    return [{"Id": f"e{at}", member: value, **common} for at, value in enumerate(values)]


def bodies(messages):
    return [message["Body"] for message in messages]


def outcomes(answer):
    """For each entry of a batch its error code, or None."""
    assert all(it["SenderFault"] is True and it["Message"] for it in answer.get("Failed", []))
    both = answer.get("Successful", []) + answer.get("Failed", [])
    return [it.get("Code") for it in sorted(both, key=lambda it: it["Id"])]


def string(value, kind="String"):
    return {"DataType": kind, "StringValue": value}


class Queue:
    """A client whose calls all get this QueueUrl."""

    def __init__(self, sqs, url):
        self.sqs, self.url, self.name = sqs, url, url.rsplit("/", 1)[-1]
        self.arn = f"arn:aws:sqs:us-east-1:000000000000:{self.name}"

    @classmethod
    def create(cls, sqs, **attributes):
        name = uuid.uuid4().hex + (".fifo" if "FifoQueue" in attributes else "")
        return cls(sqs, sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"])

    def __getattr__(self, action):
        return functools.partial(getattr(self.sqs, action), QueueUrl=self.url)

    def send(self, body="boots", **options):
        return self.send_message(MessageBody=body, **options)

    def receive(self, count=10, **options):
        everything = {"AttributeNames": ["All"], "MessageAttributeNames": ["All"]}
        return self.receive_message(MaxNumberOfMessages=count, **(everything | options)).get("Messages", [])

    def delete(self, message):
        return self.delete_message(ReceiptHandle=message["ReceiptHandle"])

    def hide(self, message, seconds):
        self.change_message_visibility(ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=seconds)

    def set(self, **attributes):
        self.set_queue_attributes(Attributes=attributes)

    def attributes(self):
        return self.get_queue_attributes(AttributeNames=["All"])["Attributes"]

    def counts(self):
        """The available, the held and the delayed messages."""
        attributes = self.attributes()
        return tuple(int(attributes[f"ApproximateNumberOfMessages{it}"]) for it in ("", "NotVisible", "Delayed"))

    def as_target(self, count=1):
        return json.dumps({"deadLetterTargetArn": self.arn, "maxReceiveCount": count})
