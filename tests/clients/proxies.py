"""nginx and HAProxy with the configurations of docs/guide/load-balancer.md. Only addresses and paths are replaced."""

import contextlib
import dataclasses
import re
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from cluster import Cluster, Secured, free_port, until
from manual import block

SET_UPS = [(program, kind) for program in ("HAProxy", "nginx") for kind in ("open", "secured")]


@dataclasses.dataclass
class Proxy:
    cluster: Cluster
    port: int
    url: str
    # What its clients trust; None if it speaks no TLS.
    certificate: Path | None
    log: Path

    def statuses(self) -> list[int]:
        """The status of each request that has ended. HAProxy has -1 for one that got none."""
        nginx, haproxy = r'HTTP/1\.1" (\d+) ', r" (?:[-+]?\d+/){4}[-+]?\d+ (-?\d+) "
        return [int("".join(found)) for found in re.findall(f"{nginx}|{haproxy}", self.log.read_text())]


def configuration(program: str, kind: str) -> str:
    heading = f"{program} for {'a secured' if kind == 'secured' else 'an open'} cluster"
    return block("load-balancer.md", heading, program.lower())


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def make_certificate(file: Path, name: str) -> None:
    """Writes a self-signed certificate, followed by its key."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "-"]
    command = ["openssl", "req", "-x509", *key, "-subj", f"/CN={name}", "-addext", f"subjectAltName=DNS:{name}"]
    file.write_bytes(subprocess.run(command, check=True, capture_output=True).stdout)


@contextlib.contextmanager
def behind(program: str, kind: str, home: Path, name: str = "localhost") -> Iterator[Proxy]:
    """Three nodes behind a proxy, which listens on loopback and goes by this name."""
    port, is_secured = free_port(), kind == "secured"
    url = f"{'https' if is_secured else 'http'}://{name}:{port}"
    with (Secured if is_secured else Cluster)(home, flags=lambda _: [f"--public-url={url}"]) as cluster:
        cluster.wait_until_ready()
        if is_secured:
            make_certificate(home / "queues.pem", name)
        text = configuration(program, kind)
        ports = cluster.ports | {9: port}
        text = re.sub(r"10\.0\.0\.(\d):9324", lambda found: f"127.0.0.1:{ports[int(found[1])]}", text)
        text = re.sub(r"/etc/posthaste/|/var/log/nginx/|/run/", f"{home}/", text).replace("queues.example", name)
        assert set(re.findall(r"\d+\.\d+\.\d+\.\d+", text)) == {"127.0.0.1"}
        file, log = home / "proxy.conf", home / "access.log"
        file.write_text(text)
        command = ["nginx", "-g", "daemon off;", "-c", str(file)] if program == "nginx" else ["haproxy", "-f", str(file)]
        with log.open("a") as output, subprocess.Popen(command, stdout=output) as process:
            try:
                until(lambda: process.poll() is not None or is_listening(port))
                assert process.poll() is None
                yield Proxy(cluster, port, url, home / "queues.pem" if is_secured else None, log)
            finally:
                process.terminate()
