//! A replica: an engine and its store behind one interface, which is all that a driver needs.
//!
//! A driver calls [`Replica::handle`]; see [`driver`].
//!
//! Never has more than one write job in flight: writes queued meanwhile share the next job (group commit). A write to
//! a full disk is retried (`space`), and unreadable data is repaired (`reads`, `log_repair`). Any other failure is
//! fatal.
//! Next: `engine` and `storage` for the two halves.

#[cfg(feature = "lowered-bounds")]
mod beliefs;
pub mod driver;
mod log_repair;
mod packet;
mod reads;
mod shutdown;
mod snapshots;
mod space;
mod state_checks;

use crate::access::{Access, Denied, User, VerifiedSenders, Who};
use crate::agreement::{Agreement, AgreementStatus};
use crate::api::{Ask, AskError, DamageStats, Rejection, Request, Token};
use crate::engine::{self, Config, Engine, Status, request_bytes};
use crate::ids::{LogIndex, NodeId, Term};
use crate::limits::IDLE_SEAL_DELAY;
use crate::limits::work::{BYTES_PER_UNIT, WorkAmount};
use crate::raft::{Body, LogPosition, Message, Raft};
use crate::record::Record;
use crate::state_machine::unstable::MachineHealth;
use crate::state_machine::{RestoreError, StateMachine};
use crate::storage::disk::{Disk, JobDone, JobId};
use crate::storage::format::Owner;
use crate::storage::{Damaged, Load, StorageError, Store};
use crate::time::{Micros, Now};
use crate::timekeeping::{
    ClusterTime, Report, TimeEffect, TimeMessage, TimeStatus, Timeline, TimelineStatus,
};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
#[cfg(doc)]
use driver::Input;
use driver::Output;
use log_repair::LogRepair;
use reads::PendingRead;
use space::SpaceMonitor;

pub use crate::engine::Event;
pub use shutdown::Shutdown;

/// What the driver has to do, in order.
type Effects<S> = Vec<Output<<S as StateMachine>::Reply>>;

/// Why a replica cannot be opened.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenError {
    /// The data directory is missing, damaged, or belongs to another node or cluster; the error says what to do.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The newest snapshot's state cannot be read by this build.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// The delay from startup to the first scrub read.
const SCRUB_START_DELAY: Micros = Micros::from_millis(10);

/// An engine and its store.
///
/// A driver needs [`open`](Self::open), [`handle`](Self::handle), [`next_deadline`](Self::next_deadline) and, for a
/// graceful shutdown, [`shut_down`](Self::shut_down). The methods that take `&self` only look. Each of the others does
/// what one of the [inputs](Input) of `handle` does.
#[derive(Debug)]
pub struct Replica<S: StateMachine> {
    engine: Engine<S>,
    store: Store,
    last_job: JobId,
    write: Option<JobId>,
    reads: BTreeMap<JobId, PendingRead>,
    /// Queued inputs for the engine, including answers of the store that need no disk access.
    engine_inputs: VecDeque<engine::Input>,
    torn_bytes: u64,
    /// The corruption that recovery found when the store was opened.
    damaged_at_start: Vec<Damaged>,
    damaged_since: u64,
    log_repair: LogRepair,
    room: SpaceMonitor,
    data_bytes_max: u64,
    /// When to append an empty flush, which lets recovery tell damage in the last flush from a torn write. Any other
    /// write cancels it.
    seal_at: Option<Micros>,
    /// When the background integrity check (scrub) does its next read.
    scrub_at: Option<Micros>,
    scrub_bytes_per_second: u64,
    /// A reusable buffer for the engine's effects, until they are routed.
    scratch: Vec<engine::Effect<S::Reply>>,
    /// Whether no input has arrived since the last [`Input::Turn`] ended an event loop iteration.
    is_turn_over: bool,
    turn_work: WorkAmount,
    driven: driver::State,
}

impl<S: StateMachine> Replica<S> {
    /// Opens a data directory that was initialised for `config`'s cluster and node, reading its log.
    /// `machine` must be empty: it is rebuilt from the log.
    ///
    /// # Errors
    /// The data directory is missing, damaged, or belongs to another node or cluster; the error says what to do.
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
        let owner = Owner::new(config.cluster, config.group, config.node);
        let (store, recovered) =
            Store::open_loading(disk, &owner, &config.limits, Load::Description)?;
        let data_bytes_max = config.limits.data_bytes_max;
        let room = SpaceMonitor::new(&config.limits);
        let scrub_bytes_per_second = config.limits.scrub_bytes_per_second;
        let seal_at = (!store.is_sealed()).then(|| now.monotonic + IDLE_SEAL_DELAY);
        let mut engine = Engine::new_without_snapshot(config, machine, &recovered, now);
        engine.enable_snapshot_streaming();
        engine.note_possibly_acknowledged(
            store.possibly_acknowledged(),
            store.reconfigured,
            store.lacks_discarded_write(),
        );
        if !engine.resume_from_checkpoint()?
            && let Some(snapshot) = &recovered.snapshot
        {
            snapshots::load(&mut engine, &store, disk, &snapshot.meta, tell)?;
        }
        snapshots::find_earlier_versions(&mut engine, disk)?;
        Ok(Self {
            engine,
            store,
            seal_at,
            scrub_at: (scrub_bytes_per_second > 0).then_some(now.monotonic + SCRUB_START_DELAY),
            scrub_bytes_per_second,
            last_job: JobId(0),
            write: None,
            reads: BTreeMap::new(),
            engine_inputs: VecDeque::new(),
            torn_bytes: recovered.torn_bytes,
            damaged_at_start: recovered.damaged,
            damaged_since: 0,
            log_repair: LogRepair::default(),
            room,
            data_bytes_max,
            scratch: Vec::new(),
            is_turn_over: true,
            turn_work: WorkAmount::default(),
            driven: driver::State::default(),
        })
    }

    fn on_message(&mut self, now: Now, from: NodeId, message: Message, effects: &mut Effects<S>) {
        let bytes = match &message.body {
            Body::Append { records, .. } | Body::Records { records, .. } => {
                records.iter().map(|record| record.bytes().len()).sum()
            }
            Body::Snapshot { chunk, .. } => chunk.len(),
            // The other peer messages are small and of fixed size.
            _ => 0,
        };
        if !self.admit_input(bytes) {
            return;
        }
        if let Body::Snapshot { meta, .. } = &message.body
            && meta.is_sound()
        {
            self.store.note_committed(self.engine.raft().durable_prefix_of(meta));
        }
        self.step_engine(now, engine::Input::Peer { from, message }, effects);
    }

    fn on_request(&mut self, now: Now, token: Token, request: Request, effects: &mut Effects<S>) {
        if self.admit_input(request_bytes(&request)) {
            self.step_engine(now, engine::Input::Client { token, request }, effects);
        }
    }

    fn on_cancel(&mut self, now: Now, token: Token, effects: &mut Effects<S>) {
        if self.admit_input(0) {
            self.step_engine(now, engine::Input::Forget { token }, effects);
        }
    }

    fn on_end_of_wait(&mut self, now: Now, token: Token, effects: &mut Effects<S>) {
        if self.admit_input(0) {
            self.step_engine(now, engine::Input::EndWait { token }, effects);
        }
    }

    /// Appends the batched proposals, checks deadlines and starts disk jobs.
    pub(crate) fn end_turn(&mut self, now: Now, effects: &mut Effects<S>) {
        if !self.admit_input(0) {
            return;
        }
        if self.seal_at.is_some_and(|at| at <= now.monotonic) {
            self.seal_at = None;
            self.store.seal();
        }
        self.begin_scrub(now, effects);
        self.continue_missing_entry_check();
        self.step_engine(now, engine::Input::Turn, effects);
        self.continue_log_repair(now, effects);
        self.store.pin_snapshots(self.engine.snapshots_in_transfer());
        // Start the disk write only at the end of the turn, so that all of the turn's inputs share it (group commit).
        self.begin_write(effects);
        self.begin_compaction_read(effects);
        self.poll_free_space(now, effects);
        if !self.reads.is_empty() {
            let entry_bytes = self.reads.values().map(PendingRead::entry_bytes).sum();
            self.engine.note_reads_in_flight(now, entry_bytes);
        }
        (self.is_turn_over, self.turn_work) = (true, self.engine.turn_work());
    }

    /// Charges the work of an input with this much variable-length data. A failed replica admits no input.
    #[inline]
    fn admit_input(&mut self, bytes: usize) -> bool {
        if self.engine.failure().is_some() {
            return false;
        }
        if core::mem::take(&mut self.is_turn_over) {
            self.engine.discard_work();
        }
        self.engine.charge_bounded_work(1 + (bytes / BYTES_PER_UNIT) as u64);
        true
    }

    /// The work done in the last turn, including the inputs that preceded its [`Input::Turn`].
    #[doc(hidden)]
    #[must_use]
    pub fn last_turn_work(&self) -> WorkAmount {
        self.turn_work
    }

    /// Returns the [`last_turn_work`](Self::last_turn_work) and resets it to zero.
    #[doc(hidden)]
    pub fn take_work(&mut self) -> WorkAmount {
        core::mem::take(&mut self.turn_work)
    }

    /// Whether the entry after the applied index is partly applied to the [`machine`](Self::machine). An expensive
    /// entry is applied over several turns.
    #[doc(hidden)]
    #[must_use]
    pub fn is_entry_partly_applied(&self) -> bool {
        self.engine.is_entry_partly_applied()
    }

    /// Whether the [`machine`](Self::machine) is exactly as of the applied index: no entry is partly applied, and no
    /// snapshot is being installed.
    #[doc(hidden)]
    #[must_use]
    pub fn is_between_entries(&self) -> bool {
        self.engine.is_between_entries()
    }

    /// Records the highest level that a member supports (see [`agreement`](crate::agreement)). Call it for this member
    /// before its first turn, and for a peer on every reconnection, as it may run another build by then. The level
    /// rises once all members support it. A driver that never calls this stays at level 1.
    pub fn note_level(&mut self, node: NodeId, level: u16) {
        self.engine.note_level(node, level);
    }

    /// Records the [version](StateMachine::VERSION) of a peer's state machine on every connection, and `None` when that
    /// ends. The cluster's version rises once all members have a higher one.
    pub fn note_machine_version(&mut self, node: NodeId, version: Option<u8>) {
        self.engine.note_machine_version(node, version);
    }

    /// Records the bytes of memory that a member may use. Call it for this member before its first turn, and for a peer
    /// whenever it reports its memory. From level 8 on a leader derives the limit on the state's size from the smallest
    /// value, unless an operator has set a limit.
    pub fn note_memory(&mut self, node: NodeId, bytes: u64) {
        self.engine.note_memory(node, bytes);
    }

    /// Reports the responses that clients have not read yet, at the start of a turn.
    #[doc(hidden)]
    pub fn set_response_budget(&mut self, budget: engine::ResponseBudget) {
        self.engine.set_response_budget(budget);
    }

    /// The usage and the limit of each resource pool, as of the last applied entry.
    #[must_use]
    pub fn usage(&self) -> crate::limits::usage::Usage {
        self.engine.usage()
    }

    /// Reports that a connection from a member has ended, after its last message. A dead leader is then replaced before
    /// the election timeout. Optional, and safe whether or not the member is alive.
    pub fn note_disconnected(&mut self, now: Now, node: NodeId) {
        self.engine.note_disconnected(now, node);
    }

    /// Sets whether the election timeout grows with the round trip to the farthest voter. Without this call, it grows
    /// only if the configured timeout is [the default](crate::limits::ELECTION_TIMEOUT_DEFAULT).
    /// [`Raft::timeout_status`] returns the current timeout.
    pub fn set_adaptive_timeout(&mut self, is_adaptive: bool) {
        self.engine.set_adaptive_timeout(is_adaptive);
    }

    /// Declares that the clients of backups cannot read this machine's state, and so pull no records. Backups are then
    /// refused if the state refers to any.
    #[doc(hidden)]
    pub fn serve_backups_without_records(&mut self) {
        self.engine.serve_backups_without_records();
    }

    /// Reports a round-trip time to a member, such as that of a handshake. Clock synchronisation measures further ones,
    /// but only once the cluster has had a leader, so distant members need this call for their first election.
    pub fn note_round_trip(&mut self, now: Now, node: NodeId, round_trip: Micros) {
        self.engine.note_round_trip(now, node, round_trip);
    }

    /// Reports progress in transferring a long message (records or a snapshot chunk) to or from a member. This
    /// substitutes for the heartbeats that are queued behind the message. A driver calls this about once per heartbeat
    /// interval while the transfer progresses, and never otherwise. Without it, a message whose transfer takes an
    /// election timeout deposes the leader.
    pub fn note_long_message_progress(&mut self, now: Now, node: NodeId) {
        self.engine.note_long_message_progress(now, node);
    }

    /// When [`note_long_message_progress`](Self::note_long_message_progress) was last called for a member.
    #[doc(hidden)]
    #[must_use]
    pub fn long_message_progress_at(&self) -> Option<Micros> {
        self.engine.long_message_progress_at()
    }

    /// The cluster level and the replicated settings, as of the last applied entry.
    #[must_use]
    pub fn agreement(&self) -> &Agreement {
        self.engine.agreement()
    }

    /// The cluster level and settings, and which members prevent an upgrade to the next level.
    #[must_use]
    pub fn agreement_status(&self, now: Now) -> AgreementStatus {
        self.engine.agreement_status(now.monotonic)
    }

    /// Handles an administrative request that has no variant in [`Request`], in the same way as an [`Input::Request`].
    /// The token gets its response as usual.
    ///
    /// # Errors
    /// The request is refused, perhaps only for now. The token gets no other response.
    pub fn ask(&mut self, now: Now, token: Token, ask: &Ask) -> Result<(), AskError> {
        match self.engine.failure() {
            None => self.engine.ask(now, token, ask),
            Some(_) => Err(Rejection::ShuttingDown.into()),
        }
    }

    /// Handles a client request in a secured cluster, like an [`Input::Request`]. If `who` lacks the right,
    /// the response is a [`Rejection`] made from a [`Denied`].
    pub fn request_of(
        &mut self,
        now: Now,
        who: Who,
        asked: (Token, Request),
        effects: &mut Vec<Output<S::Reply>>,
    ) {
        if !self.admit_input(request_bytes(&asked.1)) {
            return;
        }
        self.engine.request_of(now, who, asked, &mut self.scratch);
        self.route_effects(effects);
        self.drain_engine_inputs(now, effects);
    }

    /// The users and their rights, as of the last applied entry.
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

    /// Reports members' actual addresses where they differ from those in the membership. A leader corrects them at its
    /// next turn, unless a change is in progress. The report may be dropped, so a driver repeats it while the addresses
    /// differ.
    pub fn note_places(&mut self, places: Vec<(NodeId, String)>) {
        self.engine.set_node_addresses(places);
    }

    /// Records a reading, taken at `now`, of a clock that is never adjusted and keeps running during suspend. A driver
    /// calls this before its first step and at the start of every turn. Without these calls this member takes no part
    /// in clock synchronisation, and as leader it timestamps entries by its wall clock. Nor can it then notice a suspend
    /// that stops the monotonic clock, which would extend its read lease.
    pub fn note_steady(&mut self, now: Now, steady: Micros) {
        self.engine.note_steady(now, steady);
    }

    pub(crate) fn note_time_skipped(&mut self, now: Now) {
        self.engine.note_awake(now);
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

    /// Takes the queued effects of clock synchronisation. A driver calls this after each turn.
    pub fn take_time_effects(&mut self) -> Vec<TimeEffect> {
        self.engine.take_time_effects()
    }

    /// This member's clock synchronisation status. Any voter can report it, but the leader has the most recent entry
    /// timestamps.
    #[must_use]
    pub fn time_status(&self, now: Now) -> TimeStatus {
        self.engine.time_status(now)
    }

    /// The record of log time jumps, any resulting pause of expiry, and the offset from UTC, as of the last applied
    /// entry.
    #[must_use]
    pub fn timeline(&self) -> &Timeline {
        self.engine.timeline()
    }

    /// The record of log time jumps, with any current error of log time and any faults of this member's time servers.
    #[must_use]
    pub fn timeline_status(&self, now: Now) -> TimelineStatus {
        self.engine.timeline_status(now)
    }

    /// The cluster's time now; `None` if the voters agree on none.
    #[must_use]
    pub fn cluster_time(&self, now: Now) -> Option<ClusterTime> {
        self.engine.cluster_time(now)
    }

    /// The clock synchronisation report that this member sends to its peers.
    #[must_use]
    pub fn time_report(&self, now: Now) -> Report {
        self.engine.time_report(now)
    }

    /// Whether log time has been synchronised since this process started. Until then it may jump forward to the time
    /// that the voters agree on, and a leader refuses commands: for two seconds at most, if the voters agree on no
    /// time.
    #[must_use]
    pub fn is_log_time_settled(&self) -> bool {
        self.engine.is_log_time_settled()
    }

    /// The log time that this member would give an entry now.
    #[cfg(feature = "lowered-bounds")]
    #[doc(hidden)]
    #[must_use]
    pub fn log_time(&self, now: Now) -> Micros {
        self.engine.log_time(now)
    }

    fn step_engine(&mut self, now: Now, input: engine::Input, effects: &mut Effects<S>) {
        self.engine_inputs.push_back(input);
        self.drain_engine_inputs(now, effects);
    }

    fn drain_engine_inputs(&mut self, now: Now, effects: &mut Effects<S>) {
        while let Some(input) = self.engine_inputs.pop_front() {
            self.engine.step(now, input, &mut self.scratch);
            self.route_effects(effects);
        }
    }

    /// Performs those of the engine's effects that concern the store, and passes the rest to the driver.
    #[inline]
    fn route_effects(&mut self, effects: &mut Effects<S>) {
        if !self.scratch.is_empty() {
            self.drain_engine_effects(effects);
        }
        self.route_snapshot_writes();
    }

    fn drain_engine_effects(&mut self, effects: &mut Effects<S>) {
        let mut scratch = core::mem::take(&mut self.scratch);
        for effect in scratch.drain(..) {
            match effect {
                engine::Effect::Persist(persist) => {
                    let is_reset = persist.reset.is_some();
                    self.store.persist(persist);
                    if is_reset {
                        self.store.archive_stranded(self.engine.raft().outline());
                    }
                }
                engine::Effect::SaveSnapshot(snapshot) => self.store.save_snapshot(*snapshot),
                engine::Effect::ReadSnapshot(read) => self.begin_snapshot_read(read, effects),
                engine::Effect::Purge { first, keep, release } => {
                    self.store.purge(first, &keep, &release);
                }
                engine::Effect::Settle { live } => {
                    let missing = self.store.settle(&live);
                    self.engine_inputs.push_back(engine::Input::Missing(missing));
                }
                engine::Effect::Archive { records } => self.store.archive(records),
                engine::Effect::Weigh { entries, parts } => {
                    let sparse = self.store.sparse(&entries, parts);
                    self.engine_inputs.push_back(engine::Input::Sparse(sparse));
                }
                engine::Effect::Fetch(fetch) => self.begin_read(fetch, effects),
                engine::Effect::Send { to, message } => effects.push(self.raft_output(to, message)),
                engine::Effect::Respond { token, response } => {
                    effects.push(Output::Respond { token, response });
                }
                engine::Effect::Event(event) => effects.push(Output::Event(event)),
            }
        }
        self.scratch = scratch;
    }

    fn next_job(&mut self) -> JobId {
        self.last_job = JobId(self.last_job.0 + 1);
        self.last_job
    }

    fn begin_write(&mut self, effects: &mut Effects<S>) {
        let is_busy = self.write.is_some() || self.room.is_blocked_by_full_disk();
        if is_busy || self.engine.failure().is_some() {
            return;
        }
        let id = self.next_job();
        if let Some(job) = self.store.next_write(id) {
            self.write = Some(id);
            self.charge_write(&job);
            self.seal_at = None;
            self.engine.note_unwritten_snapshot_bytes(self.store.unwritten_snapshot_bytes());
            effects.push(Output::Disk(job));
        }
    }

    fn on_disk(&mut self, now: Now, done: JobDone, effects: &mut Effects<S>) {
        if !self.admit_input(done.result.iter().flatten().map(|read| read.len()).sum()) {
            return;
        }
        if self.write == Some(done.id) {
            return match done.result {
                Ok(_) => self.on_written(now, effects),
                Err(error) if error.may_be_repeated() => self.on_disk_full(now, done.rest),
                Err(error) => self.fail(error.to_string(), effects),
            };
        }
        if self.on_free_space(&done) {
            return;
        }
        if let Some(read) = self.reads.remove(&done.id) {
            self.engine.note_read_completed(now);
            self.on_read(now, read, done.result, effects);
        }
    }

    fn on_written(&mut self, now: Now, effects: &mut Effects<S>) {
        self.write = None;
        self.on_write_succeeded();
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
        // Schedule an empty flush, which marks the last write as complete. The next write cancels this timer.
        self.seal_at = (!self.store.is_sealed()).then(|| now.monotonic + IDLE_SEAL_DELAY);
    }

    fn fail(&mut self, reason: String, effects: &mut Effects<S>) {
        self.engine.fail(reason, &mut self.scratch);
        self.route_effects(effects);
    }

    /// When [`Input::Turn`] must come at the latest, on the monotonic clock.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Micros> {
        let engine = self.engine.next_deadline()?;
        let others =
            [self.room.next_deadline(), self.seal_at, self.scrub_at, self.log_repair.due_at];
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

    /// Restores the last log position that each member had acknowledged, as saved from [`Raft::vouched_by`] when this
    /// member stopped. Call it before the first input. If its own log ends before its position, it does not vote for a
    /// candidate that lacks that entry.
    pub fn remember_vouched(&mut self, by: BTreeMap<NodeId, LogPosition>) {
        self.engine.merge_reported_positions(by);
    }

    /// The last entry applied.
    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        self.engine.applied_index()
    }

    /// Whether the entries that the log held at the start are applied, so that no counter is behind its value before.
    #[doc(hidden)]
    #[must_use]
    pub fn has_replayed_log(&self) -> bool {
        self.applied_index() >= self.engine.opened_last_index.min(self.engine.raft().last_index())
    }

    /// Read-only access to the state machine.
    #[must_use]
    pub fn machine(&self) -> &S {
        self.engine.machine()
    }

    /// The requests that wait on this key of the state machine, oldest first.
    #[doc(hidden)]
    pub fn watchers(&self, key: u64) -> impl Iterator<Item = Token> {
        self.engine.watchers(key)
    }

    /// The query for which a request waits, if it does.
    #[doc(hidden)]
    #[must_use]
    pub fn watched_query(&self, token: Token) -> Option<&[u8]> {
        self.engine.watched_query(token)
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
    pub fn wear(&self) -> DamageStats {
        DamageStats {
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

    /// If the [`failure`](Self::failure) is that the leader's log contradicts committed entries, the last of those.
    #[doc(hidden)]
    #[must_use]
    pub fn contradicted_commit(&self) -> Option<LogIndex> {
        self.raft().conflicting_entry().map(|_| self.raft().known_committed())
    }

    /// Whether the [`failure`](Self::failure) is one of the disk.
    #[must_use]
    pub fn has_disk_failed(&self) -> bool {
        self.engine.has_disk_failed()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn machine_health(&self) -> MachineHealth {
        self.engine.machine_health()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn is_migrating(&self) -> Option<bool> {
        self.engine.is_migrating()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn member_holding_back_machine(&self, now: Micros) -> Option<NodeId> {
        self.engine.member_holding_back_machine(now)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn is_trying_migration(&self) -> bool {
        self.engine.is_trying_migration()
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

    /// A cheaper invariant check, for callers that run it millions of times: skips recomputing the totals over all
    /// files and sessions. A wrong total stays wrong, so it is enough to check totals occasionally and when the process
    /// ends.
    ///
    /// # Panics
    /// As [`check_invariants`](Self::check_invariants).
    pub fn check_latest(&self) {
        self.engine.check_latest();
        self.store.check_latest();
    }
}
