//! The properties checked in every state: the safety properties of Figure 3 of the Raft paper, no acknowledged entry is
//! lost, and the engine's own invariants. Also the witnesses: situations that must occur at least once, to show that a
//! passing check is not vacuous.
//!
//! Next: `model`, whose states these are about.

use super::member::MemberSummary;
use super::model::RaftGroupModel;
use super::state::{State, ViolatedProperty};
use engine::ids::{LogIndex, LogPosition, Term};
use stateright::Property;
use std::sync::atomic::{AtomicBool, Ordering};

/// The properties that must hold in every state.
pub(super) fn all() -> Vec<Property<RaftGroupModel>> {
    vec![
        Property::always("election safety: one leader a term (§5.2)", |_, state: &State| {
            state.broken != Some(ViolatedProperty::ElectionSafety)
        }),
        Property::always("log matching: equal entries have equal pasts (§5.3)", log_matching),
        Property::always(
            "leader completeness: a leader has all that was committed before its term (§5.4)",
            leader_completeness,
        ),
        Property::always(
            "state machine safety: one entry is committed at an index (§5.4.3)",
            |_, state: &State| state.broken != Some(ViolatedProperty::StateMachineSafety),
        ),
        Property::always(
            "nothing acknowledged is lost: what was committed is on the disks of a quorum",
            nothing_lost,
        ),
        Property::always("the engine's own invariants hold", |_, state: &State| {
            state.broken != Some(ViolatedProperty::Invariant)
        }),
    ]
}

/// Raft's Log Matching property: two logs with the same term at an index are identical up to that index.
fn log_matching(group: &RaftGroupModel, state: &State) -> bool {
    let summaries = group.summaries(state);
    summaries.iter().enumerate().all(|(at, one)| {
        summaries[at + 1..].iter().all(|other| {
            let (one, other) = (one.log.as_slice(), other.log.as_slice());
            let agreement = one.iter().zip(other).rposition(|(a, b)| a == b);
            agreement.is_none_or(|last| one[..last] == other[..last])
        })
    })
}

fn leader_completeness(group: &RaftGroupModel, state: &State) -> bool {
    let (committed, committed_in) = (&state.history.committed, &state.history.committed_in);
    group.summaries(state).iter().filter(|summary| summary.is_leader).all(|leader| {
        let log = leader.log.as_slice();
        committed.as_slice().iter().zip(committed_in.as_slice()).enumerate().all(
            |(at, (term, committed_in))| *committed_in >= leader.term || log.get(at) == Some(term),
        )
    })
}

/// Every committed entry is durable on a quorum of the voters that made the latest commit. A member that
/// has lost it counts while its disk shows that it may have had it.
fn nothing_lost(group: &RaftGroupModel, state: &State) -> bool {
    let summaries = group.summaries(state);
    state.history.committed.as_slice().iter().enumerate().all(|(at, term)| {
        let entry = LogPosition { term: Term((*term).into()), index: LogIndex(at as u64 + 1) };
        let has_it =
            |it: &MemberSummary| it.disk.as_slice().get(at) == Some(term) || it.lost_end >= entry;
        let holders = summaries.iter().zip(1..).filter(|(summary, _)| has_it(summary));
        state.history.committed_by.have_quorum(holders.map(|(_, node)| 1 << node).sum())
    })
}

/// A coverage target: a situation that the search should reach, to show that a passing check is not vacuous.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Witness {
    /// A leader was elected in term 2 or later.
    LaterLeader,
    /// A leader stepped down.
    Deposed,
    /// Two members that both believe that they lead, in different terms.
    TwoLeaders,
    /// An entry was committed.
    Committed,
    /// An entry was committed in a later term than its own.
    CommittedLater,
    /// A log was truncated and its entries were replaced.
    Overwritten,
    /// A crash lost entries that were not durable.
    TailLost,
    /// A crash kept some unsynced writes and lost the others.
    TornApart,
    /// A write became durable after its entries had already been replaced in memory.
    LateCompletion,
    /// A message arrived twice.
    Duplicated,
    /// A leader read entries from disk to send them to a follower.
    Fetched,
    /// A leader entered a joint configuration.
    Joint,
    /// A log truncation removed the entry of a joint configuration.
    JointUndone,
    /// A leader left a joint configuration.
    JointLeft,
    /// A member learned of its removal.
    Removed,
}

impl Witness {
    /// All coverage targets, in order of declaration.
    pub const ALL: [Self; 15] = [
        Self::LaterLeader,
        Self::Deposed,
        Self::TwoLeaders,
        Self::Committed,
        Self::CommittedLater,
        Self::Overwritten,
        Self::TailLost,
        Self::TornApart,
        Self::LateCompletion,
        Self::Duplicated,
        Self::Fetched,
        Self::Joint,
        Self::JointUndone,
        Self::JointLeft,
        Self::Removed,
    ];

    /// The description used in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::LaterLeader => "a leader of a later term",
            Self::Deposed => "a leader deposed",
            Self::TwoLeaders => "two leaders of different terms at once",
            Self::Committed => "an entry committed",
            Self::CommittedLater => "an entry committed in a later term",
            Self::Overwritten => "an entry overwritten",
            Self::TailLost => "an unsynced tail lost in a crash",
            Self::TornApart => "a crash between two persists",
            Self::LateCompletion => "a late completion of replaced entries",
            Self::Duplicated => "a message delivered twice",
            Self::Fetched => "entries read back for a follower",
            Self::Joint => "a joint membership",
            Self::JointUndone => "a joint membership undone",
            Self::JointLeft => "a joint membership left",
            Self::Removed => "a member that knows of its removal",
        }
    }
}

/// One flag for each coverage target ([`Witness`]), set once the search has reached it.
#[derive(Debug, Default)]
pub(super) struct CoverageFlags([AtomicBool; Witness::ALL.len()]);

impl CoverageFlags {
    pub(super) fn mark_reached_if(&self, is_met: bool, witness: Witness) {
        let seen = &self.0[witness as usize];
        // Load before storing: every thread gets here at every step, and the flag changes only once.
        if is_met && !seen.load(Ordering::Relaxed) {
            seen.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn seen_witnesses(&self) -> Vec<Witness> {
        let is_seen = |witness: &Witness| self.0[*witness as usize].load(Ordering::Relaxed);
        Witness::ALL.into_iter().filter(is_seen).collect()
    }

    /// Records the coverage targets that a member reaches in the step from `before` to `after`.
    pub(super) fn observe(&self, before: &MemberSummary, after: &MemberSummary) {
        self.mark_reached_if(after.is_leader && after.term >= 2, Witness::LaterLeader);
        self.mark_reached_if(before.is_leader && !after.is_leader, Witness::Deposed);
        let was_joint = before.voters.outgoing != 0;
        let (is_joint, leads) = (after.voters.outgoing != 0, before.is_leader && after.is_leader);
        self.mark_reached_if(leads && !was_joint && is_joint, Witness::Joint);
        self.mark_reached_if(leads && was_joint && !is_joint, Witness::JointLeft);
        let is_shorter = after.log.as_slice().len() < before.log.as_slice().len();
        self.mark_reached_if(was_joint && is_shorter, Witness::JointUndone);
        self.mark_reached_if(after.is_removed, Witness::Removed);
        self.mark_reached_if(after.commit > before.commit, Witness::Committed);
        if after.commit > before.commit {
            let newly =
                &after.log.as_slice()[usize::from(before.commit)..usize::from(after.commit)];
            self.mark_reached_if(
                newly.iter().any(|term| *term < after.term),
                Witness::CommittedLater,
            );
        }
    }
}
