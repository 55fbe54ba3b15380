//! The engine: Raft, sessions and a state machine behind one interface.
//!
//! Owns the life cycle of a request: batching, the log, applying, and the answer. Does no IO and reads no clock; a
//! [`Persist`] or a fetch goes out and its completion comes back. Drivers use `replica`, which adds a store.
//!
//! `propose` collects commands into batches, `apply` runs committed entries, `read` serves queries and watches,
//! `fetches` reads old entries, `snapshots` compacts the log, `relocation` empties sparse archived entries, `backups`
//! serves backups, `change` changes the membership and the leader, `fitness` decides whether this member should lead,
//! `space` handles full disks, `stamping` stamps entries, `agreement` negotiates levels and settings, and `access`
//! authorises requests.

mod access;
mod agreement;
mod apply;
mod backups;
mod change;
mod config;
mod fetches;
mod fitness;
mod index_set;
mod propose;
mod read;
mod referenced;
mod relocation;
mod repair;
mod repair_count;
mod repair_server;
mod snapshots;
mod space;
mod stamping;

pub use crate::raft::RoleName;
pub use config::{Config, Status};
pub use space::Space;

use crate::access::Who;
use crate::api::{Ask, AskError, Bounded, Rejection, Request, Response, Shortage, Token};
use crate::damage::Damaged;
use crate::hlc::{Clock, Hlc};
use crate::ids::{GroupId, LogIndex, NodeId, Term};
use crate::limits::Limits;
use crate::raft::{
    Body, Handicap, IoId, LogPosition, Membership, Message, Output, Persist, Raft, Recovered,
    Settings, Snapshot,
};
use crate::record::{ChecksumSeed, EntryKind, Record, RecordBuilder};
use crate::session::Sessions;
use crate::state_machine::{RestoreError, StateMachine};
use crate::time::{Micros, Now};
use crate::timekeeping::Timekeeper;
use access::AccessState;
use agreement::AgreementState;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use backups::Backups;
use bytes::Bytes;
use change::Changes;
use fetches::{Bodies, Fetches};
use fitness::Fitness;
use propose::Proposals;
use read::ReadQueue;
use referenced::Referenced;
use relocation::Relocation;
use repair::Repair;
use repair_server::RepairServer;
use snapshots::Snapshots;
use space::SpaceWatch;
use stamping::Stamping;

/// Bytes of entries applied per turn: a millisecond or two of work. A member with a long log to apply, as after a
/// restart, must still answer heartbeats.
const APPLY_BYTES_PER_TURN: usize = 256 * 1024;

/// An input to the engine.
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
    /// The caller no longer wants the response to a request.
    Forget {
        /// The token of the request.
        token: Token,
    },
    /// Everything up to this persist is durable.
    Persisted(IoId),
    /// Completes an [`Effect::Fetch`].
    Fetched {
        /// The id of the fetch.
        id: FetchId,
        /// The requested entries in order, as far as they could be read.
        records: Vec<Record>,
    },
    /// The snapshot up to this entry is durable, and the newest.
    SnapshotSaved(LogIndex),
    /// Completes an [`Effect::ReadSnapshot`].
    SnapshotRead {
        /// The id of the read.
        id: FetchId,
        /// The chunk; empty if that snapshot is gone.
        bytes: Bytes,
    },
    /// The store is missing these entries (ascending), as found by [`Effect::Settle`], a read or a scrub.
    Missing(Vec<LogIndex>),
    /// The saved snapshot up to this entry is damaged and must be replaced.
    SnapshotDamaged(LogIndex),
    /// Records that were handed over with [`Effect::Archive`] are durable: the store has these entries again.
    Archived(Vec<LogIndex>),
    /// Answers [`Effect::Weigh`]: the entries that are mostly dead, each with its dead bytes.
    Sparse(Vec<(LogIndex, u64)>),
    /// Ends a turn of the driver's loop: seals the batch and checks deadlines.
    Turn,
}

/// An action that the engine requests. Each is safe to perform at once.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect<R> {
    /// Make this durable, after all earlier ones, and report it.
    Persist(Persist),
    /// Read entries from the store.
    Fetch(Fetch),
    /// Write this snapshot in the background, make it durable, and report it with
    /// [`Input::SnapshotSaved`]. A [`Persist`] with a reset that names it waits for it.
    SaveSnapshot(Box<Snapshot>),
    /// Read a chunk of a saved snapshot.
    ReadSnapshot(SnapshotRead),
    /// Purge the log before `first`. Add the entries in `keep` to the archive, and remove those in `release`.
    Purge {
        /// The first entry of the log.
        first: LogIndex,
        /// Newly purged entries whose bodies are still needed, ascending.
        keep: Vec<LogIndex>,
        /// Archived entries that are no longer needed, ascending.
        release: Vec<LogIndex>,
    },
    /// After recovery or a log reset: keep exactly these entries from before the log. Answer with [`Input::Missing`],
    /// listing those that the store lacks and any that are missing from the log.
    Settle {
        /// The needed entries, ascending.
        live: Vec<LogIndex>,
    },
    /// Make missing records, fetched from another member, durable beside the log, and report that with
    /// [`Input::Archived`]. They are committed entries, and do not change the log.
    Archive {
        /// The records, by ascending index.
        records: Vec<Record>,
    },
    /// Find the archived entries among these in which less than 1/`parts` of the bytes is live.
    /// Answered with [`Input::Sparse`].
    Weigh {
        /// The entries in any order, each with its live bytes.
        entries: Vec<(LogIndex, u32)>,
        /// The divisor of the threshold; at least 2.
        parts: u64,
    },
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
    /// Report an event.
    Event(Event),
}

/// Identifies a fetch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct FetchId(pub u64);

/// A request to read entries from `first` on: at least one, if the store has it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetch {
    /// Returned in [`Input::Fetched`].
    pub id: FetchId,
    /// The first entry.
    pub first: LogIndex,
    /// The exclusive end of the range.
    pub end: LogIndex,
    /// Reading may stop after this many bytes.
    pub bytes_max: usize,
}

/// A request to read a snapshot chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotRead {
    /// Returned in [`Input::SnapshotRead`]; distinct from the ids of fetches.
    pub id: FetchId,
    /// The last entry in the snapshot.
    pub index: LogIndex,
    /// Byte offset in the snapshot's state.
    pub offset: u64,
    /// Bytes wanted.
    pub len: usize,
}

/// A notification for operators and oracles.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The role, the term or the known leader changed.
    Role {
        /// The current role.
        role: RoleName,
        /// The current term.
        term: Term,
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// An entry was applied.
    Applied {
        /// The entry's index.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// Its stamp.
        hlc: Hlc,
    },
    /// Entries were truncated because they conflict with those of a later leader.
    Truncated {
        /// The first truncated entry.
        from: LogIndex,
    },
    /// The newest membership in the log changed, with immediate effect.
    Membership {
        /// The index of its entry; 0 for the founding membership.
        index: LogIndex,
        /// The membership now in effect.
        membership: Box<Membership>,
    },
    /// This node was removed and goes idle. Its process may be stopped and its data deleted.
    Removed {
        /// The membership entry that excludes this node.
        index: LogIndex,
    },
    /// The state was restored from the leader's snapshot.
    Installed {
        /// The last entry in the snapshot.
        index: LogIndex,
        /// That entry's term.
        term: Term,
        /// That entry's stamp.
        hlc: Hlc,
    },
    /// The leader's snapshot is larger than [`SNAPSHOT_BYTES_MAX`](crate::limits::SNAPSHOT_BYTES_MAX), and
    /// is refused: this member cannot catch up.
    SnapshotTooLarge {
        /// The last entry in the snapshot.
        index: LogIndex,
        /// The size of its state, in bytes.
        bytes: u64,
    },
    /// A read or a scrub found a damaged record or snapshot. A record is fetched from another member; a snapshot is
    /// replaced after the next applied entry.
    Damaged {
        /// The entry, or the last one in the snapshot.
        index: LogIndex,
        /// True for a snapshot, false for a record.
        is_snapshot: bool,
    },
    /// Something other than a record or a snapshot is damaged. No data is missing now; see
    /// [`Damage`](crate::storage::Damage) for the effect on the next start.
    FileDamaged(Damaged),
    /// All damaged or missing data is repaired, except what is lost.
    Repaired {
        /// The number of entries repaired since the previous such event.
        entries: u64,
    },
    /// No member has a record that the state refers to. Requests for its bodies are answered as lost.
    Lost {
        /// The lost entry.
        index: LogIndex,
    },
    /// The cluster starts or stops refusing commands that grow the store. It refuses them while too many disks are
    /// nearly full.
    Space {
        /// Why they are refused; `None` if they are accepted again.
        shortage: Option<Shortage>,
    },
    /// The disk failed, or an entry cannot be applied. Nothing more is done or answered; the process
    /// must end. A failed fsync is never retried.
    Fatal {
        /// The cause, for the operator.
        reason: String,
    },
}

/// Raft, sessions and a state machine.
#[derive(Debug)]
pub struct Engine<S: StateMachine> {
    raft: Raft,
    clock: Clock,
    time: Timekeeper,
    stamping: Stamping,
    machine: S,
    sessions: Sessions<S::Reply>,
    applied_index: LogIndex,
    /// The stamp of the last applied entry.
    applied_stamp: Hlc,
    /// Whether anything was applied since watchers were last woken.
    has_applied: bool,
    snapshots: Snapshots,
    backups: Backups,
    changes: Changes,
    fitness: Fitness,
    space: SpaceWatch,
    agreeing: AgreementState,
    accessing: AccessState,
    /// How long applying may stall before this member is unfit to lead. Also the timeout of other waits for peers, such
    /// as a transfer request's wait for the new leader.
    transfer_patience: Micros,
    /// Bytes of entries that may still be applied in this turn.
    apply_budget_bytes: usize,
    proposals: Proposals,
    reads: ReadQueue<S::Reply>,
    bodies: Bodies<S::Reply>,
    fetches: Fetches,
    live: Referenced,
    relocation: Relocation,
    repair: Repair,
    serving: RepairServer,
    /// When the driver's loop last turned.
    turned_at: Micros,
    /// On a leader: when the next tick is due, on the monotonic clock.
    tick_at: Option<Micros>,
    /// The content of the last `Event::Role`.
    told: (RoleName, Term, Option<NodeId>),
    group: GroupId,
    seed: ChecksumSeed,
    limits: Limits,
    /// The fatal error that stopped the engine.
    failure: Option<String>,
    /// Reused from step to step.
    outputs: Vec<Output>,
}

impl<S: StateMachine> Engine<S> {
    /// An engine over what its store recovered. `machine` must be empty: it gets its state from the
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
            changes: Changes::new(&raft),
            raft,
            clock: Clock::recovered(recovered.last_stamp.max(applied_stamp)),
            time: Timekeeper::new(config.node, config.seed),
            stamping: Stamping::default(),
            machine,
            sessions: Sessions::new(&config.limits),
            applied_index: meta.map_or(LogIndex::ZERO, |meta| meta.last.index),
            applied_stamp,
            has_applied: false,
            snapshots: Snapshots::recovered(recovered.snapshot.as_ref()),
            backups: Backups::default(),
            fitness: Fitness::default(),
            space: SpaceWatch::default(),
            agreeing: AgreementState::new(&config.limits),
            accessing: AccessState::default(),
            transfer_patience: config.election_timeout + config.election_timeout,
            apply_budget_bytes: APPLY_BYTES_PER_TURN,
            proposals: Proposals::default(),
            reads: ReadQueue::default(),
            bodies: Bodies::default(),
            fetches: Fetches::default(),
            live: Referenced::default(),
            relocation: Relocation::default(),
            repair: Repair::default(),
            serving: RepairServer::default(),
            turned_at: now.monotonic,
            tick_at: None,
            group: config.group,
            seed: ChecksumSeed::of(config.cluster, config.group),
            limits: config.limits,
            failure: None,
            outputs: Vec::new(),
        };
        let own = *engine.agreement();
        engine.machine.agree(LogIndex::ZERO, &own);
        if let Some(snapshot) = &recovered.snapshot {
            engine.restore(snapshot.meta.last.index, &snapshot.bytes, tell)?;
        }
        engine.repair.recovered(recovered);
        Ok(engine)
    }

    /// Handles one input and appends its effects to `effects`. Never panics on external input.
    // Most callers know which input it is; inlined, the dispatch goes away.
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
            Input::Forget { token } => self.reads.forget(token),
            Input::Persisted(io) => {
                self.raft.on_persisted(io, now.monotonic, &mut self.outputs);
                self.after_raft(now, effects);
            }
            Input::Missing(indices) => self.on_missing(&indices),
            Input::SnapshotDamaged(index) => self.on_snapshot_damaged(index),
            Input::Archived(indices) => self.on_archived(&indices, effects),
            Input::Sparse(entries) => self.on_sparse(&entries),
            Input::SnapshotSaved(index) => self.on_snapshot_saved(index),
            Input::SnapshotRead { id, bytes } => self.on_snapshot_read(now, id, bytes, effects),
            Input::Fetched { id, records } => self.on_fetched(now, id, records, effects),
            Input::Turn => self.on_turn(now, effects),
        }
    }

    #[inline]
    fn on_peer(
        &mut self,
        now: Now,
        from: NodeId,
        message: Message,
        effects: &mut Vec<Effect<S::Reply>>,
    ) {
        match message.body {
            Body::RecordsRequest { indices } => self.on_records_request(from, indices, effects),
            Body::Records { records, absent, applied } => {
                self.on_records(now.monotonic, from, (records, &absent, applied), effects);
            }
            Body::PreVoteRequest { .. }
            | Body::PreVoteResponse { .. }
            | Body::VoteRequest { .. }
            | Body::VoteResponse { .. }
            | Body::Append { .. }
            | Body::AppendResponse { .. }
            | Body::Snapshot { .. }
            | Body::SnapshotResponse { .. }
            | Body::TimeoutNow
            | Body::ReadRequest { .. }
            | Body::ReadResponse { .. }
            | Body::Removed { .. }
            | Body::OlderCopy { .. }
            | Body::Vouched { .. } => {
                self.raft.on_message(from, message, now.monotonic, &mut self.outputs);
                self.after_raft(now, effects);
            }
        }
    }

    /// Handles a request of a kind that was introduced after level 1.
    ///
    /// # Errors
    /// The reason why the request is refused.
    pub fn ask(&mut self, now: Now, token: Token, ask: &Ask) -> Result<(), AskError> {
        if !self.raft.is_leader() {
            let leader = self.raft.leader();
            return Err(Rejection::NotLeader { leader }.into());
        }
        if let Some(to) = self.raft.transferring_to() {
            return Err(Rejection::Transferring { to }.into());
        }
        self.check_room()?;
        match ask {
            Ask::Settings(change) => self.change_settings(now, token, change),
            Ask::Move { node, address } => self.move_member(now, token, *node, address),
            Ask::Access(change) => self.change_access(now, token, change),
        }
    }

    /// Stops the engine permanently: all further input is ignored.
    #[cold]
    pub fn fail(&mut self, reason: String, effects: &mut Vec<Effect<S::Reply>>) {
        self.failure = Some(reason.clone());
        effects.push(Effect::Event(Event::Fatal { reason }));
    }

    /// When [`Input::Turn`] must come at the latest, on the monotonic clock; never after a failure.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Micros> {
        if self.failure.is_some() {
            return None;
        }
        if self.can_apply_more() || self.snapshots.is_writing() {
            return Some(Micros::ZERO);
        }
        let raft = self.raft.next_deadline();
        let deadlines = [
            self.tick_at,
            self.reads.next_deadline(),
            self.changes.next_deadline(),
            self.bodies.next_deadline(),
            self.repair.next_deadline(),
            self.relocation_deadline(),
            self.time.next_deadline(),
        ];
        Some(deadlines.into_iter().flatten().fold(raft, Micros::min))
    }

    fn on_turn(&mut self, now: Now, effects: &mut Vec<Effect<S::Reply>>) {
        self.apply_budget_bytes = APPLY_BYTES_PER_TURN;
        self.turned_at = now.monotonic;
        self.reads.expire_watches(now.monotonic, effects);
        self.backups.expire(now.monotonic);
        self.expire_bodies(now.monotonic, effects);
        self.keep_time(now);
        self.watch_fitness(now);
        self.watch_space(now);
        if self.raft.is_leader() {
            self.append_first_entry(now);
            self.append_wanted_membership(now);
            self.append_places(now);
            self.append_space(now);
            self.append_agreement(now);
            self.seal_batch(now);
            self.append_tick(now);
        }
        self.relocate(now, effects);
        self.raft.on_turn(now.monotonic, &mut self.outputs);
        self.after_raft(now, effects);
        self.check_wake_ups(now.monotonic, effects);
        self.keep_snapshots(effects);
        self.note_many_body_changes();
        self.report_repaired(effects);
        self.settle(effects);
        self.pull(now.monotonic, effects);
        self.raft.trim_cache();
        self.tick_at = self.tick_deadline(now);
    }

    fn watch_fitness(&mut self, now: Now) {
        let is_incomplete = self.repair.missing() > 0;
        if !self.fitness.is_due(now, is_incomplete) {
            return;
        }
        let indices = (self.applied_index, self.raft.commit_index());
        let cluster = self.time.cluster_time(now).map(|time| time.claim);
        let seen = (is_incomplete, cluster);
        let handicap = self.fitness.watch(now, indices, self.transfer_patience, seen);
        let is_disk_full = self.is_disk_refusing();
        self.raft.set_handicap(Handicap { is_disk_full, ..handicap });
    }

    fn on_request(
        &mut self,
        now: Now,
        who: Who,
        token: Token,
        request: Request,
        effects: &mut Vec<Effect<S::Reply>>,
    ) {
        let admitted = match &request {
            Request::QueryHere(_) | Request::QueryStale(_) | Request::Backup(_) => {
                self.check_room()
            }
            Request::Propose(_)
            | Request::Query(_)
            | Request::Change(_)
            | Request::Transfer { .. }
            | Request::Watch { .. } => self.admit(&request),
        };
        let outcome = match admitted {
            Err(rejection) => Err(Response::Rejected(rejection)),
            Ok(()) => match request {
                Request::Propose(block) => self.propose(now, token, &block),
                Request::Query(query) | Request::QueryHere(query) => {
                    self.query(who, token, query);
                    Ok(())
                }
                Request::QueryStale(query) => self.query_stale(token, &query, effects),
                Request::Change(request) => self.change(now, token, &request, effects),
                Request::Transfer { to } => self.transfer(now, token, to, effects),
                Request::Watch { query, until } => self.watch(token, &query, until),
                Request::Backup(request) => self.backup(now, token, request, effects),
            },
        };
        if let Err(response) = outcome {
            effects.push(Effect::Respond { token, response });
        }
        // Raft may have immediate outputs, such as failed reads.
        if !self.outputs.is_empty() {
            self.after_raft(now, effects);
        }
    }

    /// Admission control for requests that only a leader serves.
    fn admit(&self, request: &Request) -> Result<(), Rejection> {
        if !self.raft.is_leader() {
            return Err(Rejection::NotLeader { leader: self.raft.leader() });
        }
        match request {
            // A new entry would delay the transfer: it must reach the target first.
            Request::Propose(_) | Request::Change(_) => match self.raft.transferring_to() {
                Some(to) => Err(Rejection::Transferring { to }),
                None => self.check_room(),
            },
            Request::Query(_)
            | Request::QueryHere(_)
            | Request::QueryStale(_)
            | Request::Watch { .. }
            | Request::Backup(_)
            | Request::Transfer { .. } => self.check_room(),
        }
    }

    fn check_room(&self) -> Result<(), Rejection> {
        let (used, max) = (self.waiting_requests(), self.limits.waiting_requests_max);
        if used >= max {
            let (used, max) = (used as u64, max as u64);
            return Err(Rejection::Full { what: Bounded::WaitingRequests, used, max });
        }
        // Answers that wait for the disk count as well.
        let used = self.reads.waiting_bytes() as u64 + self.bodies.waiting_bytes();
        let max = self.limits.waiting_bytes_max as u64;
        if used >= max {
            return Err(Rejection::Full { what: Bounded::WaitingBytes, used, max });
        }
        Ok(())
    }

    fn waiting_requests(&self) -> usize {
        self.proposals.waiting()
            + self.reads.waiting()
            + self.bodies.waiting()
            + self.backups.waiting()
            + self.changes.waiting()
            + self.agreeing.waiting()
    }

    /// Handles Raft's outputs, reports a role change, and applies committed entries.
    fn after_raft(&mut self, now: Now, effects: &mut Vec<Effect<S::Reply>>) {
        if !self.outputs.is_empty() {
            let mut outputs = core::mem::take(&mut self.outputs);
            effects.reserve(outputs.len());
            for output in outputs.drain(..) {
                self.on_output(output, effects);
            }
            self.outputs = outputs;
        }
        if self.failure.is_some() {
            return;
        }
        self.clock.observe_at(self.newest_stamp(), self.time.steady(now));
        self.answer_change(effects);
        // Before applying: what this member proposed as a leader may just have been replaced, and
        // must not be answered with somebody else's entry.
        self.report_role(now, effects);
        self.report_membership(effects);
        self.answer_transfers(now, effects);
        self.apply_committed(effects);
    }

    fn on_output(&mut self, output: Output, effects: &mut Vec<Effect<S::Reply>>) {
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
                    let response = Response::Rejected(Rejection::NotLeader { leader });
                    effects.push(Effect::Respond { token, response });
                }
            }
            Output::ReadSnapshot { follower, index, offset, len } => {
                self.read_snapshot(follower, (index, offset, len), effects);
            }
            Output::WantSnapshot { at_least } => self.snapshots.want(at_least),
            Output::Install(snapshot) => self.install(*snapshot, effects),
            Output::SnapshotTooLarge { index, bytes } => {
                effects.push(Effect::Event(Event::SnapshotTooLarge { index, bytes }));
            }
            Output::TransferEnded(error) => self.end_transfer(error, effects),
            Output::Truncated { from } => {
                self.repair.forget_from(from);
                effects.push(Effect::Event(Event::Truncated { from }));
            }
            Output::Forgotten { acknowledged } => self.on_forgotten(acknowledged, effects),
        }
    }

    fn report_role(&mut self, now: Now, effects: &mut Vec<Effect<S::Reply>>) {
        let (role, term, leader) = (self.raft.role(), self.raft.term(), self.raft.leader());
        if self.told == (role, term, leader) {
            return;
        }
        if self.told.0 == RoleName::Leader && (role != RoleName::Leader || term != self.told.1) {
            self.abandon_proposals(leader, effects);
            self.reads.abandon_watches(leader, effects);
            self.abandon_changes(now, leader, effects);
            self.abandon_settings(leader, effects);
            self.forget_stamp_bound();
        }
        if leader.is_none() {
            self.abandon_reads(effects);
        }
        if role == RoleName::Leader {
            self.agreeing.leads_since = Some(now.monotonic);
        }
        self.told = (role, term, leader);
        effects.push(Effect::Event(Event::Role { role, term, leader }));
    }

    /// §5.4.2 and §8: a leader begins its term with an entry of its own, and so commits what is older.
    fn append_first_entry(&mut self, now: Now) {
        if self.raft.wants_first_entry() {
            self.append(now, RecordBuilder::default(), EntryKind::Noop);
        }
    }

    /// Appends a tick to advance log time, if a deadline is due and no other entry is pending.
    fn append_tick(&mut self, now: Now) {
        let is_due = self.tick_deadline(now).is_some_and(|at| at <= now.monotonic);
        if is_due && self.raft.last_index() == self.applied_index {
            self.append(now, RecordBuilder::default(), EntryKind::Tick);
        }
    }

    /// When the state machine's next deadline passes in log time, on the monotonic clock.
    fn tick_deadline(&self, now: Now) -> Option<Micros> {
        // Pending entries advance log time anyway; the deadline is recomputed after they are applied.
        if !self.raft.is_leader() || self.raft.last_index() != self.applied_index {
            return None;
        }
        // Leave the tick to the next leader, or append it if the transfer fails.
        if self.raft.transferring_to().is_some() {
            return None;
        }
        let due = self.machine.next_deadline()?;
        // One millisecond more, as a deadline may carry a counter.
        let wait = (due.millis() + 1).saturating_sub(self.log_time(now).as_millis());
        Some(now.monotonic + Micros::from_millis(wait))
    }

    fn append(&mut self, now: Now, builder: RecordBuilder, kind: EntryKind) -> LogIndex {
        let index = self.raft.next_index();
        let stamp = self.stamp(now);
        let record = builder.seal(self.seed, self.group, index, self.raft.term(), stamp, kind);
        self.raft.append(record);
        index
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
            missing: self.repair.missing(),
            lost: self.repair.lost(),
            snapshot_index: self.raft.snapshot().map_or(LogIndex::ZERO, |meta| meta.last.index),
            followers: self.raft.followers(),
            transfer: self.raft.transferring_to(),
            sessions: self.sessions.len(),
            waiting_requests: self.waiting_requests(),
            room: self.room(),
        }
    }

    /// The number of entries repaired since this engine started.
    #[must_use]
    pub fn repaired(&self) -> u64 {
        self.repair.count.entries()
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

    pub(crate) fn remember_vouched(&mut self, by: BTreeMap<NodeId, LogPosition>) {
        self.raft.note_vouched(by);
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

    /// Checks every named invariant but the state machine's own.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub fn check_invariants(&self) {
        self.sessions.check_invariants();
        self.check_latest();
    }

    /// Checks the invariants whose cost does not grow with the number of clients.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub fn check_latest(&self) {
        self.raft.check_invariants();
        assert!(self.applied_index <= self.raft.commit_index(), "applied_within_commit");
        assert!(self.clock.last() >= self.newest_stamp(), "clock_at_or_after_log");
        self.proposals.check_invariants(self.raft.is_leader(), self.raft.last_index());
    }
}
