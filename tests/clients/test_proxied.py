"""Requests as reverse proxies hand them on: the public URL, trusted proxies, and signatures."""

import http.client
import json
import re
import socket
import ssl
import urllib.parse

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from cluster import Cluster, Secured, until

PUBLIC = "http://mq.example.test:8080/mq"
CREATE = "Action=CreateQueue&QueueName=orders"
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
TLS_ENDED = {"X-Forwarded-Proto": "https"}


def started(kind, home, **settings):
    with pytest.MonkeyPatch.context() as patch:
        for name, value in settings.items():
            patch.setenv(f"POSTHASTE_{name.upper()}", value)
        return kind(home)


@pytest.fixture(scope="module")
def published(tmp_path_factory):
    with started(Cluster, tmp_path_factory.mktemp("published"), public_url=PUBLIC + "/") as cluster:
        yield cluster


@pytest.fixture(scope="module")
def trusting(tmp_path_factory):
    with started(Cluster, tmp_path_factory.mktemp("trusting"), trusted_proxies="10.0.0.0/8,127.0.0.2") as cluster:
        yield cluster


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    settings = {"trusted_proxies": "127.0.0.2", "public_url": "https://mq.example.test/mq"}
    with started(Secured, tmp_path_factory.mktemp("secured"), **settings) as cluster:
        yield cluster


def ask(cluster, path, body=None, headers=None, source="127.0.0.2"):
    """Status and text of the answer to a request from `source`, where the proxy is."""
    connection = http.client.HTTPConnection("127.0.0.1", cluster.ports[1], timeout=60, source_address=(source, 0))
    connection.request("GET" if body is None else "POST", path, body, FORM | (headers or {}))
    with connection.getresponse() as answer:
        text = answer.read().decode()
    connection.close()
    return answer.status, text


def queue_url(answer):
    assert answer[0] == 200, answer
    return re.search("<QueueUrl>(.*)/000000000000/orders<", answer[1])[1]


def signed(cluster, url, body=CREATE, headers=None, is_payload_signed=True):
    request = AWSRequest("POST", url, FORM | (headers or {}), body)
    request.context["payload_signing_enabled"] = is_payload_signed
    SigV4Auth(Credentials(*cluster.admin_keys), "sqs", "us-east-1").add_auth(request)
    return dict(request.headers) | TLS_ENDED


def test_the_public_url_begins_queue_urls_whether_or_not_the_proxy_strips_its_path(published):
    for path in ["/", "/mq", "/mq/"]:
        assert queue_url(ask(published, path, CREATE, {"Host": "upstream"})) == PUBLIC
    for path in ["/queues/orders", "/mq/queues/orders"]:
        assert json.loads(ask(published, path)[1])["queue"] == "orders"
    assert ask(published, "/mqtt/queues/orders")[0] == 404
    assert json.loads(ask(published, "/mq/openapi.json")[1])["servers"] == [{"url": "/mq"}]


def test_the_console_lives_below_the_public_urls_path_and_nodes_tell_that_url(published):
    for page in [PUBLIC, PUBLIC + "/", PUBLIC + "/console"]:
        links = re.findall(r'(?:href|src)="(.*?)"', ask(published, urllib.parse.urlsplit(page).path)[1])
        urls = {urllib.parse.urljoin(page, link) for link in links}
        assert PUBLIC + "/console/main.js" in urls and all(url.startswith(PUBLIC + "/") for url in urls)

    def consoles():
        return [node["console"] for node in json.loads(ask(published, "/mq/console/state")[1])["nodes"]]

    until(lambda: consoles() == [PUBLIC] * 3)


def test_the_public_url_tells_which_hosts_and_origins_are_the_nodes_own(published):
    origin = {"Origin": "http://mq.example.test:8080"}
    for headers in [origin | {"Host": "mq.example.test:8080"}, origin | {"Host": "upstream"}]:
        assert ask(published, "/mq/queues/own/messages", "boots", headers)[0] == 200
    for headers in [{"Host": "site.test", "Origin": "http://site.test"}, {"Origin": "https://mq.example.test:8080"}]:
        assert ask(published, "/mq/queues/own/messages", "boots", headers)[0] == 403
    assert "--public-url" in ask(published, "/", None, {"Host": "site.test"})[1]


def test_only_trusted_proxies_decide_the_host_of_queue_urls(trusting):
    customary = {"X-Forwarded-Host": "mq.test", "X-Forwarded-Port": "8443"} | TLS_ENDED
    standard = {"Forwarded": 'for=192.0.2.7;proto=https;host="mq.test:8443", for=10.1.1.1;proto=http;host=inner'}
    for headers in [customary, standard]:
        assert queue_url(ask(trusting, "/", CREATE, headers | {"Host": "upstream"})) == "https://mq.test:8443"
        assert queue_url(ask(trusting, "/", CREATE, headers, "127.0.0.1")).endswith(f"//127.0.0.1:{trusting.ports[1]}")
    assert ask(trusting, "/", None, {"X-Forwarded-Host": "site.test"})[0] == 403


def test_tls_may_end_at_a_trusted_proxy_and_the_audit_log_names_its_caller(secured):
    assert ask(secured, "/queues", None, TLS_ENDED | {"X-Forwarded-For": "198.51.100.1, 192.0.2.7"})[0] == 401
    until(lambda: "refused an HTTP request from 192.0.2.7 through 127.0.0.2:" in secured.log(1))
    token = {"Authorization": f"Bearer {secured.posthaste('pass', 'token').strip()}"}
    assert ask(secured, "/queues", None, token | TLS_ENDED)[0] == 200
    assert ask(secured, "/queues", None, token | {"Forwarded": "proto=https"})[0] == 200
    for headers in [{}, {"X-Forwarded-Proto": "http", "Forwarded": "proto=https"}]:
        assert ask(secured, "/queues", None, token | headers)[0] == 403
    status, text = ask(secured, "/queues", None, token | TLS_ENDED, "127.0.0.1")
    assert status == 403 and "--trusted-proxies" in text
    assert len(json.loads(secured.posthaste("top", "--json"))["nodes"]) == 3


def test_the_certificate_has_the_public_urls_host(secured):
    context = ssl.create_default_context(cafile=secured.authority)
    with (
        socket.create_connection(("127.0.0.1", secured.ports[1])) as plain,
        context.wrap_socket(plain, server_hostname="mq.example.test") as encrypted,
    ):
        assert ("DNS", "mq.example.test") in encrypted.getpeercert()["subjectAltName"]


def test_a_signature_for_the_public_url_outlasts_a_proxy_that_changes_host_and_path(secured):
    for url in ["https://mq.example.test/mq", "https://mq.example.test/mq/"]:
        for path in ["/", "/mq/"]:
            answer = ask(secured, path, CREATE, signed(secured, url) | {"Host": "upstream"})
            assert queue_url(answer) == "https://mq.example.test/mq"


def test_a_wrong_signature_shows_the_canonical_request(secured):
    status, text = ask(secured, "/", CREATE, signed(secured, "https://other.test/") | {"Host": "upstream"})
    assert status == 403 and "<Code>SignatureDoesNotMatch<" in text
    assert "should have been\n'POST\n/\n\ncontent-type:application/x-www-form-urlencoded\nhost:upstream\n" in text
    assert "The String-to-Sign should have been\n'AWS4-HMAC-SHA256\n" in text


def test_a_signature_may_leave_out_the_payload_and_have_its_time_in_date(secured):
    url = "https://mq.example.test/mq/"
    unsigned, dated = signed(secured, url, is_payload_signed=False), signed(secured, url, headers={"Date": "now"})
    assert unsigned["X-Amz-Content-SHA256"] == "UNSIGNED-PAYLOAD" and "X-Amz-Date" not in dated
    for headers in [unsigned, dated]:
        assert ask(secured, "/", CREATE, headers)[0] == 200
    claimed = signed(secured, url) | {"X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD"}
    assert "SignatureDoesNotMatch" in ask(secured, "/", CREATE + "2", claimed)[1]
    assert "RequestExpired" in ask(secured, "/", CREATE, dated | {"Date": "Mon, 01 Jan 2001 00:00:00 GMT"})[1]


def test_the_audit_log_has_every_administrative_request_with_its_user_and_caller(secured):
    sqs = secured.connect(secured.admin_keys)
    headers = TLS_ENDED | {"Authorization": f"Bearer {secured.posthaste('pass', 'token').strip()}", "X-Forwarded-For": "192.0.2.7"}
    for number in range(50):
        url = sqs.create_queue(QueueName=f"audited-{number}")["QueueUrl"]
        sqs.send_message(QueueUrl=url, MessageBody="boots")
        assert ask(secured, f"/queues/audited-{number}/purge", "{}", headers)[0] == 200
        sqs.delete_queue(QueueUrl=url)

    def numbers(pattern, *nodes):
        return {int(it) for node in nodes for it in re.findall(pattern, secured.log(node))}

    until(lambda: numbers(r"admin requested DeleteQueue .*/audited-(\d+) from 127.0.0.1:\d+: 200", 1) == set(range(50)))
    assert len(numbers(r"admin requested POST /queues/audited-(\d+)/purge from 192.0.2.7 through", 1)) == 50
    until(lambda: len(numbers(r'admin deletes "audited-(\d+)"', *secured.NODES)) == 50)
    assert "SendMessage" not in secured.log(1)
