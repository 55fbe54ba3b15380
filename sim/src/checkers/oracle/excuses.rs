//! Expected startup failures ("excuses"): a node may refuse to open its data directory only because of injected damage.
//!
//! Owns the list of expected failures, and the damage that explains each one. An error is unexpected if it names an
//! undamaged file, or if damage cannot cause it. A node that has peers and its vote file has to start with any corruption
//! of its log and snapshots; only lost segments may stop it. Next: [`progress`](super::progress).

use super::{Rule, Violation};
use crate::hardware::disk::{FileDamageKind, SimDisk};
use crate::scenario::Scenario;
use engine::ids::NodeId;
use engine::replica::OpenError;
use engine::storage::disk::{DiskError, FileName};
use engine::storage::{Damage, StorageError};

/// An accepted reason why a node stays down after all faults have ended: injected damage to its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AcceptedDownReason {
    /// A disk operation failed because of an injected error or unreadable sectors.
    DiskFailed,
    /// The identity file is gone, along with all other files.
    IdentityLost,
    /// The identity file is damaged.
    IdentityDamaged,
    /// Segments or snapshots are missing, and the remaining files do not form a complete log.
    FilesLost,
    /// The log is damaged beyond repair.
    LogDamaged,
    /// The snapshot that replaces the start of the log is damaged.
    SnapshotDamaged,
    /// The node restarts on its damaged disk, and stops again for the same reason.
    StopsAgain,
}

impl AcceptedDownReason {
    /// Classifies an error from opening this disk as an expected failure; `None` if no injected damage explains it.
    #[must_use]
    pub fn of(error: &OpenError, disk: &SimDisk) -> Option<Self> {
        let OpenError::Storage(error) = error else { return None };
        let suffered = |file: &FileName| disk.is_injured(*file);
        let has = |is_meant: fn(&FileName) -> bool, injury: FileDamageKind| {
            disk.injuries().iter().any(|(file, how)| is_meant(file) && *how == injury)
        };
        let has_lost = |is_meant| has(is_meant, FileDamageKind::Existence);
        let (is_justified, excuse) = match error {
            StorageError::Disk(error) => (is_injected(error, disk), Self::DiskFailed),
            StorageError::NoIdentity => (suffered(&FileName::Identity), Self::IdentityLost),
            StorageError::IdentityDamaged => (suffered(&FileName::Identity), Self::IdentityDamaged),
            // The segment in the error need not be the damaged file: the node may have deleted it after taking a
            // snapshot that was then lost.
            StorageError::MissingSegment { .. } => {
                (has_lost(is_segment) || has_lost(is_snapshot), Self::FilesLost)
            }
            StorageError::MissingSnapshot { .. } => (has_lost(is_snapshot), Self::FilesLost),
            StorageError::SnapshotDamaged { file, .. } => (suffered(file), Self::SnapshotDamaged),
            StorageError::Damaged { file, damage, .. } => {
                (suffered(file) || follows_damaged_segment(*file, *damage, disk), Self::LogDamaged)
            }
            StorageError::Unreadable { file, .. } => (suffered(file), Self::LogDamaged),
            // Disk damage cannot cause these errors: checksums keep damaged data from being mistaken for the data of
            // another node or of a newer build.
            StorageError::NotEmpty { .. }
            | StorageError::Foreign { .. }
            | StorageError::UnknownVersion { .. }
            | StorageError::UnknownMembership { .. } => return None,
        };
        is_justified.then_some(excuse)
    }
}

/// Whether an injected fault caused this error.
fn is_injected(error: &DiskError, disk: &SimDisk) -> bool {
    let is_of = |file: FileName| disk.injuries().contains(&(file, FileDamageKind::Bytes));
    let is_damaged = error.is_damage() && FileName::parse(&error.file).is_some_and(is_of);
    // A corrupt tail is closed by a new segment, which needs space.
    let is_unrepairable = error.is_full && disk.injuries().iter().any(|(file, _)| is_segment(file));
    engine::probes::Probe("a node with a corrupt segment cannot start on a full disk")
        .hit_if(is_unrepairable && !is_damaged && !disk.was_made_to_fail(error));
    is_damaged || is_unrepairable || disk.was_made_to_fail(error)
}

/// Whether a segment is intact, but does not continue the log because an earlier segment is damaged.
fn follows_damaged_segment(file: FileName, damage: Damage, disk: &SimDisk) -> bool {
    let FileName::Segment(number) = file else { return false };
    let is_before = |other: &FileName| matches!(other, FileName::Segment(n) if *n < number);
    matches!(damage, Damage::Chain { .. } | Damage::MissingSegment)
        && disk.injuries().iter().any(|(other, _)| is_before(other))
}

fn is_segment(file: &FileName) -> bool {
    matches!(file, FileName::Segment(_))
}

fn is_snapshot(file: &FileName) -> bool {
    matches!(file, FileName::Snapshot(_))
}

/// Returns the injected damage that explains why a node refuses to open its data directory.
///
/// # Errors
/// [`Rule::Recovery`] if no injected damage explains the error.
pub fn check(
    at_us: u64,
    node: NodeId,
    error: &OpenError,
    disk: &SimDisk,
    scenario: &Scenario,
) -> Result<AcceptedDownReason, Violation> {
    use AcceptedDownReason::{FilesLost, LogDamaged, SnapshotDamaged};
    let may_be_alone = scenario.nodes == 1 || scenario.admin.pause_ms > 0;
    let vote = FileName::Vote;
    let may_lack_vote =
        disk.len_of(vote).is_none() || disk.is_injured(vote) || disk.may_be_torn(vote);
    let has_lost_segment =
        disk.injuries().iter().any(|it| is_segment(&it.0) && it.1 == FileDamageKind::Existence);
    let is_fatal = |it: &AcceptedDownReason| {
        let is_survivable =
            matches!(it, LogDamaged | SnapshotDamaged) || *it == FilesLost && !has_lost_segment;
        may_be_alone || may_lack_vote || !is_survivable
    };
    AcceptedDownReason::of(error, disk).filter(is_fatal).ok_or_else(|| {
        let explanation = format!(
            "node {node} cannot be opened again, and nothing that was done to its disk excuses that: {error}"
        );
        Violation::new(Rule::Recovery, at_us, explanation)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::ids::{ClusterId, GroupId, LogIndex};
    use engine::storage::disk::{Disk, DiskOp};
    use engine::storage::{SnapshotDamage, Whose};

    const SEGMENT: FileName = FileName::Segment(2);
    const OTHER: FileName = FileName::Segment(3);
    const SNAPSHOT: FileName = FileName::Snapshot(LogIndex(7));

    fn disk() -> SimDisk {
        let mut disk = SimDisk::new();
        for file in [FileName::Identity, SEGMENT, OTHER, SNAPSHOT] {
            disk.set_contents(file, vec![1; 1_000]);
        }
        disk
    }

    fn excuse(error: StorageError, disk: &SimDisk) -> Option<AcceptedDownReason> {
        AcceptedDownReason::of(&error.into(), disk)
    }

    #[test]
    fn only_the_file_that_was_struck_excuses() {
        let damaged = |file, damage| StorageError::Damaged { file, offset: 0, damage };
        let broken = |file| damaged(file, Damage::SegmentHeader);
        let mut disk = disk();
        assert_eq!(excuse(broken(OTHER), &disk), None);
        assert!(disk.flip_bit(OTHER, 3, 1));
        assert_eq!(excuse(broken(OTHER), &disk), Some(AcceptedDownReason::LogDamaged));
        assert_eq!(excuse(broken(SEGMENT), &disk), None);
        let damage = SnapshotDamage::State;
        let error = StorageError::SnapshotDamaged { file: SNAPSHOT, damage, base: LogIndex(7) };
        assert_eq!(excuse(error.clone(), &disk), None);
        disk.truncate_at_rest(SNAPSHOT, 100);
        assert_eq!(excuse(error, &disk), Some(AcceptedDownReason::SnapshotDamaged));
    }

    #[test]
    fn bad_sectors_excuse_under_the_name_that_the_file_has_now() {
        let (from, to) = (FileName::SnapshotTemporary, FileName::Snapshot(LogIndex(9)));
        let mut disk = disk();
        disk.set_contents(from, vec![1; 1_000]);
        assert!(disk.make_unreadable(from, 0, 512));
        disk.perform(&DiskOp::Rename { from, to }).expect("the file exists");
        let read = |file| DiskOp::Read { file, offset: 0, len: 1_000 };
        let error = disk.perform(&read(to)).expect_err("it has bad sectors");
        assert_eq!(excuse(error.clone().into(), &disk), Some(AcceptedDownReason::DiskFailed));
        let elsewhere = DiskError { file: SEGMENT.to_string(), ..error };
        assert_eq!(excuse(elsewhere.into(), &disk), None);
    }

    #[test]
    fn only_what_is_gone_excuses_a_lack_of_it() {
        let lack = StorageError::MissingSnapshot { base: LogIndex(7) };
        let mut disk = disk();
        assert!(disk.flip_bit(SNAPSHOT, 3, 1));
        assert_eq!(excuse(lack.clone(), &disk), None);
        disk.lose_file(SNAPSHOT);
        assert_eq!(excuse(lack, &disk), Some(AcceptedDownReason::FilesLost));
        assert_eq!(excuse(StorageError::NoIdentity, &disk), None);
        disk.vanish();
        disk.vanish();
        assert_eq!(excuse(StorageError::NoIdentity, &disk), Some(AcceptedDownReason::IdentityLost));
    }

    #[test]
    fn what_no_damage_can_bring_is_no_excuse() {
        let mut disk = disk();
        for file in [FileName::Identity, SEGMENT, OTHER, SNAPSHOT] {
            assert!(disk.flip_bit(file, 3, 1));
            disk.lose_file(file);
        }
        let whose = |node| {
            Box::new(Whose { cluster: ClusterId([1; 16]), group: GroupId(1), node: NodeId(node) })
        };
        let errors = [
            StorageError::NotEmpty { file: SEGMENT },
            StorageError::Foreign { file: SEGMENT, found: whose(1), expected: whose(2) },
            StorageError::UnknownVersion { file: SEGMENT, offset: 0, version: 9 },
            StorageError::UnknownMembership { index: LogIndex(7), file: SEGMENT },
        ];
        for error in errors {
            assert_eq!(excuse(error, &disk), None);
        }
    }
}
