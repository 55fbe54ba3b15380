"""Shorthands for the tests of SNS."""

import contextlib
import functools
import json
import uuid

import pytest
from botocore.exceptions import ClientError
from support import Queue

ACCOUNT = "000000000000"


@contextlib.contextmanager
def refused(text, code="InvalidParameter", status=400):
    with pytest.raises(ClientError) as caught:
        yield
    error, metadata = caught.value.response["Error"], caught.value.response["ResponseMetadata"]
    assert (error["Code"], error["Type"], metadata["HTTPStatusCode"]) == (code, "Sender", status)
    assert text in error["Message"]


def envelopes(queue):
    return [json.loads(message["Body"]) for message in queue.receive()]


class Topic:
    """A client whose calls all get this TopicArn."""

    def __init__(self, sns, arn):
        self.sns, self.arn, self.name = sns, arn, arn.rsplit(":", 1)[-1]

    @classmethod
    def create(cls, sns, **attributes):
        name = uuid.uuid4().hex + (".fifo" if "FifoTopic" in attributes else "")
        return cls(sns, sns.create_topic(Name=name, Attributes=attributes)["TopicArn"])

    def __getattr__(self, action):
        return functools.partial(getattr(self.sns, action), TopicArn=self.arn)

    def send(self, message="boots", **options):
        return self.publish(Message=message, **options)

    def add(self, queue, **attributes):
        """Subscribes a queue, and returns the subscription's ARN."""
        return self.subscribe(Protocol="sqs", Endpoint=queue.arn, Attributes=attributes)["SubscriptionArn"]

    def raw_queue(self, sqs, **attributes):
        """A new queue that subscribes with raw delivery."""
        queue = Queue.create(sqs)
        self.add(queue, RawMessageDelivery="true", **attributes)
        return queue

    def set(self, name, value):
        self.set_topic_attributes(AttributeName=name, AttributeValue=value)

    def attributes(self):
        return self.get_topic_attributes()["Attributes"]
