//! What a gateway can do now: whether it reaches a leader, and how far it is in stopping.
//!
//! Next: `service` for the order of a stop, `reach` for the probe, `health` for what balancers are told.

use std::sync::Arc;
use tokio::sync::watch;

/// How far a gateway is in stopping. It only advances.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Phase {
    #[default]
    Serving,
    /// It is not ready, polls do not wait, and every answer ends its connection.
    Stopping,
    /// It accepts no connections, and idle ones end.
    Closing,
}

/// Whether a gateway gets answers from a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Reach {
    #[default]
    Reached,
    /// Not lately. Requests are held, since a fail-over may be under way.
    Lost,
    /// Not for longer than a fail-over takes. Requests are refused.
    CutOff,
}

/// The state of a node's gateway, for all its threads. A node without a gateway keeps the default.
#[derive(Clone, Debug, Default)]
pub struct Lifecycle(Arc<Channels>);

/// Two channels, so that a change of reach does not wake every idle connection.
#[derive(Debug, Default)]
struct Channels {
    phase: watch::Sender<Phase>,
    reach: watch::Sender<Reach>,
}

impl Lifecycle {
    pub(crate) fn phase(&self) -> Phase {
        *self.0.phase.borrow()
    }

    pub(crate) fn advance(&self, phase: Phase) {
        self.0.phase.send_modify(|present| *present = phase.max(*present));
    }

    /// Completes in this phase or a later one.
    pub(crate) async fn at(&self, phase: Phase) {
        // Cannot fail: this holds the sender.
        let _ = self.0.phase.subscribe().wait_for(|present| *present >= phase).await;
    }

    pub(crate) fn reach(&self) -> Reach {
        *self.0.reach.borrow()
    }

    pub(crate) fn set_reach(&self, reach: Reach) {
        self.0.reach.send_if_modified(|present| std::mem::replace(present, reach) != reach);
    }

    /// Completes once requests are to be refused for want of a leader.
    pub(crate) async fn cut_off(&self) {
        let _ = self.0.reach.subscribe().wait_for(|reach| *reach == Reach::CutOff).await;
    }

    /// Runs `work`; `None` if the gateway is cut off before it completes.
    pub(crate) async fn unless_cut_off<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.cut_off() => None,
        }
    }
}
