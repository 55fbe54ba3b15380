//! Lets a simulated run look into its maps and their lease holders. Other builds have none of this.
//!
//! Next: `map::store::audit` for the rules of a store.

use engine::ids::{LogIndex, Term};
use std::cell::RefCell;
use std::rc::Rc;
use tokio::time::Instant;

thread_local! {
    /// Each run has a thread of its own.
    static OBSERVER: RefCell<Option<Rc<dyn LeaseObserver>>> = RefCell::default();
}

/// The start of an entry, or one of its commands. Steps are ordered as they are applied, also across a restore.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Step {
    /// The term of the entry.
    pub term: Term,
    /// The index of the entry.
    pub index: LogIndex,
    /// The offset of the command in the entry.
    pub command: Option<u32>,
    /// The log time of the entry.
    pub log_millis: u64,
}

/// A lease that is held, or waits for its lock. Its times are log time.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTimes {
    /// The number of the lease.
    pub number: u64,
    /// When it is due.
    pub expires_at_millis: u64,
    /// The term of its last renewal; `None` once it has been extended for a failover.
    pub renewed_in: Option<u64>,
    /// When it is due, with the extension that a failover has earned it.
    pub ends_at_millis: u64,
}

/// Gets both sides of each lease.
pub trait LeaseObserver {
    /// A node has applied `step`, and then has these leases. Before `has_queues`, no failover extends them.
    fn on_applied(&self, _step: Step, _leases: &[LeaseTimes], _has_queues: bool) {}

    /// The holder of a lease believes from now on that it lasts `until` then, or no longer that it lasts.
    fn on_belief(&self, _number: u64, _until: Option<Instant>) {}
}

/// Checks the stores and ignores the leases.
impl LeaseObserver for () {}

/// Audits all maps of the current run after each step, which takes time in proportion to their size.
pub fn enable(observer: impl LeaseObserver + 'static) {
    OBSERVER.set(Some(Rc::new(observer)));
}

pub(crate) fn observer() -> Option<Rc<dyn LeaseObserver>> {
    OBSERVER.with_borrow(Clone::clone)
}
