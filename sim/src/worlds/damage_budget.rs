//! The damage budget: limits injected disk damage to what a correct cluster can recover from.
//!
//! Corruption that nodes promise to notice may hit any of them at any time, while each entry keeps one intact copy
//! (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018, §3.2). Other damage, and any
//! beside older builds, has to leave a quorum of intact nodes; that rule is [`may_damage`].
//! Next: `survey` for the decision, `copies` for what is intact, [`crate::damage`] for the damage.

mod copies;
mod last_write;
mod survey;

pub(crate) use copies::CorruptionLedger;
pub(crate) use last_write::LastWriteDamage;
pub(crate) use survey::{ObservedLog, ObservedMachine, Permit, Survey, is_lasting_voter};

use crate::hardware::disk::{SimDisk, UnsyncedOutcome};
use engine::engine::Config;
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::{LogPosition, Membership};
use engine::replica::Replica;
use engine::replica::driver::Input;
use engine::time::Now;
use queues::Queues;
use std::fmt;

/// A replica opened on a copy of a machine's disk, with no entry missing or lost.
#[derive(Debug)]
pub struct RecoveredReplica {
    replica: Replica<Queues>,
}

impl RecoveredReplica {
    /// Opens a replica on the synced data, which survives a power failure; `None` if entries are missing or lost.
    #[must_use]
    pub fn durable(disk: &SimDisk, config: Config) -> Option<Self> {
        Self::open_if_intact(disk, config, &UnsyncedOutcome::Lost)
    }

    /// Opens a replica on the disk as a killed process leaves it, unsynced writes included. That covers every entry
    /// the node may have acknowledged. Returns `None` if its log is damaged.
    #[must_use]
    pub fn claimed(disk: &SimDisk, config: Config) -> Option<Self> {
        Self::open_if_intact(disk, config, &UnsyncedOutcome::Kept)
    }

    fn open_if_intact(disk: &SimDisk, config: Config, fate: &UnsyncedOutcome) -> Option<Self> {
        let replica = start_after_crash(disk, config, fate)?;
        let status = replica.status();
        let is_whole = status.missing == 0
            && status.lost == 0
            && !replica.raft().is_healing()
            && !replica.raft().has_uncertain_tail();
        is_whole.then_some(Self { replica })
    }

    /// The current term stored on the disk.
    #[must_use]
    pub fn term(&self) -> Term {
        self.replica.raft().term()
    }

    /// Whether the replica has this entry, or a snapshot that covers it.
    #[must_use]
    pub fn holds(&self, position: LogPosition) -> bool {
        let raft = self.replica.raft();
        position.index < raft.base().index || raft.term_at(position.index) == Some(position.term)
    }
}

/// Starts a replica on a copy of the disk as a crash would leave it.
fn start_after_crash(
    disk: &SimDisk,
    config: Config,
    fate: &UnsyncedOutcome,
) -> Option<Replica<Queues>> {
    let mut disk = disk.clone();
    disk.crash_with(|_, _| fate.clone());
    let (queues, now) = (Queues::new(&config.limits), Now::default());
    let mut replica = Replica::open(config, queues, now, &mut disk).ok()?;
    // Run one event-loop turn, in which the replica detects missing entries.
    replica.handle(now, Input::Turn, &mut Vec::new());
    Some(replica)
}

/// The last entry in a log.
fn last_position(replica: &Replica<Queues>) -> LogPosition {
    let (raft, index) = (replica.raft(), replica.raft().last_index());
    LogPosition { term: raft.term_at(index).unwrap_or_default(), index }
}

/// The state that must survive damage to a disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StateToPreserve {
    /// The last entry that any node knows to be committed.
    pub committed: LogPosition,
    /// The last entry that may have been acknowledged by the node whose disk is to be damaged.
    pub claimed: LogPosition,
    /// The term in which a vote may have been cast by the node whose disk is to be damaged.
    pub term: Term,
}

impl StateToPreserve {
    /// Whether `copy` holds the entries `committed` and `claimed`, and its term is at least `term`.
    #[must_use]
    pub fn are_met_by(&self, copy: &RecoveredReplica) -> bool {
        let mut positions = [self.committed, self.claimed].into_iter();
        copy.term() >= self.term && positions.all(|at| at.index == LogIndex::ZERO || copy.holds(at))
    }
}

/// The facts about one machine that [`may_damage`] needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MachineFacts {
    /// The node that runs on the machine.
    pub node: NodeId,
    /// Whether its disk is intact: no entry is missing or lost.
    pub is_whole: bool,
    /// Whether its synced data has the entries and the term that must survive the damage; see [`StateToPreserve`].
    pub has_all: bool,
    /// Whether it is a candidate in an undecided election.
    pub is_campaigning: bool,
}

/// Why a disk may not be damaged now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The membership is joint, so the set of voters is still changing.
    Joint,
    /// An election is in progress, and the damage might erase the node's vote in it.
    Campaign {
        /// The node that asks for votes.
        candidate: NodeId,
    },
    /// Too few other voters hold the log up to the needed entry.
    TooFewCopies {
        /// The last entry that must survive.
        needed: LogPosition,
        /// The other voters on which the `needed` entry is durable and intact.
        holders: Vec<NodeId>,
        /// The number of voters that must have the entry.
        quorum: usize,
    },
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Joint => f.write_str("the cluster is in joint consensus"),
            Self::Campaign { candidate } => write!(f, "node {candidate} is campaigning"),
            Self::TooFewCopies { needed, holders, quorum } => write!(
                f,
                "entry {} of term {} is intact only on {holders:?} of the other nodes, and {quorum} must have it",
                needed.index, needed.term
            ),
        }
    }
}

/// Checks whether the disk of `node` may be damaged now. `will_remember` means that the node must keep its
/// vote, and notice what it lacks. `membership` is the newest one known to be committed.
///
/// # Errors
/// The reason why the damage would be unsafe.
pub fn may_damage(
    node: NodeId,
    will_remember: bool,
    needs: &StateToPreserve,
    membership: &Membership,
    places: &[MachineFacts],
) -> Result<(), Refusal> {
    if membership.is_joint() {
        return Err(Refusal::Joint);
    }
    if let Some(place) = places.iter().find(|place| place.is_campaigning) {
        return Err(Refusal::Campaign { candidate: place.node });
    }
    let voters: Vec<NodeId> = membership.voters().collect();
    let quorum = voters.len() / 2 + 1;
    let is_other_voter = |place: &&MachineFacts| place.node != node && voters.contains(&place.node);
    let others = || places.iter().filter(is_other_voter);
    let holders: Vec<NodeId> =
        others().filter(|place| place.has_all).map(|place| place.node).collect();
    let whole = others().filter(|place| place.is_whole).count();
    if holders.len() >= quorum || will_remember && !holders.is_empty() && whole >= quorum {
        return Ok(());
    }
    let needed =
        if needs.claimed.index > needs.committed.index { needs.claimed } else { needs.committed };
    Err(Refusal::TooFewCopies { needed, holders, quorum })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEEDED: LogPosition = LogPosition { term: Term(2), index: LogIndex(9) };
    const NEEDS: StateToPreserve =
        StateToPreserve { committed: NEEDED, claimed: NEEDED, term: Term(2) };

    fn place(node: u64, has_all: bool) -> MachineFacts {
        MachineFacts { node: NodeId(node), is_whole: true, has_all, is_campaigning: false }
    }

    fn founders(count: u64) -> Membership {
        Membership::new((1..=count).map(NodeId).collect())
    }

    #[test]
    fn a_copy_is_given_up_only_if_a_quorum_of_whole_ones_stays() {
        let ask = |count: u64, holders: &[u64]| {
            let places: Vec<MachineFacts> =
                (1..=count).map(|node| place(node, holders.contains(&node))).collect();
            may_damage(NodeId(count), false, &NEEDS, &founders(count), &places)
        };
        assert_eq!(ask(3, &[1, 2, 3]), Ok(()));
        let holders = vec![NodeId(1)];
        let refusal = Refusal::TooFewCopies { needed: NEEDED, holders, quorum: 2 };
        assert_eq!(ask(3, &[1, 3]), Err(refusal));
        assert_eq!(ask(5, &[1, 2, 4]), Ok(()), "of five, two may be damaged");
        assert!(ask(5, &[1, 2, 5]).is_err());
        assert!(ask(1, &[1]).is_err(), "there is no other");
    }

    #[test]
    fn a_copy_of_no_voter_counts_for_nothing() {
        let places = [place(1, true), place(2, false), place(4, true)];
        assert!(may_damage(NodeId(3), false, &NEEDS, &founders(3), &places).is_err());
    }

    #[test]
    fn one_whole_copy_is_enough_beside_a_member_that_remembers() {
        let ask = |holder: u64, is_whole: bool| {
            let mut places = [1, 2, 3].map(|node| place(node, node == holder));
            places[1].is_whole = is_whole;
            may_damage(NodeId(3), true, &NEEDS, &founders(3), &places)
        };
        assert_eq!(ask(1, true), Ok(()));
        assert!(ask(3, true).is_err(), "nobody else has it");
        assert!(ask(1, false).is_err(), "two of three would be damaged");
    }

    #[test]
    fn nothing_is_damaged_amid_an_election_or_a_joint_membership() {
        let mut places = [place(1, true), place(2, true)];
        let joint = Membership::joint([1, 2, 3].map(NodeId).to_vec(), [1, 2].map(NodeId).to_vec());
        assert_eq!(may_damage(NodeId(3), false, &NEEDS, &joint, &places), Err(Refusal::Joint));
        places[0].is_campaigning = true;
        let refused = may_damage(NodeId(3), false, &NEEDS, &founders(3), &places);
        assert_eq!(refused, Err(Refusal::Campaign { candidate: NodeId(1) }));
    }
}
