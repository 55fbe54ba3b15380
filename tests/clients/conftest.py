"""Fixtures, and an environment in which no AWS client looks beyond loopback."""

import os

import pytest

pytest.register_assert_rewrite("support", "containers", "helm_release", "proxies", "topics")

from cluster import Balancer, Cluster, connect
from support import PROTOCOL, Queue

for name in set(os.environ) - {"POSTHASTE_PROGRAMS"}:
    if name.startswith(("AWS_", "CELERY_", "POSTHASTE_")) or name.lower().endswith("_proxy"):
        del os.environ[name]
os.environ.update(
    AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull,
    AWS_ACCESS_KEY_ID="any", AWS_SECRET_ACCESS_KEY="any", AWS_REGION="us-east-1", AWS_DEFAULT_REGION="us-east-1",
)


@pytest.fixture(scope="session", autouse=True)
def only_settings_in_the_environment():
    """The variable is kept until now, because parallel workers inherit it."""
    del os.environ["POSTHASTE_PROGRAMS"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def clients(cluster):
    return {node: connect(cluster.url(node)) for node in cluster.NODES}


@pytest.fixture
def sqs(clients):
    assert clients[1].meta.service_model.protocol == PROTOCOL
    return clients[1]


@pytest.fixture
def queue(sqs):
    return Queue.create(sqs)


@pytest.fixture
def fifo(sqs):
    return Queue.create(sqs, FifoQueue="true", ContentBasedDeduplication="true")


@pytest.fixture
def balancer(cluster):
    with Balancer(lambda: [("127.0.0.1", port) for port in cluster.ports.values()]) as balancer:
        yield balancer
        balancer.shutdown()
