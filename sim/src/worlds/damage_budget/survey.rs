//! Decides which corruption is survivable from the simulator's record of each machine.
//!
//! Never asks what recovery would make of the corruption: a recovery that forgets entries would excuse itself. It is
//! consulted only to learn that earlier corruption is repaired, where a false claim invites more faults.

use engine::engine::Config;
use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::{LogPosition, Membership};
use engine::replica::Replica;
use engine::storage::disk::FileName;
use queues::Queues;

use super::copies::{Copies, CorruptionLedger, may_have_torn_vote};
use super::{
    LastWriteDamage, MachineFacts, RecoveredReplica, Refusal, StateToPreserve, last_position,
    may_damage,
};
use crate::checkers::oracle::committed::CommitTracker;
use crate::hardware::damage::Decay;
use crate::hardware::disk::{SimDisk, UnsyncedOutcome};
use crate::support::releases::repairs_logs;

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
    snapshot: LogIndex,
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
            snapshot: status.snapshot_index,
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
    /// Whether an uncommitted membership takes its vote away.
    pub(crate) is_leaving: bool,
    /// The highest feature level of its build.
    pub(crate) level: u16,
    /// Its own position among those that it has saved beside the log, while it is stopped.
    pub(crate) saved_position: Option<LogPosition>,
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

/// The permission to damage a disk.
pub(crate) struct Permit {
    /// Replaces the run's ledger.
    pub(crate) ledger: CorruptionLedger,
    /// Whether the victim may lose its vote, or entries, without noticing.
    pub(crate) may_forget: bool,
}

/// The cluster at the moment at which one of its disks is to be corrupted.
pub(crate) struct Survey<'a> {
    victim: ObservedMachine<'a>,
    others: Vec<ObservedMachine<'a>>,
    committed: &'a CommitTracker,
    ledger: &'a CorruptionLedger,
    membership: &'a Membership,
    needs: StateToPreserve,
    machines: Vec<MachineFacts>,
}

impl<'a> Survey<'a> {
    pub(crate) fn new(
        victim: NodeId,
        committed: &'a CommitTracker,
        ledger: &'a CorruptionLedger,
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
        let membership = committed.memberships().newest().1;
        Self { victim, others, committed, ledger, membership, needs, machines }
    }

    /// Whether the manual promises that the victim keeps its vote, and notices what `how` destroys.
    fn must_remember(&self, how: Decay) -> bool {
        if self.victim.ignores_syncs && how != Decay::File {
            engine::probes::Probe(
                "a disk that ignores fsync is spared because no quorum has its entries",
            )
            .hit_if(self.allows(true).is_ok() && self.allows(false).is_err());
        }
        let injured = || self.victim.disk.injuries().iter().map(|(file, _)| *file);
        !self.victim.ignores_syncs
            && match how {
                Decay::Truncation if self.victim.saved_position >= Some(self.victim.log.last) => {
                    injured().all(|file| file != FileName::Vote)
                }
                // What is left may look like an older, intact log.
                Decay::Truncation | Decay::File => false,
                // The log and the vote file stand in for each other.
                Decay::Bit | Decay::EntryBit | Decay::Page => {
                    injured().all(|file| file != FileName::Vote)
                }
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

    /// Whether the log is corrupt on this disk, and the vote file cannot stand in for it. Its node may then not start.
    fn may_lose_both_votes(&self, disk: &SimDisk) -> bool {
        let may_lose = disk.injuries().iter().any(|(file, _)| matches!(file, FileName::Segment(_)))
            && may_have_torn_vote(self.victim.config.node, disk);
        engine::probes::Probe("corruption hits a log beside a torn vote file").hit_if(may_lose);
        may_lose
    }

    /// See [`may_damage`].
    fn allows(&self, must_remember: bool) -> Result<(), Refusal> {
        may_damage(
            self.victim.config.node,
            must_remember,
            &self.needs,
            self.membership,
            &self.machines,
        )
    }

    /// Decides on damage that turns the victim's disk into `damaged`.
    pub(crate) fn permit(&self, how: Decay, damaged: &SimDisk) -> Result<Permit, String> {
        let must_remember = self.must_remember(how);
        let may_not_start = matches!(how, Decay::Sectors | Decay::IdentityBit | Decay::VoteBit)
            || self.may_lose_both_votes(damaged);
        let by_quorum = self.allows(must_remember).map_err(|it| it.to_string());
        let ledger =
            self.decide(by_quorum, (must_remember && !may_not_start).then_some(damaged))?;
        Ok(Permit { ledger, may_forget: !must_remember })
    }

    /// A node starts again after corruption of its last write, so even older builds need only one intact node.
    pub(crate) fn permit_last_write(&self, damage: &LastWriteDamage) -> Result<Permit, String> {
        if !self.must_remember(Decay::Bit) {
            return Err("the node might not notice it".to_owned());
        }
        if self.may_lose_both_votes(self.victim.disk) {
            return Err("the node might lose both copies of its vote".to_owned());
        }
        let is_copy = |it: &MachineFacts| it.has_all && self.membership.is_voter(it.node);
        let has_copy = !self.membership.is_joint()
            && (!damage.may_hit_records() || self.machines.iter().any(is_copy));
        let by_node = has_copy.then_some(()).ok_or("no intact node has the write".to_owned());
        let mut damaged = self.victim.disk.clone();
        damage.apply(&mut damaged);
        Ok(Permit { ledger: self.decide(by_node, Some(&damaged))?, may_forget: false })
    }

    /// Whether the victim may cease to be a voter.
    pub(crate) fn permit_departure(&self) -> Result<(), String> {
        self.check_copies(self.ledger, None)
    }

    /// `damaged` is `None` if nothing on the victim's disk can be relied on afterwards.
    fn decide(
        &self,
        by_intact_nodes: Result<(), String>,
        damaged: Option<&SimDisk>,
    ) -> Result<CorruptionLedger, String> {
        let (node, mut ledger) = (self.victim.config.node, self.ledger.clone());
        if let Some(damaged) = damaged {
            let [before, after] =
                [self.victim.disk, damaged].map(|it| Copies::on(node, it, &UnsyncedOutcome::Kept));
            ledger.record(node, &before, &after);
        } else {
            ledger.unreliable.insert(node);
        }
        let can_repair = |it: &ObservedMachine| repairs_logs(it.level) && !it.ignores_syncs;
        let mut machines = self.others.iter().chain([&self.victim]);
        if ledger.unreliable.is_empty() && machines.all(can_repair) {
            let has_changed = self.committed.memberships().newest().0 > LogIndex::ZERO;
            let is_changing = self.others.iter().any(|it| it.is_leaving);
            ledger.relies_on_single_copies |=
                by_intact_nodes.is_err() || has_changed || is_changing;
        } else {
            by_intact_nodes?;
        }
        if ledger.relies_on_single_copies {
            self.check_copies(&ledger, damaged)?;
        }
        Ok(ledger)
    }

    /// Checks that the lasting voters can replace everything in `ledger`, with the victim's disk as given.
    fn check_copies(&self, ledger: &CorruptionLedger, own: Option<&SimDisk>) -> Result<(), String> {
        let disks = self.others.iter().map(|it| (it, it.disk));
        let disks = disks.chain(own.map(|disk| (&self.victim, disk)));
        let lasts = |it: &ObservedMachine| {
            is_lasting_voter(self.membership, it.config.node)
                && !(it.is_leaving
                    || it.ignores_syncs
                    || ledger.unreliable.contains(&it.config.node))
        };
        let holders = Vec::from_iter(
            disks
                .filter(|(it, _)| lasts(it))
                .map(|(it, disk)| (it, Copies::on(it.config.node, disk, &UnsyncedOutcome::Lost))),
        );
        // A leader's snapshot is of no use until the log has been reset for it.
        let snapshots = holders.iter().flat_map(|(it, copies)| {
            copies.snapshots.range(..=it.log.snapshot.min(it.log.durable.index))
        });
        let snapshot = snapshots.copied().max().unwrap_or_default();
        if snapshot < ledger.snapshot {
            return Err(format!("no intact snapshot would cover entry {}", ledger.snapshot));
        }
        let victim = self.victim.config.node;
        let before = Copies::on(victim, self.victim.disk, &UnsyncedOutcome::Kept);
        let is_lost = |entry: &LogPosition| {
            let is_replaced = match self.committed.log().entry(entry.index) {
                Some(committed) => committed.term != entry.term,
                None => self.needs.committed.term > entry.term,
            };
            // A snapshot has no bodies, so it only explains copies that the nodes themselves have deleted.
            let is_compacted =
                entry.index <= snapshot && !self.ledger.has_copy(victim, &before, *entry);
            let mut holders = holders.iter();
            !(is_replaced
                || is_compacted
                || holders.any(|(it, copies)| ledger.has_copy(it.config.node, copies, *entry)))
        };
        match ledger.entries().find(is_lost) {
            Some(LogPosition { term, index }) => {
                Err(format!("entry {index} of term {term} would have no intact copy"))
            }
            None => Ok(()),
        }
    }
}

/// Whether the node votes after this membership, whichever way a joint one is left.
pub(crate) fn is_lasting_voter(membership: &Membership, node: NodeId) -> bool {
    membership.incoming().contains(&node)
        && (!membership.is_joint() || membership.outgoing().contains(&node))
}
