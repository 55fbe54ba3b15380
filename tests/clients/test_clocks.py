"""Signatures at a node whose wall clock is wrong."""

import subprocess

import pytest
from botocore.exceptions import ClientError
from cluster import Secured, until


@pytest.mark.parametrize("minutes", [20, -20])
def test_a_node_whose_clock_is_off_judges_signatures_by_the_clusters_time(tmp_path, monkeypatch, minutes):
    library = subprocess.check_output(["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True).strip()
    with Secured(tmp_path) as cluster:
        cluster.kill(3)
        with monkeypatch.context() as wrong:
            wrong.setenv("LD_PRELOAD", library)
            wrong.setenv("FAKETIME", f"{minutes:+}m")
            wrong.setenv("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            shown = int(subprocess.check_output(["date", "+%s"]))
            cluster.start(3)
        assert abs(shown - int(subprocess.check_output(["date", "+%s"])) - minutes * 60) < 120
        sqs = cluster.connect(cluster.admin_keys, node=3)

        def create():
            try:
                return sqs.create_queue(QueueName="signed")["QueueUrl"]
            except ClientError:  # The node learns the time from its peers.
                return None

        url = until(create, 30)
        sqs.send_message(QueueUrl=url, MessageBody="in time")
        assert sqs.receive_message(QueueUrl=url, WaitTimeSeconds=5)["Messages"][0]["Body"] == "in time"
