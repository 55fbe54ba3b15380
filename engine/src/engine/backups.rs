//! Serves the requests of a client that downloads a backup.
//!
//! Owns the pin, which protects the snapshot and the records of a backup: while it is set, no further snapshot is taken
//! and nothing is purged or released. The pin ends on the client's request, after [`limits::BACKUP_IDLE_TIMEOUT`]
//! without a request, or when a leader's snapshot is installed. Never trusts a client: a read request is bounded in
//! count and bytes, and a record that is not here is just reported as absent.
//!
//! Next: `crate::storage::backup` for the client's side, `fetches` for the reads.

use super::fetches::{FetchPurpose, take_consecutive_range};
use super::{Effect, Effects, Engine, ServeResult};
use crate::api::{BackupAnswer, BackupRequest, LimitedResource, Rejection, Response, Token};
use crate::ids::LogIndex;
use crate::limits;
use crate::record::{RECORD_HEADER_BYTES, Record};
use crate::state_machine::StateMachine;
use crate::time::{Micros, Now};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// The maximum number of backup reads that wait for the disk. A client makes one at a time, but those of its broken
/// connections may still be pending.
const BACKUP_READS_MAX: usize = 4;

/// The state of the backup that a client is downloading, if any.
#[derive(Debug, Default)]
pub(super) struct Backups {
    pin: Option<BackupPin>,
    /// Whether clients cannot read the state, and so pull no records.
    is_state_opaque: bool,
    /// Whether such a state was seen to refer to records.
    has_unlisted_bodies: bool,
    pulls: BTreeMap<u64, BackupRead>,
    last_pull: u64,
}

#[derive(Debug)]
struct BackupPin {
    backup: u64,
    /// The backup's snapshot must include this entry. It is the applied index at the start of the backup, so every
    /// record that the snapshot refers to is still stored.
    wanted: LogIndex,
    until: Micros,
}

/// A backup's read request that waits for the disk.
#[derive(Debug)]
struct BackupRead {
    token: Token,
    /// Records that are not read yet.
    left: VecDeque<LogIndex>,
    found: Vec<Bytes>,
    bytes: usize,
}

impl BackupRead {
    /// Adds the next record, unless the answer would become too large. A single record always fits.
    fn try_add_record(&mut self, record: &Record) -> bool {
        let bytes = self.bytes + record.bytes().len();
        let has_room = self.found.is_empty() || bytes <= limits::DELIVERY_BYTES_TARGET;
        if self.left.front() != Some(&record.index()) || !has_room {
            return false;
        }
        self.left.pop_front();
        self.bytes = bytes;
        self.found.push(record.bytes().clone());
        true
    }
}

const _: () = assert!(
    RECORD_HEADER_BYTES + limits::RECORD_PAYLOAD_BYTES_MAX + 1024 <= limits::FRAME_BYTES_MAX
);

impl Backups {
    pub(super) fn is_in_progress(&self) -> bool {
        self.pin.is_some()
    }

    /// Whether the backup needs a snapshot now (true) or forbids one (false); `None` without a backup.
    pub(super) fn wants_snapshot(&self, newest: LogIndex) -> Option<bool> {
        self.pin.as_ref().map(|pin| newest < pin.wanted)
    }

    pub(super) fn pending_request_count(&self) -> usize {
        self.pulls.len()
    }

    /// Ends the backup in progress if its client has timed out, so that its data may be deleted again.
    pub(super) fn expire(&mut self, now: Micros) {
        self.pin.take_if(|pin| pin.until <= now);
    }

    /// If the backup in progress has the id `backup`, extends its timeout and returns the entry that its snapshot must
    /// cover.
    fn renew_lease(&mut self, backup: u64, now: Micros) -> Option<LogIndex> {
        let pin = self.pin.as_mut().filter(|pin| pin.backup == backup)?;
        pin.until = now + limits::BACKUP_IDLE_TIMEOUT;
        Some(pin.wanted)
    }
}

fn backup_response<R>(answer: BackupAnswer) -> Response<R> {
    Response::Backup { answer, bodies: Vec::new() }
}

impl<S: StateMachine> Engine<S> {
    /// Serves one backup request.
    pub(super) fn handle_backup_request(
        &mut self,
        now: Now,
        token: Token,
        request: BackupRequest,
        effects: &mut Effects<S>,
    ) -> ServeResult<S> {
        let now = now.monotonic;
        self.backups.expire(now);
        match request {
            BackupRequest::Begin { backup, at_least } => {
                let answer = self.begin_backup(now, backup, at_least);
                self.note_bodies_for_backup();
                let unlisted = "backups are not supported for a custom state machine that keeps data in the log";
                let obstacle = self
                    .backups
                    .has_unlisted_bodies
                    .then_some(unlisted)
                    .or(self.snapshot_obstacle());
                if let Some(reason) = obstacle.map(Into::into) {
                    self.backups.pin = None;
                    return Err(Response::Rejected(Rejection::Malformed { reason }));
                }
                Err(backup_response(answer))
            }
            BackupRequest::End { backup } => {
                self.backups.pin.take_if(|pin| pin.backup == backup);
                Err(backup_response(BackupAnswer::Ended))
            }
            BackupRequest::State { backup, offset, len } => {
                let index = self.backup_snapshot_index(now, backup).map_err(backup_response)?;
                let pull = self.begin_backup_read(token, VecDeque::new())?;
                let len = (len as usize).min(limits::SNAPSHOT_CHUNK_BYTES_MAX);
                effects.push(self.fetches.read_snapshot_chunk(
                    FetchPurpose::BackupState(pull),
                    index,
                    offset,
                    len,
                ));
                Ok(())
            }
            BackupRequest::Records { backup, indices } => {
                let last = self.backup_snapshot_index(now, backup).map_err(backup_response)?;
                let is_in_order = indices.is_sorted_by(|a, b| a < b);
                let is_within = indices.last().is_some_and(|index| *index <= last);
                if !is_in_order || !is_within || indices.len() > limits::BACKUP_RECORDS_MAX {
                    let reason =
                        "invalid backup request: too many records, or not in ascending order";
                    let rejection = Rejection::Malformed { reason: reason.into() };
                    return Err(Response::Rejected(rejection));
                }
                let pull = self.begin_backup_read(token, indices.into())?;
                self.continue_backup_read(pull, effects);
                Ok(())
            }
        }
    }

    pub(crate) fn serve_backups_without_records(&mut self) {
        self.backups.is_state_opaque = true;
    }

    /// Notes whether a backup of the current state would need records that its client cannot know of.
    pub(super) fn note_bodies_for_backup(&mut self) {
        if self.backups.is_state_opaque && self.backups.is_in_progress() && !self.is_installing() {
            let mut entries = Vec::new();
            self.machine.live_entries(&mut entries);
            entries.extend(self.cached_reply_entries_up_to(LogIndex(u64::MAX)));
            self.backups.has_unlisted_bodies |= !entries.is_empty();
        }
    }

    /// Once `at_least` is applied, pins the snapshot and the records so that they are not deleted. The backup is ready
    /// when a snapshot covers the pinned entry.
    fn begin_backup(&mut self, now: Micros, backup: u64, at_least: LogIndex) -> BackupAnswer {
        if let Some(pin) = self.backups.pin.as_ref().filter(|pin| pin.backup != backup) {
            return BackupAnswer::Busy { left: pin.until.since(now) };
        }
        let preparing = BackupAnswer::Preparing { applied: self.applied_index };
        if self.applied_index < at_least || self.is_installing() {
            return preparing;
        }
        let wanted = self.backups.renew_lease(backup, now).unwrap_or(self.applied_index);
        self.backups.pin =
            Some(BackupPin { backup, wanted, until: now + limits::BACKUP_IDLE_TIMEOUT });
        match self.raft.snapshot().filter(|meta| meta.last.index >= wanted) {
            Some(meta) => BackupAnswer::Ready { group: self.group, meta: Box::new(meta.clone()) },
            None => preparing,
        }
    }

    /// The index of the last entry in the snapshot that this backup downloads.
    fn backup_snapshot_index(
        &mut self,
        now: Micros,
        backup: u64,
    ) -> Result<LogIndex, BackupAnswer> {
        let wanted = self.backups.renew_lease(backup, now).ok_or(BackupAnswer::Gone)?;
        let newest = self.raft.snapshot().map(|meta| meta.last.index);
        newest.filter(|newest| *newest >= wanted).ok_or(BackupAnswer::Gone)
    }

    fn begin_backup_read(&mut self, token: Token, left: VecDeque<LogIndex>) -> ServeResult<S, u64> {
        if self.backups.pulls.len() >= BACKUP_READS_MAX {
            let (what, max) = (LimitedResource::WaitingRequests, BACKUP_READS_MAX as u64);
            return Err(Response::Rejected(Rejection::Full { what, used: max, max }));
        }
        self.backups.last_pull += 1;
        let pull = BackupRead { token, left, found: Vec::new(), bytes: 0 };
        self.backups.pulls.insert(self.backups.last_pull, pull);
        Ok(self.backups.last_pull)
    }

    /// Reads the next range of consecutive records for a backup request, or responds with the records found so far.
    fn continue_backup_read(&mut self, number: u64, effects: &mut Effects<S>) {
        let Some(pull) = self.backups.pulls.get_mut(&number) else { return };
        let mut is_full = false;
        while let Some(record) = pull.left.front().and_then(|index| self.raft.cached(*index)) {
            is_full = !pull.try_add_record(record);
            if is_full {
                break;
            }
        }
        let room = limits::DELIVERY_BYTES_TARGET.saturating_sub(pull.bytes);
        match take_consecutive_range(&mut pull.left.iter().peekable())
            .filter(|_| room > 0 && !is_full)
        {
            Some(run) => effects.push(self.fetches.begin_entries_fetch(
                FetchPurpose::Backup(number),
                run,
                room,
            )),
            None => self.finish_backup_read(number, BackupAnswer::Records, effects),
        }
    }

    pub(super) fn on_backup_fetched(
        &mut self,
        number: u64,
        records: Vec<Record>,
        effects: &mut Effects<S>,
    ) {
        let Some(pull) = self.backups.pulls.get_mut(&number) else { return };
        let is_any = !records.is_empty();
        if is_any && records.iter().all(|record| pull.try_add_record(record)) {
            return self.continue_backup_read(number, effects);
        }
        // A missing record may still arrive: repair fetches it from another member.
        let absent = pull.left.front().copied().filter(|_| pull.found.is_empty());
        let answer = absent.map_or(BackupAnswer::Records, |index| BackupAnswer::Absent { index });
        self.finish_backup_read(number, answer, effects);
    }

    pub(super) fn on_backup_state(&mut self, number: u64, bytes: Bytes, effects: &mut Effects<S>) {
        if let Some(pull) = self.backups.pulls.get_mut(&number) {
            pull.found = vec![bytes];
            self.finish_backup_read(number, BackupAnswer::State, effects);
        }
    }

    /// Aborts the backup, because a leader's snapshot replaces the data being downloaded.
    pub(super) fn abandon_backup(&mut self, effects: &mut Effects<S>) {
        self.backups.pin = None;
        for pull in core::mem::take(&mut self.backups.pulls).into_values() {
            let response = backup_response(BackupAnswer::Gone);
            effects.push(Effect::Respond { token: pull.token, response });
        }
    }

    fn finish_backup_read(&mut self, number: u64, answer: BackupAnswer, effects: &mut Effects<S>) {
        let Some(BackupRead { token, found: bodies, .. }) = self.backups.pulls.remove(&number)
        else {
            return;
        };
        effects.push(Effect::Respond { token, response: Response::Backup { answer, bodies } });
    }
}
