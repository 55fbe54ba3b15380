//! What is going on in the model's queues, for clients that aim their requests at it.

use super::QueueModel;

/// The features that meet in one queue at present.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Situation<'a> {
    pub(crate) queue: &'a str,
    pub(crate) has_messages: bool,
    pub(crate) has_leased: bool,
    pub(crate) has_delayed: bool,
    pub(crate) has_dropped: bool,
    /// Whether a dropped message has a delay left.
    pub(crate) has_dropped_delay: bool,
    pub(crate) has_size_limit: bool,
    pub(crate) bytes_max: Option<u64>,
    pub(crate) is_redriving: bool,
    /// Whether its expiry is suspended after a clock jump.
    pub(crate) is_held: bool,
}

impl QueueModel {
    pub(crate) fn situations(&self) -> impl Iterator<Item = Situation<'_>> {
        self.numbers.iter().map(|(name, number)| {
            let queue = &self.queues[*number];
            let retention = &queue.settings.retention;
            Situation {
                queue: name,
                has_messages: !queue.messages.is_empty(),
                has_leased: queue.counts.leased > 0,
                has_delayed: queue.counts.delayed > 0,
                has_dropped: self.dropped.of(name).next().is_some(),
                has_dropped_delay: self.dropped.of(name).any(|it| it.dropped_due > Some(self.now)),
                bytes_max: retention.max_bytes,
                has_size_limit: retention.max_messages.is_some() || retention.max_bytes.is_some(),
                is_redriving: queue.redrive_at.is_some(),
                is_held: self.leaps.is_held,
            }
        })
    }
}
