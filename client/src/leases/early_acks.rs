//! Tells workers of the acknowledgements that their handlers make themselves, as in a transaction.
//!
//! Such a message has no lease to extend. A worker would take that for a lost lease, and cancel a job that is never retried.

use super::{Lease, Leases, lock};
use crate::message::Handle;
use std::sync::{Arc, Mutex, Weak};

/// The leases of a client's running workers, each with the name of its queue.
#[derive(Default, Debug)]
pub(crate) struct WorkerLeases(Mutex<Vec<(String, Weak<Leases>)>>);

impl WorkerLeases {
    pub(crate) fn register(&self, queue: &str) -> Arc<Leases> {
        let (leases, mut all) = (Arc::default(), lock(&self.0));
        all.retain(|(_, leases)| leases.strong_count() > 0);
        all.push((queue.to_owned(), Arc::downgrade(&leases)));
        leases
    }

    pub(crate) fn find(&self, queue: &str, handle: Handle) -> Option<Arc<Lease>> {
        let all = lock(&self.0);
        all.iter().filter(|it| it.0 == queue).find_map(|it| it.1.upgrade()?.find(handle))
    }

    /// Must be called before acknowledgements are sent. Each has its index in the call, its queue and its handle.
    pub(crate) fn begin_acks<'a>(
        &self,
        acks: impl Iterator<Item = (usize, &'a str, Handle)> + Clone,
    ) -> AcksInFlight {
        let mut held = Vec::new();
        for (queue, leases) in lock(&self.0).iter() {
            let Some(leases) = leases.upgrade() else { continue };
            let its = acks.clone().filter(|(_, name, _)| name == queue);
            held.extend(its.filter_map(|(index, _, handle)| Some((index, leases.find(handle)?))));
        }
        held.iter().for_each(|(_, lease)| lease.begin_ack());
        AcksInFlight(held)
    }
}

/// The acknowledgements of one call whose leases a worker holds.
pub(crate) struct AcksInFlight(Vec<(usize, Arc<Lease>)>);

impl AcksInFlight {
    /// Records which of them have taken effect, by their index.
    pub(crate) fn confirm(mut self, is_done: impl Fn(usize) -> bool) {
        self.0.drain(..).for_each(|(index, lease)| lease.end_ack(is_done(index)));
    }
}

impl Drop for AcksInFlight {
    fn drop(&mut self) {
        self.0.iter().for_each(|(_, lease)| lease.end_ack(false));
    }
}
