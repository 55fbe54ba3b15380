"""OpenTofu as docs/guide/sns.md sets it up. The script `opentofu` installs it and runs this test."""

import os
import subprocess

from cluster import connect
from manual import block
from support import Queue, bodies, string
from topics import ACCOUNT, Topic, envelopes

RESOURCES = """
terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

variable "kind" { default = "paid" }

resource "aws_sns_topic" "orders" {
  name         = "orders"
  display_name = "Orders"
  tags         = { team = "shop" }
}

resource "aws_sns_topic" "ordered" {
  name                        = "ordered.fifo"
  fifo_topic                  = true
  content_based_deduplication = true
}

resource "aws_sqs_queue" "all" {
  for_each = toset(["billing", "audit"])
  name     = each.key
}

resource "aws_sns_topic_subscription" "billing" {
  topic_arn            = aws_sns_topic.orders.arn
  protocol             = "sqs"
  endpoint             = aws_sqs_queue.all["billing"].arn
  raw_message_delivery = true
  filter_policy        = jsonencode({ kind = [var.kind] })
  redrive_policy       = jsonencode({ deadLetterTargetArn = aws_sqs_queue.all["audit"].arn })
}

resource "aws_sns_topic_subscription" "audit" {
  topic_arn           = aws_sns_topic.orders.arn
  protocol            = "sqs"
  endpoint            = aws_sqs_queue.all["audit"].arn
  filter_policy_scope = "MessageBody"
  filter_policy       = jsonencode({ order = { price = [{ numeric = [">=", 100] }] } })
}
"""


def test_a_topic_with_two_filtered_subscriptions_is_applied_and_then_nothing_is_planned(cluster, sqs, tmp_path):
    home = os.environ["OPENTOFU_HOME"]
    provider = block("sns.md", "OpenTofu", "hcl").replace("http://127.0.0.1:9324", cluster.url(1))
    (tmp_path / "main.tf").write_text(provider + RESOURCES)
    # With only a mirror, no registry is asked. Any service that the manual does not name would get the node too.
    (tmp_path / "tofurc").write_text(f'provider_installation {{\n  filesystem_mirror {{ path = "{home}/plugins" }}\n}}\n')
    variables = os.environ | {
        "TF_CLI_CONFIG_FILE": f"{tmp_path}/tofurc", "CHECKPOINT_DISABLE": "1", "AWS_ENDPOINT_URL": cluster.url(1),
    }

    def tofu(*arguments):
        command = [f"{home}/bin/tofu", *arguments, "-no-color", "-input=false"]
        done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=600, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    tofu("init")
    assert "6 added" in tofu("apply", "-auto-approve")
    assert "No changes." in tofu("plan", "-detailed-exitcode")

    topic = Topic(connect(cluster.url(2), service="sns"), f"arn:aws:sns:us-east-1:{ACCOUNT}:orders")
    dear = '{"order": {"price": 120}}'
    topic.send("paid", MessageAttributes={"kind": string("paid")})
    topic.send(dear, MessageAttributes={"kind": string("sent")})
    assert bodies(Queue(sqs, "billing").receive()) == ["paid"]
    assert [it["Message"] for it in envelopes(Queue(sqs, "audit"))] == [dear]

    assert "1 changed" in tofu("apply", "-auto-approve", "-var=kind=sent")
    assert "4 destroyed" in tofu("destroy", "-auto-approve", "-target=aws_sns_topic.orders", "-target=aws_sns_topic.ordered")
    assert topic.sns.list_topics()["Topics"] == []
