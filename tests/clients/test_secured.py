"""A secured cluster: TLS, signatures, rights, and the end of keys."""

import json
import re
import ssl
import urllib.error
import urllib.request

import pytest
from botocore.auth import SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError
from cluster import Cluster, Secured, connect, run, until
from support import Queue, bodies, fails
from topics import Topic, refused

MISMATCH = ("SignatureDoesNotMatch", "posthaste pass aws", 403)
DENY = {"Effect": "Deny", "Principal": {"AWS": "arn:aws:iam::000000000000:user/ann"}, "Action": "*"}


def policy(statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def deny_if(**conditions):
    return DENY | {"Condition": conditions}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Secured(tmp_path_factory.mktemp("secured")) as cluster:
        yield cluster


@pytest.fixture
def sqs(cluster):
    return cluster.connect(cluster.admin_keys)


def test_a_user_has_their_own_name_and_rights_on_every_node(cluster, queue):
    keys = cluster.keys("add", "shop", "--send", queue.name)
    assert queue.url.startswith("https://")
    for node in cluster.NODES:
        own = Queue(cluster.connect(keys, node), queue.name)
        for call in [own.receive, own.purge_queue, own.sqs.list_queues, Queue(own.sqs, "other").send]:
            with fails("AccessDenied", "`shop` may not", 403):
                call()
        own.send()
        assert queue.receive()[0]["Attributes"]["SenderId"] == "shop"
    until(lambda: any("`shop` may not" in cluster.log(node) for node in cluster.NODES))
    cluster.posthaste("user", "set", "shop", "--receive", queue.name)
    assert own.receive() == []
    with fails("AccessDenied", "`shop` may not send", 403):
        own.send()


def test_sns_checks_signatures_and_needs_rights_on_the_topic(cluster, queue):
    def user(*rights):
        keys = cluster.keys("add", f"user{len(rights)}", *rights)
        return Topic(cluster.connect(keys, 2, "sns"), topic.arn), cluster.connect(keys, 3, "sts")

    topic = Topic.create(cluster.connect(cluster.admin_keys, service="sns"))
    publisher, sts = user(f"--publish={topic.name}")
    subscriber, _ = user(f"--subscribe={topic.name}", f"--manage={queue.name}")
    assert sts.get_caller_identity()["Arn"] == "arn:aws:iam::000000000000:user/user1"
    subscription = subscriber.add(queue, RawMessageDelivery="true", FilterPolicy='{"a": [1]}', FilterPolicyScope="MessageBody")
    publisher.send('{"a": 1}')
    assert queue.receive()[0]["Attributes"]["SenderId"] == "user1"
    for call in [
        subscriber.send, subscriber.delete_topic, lambda: subscriber.add(Queue(None, "other")), publisher.sns.list_topics,
        lambda: publisher.add(queue), lambda: publisher.set("DisplayName", "mine"),
        lambda: publisher.sns.unsubscribe(SubscriptionArn=subscription),
    ]:
        with refused("may not", "AuthorizationError", 403):
            call()
    subscriber.sns.unsubscribe(SubscriptionArn=subscription)
    with refused("posthaste pass aws", "SignatureDoesNotMatch", 403):
        cluster.connect((cluster.admin_keys[0], "0" * 64), service="sns").list_topics()


def test_a_policy_may_deny_only_what_is_refused_anyway(cluster, sqs, queue):
    sns = cluster.connect(cluster.admin_keys, service="sns")
    topic, allow = Topic.create(sns), DENY | {"Effect": "Allow"}
    for statements in [[allow], *([allow, deny_if(Bool={"aws:SecureTransport": it})] for it in ["false", False, ["false"]])]:
        queue.set(Policy=policy(statements)), topic.set("Policy", policy(statements))
    for statements in [
        DENY, [allow, DENY], [DENY | {"Effect": "deny"}], [deny_if(Bool={"aws:SecureTransport": "true"})],
        [deny_if(Bool={"aws:SecureTransport": ["false", "true"]})], [deny_if(Bool={"aws:MultiFactorAuthPresent": "false"})],
    ]:
        with fails("InvalidAttributeValue", "A Deny statement is not enforced"):
            queue.set(Policy=policy(statements))
        with fails("InvalidAttributeValue", "A Deny statement is not enforced"):
            Queue.create(sqs, Policy=policy(statements))
        with refused("A Deny statement is not enforced"):
            topic.set("Policy", policy(statements))
        with refused("A Deny statement is not enforced"):
            Topic.create(sns, Policy=policy(statements))


def test_encryption_needs_disks_that_are_declared_as_encrypted(cluster, sqs, queue, tmp_path):
    wishes = [{"KmsMasterKeyId": "alias/shop"}, {"SqsManagedSseEnabled": "true"}]
    for wish in wishes:
        with fails("InvalidAttributeValue", "--encrypted-disks"):
            queue.set(**wish)
        with fails("InvalidAttributeValue", "--encrypted-disks"):
            Queue.create(sqs, **wish)
    with refused("--encrypted-disks"):
        Topic.create(cluster.connect(cluster.admin_keys, service="sns"), **wishes[0])
    assert queue.attributes()["SqsManagedSseEnabled"] == "false"
    Queue.create(sqs, SqsManagedSseEnabled="false", KmsMasterKeyId="", KmsDataKeyReusePeriodSeconds="300")

    with Secured(tmp_path, flags=lambda node: ["--encrypted-disks"]) as declared:
        sqs = declared.connect(declared.admin_keys)
        assert Queue.create(sqs).attributes()["SqsManagedSseEnabled"] == "true"
        for wish in wishes:
            assert Queue.create(sqs, **wish).attributes().items() >= wish.items()
        Topic.create(declared.connect(declared.admin_keys, service="sns"), **wishes[0])


def test_attributes_from_before_a_cluster_was_secured_stop_nothing(tmp_path):
    stored = {"Policy": policy([DENY]), "KmsMasterKeyId": "alias/shop"}
    with Cluster(tmp_path) as cluster:
        connect(cluster.url(1)).create_queue(QueueName="old", Attributes=stored)
        arn = Topic.create(connect(cluster.url(1), service="sns"), **stored).arn
        for node in cluster.NODES:
            cluster.kill(node)
        for node in cluster.NODES:
            run("posthasted", "secure", f"--data={tmp_path}/{node}", *[f"--secret-file={tmp_path}/1/secret"] * (node > 1))
            cluster.start(node)
        cluster.wait_until_ready()
        cluster.way_in = f"--pass={tmp_path}/1/admin.pass"
        (tmp_path / "authority.pem").write_text(cluster.posthaste("pass", "authority"))
        keys = [word.split("=")[1] for word in cluster.posthaste("pass", "aws").split()]
        sqs, sns = (connect(cluster.url(1, "https"), keys, verify=f"{tmp_path}/authority.pem", service=it) for it in ["sqs", "sns"])

        queue, topic = Queue(sqs, sqs.create_queue(QueueName="old", Attributes=stored)["QueueUrl"]), Topic(sns, arn)
        sns.create_topic(Name=topic.name, Attributes=stored)
        queue.set(VisibilityTimeout="5", **stored), topic.set("DisplayName", "Old")
        queue.set(Policy=policy([DENY, DENY | {"Effect": "Allow"}]))
        topic.add(queue, RawMessageDelivery="true"), topic.send()
        assert bodies(queue.receive()) == ["boots"]
        with fails("InvalidAttributeValue", "A Deny statement is not enforced"):
            queue.set(Policy=policy([DENY, DENY | {"Action": "sqs:PurgeQueue"}]))
        queue.set(Policy="", KmsMasterKeyId="")


def test_keys_end_with_their_token(cluster, queue):
    def sender(*command):
        return Queue(cluster.connect(cluster.keys(*command), 2), queue.name)

    first, second = sender("add", "till", "--send", "*"), sender("renew", "till")
    first.send("1"), second.send("2")
    third = sender("renew", "till", "--at-once")
    third.send("3")
    for ended in [first, second]:
        with fails(*MISMATCH):
            ended.send()
    cluster.posthaste("user", "remove", "till")
    sender("add", "till", "--send", "*").send("4")
    with fails(*MISMATCH):
        third.send()
    assert bodies(queue.receive()) == list("1234")


def test_wrong_keys_and_plain_http_are_refused(cluster):
    name, secret = cluster.admin_keys
    for keys in [(name, "0" * 64), ("posthaste-nobody", secret)]:
        with fails(*MISMATCH):
            cluster.connect(keys).list_queues()
    with fails("InvalidClientTokenId", "posthaste pass aws", 403):
        cluster.connect(("any", "any")).list_queues()
    with fails("AccessDenied", "https://", 403):
        connect(cluster.url(1), cluster.admin_keys).list_queues()
    until(lambda: "refused an HTTP request from 127.0.0.1:" in cluster.log(1))


def test_a_signature_covers_the_request_and_its_time(cluster, queue):
    def code(url, **options):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cluster.authority)
        try:
            return urllib.request.urlopen(urllib.request.Request(url, **options), context=context).status
        except urllib.error.HTTPError as error:
            return re.search(r"(<Code>|#)(\w+)", error.read().decode())[2]

    unsigned = f"{cluster.url(1, 'https')}/a%20b/{queue.name}?Action=SendMessage&MessageBody=red%20boots%2B~"
    request = AWSRequest("GET", unsigned)
    SigV4QueryAuth(Credentials(*cluster.admin_keys), "sqs", "us-east-1").add_auth(request)
    assert code(request.url) == 200
    assert code(unsigned) == "MissingAuthenticationToken"
    assert code(request.url.replace("boots", "shoes")) == "SignatureDoesNotMatch"
    assert code(request.url, method="GET", data=b"MessageBody=shoes") == "SignatureDoesNotMatch"
    assert code(request.url, headers={"X-Amz-Target": "AmazonSQS.PurgeQueue"}) == "InvalidSignatureException"
    for year in ["2001", "2999"]:
        assert code(re.sub(r"Date=\d{4}", f"Date={year}", request.url)) == "RequestExpired"
    assert bodies(queue.receive()) == ["red boots+~"]


def test_any_key_will_do_while_strangers_are_admitted(cluster, queue):
    stranger = Queue(connect(cluster.url(1)), queue.name)

    def is_admitted():
        try:
            return stranger.send()
        except ClientError:
            return False

    cluster.posthaste("security", "relax")
    until(is_admitted)
    cluster.posthaste("security", "require", "--anyway")
    until(lambda: not is_admitted())


def test_keys_end_with_the_clusters_secret(tmp_path):
    with Secured(tmp_path) as cluster:
        old = cluster.keys("add", "shop", "--observe")
        for count, step in enumerate(["begin", "switch", "end"], 1):
            assert "QueueUrls" not in cluster.connect(old).list_queues()
            for node in cluster.NODES:
                given = [f"--secret-file={tmp_path}/1/secret"] if node > 1 else []
                run("posthasted", "secure", f"--data={tmp_path}/{node}", f"--replace={step}", *given)
            until(lambda: all(cluster.log(it).count("secrets of this node have changed") == count for it in cluster.NODES))
            cluster.authority.write_text(cluster.posthaste("pass", "authority"))
        with fails(*MISMATCH):
            cluster.connect(old).list_queues()
        assert "QueueUrls" not in cluster.connect(cluster.keys("renew", "shop")).list_queues()
