//! The messages that a limit holds back for long, or until they expire.

use super::Finding;
use super::Urgency::{Later, Soon};
use client::{Client, HeldBack, HeldBy, QueueInfo};
use server::shell::quoted;

/// Each takes two queries.
const QUEUES_MAX: usize = 1_000;
/// A snooze of a whole queue is reported if it lasts longer than this.
const SNOOZE_MILLIS_MAX: u64 = 10 * 60_000;

/// Judges each queue by its oldest available message, and by as many tenants as one read shows to this user.
pub async fn limit_findings(client: &Client, all: &[QueueInfo], now_millis: u64) -> Vec<Finding> {
    let mut found = Vec::new();
    for queue in all.iter().filter(|it| it.available > 0).take(QUEUES_MAX) {
        let it = client.queue(&queue.name);
        let (oldest, page) = tokio::join!(biased; it.held_back(), it.tenant_page(None, u32::MAX));
        let of_tenants = page.unwrap_or_default().tenants.into_iter().filter_map(|it| it.held_back);
        let holds =
            oldest.ok().flatten().into_iter().chain(of_tenants).filter(|it| it.messages > 0);
        found.extend(
            holds.filter_map(|it| finding(queue, it, now_millis)).min_by_key(|it| it.urgency),
        );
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
        format!("{count} message(s) in queue `{name}` are held back by {}", held.by.description());
    let look = match held.by {
        HeldBy::Snooze if expires || wait_millis > SNOOZE_MILLIS_MAX => {
            return Some(Soon.new_finding(
                what,
                format!("to end that, run `posthaste tenant wake {}`", quoted(&name)),
            ));
        }
        HeldBy::TenantSnooze if expires => {
            let remedy =
                format!("see `posthaste tenant list {}`, and wake that tenant", quoted(&name));
            return Some(Soon.new_finding(
                format!("{what}, for longer than the queue's max_age allows"),
                remedy,
            ));
        }
        HeldBy::Rate => format!("see `posthaste queue show {}`", quoted(&name)),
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
