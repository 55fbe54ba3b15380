"""Three real nodes on loopback, and a load balancer for their listeners."""

import contextlib
import http.client
import itertools
import json
import os
import random
import select
import socket
import socketserver
import subprocess
import threading
import time

import boto3
from botocore.config import Config

PROGRAMS = os.environ["POSTHASTE_PROGRAMS"]


def until(condition, seconds=60):
    """Polls until the condition gives something true, and returns that."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)
    return result


# Below the ephemeral range and that of `posthasted cluster`, so that nothing takes a port while its node restarts. The two
# protocols are tested at once, each by up to eight workers, and every process has its own ports.
WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
assert WORKER < 8, "there are ports for eight workers"
PORTS = range(10_000 + 2 * WORKER + (os.environ.get("SQS_PROTOCOL") == "query"), 20_000, 16)
UNUSED_PORTS = iter(random.sample(PORTS, len(PORTS)))


def free_port():
    """A port that is free, and has not been given out: its node may not have bound it yet."""
    for port in UNUSED_PORTS:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise AssertionError("all ports have been given out")


def connect(url, keys=("any", "any"), attempts=1, region="us-east-1", verify=None, service="sqs"):
    """A client that leaves all validation to the server."""
    assert url.split("://")[1].startswith(("127.0.0.1:", "localhost:"))
    config = Config(parameter_validation=False, retries={"total_max_attempts": attempts})
    return boto3.client(
        service, region, endpoint_url=url, aws_access_key_id=keys[0], aws_secret_access_key=keys[1],
        config=config, verify=verify,
    )


def probe(host, port, path="/readyz", seconds=10):
    """The status of a health check; None if nothing answers."""
    with contextlib.suppress(OSError), contextlib.closing(http.client.HTTPConnection(host, port, seconds)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


def run(program, *arguments):
    command = [f"{PROGRAMS}/{program}", *arguments]
    return subprocess.check_output(command, stdin=subprocess.DEVNULL, text=True, timeout=60)


class Cluster(contextlib.AbstractContextManager):
    NODES = (1, 2, 3)

    def __init__(self, home, secure=False, flags=lambda node: [], launcher=()):
        self.home, self.processes, self.flags, self.launcher = home, {}, flags, launcher
        self.ports = {node: free_port() for node in self.NODES}
        addresses = {node: f"127.0.0.1:{free_port()}" for node in self.NODES}
        self.way_in = f"--pass={home}/1/admin.pass" if secure else f"--nodes={','.join(addresses.values())}"
        members = [f"--member={node}={address}" for node, address in addresses.items()]
        name = "new"
        for node in self.NODES:
            secret = ["--secure" if node == 1 else f"--secret-file={home}/1/secret"] if secure else []
            flags = [f"--data={home}/{node}", f"--cluster={name}", f"--node={node}", *members, *secret]
            name = run("posthasted", "init", *flags).split()[1]
            self.start(node)

    def __exit__(self, *_):
        for node in list(self.processes):
            self.kill(node)

    def start(self, node):
        flags = [f"--data={self.home}/{node}", f"--sqs=127.0.0.1:{self.ports[node]}", "--stop-with-parent"]
        with open(self.home / f"{node}.log", "w") as log:
            command = [*self.launcher, f"{PROGRAMS}/posthasted", "start", *flags, *self.flags(node)]
            self.processes[node] = subprocess.Popen(command, stdin=subprocess.PIPE, stderr=log)
        until(lambda: "log recovered" in self.log(node) or self.processes[node].poll())
        assert self.processes[node].poll() is None, self.log(node)

    def kill(self, node):
        with self.processes.pop(node) as process:
            process.kill()

    def restart(self, node):
        """Stops a node in order, starts it, and waits until it is ready."""
        process = self.processes[node]
        process.terminate()
        assert process.wait(30) == 0, self.log(node)
        process.stdin.close()
        self.start(node)
        self.wait_until_ready(node)

    def wait_until_ready(self, *nodes):
        until(lambda: all(probe("127.0.0.1", self.ports[node]) == 200 for node in nodes or self.NODES))

    def log(self, node):
        return (self.home / f"{node}.log").read_text()

    def url(self, node, scheme="http"):
        return f"{scheme}://127.0.0.1:{self.ports[node]}"

    def posthaste(self, *arguments):
        return run("posthaste", self.way_in, *arguments)

    def leader(self):
        """The leader's status."""

        def find():
            command = [f"{PROGRAMS}/posthaste", self.way_in, "--json", "status"]
            lines = subprocess.run(command, capture_output=True, text=True, timeout=60).stdout.splitlines()
            return next((it for it in map(json.loads, lines) if it.get("role") == "leader"), None)

        return until(find)


class Secured(Cluster):
    def __init__(self, home, **options):
        super().__init__(home, secure=True, **options)
        self.authority = home / "authority.pem"
        self.authority.write_text(self.posthaste("pass", "authority"))
        self.admin_keys = [word.split("=")[1] for word in self.posthaste("pass", "aws").split()]

    def keys(self, *command):
        """Runs a `posthaste user` that makes a pass, and returns the keys of that pass."""
        (self.home / "new.pass").unlink(missing_ok=True)
        self.posthaste("user", *command, f"--out={self.home}/new.pass")
        keys = json.loads(run("posthaste", f"--pass={self.home}/new.pass", "--json", "pass", "aws"))
        return keys["AccessKeyId"], keys["SecretAccessKey"]

    def connect(self, keys, node=1, service="sqs"):
        return connect(self.url(node, "https"), keys, region="eu-west-3", verify=str(self.authority), service=service)


class Balancer(socketserver.ThreadingTCPServer):
    """Passes each connection to the next node that accepts it. Repeats nothing, and can lose an answer on demand."""

    daemon_threads = True
    request_queue_size = 64

    def __init__(self, nodes, address=("127.0.0.1", 0)):
        """`nodes` gives the addresses that may get a connection now."""
        super().__init__(address, None)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.nodes, self.turns, self.loses_next_answer = nodes, itertools.count(), False
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def finish_request(self, client, _):
        nodes = self.nodes()
        for _ in range(3 * len(nodes)):
            address = nodes[next(self.turns) % len(nodes)]
            with contextlib.suppress(ConnectionRefusedError), socket.create_connection(address) as node:
                return self.relay(client, node)

    def relay(self, client, node):
        other = {client: node, node: client}
        with contextlib.suppress(OSError):
            for end in other:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := (source := select.select(other, [], [])[0][0]).recv(1 << 16):
                if source is node and self.loses_next_answer:
                    self.loses_next_answer = False
                    return
                other[source].sendall(data)
