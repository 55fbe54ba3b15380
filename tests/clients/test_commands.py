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


def test_the_benchmarks_run_the_chosen_phases_on_the_chosen_program(tmp_path):
    def phases(*flags):
        return [json.loads(line) for line in run("posthasted", "bench", *flags, "--messages=300", "--json").splitlines()]

    program, marks = tmp_path / "program", tmp_path / "marks"
    program.write_text(f'#!/bin/sh\necho "$MARK" >>{marks}\nexec {PROGRAMS}/posthasted "$@"\n')
    program.chmod(0o755)
    [receive] = phases("sqs", "--batch=1", "--phases=receive", f"--program={program}", "--env=MARK=x")
    assert marks.read_text() == "x\n" * 3
    assert receive["phase"] == "receive" and {"loop", "gateway"} <= receive["us_per_message"].keys()
    for window in (1, 300):
        send, lives = phases("native", "--connections=2", f"--window={window}")
        assert list(send["latency_us"]) == ["max", "p50", "p99", "p999"] and lives["messages"] == 300
