"""Runs what the files of node/package describe, in the place of a container engine.

A container is a process with the image's user, variables and arguments, in its own namespaces for network, mounts and
host name. All of them are on a private network, which has no way out. Nothing is built: the programs are mounted.
"""

import contextlib
import ctypes
import dataclasses
import functools
import inspect
import json
import os
import re
import shlex
import stat
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from cluster import PROGRAMS, Balancer, probe
from manual import ROOT

PACKAGE = ROOT / "node" / "package"
CLONE_NEWNS, CLONE_NEWNET = 0x0002_0000, 0x4000_0000
# Reserved for documentation (RFC 5737).
NETWORK = "198.51.100"
# Likewise (RFC 3849).
NETWORK_V6 = "2001:db8:"

Address = tuple[str, int]


@dataclasses.dataclass
class Spec:
    """How a container is run."""

    entrypoint: list[str]
    arguments: list[str]
    variables: dict[str, str]
    user: int
    group: int
    volume_path: str
    is_root_read_only: bool = False
    folder: str = "/"
    empty_folders: tuple[str, ...] = ()
    # The default of Docker.
    grace_seconds: int = 10


def image() -> Spec:
    """What the last stage of the Dockerfile sets."""
    stage = (PACKAGE / "Dockerfile").read_text().split("\nFROM ")[-1]
    lines = dict(line.split(" ", 1) for line in stage.splitlines()[1:] if not line.startswith("#"))
    assert set(lines) == {"RUN", "COPY", "USER", "VOLUME", "ENV", "EXPOSE", "ENTRYPOINT", "CMD"}
    made = re.fullmatch(rf"useradd --system --uid (\d+) --home-dir {lines['VOLUME']} --create-home {lines['USER']}", lines["RUN"])
    assert made, "the volume belongs to the image's user"
    variables = dict(word.split("=", 1) for word in lines["ENV"].split())
    user = int(made[1])
    return Spec(json.loads(lines["ENTRYPOINT"]), json.loads(lines["CMD"]), variables, user, user, lines["VOLUME"])


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


class Container:
    def __init__(self, name: str, address: str, spec: Spec, home: Path) -> None:
        self.name, self.hostname, self.address, self.spec = name, name, address, spec
        self.volume, self.log = home / name, home / f"{name}.log"
        self.process: subprocess.Popen[bytes] | None = None
        self.volume.mkdir()

    def command(self, words: list[str]) -> list[str]:
        spec = self.spec
        variables = {"PATH": "/run/programs:/usr/bin:/bin", "HOSTNAME": self.hostname} | spec.variables
        user = ["setpriv", f"--reuid={spec.user}", f"--regid={spec.group}", "--clear-groups", "--no-new-privs"]
        steps = [
            ["hostname", self.hostname],
            ["mkdir", "-p", spec.volume_path],
            ["mount", "--bind", str(self.volume), spec.volume_path],
            *([["mount", "-o", "remount,bind,ro", "/"]] if spec.is_root_read_only else []),
            *(["mount", "-t", "tmpfs", "none", it] for it in spec.empty_folders),
            ["cd", spec.folder],
            ["exec", *user, "env", "-i", *map("=".join, variables.items()), *words],
        ]
        script = "; ".join(map(shlex.join, steps))
        return ["ip", "netns", "exec", self.name, "unshare", "--uts", "--mount", "sh", "-ec", script]

    def start(self) -> None:
        with self.log.open("a") as log:
            command = self.command(self.spec.entrypoint + self.spec.arguments)
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def run(self, *words: str, stdin: str = "") -> str:
        """Like `docker exec`."""
        return subprocess.check_output(self.command(list(words)), input=stdin, text=True, timeout=60)

    def is_ready(self, port: int) -> bool:
        assert self.process and self.process.poll() is None, self.log.read_text()
        return probe(self.address, port) == 200

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def own_volume(self) -> None:
        """Docker gives a new volume the owner and mode of the image's folder."""
        os.chown(self.volume, self.spec.user, self.spec.group)
        self.volume.chmod(0o755)

    def apply_fs_group(self, group: int) -> None:
        """What the kubelet does to a volume when it mounts it. Some drivers do it every time, whatever the policy."""
        for path in [self.volume, *self.volume.rglob("*")]:
            os.chown(path, -1, group)
            path.chmod(path.stat().st_mode | (0o770 | stat.S_ISGID if path.is_dir() else 0o660))


def stop(*containers: Container) -> None:
    """Each must end well within its grace period."""
    running = [(it, it.process) for it in containers if it.process]
    for _, process in running:
        process.terminate()
    for container, process in running:
        assert process.wait(container.spec.grace_seconds) == 0, container.log.read_text()


class Engine(contextlib.ExitStack):
    """The private network. The thread that makes this stays in it, with all that it starts."""

    def __init__(self, home: Path) -> None:
        super().__init__()
        self.home, self.hosts, self.count = home, home / "hosts", 1
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "cannot make namespaces")
        self.hosts.write_text("127.0.0.1 localhost\n")
        self.hosts.chmod(0o644)
        shell(f"""
            mount --make-rprivate /
            mount --bind {shlex.quote(str(self.hosts))} /etc/hosts
            mount -t tmpfs -o mode=755 none /run
            mount -t tmpfs -o mode=755 none /var/lib
            mkdir -m 755 /run/programs
            for program in posthasted posthaste; do
                touch /run/programs/$program
                mount --bind {shlex.quote(PROGRAMS)}/$program /run/programs/$program
            done
            ip link set dev lo up
            ip link add name switch up type bridge
            ip address add {NETWORK}.1/24 dev switch
        """)

    def resolve(self, name: str, address: str) -> None:
        with self.hosts.open("a") as hosts:
            print(address, name, file=hosts)

    def create(self, name: str, spec: Spec, is_ipv6: bool = False) -> Container:
        self.count += 1
        address, link = f"{NETWORK_V6}:{self.count}" if is_ipv6 else f"{NETWORK}.{self.count}", f"veth{self.count}"
        shell(f"""
            ip netns add {name}
            ip link add name {link} master switch up type veth peer name eth0 netns {name}
            ip -n {name} address add {address}/{"64 nodad" if is_ipv6 else 24} dev eth0
            ip -n {name} link set dev eth0 up
            ip -n {name} link set dev lo up
        """)
        container = Container(name, address, spec, self.home)
        self.callback(container.kill)
        return container

    def forward(self, address: Address, targets: Callable[[], list[Address]]) -> None:
        """A published port, or a Service."""
        self.callback(self.enter_context(Balancer(targets, address)).shutdown)


def with_engine(test: Callable[..., None]) -> Callable[..., None]:
    """Runs a test in a thread of its own, whose namespaces end with it. Its first parameter gets an `Engine`."""

    def run(tmp_path: Path, **others: Any) -> None:
        with Engine(tmp_path) as engine:
            test(engine, **others)

    @functools.wraps(test)
    def in_a_thread(**fixtures: Any) -> None:
        with ThreadPoolExecutor(1) as thread:
            thread.submit(run, **fixtures).result()

    # pytest finds fixtures by the names of parameters.
    first, *others = inspect.signature(test).parameters.values()
    vars(in_a_thread)["__signature__"] = inspect.Signature([first.replace(name="tmp_path"), *others])
    return in_a_thread
