//! A replica: an engine and its store behind one interface, which is all that a driver needs.
//!
//! A driver performs [`Effect`]s and passes their results back as [`Input`]s, with [`Input::Turn`] after each batch:
//!
//! ```text
//! loop {
//!     wait for an input, or until next_deadline()
//!     step(now, input) for every input that waits
//!     step(now, Turn)
//!     perform the effects
//! }
//! ```
//!
//! Never has more than one write job in flight: writes queued meanwhile share the next job (group commit). A read of a
//! file that was purged meanwhile is not a failure. Neither is a write to a full disk: it is retried until there is
//! space. Data that the disk cannot return is damaged, and is fetched from other members. Any other failure is fatal.
//! Next: `engine` and `storage` for the two halves.

mod space;

use crate::access::{Access, Denied, User, VerifiedSenders, Who};
use crate::agreement::{Agreement, AgreementStatus};
use crate::api::{Ask, AskError, Rejection, Request, Response, Token, Wear};
use crate::engine::{self, Config, Engine, Fetch, FetchId, SnapshotRead, Status};
use crate::ids::{LogIndex, NodeId, Term};
use crate::limits::{self, SEAL_AFTER};
use crate::raft::{LogPosition, Message, Raft};
use crate::record::Record;
use crate::state_machine::{RestoreError, StateMachine};
use crate::storage::disk::{Disk, DiskError, DiskOp, FileName, Job, JobDone, JobId};
use crate::storage::{
    CleaningPlan, Damage, Damaged, ReadPlan, ScrubPlan, Scrubbed, StorageError, Store,
};
use crate::time::{Micros, Now};
use crate::timekeeping::{ClusterTime, Report, TimeEffect, TimeMessage, TimeStatus};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

use space::Room;

pub use crate::engine::Event;

/// An input to a replica.
#[derive(Clone, PartialEq, Debug)]
pub enum Input {
    /// A message came from another member.
    Peer {
        /// The sending member.
        from: NodeId,
        /// The received message.
        message: Message,
    },
    /// A client request arrived.
    Client {
        /// The caller's id for the request, returned with the response.
        token: Token,
        /// The request to serve.
        request: Request,
    },
    /// The client is gone and no longer needs a response. The request may still take effect.
    Forget {
        /// The token of the request.
        token: Token,
    },
    /// A disk job is done.
    Disk(JobDone),
    /// The driver has passed in all waiting inputs: seals the batch and checks deadlines. Must follow the other inputs
    /// of a turn, and must come when a deadline has passed.
    Turn,
}

/// An action for the driver. Each is safe to perform at once, and different kinds in any order; jobs of the write lane
/// must keep their order.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect<R> {
    /// Perform this job, and report it with [`Input::Disk`].
    Disk(Job),
    /// Send this; it may be lost.
    Send {
        /// The receiving member.
        to: NodeId,
        /// The message to send.
        message: Message,
    },
    /// Send a response to a client.
    Respond {
        /// The token that came with the request.
        token: Token,
        /// The outcome of the request.
        response: Response<R>,
    },
    /// A notification for operators and oracles. Only [`Event::Fatal`] requires action.
    Event(Event),
}

/// Why a replica cannot be opened.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory is missing, foreign or damaged; the error says what to do.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The newest snapshot's state cannot be read by this build.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// The delay from startup to the first scrub read.
const SCRUB_AFTER: Micros = Micros::from_millis(10);
/// The shortest pause between scrub reads.
const SCRUB_PAUSE_MIN: Micros = Micros::from_millis(1);
/// The pause between scrub rounds.
const SCRUB_REST: Micros = Micros::from_secs(60);

/// A read job under way.
#[derive(Debug)]
enum Read {
    Entries(Fetch, ReadPlan),
    Snapshot(FetchId, FileName),
    Cleaning(CleaningPlan),
    Scrub(ScrubPlan),
}

impl Read {
    fn file(&self) -> FileName {
        match self {
            Self::Entries(_, plan) => plan.file(),
            Self::Snapshot(_, file) => *file,
            Self::Cleaning(plan) => plan.file(),
            Self::Scrub(plan) => plan.file(),
        }
    }
}

fn read_len(op: &DiskOp) -> u64 {
    match op {
        DiskOp::Read { len, .. } => *len as u64,
        DiskOp::Write { .. }
        | DiskOp::Truncate { .. }
        | DiskOp::Sync { .. }
        | DiskOp::SyncDirectory
        | DiskOp::Rename { .. }
        | DiskOp::Delete { .. }
        | DiskOp::Space => 0,
    }
}

/// An engine and its store.
#[derive(Debug)]
pub struct Replica<S: StateMachine> {
    engine: Engine<S>,
    store: Store,
    last_job: JobId,
    write: Option<JobId>,
    reads: BTreeMap<JobId, Read>,
    /// Queued inputs for the engine, including answers of the store that need no disk access.
    answers: VecDeque<engine::Input>,
    torn_bytes: u64,
    /// What was damaged when the store was opened, and how often damage was found since.
    damaged_at_start: Vec<Damaged>,
    damaged_since: u64,
    room: Room,
    data_bytes_max: u64,
    /// When to seal the last flush, unless another flush comes first.
    seal_at: Option<Micros>,
    /// When the next scrub read is due.
    scrub_at: Option<Micros>,
    scrub_bytes_per_second: u64,
    /// Reused from step to step.
    scratch: Vec<engine::Effect<S::Reply>>,
}

impl<S: StateMachine> Replica<S> {
    /// Opens a data directory that was initialised for `config`'s cluster and node, reading its log.
    /// `machine` must be empty: it is rebuilt from the log.
    ///
    /// # Errors
    /// The directory is missing, foreign or damaged; the error says what to do.
    pub fn open(
        config: Config,
        machine: S,
        now: Now,
        disk: &mut impl Disk,
    ) -> Result<Self, OpenError> {
        Self::open_telling(config, machine, now, disk, &mut |_, _| ())
    }

    /// Like [`open`](Self::open), with a progress callback. After the disk is read, `tell` periodically gets the
    /// restored and the total bytes of the snapshot; at least once if there is a snapshot.
    ///
    /// # Errors
    /// Those of [`open`](Self::open).
    pub fn open_telling(
        config: Config,
        machine: S,
        now: Now,
        disk: &mut impl Disk,
        tell: &mut dyn FnMut(usize, usize),
    ) -> Result<Self, OpenError> {
        let (store, recovered) =
            Store::open(disk, config.cluster, config.group, config.node, &config.limits)?;
        let state_bytes = recovered.snapshot.as_ref().map_or(0, |snapshot| snapshot.bytes.len());
        let tell = &mut |bytes| tell(bytes, state_bytes);
        let data_bytes_max = config.limits.data_bytes_max;
        let scrub_bytes_per_second = config.limits.scrub_bytes_per_second;
        let seal_at = (!store.is_sealed()).then(|| now.monotonic + SEAL_AFTER);
        Ok(Self {
            engine: Engine::new_telling(config, machine, &recovered, now, tell)?,
            store,
            seal_at,
            scrub_at: (scrub_bytes_per_second > 0).then_some(now.monotonic + SCRUB_AFTER),
            scrub_bytes_per_second,
            last_job: JobId(0),
            write: None,
            reads: BTreeMap::new(),
            answers: VecDeque::new(),
            torn_bytes: recovered.torn_bytes,
            damaged_at_start: recovered.damaged,
            damaged_since: 0,
            room: Room::default(),
            data_bytes_max,
            scratch: Vec::new(),
        })
    }

    /// Handles one input and appends its effects to `effects`. Never panics on external input.
    pub fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect<S::Reply>>) {
        if self.engine.failure().is_some() {
            return;
        }
        match input {
            Input::Peer { from, message } => {
                self.step_engine(now, engine::Input::Peer { from, message }, effects);
            }
            Input::Client { token, request } => {
                self.step_engine(now, engine::Input::Client { token, request }, effects);
            }
            Input::Forget { token } => {
                self.step_engine(now, engine::Input::Forget { token }, effects);
            }
            Input::Disk(done) => self.on_disk(now, done, effects),
            Input::Turn => {
                if self.seal_at.is_some_and(|at| at <= now.monotonic) {
                    self.seal_at = None;
                    self.store.seal();
                }
                self.begin_scrub(now, effects);
                self.step_engine(now, engine::Input::Turn, effects);
                // Write only now, so that all inputs of a turn share one write.
                self.begin_write(effects);
                self.begin_cleaning(effects);
                self.watch_room(now, effects);
            }
        }
    }

    /// Records the highest level that a member speaks (see [`agreement`](crate::agreement)). Call it for this member
    /// before its first turn, and for a peer on every reconnection, as it may run another build by then. The level
    /// rises once all members support it. A driver that never calls this stays at level 1.
    pub fn note_level(&mut self, node: NodeId, level: u16) {
        self.engine.note_level(node, level);
    }

    /// What the members agree on, as of the last applied entry.
    #[must_use]
    pub fn agreement(&self) -> &Agreement {
        self.engine.agreement()
    }

    /// The agreement, and which members keep the cluster from the next level.
    #[must_use]
    pub fn agreement_status(&self, now: Now) -> AgreementStatus {
        self.engine.agreement_status(now.monotonic)
    }

    /// Handles a request that has no variant in [`Request`], like a step with an [`Input::Client`]. The token gets its
    /// response as usual.
    ///
    /// # Errors
    /// The request is refused, perhaps only for now. The token gets no other response.
    pub fn ask(&mut self, now: Now, token: Token, ask: &Ask) -> Result<(), AskError> {
        match self.engine.failure() {
            None => self.engine.ask(now, token, ask),
            Some(_) => Err(Rejection::ShuttingDown.into()),
        }
    }

    /// Handles a client request in a secured cluster, like a step with an [`Input::Client`]. If `who` lacks the right,
    /// the response is a [`Rejection`] made from a [`Denied`].
    pub fn request_of(
        &mut self,
        now: Now,
        who: Who,
        asked: (Token, Request),
        effects: &mut Vec<Effect<S::Reply>>,
    ) {
        if self.engine.failure().is_some() {
            return;
        }
        let mut scratch = core::mem::take(&mut self.scratch);
        self.engine.request_of(now, who, asked, &mut scratch);
        self.perform(&mut scratch, effects);
        self.scratch = scratch;
        self.step_answers(now, effects);
    }

    /// Users, as of the last applied entry.
    #[must_use]
    pub fn access(&self) -> &Access {
        self.engine.access()
    }

    /// The range of entries whose senders are verified, as of the last applied entry.
    #[must_use]
    pub fn verified_senders(&self) -> VerifiedSenders {
        self.engine.verified_senders()
    }

    /// The user that `who` stands for, without its tokens; `None` if anonymous or unknown.
    #[must_use]
    pub fn user(&self, who: Who) -> Option<User> {
        self.engine.user(who)
    }

    /// Runs `check` on the rights of `who`, as of the last applied entry.
    ///
    /// # Errors
    /// The user does not exist or lacks the right.
    pub fn check(
        &self,
        who: Who,
        check: impl FnOnce(&User) -> Result<(), Denied>,
    ) -> Result<(), Denied> {
        self.engine.check(who, check)
    }

    /// Reports addresses that differ from those in the membership. A leader corrects them at its next turn, unless a
    /// change is in progress. The report may be dropped, so a driver repeats it while the addresses differ.
    pub fn note_places(&mut self, places: Vec<(NodeId, String)>) {
        self.engine.note_places(places);
    }

    /// Records a reading, taken at `now`, of a clock that is never adjusted and keeps running during suspend. A driver
    /// calls this before its first step and at the start of every turn. Otherwise this member does no timekeeping, and
    /// its stamps as a leader follow its wall clock.
    pub fn note_steady(&mut self, now: Now, steady: Micros) {
        self.engine.note_steady(now, steady);
    }

    /// Configures the time servers, with one polling interval for each.
    pub fn set_time_servers(&mut self, intervals: impl IntoIterator<Item = Micros>) {
        self.engine.set_time_servers(intervals);
    }

    /// Handles a timekeeping message from another member.
    pub fn on_time_message(&mut self, now: Now, from: NodeId, message: &TimeMessage) {
        self.engine.on_time_message(now, from, message);
    }

    /// Handles a packet from the address of the time server with the index `server`.
    pub fn on_time_server(&mut self, now: Now, server: usize, packet: &[u8]) {
        self.engine.on_time_server(now, server, packet);
    }

    /// Takes the queued timekeeping effects. A driver calls this after each turn.
    pub fn take_time_effects(&mut self) -> Vec<TimeEffect> {
        self.engine.take_time_effects()
    }

    /// This member's timekeeping status. Any voter can report it, but the leader has the latest stamps.
    #[must_use]
    pub fn time_status(&self, now: Now) -> TimeStatus {
        self.engine.time_status(now)
    }

    /// The cluster's time now; `None` if the voters agree on none.
    #[must_use]
    pub fn cluster_time(&self, now: Now) -> Option<ClusterTime> {
        self.engine.cluster_time(now)
    }

    /// The time report that this member sends to others.
    #[must_use]
    pub fn time_report(&self, now: Now) -> Report {
        self.engine.time_report(now)
    }

    /// Whether log time has followed a reference clock, or been measured, since this process started. Until then the
    /// voters' first time claim may step it forward.
    #[must_use]
    pub fn is_log_time_settled(&self) -> bool {
        self.engine.is_log_time_settled()
    }

    fn step_engine(&mut self, now: Now, input: engine::Input, effects: &mut Vec<Effect<S::Reply>>) {
        self.answers.push_back(input);
        self.step_answers(now, effects);
    }

    fn step_answers(&mut self, now: Now, effects: &mut Vec<Effect<S::Reply>>) {
        let mut scratch = core::mem::take(&mut self.scratch);
        while let Some(input) = self.answers.pop_front() {
            self.engine.step(now, input, &mut scratch);
            self.perform(&mut scratch, effects);
        }
        self.scratch = scratch;
    }

    fn perform(
        &mut self,
        scratch: &mut Vec<engine::Effect<S::Reply>>,
        effects: &mut Vec<Effect<S::Reply>>,
    ) {
        for effect in scratch.drain(..) {
            match effect {
                engine::Effect::Persist(persist) => self.store.persist(persist),
                engine::Effect::SaveSnapshot(snapshot) => self.store.save_snapshot(*snapshot),
                engine::Effect::ReadSnapshot(read) => self.begin_snapshot_read(read, effects),
                engine::Effect::Purge { first, keep, release } => {
                    self.store.purge(first, &keep, &release);
                }
                engine::Effect::Settle { live } => {
                    let missing = self.store.settle(&live);
                    self.answers.push_back(engine::Input::Missing(missing));
                }
                engine::Effect::Archive { records } => self.store.archive(records),
                engine::Effect::Weigh { entries, parts } => {
                    let sparse = self.store.sparse(&entries, parts);
                    self.answers.push_back(engine::Input::Sparse(sparse));
                }
                engine::Effect::Fetch(fetch) => self.begin_read(fetch, effects),
                engine::Effect::Send { to, message } => effects.push(Effect::Send { to, message }),
                engine::Effect::Respond { token, response } => {
                    effects.push(Effect::Respond { token, response });
                }
                engine::Effect::Event(event) => effects.push(Effect::Event(event)),
            }
        }
    }

    fn next_job(&mut self) -> JobId {
        self.last_job = JobId(self.last_job.0 + 1);
        self.last_job
    }

    fn begin_write(&mut self, effects: &mut Vec<Effect<S::Reply>>) {
        let is_busy = self.write.is_some() || self.room.is_refused();
        if is_busy || self.engine.failure().is_some() {
            return;
        }
        let id = self.next_job();
        if let Some(job) = self.store.next_write(id) {
            self.write = Some(id);
            self.seal_at = None;
            effects.push(Effect::Disk(job));
        }
    }

    fn begin_cleaning(&mut self, effects: &mut Vec<Effect<S::Reply>>) {
        if self.engine.failure().is_some() {
            return;
        }
        let id = self.next_job();
        if let Some((job, plan)) = self.store.plan_cleaning(id) {
            self.reads.insert(id, Read::Cleaning(plan));
            effects.push(Effect::Disk(job));
        }
    }

    /// Starts the next scrub read, if it is due. The pause after it is proportional to its share of all stored bytes,
    /// so a round takes the same time whether reads are large, or small because live records are scattered.
    fn begin_scrub(&mut self, now: Now, effects: &mut Vec<Effect<S::Reply>>) {
        if self.scrub_at.is_none_or(|at| at > now.monotonic) || self.engine.failure().is_some() {
            return;
        }
        self.scrub_at = Some(now.monotonic + SCRUB_PAUSE_MIN);
        if self.reads.values().any(|read| matches!(read, Read::Scrub(_))) {
            return;
        }
        let id = self.next_job();
        let Some((job, plan)) = self.store.plan_scrub(id) else {
            self.scrub_at = Some(now.monotonic + SCRUB_REST);
            return;
        };
        let share = u128::from(plan.kept_bytes()) * u128::from(limits::SCRUB_ROUND.0)
            / u128::from(self.store.scrubbed_bytes().max(1));
        let by_round = u64::try_from(share).map_or(limits::SCRUB_ROUND, Micros);
        // The rate limit also counts the gaps that are read between records.
        let read_bytes: u64 = job.ops.iter().map(read_len).sum();
        let by_rate = Micros(read_bytes * 1_000_000 / self.scrub_bytes_per_second);
        self.scrub_at = Some(now.monotonic + by_round.max(by_rate).max(SCRUB_PAUSE_MIN));
        self.reads.insert(id, Read::Scrub(plan));
        effects.push(Effect::Disk(job));
    }

    fn on_scrubbed(&mut self, found: Scrubbed, effects: &mut Vec<Effect<S::Reply>>) {
        self.damaged_since += u64::from(found != Scrubbed::Whole);
        let (index, is_snapshot) = match found {
            Scrubbed::Whole => return,
            Scrubbed::Record(index) => {
                self.answers.push_back(engine::Input::Missing(vec![index]));
                (index, false)
            }
            Scrubbed::Index(segment) => {
                let (file, offset, damage) = (FileName::Index(segment), 0, Damage::Index);
                let damaged = Damaged { file, offset, damage };
                effects.push(Effect::Event(Event::FileDamaged(damaged)));
                return;
            }
            Scrubbed::File(damaged) => {
                effects.push(Effect::Event(Event::FileDamaged(damaged)));
                return;
            }
            Scrubbed::Snapshot(index) => {
                self.answers.push_back(engine::Input::SnapshotDamaged(index));
                (index, true)
            }
        };
        effects.push(Effect::Event(Event::Damaged { index, is_snapshot }));
    }

    /// Reads from the store. The engine fetches missing entries from other members.
    fn begin_read(&mut self, fetch: Fetch, effects: &mut Vec<Effect<S::Reply>>) {
        self.begin_read_until(fetch, fetch.end, effects);
    }

    /// Reads the entries of a fetch before `end`; the engine requests the rest again.
    fn begin_read_until(
        &mut self,
        fetch: Fetch,
        end: LogIndex,
        effects: &mut Vec<Effect<S::Reply>>,
    ) {
        let id = self.next_job();
        match self.store.plan_read(fetch.first, end, fetch.bytes_max, id) {
            Some((job, plan)) => {
                self.reads.insert(id, Read::Entries(fetch, plan));
                effects.push(Effect::Disk(job));
            }
            None => {
                let records = Vec::new();
                self.answers.push_back(engine::Input::Fetched { id: fetch.id, records });
            }
        }
    }

    fn begin_snapshot_read(&mut self, read: SnapshotRead, effects: &mut Vec<Effect<S::Reply>>) {
        let id = self.next_job();
        match self.store.plan_snapshot_read(read.index, read.offset, read.len, id) {
            Some(job) => {
                self.reads.insert(id, Read::Snapshot(read.id, FileName::Snapshot(read.index)));
                effects.push(Effect::Disk(job));
            }
            None => {
                let bytes = Bytes::new();
                self.answers.push_back(engine::Input::SnapshotRead { id: read.id, bytes });
            }
        }
    }

    fn on_disk(&mut self, now: Now, done: JobDone, effects: &mut Vec<Effect<S::Reply>>) {
        if self.write == Some(done.id) {
            return match done.result {
                Ok(_) => self.on_written(now, effects),
                Err(error) if error.may_be_repeated() => self.on_refused(now, done.rest),
                Err(error) => self.fail(error.to_string(), effects),
            };
        }
        if self.on_room(&done) {
            return;
        }
        if let Some(read) = self.reads.remove(&done.id) {
            self.on_read(now, read, done.result, effects);
        }
    }

    fn on_read(
        &mut self,
        now: Now,
        read: Read,
        result: Result<Vec<Bytes>, DiskError>,
        effects: &mut Vec<Effect<S::Reply>>,
    ) {
        let file = read.file();
        let reads = match result {
            Ok(reads) => Some(reads),
            // The file was deleted meanwhile.
            Err(_) if !self.store.keeps(file) => None,
            Err(error) if error.is_damage() => return self.on_unreadable(now, read, effects),
            Err(error) => return self.fail(error.to_string(), effects),
        };
        match (read, reads) {
            (Read::Entries(fetch, plan), Some(reads)) => {
                self.on_entries(fetch, &plan, &reads, effects)
            }
            // The file's live records have moved; retry at their new location.
            (Read::Entries(fetch, _), None) => self.begin_read(fetch, effects),
            (Read::Snapshot(id, _), reads) => {
                let bytes = reads.and_then(|mut reads| reads.pop()).unwrap_or_default();
                self.answers.push_back(engine::Input::SnapshotRead { id, bytes });
            }
            (Read::Scrub(plan), reads) => {
                let is_outdated = |record: &Record| self.engine.is_outdated(record);
                let reads = reads.unwrap_or_default();
                let found = self.store.take_scrubbed(&plan, &reads, is_outdated);
                self.on_scrubbed(found, effects);
            }
            (Read::Cleaning(plan), reads) => {
                let damaged = self.store.take_cleaned(&plan, &reads.unwrap_or_default());
                self.on_damaged(&damaged, effects);
            }
        }
        self.step_answers(now, effects);
    }

    /// Handles a failed read. A record that cannot be read on its own either counts as damaged, and is fetched from
    /// another member.
    fn on_unreadable(&mut self, now: Now, read: Read, effects: &mut Vec<Effect<S::Reply>>) {
        match read {
            Read::Entries(fetch, plan) => match plan.half() {
                Some(end) => self.begin_read_until(fetch, end, effects),
                None => self.on_entries(fetch, &plan, &[], effects),
            },
            Read::Snapshot(id, file) => {
                if let FileName::Snapshot(index) = file {
                    self.on_scrubbed(Scrubbed::Snapshot(index), effects);
                }
                let bytes = Bytes::new();
                self.answers.push_back(engine::Input::SnapshotRead { id, bytes });
            }
            Read::Scrub(plan) => {
                let found = self.store.take_unscrubbed(&plan);
                self.on_scrubbed(found, effects);
            }
            Read::Cleaning(plan) => {
                let damaged = self.store.take_uncleaned(&plan);
                self.on_damaged(&damaged, effects);
            }
        }
        self.step_answers(now, effects);
    }

    /// Reports these records as damaged, so that they are repaired.
    fn on_damaged(&mut self, indices: &[LogIndex], effects: &mut Vec<Effect<S::Reply>>) {
        for index in indices {
            self.on_scrubbed(Scrubbed::Record(*index), effects);
        }
    }

    /// Passes the entries of a read to the engine, up to the first damaged one.
    fn on_entries(
        &mut self,
        fetch: Fetch,
        plan: &ReadPlan,
        reads: &[Bytes],
        effects: &mut Vec<Effect<S::Reply>>,
    ) {
        let is_outdated = |record: &Record| self.engine.is_outdated(record);
        let seed = self.engine.checksum_seed();
        let (records, unreadable) = plan.decode_whole(seed, reads, is_outdated);
        match unreadable {
            Some(index) if self.store.mark_unreadable(plan, index) => {
                self.on_damaged(&[index], effects);
            }
            // The record has moved, so the bytes read are obsolete.
            Some(index) if index == fetch.first => return self.begin_read(fetch, effects),
            Some(_) | None => {}
        }
        self.answers.push_back(engine::Input::Fetched { id: fetch.id, records });
    }

    fn on_written(&mut self, now: Now, effects: &mut Vec<Effect<S::Reply>>) {
        self.write = None;
        self.on_accepted();
        let written = self.store.write_done();
        if let Some(io) = written.io {
            self.step_engine(now, engine::Input::Persisted(io), effects);
        }
        if let Some(index) = written.snapshot {
            self.step_engine(now, engine::Input::SnapshotSaved(index), effects);
        }
        if !written.archived.is_empty() {
            self.step_engine(now, engine::Input::Archived(written.archived), effects);
        }
        // The next write cancels this timer.
        self.seal_at = (!self.store.is_sealed()).then(|| now.monotonic + SEAL_AFTER);
    }

    fn fail(&mut self, reason: String, effects: &mut Vec<Effect<S::Reply>>) {
        let mut scratch = Vec::new();
        self.engine.fail(reason, &mut scratch);
        self.perform(&mut scratch, effects);
    }

    /// When [`Input::Turn`] must come at the latest, on the monotonic clock.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Micros> {
        let engine = self.engine.next_deadline()?;
        let others = [self.room.next_deadline(), self.seal_at, self.scrub_at];
        Some(others.into_iter().flatten().fold(engine, Micros::min))
    }

    /// The current status.
    #[must_use]
    pub fn status(&self) -> Status {
        self.engine.status()
    }

    /// Read-only access to Raft; cheaper than [`status`](Self::status), which copies.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        self.engine.raft()
    }

    /// Loads the positions that were saved from [`Raft::vouched_by`] when this member stopped.
    pub fn remember_vouched(&mut self, by: BTreeMap<NodeId, LogPosition>) {
        self.engine.remember_vouched(by);
    }

    /// The last entry applied.
    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        self.engine.applied_index()
    }

    /// Read-only access to the state machine.
    #[must_use]
    pub fn machine(&self) -> &S {
        self.engine.machine()
    }

    /// The number of segment files, and their total size in bytes.
    #[must_use]
    pub fn store_size(&self) -> (u64, u64) {
        (self.store.segments(), self.store.bytes())
    }

    /// The damage that recovery found: in log order, then snapshots. At most 1,000 items.
    #[must_use]
    pub fn damaged_at_start(&self) -> &[Damaged] {
        &self.damaged_at_start
    }

    /// Counters of damage and repairs since this replica was opened.
    #[must_use]
    pub fn wear(&self) -> Wear {
        Wear {
            torn_bytes: self.torn_bytes,
            damaged_at_start: self.damaged_at_start.len() as u64,
            damaged_since: self.damaged_since,
            repaired: self.engine.repaired(),
        }
    }

    /// The fatal error that stopped the replica, if its disk failed or an entry cannot be applied.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.engine.failure()
    }

    /// The term of an entry, if it is in the log.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.engine.raft().term_at(index)
    }

    /// An entry that is still in memory.
    #[must_use]
    pub fn cached_record(&self, index: LogIndex) -> Option<&Record> {
        self.engine.raft().cached(index)
    }

    /// Checks every named invariant; tests and simulations call it after each turn.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub fn check_invariants(&self) {
        self.engine.check_invariants();
        self.store.check_invariants();
    }

    /// Checks all invariants except the sums over all files and sessions, for callers that check millions of turns. A
    /// wrong sum stays wrong, so it is enough to check those occasionally and when the process ends.
    ///
    /// # Panics
    /// As [`check_invariants`](Self::check_invariants).
    pub fn check_latest(&self) {
        self.engine.check_latest();
        self.store.check_latest();
    }
}
