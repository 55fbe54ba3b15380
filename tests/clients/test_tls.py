"""Clients that are strict about certificates, or know only some of TLS."""

import http.client
import shutil
import socket
import ssl
import subprocess

import pytest
from cluster import Secured, run, until
from manual import block, variables_of_a_client

NAME = "queues.example"
VERSIONS = [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3]


def start(home):
    cluster = Secured(home, flags=lambda _: [f"--public-url=https://{NAME}"])
    cluster.wait_until_ready()
    return cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with start(tmp_path_factory.mktemp("tls")) as cluster:
        yield cluster


def strict(authorities, version=ssl.TLSVersion.TLSv1_3):
    """Verifies as Python does from 3.13 on, and knows one version and one curve."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=authorities)
    context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    context.hostname_checks_common_name = False
    context.minimum_version = context.maximum_version = version
    context.set_ecdh_curve("prime256v1")
    return context


def visit(port, context, name=NAME, session=None):
    """Makes one request. Returns the session, and whether it was resumed."""
    with (
        socket.create_connection(("127.0.0.1", port), 30) as plain,
        context.wrap_socket(plain, server_hostname=name, session=session) as wire,
    ):
        wire.sendall(f"GET /healthz HTTP/1.1\r\nHost: {name}\r\n\r\n".encode())
        with http.client.HTTPResponse(wire) as response:
            response.begin()
            assert response.status == 200
        return wire.session, wire.session_reused


@pytest.mark.parametrize("version", VERSIONS, ids=lambda it: it.name)
def test_a_strict_client_verifies_each_name_of_a_node_and_no_other(cluster, version):
    context = strict(cluster.authority.read_text(), version)
    for name in [NAME, "localhost", "127.0.0.1"]:
        visit(cluster.ports[1], context, name)
    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        visit(cluster.ports[1], context, "other.example")


@pytest.mark.parametrize("version", VERSIONS, ids=lambda it: it.name)
def test_a_session_is_resumed(cluster, version):
    context = strict(cluster.authority.read_text(), version)
    session, _ = visit(cluster.ports[1], context)
    assert visit(cluster.ports[1], context, session=session)[1]


@pytest.mark.parametrize("version", ["-tls1_2", "-tls1_3"])
def test_a_client_without_ed25519_verifies_a_node(cluster, version):
    only = [version, "-groups", "P-256", "-sigalgs", "ECDSA+SHA256"]
    verify = ["-CAfile", cluster.authority, "-x509_strict", "-verify_return_error", "-verify_hostname", NAME]
    command = ["openssl", "s_client", "-connect", f"127.0.0.1:{cluster.ports[1]}", "-servername", NAME, *only, *verify]
    shown = subprocess.check_output(command, stdin=subprocess.DEVNULL, timeout=30)
    # OpenSSL verifies an authority's signature of any kind, whatever it has offered.
    certificate = subprocess.check_output(["openssl", "x509", "-noout", "-text"], input=shown)
    assert b"ecdsa-with-SHA256" in certificate and b"ED25519" not in certificate


def test_the_bundle_from_the_first_step_of_a_replacement_serves_through_all(tmp_path):
    with start(tmp_path) as cluster:
        old, bundle = strict(cluster.authority.read_text()), None
        for count, step in enumerate(["begin", "switch", "end"], 1):
            for node in cluster.NODES:
                given = [f"--secret-file={tmp_path}/1/secret"] if node > 1 else []
                run("posthasted", "secure", f"--data={tmp_path}/{node}", f"--replace={step}", *given)
                until(lambda node=node, count=count: cluster.log(node).count("secrets of this node have changed") == count)
                bundle = bundle or strict(cluster.posthaste("pass", "authority"))
                for port in cluster.ports.values():
                    visit(port, bundle)
                    if step == "begin":
                        visit(port, old)
        with pytest.raises(ssl.SSLCertVerificationError):
            visit(cluster.ports[1], old)


def test_the_sdk_for_javascript_reaches_a_secured_node(cluster, tmp_path):
    cluster.posthaste("user", "add", "shop", "--send=orders", f"--out={tmp_path}/shop.pass")
    sqs = cluster.connect(cluster.admin_keys)
    url = sqs.create_queue(QueueName="orders")["QueueUrl"]
    code = block("sqs.md", "Celery and JavaScript in a secured cluster", "js")
    code = code.replace("https://queues.example:9324", cluster.url(1, "https"))
    assert NAME not in code
    variables = variables_of_a_client(tmp_path)
    # On the PATH of the manual, our own `node` may hide Node.js.
    command = [shutil.which("node"), "--input-type=module", "--eval", code]
    # An import looks for packages beside its module.
    subprocess.run(command, check=True, timeout=120, env=variables, cwd=f"{variables['NODE_PATH']}/..")
    assert sqs.receive_message(QueueUrl=url)["Messages"][0]["Body"] == "one pair of boots"
