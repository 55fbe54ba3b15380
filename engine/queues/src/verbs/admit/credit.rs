//! What a transaction may store in a full cluster or queue, in return for the messages that it acknowledges. Since
//! level 9.

use crate::protocol::transaction::PutView;
use crate::state::State;
use crate::state::accounts::message_bytes;
use crate::state::quotas::RESERVE_FACTOR;
use crate::store::message::{QueueId, Slot};
use crate::verbs::route::Route;
use alloc::collections::{BTreeMap, BTreeSet};
use engine::limits::usage::weight;

/// The limits that do not apply to a transaction.
#[derive(Debug)]
pub(in crate::verbs) struct Credit {
    pub(super) state: bool,
    /// The queues whose quotas do not apply.
    pub(super) queues: BTreeSet<QueueId>,
}

impl Credit {
    pub(in crate::verbs) const NONE: Self = Self { state: false, queues: BTreeSet::new() };
}

impl State {
    pub(in crate::verbs) fn credit_for(
        &self,
        acknowledged: &[Slot],
        puts: &[PutView<'_>],
        routes: &[Option<Route>],
    ) -> Credit {
        // The change of each queue's backlog; `None` stands for new queues and for topics.
        let mut growth = BTreeMap::<Option<QueueId>, i64>::new();
        let weight_in = |queue: QueueId| message_bytes(&self.queues[queue]);
        for &slot in acknowledged {
            let queue = self.messages[slot].queue;
            *growth.entry(Some(queue)).or_default() -=
                (weight_in(queue) + self.messages.extension_bytes(slot)).cast_signed();
        }
        for (put, route) in puts.iter().zip(routes) {
            let options = &put.sending.options;
            let urgency = u64::from(options.priority > 0 || options.ttl_millis.is_some())
                * weight::URGENCY_BYTES;
            let tenant = self.tenant_of_new(&put.sending.sent);
            let tenancy = tenant.map_or(0, |it| weight::TENANCY_BYTES + it.len() as u64);
            let mut add = |queue: Option<QueueId>, bytes: u64| {
                let is_job =
                    options.track || queue.is_some_and(|it| self.queues[it].meta.tracks_all());
                let job = u64::from(is_job) * weight::JOB_BYTES;
                *growth.entry(queue).or_default() += (bytes + urgency + tenancy + job).cast_signed()
            };
            if let Some(route) = route {
                route
                    .queues()
                    .for_each(|it| add(Some(it), weight_in(it) + weight::COPY_EXTRA_BYTES));
                route
                    .retained_by
                    .iter()
                    .for_each(|it| add(None, weight_in(*it) + weight::COPY_EXTRA_BYTES));
            } else {
                let queue = self.queues.find(put.to());
                add(queue, queue.map_or(weight::QUEUE_OVERHEAD_BYTES, weight_in));
            }
        }
        let queues = |grows: bool| {
            growth.iter().filter_map(move |(queue, bytes)| queue.filter(|_| (*bytes > 0) == grows))
        };
        // Ids, keys and calls expire by themselves, so waiting for them is no deadlock.
        let expiring_bytes =
            self.state_size_usage(0).used - self.accounts.bytes() - self.schedules.state_bytes();
        let state = !acknowledged.is_empty()
            && expiring_bytes / RESERVE_FACTOR < self.quotas.state_bytes
            && (growth.values().sum::<i64>() <= 0 || self.has_reserve_for(queues(true)));
        Credit { state, queues: queues(false).collect() }
    }
}
