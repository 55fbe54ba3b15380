//! What a core asks of its driver, and tells it. Owns the types only. Next: `bare`, which produces them.

use super::error::Refused;
use super::journal::Write;
use super::message::Message;
use crate::ids::{LogIndex, NodeId, Term, Token};
use crate::raft::{Membership, SnapshotMeta, Step, TransferError};
use alloc::boxed::Box;
use alloc::string::String;

/// Something for the driver to do. Actions on the state machine take effect in the order in which they are polled.
#[derive(Debug)]
#[must_use]
pub enum Action<'a> {
    /// Send this to [`Message::to`]. It may be lost.
    Send(Message),
    /// Append these bytes to the store, sync them, and call [`Core::synced`](super::Core::synced).
    Append(Write),
    /// Replace the whole store with these bytes atomically, sync that, and call [`Core::synced`](super::Core::synced).
    Replace(Write),
    /// Apply this committed command to the state machine.
    Apply {
        /// Its log entry, which it may share with other commands.
        index: LogIndex,
        /// The command as it was proposed.
        command: &'a [u8],
        /// The token of its proposal, if that waits on this member.
        token: Option<Token>,
    },
    /// Replace the state machine's state with this snapshot.
    Restore(&'a [u8]),
    /// Pass the state as it is now to [`Core::save_snapshot`](super::Core::save_snapshot).
    Snapshot(SnapshotRequest),
    /// Answer this read from the state machine, now or later.
    Read(Token),
    /// This proposal or read gets no other answer.
    Failed {
        /// The token of the request.
        token: Token,
        /// Whether it may still take effect.
        outcome: Outcome,
    },
    /// These members are committed. Also comes after a start and after a restore.
    Members {
        /// Their log entry; 0 for the initial members.
        index: LogIndex,
        /// The voters and learners.
        members: &'a Membership,
    },
    /// The leadership transfer failed, and this member takes proposals again.
    TransferFailed(TransferError),
}

/// What became of a request that failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// It has no effect, and is safe to retry.
    NoEffect,
    /// Another leader may commit it, so a retry may be applied twice.
    Unknown,
}

/// The position of a snapshot that is being taken. If it is dropped, the core asks again when the log has grown further.
#[derive(Debug)]
#[must_use = "pass it to `Core::save_snapshot`"]
pub struct SnapshotRequest {
    pub(super) incarnation: u64,
    pub(super) meta: Box<SnapshotMeta>,
}

/// A change of one member. A new member gets the next unused id, and is known by its address, which is any unique
/// text that is not empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberChange {
    /// Adds a learner, which becomes a voter once it has caught up.
    AddVoter(String),
    /// Adds a member that gets the log, but does not vote.
    AddLearner(String),
    /// Makes a learner a voter. It must have caught up.
    Promote(NodeId),
    /// Makes a voter a learner.
    Demote(NodeId),
    /// Removes a member. Its id is never used again.
    Remove(NodeId),
}

impl MemberChange {
    /// Refuses what Raft would take for a repetition, or repeat without end.
    pub(super) fn check(&self, members: &Membership) -> Result<(), Refused> {
        let is_learner = |address: &str| {
            let mut all = members.members().iter();
            all.any(|it| it.address == address && !it.is_joining && !members.is_voter(it.node))
        };
        match self {
            Self::AddVoter(address) | Self::AddLearner(address) if address.is_empty() => {
                Err(Refused::Impossible("a new member needs an address"))
            }
            Self::AddVoter(address) if is_learner(address) => {
                Err(Refused::Impossible("a learner has that address; promote it instead"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn step(&self) -> Step {
        match self {
            Self::AddVoter(address) | Self::AddLearner(address) => {
                let is_joining = matches!(self, Self::AddVoter(_));
                Step::Add { address: address.clone(), claim: None, is_joining }
            }
            Self::Promote(node) => Step::Promote(*node),
            Self::Demote(node) => Step::Demote(*node),
            Self::Remove(node) => Step::Remove(*node),
        }
    }
}

/// A member's view of its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Status {
    /// The latest term that it has seen.
    pub term: Term,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
    /// Whether that is this member. Its state may still be stale: use [`Core::read`](super::Core::read).
    pub is_leader: bool,
    /// Whether it was removed, so that its store can be deleted.
    pub is_removed: bool,
    /// The last entry that it knows to be committed.
    pub commit_index: LogIndex,
    /// The last entry whose commands have all been polled.
    pub applied_index: LogIndex,
}
