//! The machines of both sites, their start commands and their volumes. The attached volumes' disks are the world's.

use crate::hardware::disk::SimDisk;
use crate::worlds::real_nodes::node_index;
use engine::ids::{ClusterId, LogIndex, NodeId};
use engine::raft::Claim;
use node::claims::MetadataStore;
use std::ops::RangeInclusive;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Site {
    Production,
    Staging,
}

impl Site {
    pub(super) fn of(machine: u64) -> Self {
        if machine <= 3 { Self::Production } else { Self::Staging }
    }

    pub(super) fn machines(self) -> RangeInclusive<u64> {
        match self {
            Self::Production => 1..=3,
            Self::Staging => 4..=6,
        }
    }
}

/// A machine's start command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Command {
    /// The machines in the member list.
    pub(super) listed: [u64; 3],
    /// The value of `--restore-volumes`.
    pub(super) restore: Option<ClusterId>,
}

impl Command {
    pub(super) fn usual(site: Site) -> Self {
        Self { listed: [0, 1, 2].map(|it| site.machines().start() + it), restore: None }
    }
}

/// What the simulator knows of the node on a volume.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    /// The checker's number for it. A copy has another history than its original, under the same cluster id.
    pub(super) history: usize,
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    /// It has every message up to this committed entry; 0 while it lacks any, and after corruption.
    pub(super) intact_up_to: LogIndex,
    pub(super) has_log: bool,
    /// A copy that has not run yet.
    pub(super) is_new_copy: bool,
}

/// The files of a node that were moved aside for a restore.
#[derive(Clone, Debug)]
pub(super) struct KeptCopy {
    pub(super) member: Member,
    pub(super) disk: SimDisk,
}

#[derive(Debug)]
pub(super) struct Volume {
    pub(super) metadata: MetadataStore,
    pub(super) claim: Claim,
    pub(super) member: Option<Member>,
    pub(super) copies: Vec<KeptCopy>,
    /// When its directory was last empty and unused.
    pub(super) emptied_us: u64,
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) volume: Volume,
    pub(super) attached_us: u64,
    /// `None` while it is switched off.
    pub(super) command: Option<Command>,
    /// Its last process has ended with an error.
    pub(super) has_failed: bool,
    /// When its supervisor last let it start again after a failure, or will.
    pub(super) restarted_us: u64,
    /// That error advises renaming the copy.
    pub(super) has_unusable_copy: bool,
    /// When it was last seen to lead.
    pub(super) led_us: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Sites {
    machines: Vec<Machine>,
    /// The detached volumes, each with its last machine.
    pub(super) shelf: Vec<(u64, Volume, SimDisk)>,
    volumes_made: u64,
}

impl Sites {
    pub(super) fn new() -> Self {
        let mut sites = Self { machines: Vec::new(), shelf: Vec::new(), volumes_made: 0 };
        for machine in 1..=6 {
            let (volume, site) = (sites.new_volume(0), Site::of(machine));
            sites.machines.push(Machine {
                volume,
                attached_us: 0,
                command: (site == Site::Production).then(|| Command::usual(site)),
                has_failed: false,
                restarted_us: 0,
                has_unusable_copy: false,
                led_us: None,
            });
        }
        sites
    }

    pub(super) fn new_volume(&mut self, now_us: u64) -> Volume {
        self.volumes_made += 1;
        let claim = Claim(u128::from(self.volumes_made).to_le_bytes());
        let metadata = MetadataStore::Simulated { id: claim, files: Default::default() };
        Volume { metadata, claim, member: None, copies: Vec::new(), emptied_us: now_us }
    }

    pub(super) fn machine(&self, machine: u64) -> &Machine {
        &self.machines[node_index(machine)]
    }

    pub(super) fn machine_mut(&mut self, machine: u64) -> &mut Machine {
        &mut self.machines[node_index(machine)]
    }

    pub(super) fn member(&self, machine: u64) -> Option<&Member> {
        self.machine(machine).volume.member.as_ref()
    }
}
