//! A released type that the simulator does not use: it asks the recovery under test what a node would remember.

use engine::engine::Config;
use engine::ids::{NodeId, Term};
use engine::queue::Queues;
use engine::raft::LogPosition;
use engine::replica::Replica;

use super::{last_position, start_after_crash};
use crate::hardware::disk::{SimDisk, UnsyncedOutcome};

/// The Raft state that a member must not forget: its vote, so that it does not vote twice in a term, and its last
/// acknowledged entry, so that it does not vote for a candidate whose log ends earlier.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RaftHardState {
    /// The latest term.
    pub term: Term,
    /// The candidate that the member voted for in `term`.
    pub voted_for: Option<NodeId>,
    /// The last entry that the member acknowledged, even if its log no longer reaches that far.
    pub vouched: LogPosition,
}

impl RaftHardState {
    /// Whether a process recovers the same term, vote and acknowledged entry from `damaged` as from `disk`: both after
    /// a power failure and after a kill, which keeps the writes that a lying disk never synced.
    #[must_use]
    pub fn outlive(disk: &SimDisk, damaged: &SimDisk, config: &Config) -> bool {
        // Without unsynced writes, a power failure and a kill leave the same disk.
        let fates = if disk.is_durable() { 1 } else { 2 };
        [UnsyncedOutcome::Lost, UnsyncedOutcome::Kept][..fates].iter().all(|fate| {
            let known = Self::recover_from_disk(disk, config, fate);
            known.is_some() && known == Self::recover_from_disk(damaged, config, fate)
        })
    }

    /// The term, vote and acknowledged entry that the process would recover if it were killed now, which cover all that
    /// it has sent; `None` if it could not restart.
    #[must_use]
    pub fn claimed(disk: &SimDisk, config: &Config) -> Option<Self> {
        Self::recover_from_disk(disk, config, &UnsyncedOutcome::Kept)
    }

    fn recover_from_disk(disk: &SimDisk, config: &Config, fate: &UnsyncedOutcome) -> Option<Self> {
        start_after_crash(disk, config.clone(), fate).map(|replica| Self::of(&replica))
    }

    /// Reads the term, the vote and the last acknowledged entry from a replica.
    #[must_use]
    pub fn of(replica: &Replica<Queues>) -> Self {
        let raft = replica.raft();
        let vouched = raft.vouched().max(last_position(replica));
        Self { term: raft.term(), voted_for: raft.voted_for(), vouched }
    }
}
