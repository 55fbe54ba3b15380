//! The chapters of the tour that use the client library.

use super::{Stop, rights};
use crate::difference;
use crate::madsim::app::Cluster;
use client::{Client, NackOptions, NewMessage, Order, ReceiveOptions, WorkOptions};
use core::fmt::Debug;
use engine::ids::NodeId;
use engine::queue::{LossCause, Retention, Settled};
use std::time::Duration;

pub(super) const CHAPTERS: usize = 3;

pub(super) async fn run(
    chapter: usize,
    cluster: &Cluster,
    client: &Client,
    name: &str,
    node: u64,
) -> Result<(), Stop> {
    match chapter {
        0 => deliveries(client, name).await,
        1 => worker(client, name).await,
        _ => operating(cluster, client, name, NodeId(node)).await,
    }
}

fn check<T: PartialEq + Debug>(call: &str, expected: T, actual: T) -> Result<(), Stop> {
    if expected == actual {
        Ok(())
    } else {
        Err(Stop::Wrong(format!("`{call}`: {}", difference::between(&expected, &actual))))
    }
}

fn dead_letters_after(deliveries: u32, name: &str) -> Retention {
    Retention {
        max_deliveries: Some(deliveries),
        dead_letter: Some(format!("{name}-dead")),
        ..Retention::default()
    }
}

async fn deliveries(client: &Client, name: &str) -> Result<(), Stop> {
    let (queue, dead) = (client.queue(name), client.queue(format!("{name}-dead")));
    queue.set_retention(Retention { max_messages: Some(1), ..dead_letters_after(1, name) }).await?;
    queue.push(NewMessage::default().body("dropped")).await?;
    let receipt = queue.start_push(NewMessage::default().body("kept")).await?.await?.receipt;
    let loss = client.losses().await?.into_iter().find(|it| it.name == name);
    check("losses", Some((LossCause::SizeLimit, 1)), loss.map(|it| (it.cause, it.count)))?;
    check("read_index", true, queue.read_index().await? >= receipt.position.index)?;
    client.wait_until_past(&receipt).await?;

    let first = queue.pull(ReceiveOptions::default()).await?;
    check("pull", vec![receipt.position], first.iter().map(|it| it.handle.0.position).collect())?;
    let (id, handle) = (first[0].message.id, first[0].handle);
    check(
        "leases",
        Some(handle.0.token),
        queue.leases(&[receipt.position]).await?[0].map(|it| it.token),
    )?;
    check("give_back", vec![Settled::Done], queue.give_back(&[handle]).await?)?;
    let again = queue.pull(ReceiveOptions::default()).await?;
    check("pull after give_back", vec![1], again.iter().map(|it| it.attempt).collect())?;
    queue.nack_with(&[again[0].handle], NackOptions::default().reason("broken")).await?;
    let failure = dead.failures(&[id]).await?.remove(0);
    check("failures", Some("broken"), failure.as_ref().and_then(|it| it.cause.reason()))?;
    check(
        "details",
        failure,
        dead.details(&[(id, receipt.position)]).await?.remove(0).and_then(|it| it.failure),
    )?;

    let window = Duration::from_millis(70);
    queue.set_order(Order::SentAt { window }).await?;
    check("ordered_queues", Some(&window), client.ordered_queues().await?.get(name))
}

/// Jobs that outlast their lease are done, and those that fail or exceed their time limit become dead letters.
async fn worker(client: &Client, name: &str) -> Result<(), Stop> {
    let queue = client.queue(name);
    queue.set_retention(dead_letters_after(2, name)).await?;
    for body in ["quick", "slow", "fails", "hangs"] {
        queue.push(NewMessage::default().body(body)).await?;
    }
    let [backoff, lease, slow, limit] = [10, 1_000, 1_500, 2_000].map(Duration::from_millis);
    let options = WorkOptions::default()
        .concurrency(3)
        .lease(lease)
        .backoff(backoff, backoff)
        .time_limit(limit)
        .until_empty();
    let job = move |delivery: client::Delivery| async move {
        match &delivery.message.body[..] {
            b"slow" => madsim_tokio::time::sleep(slow).await,
            b"fails" => return Err("no"),
            b"hangs" => std::future::pending().await,
            _ => {}
        }
        Ok(())
    };
    // A worker does not wait for a message that is backing off, so each delivery may need another.
    for _ in 0..2 {
        queue.work_until(options.clone(), std::future::pending::<()>(), job).await?;
        madsim_tokio::time::sleep(10 * backoff).await;
    }
    let info = queue.describe().await?.info;
    match (info.available + info.leased + info.delayed, info.dead_lettered_total) {
        (0, dead @ ..=2) => check("work_until, dead letters", 2, dead),
        // Faults may end leases.
        (left, dead) => Err(Stop::Interrupted(format!(
            "a worker leaves {left} messages and {dead} dead letters"
        ))),
    }
}

async fn operating(
    cluster: &Cluster,
    client: &Client,
    name: &str,
    node: NodeId,
) -> Result<(), Stop> {
    let receipt = client
        .queue(name)
        .push(NewMessage::default().body(format!("body of {name}")))
        .await?
        .receipt;
    let mut file = Vec::new();
    let header =
        client.backup(node, |bytes| std::io::Write::write_all(&mut file, bytes), drop).await?;
    let has_body = String::from_utf8_lossy(&file).contains(&format!("body of {name}"));
    check(
        "backup, index and body",
        (true, true),
        (header.meta.last.index >= receipt.position.index, has_body),
    )?;
    let is_secured = cluster.shared.lock().secret.is_some();
    check("security", !is_secured, client.security(node).await?.admits_strangers)?;
    if !is_secured {
        return Ok(());
    }

    client.add_user(name, rights(|it| it == "send")).await?;
    let user = Client::connect_as(client.renew_user(name, true).await?, cluster.options()).await?;
    check("whoami", Some(name.to_owned()), user.whoami().await?.map(|it| it.name))?;
    user.queue(name).push(NewMessage::default()).await?;
    client.set_rights(name, rights(|it| it == "manage")).await?;
    check(
        "push without its permission",
        false,
        user.queue(name).push(NewMessage::default()).await.is_ok(),
    )?;
    check("purge", 2, user.queue(name).purge().await?)?;
    client.remove_user(name).await?;
    check("purge by a removed user", false, user.queue(name).purge().await.is_ok())
}
