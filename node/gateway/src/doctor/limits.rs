//! The messages that a limit holds back for good, or until they expire.

use super::Finding;
use super::Urgency::{Later, Soon};
use crate::tenant_forms::describe_hold;
use client::{Client, HeldBack, HeldBy, QueueInfo};
use server::shell::quoted;

/// Each takes a query.
const QUEUES_MAX: usize = 1_000;

/// Judges each queue by its oldest available message.
pub async fn limit_findings(client: &Client, all: &[QueueInfo], now_millis: u64) -> Vec<Finding> {
    let mut found = Vec::new();
    for queue in all.iter().filter(|it| it.available > 0).take(QUEUES_MAX) {
        if let Ok(Some(held)) = client.queue(&queue.name).held_back().await {
            found.extend(finding(queue, held, now_millis));
        }
    }
    found
}

fn finding(queue: &QueueInfo, held: HeldBack, now_millis: u64) -> Option<Finding> {
    let is_paused = held.by == HeldBy::TenantPause;
    let wait_millis = held.until.map_or(0, |it| it.millis().saturating_sub(now_millis));
    let expires = queue.retention.max_age_millis.is_some_and(|age| is_paused || wait_millis > age);
    // Backticks mark the command to run, so a name that contains one could inject a command.
    let (name, count) = (queue.name.replace('`', "?"), held.messages);
    let what =
        format!("{count} message(s) in queue `{name}` are held back by {}", describe_hold(held.by));
    let look = match held.by {
        HeldBy::Snooze | HeldBy::Rate => format!("see `posthaste queue show {}`", quoted(&name)),
        _ => format!("see `posthaste tenant list {}`", quoted(&name)),
    };
    match expires {
        true => Some(Soon.new_finding(
            format!("{what}, for longer than the queue's max_age allows"),
            format!("{look}, and raise that limit or max_age"),
        )),
        false => is_paused
            .then(|| Later.new_finding(what, format!("{look}, and raise its concurrency from 0"))),
    }
}
