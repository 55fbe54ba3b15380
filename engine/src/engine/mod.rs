//! The engine: Raft, sessions and a state machine behind one interface.
//!
//! Owns the life cycle of a request: batching, the log, applying, and the answer. Does no IO and reads no clock; a
//! persist or a fetch goes out and its completion comes back. Drivers use `replica`, which adds a store.
//!
//! | for | read |
//! |---|---|
//! | the vocabulary | `io`, `event`, `config` |
//! | a request, in order | `access`, `admit`, `propose` or `read`, `apply` with `lookahead`, `fetches` with `excerpts` |
//! | a receive in the entry of a send | `offers` |
//! | the ticks of schedules | `leader_commands` |
//! | short turns | `turn` |
//! | operators' requests | `change` (members and leader), `agreement` (levels and settings), `backups` |
//! | a short log | `snapshots` with `pace` and `snapshot_deferral`, `install`, `kept_log`, `referenced`, `reclaim`, `relocation` |
//! | missing entries | `repair`, `repair_server`, `repair_count`, `log_repair` |
//! | clocks, disks and links | `stamping`, `leaps`, `fitness`, `stalls`, `outages`, `space`, `links` |
//! | memory | `memory` |
//! | equal states | `state_checks` |
//! | a machine beside the loop, or on disk | `detached`, `checkpoints` |

mod access;
mod admit;
mod agreement;
mod apply;
mod backups;
mod change;
mod checkpoints;
mod config;
mod detached;
mod event;
mod excerpts;
mod fetches;
mod fitness;
mod index_set;
mod install;
mod io;
mod kept_log;
mod leader_commands;
mod leaps;
mod links;
mod log_repair;
mod lookahead;
mod memory;
mod migration;
mod offers;
mod outages;
mod pace;
mod propose;
mod read;
mod reclaim;
mod referenced;
pub mod relocation;
mod repair;
mod repair_count;
mod repair_server;
mod response_budget;
pub mod restorer;
mod snapshot_deferral;
mod snapshots;
mod space;
mod stalls;
mod stamping;
mod state_checks;
mod turn;

pub use crate::raft::RoleName;
pub use config::{Config, Status};
pub use event::Event;
pub(crate) use excerpts::FetchStrategy;
pub use io::{Effect, Fetch, FetchId, Input, SnapshotRead};
pub(crate) use read::request_bytes;
#[doc(hidden)]
pub use relocation::relocate_bodies;
#[doc(hidden)]
pub use response_budget::ResponseBudget;
pub use space::Space;

use crate::access::Who;
use crate::agreement::LEVEL_PAGE_CHECKSUMS;
use crate::hlc::{Clock, Hlc};
use crate::ids::{GroupId, LogIndex, NodeId, Term};
use crate::limits::Limits;
use crate::limits::work::{WorkAmount, WorkMeter};
use crate::raft::{Body, HealthFlags, LogPosition, Message, Output, Raft, Recovered, Settings};
use crate::record::{ChecksumSeed, EntryKind, RecordBuilder};
use crate::session::Sessions;
use crate::state_machine::unstable::Capabilities;
use crate::state_machine::{RestoreError, StateMachine};
use crate::time::{Micros, Now};
use crate::timekeeping::Timekeeper;
use access::AccessState;
use agreement::AgreementState;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use apply::ApplyState;
use backups::Backups;
use change::MembershipRequests;
use checkpoints::Checkpoints;
use detached::HeldResponses;
use excerpts::ReadAheadCredit;
use fetches::{FetchPurpose, Fetches, PendingBodyReads};
use fitness::HealthMonitor;
use install::Install;
use io::{Effects, ServeResult, not_leader, respond_all};
#[doc(hidden)]
pub use leader_commands::apply_leader_command;
use leaps::LogTimeJumpState;
use offers::Offers;
use outages::OutageMonitor;
use propose::Proposals;
use read::ReadQueue;
use reclaim::ReclaimSchedule;
use referenced::ReferencedEntries;
use relocation::RelocationPass;
use repair::Repair;
use repair_server::RepairServer;
use snapshots::Snapshots;
use space::DiskSpaceState;
use stalls::StallMonitor;
use stamping::TimestampErrorTracker;
use state_checks::StateCheckState;
use turn::Turn;

/// The sans-IO core of a node: combines Raft, client sessions and a state machine.
#[derive(Debug)]
pub struct Engine<S: StateMachine> {
    raft: Raft,
    clock: Clock,
    time: Timekeeper,
    stamping: TimestampErrorTracker,
    leaps: LogTimeJumpState,
    machine: S,
    sessions: Sessions<S::Reply>,
    applied_index: LogIndex,
    /// The timestamp of the last applied entry.
    applied_stamp: Hlc,
    /// Whether anything was applied since watchers were last woken.
    has_applied: bool,
    snapshots: Snapshots,
    checkpoints: Checkpoints,
    checks: StateCheckState,
    install: Option<Box<Install<S::Reply>>>,
    reclaim: ReclaimSchedule,
    backups: Backups,
    changes: MembershipRequests,
    fitness: HealthMonitor,
    stalls: StallMonitor,
    outages: OutageMonitor,
    space: DiskSpaceState,
    agreeing: AgreementState,
    accessing: AccessState,
    /// For each member: when the transfer of a long message to or from it last made progress.
    moved_at: BTreeMap<NodeId, Micros>,
    /// The bytes of memory that each member last reported.
    memory: BTreeMap<NodeId, u64>,
    applying: ApplyState<S::Reply>,
    turn: Turn,
    /// Meters the work that the engine itself does, apart from the state machine.
    work: WorkMeter,
    turn_work: WorkAmount,
    proposals: Proposals,
    offers: Offers,
    reads: ReadQueue,
    bodies: PendingBodyReads<S::Reply>,
    held: HeldResponses<S::Reply>,
    fetches: Fetches,
    read_credit: ReadAheadCredit,
    response_budget: ResponseBudget,
    live: ReferencedEntries,
    relocation: RelocationPass,
    repair: Repair,
    serving: RepairServer,
    /// The time of the last `Input::Turn`.
    turned_at: Micros,
    /// The end of the log when this member started.
    pub(crate) opened_last_index: LogIndex,
    /// On a leader: when to append the next tick (an empty entry that advances log time), on the monotonic clock.
    tick_at: Option<Micros>,
    /// The last entry that this member appended for its state machine; see `leader_commands`.
    last_leader_command: (Term, LogIndex),
    /// The role, term and leader that were last reported in an `Event::Role`.
    told: (RoleName, Term, Option<NodeId>),
    pub(crate) group: GroupId,
    seed: ChecksumSeed,
    limits: Limits,
    /// The fatal error that stopped the engine.
    failure: Option<String>,
    /// Whether that error comes from the state or the program, and not from the disk.
    is_disk_innocent: bool,
    /// A buffer for Raft's outputs, reused from step to step.
    outputs: Vec<Output>,
}

impl<S: StateMachine> Engine<S> {
    /// Creates an engine from the data that the store recovered. `machine` must be empty: it gets its state from the
    /// newest snapshot, if there is one, and from the log.
    ///
    /// # Errors
    /// The snapshot's state cannot be read by this build.
    pub fn new(
        config: Config,
        machine: S,
        recovered: &Recovered,
        now: Now,
    ) -> Result<Self, RestoreError> {
        Self::new_telling(config, machine, recovered, now, &mut |_| ())
    }

    /// Like [`new`](Self::new); calls `tell` with the number of snapshot bytes restored so far.
    ///
    /// # Errors
    /// Those of [`new`](Self::new).
    pub fn new_telling(
        config: Config,
        machine: S,
        recovered: &Recovered,
        now: Now,
        tell: &mut dyn FnMut(usize),
    ) -> Result<Self, RestoreError> {
        let mut engine = Self::new_without_snapshot(config, machine, recovered, now);
        if let Some(snapshot) = &recovered.snapshot {
            engine.restore_in_memory_snapshot(snapshot, tell)?;
        }
        Ok(engine)
    }

    /// Creates an engine with an empty state. The caller then [loads](Self::load) the recovered snapshot, if there is
    /// one.
    pub(crate) fn new_without_snapshot(
        config: Config,
        machine: S,
        recovered: &Recovered,
        now: Now,
    ) -> Self {
        let settings = Settings {
            node: config.node,
            founding: config.founding,
            election_timeout: config.election_timeout,
            heartbeat_interval: config.heartbeat_interval,
            priority: config.priority,
            lease_drift_ppm: config.lease_drift_ppm,
            limits: config.limits.clone(),
            seed: config.seed,
        };
        let raft = Raft::new(settings, recovered, now.monotonic);
        let meta = recovered.snapshot.as_ref().map(|snapshot| &snapshot.meta);
        let applied_stamp = meta.map_or(Hlc::ZERO, |meta| meta.stamp);
        let mut engine = Self {
            told: (raft.role(), Term::ZERO, raft.leader()),
            changes: MembershipRequests::new(&raft),
            opened_last_index: raft.last_index(),
            raft,
            clock: Clock::recovered(recovered.last_stamp.max(applied_stamp)),
            time: Timekeeper::new(config.node, config.seed),
            stamping: TimestampErrorTracker::default(),
            last_leader_command: Default::default(),
            leaps: LogTimeJumpState::default(),
            machine,
            sessions: Sessions::new(&config.limits),
            applied_index: meta.map_or(LogIndex::ZERO, |meta| meta.last.index),
            applied_stamp,
            has_applied: false,
            reclaim: ReclaimSchedule::default(),
            snapshots: Snapshots::from_recovered(recovered.snapshot.as_ref()),
            install: None,
            checkpoints: Checkpoints::default(),
            checks: StateCheckState::default(),
            backups: Backups::default(),
            fitness: HealthMonitor::default(),
            stalls: StallMonitor::default(),
            outages: OutageMonitor::default(),
            space: DiskSpaceState::default(),
            agreeing: AgreementState::new(&config.limits),
            accessing: AccessState::default(),
            moved_at: BTreeMap::new(),
            memory: BTreeMap::new(),
            applying: ApplyState::default(),
            turn: Turn::default(),
            work: WorkMeter::default(),
            turn_work: WorkAmount::default(),
            proposals: Proposals::default(),
            offers: Offers::default(),
            reads: ReadQueue::default(),
            bodies: PendingBodyReads::default(),
            held: HeldResponses::new(),
            fetches: Fetches::default(),
            read_credit: ReadAheadCredit::default(),
            response_budget: ResponseBudget::UNLIMITED,
            live: ReferencedEntries::default(),
            relocation: RelocationPass::default(),
            repair: Repair::default(),
            serving: RepairServer::default(),
            turned_at: now.monotonic,
            tick_at: None,
            group: config.group,
            seed: ChecksumSeed::of(config.cluster, config.group),
            limits: config.limits,
            failure: None,
            is_disk_innocent: false,
            outputs: Vec::new(),
        };
        let own = *engine.agreement();
        engine.machine.agree(LogIndex::ZERO, &own);
        engine.repair.init_from_recovery(recovered);
        engine
    }

    /// Handles one input and appends its effects to `effects`. Never panics on external input.
    // Most callers pass a fixed `Input` variant, so inlining removes the `match`.
    #[inline]
    pub fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect<S::Reply>>) {
        if self.failure.is_some() {
            return;
        }
        match input {
            Input::Peer { from, message } => self.on_peer(now, from, message, effects),
            Input::Client { token, request } => {
                self.on_request(now, Who::Anybody, token, request, effects);
            }
            // Only watches are cancelled; a pending query still gets its response.
            Input::Forget { token } => self.reads.remove_watch(token),
            Input::EndWait { token } => self.reads.time_out(token, effects),
            Input::Persisted(io) => {
                self.raft.on_persisted(io, now.monotonic, &mut self.outputs);
                self.process_raft_outputs(now, effects);
            }
            Input::Missing(indices) => self.on_missing(&indices),
            Input::SnapshotDamaged(index) => self.on_snapshot_damaged(index),
            Input::Archived(indices) => self.on_repaired_records_durable(&indices, effects),
            Input::Sparse(entries) => self.on_sparse_entries(&entries),
            Input::SnapshotSaved(index) => self.on_snapshot_saved(index),
            Input::SnapshotRead { id, bytes } => self.on_snapshot_read(now, id, bytes, effects),
            Input::Fetched { id, records } => self.on_fetched(now, id, records, effects),
            Input::Turn => self.on_turn(now, effects),
        }
    }

    #[inline]
    fn on_peer(&mut self, now: Now, from: NodeId, message: Message, effects: &mut Effects<S>) {
        match message.body {
            Body::RecordsRequest { indices } => self.on_records_request(from, indices, effects),
            Body::Records { records, absent, applied } => {
                self.on_repair_response(now.monotonic, from, records, &absent, applied, effects);
            }
            // All messages other than repair messages go to Raft, which matches on them exhaustively.
            _ => {
                self.raft.on_message(from, message, now.monotonic, &mut self.outputs);
                if let Some(entry) = self.raft.conflicting_entry() {
                    return self.on_committed_entry_conflict(from, entry, effects);
                }
                self.forward_received_snapshot_chunks(effects);
                self.process_raft_outputs(now, effects);
            }
        }
    }

    /// See [`Replica::note_disconnected`](crate::replica::Replica::note_disconnected).
    pub fn note_disconnected(&mut self, now: Now, node: NodeId) {
        self.raft.on_disconnected(node, now.monotonic);
    }

    /// Stops the engine permanently: all further input is ignored.
    #[cold]
    pub fn fail(&mut self, reason: String, effects: &mut Vec<Effect<S::Reply>>) {
        self.failure = Some(reason.clone());
        effects.push(Effect::Event(Event::Fatal { reason }));
    }

    #[cold]
    fn fail_without_disk_fault(&mut self, reason: String, effects: &mut Effects<S>) {
        self.is_disk_innocent = true;
        self.fail(reason, effects);
    }

    pub(crate) fn has_disk_failed(&self) -> bool {
        self.failure.is_some() && !self.is_disk_innocent
    }

    /// When [`Input::Turn`] must come at the latest, on the monotonic clock; never after a failure.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Micros> {
        if self.failure.is_some() {
            return None;
        }
        if self.can_answer_more_queries() || !self.machine.is_tidy() {
            return Some(Micros::ZERO);
        }
        // A machine that waits for its own work ends the wait with a turn.
        if self.has_background_work() && !self.machine.is_waiting() {
            return Some(Micros::ZERO);
        }
        let raft = self.raft.next_deadline();
        let deadlines = [
            self.tick_at,
            self.freeze_check_deadline(),
            self.next_slice_at().filter(|_| !self.machine.is_waiting()),
            self.reads.next_deadline(),
            self.offer_deadline(),
            self.changes.next_deadline(),
            self.bodies.next_deadline(),
            self.repair.next_deadline(),
            self.relocation_deadline(),
            self.time.next_deadline(),
        ];
        Some(deadlines.into_iter().flatten().fold(raft, Micros::min))
    }

    /// Whether another turn could at once go on with entries, a snapshot or the log's purge.
    fn has_background_work(&self) -> bool {
        self.can_apply_more()
            || self.live.is_purging()
            || self.snapshots.is_preparing
            || self.install.as_ref().is_some_and(|install| install.has_work())
    }

    fn on_turn(&mut self, now: Now, effects: &mut Effects<S>) {
        self.turned_at = now.monotonic;
        self.reads.expire_watches(now.monotonic, effects);
        self.backups.expire(now.monotonic);
        self.expire_repair_waits(now.monotonic, effects);
        self.run_timekeeping(now);
        self.poll_detached_machine(effects);
        if self.failure.is_none() {
            self.continue_install(effects);
        }
        if self.failure.is_some() {
            return;
        }
        self.check_health(now);
        self.check_disk_space(now);
        if self.raft.is_leader() {
            self.append_noop_if_due(now);
            self.append_wanted_membership(now);
            self.append_address_corrections(now);
            self.append_disk_shortage_change(now);
            self.append_agreement_if_changed(now);
            self.append_time_change(now);
            self.undo_lapsed_offers(now);
            self.append_batch_unless_disk_busy(now);
            self.append_leader_command(now);
            self.append_tick(now);
            self.append_reclaim_tick(now);
        }
        self.relocate(now, effects);
        self.raft.continue_receiving(self.snapshots.is_disk_behind(), &mut self.outputs);
        self.forward_received_snapshot_chunks(effects);
        self.raft.on_turn(now.monotonic, &mut self.outputs);
        self.process_raft_outputs(now, effects);
        self.offers.answer_woken(effects);
        self.check_wake_ups(now.monotonic, effects);
        self.machine.tidy();
        self.collect_state_machine_work();
        if !self.is_installing() {
            self.maintain_snapshots(effects);
            self.update_referenced_entries_if_due();
            self.report_repaired(effects);
            self.reconcile_archive_with_state(effects);
            self.request_missing_entries(now.monotonic, effects);
        }
        self.machine.detached_mut().into_iter().for_each(|it| it.submit());
        self.raft.trim_cache();
        self.bodies.start_timers(now.monotonic);
        self.tick_at =
            self.tick_deadline(now).into_iter().chain(self.leader_command_deadline(now)).min();
        self.note_awake(now);
        self.end_turn();
    }

    fn check_health(&mut self, now: Now) {
        let is_incomplete = self.repair.missing_count() > 0 || self.is_installing();
        if !self.fitness.is_check_due(now, is_incomplete) {
            return;
        }
        let cluster = self.time.cluster_time(now).map(|time| time.claim);
        let health = HealthFlags {
            is_apply_stalled: self.watch_applying(now),
            is_clock_bad: self.fitness.check(now, is_incomplete, cluster),
            is_incomplete,
            is_disk_full: self.is_disk_rejecting_writes(),
        };
        self.raft.set_handicap(health);
        self.raft.set_reads_stalled(self.are_reads_stalled(now));
    }

    /// Handles Raft's outputs, reports a role change, and applies committed entries.
    fn process_raft_outputs(&mut self, now: Now, effects: &mut Effects<S>) {
        if !self.outputs.is_empty() {
            self.dispatch_raft_outputs(effects);
        }
        if self.failure.is_some() {
            return;
        }
        self.observe_peer_stamps(now);
        let role = (self.raft.role(), self.raft.term(), self.raft.leader());
        if self.told != role || !self.changes.has_nothing_to_report(&self.raft) {
            self.report_role_and_membership_changes(now, effects);
        }
        self.apply_committed(effects);
    }

    /// Reports role and membership changes. Must run before entries are applied: a deposed leader's proposals may just
    /// have been overwritten, and their clients must not get the results of another leader's entry.
    #[cold]
    fn report_role_and_membership_changes(&mut self, now: Now, effects: &mut Effects<S>) {
        self.answer_membership_change(effects);
        self.report_role(now, effects);
        self.report_membership(effects);
        self.answer_transfers(now, effects);
    }

    #[inline(never)]
    fn dispatch_raft_outputs(&mut self, effects: &mut Effects<S>) {
        let mut outputs = core::mem::take(&mut self.outputs);
        for output in outputs.drain(..) {
            self.on_output(output, effects);
        }
        self.outputs = outputs;
    }

    fn on_output(&mut self, output: Output, effects: &mut Effects<S>) {
        match output {
            Output::Send { to, message } => effects.push(Effect::Send { to, message }),
            Output::Persist(persist) => effects.push(Effect::Persist(persist)),
            Output::Fetch { follower, first } => self.fetch_for_follower(follower, first, effects),
            Output::ReadsReady { tokens, index } => {
                self.reads.confirmed.extend(tokens.into_iter().map(|token| (index, token)));
            }
            Output::ReadsFailed { tokens } => {
                let leader = self.raft.leader();
                for token in tokens {
                    self.reads.remove_query(token);
                    effects.push(Effect::Respond { token, response: not_leader(leader) });
                }
            }
            Output::ReadSnapshot { follower, index, offset, len } => {
                let purpose = FetchPurpose::Snapshot(follower, index, offset);
                effects.push(self.fetches.read_snapshot_chunk(purpose, index, offset, len));
            }
            Output::WantSnapshot { at_least } => self.snapshots.request_snapshot_covering(at_least),
            Output::Install(snapshot) => self.install_in_memory_snapshot(*snapshot, effects),
            Output::SnapshotTooLarge { index, bytes } => {
                effects.push(Effect::Event(Event::SnapshotTooLarge { index, bytes }));
            }
            Output::TransferEnded(error) => self.end_transfer(error, effects),
            Output::Truncated { from } => {
                self.repair.forget_from(from);
                effects.push(Effect::Event(Event::Truncated { from }));
            }
            Output::Forgotten { acknowledged } => {
                self.on_acknowledged_entry_missing(acknowledged, effects)
            }
        }
    }

    fn report_role(&mut self, now: Now, effects: &mut Effects<S>) {
        let (role, term, leader) = (self.raft.role(), self.raft.term(), self.raft.leader());
        if self.told == (role, term, leader) {
            return;
        }
        if self.told.0 == RoleName::Leader && (role != RoleName::Leader || term != self.told.1) {
            self.abandon_proposals(leader, effects);
            self.offers.abandon();
            self.reads.abandon_watches(leader, effects);
            self.abandon_membership_requests(now, leader, effects);
            self.abandon_control_request(leader, effects);
            self.forget_timestamp_error_bound();
        }
        if leader.is_none() {
            self.abandon_reads(effects);
        }
        self.told = (role, term, leader);
        effects.push(Effect::Event(Event::Role { role, term, leader }));
    }

    /// Appends a tick to advance log time, if a deadline is due and no other entry is pending.
    fn append_tick(&mut self, now: Now) {
        if self.is_tick_due(now) {
            self.append(now, RecordBuilder::default(), EntryKind::Tick);
        }
    }

    fn is_tick_due(&self, now: Now) -> bool {
        self.tick_deadline(now).is_some_and(|at| at <= now.monotonic)
    }

    /// On a leader: when the next tick entry is due. This is the next log time deadline, converted to the monotonic
    /// clock.
    fn tick_deadline(&self, now: Now) -> Option<Micros> {
        // Pending entries advance log time anyway; the deadline is recomputed after they are applied.
        if !self.raft.is_leader() || self.raft.last_index() != self.applied_index {
            return None;
        }
        // During a leadership transfer no tick is due: the next leader appends it, or this one if the transfer fails.
        if self.raft.transferring_to().is_some() {
            return None;
        }
        let due = [self.machine.next_deadline(), self.idle_tick_due(), self.state_check_due()];
        Some(self.monotonic_time_after(due.into_iter().flatten().min()?, now))
    }

    fn monotonic_time_after(&self, due: Hlc, now: Now) -> Micros {
        // Wait one more millisecond: the deadline is a hybrid logical timestamp, and its logical counter may be above
        // zero.
        let wait = (due.millis() + 1).saturating_sub(self.log_time(now).as_millis());
        now.monotonic + Micros::from_millis(wait)
    }

    fn append(&mut self, now: Now, builder: RecordBuilder, kind: EntryKind) -> LogIndex {
        let index = self.raft.next_index();
        let stamp = self.next_timestamp(now);
        let builder = builder.paged(self.agreement().level >= LEVEL_PAGE_CHECKSUMS);
        let record = builder.seal(self.seed, self.group, index, self.raft.term(), stamp, kind);
        self.raft.append(record);
        index
    }

    fn append_entry_with_payload(
        &mut self,
        now: Now,
        kind: EntryKind,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> LogIndex {
        let mut builder = RecordBuilder::default();
        write(builder.payload_mut());
        self.append(now, builder, kind)
    }
}

/// Accessors.
impl<S: StateMachine> Engine<S> {
    /// The current status.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            node: self.raft.node(),
            role: self.raft.role(),
            term: self.raft.term(),
            voted_for: self.raft.voted_for(),
            leader: self.raft.leader(),
            first_index: self.raft.base().index.next(),
            last_index: self.raft.last_index(),
            durable_index: self.raft.durable_index(),
            commit_index: self.raft.commit_index(),
            applied_index: self.applied_index,
            membership: self.raft.membership().clone(),
            membership_index: self.raft.membership_index(),
            is_removed: self.raft.is_removed(),
            is_fit: self.raft.is_fit(),
            missing: self.repair.missing_count(),
            lost: self.repair.lost_count(),
            snapshot_index: self.raft.snapshot().map_or(LogIndex::ZERO, |meta| meta.last.index),
            followers: self.raft.followers(),
            transfer: self.raft.transferring_to(),
            sessions: self.sessions.len(),
            waiting_requests: self.waiting_requests(),
            room: self.disk_space(),
        }
    }

    /// The number of entries repaired since this engine started.
    #[must_use]
    pub fn repaired(&self) -> u64 {
        self.repair.count.repaired_entries()
    }

    /// The fatal error that stopped the engine, if any.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// The last entry applied.
    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        self.applied_index
    }

    /// Read-only access to Raft.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    pub(crate) fn merge_reported_positions(&mut self, by: BTreeMap<NodeId, LogPosition>) {
        self.raft.note_restart();
        self.raft.note_vouched(by);
        self.heal_up_to_saved_position();
    }

    /// Read-only access to the state machine.
    #[must_use]
    pub fn machine(&self) -> &S {
        &self.machine
    }

    /// The seed that binds record checksums to this cluster and group.
    #[must_use]
    pub fn checksum_seed(&self) -> ChecksumSeed {
        self.seed
    }

    /// Checks all invariants of the engine, but not those of the state machine.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub fn check_invariants(&self) {
        self.sessions.check_invariants();
        self.check_latest();
    }

    /// Checks only the invariants whose cost does not grow with the number of clients.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub fn check_latest(&self) {
        self.raft.check_invariants();
        assert!(self.applied_index <= self.raft.commit_index(), "applied_within_commit");
        assert!(self.clock.last() >= self.newest_entry_timestamp(), "clock_at_or_after_log");
        self.proposals.check_invariants(self.raft.is_leader(), self.raft.last_index());
    }
}
