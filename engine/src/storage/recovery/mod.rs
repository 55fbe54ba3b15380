//! Opening a data directory.
//!
//! Owns the order of operations that makes each step safe to interrupt. Never truncates durable data: at damaged
//! records the log is shortened only in memory, and the files stay as they are until later flushes supersede them.
//! Next: `replay` for the log's segments, `choose_snapshot` for its snapshot, `tail` and `marks` for its end.
//!
//! A segment is read and verified if it holds log entries after the newest intact snapshot, because entries missing
//! there limit whom the node may vote for. For all other segments only the index is read.
//!
//! | a start finds | this means | it does |
//! |---|---|---|
//! | whole flushes to the end, to filler or to old bytes | a clean log | cuts those off, deletes spare segments, starts |
//! | a bad flush at the end of the last segment, and no valid one after it | torn by a power loss, or corrupt | raises the high-water mark, cuts the flush off, starts |
//! | a last segment without a valid header, not longer than one, and not the first | torn: the power failed while the segment was created | recreates it, starts |
//! | a bad flush with a valid one after it or in an earlier segment; a bad header of a segment; a segment missing between others | damaged: these bytes were durable | starts without the entries in it, and gets them from other members |
//! | a log that ends before the term or a mark in `vote` | damaged: its end is gone | starts, and votes as if it had that end |
//! | a last segment that resets the log and has no whole flush | the power failed while a leader's snapshot was installed | continues with the old log and its snapshot |
//! | a snapshot that the log does not continue | the same, a little earlier | leaves the snapshot alone; it is deleted with the next one |
//! | a damaged or renamed snapshot, and an older one that the log continues, or a log from its first entry | nothing is lost | starts from the older one |
//! | a compacted log that ends before all snapshots | damaged: its end is gone | starts with the newest snapshot alone |
//! | a damaged or missing snapshot, and no other usable one | the state before the log is missing | starts with another whole snapshot alone, or with nothing, and is sent what it lacks |
//! | nothing intact in a last segment that is longer than its header, or no flush in any segment | the log's end is gone, with its term and vote | starts with what is left and with what `vote` says; without a whole `vote` it refuses, as it could vote twice |
//! | no valid flush after damage in an earlier segment | the log's end is gone, and how far this node had vouched for entries | the same, but a cluster's only member refuses |
//! | a damaged or missing `vote` | the log holds term and vote too | writes the file again, starts |
//! | a membership entry or a version that this build cannot read | the data of a newer build | refuses to start |
//! | no identity, or that of another cluster, group or node | the wrong directory | refuses to start |

mod choose_snapshot;
mod marks;
mod rebuilt_log;
mod replay;
mod snapshot_file;
mod tail;

pub(crate) use snapshot_file::{Load, read_snapshot};

use super::archive::Archive;
use super::directory::{Files, perform_unless_full, read_identity};
use super::disk::{Disk, DiskOp, FileName};
use super::error::StorageError;
use super::format::{FlushHeader, Owner};
use super::identity::Identity;
use super::log::{HighWaterMark, Log, LogEnd, ReconfigurationMark, Slot, Vote};
use super::scan::RemovedTail;
use super::snapshots::Snapshots;
use super::stranded::Stranded;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, NodeId, Term};
use crate::limits::Limits;
use crate::raft::{HardState, LogPosition, Recovered};
use crate::record::Record;
use crate::record::damage::{Damage, Damaged};
use alloc::vec;
use choose_snapshot::{Candidates, Chosen};
use marks::{has_lost_flushes, newest_reconfiguration, raised_mark, save_mark};
use rebuilt_log::{Kept, RebuiltLog};
use replay::{Replay, Replayed, SideFiles};

/// The parts of a store, and what Raft and the engine start with.
pub(super) struct Opened {
    pub(super) log: Log,
    pub(super) archive: Archive,
    pub(super) snapshots: Snapshots,
    pub(super) stranded: Stranded,
    pub(super) reconfigured: LogPosition,
    pub(super) recovered: Recovered,
}

/// Reads `owner`'s directory, and makes durable what the node is going to rely on.
pub(super) fn recover(
    disk: &mut impl Disk,
    owner: &Owner,
    limits: &Limits,
    load: Load,
) -> Result<Opened, StorageError> {
    let identity = read_identity(disk)?;
    owner.require_own(FileName::Identity, identity.whose())?;
    let files = Files::list(disk)?;
    let (first_segment, last_segment) = files.log_segments()?.into_inner();
    let has_vote = files.bytes(FileName::Vote).is_some();
    let vote = if has_vote { Vote::read(disk, owner)? } else { None };
    let candidates = Candidates::read(disk, owner, &files, load)?;
    let replay = read_log(disk, owner, &files, &candidates, vote.is_some())?;
    let chosen = candidates.choose(disk, owner, &replay, first_segment)?;
    let found_mark =
        if has_vote { HighWaterMark::read(disk, owner)? } else { Some(HighWaterMark::default()) };
    let found_change =
        if has_vote { ReconfigurationMark::read(disk, owner)? } else { Some(Default::default()) };
    let change = newest_reconfiguration(found_change, replay.log());
    if let Some(refusal) = replay.refusal().or_else(|| chosen.refusal.clone())
        && (vote.is_none() || !may_have_peers(&identity, replay.log(), &chosen, change))
    {
        return Err(refusal);
    }
    for file in files.spares() {
        disk.perform(&DiskOp::Delete { file })?;
    }
    let FlushHeader { hard_state: flushed, vouched, sequence, .. } =
        replay.log().last_flush().unwrap_or_default();
    let last_term = chosen.term_runs.last().map_or(Term::ZERO, |(_, term)| *term);
    let last = LogPosition { term: last_term, index: chosen.last_index };
    let known = chosen.snapshot.as_ref().map_or(last, |snapshot| last.max(snapshot.meta.last));
    let promised = vote.map_or(flushed, |vote| vote.joined_to(flushed));
    let hard_state = not_before(promised, known.term, owner.node);
    let lacks_flushes = has_lost_flushes(found_mark, &replay, hard_state.term);
    let mark = raised_mark(found_mark, &replay, hard_state.term);
    // The bad bytes are the only other evidence, so they are removed later. On a full disk that makes room for the mark.
    let is_mark_saved = found_mark == Some(mark) && replay.removed_tail() == RemovedTail::Unwritten
        || save_mark(disk, owner, mark)?;
    let Replayed { log, segments, index, next_sequence, last_span: span, torn_bytes, mut damaged } =
        replay.finish(disk, chosen.last_index)?;
    if !is_mark_saved {
        save_mark(disk, owner, mark)?;
    }
    // An unfinished snapshot. If the next one were shorter, old bytes would remain at the end of its file.
    if files.bytes(FileName::SnapshotTemporary).is_some() {
        disk.perform(&DiskOp::Delete { file: FileName::SnapshotTemporary })?;
    }

    let is_sealed = log.last_flush().is_none();
    let has_lost_change = change.sequence > sequence && change.position > vouched;
    let vouched = if has_lost_change { change.position } else { vouched };
    let mut kept = log.keep(chosen.base.index, chosen.last_index);
    kept.stranded.read_term_changes(disk, owner.record_seed())?;
    if let Some(snapshot) = &chosen.snapshot {
        kept.stranded.archive(snapshot.meta.outline(), chosen.base.index, &mut kept.archive);
    }
    let last_stamp = last_stamp(disk, owner, &chosen, &kept)?;
    let vouched_beyond = |end| if vouched > end { vouched } else { LogPosition::default() };

    let vote_written = renew_vote(disk, owner, vote, Vote::of(&hard_state))?;
    if found_change != Some(change) {
        perform_unless_full(disk, &change.write_ops(owner, mark))?;
    }

    // Only a later leader can have shortened the log since it was sealed.
    let is_short = |it: HighWaterMark| {
        it.is_sealed && it.position > vouched.max(known) && flushed.term <= it.position.term
    };
    // A corrupt segment already explains a short log. A corrupt index does not.
    let is_intact = damaged.iter().all(|it| matches!(it.file, FileName::Index(_)));
    if is_intact && (found_mark.is_some_and(is_short) || has_lost_change || lacks_flushes) {
        crate::probes::Probe("lost flushes are reported in a segment without a header")
            .hit_if(last_segment != segments.last());
        let file = FileName::Segment(last_segment);
        let offset = if last_segment == segments.last() { segments.tail_bytes() } else { 0 };
        damaged.push(Damaged {
            file,
            offset,
            damage: Damage::FlushShort { sequence: next_sequence },
        });
    }
    let is_vote_damaged = has_vote && vote.and(found_mark).and(found_change).is_none();
    damaged.extend(is_vote_damaged.then_some(Vote::DAMAGED));
    damaged.extend(chosen.damaged);
    let recovered = Recovered {
        hard_state,
        base: chosen.base,
        term_runs: chosen.term_runs,
        memberships: kept.memberships,
        last_index: last.index,
        vouched: vouched_beyond(known),
        last_stamp,
        torn_bytes,
        damaged,
        snapshot: chosen.snapshot,
    };
    let vouched = vouched_beyond(last);
    let end = LogEnd {
        next_sequence,
        hard_state,
        vote_written,
        span,
        last,
        vouched,
        recovered_mark: mark,
        index,
    };
    let mut log = Log::resume(*owner, limits, kept.entries, segments, end, is_sealed);
    log.want_flush(Vote::of(&hard_state) != Vote::of(&flushed));
    let snapshots = Snapshots::new(limits.snapshot_chunk_bytes_max, chosen.saved, chosen.others);
    let (archive, stranded) = (Archive::new(kept.archive, limits), kept.stranded);
    Ok(Opened { log, archive, snapshots, stranded, reconfigured: change.position, recovered })
}

/// Whether the newest known membership has other nodes, or a later one may be lost.
fn may_have_peers(
    identity: &Identity,
    log: &RebuiltLog,
    chosen: &Chosen,
    change: ReconfigurationMark,
) -> bool {
    let in_snapshot = chosen.snapshot.as_ref().map(|it| &it.meta.membership.1);
    let members = log.membership().or(in_snapshot).map(|it| it.members().len());
    members.unwrap_or(identity.members.len()) != 1 || change.position.index > chosen.last_index
}

/// Reads the log, using indices for the segments that the newest snapshot covers. Falls back to a full scan if that
/// fails, if the log does not continue that snapshot, or if its last entry is corrupt.
fn read_log<'a>(
    disk: &mut impl Disk,
    owner: &'a Owner,
    files: &'a Files,
    candidates: &Candidates,
    has_vote: bool,
) -> Result<Replay<'a>, StorageError> {
    let side_files = SideFiles { has_vote, snapshot: candidates.newest_last() };
    let end = side_files.snapshot.map(LogIndex::next);
    match Replay::of(disk, owner, files, side_files, end) {
        Ok(replay) if !replay.has_used_indices() => Ok(replay),
        Ok(replay)
            if candidates.log_continues_newest(replay.log())
                && has_intact_end(disk, owner, replay.log()) =>
        {
            Ok(replay)
        }
        Err(error) if end.is_none() || matches!(error, StorageError::Disk(_)) => Err(error),
        Ok(_) | Err(_) => Replay::of(disk, owner, files, side_files, None),
    }
}

/// Whether the log's last entry, which an index may have stood in for, can give its stamp.
fn has_intact_end(disk: &mut impl Disk, owner: &Owner, log: &RebuiltLog) -> bool {
    let last = log.last_index();
    log.has_last_stamp()
        || log.entries().slot(last).is_none_or(|slot| read_stamp(disk, owner, last, slot).is_ok())
}

/// Raises the hard state to `term`, the term of the last known entry. The hard state is behind if damage destroyed the
/// log's tail but not the snapshot. The vote in the later term is then unknown, so the node records a vote for itself
/// and grants no other.
fn not_before(hard_state: HardState, term: Term, node: NodeId) -> HardState {
    if hard_state.term >= term {
        return hard_state;
    }
    HardState { term, voted_for: Some(node), ..hard_state }
}

/// Rewrites the vote file if it is outdated, damaged or absent, and syncs it. Returns the vote in the file, or `None`
/// if the disk is full: then only the log holds the vote for now.
fn renew_vote(
    disk: &mut impl Disk,
    owner: &Owner,
    found: Option<Vote>,
    vote: Vote,
) -> Result<Option<Vote>, StorageError> {
    let [write, sync] = vote.write_ops(owner);
    let ops = match found {
        Some(known) if known == vote => vec![sync],
        Some(_) => vec![write, sync],
        // It may be a new file.
        None => vec![write, sync, DiskOp::SyncDirectory],
    };
    Ok(perform_unless_full(disk, &ops)?.then_some(vote))
}

/// The stamp of the log's last entry.
fn last_stamp(
    disk: &mut impl Disk,
    owner: &Owner,
    chosen: &Chosen,
    kept: &Kept,
) -> Result<Hlc, StorageError> {
    let index = chosen.last_index;
    // The last entry itself may have been purged.
    let snapshot = chosen.snapshot.as_ref().filter(|snapshot| snapshot.meta.last.index == index);
    let in_log = if index == chosen.base.index { Some(Hlc::ZERO) } else { kept.last_stamp };
    if let Some(stamp) = snapshot.map(|snapshot| snapshot.meta.stamp).or(in_log) {
        return Ok(stamp);
    }
    let slot = kept.archive.locate(&kept.entries, index).expect("the log ends before a hole");
    read_stamp(disk, owner, index, slot)
}

fn read_stamp(
    disk: &mut impl Disk,
    owner: &Owner,
    index: LogIndex,
    slot: Slot,
) -> Result<Hlc, StorageError> {
    let file = FileName::Segment(slot.segment());
    let op = DiskOp::Read { file, offset: slot.offset(), len: slot.len() };
    let mut bytes = disk.perform(&op)?;
    let unreadable = StorageError::Unreadable { index, file, offset: slot.offset() };
    let record = Record::take(owner.record_seed(), &mut bytes).map_err(|_| unreadable)?;
    Ok(record.hlc())
}
