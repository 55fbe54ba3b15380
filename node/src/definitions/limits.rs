//! Whether new limits would drop messages that a queue or topic holds.

use super::cluster::ClusterState;
use client::{QueueSettings, Retention, Target, TopicSettings};

const KEYS: [&str; 3] = ["max_age", "max_bytes", "max_messages"];

/// The limits that drop messages, in the order of [`KEYS`].
#[derive(Clone, Copy)]
pub(super) struct Limits([Option<u64>; 3]);

impl Limits {
    pub(super) fn of_queue(settings: &QueueSettings) -> Self {
        let Retention { max_age_millis, max_bytes, max_messages, .. } = settings.retention;
        Self([max_age_millis.filter(|_| settings.expired_to.is_none()), max_bytes, max_messages])
    }

    pub(super) fn of_topic(settings: &TopicSettings) -> Self {
        Self([settings.max_age_millis, settings.max_bytes, settings.max_messages])
    }

    /// The key of a limit that is tighter than `before`, and that the `count` messages of `target` exceed. What the
    /// cluster cannot tell counts as exceeded.
    pub(super) fn newly_exceeded(
        self,
        before: Self,
        cluster: &ClusterState,
        target: &Target,
        count: u64,
    ) -> Option<&'static str> {
        let flow = cluster.details.get(target).and_then(|(_, flow)| flow.as_ref());
        let age = flow.and_then(|it| Some(cluster.now_millis?.saturating_sub(it.oldest?.millis())));
        let held = [age, flow.map(|it| it.held_bytes), Some(count)];
        let is_exceeded = |at: &usize| {
            self.0[*at].is_some_and(|max| {
                [before.0[*at], held[*at]].iter().all(|it| it.is_none_or(|it| it > max))
            })
        };
        (0..KEYS.len()).find(is_exceeded).filter(|_| count > 0).map(|at| KEYS[at])
    }
}
