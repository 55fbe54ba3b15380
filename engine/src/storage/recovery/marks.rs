//! Compares the end of the log with the vote file, which may show that the log was once longer, and updates that
//! file's marks.

use super::rebuilt_log::RebuiltLog;
use super::replay::Replay;
use crate::ids::{LogPosition, Term};
use crate::storage::directory::perform_unless_full;
use crate::storage::disk::{Disk, DiskOp};
use crate::storage::error::StorageError;
use crate::storage::format::Owner;
use crate::storage::log::{HighWaterMark, ReconfigurationMark};
use crate::storage::scan::RemovedTail;

/// Whether a later segment, or a later `term` in the vote file or the snapshot, shows that flushes followed the last
/// intact one. That evidence stays until the next flush, so it does not count once an operator has given them up.
pub(super) fn has_lost_flushes(
    found: Option<HighWaterMark>,
    replay: &Replay<'_>,
    term: Term,
) -> bool {
    let flushed = replay.log().last_flush().unwrap_or_default().hard_state;
    (replay.ends_with_gap() || term > flushed.term)
        && !found.is_some_and(|it| it.is_discarded && it.position >= LogPosition::end_of_term(term))
}

/// A high-water mark that covers what recovery is about to remove. `found` is `None` if the old one is corrupt.
/// Nothing was acknowledged after `term`, since the vote file has each term first.
pub(super) fn raised_mark(
    found: Option<HighWaterMark>,
    replay: &Replay<'_>,
    term: Term,
) -> HighWaterMark {
    let tail = if has_lost_flushes(found, replay, term) {
        RemovedTail::Unknown
    } else {
        replay.removed_tail()
    };
    let removed = match tail {
        RemovedTail::Unwritten => LogPosition::default(),
        RemovedTail::UpTo(end) if found.is_some() => end,
        RemovedTail::UpTo(_) | RemovedTail::Unknown if term == Term::ZERO => LogPosition::default(),
        RemovedTail::UpTo(_) | RemovedTail::Unknown => LogPosition::end_of_term(term),
    };
    found
        .filter(|it| {
            it.position >= removed && (!it.is_discarded || removed == LogPosition::default())
        })
        .unwrap_or(HighWaterMark { position: removed, ..HighWaterMark::default() })
}

/// Returns false if the disk is full.
pub(super) fn save_mark(
    disk: &mut impl Disk,
    owner: &Owner,
    mark: HighWaterMark,
) -> Result<bool, StorageError> {
    let [write, sync] = mark.write_ops(owner);
    perform_unless_full(disk, &[write, sync, DiskOp::SyncDirectory])
}

/// The newer of the vote file's mark and the log's. The file lags after a crash between the two, or an older build.
pub(super) fn newest_reconfiguration(
    found: Option<ReconfigurationMark>,
    log: &RebuiltLog,
) -> ReconfigurationMark {
    let logged = log.reconfiguration();
    match found {
        None => ReconfigurationMark::of(&log.last_flush().unwrap_or_default()),
        // The sequences of lost flushes are used again.
        Some(it) if logged.sequence > it.sequence || logged.position > it.position => logged,
        Some(it) => it,
    }
}
