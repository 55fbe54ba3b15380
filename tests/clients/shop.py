"""The Celery application of test_celery.py. Its task is not idempotent, so a second run shows."""

import os

from celery import Celery

assert os.environ["AWS_EC2_METADATA_DISABLED"] == "true"
assert os.environ["AWS_ENDPOINT_URL_SQS"].startswith("http://127.0.0.1:")

app = Celery("shop", broker=os.environ["AWS_ENDPOINT_URL_SQS"].replace("http://", "sqs://any:any@"))
app.conf.broker_transport_options = {"visibility_timeout": 20, "polling_interval": 0.01}
app.conf.task_acks_late = True


@app.task
def ship(ledger, number):
    with open(ledger, "a") as file:
        file.write(f"{number}\n")
