"""The commands that start listeners."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

from cluster import PROGRAMS, connect, free_port, run
from support import Queue


def test_a_local_cluster_prints_its_address_and_serves_more_pollers_than_it_has_descriptors_for():
    port = free_port()
    command = ["sh", "-c", f'ulimit -n 200 && exec "$0" cluster --nodes=1 --sqs={port}', f"{PROGRAMS}/posthasted"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert any(f"export AWS_ENDPOINT_URL_SQS=http://127.0.0.1:{port} " in line for line in process.stdout)
            queue = Queue.create(connect(f"http://127.0.0.1:{port}"))
            answers = list(ThreadPoolExecutor(30).map(lambda _: queue.receive_message(WaitTimeSeconds=2), range(30)))
            assert any(it["ResponseMetadata"]["HTTPHeaders"].get("connection") == "close" for it in answers)
        finally:
            process.terminate()


def test_the_benchmark_accounts_for_every_message():
    lines = run("posthasted", "bench", "sqs", "--messages=2000", "--json").splitlines()
    assert [json.loads(line)["messages"] for line in lines] == [2000] * 4
