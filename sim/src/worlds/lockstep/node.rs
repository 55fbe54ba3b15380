//! A simulated machine: a replica on a faulty disk, its clocks, and the inputs for its next turn.
//!
//! Owns one node across all restarts of its process; `life` numbers the incarnations of the process. Assigns request
//! tokens and runs the replica's loop as the real driver does. Knows nothing of the network, and gets the time from its
//! caller. Next: `drive` for its disk, `turn` for when all of this happens.

use super::clock::Clock;
use super::drive::Drive;
use super::time_servers::TimeServers;
use crate::checkers::oracle::committed::Indices;
use crate::checkers::oracle::excuses::{self, AcceptedDownReason};
use crate::checkers::oracle::log_time::LogTimeRateChecker;
use crate::checkers::oracle::progress::NodeState;
use crate::checkers::oracle::stalls::Stalls;
use crate::checkers::oracle::wake_ups::WakeUps;
use crate::checkers::oracle::{Rule, Violation, corruption, stored};
use crate::hardware::flushes::Flushes;
use crate::scenario::corruption::CORRUPTION_SEEDS;
use crate::scenario::tape::Recorder;
use crate::scenario::{BuggifyPoint, CLUSTER, Fault, GROUP, InjectionPoints, Scenario};
use crate::support::streams::Stream;
use crate::trace::Role;
use crate::trace::raft::NodeTracer;
use crate::workloads::admin::OperatorAction;
use bytes::Bytes;
use engine::access::{AccessChange, Denied, Who};
use engine::api::{Ask, AskError, Request, Response, Token};
use engine::engine::RoleName;
use engine::ids::{LogIndex, NodeId, Term, UserId};
use engine::limits::Limits;
use engine::raft::{HardState, LogPosition, Membership, Message};
use engine::replica::driver::{Input, LinkEvent, Output, Packet, Setup};
use engine::replica::{OpenError, Replica};
use engine::state_machine::StateMachine;
use engine::state_machine::divergence::StateDigest;
use engine::storage::Identity;
use engine::storage::disk::JobDone;
use engine::time::{Micros, Now};
use engine::timekeeping::{PACKET_BYTES, TimeEffect, TimeMessage, TimeRequest};
use engine::wire::peer::{LogRepairMessage, PeerMessage};
use queues::Queues;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The full invariant check runs once in this many event-loop iterations; the others skip the sums over all files.
const TURNS_PER_FULL_CHECK: u64 = 64;

/// A node's address. Never resolved: packets are routed by node number.
pub(super) fn address(node: u64) -> String {
    format!("node{node}:7000")
}

/// The index of a node in lists of all nodes.
pub(super) fn node_index(node: u64) -> usize {
    usize::try_from(node - 1).expect("nodes are few")
}

/// A request from a client to a node.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum ClientRequest {
    /// An encoded batch (block) of commands to propose.
    Propose(Bytes),
    /// A linearizable read, as an encoded query.
    Query(Bytes),
    /// A linearizable read that the receiving node answers itself.
    QueryHere(Bytes),
    /// A read of the receiving node's current state, possibly stale.
    QueryStale(Bytes),
    /// The operator's request for a membership change or a leadership transfer.
    Deed(OperatorAction),
    /// An encoded batch (block) of commands from an authenticated user.
    OfUser(UserId, Bytes),
    /// An administrator's change to users or rights.
    Access(Box<AccessChange>),
    /// Waits until a message is available.
    Watch { query: Bytes, timeout_us: u64 },
}

impl ClientRequest {
    pub(super) fn into_input(self, now: Now, token: Token) -> Input {
        let request = match self {
            Self::Propose(block) => Request::Propose(block),
            Self::Query(query) => Request::Query(query),
            Self::QueryHere(query) => Request::QueryHere(query),
            Self::QueryStale(query) => Request::QueryStale(query),
            Self::Deed(OperatorAction::Change(change)) => Request::Change(change),
            Self::Deed(OperatorAction::Transfer(to)) => Request::Transfer { to },
            Self::Watch { query, timeout_us } => {
                Request::Watch { query, until: now.monotonic + Micros(timeout_us) }
            }
            Self::OfUser(id, block) => {
                return Input::Request {
                    token,
                    who: Some(Who::User(id)),
                    request: Request::Propose(block),
                };
            }
            Self::Access(change) => return Input::Ask { token, ask: Ask::Access(*change).into() },
        };
        Input::Request { token, who: None, request }
    }
}

/// An input that is queued for the next iteration (turn) of a node's event loop.
#[derive(Clone, Debug)]
pub(super) enum NodeInput {
    /// A Raft message from another node.
    Peer(NodeId, Message),
    /// A timekeeping message from another node.
    Time(NodeId, TimeMessage),
    /// A message of another node's log repair.
    LogRepair(NodeId, PeerMessage),
    /// The digest of another node's state.
    Digest(NodeId, StateDigest),
    /// A time server's reply, with the server's index.
    ServerTime(usize, [u8; PACKET_BYTES]),
    /// A request, with the client's number and the request's number.
    Call(u64, u64, ClientRequest),
    /// An operator's request about the log's clock, such as to step it. Its response is discarded.
    Decision(TimeRequest),
    /// A client has closed its connection.
    Disconnected(u64),
    /// Part of a long message was transferred between this node and another.
    BytesMoving(NodeId),
    /// The round-trip time to another node, as measured in a handshake.
    RoundTrip(NodeId, Micros),
    /// A disk job is done.
    Disk(JobDone),
}

/// Why a node does not run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum DownReason {
    /// The process was crashed or killed by an injected fault.
    Crashed,
    /// The node stopped itself after a disk failure.
    DiskFailed(String),
    /// The node refuses to run because of injected disk damage.
    Refuses(AcceptedDownReason),
}

/// The state of the loop that drives a replica. It is reset when the process restarts.
#[derive(Default, Debug)]
pub(super) struct Driver {
    /// Whether the process is stopped (SIGSTOP).
    pub(super) is_paused: bool,
    /// Whether an event-loop iteration (turn) is scheduled.
    pub(super) has_turn: bool,
    /// How many event-loop iterations were scheduled since the process started.
    pub(super) turns: u64,
    /// The simulated time for which the replica's timer is scheduled.
    pub(super) deadline_us: Option<u64>,
    /// The event loop is busy with its last iteration until this time.
    pub(super) busy_until_us: u64,
    /// When the simulated processing of the last event-loop iteration ends and its messages are sent.
    pub(super) works_until_us: u64,
    /// The number of consecutive event-loop iterations that had no input and changed nothing.
    pub(super) idle_turns: u32,
    /// The outputs of the last turn that concern the time protocol.
    pub(super) time_effects: Vec<TimeEffect>,
    pub(super) log_repairs: Vec<(NodeId, LogRepairMessage)>,
    pub(super) digest: Option<StateDigest>,
    arrivals: Vec<NodeInput>,
    /// For each unanswered request, by the token given to the replica: the client's number and its request number.
    tokens: BTreeMap<Token, (u64, u64)>,
    forgotten: BTreeSet<Token>,
}

impl Driver {
    /// The earliest time of the next event-loop iteration.
    pub(super) fn next_turn_us_min(&self) -> u64 {
        self.busy_until_us.max(self.works_until_us)
    }

    fn route<R>(&mut self, output: Output<R>, effects: &mut Vec<Output<R>>) {
        match output {
            Output::Send { to, packet: Packet { message: PeerMessage::Time(message), .. } } => {
                self.time_effects.push(TimeEffect::Send { to, message })
            }
            Output::Send {
                to,
                packet: Packet { message: PeerMessage::LogRepair(message), .. },
            } => self.log_repairs.push((to, message)),
            Output::TimeRequest { server, datagram } => {
                self.time_effects.push(TimeEffect::AskServer { server, packet: datagram })
            }
            Output::Broadcast(Packet { message: PeerMessage::Digest(digest), .. }) => {
                self.digest = Some(digest)
            }
            Output::Refuse { token, error } => {
                let rejection = match error {
                    AskError::Rejected(rejection) => rejection,
                    other => Denied::new(other.to_string()).into(),
                };
                effects.push(Output::Respond { token, response: Response::Rejected(rejection) });
            }
            other => effects.push(other),
        }
    }
}

/// What the oracles remember about one node.
#[derive(Default, Debug)]
pub(super) struct OracleState {
    /// The node's membership before and after its latest turn.
    pub(super) memberships: [Arc<Membership>; 2],
    /// The node's term, commit index and applied index since the process started.
    pub(super) indices: Indices,
    /// Checks the rate at which timestamps advance in the entries that the node appends as leader.
    pub(super) pace: LogTimeRateChecker,
    /// Checks that watch requests (waits for a message) are answered correctly; reset when the process starts.
    pub(super) wake_ups: WakeUps,
    /// Whether the node has reported its own removal from the cluster since its process started.
    pub(super) is_removed: bool,
    pub(super) stalls: Stalls,
    /// Whether the store was compared with the disk since the last disk job.
    pub(super) is_store_checked: bool,
    /// The flushes in flight; followed only for the guards of the specification.
    pub(super) flushes: Flushes,
    /// The hard state of the last one that has completed, until the guards have taken it.
    pub(super) flushed: Option<HardState>,
}

/// A simulated machine, generic over the state machine that its process replicates.
#[derive(Debug)]
pub(super) struct Node<S: StateMachine = Queues> {
    pub(super) id: NodeId,
    /// The incarnation number of the process, which rises with each restart.
    pub(super) life: u64,
    /// The highest cluster level that the build of this incarnation supports.
    pub(super) level: u16,
    pub(super) clock: Clock,
    pub(super) drive: Drive,
    pub(super) driver: Driver,
    pub(super) seen: OracleState,
    /// The running replica; `None` while the process is down.
    pub(super) replica: Option<Replica<S>>,
    /// While the process is down: its last replica, kept to look up which entries were durable.
    pub(super) remains: Option<Replica<S>>,
    /// Why the process is down; meaningful only while it is.
    pub(super) standstill: DownReason,
    /// The Raft role and term that the node last reported.
    pub(super) role: (RoleName, Term),
    /// Injected extra duration of each event-loop iteration, in microseconds.
    pub(super) turn_slow_us: u64,
    /// The enabled fault injection points, which make rare but legal behaviour of the driver frequent.
    pub(super) points: InjectionPoints,
    /// How often an enabled injection point was reached.
    pub(super) points_met: u64,
    /// The scenario's seed.
    pub(super) seed: u64,
    pub(super) tracer: Option<NodeTracer>,
    outputs: Vec<Output<S::Reply>>,
    next_token: u64,
    /// How often the replica's invariants were checked, across all restarts.
    checks: u64,
}

impl<S: StateMachine> Node<S> {
    /// A machine with a freshly made data directory; its process does not run yet.
    ///
    /// # Panics
    /// If an empty disk cannot be formatted.
    pub(super) fn new(scenario: &Scenario, id: NodeId, recorder: &Recorder) -> Self {
        let mut stream = Stream::of(scenario.seed, "node", id.0);
        let identity = Identity {
            address: address(id.0),
            ..Identity::founder(CLUSTER, GROUP, id, scenario.founders(id, address))
        };
        let skew_us = stream.skewed_signed(0, 100_000);
        let has_leap = TimeServers::of_scenario(scenario).has_leap;
        Self {
            id,
            life: 0,
            level: scenario.level(id, 0),
            clock: Clock::new(stream.between(0, 1 << 40), skew_us)
                .with_random_hardware(scenario.seed, id.0)
                .with_scenario_error_bound(scenario)
                .with_leap_second(has_leap, scenario.seed, id.0),
            replica: None,
            remains: None,
            drive: Drive::new(scenario, id, &identity, recorder),
            driver: Driver::default(),
            seen: OracleState::default(),
            standstill: DownReason::Crashed,
            role: (RoleName::Follower, Term::ZERO),
            turn_slow_us: 0,
            points: scenario.turns.points.clone(),
            points_met: 0,
            seed: scenario.seed,
            tracer: None,
            outputs: Vec::new(),
            next_token: 1,
            checks: 0,
        }
    }

    /// Starts the process, if it does not run, with an empty state machine. Returns the error if it refuses to start.
    ///
    /// # Errors
    /// [`Rule::Recovery`]: the node cannot open its own data directory, and no injected fault explains that.
    pub(super) fn start(
        &mut self,
        now_us: u64,
        scenario: &Scenario,
        machine: impl FnOnce(&Limits) -> S,
    ) -> Result<Option<OpenError>, Violation> {
        if self.replica.is_some() {
            return Ok(None);
        }
        self.life += 1;
        self.level = scenario.level(self.id, self.life);
        self.drive.stream = Stream::decision(self.seed, "life", [self.id.0, self.life]);
        self.clock.restart(now_us, self.drive.stream.between(0, 1 << 40));
        let config = scenario.engine_config(self.id, address, self.drive.stream.next_u64());
        let machine = machine(&config.limits);
        match Replica::open(config, machine, self.clock.now(now_us), &mut self.drive.disk) {
            Ok(mut replica) => {
                corruption::check_start(
                    now_us,
                    self.id,
                    &self.drive.disk,
                    replica.damaged_at_start(),
                )?;
                stored::check_start(now_us, &replica, &self.drive.disk)?;
                let mut setup = Box::<Setup>::default();
                setup.level_max = self.level;
                setup.is_timeout_adaptive = Some(scenario.has_adaptive_timeout());
                setup.log_positions = self.saved_positions();
                replica.handle(self.clock.now(now_us), Input::Start(setup), &mut self.outputs);
                self.tracer.iter_mut().for_each(|it| it.on_started(replica.raft()));
                self.role = (RoleName::Follower, replica.raft().term());
                let membership = Arc::new(replica.raft().membership().clone());
                self.seen.memberships = [membership.clone(), membership];
                let raft = replica.raft();
                let entries = (raft.base().index.0 + 1..=raft.last_index().0).map(LogIndex);
                let terms = entries.filter_map(|index| Some((index, raft.term_at(index)?)));
                if self.drive.is_struck {
                    self.drive.formerly_durable.push(self.drive.durable.clone());
                }
                self.drive.durable.recovered(terms);
                self.replica = Some(replica);
                self.remains = None;
                Ok(None)
            }
            Err(error) => {
                let excuse = excuses::check(now_us, self.id, &error, &self.drive.disk, scenario)?;
                self.standstill = DownReason::Refuses(excuse);
                Ok(Some(error))
            }
        }
    }

    /// Ends the process. If the power fails too, unsynced writes may be lost, kept or torn.
    pub(super) fn stop(&mut self, why: DownReason, is_power_lost: bool) {
        if let Some(replica) = self.replica.take() {
            if replica.failure().is_none() {
                replica.check_invariants();
            }
            self.remains = Some(replica);
            self.standstill = why;
        }
        self.drive.stream = Stream::decision(self.seed, "end of life", [self.id.0, self.life]);
        self.drive.stop(is_power_lost);
        self.driver = Driver::default();
        self.role.0 = RoleName::Follower;
        let OracleState { memberships, pace, .. } = std::mem::take(&mut self.seen);
        self.seen = OracleState { memberships, pace, ..OracleState::default() };
    }

    /// The members' positions that a stopped node has saved. A server saves them at intervals, so they may be as new as
    /// its stop, or absent. Only the scenarios that truncate logs beside them have the former.
    pub(super) fn saved_positions(&self) -> BTreeMap<NodeId, LogPosition> {
        let stopped = self.remains.as_ref().filter(|_| CORRUPTION_SEEDS.contains(&self.seed));
        stopped.map(|it| it.raft().vouched_by().clone()).unwrap_or_default()
    }

    /// Tells the durability oracle that a log record is being written. Records at or below the log's base index (the
    /// compaction point) are only copies, and are ignored.
    pub(super) fn note_record_write(&mut self, now_us: u64, index: LogIndex, term: Term) {
        let is_in_log = |replica: &Replica<S>| replica.raft().base().index < index;
        if self.replica.as_ref().is_some_and(is_in_log) {
            self.drive.durable.writes(self.clock.now(now_us).monotonic, index, term);
        }
    }

    /// Whether an entry is durable on the node's disk. Entries covered by a snapshot are committed, so any term
    /// matches.
    pub(super) fn has_durable_entry(&self, index: LogIndex, term: Term) -> bool {
        let Some(replica) = self.latest_replica() else { return false };
        let raft = replica.raft();
        index <= raft.base().index.min(raft.durable_index())
            || self.drive.durable.holds(index, term)
    }

    /// Whether an entry is durable, or was so before injected damage.
    pub(super) fn has_stored_entry(&self, index: LogIndex, term: Term) -> bool {
        self.has_durable_entry(index, term)
            || self.drive.formerly_durable.iter().any(|it| it.holds(index, term))
    }

    /// Whether the process reports no missing or lost entries and no repair in progress.
    pub(super) fn reports_no_damage(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| {
            let status = replica.status();
            status.missing == 0 && status.lost == 0 && !replica.raft().is_healing()
        })
    }

    /// The running replica, or else the last one.
    pub(super) fn latest_replica(&self) -> Option<&Replica<S>> {
        self.replica.as_ref().or(self.remains.as_ref())
    }

    /// Whether the process runs and is not paused.
    pub(super) fn is_running(&self) -> bool {
        self.replica.is_some() && !self.driver.is_paused
    }

    /// Queues an input for the next turn, or drops it if the process is down.
    pub(super) fn queue_input(&mut self, arrival: NodeInput) {
        if self.replica.is_some() {
            self.driver.arrivals.push(arrival);
        }
    }

    /// The time for the next turn; `None` if one is already scheduled or the process is not running.
    pub(super) fn schedule_turn(&mut self, now_us: u64, delay_us_max: u64) -> Option<u64> {
        if self.driver.has_turn || !self.is_running() {
            return None;
        }
        self.driver.has_turn = true;
        self.driver.turns += 1;
        let turn = [self.id.0, self.life, self.driver.turns];
        let delay_us = match delay_us_max {
            0 => 0,
            _ => Stream::decision(self.seed, "turn", turn).between(0, delay_us_max),
        };
        Some((now_us + delay_us).max(self.driver.next_turn_us_min()))
    }

    /// The time of the replica's next deadline, if it is earlier than the scheduled one.
    pub(super) fn schedule_deadline(&mut self, now_us: u64) -> Option<u64> {
        let deadline = self.replica.as_ref()?.next_deadline()?;
        let at_us = self.clock.simulated_time_of(deadline, now_us + 1);
        if self.driver.deadline_us.is_some_and(|scheduled_us| at_us >= scheduled_us) {
            return None;
        }
        self.driver.deadline_us = Some(at_us);
        Some(at_us)
    }

    /// One turn of the driver's loop: passes in all queued inputs, then [`Input::Turn`].
    ///
    /// # Panics
    /// If the replica's invariants do not hold.
    pub(super) fn run_turn(&mut self, now_us: u64, effects: &mut Vec<Output<S::Reply>>) {
        let now = self.clock.now(now_us);
        let mut arrivals = std::mem::take(&mut self.driver.arrivals);
        self.driver.idle_turns = if arrivals.is_empty() { self.driver.idle_turns + 1 } else { 0 };
        let held = self.defer_inputs(&mut arrivals);
        self.driver.busy_until_us = now_us + self.turn_slow_us;
        let Some(replica) = &mut self.replica else { return };
        let mut handle = |input| match &mut self.tracer {
            Some(tracer) => tracer.handle(replica, now, input, &mut self.outputs),
            None => replica.handle(now, input, &mut self.outputs),
        };
        let packet = |from, message: PeerMessage| Input::Packet { from, packet: message.into() };
        handle(Input::SteadyClock(self.clock.steady_time_at(now_us)));
        for arrival in arrivals.drain(..) {
            match arrival {
                NodeInput::ServerTime(server, datagram) => {
                    handle(Input::TimeResponse { server, datagram: datagram.into() })
                }
                NodeInput::Time(from, message) => handle(packet(from, PeerMessage::Time(message))),
                NodeInput::LogRepair(from, message) => handle(packet(from, message)),
                NodeInput::Digest(from, digest) => {
                    handle(packet(from, PeerMessage::Digest(digest)))
                }
                NodeInput::Peer(from, message) => handle(packet(from, PeerMessage::Raft(message))),
                NodeInput::BytesMoving(peer) => {
                    handle(Input::Link { peer, event: LinkEvent::Progress })
                }
                NodeInput::RoundTrip(peer, span) => {
                    handle(Input::Link { peer, event: LinkEvent::RoundTrip(span) })
                }
                NodeInput::Disk(done) => {
                    self.seen.is_store_checked = false;
                    let OracleState { stalls, flushes, flushed, .. } = &mut self.seen;
                    stalls.on_done(now.monotonic, &done);
                    *flushed =
                        flushes.on_done(&done).last().map(|it| it.header.hard_state).or(*flushed);
                    handle(Input::Disk(done));
                }
                NodeInput::Call(client, number, call) => {
                    let token = Token(self.next_token);
                    self.next_token += 1;
                    self.driver.tokens.insert(token, (client, number));
                    if let ClientRequest::Watch { query, .. } = &call {
                        self.seen.wake_ups.asked(token, query);
                    }
                    self.seen.stalls.was_asked_to_transfer |=
                        matches!(call, ClientRequest::Deed(OperatorAction::Transfer(_)));
                    handle(call.into_input(now, token));
                }
                NodeInput::Decision(request) => {
                    let token = Token(self.next_token);
                    self.next_token += 1;
                    handle(Input::Ask { token, ask: Ask::Time(request).into() });
                    self.driver.forgotten.insert(token);
                }
                NodeInput::Disconnected(client) => {
                    let tokens =
                        self.driver.tokens.iter().filter(|(_, (other, _))| *other == client);
                    let tokens: Vec<Token> = tokens.map(|(token, _)| *token).collect();
                    for token in tokens {
                        handle(Input::Cancel { token });
                        self.driver.tokens.remove(&token);
                        self.driver.forgotten.insert(token);
                        self.seen.wake_ups.forgotten(token);
                    }
                }
            }
        }
        handle(Input::Turn);
        self.outputs.drain(..).for_each(|output| self.driver.route(output, effects));
        self.checks += 1;
        // A failed replica stopped mid-step, so its invariants need not hold.
        if replica.failure().is_none() {
            if self.checks.is_multiple_of(TURNS_PER_FULL_CHECK) {
                replica.check_invariants();
            } else {
                replica.check_latest();
            }
        }
        arrivals.extend(held);
        self.driver.arrivals = arrivals;
    }

    /// Whether inputs are queued, or an injection point asks for a spurious turn.
    pub(super) fn wants_turn(&mut self) -> bool {
        !self.driver.arrivals.is_empty()
            || self.try_injection_point(BuggifyPoint::TurnForNothing).is_some()
    }

    /// Marks the request with this token as answered, and returns its client and request number. A request must be
    /// answered only once.
    ///
    /// # Errors
    /// [`Rule::ResolvedOnce`].
    pub(super) fn resolve_token(
        &mut self,
        now_us: u64,
        token: Token,
    ) -> Result<Option<(u64, u64)>, Violation> {
        if self.driver.forgotten.remove(&token) {
            return Ok(None);
        }
        match self.driver.tokens.remove(&token) {
            Some(request) => Ok(Some(request)),
            None => {
                let explanation =
                    format!("node {} resolved token {} twice or of itself", self.id, token.0);
                Err(Violation::new(Rule::ResolvedOnce, now_us, explanation))
            }
        }
    }

    /// The number of requests that the process has not answered.
    pub(super) fn unanswered_requests(&self) -> usize {
        self.driver.tokens.len()
    }

    /// Applies a fault that affects only this machine; false if it is not such a fault.
    pub(super) fn apply_fault(&mut self, now_us: u64, fault: &Fault) -> bool {
        match *fault {
            Fault::CrashAtWrite { operations, for_ms, .. } => {
                self.drive.faults.crash_after = Some((operations, for_ms));
            }
            Fault::Pause { .. } => {
                self.driver.is_paused = true;
                self.clock.pause(now_us);
            }
            Fault::TurnSlow { by_us, .. } => self.turn_slow_us = by_us,
            Fault::ClockJump { by_ms, .. } => self.clock.jump(now_us, by_ms.saturating_mul(1_000)),
            Fault::ClockFreeze { .. } => self.clock.freeze(now_us),
            Fault::ClockRepair { .. } => self.clock.repair(now_us),
            Fault::DiskSlow { by_us, .. } => self.drive.faults.slow_us = by_us,
            Fault::DiskError { .. } => self.drive.faults.fails_next_job = true,
            Fault::DiskFull { room_bytes, .. } => self.drive.disk.set_room(Some(room_bytes)),
            Fault::DiskFree { .. } => self.drive.disk.set_room(None),
            _ => return false,
        }
        true
    }

    /// Ends a pause. The next turn handles queued inputs and missed deadlines.
    pub(super) fn resume(&mut self, now_us: u64) {
        self.clock.resume(now_us);
        (self.driver.is_paused, self.driver.has_turn) = (false, false);
    }

    /// Changes the clock rate, and drops the deadline that was computed with the old rate.
    pub(super) fn set_clock_rate(&mut self, now_us: u64, ppm: i64) {
        self.clock.set_rate(now_us, ppm);
        self.driver.deadline_us = None;
    }

    /// Ends the machine's active and pending faults.
    pub(super) fn repair(&mut self, now_us: u64) {
        self.drive.clear_faults();
        self.turn_slow_us = 0;
        self.driver.busy_until_us = 0;
        self.points = InjectionPoints::default();
        self.clock.repair(now_us);
    }

    /// Whether the node refuses to run because of injected disk damage.
    pub(super) fn refuses_damaged_disk(&self) -> bool {
        self.replica.is_none() && matches!(self.standstill, DownReason::Refuses(_))
    }

    /// The node's state for the convergence check.
    pub(super) fn state(&self) -> NodeState {
        let Some(replica) = &self.replica else {
            return match &self.standstill {
                DownReason::Refuses(excuse) => NodeState::Excused(*excuse),
                why => NodeState::Down { reason: format!("{why:?}") },
            };
        };
        let status = replica.status();
        // Skip the state digest of a node with unapplied entries: it has not converged anyway.
        let is_complete = status.applied_index == status.last_index;
        NodeState::Up {
            term: status.term,
            leader: status.leader,
            last: status.last_index,
            commit: status.commit_index,
            applied: status.applied_index,
            digest: if is_complete { replica.machine().digest() } else { 0 },
        }
    }

    /// The node's role as shown in traces.
    pub(super) fn role_now(&self) -> Role {
        match (&self.replica, self.driver.is_paused, self.role.0) {
            (None, _, _) => Role::Down,
            (Some(_), true, _) => Role::Paused,
            (Some(_), false, RoleName::Follower) => Role::Follower,
            (Some(_), false, RoleName::PreCandidate) => Role::PreCandidate,
            (Some(_), false, RoleName::Candidate) => Role::Candidate,
            (Some(_), false, RoleName::Leader) => Role::Leader,
        }
    }
}
