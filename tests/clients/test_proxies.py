"""What docs/guide/load-balancer.md promises besides restarts, for a proxy that has a name of its own."""

import contextlib
import http.client
import json
import re
import socket
import ssl
import time

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from cluster import until
from manual import ROOT
from proxies import SET_UPS, behind, configuration

NAME = "queues.example"


class Client:
    """Calls the proxy by its name, which resolves nowhere."""

    def __init__(self, proxy):
        self.proxy, self.keys, self.headers = proxy, ("any", "any"), {}
        if proxy.certificate:
            self.keys = proxy.cluster.admin_keys
            self.headers = {"Authorization": f"Bearer {proxy.cluster.posthaste('pass', 'token').strip()}"}

    def begin(self, method, path, body=None, headers=None):
        connection = http.client.HTTPConnection(NAME, self.proxy.port)
        connection.auto_open = False
        connection.sock = socket.create_connection(("127.0.0.1", self.proxy.port), 40)
        if self.proxy.certificate:
            context = ssl.create_default_context(cafile=self.proxy.certificate)
            connection.sock = context.wrap_socket(connection.sock, server_hostname=NAME)
        connection.request(method, path, body, self.headers | (headers or {}))
        return connection

    def call(self, *request, **options):
        with contextlib.closing(self.begin(*request, **options)) as connection:
            response = connection.getresponse()
            body = response.read()
            assert response.status < 300, body
            return body

    def sqs(self, action, **parameters):
        headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
        request = AWSRequest("POST", f"{self.proxy.url}/", headers, json.dumps(parameters).encode())
        SigV4Auth(Credentials(*self.keys), "sqs", "us-east-1").add_auth(request)
        return json.loads(self.call("POST", "/", request.data, dict(request.headers)))


@pytest.fixture(scope="module", params=SET_UPS, ids="-".join)
def client(request, tmp_path_factory):
    with behind(*request.param, tmp_path_factory.mktemp("proxy"), NAME) as proxy:
        yield Client(proxy)


@pytest.mark.parametrize(("program", "kind"), SET_UPS)
def test_the_timeouts_outlast_the_longest_poll(program, kind):
    api = (ROOT / "node/gateway/src/rest/openapi.json").read_text()
    (longest_poll,) = re.findall(r"wait for the first message, at most (\d+)s", api)
    timeouts = re.findall(r"(?:timeout client|timeout server|proxy_read_timeout) (\d+)s", configuration(program, kind))
    assert timeouts and min(map(int, timeouts)) > int(longest_poll)


def test_queue_urls_name_the_proxy_and_a_body_of_megabytes_passes(client):
    url = client.sqs("CreateQueue", QueueName="large")["QueueUrl"]
    assert url == f"{client.proxy.url}/000000000000/large"
    # JSON writes each of these in six bytes.
    body = "é" * (1 << 19)
    client.sqs("SendMessage", QueueUrl=url, MessageBody=body)
    assert client.sqs("ReceiveMessage", QueueUrl=url)["Messages"][0]["Body"] == body


def test_the_console_and_its_calls_are_served(client):
    assert b"<html" in client.call("GET", "/")
    browser = {"Origin": client.proxy.url, "User-Agent": "Mozilla/5.0"}
    client.call("POST", "/queues/console/messages", b"boots", browser)
    assert json.loads(client.call("GET", "/console/state", headers=browser))


def test_a_poll_whose_client_has_hung_up_takes_no_message(client):
    client.call("PUT", "/queues/polled", b"{}", {"Content-Type": "application/json"})
    ended = len(client.proxy.statuses())
    polls = [client.begin("POST", "/queues/polled/receive?wait=20s") for _ in range(3)]
    # Nothing tells when a poll has reached its node. One that has not yet makes the test weaker, and does not fail it.
    time.sleep(0.5)
    for poll in polls:
        poll.close()
    until(lambda: len(client.proxy.statuses()) >= ended + 3, 15)
    client.call("POST", "/queues/polled/messages", b"boots")
    assert len(json.loads(client.call("POST", "/queues/polled/receive?wait=10s"))["messages"]) == 1
