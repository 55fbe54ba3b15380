//! What is going on in the model's queues, for clients that aim their requests at it.

use super::QueueModel;
use crate::workloads::workload::Situation;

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
