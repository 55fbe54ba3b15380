//! What the programs and the HTTP listener add to the delivery contract: nothing is charged to a message, and every loss
//! is reported.

use crate::secured::curl;
use crate::shell::sh;
use crate::support::{Cluster, assert_contains, free_addresses, until};
use client::{Client, NewMessage, ReceiveMode};
use engine::ids::NodeId;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

pub(crate) struct Node {
    cluster: Cluster,
    pub(crate) client: Client,
    http: String,
    pub(crate) metrics: String,
}

impl Node {
    pub(crate) async fn start() -> Self {
        let [http, metrics] = free_addresses(2).try_into().unwrap();
        let (cluster, client) = Cluster::with_client(
            1,
            &["--http", &http, "--metrics", &metrics, "--http-names=mq.shop.test"],
        )
        .await;
        until("the level has risen", async || client.admin().losses().await.is_ok()).await;
        Self { cluster, client, http, metrics }
    }

    /// Runs a script that has to succeed and to print all of `expected`. In it `p` is the command line, and `http PATH`,
    /// `sqs ACTION JSON` and `sns ACTION` call the listener.
    pub(crate) async fn run(&self, script: &str, expected: &[&str]) {
        let (home, address) = (self.cluster.file(""), &self.http);
        let script = format!(
            r#"set -e; exec 2>&1; cd {home}
            p() {{ posthaste --timeout=20s "$@"; }}
            http() {{ path=$1; shift; curl -s "$@" "http://{address}$path"; }}
            sqs() {{ http / -H "X-Amz-Target: AmazonSQS.$1" -H 'Content-Type: application/x-amz-json-1.0' -d "$2"; }}
            sns() {{ action=$1; shift; http / -d "Action=$action&Version=2010-03-31" "$@"; }}
            {script}"#
        );
        let out = sh(&self.cluster.addresses, &script).await.expect_code(0).out;
        expected.iter().for_each(|part| assert_contains(&out, part));
    }

    /// How many messages a queue has available, and how many it has dropped.
    async fn counts(&self, queue: &str) -> (u64, u64) {
        let info = self.client.queue(queue).describe().await.unwrap().info;
        (info.available, info.dropped_total)
    }
}

#[tokio::test]
async fn a_workers_own_trouble_uses_up_no_delivery() {
    let node = Node::start().await;
    node.run("p queue create q --max-deliveries 1; seq 150 | p send q -", &[]).await;
    for (script, expected) in [
        ("p work q -- yes | head -1", "the reader of the worker's output has exited"),
        (r"printf '#!/usr/bin/env sh\r\n' > job; chmod +x job; ! p work q -- ./job", "CRLF"),
        (
            r#"p work q --grace 100ms -- sh -c 'trap "echo trapped; exit 1" TERM; kill $PPID; sleep 600 & wait'"#,
            "trapped",
        ),
        ("p work q -- sh -c 'kill $PPID $$'", "stopping"),
    ] {
        node.run(script, &[expected]).await;
        assert_eq!(node.counts("q").await, (150, 0), "{script}");
    }
    node.run(
        "ulimit -n 64; p work q --concurrency 100 --until-empty --exit-code -- sleep 0.3",
        &[],
    )
    .await;
    assert_eq!(node.counts("q").await, (0, 0));
}

#[tokio::test]
async fn a_worker_waits_for_a_programs_log_and_says_what_work_is_left() {
    let node = Node::start().await;
    let script = "p subscribe q t; p publish t hat --subject eu
        p work q --until-empty -- sh -c '(sleep 0.1; echo late $POSTHASTE_TOPIC $POSTHASTE_SUBJECT) &'
        p send q hat; p queue create paused; p queue pause paused
        for queue in q typo paused; do p work $queue --until-empty --exit-code -- false || echo $queue: $?; done";
    node.run(script, &["late t eu", "q: 1", "typo: 1", "paused: 1"]).await;
}

#[tokio::test]
async fn what_a_slow_reader_leaves_is_given_back_uncounted() {
    let node = Node::start().await;
    node.run("p queue create q --max-deliveries 1; seq 10 | p send q -", &[]).await;
    for (flags, left) in [("--max 10", 9), ("--follow", 8)] {
        node.run(&format!("p receive q --ack {flags} | (read line; sleep 0.5)"), &[]).await;
        assert_eq!(node.counts("q").await, (left, 0), "{flags}");
    }
}

#[tokio::test]
async fn each_loss_is_in_the_log_the_findings_and_the_metrics_which_balance() {
    let mut node = Node::start().await;
    let script = "p queue create q --max-messages 10 --overflow drop-oldest; seq 25 | p send q -; p receive q --max 3 --take
        p subscribe gone t --match a --outlive; p subscribe gone t --match b --outlive --fallback spare
        for subject in a b c; do p publish t hat --subject $subject; done";
    node.run(script, &[]).await;
    let findings = [
        "queue `q` dropped 15 message(s)",
        "could not copy 1",
        "to a fallback queue",
        "that no subscription matched",
    ];
    node.run("p doctor --json || true", &findings).await;
    node.cluster.process(NodeId(1)).wait_for_line("queue `q` dropped");
    let page = || curl(&[&format!("http://{}/metrics", node.metrics)]);
    let sum = |page: &str, name: &str| -> u64 {
        page.lines()
            .filter(|it| it.starts_with(&format!("posthaste_{name}")))
            .map(|it| it.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
            .sum()
    };
    until("all are counted", async || sum(&page(), "undelivered_total") == 18).await;
    let balance = ["entered_total", "held_messages", "removed_total"]
        .map(|it| sum(&page(), &format!("queue_{it}{{queue=\"q\"")));
    assert_eq!(balance, [25, 7, 18]);
}

#[tokio::test]
async fn a_node_shows_no_counter_of_a_queue_below_its_value_before_a_restart() {
    let (mut cluster, client) = Cluster::with_client(3, &[]).await;
    for _ in 0..5 {
        client.queue("q").send(NewMessage::default(), Default::default()).await.unwrap();
    }
    // A quorum need not include the leader's own disk.
    crate::advice::wait_for_all(&cluster, &client).await;
    let (leader, metrics) = (cluster.leader(&client).await, free_addresses(1).remove(0));
    cluster.kill_all();
    cluster.start_node(leader, &["--metrics", &metrics]);
    let page = || curl(&[&format!("http://{metrics}/metrics")]);
    until("it shows the queue", async || page().contains("{queue=\"q\"}")).await;
    assert!(
        page()
            .lines()
            .filter(|it| it.starts_with("posthaste_queue_sent_total"))
            .all(|it| it.ends_with(" 5"))
    );
}

#[tokio::test]
async fn the_advice_for_a_topic_that_fills_the_cluster_works() {
    let script = "p topic create ev --max-age 1h; seq 6000 | p publish ev - > /dev/null
        p settings set state_bytes_max=1MiB; p topic set ev --max-bytes 10M
        p send q hat || p purge ev
        p topic set ev --max-messages 100; p send q hat || p send q hat";
    Node::start()
        .await
        .run(
            script,
            &[
                "retained messages fill the cluster",
                "topic change TOPIC --max-messages",
                "`purge` is for queues",
            ],
        )
        .await;
}

#[tokio::test]
async fn settings_that_cannot_work_are_warned_about_and_others_can_be_read_back() {
    let node = Node::start().await;
    for (script, expected) in [
        ("! p subscribe q t --where 'price>100'", "to compare numbers"),
        ("! p subscribe q t --where kind==paid", "ambiguous condition"),
        ("! p subscribe q t --where 'kind = paid'", "ambiguous condition"),
        ("! p subscribe q t --where kind=paid,region=eu", "several conditions"),
        (r#"http /topics/t/subscriptions -d '{"queue": "q", "match": "eu.>"}'"#, "ambiguous"),
        ("p subscribe q t --where kind=paid", "q"),
        ("p queue create small --share 1k", "rejects every send"),
        ("! p send q hat --delay 30d", "30d is too long: the maximum is 14d"),
        ("p queue show q", "to t, as subscription"),
        (
            "p subscribe all kept; p topic set kept --max-age 1h; p send all hat; p seek all kept --from start --purge",
            "removes all 1 messages",
        ),
        (
            "p publish kept hat --subject eu --priority 9 --ttl 1h30m; p browse all --json",
            r#""subject":"eu""#,
        ),
        ("http /queues/all/messages", "expires_at_millis"),
        ("p receive all --json", r#""priority":9"#),
    ] {
        node.run(script, &[expected]).await;
    }
}

#[tokio::test]
async fn a_body_that_a_filter_cannot_read_is_reported() {
    let node = Node::start().await;
    let script = r#"policy='{"kind":["paid"]}'; p subscribe all t; p subscribe headers t --filter $policy
        p subscribe paid t --filter $policy --filter-body; p subscribe eu t --match eu --filter $policy --filter-body
        p publish t '{"kind":"paid","x":NaN}'; http /topics/t/messages -d '[]'
        p publish t '{"kind":"paid"}'; p publish t '{"kind":"open"}'
        p dropped list paid > /dev/null || echo nothing to read
        p doctor --json || true"#;
    node.run(script, &["nothing to read", "could not copy 2 message(s)", "publish JSON objects"])
        .await;
    assert_eq!([node.counts("all").await, node.counts("paid").await], [(4, 0), (1, 0)]);
    let page = || curl(&[&format!("http://{}/metrics", node.metrics)]);
    until("they are counted", async || page().contains("undelivered_total{cause=\"missed\"} 2"))
        .await;
}

#[tokio::test]
async fn a_filter_with_a_wildcard_applies_to_every_interface() {
    let node = Node::start().await;
    let script = r#"p topic create t; p queue create q; arn=us-east-1:000000000000
        sns Subscribe -d "TopicArn=arn:aws:sns:$arn:t&Protocol=sqs&Endpoint=arn:aws:sqs:$arn:q" \
            -d 'Attributes.entry.1.key=FilterPolicy&Attributes.entry.1.value={"f":[{"wildcard":"a*.png"}]}'
        for f in ab.png b.png; do p publish t hat --header f=$f; http "/topics/t/messages?header=f=$f" -d hat; done"#;
    node.run(script, &["<SubscriptionArn>"]).await;
    assert_eq!(node.counts("q").await, (2, 0));
}

#[tokio::test]
async fn the_sns_requests_that_the_manual_lists_as_lenient_are_accepted() {
    let script = r#"topic=arn:aws:sns:us-east-1:000000000000:t.fifo; queue=arn:aws:sqs:us-east-1:000000000000:q
        tag() { echo "Tags.member.$1.Key=k&Tags.member.$1.Value=$2"; }
        attribute() { echo "Attributes.entry.1.key=$1&Attributes.entry.1.value=$2"; }
        sns CreateTopic -fd "Name=t.fifo&$(attribute FifoTopic true)&$(tag 1 first)&$(tag 2 last)"
        sns Subscribe -fd "TopicArn=$topic&Protocol=sqs&Endpoint=$queue.fifo" \
            -d "$(attribute RedrivePolicy "{\"deadLetterTargetArn\":\"$queue\"}")"
        sns AddPermission -fd "TopicArn=$topic&Label=l&AWSAccountId.member.1=1&ActionName.member.1=Unknown"
        sns SetTopicAttributes -fd "TopicArn=$topic&AttributeName=FifoTopic&AttributeValue=true"
        sns ListTagsForResource -fd "ResourceArn=$topic""#;
    Node::start().await.run(script, &["<Value>last</Value>"]).await;
}

#[tokio::test]
async fn browsing_returns_as_many_messages_as_were_asked_for() {
    let node = Node::start().await;
    let script = "p topic create t --max-age 1h; p subscribe large t; seq 4100 | p send many -";
    node.run(script, &[]).await;
    let (topic, large) = (node.client.topic("t"), node.client.queue("large"));
    for _ in 0..20 {
        topic.publish(vec![7; 1_000_000].into(), Default::default()).await.unwrap();
    }
    assert!(topic.browse_page(None, 19).await.unwrap().len() < 19);
    for (max, count) in [(19, 19), (100, 20)] {
        assert_eq!(large.browse(None, max).await.unwrap().len(), count);
        assert_eq!(topic.browse(None, max).await.unwrap().len(), count);
    }
    let many = node.client.queue("many").browse(None, 5_000).await.unwrap();
    assert!(
        many.iter()
            .map(|it| it.message.body.to_vec())
            .eq((1..=4_100).map(|it| it.to_string().into_bytes()))
    );
}

#[tokio::test]
async fn dead_letters_that_share_an_id_are_told_apart() {
    let node = Node::start().await;
    let script = "for queue in billing mail; do p queue create $queue --max-deliveries 1 --dead-letter dead; p subscribe $queue t; done
        p publish t hat; p work billing --until-empty -- sh -c 'exit 3'; p work mail --until-empty -- sh -c 'exit 4'";
    node.run(script, &[]).await;
    node.run("p browse dead --json", &["code 3", "code 4"]).await;
    node.run("http '/queues/dead/search?text=code+4'", &["mail"]).await;
    let first = node
        .client
        .queue("dead")
        .receive(1, ReceiveMode::Lease { millis: 600_000 })
        .await
        .unwrap()
        .remove(0)
        .delivery;
    let (id, position) = (first.message.id, first.handle.0.position);
    node.run(
        &format!("p queue redrive dead --id {id}; p delete dead {id} --position {position}"),
        &[],
    )
    .await;
    assert_eq!([node.counts("billing").await, node.counts("mail").await], [(0, 0), (1, 0)]);
}

#[tokio::test]
async fn a_consumer_that_already_waits_or_only_polls_keeps_its_queue() {
    let node = Node::start().await;
    node.run("p queue create waited", &[]).await;
    let script = "p queue change waited --abandon-after 3s; p queue create polled --abandon-after 3s
        for i in $(seq 20); do http /queues/polled/receive -XPOST; sleep 0.2; done; p queue show waited; p queue show polled";
    let queue = node.client.queue("waited");
    let consumer = async { while queue.wait(Duration::from_secs(60)).await.is_ok() {} };
    tokio::select! {
        biased;
        () = consumer => panic!("a wait has failed"),
        () = node.run(script, &[]) => {}
    }
}

#[tokio::test]
async fn a_deleted_fifo_dead_letter_queue_can_be_created_again_and_keeps_its_message() {
    let node = Node::start().await;
    let script = r#"p queue create q.fifo --grouped --max-deliveries 1 --dead-letter dead.fifo; p queue delete dead.fifo
        p send q.fifo hat --group a; p work q.fifo --until-empty -- false
        sqs CreateQueue '{"QueueName": "dead.fifo", "Attributes": {"FifoQueue": "true", "VisibilityTimeout": "7"}}'"#;
    node.run(script, &["QueueUrl"]).await;
    assert_eq!(node.counts("dead.fifo").await, (1, 0));
}

#[tokio::test]
async fn a_send_is_answered_after_its_client_has_closed_its_writing_side() {
    let node = Node::start().await;
    for _ in 0..40 {
        let (mut stream, mut answer) = (TcpStream::connect(&node.http).unwrap(), String::new());
        stream.write_all(b"POST /queues/q/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: 3\r\n\r\nhat").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        stream.read_to_string(&mut answer).unwrap();
        assert_contains(&answer, "position");
    }
    assert_eq!(node.counts("q").await, (40, 0));
}

#[tokio::test]
async fn a_stopping_node_does_not_drive_a_consumer_into_a_busy_loop() {
    let mut node = Node::start().await;
    let pid = node.cluster.process(NodeId(1)).id();
    let script = format!(
        "p queue create q; kill {pid}; polls=0; while http '/queues/q/receive?wait=20s' -f -XPOST; do polls=$((polls + 1)); done; [ $polls -lt 10 ]"
    );
    node.run(&script, &[]).await;
}

#[tokio::test]
async fn the_listener_follows_the_standards_and_amazon_in_rare_requests() {
    let node = Node::start().await;
    let traced = |parent: &str| {
        format!(
            "http /queues/q/messages -d hat -H content-type: -H 'traceparent: {parent}' -H 'tracestate: a=1' -H 'tracestate: b=2'; p receive q --take --json"
        )
    };
    let topic = "-d TopicArn=arn:aws:sns:us-east-1:000000000000:t";
    let structured = |json: &str| {
        format!(
            "p subscribe q t; sns Publish {topic} -d MessageStructure=json -d 'Message={json}'; p receive q --take --json"
        )
    };
    for (script, expected) in [
        ("http /queues -H 'Host: mq.shop.test.'", r#""queues":"#),
        ("http /000000000000/q", "<UnknownOperationException/>"),
        (&traced("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"), "a=1,b=2"),
        (&traced("invalid"), r#""headers":[]"#),
        ("sns CreateTopic -d 'Name=t&DataProtectionPolicy={}'", "Not supported"),
        (
            r#"for policy in '{"a":1}' '{"a": 1}'; do sns CreateTopic -f -d "Name=t&Attributes.entry.1.key=Policy&Attributes.entry.1.value=$policy"; done"#,
            "TopicArn",
        ),
        (&format!("sns GetTopicAttributes {topic}"), "defaultRequestPolicy"),
        (&structured(r#"{"default":"hat","sqs":5}"#), r#""body":"hat""#),
        (&structured(r#"{"default":"","sqs":"cap"}"#), r#""body":"cap""#),
        (
            r#"sqs CreateQueue '{"QueueName": "kms", "Attributes": {"KmsMasterKeyId": "k", "KmsDataKeyReusePeriodSeconds": "60"}}'
            sqs SetQueueAttributes '{"QueueUrl": "kms", "Attributes": {"KmsMasterKeyId": ""}}'
            sqs GetQueueAttributes '{"QueueUrl": "kms", "AttributeNames": ["All"]}' | grep -v KmsData"#,
            "QueueArn",
        ),
    ] {
        node.run(script, &[expected]).await;
    }
}
