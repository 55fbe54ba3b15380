//! The volumes that a machine has and has had, which exchanges a cluster can notice, and which corruption it
//! can repair. Next: `supervised`.

use crate::hardware::damage::Decay;
use crate::hardware::disk::SimDisk;
use crate::scenario::Scenario;
use crate::worlds::damage_budget::is_lasting_voter;
use engine::ids::{LogIndex, NodeId};
use engine::probes::Probe;
use engine::raft::{Claim, LogPosition, Membership};
use engine::replica::Replica;
use engine::storage::disk::FileName;
use node::claims::MetadataStore;
use queues::Queues;
use std::fmt;

/// Longer than one roll call, whose answers may be from different moments.
const SETTLED_US: u64 = 6_000_000;

/// A data directory, without the files that a [`SimDisk`] holds.
#[derive(Debug)]
pub(super) struct Volume {
    /// The machine's number, and how many volumes it had before.
    pub(super) name: (u8, u8),
    pub(super) metadata: MetadataStore,
    pub(super) node: Option<NodeId>,
    /// The newest membership in its log.
    pub(super) membership: Option<(LogIndex, Membership)>,
    /// The voters without which its node elects no leader, after a torn write.
    pub(super) awaited_voters: Vec<NodeId>,
    pub(super) log: LogSummary,
    was_corrupted: bool,
}

/// A volume's log, as last seen while its node ran.
#[derive(Default, Debug)]
pub(super) struct LogSummary {
    /// The node has acknowledged nothing later.
    last: LogPosition,
    /// `None` while the node lacks records before that.
    durable: Option<LogPosition>,
    snapshot: LogIndex,
}

impl LogSummary {
    pub(super) fn of(replica: &Replica<Queues>) -> Self {
        let (raft, status) = (replica.raft(), replica.status());
        let position = |index| LogPosition { term: raft.term_at(index).unwrap_or_default(), index };
        let is_whole =
            status.missing + status.lost == 0 && status.applied_index >= raft.base().index;
        Self {
            last: raft.vouched().max(position(raft.last_index())),
            durable: is_whole.then(|| position(raft.durable_index())),
            snapshot: status.snapshot_index,
        }
    }

    fn covers(&self, other: &Self) -> bool {
        self.snapshot >= other.snapshot
            && self
                .durable
                .is_some_and(|it| it.term >= other.last.term && it.index >= other.last.index)
    }
}

impl Volume {
    pub(super) fn new(name: (u8, u8)) -> Self {
        let mut id = [1; 16];
        (id[0], id[1]) = name;
        let metadata = MetadataStore::Simulated { id: Claim(id), files: Default::default() };
        let (node, membership, awaited_voters, log, was_corrupted) = Default::default();
        Self { name, metadata, node, membership, awaited_voters, log, was_corrupted }
    }

    fn is_lasting_voter(&self) -> bool {
        let known = self.node.zip(self.membership.as_ref());
        known.is_some_and(|(node, (_, membership))| is_lasting_voter(membership, node))
    }
}

impl fmt::Display for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "volume {}.{}", self.name.0, self.name.1)?;
        self.node.map_or(Ok(()), |node| write!(f, " of node {node}"))
    }
}

/// Those of one machine.
#[derive(Debug)]
pub(super) struct Volumes {
    pub(super) attached: Volume,
    pub(super) detached: Vec<(Volume, SimDisk)>,
    pub(super) is_founder: bool,
    was_swapped_in_bootstrap: bool,
    swapped_us: Option<u64>,
    /// Whether its volume may have the last copy of something. It is then neither exchanged nor corrupted.
    is_spared: bool,
}

impl Volumes {
    pub(super) fn new(machine: u8, is_founder: bool) -> Self {
        Self {
            attached: Volume::new((machine, 0)),
            detached: Vec::new(),
            is_founder,
            was_swapped_in_bootstrap: false,
            swapped_us: None,
            is_spared: false,
        }
    }

    /// Whether the machine of each initial member has had an identity.
    pub(super) fn is_bootstrapped(all: &[Self]) -> bool {
        all.iter().filter(|it| it.is_founder).all(|it| {
            it.attached.node.is_some()
                || it.detached.iter().any(|(volume, _)| volume.node.is_some())
        })
    }

    pub(super) fn lost_in_bootstrap(all: &[Self]) -> usize {
        all.iter().filter(|it| it.was_swapped_in_bootstrap).count()
    }

    pub(super) fn corrupted(&self) -> usize {
        let all = self.detached.iter().map(|(volume, _)| volume).chain([&self.attached]);
        all.filter(|it| it.was_corrupted).count()
    }

    fn remembers(&self, now_us: u64) -> bool {
        self.swapped_us.map_or(self.is_founder, |since_us| {
            self.attached.node.is_some()
                && !self.was_swapped_in_bootstrap
                && now_us - since_us > SETTLED_US
        })
    }

    /// One other machine has to remember the cluster. If none does, a new one is the right result.
    pub(super) fn may_swap(all: &[Self], at: usize, now_us: u64) -> bool {
        let may_swap = !all[at].is_spared
            && all.iter().enumerate().any(|(other, it)| other != at && it.remembers(now_us));
        Probe("a volume is exchanged beside a corrupted one")
            .hit_if(may_swap && all.iter().any(|it| it.corrupted() > 0));
        may_swap
    }

    /// Any volume may be corrupted while an intact voter has all that it has. That voter is spared from then on.
    pub(super) fn permit_corruption(
        all: &mut [Self],
        at: usize,
        disk: &SimDisk,
        how: Decay,
        now_us: u64,
    ) -> Result<(), &'static str> {
        if !Scenario::VOLUME_DECAYS.contains(&how) {
            return Err("the node might not notice it, or not start");
        }
        if disk.may_be_torn(FileName::Vote) {
            return Err("the node might lose both copies of its vote");
        }
        if all[at].is_spared {
            return Err("the volume may have a last copy");
        }
        if all[at].attached.log.last.index == LogIndex::ZERO {
            return Err("the volume has no log");
        }
        let has_copy = |it: &Self| {
            it.remembers(now_us)
                && !it.attached.was_corrupted
                && it.attached.is_lasting_voter()
                && it.attached.log.covers(&all[at].attached.log)
        };
        let others = (0..all.len()).filter(|other| *other != at && has_copy(&all[*other]));
        let spared = others.max_by_key(|it| all[*it].is_spared);
        all[spared.ok_or("no intact voter has all of its log")?].is_spared = true;
        all[at].attached.was_corrupted = true;
        Ok(())
    }

    pub(super) fn swap(
        &mut self,
        place: Option<usize>,
        disk: &mut SimDisk,
        now_us: u64,
        is_bootstrapped: bool,
    ) {
        let (volume, its_disk) = match place {
            Some(place) => self.detached.remove(place),
            None => {
                (Volume::new((self.attached.name.0, self.detached.len() as u8 + 1)), SimDisk::new())
            }
        };
        disk.set_room(None);
        self.detached.push((
            std::mem::replace(&mut self.attached, volume),
            std::mem::replace(disk, its_disk),
        ));
        self.swapped_us = Some(now_us);
        self.was_swapped_in_bootstrap |= self.is_founder && !is_bootstrapped;
    }
}
