"""The client that docs/reference/wire-protocol.md prints works, also across a fail-over."""

import tomllib

import pytest
from cluster import Cluster, Secured
from manual import block


def printed_client(*arguments):
    printed = {}
    exec(block("../reference/wire-protocol.md", "A client in Python", "python"), printed)  # noqa: S102
    return printed["Client"](*arguments)


def test_the_printed_client_sends_receives_and_follows_the_leader(tmp_path):
    bodies = [b"", b"boots", bytes(range(256)) * 1000]
    with Cluster(tmp_path) as cluster:
        client = printed_client(cluster.way_in.removeprefix("--nodes=").split(","))
        for body in bodies[:2]:
            client.send("orders", body)
        cluster.kill(cluster.leader()["node"])
        client.send("orders", bodies[2])
        received = client.receive("orders")
        assert [body for _, body in received] == bodies
        assert all(client.acknowledge("orders", handle) for handle, _ in received)
        assert not client.acknowledge("orders", received[0][0])
        assert client.receive("orders") == []


def test_the_printed_client_uses_a_pass_and_is_denied_without_its_token(tmp_path):
    with Secured(tmp_path) as cluster:
        cluster.posthaste("user", "add", "shop", "--send=orders", "--receive=orders", f"--out={tmp_path}/shop.pass")
        fields = tomllib.loads((tmp_path / "shop.pass").read_text())
        client = printed_client(fields["nodes"], fields["user"], fields["token"], fields["authority"])
        client.send("orders", b"boots")
        assert [body for _, body in client.receive("orders")] == [b"boots"]
        with pytest.raises(ValueError, match="denial"):
            printed_client(fields["nodes"], fields["user"], "00" * 32, fields["authority"])
