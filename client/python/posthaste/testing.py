"""Real Posthaste nodes for tests, and a way to run the tasks that a test has sent."""

import asyncio
import contextlib
import contextvars
import functools
import os
import random
import socket
import subprocess
import tempfile
import time
from collections.abc import Coroutine, Iterator, Mapping
from importlib import metadata
from pathlib import Path
from typing import Any, Self

from ._blocking import Client, connect
from ._connector import Connector
from ._errors import FailedPreconditionError, UnavailableError, UnsupportedError
from ._failures import Reject, reason_of
from ._native import Message
from ._tasks.app import App
from ._tasks.call import NAME_HEADER, Worker
from ._tasks.execution import decode_call, execute
from ._types import Duration
from ._waiting import block_on

__all__ = ["Cluster", "run_tasks"]

_START_SECONDS_MAX = 60
# Below the ephemeral ports, so that no outgoing connection takes the port of a stopped node.
_PORTS = range(10_000, 30_000)


class Cluster:
    """Nodes on the loopback interface, numbered from 1, with temporary data. They exit with this process."""

    def __init__(self, nodes: int = 1, *, secure: bool = False) -> None:
        if not 1 <= nodes <= 7:
            raise ValueError(f"invalid number of nodes: {nodes}; it must be 1 to 7")
        self._directory = tempfile.TemporaryDirectory(prefix="posthaste-")
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("POSTHASTE_")}
        self.addresses = _free_addresses(nodes)
        self.credentials = self._data(1) / "admin.pass" if secure else None
        """The administrator's credentials file, if the cluster is secured."""
        try:
            if secure:
                self._environment["POSTHASTE_SECRET"] = subprocess.check_output(
                    [_server(), "secret"], text=True
                ).strip()
            for node in range(1, nodes + 1):
                self.start(node)
            self._wait_until_ready()
        except BaseException:
            self.close()
            raise

    def connect(self, *, timeout: Duration = 30) -> Client:
        """Like `posthaste.connect`, for this cluster."""
        return connect(self.addresses, credentials=self.credentials or "", timeout=timeout, connect_timeout=timeout)

    @contextlib.contextmanager
    def as_default(self) -> Iterator[None]:
        """Points apps, clients without an explicit address, and the variables for child processes at this cluster."""
        variables = {"POSTHASTE_NODES": ",".join(self.addresses), "POSTHASTE_PASS": self.credentials}
        earlier_cluster, earlier_variables = Connector.test_cluster, {it: os.environ.get(it) for it in variables}
        Connector.test_cluster = self.connect()._connector
        _set_variables(variables)
        try:
            yield
        finally:
            Connector.test_cluster = earlier_cluster
            _set_variables(earlier_variables)

    def kill(self, node: int) -> None:
        """Kills a node with SIGKILL, and keeps its data."""
        if node not in self._processes:
            raise ValueError(f"node {node} is not running; these are: {sorted(self._processes)}")
        with self._processes.pop(node) as process:
            process.kill()

    def start(self, node: int) -> None:
        """Starts a node that was killed, without waiting for it."""
        if node in self._processes or not 1 <= node <= len(self.addresses):
            raise ValueError(f"node {node} is not a stopped node of this cluster")
        command = [_server(), "start", "--stop-with-parent", f"--data={self._data(node)}"]
        if not self._data(node).exists():
            members = [f"--member={member}={address}" for member, address in enumerate(self.addresses, 1)]
            if len(members) == 1:
                # `start` bootstraps only a cluster of several nodes.
                init = [_server(), "init", f"--data={self._data(node)}", "--cluster=new", "--node=1", *members]
                subprocess.check_output(init, env=self._environment)
            else:
                command += [f"--cluster={Path(self._directory.name).name}", f"--node={node}", *members]
        with self._data(node).with_suffix(".log").open("ab") as log:
            self._processes[node] = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=log, stderr=log, env=self._environment, process_group=0
            )

    def log(self, node: int) -> str:
        """What a node has logged."""
        return self._data(node).with_suffix(".log").read_text(errors="replace")

    def close(self) -> None:
        """Kills all nodes, and removes their data."""
        for node in list(self._processes):
            self.kill(node)
        self._directory.cleanup()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _data(self, node: int) -> Path:
        return Path(self._directory.name, f"node-{node}")

    def _wait_until_ready(self) -> None:
        deadline = time.monotonic() + _START_SECONDS_MAX
        while not self._is_ready():
            for node, process in self._processes.items():
                if process.poll() is not None or time.monotonic() > deadline:
                    raise UnavailableError(f"the cluster did not start; node {node} logged:\n{self.log(node)}")
            time.sleep(0.01)

    def _is_ready(self) -> bool:
        if self.credentials and not self.credentials.exists():
            return False
        try:
            with self.connect(timeout=1) as client:
                # This also needs the feature level, on which all nodes must have agreed.
                client.topics()
        except (UnavailableError, UnsupportedError):
            return False
        return True


def run_tasks(app: App, *, limit: int = 1_000) -> int:
    """Runs the calls that are due and their follow-ups, and returns their number. Raises the first error of a task.

    In an async test, use `await asyncio.to_thread(run_tasks, app)`.
    """
    if not Connector.test_cluster:
        raise FailedPreconditionError("run_tasks needs the fixture `posthaste_cluster`, or Cluster.as_default()")
    client, count = Client(app._connector), 0
    subscribers = {it._subscriber_queue: it for it in app._tasks.values() if it._topic}
    for queue, task in subscribers.items():
        client.topic(task._topic or "").subscribe(queue, match=task._match, where=task._where, replace=True)

    def next_message() -> Message | None:
        return next((it for name in app._sources(app._queues) for it in client.queue(name).receive(lease="12h")), None)

    def run(coroutine: Coroutine[Any, Any, None]) -> None:
        runner.run(coroutine, context=contextvars.copy_context())

    with contextlib.closing(asyncio.Runner(loop_factory=asyncio.new_event_loop)) as runner:
        while message := next_message():
            try:
                if (count := count + 1) > limit:
                    raise FailedPreconditionError(
                        f"tasks are still due after {limit} calls; end the cycle, or raise limit="
                    )
                subscriber = subscribers.get(message.queue)
                if not (name := subscriber.name if subscriber else message.headers.get(NAME_HEADER)):
                    raise Reject(f"the message is not a call of a task: it has no header `{NAME_HEADER}`")
                worker = Worker(functools.partial(client.queue(message.queue).progress, message), lambda: False)
                success = execute(*decode_call(app, name, message, worker), app._run_in_test or run, is_limited=False)
                block_on(client._connect().commit([message], *success))
            except BaseException as error:
                client.queue(message.queue).reject(message, reason=reason_of(error))
                raise
    return count


def _set_variables(variables: Mapping[str, object]) -> None:
    for name, value in variables.items():
        os.environ.pop(name, None)
        if value is not None:
            os.environ[name] = str(value)


def _server() -> str:
    """The server of this installation, which need not be in PATH."""
    for file in metadata.files("posthaste") or []:
        if file.name == "posthasted" and os.path.exists(file.locate()):
            return str(file.locate())
    return "posthasted"


def _free_addresses(count: int) -> list[str]:
    addresses = []
    for port in random.SystemRandom().sample(_PORTS, 100):
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            addresses.append(f"127.0.0.1:{port}")
        if len(addresses) == count:
            return addresses
    raise OSError(f"found no {count} free ports from {_PORTS.start} to {_PORTS.stop} on 127.0.0.1")
