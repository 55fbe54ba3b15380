"""The fixtures that pytest finds through this package's entry point."""

from collections.abc import Iterator

import pytest

from ._blocking import Client
from .testing import Cluster


@pytest.fixture
def posthaste_cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """A new Posthaste node, which `posthaste.connect()` and the command line use by default."""
    with Cluster() as cluster:
        monkeypatch.setenv("POSTHASTE_NODES", ",".join(cluster.addresses))
        monkeypatch.delenv("POSTHASTE_PASS", raising=False)
        yield cluster


@pytest.fixture
def posthaste_client(posthaste_cluster: Cluster) -> Iterator[Client]:
    """A blocking client of `posthaste_cluster`."""
    with posthaste_cluster.connect() as client:
        yield client
