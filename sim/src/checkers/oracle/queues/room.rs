//! Since level 9: when the reference model lets stored messages wait for room, and what it lends to transactions.

use super::QueueModel;
use super::queue::{HoldState, QueueNumber};
use super::routing::Route;
use crate::checkers::coverage::pairs::Transition;
use engine::ids::Position;
use engine::limits::usage::weight;
use queues::{FailureCause, Put};
use std::collections::BTreeMap;

/// The weight that a redrive or replay reckons for each message, without its lease.
const BACKLOG_MESSAGE_BYTES: u64 = 512;

/// The limits from which a transaction is exempt: that of the state, and the quotas of these queues.
#[derive(Default)]
pub(super) struct Credit {
    pub(super) state: bool,
    pub(super) queues: Vec<QueueNumber>,
}

impl QueueModel {
    pub(super) fn must_dead_letter_wait(&self, from: QueueNumber, to: Option<&str>) -> bool {
        let is_full = |to: &QueueNumber| {
            !self.queues[*to].messages.is_empty()
                && !self.is_stalled(*to)
                && (self.check_share(*to).is_err()
                    || self.keeps_dropped() && self.queues[*to].reached_size_limit().is_some())
        };
        self.has_contract()
            && !self.queues[from].is_room
            && to.and_then(|to| self.numbers.get(to)).is_some_and(is_full)
    }

    pub(super) fn wait_for_room(
        &mut self,
        queue: QueueNumber,
        position: Position,
        cause: FailureCause,
    ) {
        self.note_transition(queue, position, Transition::Blocked);
        let until = self.now.after_millis(1_000 + self.queues[queue].messages.len() as u64);
        self.set_holder(queue, position, HoldState::Delay { until });
        let place = self.sort_key(position);
        self.queues[queue].change_message(place, |it| {
            (it.lapsed, it.pending_ttl, it.is_backing_off, it.pending_cause) =
                (None, it.ttl.take(), false, Some(cause))
        });
    }

    pub(super) fn is_too_large(&self, queue: QueueNumber, len: u32) -> bool {
        self.has_contract()
            && self.queues[queue].settings.retention.max_bytes.is_some_and(|max| max < len.into())
            && !self.queues[queue].rejects()
    }

    pub(super) fn has_room_for_backlog(&self, number: QueueNumber, len: u32) -> bool {
        let queue = &self.queues[number];
        let bytes =
            || queue.messages.values().map(|it| it.len).chain([len]).map(u64::from).sum::<u64>();
        let ignored = self.undrainable(number);
        let leases = (queue.counts.available + 1) * weight::LEASE_OR_DELAY_BYTES;
        let is_full = queue
            .settings
            .retention
            .max_messages
            .is_some_and(|max| queue.messages.len() as u64 - ignored.0 >= max)
            || queue.settings.retention.max_bytes.is_some_and(|max| bytes() - ignored.1 > max)
            || queue.settings.share_bytes.is_some_and(|max| {
                self.queue_use(number).bytes + BACKLOG_MESSAGE_BYTES + leases >= max
            });
        !is_full || self.is_stalled(number) || queue.messages.is_empty() || !self.has_contract()
    }

    pub(super) fn has_reserve_for(&self, queues: &[QueueNumber]) -> bool {
        let max = self.pools.state_bytes_max;
        let is_short = |it: &QueueNumber| {
            let (queue, ignored) = (&self.queues[*it], self.undrainable(*it).0);
            queue.messages.len() as u64 == ignored
                || self.queue_use(*it).bytes
                    - ignored * (queue.message_weight() + weight::LEASE_OR_DELAY_BYTES)
                    < max / 16
        };
        self.has_contract()
            && self.backlog_and_expiring_bytes().0 < max.saturating_mul(2)
            && queues.iter().all(is_short)
    }

    pub(super) fn credit(
        &self,
        acknowledged: &[(QueueNumber, Position)],
        puts: &[Put],
        routes: &[Option<Route>],
    ) -> Credit {
        if acknowledged.is_empty() {
            return Credit::default();
        }
        let plain = |queue: QueueNumber| self.queues[queue].message_weight();
        let (mut freed, mut added) = (BTreeMap::<_, u64>::new(), BTreeMap::<_, u64>::new());
        for &(queue, position) in acknowledged {
            *freed.entry(Some(queue)).or_default() +=
                plain(queue) + self.message(queue, position).expect("it is leased").extra_bytes();
        }
        for (Put { message, options, .. }, route) in puts.iter().zip(routes) {
            let urgency = u64::from(options.priority > 0 || options.ttl_millis.is_some())
                * weight::URGENCY_BYTES;
            let tenancy =
                self.tenant_of_new(message).map(|it| weight::TENANCY_BYTES + it.len() as u64);
            let extras = urgency + tenancy.unwrap_or(0);
            let job = |queue: Option<QueueNumber>| {
                u64::from(options.track || queue.is_some_and(|it| self.tracks_all(it)))
                    * weight::JOB_BYTES
            };
            let Some(route) = route else {
                let queue = self.numbers.get(&message.to).copied();
                *added.entry(queue).or_default() +=
                    extras + job(queue) + queue.map_or(weight::QUEUE_OVERHEAD_BYTES, plain);
                continue;
            };
            for &queue in route.copies.iter().map(|it| &it.1).chain(&route.retained) {
                *added.entry(Some(queue)).or_default() +=
                    extras + job(Some(queue)) + plain(queue) + weight::COPY_EXTRA_BYTES;
            }
        }
        let reached = added.keys().flatten().filter(|it| !self.queues[**it].is_topic);
        let (growing, queues): (Vec<_>, _) =
            reached.partition(|it| added.get(&Some(**it)) > freed.get(&Some(**it)));
        let is_covered =
            added.values().sum::<u64>() <= freed.values().sum() || self.has_reserve_for(&growing);
        Credit {
            state: is_covered
                && self.backlog_and_expiring_bytes().1
                    < self.pools.state_bytes_max.saturating_mul(2),
            queues,
        }
    }
}
