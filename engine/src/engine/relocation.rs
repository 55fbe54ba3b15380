//! Relocation: compacts old entries by copying their few remaining live message bodies into new entries.
//!
//! An entry is a batch, and a single live body keeps its whole record. So the leader looks for archived entries that
//! are mostly dead, reads their live bodies, and appends them in a relocation entry. Every member applies it alike: the
//! body is now read from the new entry, and nothing else about its message changes. The old entry is no longer
//! referenced and is released as usual. Bodies that have moved or died meanwhile are skipped, so a crash or a leader
//! change is harmless.
//!
//! One pass runs at a time, started by a log purge. It first measures the live bytes of all entries, one part per turn,
//! and then reads the sparse ones, oldest first. A pass reads at most twice as many bytes as are logged between two
//! snapshots, and so writes no more than the log does anyway; only one small entry is in flight at a time. An idle log
//! takes no snapshots, and so runs no passes. Never touches an entry that is mostly live or has a single message, since
//! nothing would be gained. A cached reply from before the move still pins the old entry, because a retry must get the
//! same bytes.
//!
//! ```text
//!  payload
//!  +-----+------------+-------------+---------+-------+----
//!  | ver | from index | from offset | len u32 | bytes | ...
//!  | u8  |    u64     |     u32     |         |       |
//!  +-----+------------+-------------+---------+-------+----
//! ```
//!
//! Little-endian. Next: `referenced` for when an entry is released, `storage::archive` for how its space is reclaimed.

use super::apply::ApplyError;
use super::fetches::{FetchPurpose, body_of};
use super::{Effect, Effects, Engine};
use crate::encoding::reader::Reader;
use crate::ids::{LogIndex, Position};
use crate::limits::{RECORD_PAYLOAD_BYTES_MAX, bounds};
use crate::probes;
use crate::record::{EntryKind, Record, RecordBuilder};
use crate::session::block;
use crate::state_machine::{BodyRef, CommandContext, StateMachine};
use crate::time::{Micros, Now};
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;

const PAYLOAD_VERSION: u8 = 1;
/// The header before each body in a payload.
const ITEM_HEADER_BYTES: usize = 16;

/// An entry is sparse, and so worth compacting, if less than 1/`SPARSE_DIVISOR` of its bytes is still referenced.
const SPARSE_DIVISOR: u64 = 2;
/// Replaces `SPARSE_DIVISOR` while this node is short of disk space. Copying uses space before it frees any, so only
/// entries with far fewer referenced bytes are relocated.
const SPARSE_DIVISOR_LOW_SPACE: u64 = 8;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum Stage {
    /// Idle until the next purge.
    #[default]
    Resting,
    /// Counting the still-referenced bytes of each entry; holds the next part of the state machine to scan.
    Weighing(usize),
    /// Copying the still-referenced message bodies of mostly unreferenced entries into new entries.
    Moving,
}

/// The state of the current relocation pass, which copies live bodies out of mostly unreferenced entries.
#[derive(Debug, Default)]
pub(super) struct RelocationPass {
    stage: Stage,
    /// The entries to relocate: those in which most bytes are no longer referenced.
    sparse: BTreeSet<LogIndex>,
    /// The total number of unreferenced bytes in the `sparse` entries.
    dead_bytes: u64,
    /// The remaining read budget of this pass, in bytes.
    budget_bytes: u64,
    is_reading: bool,
    /// Bodies read but not yet appended, with their old positions.
    bodies: VecDeque<(Position, Bytes)>,
    bodies_bytes: usize,
    /// The index of the last relocation entry that this pass appended.
    appended: LogIndex,
}

impl RelocationPass {
    /// Starts a relocation pass after a log purge, unless one is running.
    pub(super) fn begin(&mut self, budget_bytes: u64) {
        if self.stage == Stage::Resting {
            *self = Self { stage: Stage::Weighing(0), budget_bytes, ..Self::default() };
        }
    }

    /// Ends the search for mostly unreferenced entries. If relocating them would free too few bytes, they are left for
    /// a later pass.
    fn finish_sparse_scan(&mut self, dead_bytes_min: u64) {
        let is_worth_it = self.dead_bytes > dead_bytes_min;
        self.stage = if is_worth_it { Stage::Moving } else { Stage::Resting };
    }

    fn queue_body(&mut self, from: Position, body: Bytes) {
        self.bodies_bytes += ITEM_HEADER_BYTES + body.len();
        self.bodies.push_back((from, body));
    }

    /// Moves collected bodies into `payload`, up to the target size of a relocation entry.
    fn fill_payload(&mut self, payload: &mut Vec<u8>) {
        payload.push(PAYLOAD_VERSION);
        while !bounds::RELOCATION_BYTES_TARGET.is_reached_by(payload.len())
            && let Some((from, body)) = self.bodies.pop_front()
        {
            self.bodies_bytes -= ITEM_HEADER_BYTES + body.len();
            let len = u32::try_from(body.len()).expect("a part of a record");
            payload.extend_from_slice(&from.index.0.to_le_bytes());
            payload.extend_from_slice(&from.offset.to_le_bytes());
            payload.extend_from_slice(&len.to_le_bytes());
            payload.extend_from_slice(&body);
        }
    }
}

/// One relocated body, as parsed from the payload of a relocation entry.
pub struct RelocatedBody<'a> {
    /// Where the body was before.
    pub from: Position,
    /// Bytes from the start of the payload.
    pub offset: u32,
    /// The encoded message.
    pub body: &'a [u8],
}

/// Applies the payload of a relocation entry; `None` if it is malformed.
pub fn relocate_bodies(
    machine: &mut impl StateMachine,
    entry: CommandContext,
    payload: &[u8],
) -> Option<()> {
    for RelocatedBody { from, offset, body } in parse_relocated_bodies(payload)? {
        machine.relocate(from, CommandContext { offset, ..entry }, body);
    }
    Some(())
}

/// The bodies in a relocation payload, in order; `None` if it is malformed.
pub fn parse_relocated_bodies(payload: &[u8]) -> Option<Vec<RelocatedBody<'_>>> {
    let mut reader = Reader(payload);
    if reader.array()? != [PAYLOAD_VERSION] {
        return None;
    }
    let mut all = Vec::new();
    while !reader.is_empty() {
        let index = LogIndex(u64::from_le_bytes(reader.array()?));
        let from = Position { index, offset: u32::from_le_bytes(reader.array()?) };
        let len = u32::from_le_bytes(reader.array()?);
        let offset = u32::try_from(payload.len() - reader.0.len()).ok()?;
        all.push(RelocatedBody { from, offset, body: reader.slice(u64::from(len))? });
    }
    Some(all)
}

/// The byte ranges in a record's payload that may be message bodies.
fn bodies_in<S: StateMachine>(machine: &S, record: &Record) -> Vec<BodyRef> {
    let mut bodies = Vec::new();
    let mut push = |offset: usize, len: usize| {
        let fits = "within a record";
        let offset = u32::try_from(offset).expect(fits);
        let position = Position { index: record.index(), offset };
        bodies.push(BodyRef { position, len: u32::try_from(len).expect(fits) });
    };
    match record.kind() {
        EntryKind::Commands => {
            let mut ranges = Vec::new();
            for (start, block) in block::in_payload(record.payload()).flatten() {
                for (offset, command) in block.commands() {
                    S::bodies_of(command, &mut ranges);
                    ranges.drain(..).for_each(|it| push(start + offset + it.start, it.len()));
                }
            }
        }
        EntryKind::Relocation => {
            let moved = parse_relocated_bodies(record.payload()).unwrap_or_default();
            moved.iter().for_each(|it| push(it.offset as usize, it.body.len()));
        }
        EntryKind::Control => {
            let all = super::leader_commands::bodies_in(machine, record.payload());
            all.into_iter().for_each(|it| push(it.start, it.len()));
        }
        EntryKind::Noop | EntryKind::Tick | EntryKind::Membership => {}
    }
    bodies
}

impl<S: StateMachine> Engine<S> {
    /// Continues the relocation pass on a leader; aborts it on any other member.
    pub(super) fn relocate(&mut self, now: Now, effects: &mut Effects<S>) {
        if self.relocation.stage == Stage::Resting {
            return;
        }
        if !self.raft.is_leader() || self.raft.transferring_to().is_some() {
            self.relocation = RelocationPass::default();
            return;
        }
        match self.relocation.stage {
            Stage::Resting => {}
            Stage::Weighing(at) => self.scan_for_sparse_entries(at, effects),
            Stage::Moving if self.is_relocation_ready() => self.move_bodies(now, effects),
            Stage::Moving => {}
        }
    }

    fn scan_for_sparse_entries(&mut self, at: usize, effects: &mut Effects<S>) {
        let mut entries = Vec::new();
        if !self.machine.weigh_entries(at, &mut entries) {
            return self.relocation.finish_sparse_scan(self.slack_bytes() / 8);
        }
        self.relocation.stage = Stage::Weighing(at + 1);
        let base = self.live.log_base_index();
        entries.retain(|(index, _)| *index <= base && !self.repair.is_missing(*index));
        let is_short = self.disk_space().is_short;
        let parts = if is_short { SPARSE_DIVISOR_LOW_SPACE } else { SPARSE_DIVISOR };
        if !entries.is_empty() {
            effects.push(Effect::Weigh { entries, parts });
        }
    }

    /// Records the mostly unreferenced entries that the store found, each with its number of unreferenced bytes.
    pub(super) fn on_sparse_entries(&mut self, sparse: &[(LogIndex, u64)]) {
        for (index, dead_bytes) in sparse {
            self.relocation.dead_bytes += dead_bytes;
            self.relocation.sparse.insert(*index);
            if bounds::SPARSE_ENTRIES_MAX.is_exceeded_by(self.relocation.sparse.len()) {
                self.relocation.sparse.pop_last();
            }
        }
    }

    /// Whether the relocation pass can make progress in the next turn.
    pub(super) fn is_relocation_ready(&self) -> bool {
        let RelocationPass { stage, is_reading, appended, .. } = self.relocation;
        match stage {
            Stage::Resting => false,
            Stage::Weighing(_) => true,
            Stage::Moving => !is_reading && appended <= self.applied_index,
        }
    }

    /// Reads the next sparse entry, or appends the bodies collected so far.
    fn move_bodies(&mut self, now: Now, effects: &mut Effects<S>) {
        let relocation = &mut self.relocation;
        let has_room = relocation.bodies_bytes < bounds::RELOCATION_BYTES_TARGET.get()
            && relocation.budget_bytes > 0;
        let next = if has_room { relocation.sparse.pop_first() } else { None };
        if let Some(index) = next {
            let Some(record) = self.record_in_memory(index).cloned() else {
                self.relocation.is_reading = true;
                let (run, bytes_max) = (index..index.next(), RECORD_PAYLOAD_BYTES_MAX);
                return effects.push(self.fetches.begin_entries_fetch(
                    FetchPurpose::Relocation,
                    run,
                    bytes_max,
                ));
            };
            return self.collect_bodies(&record);
        }
        if relocation.bodies.is_empty() {
            relocation.stage = Stage::Resting;
            return;
        }
        let mut builder = RecordBuilder::default();
        relocation.fill_payload(builder.payload_mut());
        self.relocation.appended = self.append(now, builder, EntryKind::Relocation);
    }

    /// Completes the read of a sparse entry; `records` is empty if the store lacks it.
    pub(super) fn on_relocation_records_fetched(&mut self, records: &[Record]) {
        if core::mem::take(&mut self.relocation.is_reading) {
            records.iter().for_each(|record| self.collect_bodies(record));
        }
    }

    fn collect_bodies(&mut self, record: &Record) {
        let bytes = record.bytes().len() as u64;
        self.relocation.budget_bytes = self.relocation.budget_bytes.saturating_sub(bytes);
        let bodies = bodies_in(&self.machine, record)
            .into_iter()
            .map(|it| (it.position, body_of(record, it)));
        let live = Vec::from_iter(bodies.filter(|(from, body)| self.machine.is_live(*from, body)));
        // Headers and checksums alone can make an entry look sparse. A copy that is no smaller would move forever.
        let copy_bytes = live.iter().map(|(_, body)| ITEM_HEADER_BYTES + body.len()).sum::<usize>();
        if size_of_val(&PAYLOAD_VERSION) + copy_bytes < record.payload().len() {
            live.into_iter().for_each(|(from, body)| self.relocation.queue_body(from, body));
        } else {
            probes::Probe("relocation skips an entry whose copy would be no smaller")
                .hit_if(!live.is_empty());
        }
    }

    /// Applies a committed relocation entry: tells the state machine the new position of each body.
    #[cold]
    pub(super) fn apply_relocation(&mut self, record: &Record) -> Result<(), ApplyError> {
        let entry = CommandContext {
            term: record.term(),
            index: record.index(),
            log_time: record.hlc(),
            offset: 0,
        };
        probes::BODIES_RELOCATED.hit();
        Ok(relocate_bodies(&mut self.machine, entry, record.payload())
            .ok_or("unknown compaction format")?)
    }

    /// When the relocation pass needs its next turn: at once if it can make progress, otherwise `None`.
    pub(super) fn relocation_deadline(&self) -> Option<Micros> {
        self.is_relocation_ready().then_some(Micros::ZERO)
    }
}
