//! Tests on real nodes that a poison message ends up in the dead-letter queue.

use crate::support::{
    Cluster, LEASE, acknowledge_all, assert_contains, parse_json_lines, posthaste,
    stderr_of_failure, stdout_of_success, wait_for_feature_level,
};
use client::{NewMessage, Settled, Settlement};
use queues::{ReceiveMode, Retention};
use std::time::Duration;

#[tokio::test]
async fn a_message_that_nobody_can_handle_ends_in_the_dead_letter_queue_and_survives_kill_9() {
    let (mut cluster, client) = Cluster::with_client(3, &[]).await;
    let dead_letter = Some("orders.dead".to_owned());
    let retention = Retention { max_deliveries: Some(2), dead_letter, ..Retention::default() };
    let (orders, dead_letters) = (client.queue("orders"), client.queue("orders.dead"));
    wait_for_feature_level(&client).await;
    orders.set_retention(retention.clone()).await.unwrap();
    let id = client.mint_id();
    orders.send(NewMessage::default().id(id).body("poison"), Default::default()).await.unwrap();

    // The first receiver nacks the message; the second lets its lease expire.
    let first = orders.receive(1, LEASE).await.unwrap();
    let nack = (first[0].delivery.handle, Settlement::Release { delay_millis: 0 });
    assert_eq!(orders.settle(&[nack]).await.unwrap(), [Settled::Done]);
    let second = orders.receive(1, ReceiveMode::Lease { millis: 50 }).await.unwrap();
    assert_eq!(second[0].delivery.attempt, 2);

    // Nobody sends anything: the waiting receive is woken by the lease's expiry alone.
    let dead = dead_letters.receive(1, LEASE).wait(Duration::from_secs(20)).await.unwrap();
    let delivery = &dead[0].delivery;
    assert_eq!((delivery.message.id, &*delivery.message.to), (id, "orders"));
    assert_eq!((delivery.attempt, &*delivery.message.body), (3, &b"poison"[..]));

    cluster.kill_all();
    cluster.start_all(&[]);
    let queues = client.list().await.unwrap();
    let counts = queues.iter().map(|queue| (queue.leased, queue.dead_lettered_total));
    assert_eq!(counts.collect::<Vec<_>>(), [(0, 1), (1, 0)]);
    assert_eq!(queues[0].retention, retention);
    acknowledge_all(&dead_letters, &dead).await;
}

#[tokio::test]
async fn the_command_line_tells_why_a_dead_letter_failed_and_moves_it_back() {
    let (cluster, client) = Cluster::with_client(1, &[]).await;
    let nodes = cluster.addresses.join(",");
    let run = |line: &str| posthaste(&Vec::from_iter(line.split(' ').chain(["--nodes", &nodes])));
    let output = |line: &str| stdout_of_success(&run(line));
    let json = |line: &str| parse_json_lines(&output(&format!("{line} --json"))).remove(0);
    assert_contains(&stderr_of_failure(2, &run("queue create q --backoff 5m..1s")), "like 1s..5m");
    output("queue create q --max-deliveries 1 --dead-letter dead --backoff 1s..5m");
    assert_eq!(
        json("queue show q")["backoff"],
        serde_json::json!({"first_ms": 1_000, "max_ms": 300_000})
    );
    assert!(json("queue change q --unset backoff")["backoff"].is_null());

    output("send q poison");
    let received = json("receive q");
    let [id, handle] = ["id", "handle"].map(|name| received[name].as_str().unwrap());
    output(&format!("nack q {handle} --reason no\x1bcustomer"));
    let failure = &json("browse dead")["failure"];
    assert_eq!(
        [&failure["queue"], &failure["cause"], &failure["reason"]],
        ["q", "nacked", "no\x1bcustomer"]
    );
    let shown = output(&format!("get dead {id}"));
    assert!(
        shown.contains("failed       in q at ")
            && shown.contains("customer")
            && !shown.contains('\x1b'),
        "{shown}"
    );

    output(&format!("queue redrive dead --id {id}"));
    assert_contains(
        &stderr_of_failure(5, &run(&format!("queue redrive dead --id {id}"))),
        "no available message",
    );
    assert_eq!(client.queue("q").describe().await.unwrap().info.available, 1);
}
