//! Decides which corruption is survivable from the simulator's record of each machine.
//!
//! Never asks what recovery would make of the corruption: a recovery that forgets entries would excuse itself. It is
//! consulted only to learn that earlier corruption is repaired, where a false claim invites more faults.

use engine::engine::Config;
use engine::ids::{LogIndex, NodeId, Term};
use engine::queue::Queues;
use engine::raft::{LogPosition, Membership};
use engine::replica::Replica;
use engine::storage::disk::FileName;

use super::{
    LastWriteDamage, MachineFacts, RecoveredReplica, Refusal, StateToPreserve, last_position,
    may_damage,
};
use crate::checkers::oracle::committed::Committed;
use crate::hardware::damage::Decay;
use crate::hardware::disk::SimDisk;

/// A node's log, as last seen while its process ran.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct ObservedLog {
    pub(crate) term: Term,
    /// The node has acknowledged nothing later.
    last: LogPosition,
    pub(crate) durable: LogPosition,
    /// The end of the acknowledged entries that corruption has destroyed, if any.
    healing_to: LogPosition,
    /// Whether it was still fetching records that its snapshot refers to.
    lacks_records: bool,
}

impl ObservedLog {
    pub(crate) fn of(replica: &Replica<Queues>) -> Self {
        let (raft, status) = (replica.raft(), replica.status());
        let index = raft.durable_index();
        Self {
            term: raft.term(),
            last: raft.vouched().max(last_position(replica)),
            durable: LogPosition { term: raft.term_at(index).unwrap_or_default(), index },
            healing_to: raft.vouched(),
            lacks_records: status.missing + status.lost > 0
                || status.applied_index < raft.base().index,
        }
    }

    /// Whether corruption has destroyed entries of this log that none of `logs` can replace.
    pub(crate) fn is_beyond_repair(&self, logs: &[Self]) -> bool {
        logs.iter().all(|it| it.durable < self.healing_to)
    }

    /// Whether the entry is durable here, or was superseded by a later leader's.
    fn covers(&self, entry: LogPosition) -> bool {
        self.durable.index >= entry.index && self.durable.term >= entry.term
    }
}

/// What a simulated world knows about one machine.
pub(crate) struct ObservedMachine<'a> {
    pub(crate) config: Config,
    pub(crate) disk: &'a SimDisk,
    pub(crate) log: ObservedLog,
    /// The highest index that was ever durable on it.
    pub(crate) durable_index_max: LogIndex,
    pub(crate) was_corrupted: bool,
    pub(crate) ignores_syncs: bool,
    pub(crate) is_campaigning: bool,
}

impl ObservedMachine<'_> {
    fn facts(&self, needs: &StateToPreserve) -> MachineFacts {
        let (is_whole, has_all) = if self.was_corrupted {
            let repaired = RecoveredReplica::durable(self.disk, self.config.clone());
            let last = repaired.as_ref().map(|it| it.replica.raft().last_index());
            engine::probes::Probe("a corrupted log looks intact but has lost its end")
                .hit_if(last.is_some_and(|last| last < self.durable_index_max));
            // A log that has lost its end looks intact, until a leader tells its node, which then stops.
            let repaired =
                repaired.filter(|it| it.replica.raft().last_index() >= self.durable_index_max);
            (repaired.is_some(), repaired.is_some_and(|copy| needs.are_met_by(&copy)))
        } else {
            let may_lose_writes = self.ignores_syncs && self.log.term > Term::ZERO;
            let is_whole = !may_lose_writes && !self.log.lacks_records;
            let has_entries = self.log.covers(needs.committed) && self.log.covers(needs.claimed);
            (is_whole, is_whole && has_entries && self.log.durable.term >= needs.term)
        };
        MachineFacts {
            node: self.config.node,
            is_whole,
            has_all,
            is_campaigning: self.is_campaigning,
        }
    }
}

/// The cluster at the moment at which one of its disks is to be corrupted.
pub(crate) struct Survey<'a> {
    victim: ObservedMachine<'a>,
    membership: &'a Membership,
    needs: StateToPreserve,
    machines: Vec<MachineFacts>,
}

impl<'a> Survey<'a> {
    pub(crate) fn new(
        victim: NodeId,
        committed: &'a Committed,
        machines: impl Iterator<Item = ObservedMachine<'a>>,
    ) -> Self {
        let (mut victim, others): (Vec<_>, Vec<_>) =
            machines.partition(|it| it.config.node == victim);
        let victim = victim.pop().expect("the victim is one of the machines");
        let index = committed.log().last_index();
        let term = committed.log().entry(index).map_or(Term::ZERO, |entry| entry.term);
        let needs = StateToPreserve {
            committed: LogPosition { term, index },
            claimed: victim.log.last,
            term: victim.log.term,
        };
        let is_ahead = needs.term > term || needs.claimed.index > index;
        engine::probes::Probe(
            "a fault targets a node that lacks records and is ahead of the committed log",
        )
        .hit_if(victim.was_corrupted && victim.log.lacks_records && is_ahead);
        let (node, is_campaigning) = (victim.config.node, victim.is_campaigning);
        let own = MachineFacts { node, is_whole: false, has_all: false, is_campaigning };
        let machines = others.iter().map(|it| it.facts(&needs)).chain([own]).collect();
        Self { victim, membership: committed.memberships().newest().1, needs, machines }
    }

    /// Whether the manual promises that the victim keeps its vote, and notices what `how` destroys.
    pub(crate) fn must_remember(&self, how: Decay) -> bool {
        if self.victim.ignores_syncs && how != Decay::File {
            engine::probes::Probe(
                "a disk that ignores fsync is spared because no quorum has its entries",
            )
            .hit_if(self.allows(true).is_ok() && self.allows(false).is_err());
        }
        let injured = || self.victim.disk.injuries().iter().map(|(file, _)| *file);
        !self.victim.ignores_syncs
            && match how {
                // What is left may look like an older, intact log.
                Decay::Truncation | Decay::File => false,
                // The log and the vote file stand in for each other.
                Decay::Bit | Decay::Page => injured().all(|file| file != FileName::Vote),
                Decay::VoteBit | Decay::Sectors => {
                    !injured().any(|file| matches!(file, FileName::Segment(_)))
                }
                Decay::SnapshotBit
                | Decay::SnapshotPage
                | Decay::SnapshotTruncation
                | Decay::IndexBit
                | Decay::IdentityBit => true,
            }
    }

    /// See [`may_damage`].
    pub(crate) fn allows(&self, must_remember: bool) -> Result<(), Refusal> {
        may_damage(
            self.victim.config.node,
            must_remember,
            &self.needs,
            self.membership,
            &self.machines,
        )
    }

    /// A node starts again after corruption of its last write, so one intact copy is enough in a cluster of any size.
    pub(crate) fn allows_last_write(&self, damage: &LastWriteDamage) -> bool {
        let is_copy = |it: &MachineFacts| it.has_all && self.membership.is_voter(it.node);
        self.must_remember(Decay::Bit)
            && !self.membership.is_joint()
            && (!damage.may_hit_records() || self.machines.iter().any(is_copy))
    }
}
