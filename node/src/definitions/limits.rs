//! Whether new settings would drop messages that a queue or topic holds. What the cluster cannot tell counts as dropped.

use super::cluster::ClusterState;
use super::queue::message_count;
use client::{QueueSettings, Target, TopicSettings};

const KEYS: [&str; 3] = ["max_age", "max_bytes", "max_messages"];

/// Limits, or what they are compared with, in the order of [`KEYS`]. `u64::MAX` is no limit, or an unknown amount.
type Amounts = [u64; 3];

/// Names the part of a change that would drop retained messages.
pub(super) fn drop_cause_in_topic(
    cluster: &ClusterState,
    name: &str,
    settings: [&TopicSettings; 2],
) -> Option<String> {
    let held = held(cluster, &Target::Topic(name.to_owned()))?;
    let limits = settings.map(|it| amounts([it.max_age_millis, it.max_bytes, it.max_messages]));
    newly_exceeded(limits, held)
}

/// Like [`drop_cause_in_topic`]. Messages that move to `expired_to` wait for room there, so its limits do not matter.
pub(super) fn drop_cause_in_queue(
    cluster: &ClusterState,
    name: &str,
    [before, after]: [&QueueSettings; 2],
) -> Option<String> {
    let held = held(cluster, &Target::Queue(name.to_owned()))?;
    newly_exceeded([before, after].map(QueueSettings::dropping_limits), held).or_else(|| {
        // Any message may have a time to live.
        if before.expired_to.is_some() && after.expired_to.is_none() {
            return Some("the removal of `expired_to`".to_owned());
        }
        let (before, after) = (&before.retention, &after.retention);
        let is_removed = before.dead_letter.is_some() && after.dead_letter.is_none();
        (is_removed && after.max_deliveries.is_some())
            .then(|| "the removal of `dead_letter`".to_owned())
    })
}

/// Whether a queue would be deleted with its messages sooner than before.
pub(super) fn is_abandoned_sooner(settings: [&QueueSettings; 2]) -> bool {
    let [before, after] = amounts(settings.map(|it| it.abandon_after_millis));
    after < before
}

fn amounts<const N: usize>(values: [Option<u64>; N]) -> [u64; N] {
    values.map(|it| it.unwrap_or(u64::MAX))
}

/// `None` if it holds no message.
fn held(cluster: &ClusterState, target: &Target) -> Option<Amounts> {
    let count = match target {
        Target::Queue(name) => message_count(cluster.queues.get(name)?),
        topic => cluster.topics.get(topic.name())?.retained,
    };
    let flow = cluster.details.get(target).map(|(_, flow)| flow);
    let age = flow.and_then(|it| Some(cluster.now_millis?.saturating_sub(it.oldest?.millis())));
    (count > 0).then(|| amounts([age, flow.map(|it| it.held_bytes), Some(count)]))
}

fn newly_exceeded([before, after]: [Amounts; 2], held: Amounts) -> Option<String> {
    let at = (0..KEYS.len()).find(|at| after[*at] < held[*at].min(before[*at]))?;
    Some(format!("the new `{}`", KEYS[at]))
}

/// The most dropped messages that the queues for which `is_affected` holds can have.
pub(super) fn dropped_in(cluster: &ClusterState, is_affected: impl Fn(&str) -> bool) -> u64 {
    // The status lists only the queues that keep most.
    let others = cluster.dropped.queues.iter().filter(|(name, _)| !is_affected(name));
    cluster.dropped.kept.saturating_sub(others.map(|(_, count)| count).sum())
}
