"""Real nodes on loopback that offer metrics."""

import contextlib
import http.client
import os
import random
import signal
import socket
import ssl
import subprocess
import time
from pathlib import Path

PROGRAMS = os.environ["POSTHASTE_PROGRAMS"]
CHECKOUT = Path(__file__).resolve().parents[2]
# No call should take this long, even on a busy machine.
TIMEOUT_SECONDS = 120
# Below the ephemeral range, so that no outgoing connection takes a port while its node restarts.
# Also below the ports of the other suites, which run at the same time.
PORTS = iter(random.sample(range(2_000, 7_000), 5_000))


def until(what, condition):
    """Polls until the condition gives something true, and returns that."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)
    return result


def free_address():
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return f"127.0.0.1:{port}"
    raise AssertionError("no port is free")


def run(*command, stdin="", check=True, **options):
    done = subprocess.run(
        command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False, **options
    )
    assert done.returncode == 0 or not check, f"{' '.join(map(str, command))}\n{done.stdout}{done.stderr}"
    return done.stdout


def get(address, path, authority=None, headers=None):
    """The body of an answer with status 200, or None."""
    if authority:
        trust = ssl.create_default_context(cafile=authority)
        connection = http.client.HTTPSConnection(address, timeout=TIMEOUT_SECONDS, context=trust)
    else:
        connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)
    with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
        connection.request("GET", path, headers=headers or {})
        answer = connection.getresponse()
        return answer.read().decode() if answer.status == 200 else None
    return None


class Cluster(contextlib.AbstractContextManager):
    """A cluster whose directories are made. Its nodes are numbered from 1."""

    def __init__(self, home, size=1, secure=False):
        home.mkdir()
        self.home, self.nodes, self.processes = home, range(1, size + 1), {}
        self.metrics = {node: free_address() for node in self.nodes}
        addresses = [free_address() for _ in self.nodes]
        members = [f"--member={node}={address}" for node, address in enumerate(addresses, 1)]
        name = "new"
        for node in self.nodes:
            flags = [f"--data={home}/{node}", f"--cluster={name}", f"--node={node}", *members]
            name = run(f"{PROGRAMS}/posthasted", "init", *flags, *["--secure"] * secure).split()[1]
        self.way_in = f"--pass={home}/1/admin.pass" if secure else f"--nodes={','.join(addresses)}"
        # What a scraper of a secured cluster trusts and shows.
        self.authority, self.headers = None, {}

    def __exit__(self, *_):
        for node in list(self.processes):
            self.kill(node)

    def start(self, node, *flags, launcher=()):
        # The long timeout keeps a busy machine from causing elections.
        command = [*launcher, f"{PROGRAMS}/posthasted", "start", f"--data={self.home}/{node}", "--stop-with-parent"]
        command += [f"--metrics={self.metrics[node]}", "--election-timeout=2s", *flags]
        log = self.home / f"{node}.log"
        with log.open("w") as file:
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stderr=file, process_group=0)
        self.processes[node] = process
        until("the node runs", lambda: "log recovered" in log.read_text() or process.poll() is not None)
        assert process.poll() is None, log.read_text()

    def start_all(self, *flags, launcher=()):
        for node in self.nodes:
            self.start(node, *flags, launcher=launcher)
        self.wait_until_ready()

    def wait_until_ready(self):
        """Waits until every node that runs has a leader and the level with all metrics."""
        for node in self.processes:
            until("the node is ready", lambda node=node: get(self.metrics[node], "/readyz", self.authority))
            self.wait_for(node, "level", lambda level: level >= 8)

    def kill(self, node):
        """Kills a node, and its launcher if it has one."""
        with self.processes.pop(node) as process, contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)

    def posthaste(self, *arguments, **options):
        return run(f"{PROGRAMS}/posthaste", self.way_in, f"--timeout={TIMEOUT_SECONDS}s", *arguments, **options)

    def send(self, queue, count=1, *flags):
        self.posthaste("send", queue, "-", *flags, stdin="boots\n" * count)

    def scrape(self, node):
        """A node's samples by name and labels, as written; none if it does not answer."""
        page = get(self.metrics[node], "/metrics", self.authority, self.headers) or ""
        return dict(line.rsplit(" ", 1) for line in page.splitlines() if not line.startswith("#"))

    def wait_for(self, node, metric, condition=bool):
        """Waits until a node shows the metric with such a value."""

        def holds():
            value = self.scrape(node).get(f"posthaste_{metric}")
            return value is not None and condition(float(value))

        until(f"node {node} shows the expected {metric}", holds)

    def leader(self):
        def find():
            return next((node for node in self.processes if self.scrape(node).get("posthaste_is_leader") == "1"), None)

        return until("a node leads", find)

    def followers(self):
        leader = self.leader()
        return [node for node in self.nodes if node != leader]
