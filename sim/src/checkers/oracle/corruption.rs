//! Compares the corruption that is reported with the corruption that was injected, in both directions.

use engine::ids::NodeId;
use engine::replica::Event;
use engine::storage::disk::FileName;
use engine::storage::format::{FLUSH_ALIGNMENT, FlushHeader, Owner, Place};
use engine::storage::{Damage, Damaged, Inspection};

use super::{Rule, Violation};
use crate::hardware::disk::{FileDamageKind, SimDisk};
use crate::scenario::{CLUSTER, GROUP};

/// Checks that an offline inspection reports each file whose bytes were just overwritten: `before` is the disk without
/// that corruption.
pub(crate) fn check_is_reported(
    at_us: u64,
    node: NodeId,
    before: &SimDisk,
    disk: &SimDisk,
) -> Result<(), Violation> {
    let Some(report) = inspect(disk) else { return Ok(()) };
    for &(file, _) in disk.injuries() {
        // A log that was cut between two flushes is a valid log.
        let is_cut =
            matches!(file, FileName::Segment(_)) && disk.len_of(file) < before.len_of(file);
        if is_cut || disk.len_of(file).is_none() || disk.contents(file) == before.contents(file) {
            continue;
        }
        // A second flip of the same bit undoes the first.
        let was_corrupt = || inspect(before).is_none_or(|it| accounts_for(&it, file));
        let mistake = if !accounts_for(&report, file) {
            "was corrupted, and an inspection does not report it"
        } else if report.damaged.iter().all(|it| it.file != file)
            && is_last_flush_intact(node, file, before, disk)
        {
            "was corrupted before its last write, and an inspection reports only a torn write"
        } else {
            continue;
        };
        if !was_corrupt() {
            let what = format!("{file} of node {node} {mistake}");
            return Err(Violation::new(Rule::Recovery, at_us, what));
        }
        engine::probes::Probe("a second corruption of a file undoes the first")
            .hit_if(!accounts_for(&report, file));
    }
    Ok(())
}

fn is_last_flush_intact(node: NodeId, file: FileName, before: &SimDisk, disk: &SimDisk) -> bool {
    let (FileName::Segment(segment), Some(old), Some(new)) =
        (file, before.contents(file), disk.contents(file))
    else {
        return false;
    };
    let start = last_flush(node, segment, &old).and_then(|it| usize::try_from(it.0).ok());
    start.is_some_and(|start| old.get(start..) == new.get(start..))
}

/// The offset and header of a segment's last flush, found without the engine's scan.
pub(crate) fn last_flush(node: NodeId, segment: u64, bytes: &[u8]) -> Option<(u64, FlushHeader)> {
    let owner = Owner::new(CLUSTER, GROUP, node);
    (0..bytes.len()).step_by(FLUSH_ALIGNMENT).rev().find_map(|start| {
        let place = Place { segment, offset: start as u64 };
        Some((place.offset, FlushHeader::decode(&owner, place, &bytes[start..]).ok()?))
    })
}

/// `None` if the directory is refused as a whole.
fn inspect(disk: &SimDisk) -> Option<Inspection> {
    let mut copy = disk.clone();
    copy.mend();
    Inspection::of(&mut copy).ok().filter(|it| it.identity.is_ok())
}

/// Whether the report names the file as corrupt or torn, or has no use for it.
fn accounts_for(report: &Inspection, file: FileName) -> bool {
    let segment = |number| report.segments.iter().find(|it| it.segment == number);
    report.damaged.iter().any(|it| it.file == file)
        || match file {
            FileName::Segment(number) => segment(number).is_some_and(|it| it.torn_bytes > 0),
            FileName::Index(number) => segment(number).is_none_or(|it| it.index_bytes.is_none()),
            _ => false,
        }
}

/// Checks that what a node reported when it started was injected.
pub(crate) fn check_start(
    at_us: u64,
    node: NodeId,
    disk: &SimDisk,
    found: &[Damaged],
) -> Result<(), Violation> {
    let found = found.iter().filter(|it| !is_gap_before_corrupt_segment(disk, it));
    // These are overwritten in place, so a power loss can tear them. Both are redundant.
    let mut files = found.map(|it| it.file).filter(|file| match file {
        FileName::Vote => !disk.may_be_torn(*file),
        FileName::Index(_) => false,
        _ => true,
    });
    files.try_for_each(|file| check_is_injected(at_us, node, disk, file))
}

/// Recovery deletes an empty last segment with a corrupt header as torn. The next start misses a flush after the one before.
fn is_gap_before_corrupt_segment(disk: &SimDisk, report: &Damaged) -> bool {
    let (FileName::Segment(number), Damage::FlushShort { .. }) = (report.file, report.damage)
    else {
        return false;
    };
    let is_injured =
        |number| disk.injuries().contains(&(FileName::Segment(number), FileDamageKind::Bytes));
    engine::probes::Probe("a corrupt last segment is reported at the end of the one before")
        .hit_if(is_injured(number + 1) && !is_injured(number));
    is_injured(number + 1)
}

/// Checks that what a running node reports was injected.
pub(crate) fn check_event(
    at_us: u64,
    node: NodeId,
    disk: &SimDisk,
    event: &Event,
) -> Result<(), Violation> {
    let file = match *event {
        Event::FileDamaged(damaged) => return check_start(at_us, node, disk, &[damaged]),
        Event::Damaged { index, is_snapshot: true } => FileName::Snapshot(index),
        Event::Damaged { is_snapshot: false, .. } => FileName::Segment(u64::MAX),
        _ => return Ok(()),
    };
    check_is_injected(at_us, node, disk, file)
}

fn check_is_injected(
    at_us: u64,
    node: NodeId,
    disk: &SimDisk,
    file: FileName,
) -> Result<(), Violation> {
    let explains = |injured: FileName| match (injured, file) {
        // A gap at the end of one segment shows in the next.
        (FileName::Segment(injured), FileName::Segment(reported)) => injured <= reported,
        (FileName::SnapshotTemporary, FileName::Snapshot(_)) => true,
        _ => injured == file,
    };
    // The loss of the last segment shows in the one before.
    let is_lost_segment = |injured, how| {
        matches!(
            (injured, file, how),
            (FileName::Segment(_), FileName::Segment(_), FileDamageKind::Existence)
        )
    };
    if disk
        .injuries()
        .iter()
        .any(|&(injured, how)| explains(injured) || is_lost_segment(injured, how))
    {
        return Ok(());
    }
    let place =
        if matches!(file, FileName::Segment(_)) { "its log".to_owned() } else { file.to_string() };
    let what = format!("node {node} reports corruption in {place}, where none was injected");
    Err(Violation::new(Rule::Recovery, at_us, what))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a node may report this of segment 4, if only the segment `corrupted` was.
    fn may_report(damage: Damage, corrupted: u64) -> bool {
        let mut disk = SimDisk::new();
        disk.miss_write(FileName::Segment(corrupted));
        let report = Damaged { file: FileName::Segment(4), offset: 0, damage };
        check_start(0, NodeId(1), &disk, &[report]).is_ok()
    }

    #[test]
    fn a_later_corruption_explains_only_a_missing_flush_directly_before_it() {
        assert!(may_report(Damage::FlushShort { sequence: 1 }, 5));
        assert!(!may_report(Damage::FlushShort { sequence: 1 }, 6));
        assert!(!may_report(Damage::SegmentHeader, 5));
        assert!(may_report(Damage::SegmentHeader, 4));
    }
}
