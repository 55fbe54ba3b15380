//! A gateway's current state: whether it reaches a leader, whether the node's definitions are applied, and its
//! shutdown phase.
//!
//! Next: `service` for the shutdown sequence, `reach` for the probe, `health` for what load balancers see.

use server::locked::Locked;
use std::sync::{Arc, MutexGuard};
use tokio::sync::Notify;

/// The shutdown phase of a gateway. It only advances.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Phase {
    #[default]
    Serving,
    /// The gateway reports "not ready", long polls return early, and every response closes its connection.
    Stopping,
    /// The gateway accepts no connections, and closes idle ones.
    Closing,
}

/// Whether a gateway gets answers from a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum LeaderReachability {
    #[default]
    Reached,
    /// No leader has answered recently. Requests wait, since a fail-over may be under way.
    Lost,
    /// No leader has answered for longer than a fail-over takes. Requests are refused.
    CutOff,
}

/// How far a node is with the file of `--definitions`.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum DefinitionsState {
    /// They are applied as far as the cluster allows, or there are none.
    #[default]
    Applied,
    /// The node is not ready, and requests wait.
    Pending,
}

/// The shutdown phase and leader reachability of a node's gateway, shared between threads. A node without a gateway
/// keeps the default.
#[derive(Clone, Debug, Default)]
pub struct Lifecycle(Arc<Channels>);

/// The shutdown phase and leader reachability, in separate channels so that a change of [`LeaderReachability`] does not
/// wake every idle connection.
#[derive(Debug, Default)]
struct Channels {
    phase: Signal<Phase>,
    reach: Signal<LeaderReachability>,
    definitions: Signal<DefinitionsState>,
}

/// A value that tasks can wait for. Tokio's `watch` wakes its waiters in a random order, which would make simulations
/// nondeterministic.
#[derive(Debug, Default)]
struct Signal<T> {
    value: Locked<T>,
    changed: Notify,
}

impl<T: Copy + PartialEq> Signal<T> {
    fn lock(&self) -> MutexGuard<'_, T> {
        self.value.lock()
    }

    fn update(&self, change: impl FnOnce(T) -> T) {
        let mut value = self.lock();
        let new = change(*value);
        if std::mem::replace(&mut *value, new) != new {
            drop(value);
            self.changed.notify_waiters();
        }
    }

    async fn wait_for(&self, is_awaited: impl Fn(T) -> bool) {
        loop {
            // This future sees every change from now on, even before it is polled.
            let changed = self.changed.notified();
            if is_awaited(*self.lock()) {
                return;
            }
            changed.await;
        }
    }
}

impl Lifecycle {
    /// Records how far the node is with its definitions.
    #[doc(hidden)]
    pub fn set_definitions_state(&self, state: DefinitionsState) {
        self.0.definitions.update(|_| state);
    }

    pub(crate) fn definitions_state(&self) -> DefinitionsState {
        *self.0.definitions.lock()
    }

    pub(crate) fn phase(&self) -> Phase {
        *self.0.phase.lock()
    }

    pub(crate) fn advance(&self, phase: Phase) {
        self.0.phase.update(|present| phase.max(present));
    }

    /// Waits until the gateway has reached this phase or a later one.
    pub(crate) async fn wait_for_phase(&self, phase: Phase) {
        self.0.phase.wait_for(|present| present >= phase).await;
    }

    pub(crate) fn leader_reachability(&self) -> LeaderReachability {
        *self.0.reach.lock()
    }

    pub(crate) fn set_leader_reachability(&self, reach: LeaderReachability) {
        self.0.reach.update(|_| reach);
    }

    /// Waits until no leader has answered for so long that requests must be refused.
    pub(crate) async fn wait_until_leader_unreachable(&self) {
        self.0.reach.wait_for(|reach| reach == LeaderReachability::CutOff).await;
    }

    /// Runs `work`; `None` if the gateway is cut off from the leader first.
    pub(crate) async fn unless_leader_unreachable<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.wait_until_leader_unreachable() => None,
        }
    }
}
