//! The health and the metrics of a node, for a program that embeds it and has an HTTP server of its own.
//!
//! Next: `metrics` for the values. The gateway serves both for the queues.

use crate::metrics::{self, Format, Recorder, Sample};
use crate::published::Published;
use crate::security::Security;
use engine::ids::Term;
use engine::raft::Raft;
use engine::replica::Replica;
use engine::state_machine::StateMachine;
use engine::time::Now;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::timeout;

/// How long a probe waits for the node's event loop to respond.
pub const NODE_LOOP_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const DISK_STALLED: &str =
    "the node's disk is stalled: a write or read does not finish; check the disk";
/// Why a node is not ready that hears its leader, and cannot reach it.
pub const LEADER_UNREACHABLE: &str =
    "the node gets no answer from the leader; can it connect to the other members?";
/// Why a node is not ready whose state machine hangs.
pub const MACHINE_STALLED: &str = "a call of the state machine has exceeded stall_timeout; restart the node if it does not return";
const TRYING_MIGRATION: &str = "the node is trying the migration of its state machine; if that does not end, roll the node back";
const BOOTSTRAPPING: &str =
    "the node knows no leader: its first start waits for all initial members; see its log";
/// The most probes that wait for the loop; further ones wait to be taken.
const PROBES_MAX: usize = 16;

/// Why a node cannot report, or should get no clients.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotReady(String);

type Report = (Sample, Result<(), NotReady>);

/// Where a node is in its life.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Phase {
    /// It waits for the other initial members.
    Bootstrapping,
    #[default]
    Opening,
    /// Its loop runs, and it does not lead.
    Following,
    /// It leads, and has applied an entry of this term, and so all earlier ones.
    Leading(Term),
    Stopped,
}

/// Asks a node for its metrics and its health. It may be cloned, and outlive the node.
#[derive(Clone, Debug)]
pub struct Monitor {
    probes: mpsc::Sender<oneshot::Sender<Report>>,
    wake: Arc<Notify>,
    phase: Arc<Published<Phase>>,
}

impl Monitor {
    #[doc(hidden)]
    #[must_use]
    pub fn new(wake: Arc<Notify>) -> (Self, Monitored) {
        let phase = Arc::<Published<Phase>>::default();
        let (probes, pending) = mpsc::channel(PROBES_MAX);
        let monitored = Monitored {
            probes: pending,
            phase: phase.clone(),
            wake: wake.clone(),
            recorder: Recorder::default(),
            is_leader_link_up: true,
        };
        (Self { probes, wake, phase }, monitored)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn phase(&self) -> &Published<Phase> {
        &self.phase
    }

    /// The node's metrics, in the text format of Prometheus.
    ///
    /// # Errors
    /// The node has not started, has stopped, or its loop is stuck.
    pub async fn metrics(&self) -> Result<String, NotReady> {
        Ok(metrics::write(self.probe().await?.0, Format::Prometheus))
    }

    /// Whether the node has a leader, has caught up with it, and votes unless it is meant to be a learner. It is then
    /// safe to stop the next node.
    ///
    /// # Errors
    /// Why it does not.
    pub async fn readiness(&self) -> Result<(), NotReady> {
        self.probe().await?.1
    }

    async fn probe(&self) -> Result<Report, NotReady> {
        if self.phase.get() == Phase::Bootstrapping {
            return Err(NotReady(BOOTSTRAPPING.to_owned()));
        }
        let probe = async {
            let (answer, answered) = oneshot::channel();
            self.probes.send(answer).await.ok()?;
            self.wake.notify_one();
            answered.await.ok()
        };
        match timeout(NODE_LOOP_TIMEOUT, probe).await {
            Ok(report) => report.ok_or_else(|| NotReady("the node has stopped".to_owned())),
            Err(_) => Err(NotReady(format!(
                "the node's event loop has been stalled for {NODE_LOOP_TIMEOUT:?}"
            ))),
        }
    }
}

/// The loop's end of a [`Monitor`], with what the replica itself does not count.
#[derive(Debug)]
pub struct Monitored {
    phase: Arc<Published<Phase>>,
    pub(crate) wake: Arc<Notify>,
    probes: mpsc::Receiver<oneshot::Sender<Report>>,
    pub(crate) recorder: Recorder,
    pub(crate) is_leader_link_up: bool,
}

impl Drop for Monitored {
    fn drop(&mut self) {
        self.phase.set(Phase::Stopped);
    }
}

impl Monitored {
    pub(crate) fn on_turn(
        &mut self,
        now: Now,
        replica: &Replica<impl StateMachine>,
        security: Option<&Security>,
    ) {
        let raft = replica.raft();
        self.recorder.on_turn(now, raft);
        // Only a committed entry makes sure that no crash lets the term be used again.
        let leads = raft.is_leader() && raft.term_at(replica.applied_index()) == Some(raft.term());
        self.phase.set(if leads { Phase::Leading(raft.term()) } else { Phase::Following });
        for _ in 0..PROBES_MAX {
            let Ok(answer) = self.probes.try_recv() else { return };
            let readiness = match check_replica(now, replica, self.recorder.condition.is_caught_up)
            {
                _ if replica.is_trying_migration() => Err(TRYING_MIGRATION.to_owned()),
                _ if replica.machine_health().is_stalled => Err(MACHINE_STALLED.to_owned()),
                Ok(_) if !self.is_leader_link_up => Err(LEADER_UNREACHABLE.to_owned()),
                other => other.map(drop),
            };
            let _gone = answer.send((
                Sample::of(now, replica, &self.recorder, security),
                readiness.map_err(NotReady),
            ));
        }
    }
}

/// Returns a remark to append to "ready", or as an error the reason why the node is not ready.
pub fn check_replica(
    now: Now,
    replica: &Replica<impl StateMachine>,
    is_caught_up: bool,
) -> Result<&'static str, String> {
    let (raft, status) = (replica.raft(), replica.status());
    if status.is_removed {
        return Err("the node was removed from the cluster; stop it".to_owned());
    }
    if let Some(index) = replica.state_checks().disputed_at {
        return Err(format!(
            "the states of the voters differ after entry {index}, and no majority agrees; run `posthaste doctor`"
        ));
    }
    let why = if status.leader.is_none() && (raft.is_healing() || raft.has_uncertain_tail()) {
        "the node knows no leader, and its log is torn or corrupt; run `posthaste doctor`"
            .to_owned()
    } else if status.leader.is_none() {
        "the node knows no leader; check that a majority of the members is running and reachable"
            .to_owned()
    } else if status.missing > 0 {
        format!("the node is fetching {} missing entries from other nodes", status.missing)
    } else if !is_caught_up {
        format!("the node is catching up, and has applied entry {}", status.applied_index)
    } else if is_joining(raft) {
        "the node is joining, and does not vote yet; see `posthaste members`".to_owned()
    } else if !status.is_fit {
        "the node's disk, clock or state machine is too slow or unhealthy; see its log".to_owned()
    } else if status.room.shortage.is_some() {
        // Only sends are refused. The node must stay ready, so that receivers can drain queues and free disk space.
        return Ok(", but the cluster rejects sends because disk space is low");
    } else {
        return Ok(if status.room.is_short { ", but low on disk space" } else { "" });
    };
    Err(if raft.has_stalled_disk(now.monotonic) { DISK_STALLED.to_owned() } else { why })
}

/// Whether the node is to become a voter, and the others cannot rely on its vote yet.
fn is_joining(raft: &Raft) -> bool {
    let (node, (_, committed)) = (raft.node(), raft.membership_at(raft.commit_index()));
    match committed.member(node) {
        Some(_) if committed.is_voter(node) => {
            committed.is_joint() && !committed.outgoing().contains(&node)
        }
        Some(learner) => learner.is_joining,
        None => true,
    }
}
