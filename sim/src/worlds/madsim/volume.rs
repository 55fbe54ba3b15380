//! The volumes that a machine has and has had, and which exchanges a cluster can notice. Next: `supervised`.

use crate::hardware::disk::SimDisk;
use engine::ids::{LogIndex, NodeId};
use engine::raft::{Claim, Membership};
use node::claims::MetadataStore;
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
    /// Whether a torn write keeps its node from electing a leader without some other voter.
    pub(super) awaits_voter: bool,
}

impl Volume {
    pub(super) fn new(name: (u8, u8)) -> Self {
        let mut id = [1; 16];
        (id[0], id[1]) = name;
        let metadata = MetadataStore::Simulated { id: Claim(id), files: Default::default() };
        Self { name, metadata, node: None, membership: None, awaits_voter: false }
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
}

impl Volumes {
    pub(super) fn new(machine: u8, is_founder: bool) -> Self {
        Self {
            attached: Volume::new((machine, 0)),
            detached: Vec::new(),
            is_founder,
            was_swapped_in_bootstrap: false,
            swapped_us: None,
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

    /// One other machine has to remember the cluster. If none does, a new one is the right result.
    pub(super) fn may_swap(all: &[Self], at: usize, now_us: u64) -> bool {
        let remembers = |it: &Self| match it.swapped_us {
            None => it.is_founder,
            Some(since_us) => {
                it.attached.node.is_some()
                    && !it.was_swapped_in_bootstrap
                    && now_us - since_us > SETTLED_US
            }
        };
        all.iter().enumerate().any(|(other, it)| other != at && remembers(it))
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
