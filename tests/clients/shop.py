"""The Celery application of test_celery.py. Its task is not idempotent, so a second run shows.

As a program it sends tasks: for each line `FIRST END SECONDS` of its input those numbers, spread over that time.
"""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from broker import app  # Written by the test, from docs/guide/sqs.md.

assert os.environ["AWS_EC2_METADATA_DISABLED"] == "true"
assert app.connection().hostname in ("127.0.0.1", "localhost")

app.conf.broker_transport_options = {**app.conf.broker_transport_options, "polling_interval": 0.01}
app.conf.worker_prefetch_multiplier = 10
app.conf.task_publish_retry = False


@app.task(name="ship")
def ship(number):
    with open("ledger", "a") as file:
        file.write(f"{number}\n")


def send(number, due):
    time.sleep(max(0, due - time.monotonic()))
    ship.delay(number)


if __name__ == "__main__":
    pool = ThreadPoolExecutor(3)
    print("ready", flush=True)
    for line in sys.stdin:
        first, end, seconds = map(float, line.split())
        numbers, began = range(int(first), int(end)), time.monotonic()
        list(pool.map(send, numbers, [began + seconds * at / len(numbers) for at in range(len(numbers))]))
        print("sent", flush=True)
