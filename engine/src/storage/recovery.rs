//! Making and opening a data directory.
//!
//! Owns the order of operations that makes each step safe to interrupt. Never truncates durable data: at damaged
//! records the log is shortened only in memory, and the files stay as they are until later flushes supersede them.
//! Next: `replay` for the log's segments, `generation` for its snapshot.
//!
//! A segment is read and verified if it holds log entries after the newest intact snapshot, because entries missing
//! there limit whom the node may vote for. For all other segments only the index is read.
//!
//! | a start finds | this means | it does |
//! |---|---|---|
//! | whole flushes to the end | a clean log | starts |
//! | a bad flush at the end of the last segment, and no valid one after it | torn: the power failed during a write | cuts the flush off as a whole, starts |
//! | a last segment without a valid header, not longer than one, and not the first | torn: the power failed while the segment was created | recreates it, starts |
//! | a bad flush with a valid one after it or in an earlier segment; a bad header of a segment; a segment missing between others | damaged: these bytes were durable | starts without the entries in it, and gets them from other members |
//! | a last segment that resets the log and has no whole flush | the power failed while a leader's snapshot was installed | continues with the old log and its snapshot |
//! | a snapshot that the log does not continue | the same, a little earlier | leaves the snapshot alone; it is deleted with the next one |
//! | a damaged or renamed snapshot, and an older one that the log continues, or a log from its first entry | nothing is lost | starts from the older one |
//! | a damaged or missing snapshot, and no other usable one | the state before the log is missing | starts with another whole snapshot alone, or with nothing, and is sent what it lacks |
//! | nothing intact in a last segment that is longer than its header, or no flush in any segment | the log's end is gone, with its term and vote | starts with what is left and with what `vote` says; without a whole `vote` it refuses, as it could vote twice |
//! | no valid flush after damage in an earlier segment | the log's end is gone, and how far this node had vouched for entries | refuses to start |
//! | a damaged or missing `vote` | the log holds term and vote too | writes the file again, starts |
//! | a membership entry or a version that this build cannot read | the data of a newer build | refuses to start |
//! | no identity, or that of another cluster, group or node | the wrong directory | refuses to start |

use super::archive::Archive;
use super::clean::Copies;
use super::disk::{Disk, DiskOp, FileName};
use super::entries::{Entries, Slot};
use super::error::{Damage, Damaged, StorageError, Whose};
use super::format::{
    self, EntrySpan, HeaderError, Owner, RESET_HEADER_BYTES, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::generation::Generations;
use super::index;
use super::replay::{Replay, SideFiles, Tail};
use super::scrub::Scrub;
use super::segments::Segments;
use super::snapshots::Snapshots;
use super::store::Store;
use super::vote::Vote;
use super::{HardState, Identity, IoId, Recovered};
use crate::hlc::Hlc;
use crate::ids::{ClusterId, GroupId, LogIndex, NodeId, Term};
use crate::limits::{Limits, SEGMENT_BYTES_MAX};
use crate::raft::LogPosition;
use crate::record::Record;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// The number of the first segment, which [`Store::format`] makes.
pub(super) const SEGMENT_FIRST: u64 = 1;
/// Most consecutive missing segments. A directory with a larger gap is refused.
const SEGMENTS_MISSING_MAX: u64 = 1 << 16;

impl Store {
    /// Makes an empty log that belongs to `identity`'s node.
    ///
    /// The first segment is durable before the identity is renamed into place, so an identity without a segment means
    /// damage. An interrupted call leaves no identity, and can be repeated.
    ///
    /// # Errors
    /// [`StorageError::NotEmpty`] if there is an identity or a log; [`StorageError::Disk`].
    pub fn format(disk: &mut impl Disk, identity: &Identity) -> Result<(), StorageError> {
        require_empty(disk, |(file, len)| match file {
            FileName::Identity
            | FileName::Index(_)
            | FileName::Snapshot(_)
            | FileName::SnapshotTemporary => false,
            FileName::IdentityTemporary | FileName::Vote => true,
            FileName::Segment(number) => {
                number == SEGMENT_FIRST && len <= SEGMENT_HEADER_BYTES as u64
            }
        })?;
        make_first_segment(disk, identity)?;
        write_identity(disk, identity)
    }

    /// An empty log that consists of the first segment's header.
    pub(super) fn empty(owner: Owner, limits: &Limits) -> Self {
        let header_bytes = SEGMENT_HEADER_BYTES as u64;
        Self {
            owner,
            segment_bytes_max: limits.segment_bytes_max.min(SEGMENT_BYTES_MAX),
            slack_bytes: limits.slack_bytes,
            entries: Entries::beginning_at(LogIndex(1)),
            archive: Archive::default(),
            copies: Copies::default(),
            is_settled: false,
            scrub: Scrub::default(),
            is_sealed: true,
            wants_seal: false,
            damaged: 0,
            segments: Segments::one(SEGMENT_FIRST, LogIndex(1), header_bytes),
            index: index::Draft::begin(LogIndex(1), 1),
            snapshots: Snapshots::new(limits.snapshot_chunk_bytes_max, None, Vec::new()),
            next_sequence: 1,
            hard_state: HardState::default(),
            vote_written: Some(Vote::default()),
            last_span: EntrySpan::none_before(LogIndex(1)),
            flushed_last_index: LogIndex::ZERO,
            flushed_last_term: Term::ZERO,
            vouched: LogPosition::default(),
            commit: LogIndex::ZERO,
            last_index: LogIndex::ZERO,
            last_io: IoId(0),
            durable_io: IoId(0),
            queue: VecDeque::new(),
            under_way: None,
            slots: Vec::new(),
        }
    }

    /// Reads the directory's identity file.
    ///
    /// # Errors
    /// [`StorageError::NoIdentity`], [`StorageError::IdentityDamaged`],
    /// [`StorageError::UnknownVersion`] or [`StorageError::Disk`].
    pub fn read_identity(disk: &mut impl Disk) -> Result<Identity, StorageError> {
        let file = FileName::Identity;
        let files = disk.list()?;
        let len = files.iter().find(|(name, _)| *name == file).map(|(_, len)| *len);
        let bytes = read_file(disk, file, len.ok_or(StorageError::NoIdentity)?)?;
        format::decode_identity(&bytes).map_err(|error| match error {
            HeaderError::Broken => StorageError::IdentityDamaged,
            HeaderError::Version(version) => {
                StorageError::UnknownVersion { file, offset: 0, version }
            }
        })
    }

    /// Opens the log of `node`, truncates a torn tail, and makes the rest durable. Reads the newest snapshot, the
    /// indices of the segments that it covers, and all other segments in full. Uses the segment size, the slack and the
    /// snapshot chunk size from `limits`.
    ///
    /// # Errors
    /// The directory is empty, foreign, damaged or of a newer version, or the disk failed. Each error names the remedy.
    pub fn open(
        disk: &mut impl Disk,
        cluster: ClusterId,
        group: GroupId,
        node: NodeId,
        limits: &Limits,
    ) -> Result<(Self, Recovered), StorageError> {
        check_identity(&Self::read_identity(disk)?, Whose { cluster, group, node })?;
        let files = disk.list()?;
        let owner = Owner::new(cluster, group, node);
        let log_files = Files::of(&files)?;
        let has_vote = files.iter().any(|(file, _)| *file == FileName::Vote);
        let vote = if has_vote { Vote::read(disk, &owner)? } else { None };
        let generations = Generations::read(disk, &owner, &files)?;
        let mut replay = read_log(disk, &owner, &log_files, &generations, vote.is_some())?;
        let end = replay.last_index();
        let chosen = generations.choose(disk, &owner, &replay)?;
        sort_out_indices(disk, &log_files, &mut replay)?;
        let torn_bytes = replay.torn_bytes;
        if replay.is_tail_damaged {
            close_damaged_tail(disk, &owner, &mut replay, chosen.last_index)?;
        } else {
            cut_and_sync_tail(disk, &replay.tail, replay.segment_last, replay.torn_bytes)?;
        }
        // An unfinished snapshot. If the next one were shorter, old bytes would remain at the end of its file.
        if files.iter().any(|(file, _)| *file == FileName::SnapshotTemporary) {
            disk.perform(&DiskOp::Delete { file: FileName::SnapshotTemporary })?;
        }
        let base = chosen.base;
        let (mut entries, mut archive) = (replay.entries, replay.archive);
        archive.take_committed(&entries, base.index, base.index.next());
        // The log ends before the first missing record, until the leader resends it.
        entries.truncate(chosen.last_index.next());
        entries.forget_until(base.index.next());
        // Within the log's range, keep only the copies that fill a hole.
        let is_filled = |(index, slot): &(LogIndex, Slot)| entries.slot(*index) == Some(*slot);
        let filled: Vec<(LogIndex, Slot)> = archive
            .iter()
            .filter(|(index, _)| *index >= entries.first())
            .filter(is_filled)
            .collect();
        archive.retain(entries.first(), LogIndex(u64::MAX), |_| false);
        for (index, slot) in filled {
            entries.make_hole(index);
            archive.insert(index, slot);
        }
        let in_log =
            |(index, _): &(LogIndex, _)| *index > base.index && *index <= chosen.last_index;
        let last_term = chosen.term_runs.last().map_or(Term::ZERO, |(_, term)| *term);
        let last = LogPosition { term: last_term, index: chosen.last_index };
        // The last entry itself may have been purged.
        let meta = chosen.snapshot.as_ref().map(|snapshot| &snapshot.meta);
        let last_stamp = match meta.filter(|meta| meta.last.index == last.index) {
            Some(meta) => meta.stamp,
            None if last.index == base.index => Hlc::ZERO,
            None => match replay.last_stamp.filter(|_| chosen.last_index == end) {
                Some(stamp) => stamp,
                None => {
                    let slot = entries.slot(last.index).or_else(|| archive.slot(last.index));
                    stamp_of(disk, &owner, slot.expect("the log ends before a hole"), last.index)?
                }
            },
        };
        let known = last.max(meta.map_or(LogPosition::default(), |meta| meta.last));
        let promised = vote.map_or(replay.hard_state, |vote| vote.joined_to(replay.hard_state));
        let hard_state = not_before(promised, known.term, node);
        let vote_written = renew_vote(disk, &owner, vote, Vote::of(&hard_state))?;
        let vouched = Some(replay.vouched).filter(|vouched| *vouched > known);
        let damaged_vote = (has_vote && vote.is_none()).then_some(Damaged {
            file: FileName::Vote,
            offset: 0,
            damage: Damage::Vote,
        });
        let damaged = replay.damaged.into_iter().chain(replay.damaged_indices).chain(damaged_vote);
        let damaged: Vec<Damaged> = damaged.chain(chosen.damaged).collect();
        let recovered = Recovered {
            hard_state,
            base,
            term_runs: chosen.term_runs,
            memberships: replay.memberships.into_iter().filter(in_log).collect(),
            last_index: last.index,
            vouched: vouched.unwrap_or_default(),
            last_stamp,
            torn_bytes,
            damaged,
            snapshot: chosen.snapshot,
        };
        let piece_bytes_max = limits.snapshot_chunk_bytes_max;
        let store = Self {
            scrub: Scrub::knowing(&recovered.damaged),
            entries,
            archive,
            segments: replay.segments,
            index: replay.index,
            snapshots: Snapshots::new(piece_bytes_max, chosen.saved, chosen.others),
            next_sequence: replay.next_sequence,
            is_sealed: !replay.has_flush,
            wants_seal: Vote::of(&hard_state) != Vote::of(&replay.hard_state),
            hard_state,
            vote_written,
            last_span: replay.last_span,
            flushed_last_index: last.index,
            flushed_last_term: last.term,
            vouched: if replay.vouched > last { replay.vouched } else { LogPosition::default() },
            commit: hard_state.commit,
            last_index: last.index,
            ..Self::empty(owner, limits)
        };
        Ok((store, recovered))
    }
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

/// The files of a log, in the order of their numbers, with their lengths.
pub(super) struct Files {
    pub(super) segments: Vec<(u64, u64)>,
    pub(super) indices: Vec<(u64, u64)>,
}

impl Files {
    fn of(files: &[(FileName, u64)]) -> Result<Self, StorageError> {
        let index_number = |(file, len): &(FileName, u64)| match file {
            FileName::Index(number) => Some((*number, *len)),
            FileName::Identity
            | FileName::IdentityTemporary
            | FileName::Segment(_)
            | FileName::Snapshot(_)
            | FileName::SnapshotTemporary
            | FileName::Vote => None,
        };
        let mut indices: Vec<(u64, u64)> = files.iter().filter_map(index_number).collect();
        indices.sort_unstable();
        Ok(Self { segments: list_segments(files)?, indices })
    }

    pub(super) fn segment_bytes(&self, number: u64) -> Option<u64> {
        bytes_of(&self.segments, number)
    }

    pub(super) fn index_bytes(&self, number: u64) -> Option<u64> {
        bytes_of(&self.indices, number)
    }

    /// The header of a segment, if the segment exists and the header is intact.
    pub(super) fn read_header(
        &self,
        disk: &mut impl Disk,
        owner: &Owner,
        number: u64,
    ) -> Result<Option<SegmentHeader>, StorageError> {
        if self.segment_bytes(number).is_none() {
            return Ok(None);
        }
        let file = FileName::Segment(number);
        let bytes = disk.perform(&DiskOp::Read { file, offset: 0, len: RESET_HEADER_BYTES })?;
        let header = SegmentHeader::decode(&bytes).ok();
        let whose = (owner.cluster, owner.group, owner.node);
        Ok(header.filter(|header| {
            (header.cluster, header.group, header.node) == whose && header.segment == number
        }))
    }
}

fn bytes_of(files: &[(u64, u64)], number: u64) -> Option<u64> {
    let at = files.binary_search_by_key(&number, |(number, _)| *number).ok()?;
    Some(files[at].1)
}

/// Reads the log, using indices for the segments that the newest snapshot covers. Falls back to a full scan if that
/// fails, or if the log does not continue that snapshot.
fn read_log(
    disk: &mut impl Disk,
    owner: &Owner,
    files: &Files,
    generations: &Generations,
    has_vote: bool,
) -> Result<Replay, StorageError> {
    let side_files = SideFiles { has_vote, snapshot: generations.newest_last() };
    let end = side_files.snapshot.map(LogIndex::next);
    match Replay::of(disk, owner, files, side_files, end) {
        Ok(replay) if !replay.has_indexed || generations.log_continues_newest(&replay) => {
            Ok(replay)
        }
        Err(error) if end.is_none() || matches!(error, StorageError::Disk(_)) => Err(error),
        Ok(_) | Err(_) => Replay::of(disk, owner, files, side_files, None),
    }
}

/// Rewrites the vote file if it is outdated, damaged or absent, and syncs it. Returns the vote in the file, or `None`
/// if the disk is full: then only the log holds the vote for now.
fn renew_vote(
    disk: &mut impl Disk,
    owner: &Owner,
    found: Option<Vote>,
    vote: Vote,
) -> Result<Option<Vote>, StorageError> {
    let [write, sync] = vote.write(owner);
    let ops = match found {
        Some(known) if known == vote => vec![sync],
        Some(_) => vec![write, sync],
        // It may be a new file.
        None => vec![write, sync, DiskOp::SyncDirectory],
    };
    match perform_all(disk, &ops) {
        Ok(()) => Ok(Some(vote)),
        Err(StorageError::Disk(error)) if error.is_full => Ok(None),
        Err(error) => Err(error),
    }
}

/// Registers the indices of closed segments and deletes all others, before anything is appended.
fn sort_out_indices(
    disk: &mut impl Disk,
    files: &Files,
    replay: &mut Replay,
) -> Result<(), StorageError> {
    let closed = replay.segments.first()..replay.tail.segment;
    for (number, bytes) in files.indices.iter().chain(&replay.written_indices) {
        if closed.contains(number) {
            replay.segments.note_index(*number, *bytes);
        } else {
            disk.perform(&DiskOp::Delete { file: FileName::Index(*number) })?;
        }
    }
    Ok(())
}

/// The stamp of an entry of the log.
fn stamp_of(
    disk: &mut impl Disk,
    owner: &Owner,
    slot: Slot,
    index: LogIndex,
) -> Result<Hlc, StorageError> {
    let file = FileName::Segment(slot.segment());
    let op = DiskOp::Read { file, offset: slot.offset(), len: slot.len() };
    let mut bytes = disk.perform(&op)?;
    let unreadable = StorageError::Unreadable { index, file, offset: slot.offset() };
    let record = Record::take(owner.record_seed(), &mut bytes).map_err(|_| unreadable)?;
    Ok(record.hlc())
}

/// Refuses a directory in which there is anything but leftovers.
pub(super) fn require_empty(
    disk: &mut impl Disk,
    is_leftover: impl Fn((FileName, u64)) -> bool,
) -> Result<(), StorageError> {
    let files = disk.list()?;
    match files.into_iter().find(|file| !is_leftover(*file)) {
        Some((file, _)) => Err(StorageError::NotEmpty { file }),
        None => Ok(()),
    }
}

/// Makes the first segment and the vote; their names are durable with the next sync of the directory.
pub(super) fn make_first_segment(
    disk: &mut impl Disk,
    identity: &Identity,
) -> Result<(), StorageError> {
    let header = SegmentHeader {
        cluster: identity.cluster,
        group: identity.group,
        node: identity.node,
        segment: SEGMENT_FIRST,
        first_index: LogIndex(1),
        first_sequence: 1,
        reset: None,
    };
    let file = FileName::Segment(SEGMENT_FIRST);
    let parts = vec![Bytes::from(header.encode())];
    perform_all(disk, &[DiskOp::Write { file, offset: 0, parts }, DiskOp::Sync { file }])?;
    let owner = Owner::new(identity.cluster, identity.group, identity.node);
    perform_all(disk, &Vote::default().write(&owner))
}

/// Gives a directory its identity, after everything else in it.
pub(super) fn write_identity(
    disk: &mut impl Disk,
    identity: &Identity,
) -> Result<(), StorageError> {
    let file = FileName::IdentityTemporary;
    let parts = vec![Bytes::from(format::encode_identity(identity))];
    perform_all(
        disk,
        &[
            // Otherwise the end of a longer leftover would remain after the new bytes.
            DiskOp::Delete { file },
            DiskOp::Write { file, offset: 0, parts },
            DiskOp::Sync { file },
            DiskOp::SyncDirectory,
            DiskOp::Rename { from: file, to: FileName::Identity },
            DiskOp::SyncDirectory,
        ],
    )
}

fn perform_all(disk: &mut impl Disk, ops: &[DiskOp]) -> Result<(), StorageError> {
    for op in ops {
        disk.perform(op)?;
    }
    Ok(())
}

pub(super) fn read_file(
    disk: &mut impl Disk,
    file: FileName,
    len: u64,
) -> Result<Bytes, StorageError> {
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    Ok(disk.perform(&DiskOp::Read { file, offset: 0, len })?)
}

fn check_identity(identity: &Identity, expected: Whose) -> Result<(), StorageError> {
    let found = Whose { cluster: identity.cluster, group: identity.group, node: identity.node };
    if found == expected {
        return Ok(());
    }
    let (found, expected) = (Box::new(found), Box::new(expected));
    Err(StorageError::Foreign { file: FileName::Identity, found, expected })
}

/// The numbers and lengths of the segments, in order. The first ones may have been deleted after a snapshot. For other
/// missing segments, replay works out which entries they held.
fn list_segments(files: &[(FileName, u64)]) -> Result<Vec<(u64, u64)>, StorageError> {
    let mut segments: Vec<(u64, u64)> = files
        .iter()
        .filter_map(|(file, len)| match file {
            FileName::Segment(number) if *number >= SEGMENT_FIRST => Some((*number, *len)),
            FileName::Segment(_)
            | FileName::Index(_)
            | FileName::Identity
            | FileName::IdentityTemporary
            | FileName::Snapshot(_)
            | FileName::SnapshotTemporary
            | FileName::Vote => None,
        })
        .collect();
    segments.sort_unstable();
    let mut before = segments.first().map_or(SEGMENT_FIRST - 1, |(number, _)| *number - 1);
    for (number, _) in &segments {
        if *number - before > SEGMENTS_MISSING_MAX {
            return Err(StorageError::MissingSegment { file: FileName::Segment(before + 1) });
        }
        before = *number;
    }
    if segments.is_empty() {
        return Err(StorageError::MissingSegment { file: FileName::Segment(SEGMENT_FIRST) });
    }
    Ok(segments)
}

/// Starts a new segment after a damaged tail. Only the data after a bad flush proves that it is damaged rather than
/// torn, so the new segment must exist before that data is truncated. Also replaces a last segment in which nothing is
/// intact.
fn close_damaged_tail(
    disk: &mut impl Disk,
    owner: &Owner,
    replay: &mut Replay,
    last_index: LogIndex,
) -> Result<(), StorageError> {
    let header = SegmentHeader {
        cluster: owner.cluster,
        group: owner.group,
        node: owner.node,
        segment: replay.tail.segment + 1,
        first_index: last_index.next(),
        first_sequence: replay.next_sequence,
        reset: None,
    };
    let file = FileName::Segment(header.segment);
    let bytes = header.header_bytes() as u64;
    perform_all(
        disk,
        &[
            DiskOp::Write { file, offset: 0, parts: vec![Bytes::from(header.encode())] },
            DiskOp::Sync { file },
            // The old file may be longer. Its length is the evidence of damage until the new header is durable.
            DiskOp::Truncate { file, len: bytes },
            DiskOp::Sync { file },
            DiskOp::SyncDirectory,
        ],
    )?;
    if header.segment > replay.segments.first() {
        let (file, len) = (FileName::Segment(replay.tail.segment), replay.tail.bytes);
        perform_all(disk, &[DiskOp::Truncate { file, len }, DiskOp::Sync { file }])?;
        replay.segments.begin(header.first_index, bytes);
    } else {
        replay.segments = Segments::one(header.segment, header.first_index, bytes);
    }
    replay.index = index::Draft::begin(header.first_index, header.first_sequence);
    replay.tail = Tail { segment: header.segment, bytes, last_flush_offset: 0 };
    replay.segment_last = header.segment;
    replay.torn_bytes = 0;
    Ok(())
}

/// Cuts the torn tail off and makes what is left durable.
///
/// The writes of a killed process may be only in the page cache, yet the node is about to rely on them. After a failed
/// sync the cache may even mark those pages clean, so that another sync does nothing (Rebello et al., ATC 2020). The
/// last flush is therefore rewritten. Earlier flushes are safe: a flush starts only after the previous one was synced.
fn cut_and_sync_tail(
    disk: &mut impl Disk,
    tail: &Tail,
    segment_last: u64,
    torn_bytes: u64,
) -> Result<(), StorageError> {
    if tail.segment < segment_last {
        // The last segment has no header. Its deletion must be durable before the previous segment grows, or the next
        // recovery would mistake a torn tail there for damage.
        disk.perform(&DiskOp::Delete { file: FileName::Segment(segment_last) })?;
    }
    let file = FileName::Segment(tail.segment);
    let len = usize::try_from(tail.bytes - tail.last_flush_offset).expect("it was read whole");
    let offset = tail.last_flush_offset;
    let last_flush = disk.perform(&DiskOp::Read { file, offset, len })?;
    if torn_bytes > 0 {
        disk.perform(&DiskOp::Truncate { file, len: tail.bytes })?;
    }
    perform_all(
        disk,
        &[
            DiskOp::Write { file, offset, parts: vec![last_flush] },
            DiskOp::Sync { file },
            DiskOp::SyncDirectory,
        ],
    )
}
