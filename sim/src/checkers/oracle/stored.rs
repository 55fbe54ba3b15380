//! What a node's store believes about its files is true, and its recovery uses what is intact.
//!
//! A wrong place or a leaked file harms nobody until that entry is read, or the disk is full. Injected damage excuses only
//! the file that it has hit. Next: `excuses` for a node that does not start, `corruption` for what one reports.

use super::{Rule, Violation};
use crate::hardware::disk::SimDisk;
use engine::ids::LogIndex;
use engine::record::{ChecksumSeed, Record};
use engine::replica::Replica;
use engine::state_machine::StateMachine;
use engine::storage::disk::FileName;
use engine::storage::{Damage, Damaged};

/// What was wrong, in words that follow "node N".
type Finding = Result<(), String>;

/// The most entries that one check reads.
const ENTRIES_READ_MAX: usize = 8;

/// Checks a node whose disk has changed. Reads a sample of its entries.
pub(crate) fn check<S: StateMachine>(
    (at_us, turn): (u64, u64),
    replica: &Replica<S>,
    disk: &SimDisk,
    seed: ChecksumSeed,
) -> Result<(), Violation> {
    // A wrong belief stays, so a large store is checked less often.
    let is_due = |files: &Vec<_>| turn.is_multiple_of(files.len() as u64 / 2 * 2 + 1);
    let Some(files) = replica.believed_files().filter(is_due) else { return Ok(()) };
    let step = replica.believed_entries().count().div_ceil(ENTRIES_READ_MAX).max(1);
    let mut entries = replica.believed_entries().skip(at_us as usize % step).step_by(step);
    check_files(&files, disk)
        .and_then(|()| entries.try_for_each(|index| check_entry(replica, index, disk, seed)))
        .map_err(|it| {
            Violation::new(Rule::Beliefs, at_us, format!("node {} {it}", replica.raft().node()))
        })
}

fn check_files(believed: &[(FileName, u64)], disk: &SimDisk) -> Finding {
    for &(file, bytes) in believed.iter().filter(|it| it.1 > 0 && !disk.is_injured(it.0)) {
        // A segment is filled ahead of its last write.
        let fits = |len| len == bytes || len > bytes && matches!(file, FileName::Segment(_));
        let len = disk.len_of(file);
        if !len.is_some_and(fits) {
            return Err(format!("counts on {bytes} bytes of {file}, whose size is {len:?}"));
        }
    }
    let is_known = |file| believed.iter().any(|it| it.0 == file) || disk.is_injured(file);
    let is_leaked = |file: &FileName| match *file {
        FileName::Segment(_) | FileName::Snapshot(_) => !is_known(*file),
        // An index is deleted with its segment.
        FileName::Index(number) => !is_known(FileName::Segment(number)),
        _ => false,
    };
    disk.file_names().find(is_leaked).map_or(Ok(()), |file| Err(format!("has forgotten {file}")))
}

fn check_entry<S: StateMachine>(
    replica: &Replica<S>,
    index: LogIndex,
    disk: &SimDisk,
    seed: ChecksumSeed,
) -> Finding {
    let Some((file, place)) = replica.believed_place(index).filter(|it| !disk.is_injured(it.0))
    else {
        return Ok(());
    };
    let mut bytes = disk.part_of(file, place.clone()).unwrap_or_default();
    let is_it = |it: Record| {
        it.index() == index && replica.raft().term_at(index).is_none_or(|term| term == it.term())
    };
    if Record::take(seed, &mut bytes).is_ok_and(is_it) && bytes.is_empty() {
        return Ok(());
    }
    Err(format!("would read entry {index} from the bytes {place:?} of {file}, where it is not"))
}

/// Checks a node that has just started: if corruption has left nothing of a compacted log, an intact snapshot is all
/// that it has, and may be the last copy in the cluster.
pub(crate) fn check_start<S: StateMachine>(
    at_us: u64,
    replica: &Replica<S>,
    disk: &SimDisk,
) -> Result<(), Violation> {
    let (raft, first) = (replica.raft(), FileName::Segment(1));
    let is_compacted = disk.len_of(first).is_none() && !disk.is_injured(first);
    // A lost last write may have been the reset for the snapshot, which is then left alone as if that was torn.
    let is_last_write = |it: &&Damaged| matches!(it.damage, Damage::FlushShort { .. });
    let damaged =
        || replica.damaged_at_start().iter().filter(|it| !is_last_write(it)).map(|it| it.file);
    engine::probes::Probe("a node with an empty log loses its last write").hit_if(
        raft.last_index() == LogIndex::ZERO
            && replica.damaged_at_start().iter().any(|it| is_last_write(&it)),
    );
    let is_destroyed = raft.last_index() == LogIndex::ZERO
        && damaged().any(|file| matches!(file, FileName::Segment(_)));
    let is_intact = |file: &FileName| {
        matches!(file, FileName::Snapshot(_))
            && !disk.is_injured(*file)
            && damaged().all(|it| it != *file)
    };
    match disk.file_names().find(is_intact) {
        Some(file) if is_compacted && is_destroyed && raft.snapshot().is_none() => {
            let what = format!("node {} starts empty, although {file} is intact", raft.node());
            Err(Violation::new(Rule::Recovery, at_us, what))
        }
        _ => Ok(()),
    }
}
