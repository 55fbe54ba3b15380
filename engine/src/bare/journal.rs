//! What a core stores, and how it recovers from that: a checkpoint, followed by appends.
//!
//! ```text
//!  0          8       16         24       32         40     48     56       64
//!  +----------+-------+----------+--------+----------+------+------+--------+----------+---------+
//!  | checksum |  tag  | sequence | length | body sum | term | vote | commit | preamble | records |
//!  +----------+-------+----------+--------+----------+------+------+--------+----------+---------+
//! ```
//!
//! Each write has this header of little-endian `u64`s. Its checksum is seeded with the member's identity. `length` counts the
//! bytes after the header, and the body sum combines their checksums. A record replaces the entries from its index on. Only
//! a checkpoint has a preamble: the [`Lineage`] and the snapshot's metadata in bincode, and then the snapshot's state.
//!
//! 1. A write counts whole or not at all, so a snapshot is never recovered without the log that belongs to it.
//! 2. One write is in flight at a time. So only the last can be torn, and a bad write before a good one is corruption.
//! 3. Each incarnation begins with a checkpoint, and is silent until that is synced. That removes a torn write, makes durable
//!    what recovery may have read from a cache, and gives the incarnation a sequence number of its own.
//!
//! Next: `record` for the records.

use super::action::Action;
use super::entry;
use super::error::OpenError;
use super::message::Address;
use crate::encoding;
use crate::ids::{LogIndex, LogPosition, NodeId, Term};
use crate::limits::BATCH_BYTES_TARGET;
use crate::raft::{HardState, IoId, Membership, Persist, Raft, Recovered, Snapshot, SnapshotMeta};
use crate::record::{ChecksumSeed, EntryKind, Record};
use crate::time::Micros;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use bytes::{Buf, Bytes};
use core::cell::OnceCell;
use core::fmt;
use xxhash_rust::xxh3::xxh3_64;

const HEADER_BYTES: usize = 64;
/// Up to this size, copying a part of a write costs less than sharing it.
const COPIED_BYTES_MAX: usize = 256;
/// The tags, which include the format's version.
const CHECKPOINT: u64 = u64::from_le_bytes(*b"PHRAFT1C");
const APPEND: u64 = u64::from_le_bytes(*b"PHRAFT1A");

/// Bytes for the store. Passing this to [`Core::synced`](super::Core::synced) says that they are durable. After a failed
/// write or sync, drop the core and open it again; never retry.
#[must_use = "the core waits until this is passed to `Core::synced`"]
pub struct Write {
    /// Boxed, because a write is moved several times.
    parts: Box<Parts>,
    /// The parts in one buffer, once that has been asked for.
    joined: OnceCell<Box<[u8]>>,
    incarnation: u64,
}

/// The bytes of a write: `head`, which begins with room for the header, and then `shared`.
#[derive(Debug)]
struct Parts {
    head: Vec<u8>,
    shared: Vec<Bytes>,
    body_bytes: usize,
    body_sum: u64,
}

impl Parts {
    fn new() -> Box<Self> {
        let head = alloc::vec![0; HEADER_BYTES];
        Box::new(Self { head, shared: Vec::new(), body_bytes: 0, body_sum: 0 })
    }

    #[inline]
    fn clear(&mut self) {
        self.head.truncate(HEADER_BYTES);
        self.shared.clear();
        (self.body_bytes, self.body_sum) = (0, 0);
    }

    #[inline]
    fn push(&mut self, part: &Bytes) {
        self.body_bytes += part.len();
        if part.len() <= COPIED_BYTES_MAX && self.shared.is_empty() {
            self.head.extend_from_slice(part);
        } else {
            self.shared.push(part.clone());
        }
    }

    #[inline]
    fn push_record(&mut self, record: &Record) {
        self.push(record.bytes());
        self.body_sum = add_to_sum(self.body_sum, record);
    }

    #[inline]
    fn push_log(&mut self, raft: &Raft, first: LogIndex) {
        for index in (first.0..raft.next_index().0).map(LogIndex) {
            self.push_record(raft.cached(index).expect("the whole log is in memory"));
        }
    }

    fn len(&self) -> usize {
        HEADER_BYTES + self.body_bytes
    }

    fn join(&self) -> Box<[u8]> {
        let mut bytes = Vec::with_capacity(self.len());
        bytes.extend_from_slice(&self.head);
        self.shared.iter().for_each(|part| bytes.extend_from_slice(part));
        bytes.into()
    }
}

impl Write {
    /// What to store. The first call copies the [`parts`](Self::parts) into one buffer, if there are several.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        match self.parts() {
            (head, []) => head,
            _ => self.joined.get_or_init(|| self.parts.join()),
        }
    }

    /// The same bytes without a copy, for a vectored write: a head, and then any number of parts that share their memory
    /// with the log and the snapshot.
    #[must_use]
    #[inline]
    pub fn parts(&self) -> (&[u8], &[Bytes]) {
        (&self.parts.head, &self.parts.shared)
    }
}

impl fmt::Debug for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Write({} bytes)", self.parts.len())
    }
}

/// What a store remembers besides Raft's state.
#[derive(Clone, Debug, Encode, Decode)]
pub(super) struct Lineage {
    pub(super) initial: Membership,
    /// A hash of the ids of the group's initial members; 0 until a member that was added later has heard it. Groups that
    /// began with other members count other quorums, so equal terms in their logs prove nothing.
    pub(super) origin: u64,
    /// An acknowledged entry that this store has lost. It must never vote again.
    pub(super) forgotten: Option<LogIndex>,
}

impl Lineage {
    pub(super) fn new(initial: Membership) -> Self {
        let ids = initial.incoming();
        let origin = if ids.is_empty() { 0 } else { xxh3_64(&encoding::encode(&ids)).max(1) };
        Self { initial, origin, forgotten: None }
    }
}

/// Turns Raft's persists into writes.
#[derive(Debug)]
pub(super) struct Journal {
    seed: ChecksumSeed,
    lineage: Lineage,
    incarnation: u64,
    has_started: bool,
    /// The number of the last write that was handed out.
    sequence: u64,
    /// Room for a header and the records of the next append, if one is due.
    next: Option<Box<Parts>>,
    /// The buffers of the last write, emptied.
    spare: Option<Box<Parts>>,
    is_checkpoint_due: bool,
    hard_state: HardState,
    /// The last persist that Raft has issued.
    issued: IoId,
    /// The last persist that the write in flight covers.
    in_flight: Option<IoId>,
}

impl Journal {
    pub(super) fn new(address: Address, lineage: Lineage, stored: &Stored) -> Self {
        let seed = header_seed(address);
        Self {
            seed,
            lineage,
            incarnation: seed.checksum(&stored.sequence.to_le_bytes()),
            has_started: false,
            sequence: stored.sequence,
            next: None,
            spare: None,
            is_checkpoint_due: true,
            hard_state: stored.hard_state,
            issued: IoId::default(),
            in_flight: None,
        }
    }

    /// A hash of the member's identity and the number of its last write before this start.
    pub(super) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Whether this incarnation's first write is durable.
    #[inline]
    pub(super) fn has_started(&self) -> bool {
        self.has_started
    }

    #[inline]
    pub(super) fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// The change is in the next write.
    pub(super) fn lineage_mut(&mut self) -> &mut Lineage {
        self.want_checkpoint();
        &mut self.lineage
    }

    /// Whether the store may not know yet that it has [lost an entry](Lineage::forgotten).
    pub(super) fn is_loss_unrecorded(&self) -> bool {
        self.lineage.forgotten.is_some() && (self.is_checkpoint_due || self.in_flight.is_some())
    }

    pub(super) fn want_checkpoint(&mut self) {
        self.is_checkpoint_due = true;
    }

    pub(super) fn push(&mut self, persist: &Persist) {
        assert!(
            persist.reset.is_none() || self.is_checkpoint_due,
            "only a snapshot resets the log"
        );
        let next = self.begin_persist(persist.io, persist.hard_state);
        persist.records.iter().for_each(|record| next.push_record(record));
    }

    /// Takes new entries straight from Raft's log, which saves the list that a [`Persist`] would allocate.
    #[inline]
    pub(super) fn pull(&mut self, raft: &mut Raft, now: Micros) {
        if let Some((io, hard_state, first)) = raft.issue_in_place(now) {
            self.begin_persist(io, hard_state).push_log(raft, first);
        }
    }

    #[inline]
    fn begin_persist(&mut self, io: IoId, hard_state: HardState) -> &mut Parts {
        (self.issued, self.hard_state) = (io, hard_state);
        self.next.get_or_insert_with(|| self.spare.take().unwrap_or_else(Parts::new))
    }

    /// Whether a write is due, and none is in flight.
    #[inline]
    pub(super) fn has_write(&self) -> bool {
        self.in_flight.is_none() && (self.next.is_some() || self.is_checkpoint_due)
    }

    /// The next write. Raft must have had a turn since its log last changed.
    #[inline]
    pub(super) fn take_write(&mut self, raft: &Raft, snapshot: &Bytes) -> Action<'static> {
        assert!(self.has_write());
        let is_checkpoint = core::mem::take(&mut self.is_checkpoint_due);
        // All of the next append is in Raft's log or its snapshot, so a checkpoint replaces it.
        let append = self.next.take().filter(|_| !is_checkpoint);
        let mut parts = append.unwrap_or_else(|| self.build_checkpoint(raft, snapshot));
        self.sequence += 1;
        self.in_flight = Some(self.issued);
        let header = Header {
            is_checkpoint,
            sequence: self.sequence,
            body_bytes: parts.body_bytes as u64,
            body_sum: parts.body_sum,
            hard_state: HardState { commit: raft.commit_index(), ..self.hard_state },
        };
        header.write(self.seed, &mut parts.head[..HEADER_BYTES]);
        let write = Write { parts, joined: OnceCell::new(), incarnation: self.incarnation };
        if is_checkpoint { Action::Replace(write) } else { Action::Append(write) }
    }

    #[cold]
    fn build_checkpoint(&self, raft: &Raft, snapshot: &Bytes) -> Box<Parts> {
        let mut parts = Parts::new();
        encoding::encode_into(&(&self.lineage, raft.snapshot()), &mut parts.head);
        let preamble = &parts.head[HEADER_BYTES..];
        (parts.body_bytes, parts.body_sum) = (preamble.len(), xxh3_64(preamble));
        parts.push(snapshot);
        parts.push_log(raft, raft.snapshot().map_or(LogIndex::ZERO, |meta| meta.last.index).next());
        parts
    }

    /// Returns the last persist that is durable now.
    #[inline]
    pub(super) fn on_synced(&mut self, mut write: Write) -> IoId {
        assert_eq!(write.incarnation, self.incarnation, "another core's write");
        self.has_started = true;
        if write.parts.head.capacity() <= BATCH_BYTES_TARGET {
            write.parts.clear();
            self.spare = Some(write.parts);
        }
        self.in_flight.take().expect("another core's write")
    }
}

fn header_seed(address: Address) -> ChecksumSeed {
    ChecksumSeed(address.record_seed().checksum(&address.node.0.to_le_bytes()))
}

/// Records have checksums of their own, so their bytes are not hashed again.
#[inline]
fn add_to_sum(sum: u64, record: &Record) -> u64 {
    sum.rotate_left(1).wrapping_add(record.checksum())
}

#[derive(Clone, Copy)]
struct Header {
    is_checkpoint: bool,
    sequence: u64,
    body_bytes: u64,
    body_sum: u64,
    hard_state: HardState,
}

impl Header {
    #[inline]
    fn write(self, seed: ChecksumSeed, out: &mut [u8]) {
        let HardState { term, voted_for, commit } = self.hard_state;
        let tag = if self.is_checkpoint { CHECKPOINT } else { APPEND };
        let vote = voted_for.unwrap_or(NodeId::ZERO);
        let fields = [tag, self.sequence, self.body_bytes, self.body_sum, term.0, vote.0, commit.0];
        let (checksum, rest) = out.split_at_mut(8);
        for (place, field) in rest.as_chunks_mut().0.iter_mut().zip(fields) {
            *place = field.to_le_bytes();
        }
        checksum.copy_from_slice(&seed.checksum(rest).to_le_bytes());
    }

    /// The header at the start of `bytes`, if it is intact.
    fn read(seed: ChecksumSeed, bytes: &[u8]) -> Option<Self> {
        let header = bytes.get(..HEADER_BYTES)?;
        let field = |at: usize| u64::from_le_bytes(header.as_chunks().0[at]);
        if !matches!(field(1), CHECKPOINT | APPEND) || field(0) != seed.checksum(&header[8..]) {
            return None;
        }
        let voted_for = Some(NodeId(field(6))).filter(|node| *node != NodeId::ZERO);
        Some(Self {
            is_checkpoint: field(1) == CHECKPOINT,
            sequence: field(2),
            body_bytes: field(3),
            body_sum: field(4),
            hard_state: HardState { term: Term(field(5)), voted_for, commit: LogIndex(field(7)) },
        })
    }
}

/// What a store holds, or one write of it.
#[derive(Default)]
pub(super) struct Stored {
    sequence: u64,
    hard_state: HardState,
    /// `None` without a checkpoint.
    pub(super) lineage: Option<Lineage>,
    pub(super) snapshot: Option<Snapshot>,
    /// The bytes at the end that are no whole write.
    pub(super) torn_bytes: usize,
    /// The entries after the snapshot.
    pub(super) records: Vec<Record>,
}

impl Stored {
    pub(super) fn replay(address: Address, bytes: &Bytes) -> Result<Self, OpenError> {
        let (seed, record_seed) = (header_seed(address), address.record_seed());
        let (mut stored, mut offset) = (Self::default(), 0);
        while offset < bytes.len() {
            let header = Header::read(seed, &bytes[offset..]);
            if offset == 0 && !header.is_some_and(|it| it.is_checkpoint) {
                return Err(OpenError::Foreign);
            }
            let body_bytes = header.map_or(0, |it| it.body_bytes).try_into().unwrap_or(usize::MAX);
            let end = (offset + HEADER_BYTES).saturating_add(body_bytes);
            let write = header.filter(|_| end <= bytes.len()).and_then(|header| {
                Self::read(record_seed, header, bytes.slice(offset + HEADER_BYTES..end))
            });
            let Some(write) = write else {
                let is_last =
                    (end..bytes.len()).all(|at| Header::read(seed, &bytes[at..]).is_none());
                // The first write replaced the store atomically, so it cannot be torn.
                return if is_last && offset > 0 {
                    Ok(Self { torn_bytes: bytes.len() - offset, ..stored })
                } else {
                    Err(OpenError::Corrupt { offset })
                };
            };
            let (expected, found) = (stored.sequence + 1, write.sequence);
            if offset > 0 && found != expected {
                return Err(OpenError::OutOfOrder { offset, expected, found });
            }
            stored.apply(write).ok_or(OpenError::Corrupt { offset })?;
            offset = end;
        }
        Ok(stored)
    }

    /// One write, if its body is intact.
    fn read(seed: ChecksumSeed, header: Header, mut body: Bytes) -> Option<Self> {
        let Header { sequence, hard_state, .. } = header;
        let (mut write, mut sum) = (Self { sequence, hard_state, ..Self::default() }, 0);
        if header.is_checkpoint {
            let ((lineage, meta), len): ((Lineage, Option<SnapshotMeta>), _) =
                encoding::decode_prefix("a checkpoint", &body).ok()?;
            sum = xxh3_64(&body[..len]);
            body.advance(len);
            write.lineage = Some(lineage);
            if let Some(meta) = meta {
                let len = usize::try_from(meta.bytes).ok().filter(|len| *len <= body.len())?;
                let bytes = body.split_to(len);
                let is_intact = xxh3_64(&bytes) == meta.checksum && meta.is_sound();
                write.snapshot = Some(is_intact.then_some(Snapshot { meta, bytes })?);
            }
        }
        while !body.is_empty() {
            let record = Record::take(seed, &mut body).ok().filter(entry::is_sound)?;
            sum = add_to_sum(sum, &record);
            write.records.push(record);
        }
        (sum == header.body_sum).then_some(write)
    }

    /// Adds the next write. Returns `None` if its entries do not continue the log.
    fn apply(&mut self, write: Self) -> Option<()> {
        (self.sequence, self.hard_state) = (write.sequence, write.hard_state);
        if write.lineage.is_some() {
            (self.lineage, self.snapshot) = (write.lineage, write.snapshot);
            self.records.clear();
        }
        let base = self.base();
        for record in write.records {
            let kept = record.index().0.checked_sub(base.index.next().0)?;
            self.records
                .truncate(usize::try_from(kept).ok().filter(|it| *it <= self.records.len())?);
            let term_before = self.records.last().map_or(base.term, Record::term);
            let is_in_order = (term_before..=self.hard_state.term).contains(&record.term());
            self.records.push(is_in_order.then_some(record)?);
        }
        Some(())
    }

    fn base(&self) -> LogPosition {
        self.snapshot.as_ref().map(|it| it.meta.last).unwrap_or_default()
    }

    pub(super) fn recovered(&self) -> Recovered {
        let mut term_runs =
            Vec::from_iter(self.snapshot.as_ref().and_then(|it| it.meta.term_runs.last().copied()));
        let mut memberships = Vec::new();
        for record in &self.records {
            if term_runs.last().is_none_or(|(_, term)| *term < record.term()) {
                term_runs.push((record.index(), record.term()));
            }
            if record.kind() == EntryKind::Membership {
                let members = Membership::decode(record.payload()).expect("checked by `read`");
                memberships.push((record.index(), members));
            }
        }
        let last_index = self.records.last().map_or(self.base().index, Record::index);
        Recovered {
            hard_state: self.hard_state,
            snapshot: self.snapshot.clone(),
            base: self.base(),
            term_runs,
            memberships,
            last_index,
            last_stamp: entry::timestamp(last_index),
            ..Recovered::default()
        }
    }
}
