//! A waiting consumer gets its message with the entry that stores it, through each program and protocol.

use crate::delivery::Node;

/// In the script, `waiting N` returns once that many consumers wait.
async fn run(script: &str, expected: &[&str]) {
    let node = Node::start().await;
    let prelude = format!(
        r#"waiting() {{ until curl -s http://{}/metrics | grep -q "^posthaste_queue_waiting_receivers.* $1$"; do sleep 0.05; done; }}
        p queue create q --max-deliveries 1"#,
        node.metrics
    );
    node.run(&format!("{prelude}\n{script}"), expected).await;
}

#[tokio::test]
async fn a_stopped_consumer_costs_its_message_no_attempt() {
    let script = r#"
        posthaste receive q --wait 1m --lease 1h > stopped & stopped=$!
        trap "kill -KILL $stopped || true" EXIT
        waiting 1; kill -STOP $stopped
        p send q first; p receive q --wait 20s --lease 1h --json
        kill -CONT $stopped; waiting 1
        p send q second; wait $stopped; cat stopped"#;
    run(script, &[r#""attempt":1"#, r#""body":"first""#, "second"]).await;
}

#[tokio::test]
async fn a_long_poll_over_sqs_is_delivered_at_the_time_of_its_send() {
    let url = r#""QueueUrl":"http://x/000000000000/q""#;
    let script = format!(
        r#"for round in 1 2 3; do
            sqs ReceiveMessage '{{{url},"WaitTimeSeconds":20,"AttributeNames":["All"]}}' > got & waiting 1
            before=$(p status --json | grep -o '"last_index":[0-9]*' | cut -d: -f2)
            sqs SendMessage '{{{url},"MessageBody":"m"}}' > /dev/null; wait $!; grep -c '"Body":"m"' got; waiting 0
            after=$(p status --json | grep -o '"last_index":[0-9]*' | cut -d: -f2)
            echo "entries: $((after - before))"
        done"#
    );
    run(&script, &["1\nentries: 1\n"]).await;
}
