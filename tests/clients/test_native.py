"""The client that docs/reference/wire-protocol.md prints works, also across a fail-over."""

from cluster import Cluster
from manual import block


def test_the_printed_client_sends_receives_and_follows_the_leader(tmp_path):
    printed = {}
    exec(block("../reference/wire-protocol.md", "A client in Python", "python"), printed)  # noqa: S102
    bodies = [b"", b"boots", bytes(range(256)) * 1000]
    with Cluster(tmp_path) as cluster:
        client = printed["Client"](cluster.way_in.removeprefix("--nodes=").split(","))
        for body in bodies[:2]:
            client.send("orders", body)
        cluster.kill(cluster.leader()["node"])
        client.send("orders", bodies[2])
        received = client.receive("orders")
        assert [body for _, body in received] == bodies
        assert all(client.acknowledge("orders", handle) for handle, _ in received)
        assert not client.acknowledge("orders", received[0][0])
        assert client.receive("orders") == []
