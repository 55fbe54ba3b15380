"""The bytes of both protocols, and requests that no SDK sends."""

import http.client
import json
import re
import socket

import pytest
from cluster import until
from support import Queue, bodies, entries

XML = '<?xml version="1.0"?><{0}Response xmlns="http://queue.amazonaws.com/doc/2012-11-05/">{1}</{0}Response>'
METADATA = "<ResponseMetadata><RequestId>ID</RequestId></ResponseMetadata>"


def target(action):
    return {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"AmazonSQS.{action}"}


@pytest.fixture
def connection(cluster):
    connection = http.client.HTTPConnection("127.0.0.1", cluster.ports[1], timeout=60)
    yield connection
    connection.close()


@pytest.fixture
def ask(connection):
    def ask(body, headers=None, path="/"):
        headers = {"Content-Type": "application/x-www-form-urlencoded"} | (headers or {})
        connection.request("GET" if body is None else "POST", path, body, headers)
        answer = connection.getresponse()
        answer.text = answer.read().decode().replace(answer.headers.get("x-amzn-RequestId", "ID"), "ID")
        return answer

    return ask


def test_json_takes_numbers_as_strings_and_ignores_what_it_does_not_know(ask, queue):
    body = json.dumps({"QueueUrl": queue.name, "MaxNumberOfMessages": "2", "WaitTimeSeconds": None, "New": [{"a": 1.5}]})
    for action in ["ReceiveMessage", "PurgeQueue"]:
        answer = ask(body, target(action) | {"Accept": "text/xml"}, "/queues/any/path")
        assert (answer.status, answer.headers["Content-Type"], answer.text) == (200, "application/x-amz-json-1.0", "{}")
        assert not answer.will_close


def test_an_error_has_its_new_name_and_its_old_code(ask):
    answer = ask('{"QueueName":"none"}', target("GetQueueUrl"))
    assert answer.headers["x-amzn-query-error"] == "AWS.SimpleQueueService.NonExistentQueue;Sender"
    assert json.loads(answer.text)["__type"] == "com.amazonaws.sqs#QueueDoesNotExist"
    text = "The action Fly is not valid for this endpoint."
    expected = {"__type": "com.amazon.coral.service#UnknownOperationException", "message": text}
    assert json.loads(ask("{}", target("Fly")).text) == expected
    answer = ask("Action=Fly")
    error = f"<Error><Type>Sender</Type><Code>InvalidAction</Code><Message>{text}</Message><Detail/></Error>"
    assert (answer.status, answer.text) == (400, XML.format("Error", error + "<RequestId>ID</RequestId>"))


def test_a_query_may_be_a_get_on_the_queues_own_url(ask, queue):
    path = f"/000000000000/{queue.name}?Version=2012-11-05&Action="
    ask(None, path=path + "SendMessage&MessageBody=a+%0D%3C")
    answer = ask(None, path=path + "ReceiveMessage&MessageSystemAttributeName.1=ApproximateReceiveCount")
    count = "<Attribute><Name>ApproximateReceiveCount</Name><Value>1</Value></Attribute>"
    assert f"<Body>a &#13;&lt;</Body>{count}</Message>" in answer.text
    assert answer.headers["Content-Type"] == "text/xml"
    assert ask(None, path=path + "PurgeQueue").text == XML.format("PurgeQueue", METADATA)
    result = f"<GetQueueUrlResult><QueueUrl>http://localhost:1/000000000000/{queue.name}</QueueUrl></GetQueueUrlResult>"
    answer = ask(f"Action=GetQueueUrl&QueueName={queue.name}", {"Host": "localhost:1"})
    assert answer.text == XML.format("GetQueueUrl", result + METADATA)


def test_move_tasks_speak_the_query_protocol(ask, sqs, queue):
    for _ in range(6):
        queue.send_message_batch(Entries=entries("MessageBody", "0123456789"))
    task = f"SourceArn={queue.arn}&DestinationArn={Queue.create(sqs).arn}&MaxNumberOfMessagesPerSecond=1"
    [handle] = re.findall("<TaskHandle>(.*?)<", ask(f"Action=StartMessageMoveTask&{task}").text)
    listed = ask(f"Action=ListMessageMoveTasks&SourceArn={queue.arn}").text
    assert f"Result><ListMessageMoveTasksResultEntry><TaskHandle>{handle}</TaskHandle><Status>RUNNING<" in listed
    cancelled = ask(f"Action=CancelMessageMoveTask&TaskHandle={handle}").text
    assert re.search(r"<CancelMessageMoveTaskResult><ApproximateNumberOfMessagesMoved>\d+<", cancelled)


def test_unreadable_and_oversized_requests_are_refused(ask, queue):
    for body in ["{", "1", "{} x", b"\xff", '{"QueueUrl":[]}', "[" * 10_000]:
        assert ask(body, target("SendMessage")).headers["x-amzn-query-error"] == "MalformedInput;Sender"
    assert ask(f"Action=SendMessage&QueueUrl={queue.name}&MessageBody=%FF").status == 400
    assert "must contain the parameter QueueUrl." in ask("Action=PurgeQueue").text
    assert ask("{}".ljust(8 << 20), target("ListQueues")).status == 200
    assert ask("", target("ListQueues") | {"Content-Length": str((8 << 20) + 1)}).status == 413


def test_a_form_below_queues_is_no_action(ask, queue):
    ask(f"Action=DeleteQueue&QueueUrl={queue.name}", path="/queues/other/messages")
    assert queue.counts() == (0, 0, 0)


def test_a_browser_changes_nothing_for_another_site(ask, cluster, queue):
    send = f"Action=SendMessage&QueueUrl={queue.name}&MessageBody=x"
    signed = {"Authorization": "AWS4-HMAC-SHA256 Credential=any"}
    rebound = {"Host": "site.test", "Origin": "http://site.test"}
    others = [{"Origin": "http://site.test"}, {"Origin": "null"}, {"Sec-Fetch-Site": "same-site"}]
    for headers in [*others, rebound, rebound | signed]:
        for path in ["/", f"/queues/{queue.name}/messages"]:
            assert ask(send, headers, path).status == 403
    links = [{"Sec-Fetch-Site": site, "Sec-Fetch-Dest": "document"} for site in ["cross-site", "none"]]
    for headers in [*links, {"User-Agent": "Mozilla/5.0"}, {"Referer": "http://site.test/"}, signed | {"Host": "site.test"}]:
        assert ask(None, headers, f"/?{send}").status == 403
    assert queue.counts() == (0, 0, 0)
    for headers in [{"Origin": cluster.url(1)}, signed | {"Host": "alias.test"}, {"Host": "[::1]:1"}]:
        assert ask(send, headers).status == 200


def test_an_invocation_is_told_apart_by_access_key_and_body(ask, queue):
    for key, body in ["ax", "ax", "bx", "ay"]:
        headers = {"amz-sdk-invocation-id": "1", "Authorization": f"AWS4-HMAC-SHA256 Credential={key}/"}
        ask(f"Action=SendMessage&QueueUrl={queue.name}&MessageBody={body}", headers)
    for _ in range(2):
        ask(f"Action=SendMessage&QueueUrl={queue.name}&MessageBody=z")
    assert bodies(queue.receive()) == list("xxyzz")


def test_a_poll_that_has_hung_up_gets_no_lease(connection, queue):
    connection.request("GET", f"/{queue.name}?Action=ReceiveMessage&WaitTimeSeconds=20")
    assert queue.receive() == []
    connection.sock.shutdown(socket.SHUT_WR)
    assert connection.sock.recv(1) == b""
    queue.send()
    assert queue.receive(WaitTimeSeconds=20)[0]["Attributes"]["ApproximateReceiveCount"] == "1"


def test_an_answer_that_cannot_be_written_gives_its_messages_back(connection, queue):
    # Escaped, they are more than the kernel buffers.
    for _ in range(6):
        queue.send("&" * (1 << 20))
    connection.request("GET", f"/{queue.name}?Action=ReceiveMessage&MaxNumberOfMessages=10&VisibilityTimeout=900")
    assert connection.sock.recv(1) == b"H" and queue.counts()[1] > 0
    connection.close()
    until(lambda: queue.counts() == (6, 0, 0))
