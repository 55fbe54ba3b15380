"""The fixtures that pytest finds through this package's entry point."""

from collections.abc import Iterator

import pytest

from ._blocking import Client
from ._connector import Connector
from .testing import Cluster


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "posthaste_external: the test may send tasks to the cluster of their app")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    Connector.needs_test_cluster = not item.get_closest_marker("posthaste_external")
    yield
    Connector.needs_test_cluster = None


@pytest.fixture(autouse=True)
def _posthaste_cluster_first(request: pytest.FixtureRequest) -> None:
    """The test's other fixtures must not reach the real cluster either, whatever their order."""
    if "posthaste_cluster" in request.fixturenames:
        request.getfixturevalue("posthaste_cluster")


@pytest.fixture
def posthaste_cluster() -> Iterator[Cluster]:
    """A new Posthaste node, which apps, the command line and clients without an explicit address use."""
    with Cluster() as cluster, cluster.as_default():
        yield cluster


@pytest.fixture
def posthaste_client(posthaste_cluster: Cluster) -> Iterator[Client]:
    """A blocking client of `posthaste_cluster`."""
    with posthaste_cluster.connect() as client:
        yield client
