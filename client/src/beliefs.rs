//! What a client believes, for the simulator to compare with the truth. Only builds with the feature `sim` have this.
//!
//! Only reports. Next: `sim::madsim::client_beliefs` for the rules.

use crate::options::Cluster;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, NodeId, Sequence, SessionId, Term};
use engine::timekeeping::Claim;
use queues::LeaseRef;
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::Instant;

/// Follows all clients of a simulation.
pub trait Observer {
    /// Is called after each turn of a client's background task.
    fn on_turn(&mut self, beliefs: &Beliefs<'_>);

    /// Is called when a worker begins to count on a lease, or on its extension.
    fn on_lease(&mut self, lease: &LeaseBelief);
}

/// The state of one client's background task.
#[derive(Debug)]
pub struct Beliefs<'a> {
    /// Identifies the client among all of this thread.
    pub client: u64,
    /// When the turn began.
    pub now: Instant,
    /// The highest term that it has seen.
    pub term: Term,
    /// The term and the membership index of the view from which it has its list of members.
    pub view: (Term, LogIndex),
    /// The leader in that view.
    pub view_leader: Option<NodeId>,
    /// What its handles are told.
    pub published: &'a Cluster,
    /// The nodes to which it has a connection.
    pub connected: Vec<NodeId>,
    /// The interval that it takes to contain the cluster's time.
    pub time: Option<Claim>,
    /// Its open session.
    pub session: Option<SessionBelief<'a>>,
    /// The most sequence numbers that it may have in flight.
    pub window_max: usize,
    /// Whether it has a connection on which it expects the answers to its blocks.
    pub has_target: bool,
    /// Whether it backs off after a refusal.
    pub is_paused: bool,
    /// The earliest deadline of its unanswered calls.
    pub first_deadline: Option<Instant>,
    /// When it will next look for calls that have timed out.
    pub next_overdue: Option<Instant>,
}

/// The window of a session.
#[derive(Debug)]
pub struct SessionBelief<'a> {
    /// The session's id.
    pub id: SessionId,
    /// All commands before this one are answered.
    pub acked_below: Sequence,
    /// The number of the next command.
    pub next: Sequence,
    /// How many of the first blocks need not be sent now.
    pub sent: usize,
    /// The blocks from `acked_below` to `next`.
    pub blocks: Vec<BlockBelief<'a>>,
}

/// A block in the window.
#[derive(Debug)]
pub struct BlockBelief<'a> {
    /// The number of its first command.
    pub first: Sequence,
    /// The number of its commands.
    pub count: u64,
    /// Its encoding; `None` once it is answered.
    pub bytes: Option<&'a [u8]>,
    /// Whether an answer to it is expected.
    pub is_in_flight: bool,
    /// How often it was sent.
    pub transmissions: u32,
}

/// A worker takes a lease to last for `duration` of log time from no earlier than `since`.
#[derive(Debug)]
pub struct LeaseBelief {
    /// The delivery.
    pub lease: LeaseRef,
    /// When the worker began to count.
    pub since: Instant,
    /// What it has asked for.
    pub duration: Duration,
    /// The end of the lease according to its receive; `None` after an extension.
    pub leased_until: Option<Hlc>,
}

thread_local! {
    /// Each simulation has a thread of its own.
    static OBSERVER: RefCell<Option<Box<dyn Observer>>> = const { RefCell::new(None) };
    static CLIENTS: RefCell<u64> = const { RefCell::new(0) };
}

/// Makes `observer` follow all clients of this thread.
pub fn observe(observer: Box<dyn Observer>) {
    OBSERVER.set(Some(observer));
}

pub(crate) fn report(tell: impl FnOnce(&mut dyn Observer)) {
    OBSERVER.with_borrow_mut(|it| {
        if let Some(observer) = it {
            tell(&mut **observer);
        }
    });
}

pub(crate) fn next_client_number() -> u64 {
    CLIENTS.with_borrow_mut(|count| std::mem::replace(count, *count + 1))
}
