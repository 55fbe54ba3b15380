//! Client sessions: what makes a retried command take effect once (Ongaro's thesis, §6.3).
//!
//! Tracks the open sessions, each one's next sequence number, and the replies cached for retries. Opening, closing and
//! expiring are decided by the log alone: a session idle for longer than the dedup window in log time expires, as does
//! the least recently active session when there are too many. Replies are opaque to this module. Every operation is
//! O(1), amortised. Next: `engine::apply` for the caller, `block` for what a client sends.

pub mod block;
mod large_replies;
mod restore;

pub(crate) use restore::RestoringSessions;

use crate::agreement::{LEVEL_MIN, LEVEL_SAFE_DEFAULTS, ReplicatedSettings};
use crate::api::CommandError;
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::{Sequence, SessionId, UserId};
use crate::limits::usage::weight;
use crate::limits::{self, Limits, bounds};
use crate::state_machine::RestoreError;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::ops::Range;
use hashbrown::HashTable;
use large_replies::LargeReplies;
use xxhash_rust::xxh3::Xxh3;

/// The result of deduplicating a command against its session: apply it, replay its reply, or refuse it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict<R> {
    /// The command is next in sequence: apply it and [`record`](Session::record) its reply.
    Apply,
    /// The command was applied before, with this reply.
    Replay(R),
    /// The command is refused with this error, and is not applied.
    Refuse(CommandError),
}

/// One open session.
#[derive(Debug)]
pub struct Session<R> {
    id: SessionId,
    owner: UserId,
    active_at: Hlc,
    expected: Sequence,
    /// The cached replies to the most recent commands: those with the consecutive sequence numbers just below
    /// `expected`.
    replies: VecDeque<R>,
    /// How many of `replies` are counted in [`Sessions::replies_len`].
    counted: usize,
    large: LargeReplies,
    /// The next less recently active session, or [`NO_SLOT`].
    older: SlotIndex,
    /// The next more recently active session; in a free slot, the next free slot.
    newer: SlotIndex,
    /// The position in the LRU order: higher for a more recently active session. The values differ between members.
    rank: u64,
}

impl<R: Clone> Session<R> {
    fn new(id: SessionId, owner: UserId, active_at: Hlc) -> Self {
        let (expected, replies) = (Sequence(1), VecDeque::new());
        Self {
            id,
            owner,
            active_at,
            expected,
            replies,
            counted: 0,
            large: LargeReplies::default(),
            older: NO_SLOT,
            newer: NO_SLOT,
            rank: 0,
        }
    }

    /// The session's id, which is never reused.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// The only user that may use the session; 0 for the administrator and anonymous callers.
    #[must_use]
    pub fn owner(&self) -> UserId {
        self.owner
    }

    /// The sequence number that the session's next new command must have.
    #[must_use]
    pub fn expected(&self) -> Sequence {
        self.expected
    }

    /// The number of replies cached for retries, at most [`limits::SESSION_WINDOW`].
    #[must_use]
    pub fn replies_len(&self) -> usize {
        self.replies.len()
    }

    /// Decides whether the command with this sequence number is new, a retry or out of order.
    pub fn check(&self, sequence: Sequence) -> Verdict<R> {
        let expected = self.expected;
        if sequence == expected {
            return Verdict::Apply;
        }
        if sequence > expected {
            return Verdict::Refuse(CommandError::SequenceGap { expected });
        }
        let age = usize::try_from(expected.0 - sequence.0).unwrap_or(usize::MAX);
        match self.replies.len().checked_sub(age).and_then(|at| self.replies.get(at)) {
            Some(reply) => Verdict::Replay(reply.clone()),
            None => Verdict::Refuse(CommandError::ReplyForgotten),
        }
    }

    /// Remembers the reply to the command that was just applied, forgetting the oldest reply beyond
    /// [`limits::SESSION_WINDOW`].
    ///
    /// # Panics
    /// If `sequence` is not the expected one, which [`check`](Self::check) accepts.
    pub fn record(&mut self, sequence: Sequence, reply: R) {
        assert!(sequence == self.expected, "only the expected command is applied");
        if self.replies.len() >= bounds::SESSION_WINDOW.get() {
            self.replies.pop_front();
        }
        self.replies.push_back(reply);
        bounds::SESSION_WINDOW.note(self.replies.len());
        self.expected = sequence.next();
    }

    /// Forgets the replies that the client has acknowledged.
    fn acknowledge(&mut self, acked_below: Sequence) {
        let unacked = self.expected.0.saturating_sub(acked_below.0);
        let unacked = usize::try_from(unacked).unwrap_or(usize::MAX);
        let acked = self.replies.len().saturating_sub(unacked);
        match acked {
            // Fast path for a client that waits for each reply.
            1 => drop(self.replies.pop_front()),
            _ => drop(self.replies.drain(..acked)),
        }
        // Shrink the buffer after a backlog has drained. Halving it amortises the cost of moving the remaining replies.
        if bounds::REPLY_CAPACITY_KEPT.is_exceeded_by(self.replies.capacity())
            && self.replies.len() < self.replies.capacity() / 4
        {
            self.replies.shrink_to(self.replies.capacity() / 2);
        }
    }
}

const SNAPSHOT_VERSION: u8 = 1;
/// The snapshot format version that adds each session's owner. Written only if some session has an owner, because
/// builds without user accounts can read only version 1.
const SNAPSHOT_VERSION_WITH_OWNERS: u8 = 2;

/// No counter reaches this in a cluster's lifetime; a greater value means a damaged snapshot.
const COUNTER_MAX: u64 = 1 << 62;

/// An index into the session table's slots, or [`NO_SLOT`].
type SlotIndex = u32;
const NO_SLOT: SlotIndex = u32::MAX;

/// All open sessions, in the order of their last activity.
#[derive(Debug)]
pub struct Sessions<R> {
    slots: Vec<Session<R>>,
    free: SlotIndex,
    /// Maps session ids to slot indices. Never iterated, so its order cannot affect determinism.
    table: HashTable<SlotIndex>,
    least_recent: SlotIndex,
    most_recent: SlotIndex,
    rank_next: u64,
    /// The number of sessions that have an owner.
    owned: usize,
    id_last: SessionId,
    idle_millis_max: u64,
    sessions_max: usize,
    /// The total number of cached replies in all sessions, as of the last `update_reply_total`.
    replies_len: usize,
    large_reply_bytes: u64,
    weigh_reply: Option<fn(&R) -> u64>,
    snapshot: Option<SessionSnapshotProgress<R>>,
}

/// The progress of a snapshot of sessions that do not change meanwhile.
#[derive(Default, Debug)]
pub(crate) struct SessionCursor {
    /// The slot of the next session to write; `None` before the header.
    next: Option<SlotIndex>,
    active_at: Hlc,
}

/// The progress of an incremental snapshot of the sessions.
#[derive(Debug)]
struct SessionSnapshotProgress<R> {
    version: u8,
    /// The last session id and the number of sessions, until they are written as the snapshot's header.
    header: Option<(SessionId, u64)>,
    /// The LRU ranks of the sessions that were open when the snapshot began, and are not written yet.
    unwritten: Range<u64>,
    /// The cursor in the LRU list: the slot of the first session that is not written yet and has not been active since
    /// the snapshot began, or [`NO_SLOT`].
    next: SlotIndex,
    /// The last-activity time of the previously written session. The next session's time is encoded as a delta from it.
    active_at: Hlc,
    /// Copy-on-write store: the original state of sessions that changed before the snapshot wrote them, by LRU rank.
    saved: BTreeMap<u64, EncodedSession>,
    write_reply: fn(&R, &mut Vec<u8>),
}

impl<R> SessionSnapshotProgress<R> {
    fn next_unwritten_session<'a>(&self, slots: &'a [Session<R>]) -> Option<&'a Session<R>> {
        slots.get(self.next as usize).filter(|session| self.unwritten.contains(&session.rank))
    }

    /// Returns the next session to write, least recently active first, in the state it had when the snapshot began.
    fn take_next(&mut self, slots: &[Session<R>]) -> Option<EncodedSession> {
        let in_place = self.next_unwritten_session(slots);
        let changed = self.saved.first_key_value().map(|(rank, _)| *rank);
        let rank = changed.into_iter().chain(in_place.map(|session| session.rank)).min()?;
        self.unwritten.start = rank + 1;
        let in_place = in_place.filter(|session| session.rank == rank);
        self.next = in_place.map_or(self.next, |session| session.newer);
        self.saved.remove(&rank).or_else(|| Some(EncodedSession::new(in_place?, self.write_reply)))
    }
}

/// A session with its replies encoded for a snapshot.
#[derive(Debug)]
struct EncodedSession {
    active_at: Hlc,
    id: SessionId,
    owner: UserId,
    expected: Sequence,
    replies_len: u64,
    replies: Vec<u8>,
}

impl EncodedSession {
    fn new<R>(session: &Session<R>, write_reply: impl Fn(&R, &mut Vec<u8>)) -> Self {
        let Session { active_at, id, owner, expected, .. } = *session;
        let mut replies = Vec::new();
        session.replies.iter().for_each(|reply| write_reply(reply, &mut replies));
        Self { active_at, id, owner, expected, replies_len: session.replies.len() as u64, replies }
    }

    fn write(&self, version: u8, active_at: &mut Hlc, out: &mut Vec<u8>) {
        let since = self.active_at.0 - active_at.0;
        *active_at = self.active_at;
        encoding::encode_into(&(self.id, since, self.expected, self.replies_len), out);
        if version == SNAPSHOT_VERSION_WITH_OWNERS {
            encoding::encode_into(&self.owner, out);
        }
        out.extend_from_slice(&self.replies);
    }
}

/// Hashes a session id. Ids are consecutive, so this mixes them over all 64 bits.
fn hash(id: SessionId) -> u64 {
    let product = id.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    product ^ (product >> 32)
}

impl<R: Clone> Sessions<R> {
    /// Creates an empty table. A session may be idle for `dedup_window_millis`; the capacity is `sessions_max`, but at
    /// least 1. Both limits must be equal on all nodes.
    #[must_use]
    pub fn new(limits: &Limits) -> Self {
        Self {
            slots: Vec::new(),
            free: NO_SLOT,
            table: HashTable::new(),
            least_recent: NO_SLOT,
            most_recent: NO_SLOT,
            rank_next: 0,
            owned: 0,
            id_last: SessionId::ZERO,
            idle_millis_max: limits.dedup_window_millis,
            sessions_max: limits.sessions_max.clamp(1, limits::SESSIONS_MAX),
            replies_len: 0,
            large_reply_bytes: 0,
            weigh_reply: None,
            snapshot: None,
        }
    }

    /// Whether no session has ever been opened, so that no client has written anything.
    pub(crate) fn is_unused(&self) -> bool {
        self.id_last == SessionId::ZERO
    }

    /// An empty table whose ids begin `skipped` after the last of this one.
    pub fn empty_after(&self, skipped: u64) -> Self {
        Self { id_last: SessionId(self.id_last.0 + skipped), ..Self::new(&Limits::default()) }
    }

    /// Applies new limits. If there are now too many sessions, the least recently active expire.
    pub fn limit(&mut self, settings: &ReplicatedSettings) {
        self.idle_millis_max = settings.dedup_window_millis;
        let sessions_max = usize::try_from(settings.sessions_max).unwrap_or(usize::MAX);
        self.sessions_max = sessions_max.clamp(1, limits::SESSIONS_MAX);
        while self.table.len() > self.sessions_max {
            self.remove(self.least_recent);
        }
    }

    /// Opens a session with a new, unique id. If the table is full, the least recently active session expires.
    pub fn open(&mut self, now: Hlc) -> SessionId {
        self.open_of(UserId::ZERO, now, LEVEL_MIN)
    }

    /// Like [`open`](Self::open), for a session that only `owner` may use, in a cluster at the feature `level`.
    ///
    /// Since level 11 an id is at least the time in milliseconds. A cluster that was rolled back or initialised again
    /// under its old id therefore gives no new client the session of a surviving one.
    pub fn open_of(&mut self, owner: UserId, now: Hlc, level: u16) -> SessionId {
        let floor = if level >= LEVEL_SAFE_DEFAULTS { now.millis() } else { 0 };
        self.id_last = self.id_last.next().max(SessionId(floor));
        let id = self.id_last;
        self.insert(Session::new(id, owner, now));
        id
    }

    /// Inserts a session as the most recently active, evicting the least recently active if the table is full.
    fn insert(&mut self, session: Session<R>) {
        if bounds::SESSIONS_MAX.note_if(self.table.len() >= self.sessions_max) {
            self.remove(self.least_recent);
        }
        let id = session.id;
        self.owned += usize::from(session.owner != UserId::ZERO);
        let number = if self.free == NO_SLOT {
            self.slots.push(session);
            u32::try_from(self.slots.len() - 1).expect("no more slots than SESSIONS_MAX")
        } else {
            let number = self.free;
            let slot = &mut self.slots[number as usize];
            self.free = slot.newer;
            *slot = session;
            number
        };
        let slots = &self.slots;
        self.table.insert_unique(hash(id), number, |number| hash(slots[*number as usize].id));
        self.link_as_most_recent(number);
        self.update_reply_total();
    }

    /// Brings the total count of cached replies up to date with the most recently active session. Call it after
    /// applying a block of that session's commands.
    #[doc(hidden)]
    pub fn update_reply_total(&mut self) {
        if let Some(session) = self.slots.get_mut(self.most_recent as usize) {
            self.replies_len = self.replies_len - session.counted + session.replies.len();
            session.counted = session.replies.len();
            if let Some(weigh) = self.weigh_reply {
                self.large_reply_bytes -= session.large.bytes;
                session.large.update(&session.replies, session.expected, weigh);
                self.large_reply_bytes += session.large.bytes;
            }
        }
    }

    /// From now on, [`state_bytes`](Self::state_bytes) includes what `weigh` returns for each cached reply.
    #[doc(hidden)]
    pub fn weigh_replies_with(&mut self, weigh: fn(&R) -> u64) {
        if self.weigh_reply.replace(weigh).is_none() {
            for session in &mut self.slots {
                session.large.update(&session.replies, session.expected, weigh);
                self.large_reply_bytes += session.large.bytes;
            }
        }
    }

    /// The accounted size of the sessions and their cached replies, which counts towards the limit on the state's size.
    #[doc(hidden)]
    #[must_use]
    pub fn state_bytes(&self) -> u64 {
        self.len() as u64 * weight::SESSION_BYTES
            + self.replies_len as u64 * weight::CACHED_REPLY_BYTES
            + self.large_reply_bytes.saturating_sub(weight::LARGE_REPLY_BYTES_FREE)
    }

    /// Closes a session and returns whether it was open.
    pub fn close(&mut self, id: SessionId) -> bool {
        let Some(number) = self.find(id) else { return false };
        self.remove(number);
        true
    }

    /// Expires the sessions that have been idle for too long at log time `now`.
    pub fn advance(&mut self, now: Hlc) {
        while self.expire_one(now).is_some() {}
    }

    /// Expires the least recently active session if it has been idle for too long. Returns how many replies it had
    /// cached.
    #[inline]
    pub(crate) fn expire_one(&mut self, now: Hlc) -> Option<usize> {
        let session = self.slots.get(self.least_recent as usize)?;
        let is_due = session.active_at.after_millis(self.idle_millis_max) < now;
        let replies = is_due.then_some(session.replies.len())?;
        self.remove(self.least_recent);
        Some(replies)
    }

    /// Marks the session as active now, and drops its cached replies below `acked_below`. Called once per block, so
    /// that the block's commands share one lookup.
    pub fn touch(
        &mut self,
        id: SessionId,
        acked_below: Sequence,
        now: Hlc,
    ) -> Option<&mut Session<R>> {
        let number = self.find(id)?;
        self.save_before_change(number);
        if number != self.most_recent {
            self.unlink(number);
            self.link_as_most_recent(number);
        }
        let session = &mut self.slots[number as usize];
        session.active_at = now;
        session.acknowledge(acked_below);
        Some(session)
    }

    /// An open session.
    #[must_use]
    pub fn session(&self, id: SessionId) -> Option<&Session<R>> {
        self.find(id).map(|number| &self.slots[number as usize])
    }

    /// Looks up an open session for modification, such as recording a reply.
    pub fn session_mut(&mut self, id: SessionId) -> Option<&mut Session<R>> {
        let number = self.find(id)?;
        self.save_before_change(number);
        Some(&mut self.slots[number as usize])
    }

    /// Decides what to do with a command; see [`Session::check`]. A command of a session that is not
    /// open is refused as [`CommandError::SessionExpired`].
    #[must_use]
    pub fn check(&self, id: SessionId, sequence: Sequence) -> Verdict<R> {
        let expired = Verdict::Refuse(CommandError::SessionExpired);
        self.session(id).map_or(expired, |session| session.check(sequence))
    }

    /// Remembers a reply; see [`Session::record`].
    ///
    /// # Panics
    /// If [`check`](Self::check) would not return [`Verdict::Apply`] for the command.
    pub fn record(&mut self, id: SessionId, sequence: Sequence, reply: R) {
        let session = self.session_mut(id).expect("a command is applied in an open session");
        session.record(sequence, reply);
    }

    /// The number of open sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether no session is open.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// The cached replies of all sessions.
    pub fn replies(&self) -> impl Iterator<Item = &R> {
        self.least_recent_first().flat_map(|session| &session.replies)
    }

    /// The cached replies of the session in slot `at`; `None` past the last slot. A session never changes slots, so a
    /// scan can span several turns.
    pub(crate) fn replies_in_slot(&self, at: usize) -> Option<impl Iterator<Item = &R>> {
        Some(self.slots.get(at)?.replies.iter())
    }

    /// Appends a snapshot: a version byte, the last id, the session count, then the sessions, least recently active
    /// first. Each has its id, activity time (a delta from the previous session's), expected sequence, reply count,
    /// owner (version 2 only) and replies. Equal on nodes that have applied the same entries.
    pub fn snapshot(&self, out: &mut Vec<u8>, write_reply: impl Fn(&R, &mut Vec<u8>)) {
        self.snapshot_unchanged(&mut SessionCursor::default(), usize::MAX, out, write_reply);
    }

    /// Appends about `bytes_max` more bytes of a [`snapshot`](Self::snapshot), and returns whether it is complete. The
    /// sessions must not change between two calls; an open [incremental](Self::begin_snapshot) one is not disturbed.
    pub(crate) fn snapshot_unchanged(
        &self,
        cursor: &mut SessionCursor,
        bytes_max: usize,
        out: &mut Vec<u8>,
        write_reply: impl Fn(&R, &mut Vec<u8>),
    ) -> bool {
        let (version, end) = (self.snapshot_version(), out.len().saturating_add(bytes_max));
        let next = cursor.next.get_or_insert_with(|| {
            out.push(version);
            encoding::encode_into(&(self.id_last, self.len() as u64), out);
            self.least_recent
        });
        while let Some(session) = self.slots.get(*next as usize).filter(|_| out.len() < end) {
            EncodedSession::new(session, &write_reply).write(version, &mut cursor.active_at, out);
            *next = session.newer;
        }
        *next == NO_SLOT
    }

    fn snapshot_version(&self) -> u8 {
        if self.owned > 0 { SNAPSHOT_VERSION_WITH_OWNERS } else { SNAPSHOT_VERSION }
    }

    /// Begins a [`snapshot`](Self::snapshot) of the current sessions, to be written in pieces, and abandons any
    /// unfinished one.
    pub fn begin_snapshot(&mut self, write_reply: fn(&R, &mut Vec<u8>)) {
        self.snapshot = Some(SessionSnapshotProgress {
            version: self.snapshot_version(),
            header: Some((self.id_last, self.len() as u64)),
            unwritten: 0..self.rank_next,
            next: self.least_recent,
            active_at: Hlc::ZERO,
            saved: BTreeMap::new(),
            write_reply,
        });
    }

    /// Appends whole sessions, at least one, until `bytes_max` bytes are added. Returns whether the snapshot is
    /// complete. Together the pieces equal the output of [`snapshot`](Self::snapshot).
    pub fn snapshot_piece(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        let Some(writing) = &mut self.snapshot else { return true };
        let end = out.len().saturating_add(bytes_max);
        if let Some(header) = writing.header.take() {
            out.push(writing.version);
            encoding::encode_into(&header, out);
        }
        while let Some(saved) = writing.take_next(&self.slots) {
            saved.write(writing.version, &mut writing.active_at, out);
            if out.len() >= end {
                break;
            }
        }
        let is_whole =
            writing.saved.is_empty() && writing.next_unwritten_session(&self.slots).is_none();
        if is_whole {
            self.snapshot = None;
        }
        is_whole
    }

    /// Copy on write: saves a session before it changes, if the open snapshot has not written it yet.
    fn save_before_change(&mut self, number: SlotIndex) {
        let Some(writing) = &mut self.snapshot else { return };
        let session = &self.slots[number as usize];
        if writing.unwritten.contains(&session.rank) {
            let save = || EncodedSession::new(session, writing.write_reply);
            writing.saved.entry(session.rank).or_insert_with(save);
        }
    }

    /// Restores the sessions that [`snapshot`](Self::snapshot) wrote; never panics on bad input. If there are more than
    /// `limits` allows, the least recently active expire.
    ///
    /// # Errors
    /// The snapshot is damaged or has an unknown version.
    pub fn restore(
        limits: &Limits,
        bytes: &[u8],
        read_reply: impl Fn(&mut &[u8]) -> Result<R, RestoreError>,
    ) -> Result<Self, RestoreError> {
        let mut restoring = RestoringSessions::new(limits);
        restoring.read(&mut { bytes }, true, usize::MAX, read_reply, |_| ())?;
        Ok(restoring.into_sessions())
    }

    /// A checksum of all sessions, equal on nodes that have applied the same entries.
    pub fn digest(&self, hash_reply: impl Fn(&R) -> u64) -> u64 {
        let mut hasher = Xxh3::new();
        let mut number = |value: u64| hasher.update(&value.to_le_bytes());
        number(self.id_last.0);
        for session in self.least_recent_first() {
            number(session.id.0);
            number(session.owner.0);
            number(session.active_at.0);
            number(session.expected.0);
            number(session.replies.len() as u64);
            session.replies.iter().for_each(|reply| number(hash_reply(reply)));
        }
        hasher.digest()
    }

    /// Checks every named invariant; tests and simulations call it after each step.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub fn check_invariants(&self) {
        assert!(self.len() <= self.sessions_max, "sessions_are_bounded");
        let (mut count, mut active_at) = (0, Hlc::ZERO);
        for session in self.least_recent_first() {
            count += 1;
            assert!(session.active_at >= active_at, "sessions_in_order_of_activity");
            active_at = session.active_at;
            assert!(session.id <= self.id_last, "session_ids_are_minted_here");
            let found = self.session(session.id).map(Session::id);
            assert!(found == Some(session.id), "session_is_found_by_its_id");
            assert!(session.replies.len() <= limits::SESSION_WINDOW, "replies_are_bounded");
            assert!((session.replies.len() as u64) < session.expected.0, "replies_were_recorded");
        }
        assert!(count == self.len(), "each_session_is_in_the_order");
    }

    fn least_recent_first(&self) -> impl Iterator<Item = &Session<R>> {
        let slot = |number: SlotIndex| self.slots.get(number as usize);
        core::iter::successors(slot(self.least_recent), move |session| slot(session.newer))
    }

    fn find(&self, id: SessionId) -> Option<SlotIndex> {
        let is_it = |number: &SlotIndex| self.slots[*number as usize].id == id;
        self.table.find(hash(id), is_it).copied()
    }

    /// Links a session into the list as the most recently active.
    fn link_as_most_recent(&mut self, number: SlotIndex) {
        let older = core::mem::replace(&mut self.most_recent, number);
        match self.slots.get_mut(older as usize) {
            Some(session) => session.newer = number,
            None => self.least_recent = number,
        }
        let session = &mut self.slots[number as usize];
        (session.older, session.newer, session.rank) = (older, NO_SLOT, self.rank_next);
        self.rank_next += 1;
    }

    fn unlink(&mut self, number: SlotIndex) {
        let Session { older, newer, .. } = self.slots[number as usize];
        if let Some(writing) = self.snapshot.as_mut().filter(|writing| writing.next == number) {
            writing.next = newer;
        }
        match self.slots.get_mut(older as usize) {
            Some(session) => session.newer = newer,
            None => self.least_recent = newer,
        }
        match self.slots.get_mut(newer as usize) {
            Some(session) => session.older = older,
            None => self.most_recent = older,
        }
    }

    fn remove(&mut self, number: SlotIndex) {
        self.save_before_change(number);
        self.unlink(number);
        let id = self.slots[number as usize].id;
        let found = self.table.find_entry(hash(id), |other| *other == number);
        found.expect("an open session is in the table").remove();
        let session = &mut self.slots[number as usize];
        self.replies_len -= core::mem::take(&mut session.counted);
        self.owned -= usize::from(session.owner != UserId::ZERO);
        session.replies = VecDeque::new();
        self.large_reply_bytes -= core::mem::take(&mut session.large).bytes;
        session.newer = self.free;
        self.free = number;
    }
}
