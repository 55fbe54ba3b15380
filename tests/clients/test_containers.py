"""The image and compose.yaml do what docs/guide/containers.md says."""

import dataclasses
import os
import re
import ssl
import subprocess
import tomllib
import urllib.error
import urllib.request

import boto3
import pytest
import yaml
from botocore.config import Config
from cluster import PROGRAMS, probe, run, until
from containers import PACKAGE, image, stop, with_engine
from manual import ROOT, block
from support import Queue, bodies

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="containers need root, for their namespaces and users")
open_and_secured = pytest.mark.parametrize("is_secured", [False, True], ids=["open", "secured"])

TAG = "posthaste:" + tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
ADMINISTRATOR = ["posthaste", "--pass", "/var/lib/posthaste/admin.pass"]
INSECURE = {"POSTHASTE_INSECURE": "true"}


def use(url, administered=None):
    """Opens the console, and returns the queue `orders`. In a secured cluster, keys come from that container."""
    keys, authority = ("any", "any"), None
    if administered:
        keys = [word.split("=")[1] for word in administered.run(*ADMINISTRATOR, "pass", "aws").split()]
        authority = administered.log.with_suffix(".pem")
        authority.write_text(administered.run(*ADMINISTRATOR, "pass", "authority"))
    context = ssl.create_default_context(cafile=authority) if authority else None
    with urllib.request.urlopen(f"{url}/", timeout=30, context=context) as page:
        assert b"<html" in page.read()
    sqs = boto3.client(
        "sqs", endpoint_url=url, aws_access_key_id=keys[0], aws_secret_access_key=keys[1],
        verify=authority and str(authority), config=Config(retries={"total_max_attempts": 1}),
    )
    queue = Queue(sqs, sqs.create_queue(QueueName="orders")["QueueUrl"])
    assert queue.url == f"{url}/000000000000/orders"
    return queue


def docker_run(engine, name, variables=None, **changes):
    spec = image()
    container = engine.create(name, dataclasses.replace(spec, variables=spec.variables | (variables or {}), **changes))
    container.own_volume()
    engine.resolve(name, container.address)
    return container


def publish(engine, container, ports):
    *_, outside, inside = ports.split(":")
    engine.forward(("127.0.0.1", int(outside)), lambda: [(container.address, int(inside))])


def listeners(container, host):
    """The ports on which the container listens at this address."""
    table = subprocess.check_output(["ip", "netns", "exec", container.name, "ss", "-Hltn"], text=True)
    return set(re.findall(rf"{re.escape(host)}:(\d+)", table))


@with_engine
def test_the_image_alone_is_one_node_that_keeps_its_messages_through_a_restart(engine):
    command = block("containers.md", "One node for a test suite", "sh").splitlines()[0]
    ports, name, value = re.fullmatch(r"docker run -p (\S+) -e (\w+)=(\S+) posthaste", command).groups()
    node = docker_run(engine, "alone", {name: value})
    publish(engine, node, ports)
    for sent in [["boots"], ["boots", "hats"]]:
        node.start()
        until(lambda: node.is_ready(9324))
        queue = use("http://localhost:9324")
        queue.send(sent[-1])
        assert bodies(queue.receive(VisibilityTimeout=0)) == sent
        assert "orders" in node.run("posthaste", "list")
        assert listeners(node, "0.0.0.0") == {"7401", "9324"}
        stop(node)


@with_engine
def test_the_image_needs_a_secret_or_consent_to_be_open(engine):
    node = docker_run(engine, "closed")
    node.start()
    assert node.process.wait(30) == 1 and "POSTHASTE_INSECURE=true" in node.log.read_text()


@with_engine
def test_the_image_with_the_argument_single_serves_native_clients_too(engine):
    node = docker_run(engine, "alone", INSECURE, arguments=["single"])
    publish(engine, node, "7400:7400")
    node.start()
    until(lambda: node.is_ready(9324))
    run("posthaste", "--nodes=127.0.0.1:7400", "send", "orders", "boots")


@with_engine
def test_one_command_without_docker_serves_the_same_address(engine):
    program, *arguments = block("containers.md", "One node for a test suite", "sh").splitlines()[1].split()
    variables = os.environ | {"TMPDIR": str(engine.home)}
    node = engine.enter_context(subprocess.Popen([f"{PROGRAMS}/{program}", *arguments], env=variables))
    engine.callback(node.kill)
    until(lambda: probe("127.0.0.1", 9324) == 200)
    use("http://127.0.0.1:9324").send()
    assert "boots" in run("posthaste", "receive", "orders")


@with_engine
def test_the_image_with_the_variables_of_founders_runs_a_member_and_opens_no_other_port(engine):
    variables = {"POSTHASTE_CLUSTER": "trial", "POSTHASTE_MEMBERS": "1=node1:7400,2=node2:7400,3=node3:7400"}
    nodes = [docker_run(engine, f"node{number}", variables | INSECURE) for number in (1, 2, 3)]
    for node in nodes:
        node.start()
    until(lambda: all(node.is_ready(7401) for node in nodes))
    nodes[0].run("posthaste", "--nodes", "node2:7400", "send", "orders", "boots")
    assert listeners(nodes[0], "0.0.0.0") == {"7400", "7401"}

    # A node that has its directory needs no member list.
    stop(nodes[0])
    nodes[0].spec = dataclasses.replace(image(), variables=image().variables | INSECURE)
    nodes[0].start()
    until(lambda: nodes[0].is_ready(7401))
    assert listeners(nodes[0], "0.0.0.0") == {"7400", "7401"}


@with_engine
def test_the_image_makes_no_cluster_of_a_member_whose_volume_is_missing(engine):
    signs = {"POSTHASTE_ADDRESS": "node4:7400", "POSTHASTE_HTTP": "0.0.0.0:9324", "POSTHASTE_SECRET": run("posthasted", "secret")}
    for number, (name, value) in enumerate(signs.items()):
        node = docker_run(engine, f"lost{number}", {name: value} | INSECURE)
        node.start()
        assert node.process.wait(30) == 1 and not (node.volume / "identity").exists()


@open_and_secured
@with_engine
def test_compose_serves_sqs_and_the_console_on_each_published_port(engine, is_secured):
    secret = run("posthasted", "secret").strip() if is_secured else ""
    text = (PACKAGE / "compose.yaml").read_text().replace("${POSTHASTE_SECRET:+s}", "s" if secret else "")
    dot_env = {"POSTHASTE_SECRET": secret} if is_secured else INSECURE
    services, nodes = yaml.safe_load(text)["services"], []
    assert "$" not in str(services)
    assert sum("build" in service for service in services.values()) == 1
    for name, service in services.items():
        known = {"image", "pull_policy", "build", "restart", "mem_limit", "hostname"}
        assert set(service) - known == {"command", "environment", "ports", "volumes", "stop_grace_period"}
        assert (service["image"], service["hostname"], service["volumes"]) == (TAG, name, [f"{name}:{image().volume_path}"])
        grace_seconds = int(service["stop_grace_period"].removesuffix("s"))
        assert grace_seconds >= 20
        # Compose passes a variable without a value on only if it is set.
        variables = {key: value or dot_env[key] for key, value in service["environment"].items() if value or key in dot_env}
        nodes.append(docker_run(engine, name, variables, arguments=service["command"], grace_seconds=grace_seconds))
        for ports in service["ports"]:
            publish(engine, nodes[-1], ports)

    for sent in (3, 6):
        stop(*nodes)
        for node in nodes:
            node.start()
        until(lambda: all(node.is_ready(9324) for node in nodes))
        for port in (9324, 9325, 9326):
            queue = use(f"https://localhost:{port}", nodes[0]) if is_secured else use(f"http://localhost:{port}")
            queue.send()
        assert queue.counts() == (sent, 0, 0)
        nodes[0].run(*(ADMINISTRATOR if is_secured else ["posthaste"]), "status")
    if not is_secured:
        with pytest.raises(urllib.error.HTTPError, match="403"):
            urllib.request.urlopen(urllib.request.Request("http://localhost:9324/queues", headers={"Host": "rebound.example"}))
