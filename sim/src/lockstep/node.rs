//! A simulated machine: a replica on a faulty disk, its clocks, and the inputs for its next turn.
//!
//! Owns one node through all the lives of its process. Performs disk jobs, mints tokens and runs the replica's loop as
//! the real driver does. Knows nothing of the network, and gets the time from its caller. Next: `world` decides when
//! all of this happens.

use super::client::Call;
use super::clock::Clock;
use super::damage::Aim;
use super::power::{self, Power};
use super::time_servers::TimeServers;
use crate::admin::Deed;
use crate::damage::{Decay, Harm};
use crate::disk::{Fate, SimDisk};
use crate::oracle::committed::Indices;
use crate::oracle::durable::Durable;
use crate::oracle::excuses::{self, Excuse};
use crate::oracle::log_time::Pace;
use crate::oracle::progress::NodeState;
use crate::oracle::wake_ups::WakeUps;
use crate::oracle::{Rule, Violation};
use crate::scenario::{CLUSTER, Fault, GROUP, Point, Points, Scenario};
use crate::streams::Stream;
use crate::trace::Role;
use engine::access::{Denied, Who};
use engine::api::{Ask, AskError, Rejection, Request, Response, Token};
use engine::engine::RoleName;
use engine::ids::{LogIndex, NodeId, Term};
use engine::limits::Limits;
use engine::queue::Queues;
use engine::raft::{Membership, Message};
use engine::replica::{Effect, Input, Replica};
use engine::state_machine::StateMachine;
use engine::storage::disk::{Disk, DiskOp, Job, JobDone, JobId, Lane};
use engine::storage::{Identity, Store};
use engine::time::Micros;
use engine::timekeeping::{PACKET_BYTES, TimeMessage};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// All invariants are checked after one turn in this many; other turns skip the sums over all files.
const TURNS_PER_FULL_CHECK: u64 = 64;

/// The operator's client number, which no ordinary client has.
pub(super) const ADMIN: u64 = u64::MAX;

fn refused<R>(token: Token, rejection: Rejection) -> Effect<R> {
    Effect::Respond { token, response: Response::Rejected(rejection) }
}

/// A node's address. Never resolved: packets are routed by node number.
#[must_use]
pub(super) fn address(node: u64) -> String {
    format!("node{node}:7000")
}

/// An input for a node's next turn.
#[derive(Clone, Debug)]
pub(super) enum Arrival {
    /// From another node.
    Peer(NodeId, Message),
    /// From another node, about the time.
    Time(NodeId, TimeMessage),
    /// From a time server, by its number.
    ServerTime(usize, [u8; PACKET_BYTES]),
    /// A request, with the client's number and the request's number.
    Call(u64, u64, Call),
    /// A client has closed its connection.
    Disconnected(u64),
    /// A disk job is done.
    Disk(JobDone),
}

/// Why a node does not run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Standstill {
    /// It was crashed or killed by a fault.
    Crashed,
    /// Its disk failed, and it stopped by itself.
    DiskFailed(String),
    /// It refuses to run because of injected disk damage.
    Refuses(Excuse),
}

/// A machine, and what its process replicates.
#[derive(Debug)]
pub(super) struct Node<S: StateMachine = Queues> {
    pub(super) id: NodeId,
    /// Counts the lives of its process.
    pub(super) life: u64,
    pub(super) clock: Clock,
    /// Its process, if it runs.
    pub(super) replica: Option<Replica<S>>,
    /// The last replica while the process is down, which still shows what was durable.
    pub(super) remains: Option<Replica<S>>,
    /// Its membership before and after its latest turn.
    pub(super) memberships: [Arc<Membership>; 2],
    /// Why it does not run, if it doesn't.
    pub(super) standstill: Standstill,
    /// Whether the process is stopped (SIGSTOP).
    pub(super) is_paused: bool,
    /// Whether a turn is scheduled.
    pub(super) has_turn: bool,
    /// Turns that were scheduled in this life.
    pub(super) turns: u64,
    /// When the replica's deadline is scheduled.
    pub(super) deadline_us: Option<u64>,
    /// The role and term that it last reported.
    pub(super) role: (RoleName, Term),
    /// Its indices in this life.
    pub(super) indices: Indices,
    /// Checks the stamps of the entries that it appends.
    pub(super) pace: Pace,
    /// Checks the watches of this life.
    pub(super) wake_ups: WakeUps,
    /// Disk jobs take this much longer.
    pub(super) disk_slow_us: u64,
    /// Each turn takes this much longer.
    pub(super) turn_slow_us: u64,
    /// Its loop is busy with the last turn until then.
    pub(super) busy_until_us: u64,
    /// A pending power failure: after how many operations of the next write job, and for how many milliseconds.
    pub(super) crash_after: Option<(u64, u64)>,
    /// Injection points, which make rare branches frequent.
    pub(super) points: Points,
    /// How often an enabled injection point was reached.
    pub(super) points_met: u64,
    /// Whether the next write job fails.
    pub(super) fails_next_job: bool,
    /// Whether it has reported its own removal in this life.
    pub(super) is_removed: bool,
    /// Consecutive turns that came without any input and changed nothing.
    pub(super) idle_turns: u32,
    /// How many more writes are tried for one that may be misdirected.
    pub(super) misdirects: u32,
    /// Whether its next write lands elsewhere.
    pub(super) misdirects_next_job: bool,
    /// Chooses where its disk is damaged.
    pub(super) aim: Aim,
    /// What its disk holds after a power failure.
    pub(super) power: Power,
    /// Whether a fault makes its syncs do nothing.
    pub(super) is_lying: bool,
    /// Whether its disk was ever damaged.
    pub(super) is_struck: bool,
    /// Whether it was restarted after convergence to find hidden damage.
    pub(super) is_rechecked: bool,
    disk: SimDisk,
    /// The entries that are durable on its disk.
    durable: Durable,
    /// The scenario's seed.
    pub(super) seed: u64,
    /// The current random stream; each start and each stop begins a new one.
    stream: Stream,
    arrivals: Vec<Arrival>,
    /// Its disk jobs that are under way, in order.
    jobs: Vec<Job>,
    /// When the write lane is free.
    write_lane_free_us: u64,
    tokens: BTreeMap<Token, (u64, u64)>,
    forgotten: BTreeSet<Token>,
    next_token: u64,
    has_broken_disk: bool,
    /// How often its invariants were checked, in all lives.
    checks: u64,
}

impl<S: StateMachine> Node<S> {
    /// A machine with a freshly made data directory; its process does not run yet.
    ///
    /// # Panics
    /// If an empty disk cannot be formatted.
    #[must_use]
    pub(super) fn new(scenario: &Scenario, id: NodeId) -> Self {
        let mut stream = Stream::of(scenario.seed, "node", id.0);
        let mut disk = SimDisk::new();
        let identity = Identity {
            address: address(id.0),
            ..Identity::founder(CLUSTER, GROUP, id, scenario.founders(id, address))
        };
        Store::format(&mut disk, &identity).expect("an empty disk without faults");
        disk.set_sync_lying(scenario.disk.lying_sync);
        let skew_us = i64::try_from(stream.skewed(0, 100_000)).expect("0.1 s fits");
        let skew_us = if stream.one_in(2) { skew_us } else { -skew_us };
        let has_leap = TimeServers::of(scenario.seed).has_leap;
        Self {
            id,
            life: 0,
            clock: Clock::new(stream.between(0, 1 << 40), skew_us)
                .of_machine(scenario.seed, id.0)
                .with_leap_second(has_leap, scenario.seed, id.0),
            replica: None,
            remains: None,
            memberships: Default::default(),
            standstill: Standstill::Crashed,
            is_paused: false,
            has_turn: false,
            turns: 0,
            deadline_us: None,
            role: (RoleName::Follower, Term::ZERO),
            indices: Indices::default(),
            pace: Pace::default(),
            wake_ups: WakeUps::default(),
            disk_slow_us: 0,
            turn_slow_us: 0,
            busy_until_us: 0,
            crash_after: None,
            points: scenario.turns.points.clone(),
            points_met: 0,
            fails_next_job: false,
            is_removed: false,
            idle_turns: 0,
            misdirects: 0,
            misdirects_next_job: false,
            aim: Aim::default(),
            power: Power::default(),
            is_lying: false,
            is_struck: false,
            is_rechecked: false,
            disk,
            durable: Durable::default(),
            seed: scenario.seed,
            stream,
            arrivals: Vec::new(),
            jobs: Vec::new(),
            write_lane_free_us: 0,
            tokens: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            next_token: 1,
            has_broken_disk: scenario.disk.lying_sync,
            checks: 0,
        }
    }

    /// Starts the process, if it does not run, with an empty state machine.
    ///
    /// # Errors
    /// [`Rule::Recovery`]: it refuses its own data directory, though no fault excuses that.
    pub(super) fn start(
        &mut self,
        now_us: u64,
        scenario: &Scenario,
        machine: impl FnOnce(&Limits) -> S,
    ) -> Result<(), Violation> {
        if self.replica.is_some() {
            return Ok(());
        }
        self.life += 1;
        self.turns = 0;
        self.stream = Stream::decision(self.seed, "life", [self.id.0, self.life]);
        self.clock.restart(now_us, self.stream.between(0, 1 << 40));
        let config = scenario.engine_config(self.id, address, self.stream.next_u64());
        let machine = machine(&config.limits);
        match Replica::open(config, machine, self.clock.now(now_us), &mut self.disk) {
            Ok(mut replica) => {
                replica.note_level(self.id, scenario.level(self.id, self.life));
                self.role = (RoleName::Follower, replica.raft().term());
                let membership = Arc::new(replica.raft().membership().clone());
                self.memberships = [membership.clone(), membership];
                let raft = replica.raft();
                let entries = (raft.base().index.0 + 1..=raft.last_index().0).map(LogIndex);
                let terms = entries.filter_map(|index| Some((index, raft.term_at(index)?)));
                self.durable.recovered(terms);
                self.replica = Some(replica);
                self.remains = None;
                Ok(())
            }
            Err(error) => {
                let excuse = excuses::check(now_us, self.id, &error, &self.disk)?;
                self.standstill = Standstill::Refuses(excuse);
                Ok(())
            }
        }
    }

    /// Ends the process. If the power fails too, unsynced writes may be lost, kept or torn.
    pub(super) fn stop(&mut self, why: Standstill, is_power_lost: bool, is_torn: bool) {
        if let Some(replica) = self.replica.take() {
            if replica.failure().is_none() {
                replica.check_invariants();
            }
            self.remains = Some(replica);
            self.standstill = why;
        }
        self.stream = Stream::decision(self.seed, "end of life", [self.id.0, self.life]);
        let jobs = std::mem::take(&mut self.jobs).into_iter();
        let writes: Vec<Job> = jobs.filter(|job| job.lane == Lane::Write).collect();
        if is_power_lost {
            self.power.fail(&mut self.disk, &writes, is_torn, &mut self.stream);
        } else {
            power::end_jobs(&mut self.disk, &writes, &mut self.stream);
        }
        self.is_paused = false;
        self.has_turn = false;
        self.deadline_us = None;
        self.indices = Indices::default();
        self.role.0 = RoleName::Follower;
        self.fails_next_job = false;
        self.misdirects_next_job = false;
        self.is_removed = false;
        self.idle_turns = 0;
        self.arrivals.clear();
        self.write_lane_free_us = 0;
        self.busy_until_us = 0;
        self.crash_after = None;
        self.wake_ups = WakeUps::default();
        self.tokens.clear();
        self.forgotten.clear();
    }

    /// Notes a record being written. Copies of entries up to the log's base are not part of the log.
    pub(super) fn writes(&mut self, now_us: u64, index: LogIndex, term: Term) {
        let is_in_log = |replica: &Replica<S>| replica.raft().base().index < index;
        if self.replica.as_ref().is_some_and(is_in_log) {
            self.durable.writes(self.clock.now(now_us).monotonic, index, term);
        }
    }

    /// How long the oldest unsynced record has waited, by the process's clock.
    #[must_use]
    pub(super) fn disk_waits(&self, now_us: u64) -> Micros {
        self.durable.waits(self.clock.now(now_us).monotonic)
    }

    /// Whether an entry is durable on its disk. Entries covered by a snapshot are committed, so any term matches.
    #[must_use]
    pub(super) fn holds(&self, index: LogIndex, term: Term) -> bool {
        let Some(replica) = self.replica.as_ref().or(self.remains.as_ref()) else { return false };
        let raft = replica.raft();
        index <= raft.base().index.min(raft.durable_index()) || self.durable.holds(index, term)
    }

    /// Whether the process reports no missing or lost entries and no repair in progress.
    #[must_use]
    pub(super) fn finds_itself_whole(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| {
            let status = replica.status();
            status.missing == 0 && status.lost == 0 && !replica.raft().is_healing()
        })
    }

    /// Whether the process runs and is not paused.
    #[must_use]
    pub(super) fn is_running(&self) -> bool {
        self.replica.is_some() && !self.is_paused
    }

    /// Queues an input for the next turn, or drops it if the process is down.
    pub(super) fn arrive(&mut self, arrival: Arrival) {
        if self.replica.is_some() {
            self.arrivals.push(arrival);
        }
    }

    /// The time for the next turn; `None` if one is already scheduled or the process is not running.
    pub(super) fn schedule_turn(&mut self, now_us: u64, delay_us_max: u64) -> Option<u64> {
        if self.has_turn || !self.is_running() {
            return None;
        }
        self.has_turn = true;
        self.turns += 1;
        let turn = [self.id.0, self.life, self.turns];
        let delay_us = match delay_us_max {
            0 => 0,
            _ => Stream::decision(self.seed, "turn", turn).between(0, delay_us_max),
        };
        Some((now_us + delay_us).max(self.busy_until_us))
    }

    /// The time of the replica's next deadline, if it is earlier than the scheduled one.
    pub(super) fn schedule_deadline(&mut self, now_us: u64) -> Option<u64> {
        let deadline = self.replica.as_ref()?.next_deadline()?;
        let at_us = self.clock.when(deadline, now_us + 1);
        if self.deadline_us.is_some_and(|scheduled_us| at_us >= scheduled_us) {
            return None;
        }
        self.deadline_us = Some(at_us);
        Some(at_us)
    }

    /// One turn of the driver's loop: passes in all queued inputs, then [`Input::Turn`].
    ///
    /// # Panics
    /// If the replica's invariants do not hold.
    pub(super) fn turn(&mut self, now_us: u64, effects: &mut Vec<Effect<S::Reply>>) {
        let now = self.clock.now(now_us);
        let mut arrivals = std::mem::take(&mut self.arrivals);
        self.idle_turns = if arrivals.is_empty() { self.idle_turns + 1 } else { 0 };
        let held = self.hold_back(&mut arrivals);
        self.busy_until_us = now_us + self.turn_slow_us;
        let Some(replica) = &mut self.replica else { return };
        replica.note_steady(now, self.clock.steady(now_us));
        for arrival in arrivals.drain(..) {
            let input = match arrival {
                Arrival::ServerTime(server, packet) => {
                    replica.on_time_server(now, server, &packet);
                    continue;
                }
                Arrival::Time(from, message) => {
                    replica.on_time_message(now, from, &message);
                    continue;
                }
                Arrival::Peer(from, message) => Input::Peer { from, message },
                Arrival::Disk(done) => Input::Disk(done),
                Arrival::Call(client, number, call) => {
                    let token = Token(self.next_token);
                    self.next_token += 1;
                    self.tokens.insert(token, (client, number));
                    let request = match call {
                        Call::Propose(block) => Request::Propose(block),
                        Call::Query(query) => Request::Query(query),
                        Call::QueryHere(query) => Request::QueryHere(query),
                        Call::QueryStale(query) => Request::QueryStale(query),
                        Call::Deed(Deed::Change(change)) => Request::Change(change),
                        Call::Deed(Deed::Transfer(to)) => Request::Transfer { to },
                        Call::OfUser(id, block) => {
                            let asked = (token, Request::Propose(block));
                            replica.request_of(now, Who::User(id), asked, effects);
                            continue;
                        }
                        Call::Access(change) => {
                            let taken = replica.ask(now, token, &Ask::Access(change));
                            effects.extend(taken.err().map(|error| match error {
                                AskError::Rejected(rejection) => refused(token, rejection),
                                other => refused(token, Denied::new(other.to_string()).into()),
                            }));
                            continue;
                        }
                        Call::Watch { query, timeout_us } => {
                            self.wake_ups.asked(token, &query);
                            let until = now.monotonic + Micros(timeout_us);
                            Request::Watch { query, until }
                        }
                    };
                    Input::Client { token, request }
                }
                Arrival::Disconnected(client) => {
                    let tokens = self.tokens.iter().filter(|(_, (other, _))| *other == client);
                    let tokens: Vec<Token> = tokens.map(|(token, _)| *token).collect();
                    for token in tokens {
                        replica.step(now, Input::Forget { token }, effects);
                        self.tokens.remove(&token);
                        self.forgotten.insert(token);
                        self.wake_ups.forgotten(token);
                    }
                    continue;
                }
            };
            replica.step(now, input, effects);
        }
        replica.step(now, Input::Turn, effects);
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
        self.arrivals = arrivals;
    }

    /// Whether inputs are queued, or an injection point asks for a spurious turn.
    pub(super) fn wants_turn(&mut self) -> bool {
        !self.arrivals.is_empty() || self.point(Point::TurnForNothing).is_some()
    }

    /// The client and request number of a token, which must be resolved only once.
    ///
    /// # Errors
    /// [`Rule::ResolvedOnce`].
    pub(super) fn resolve(
        &mut self,
        now_us: u64,
        token: Token,
    ) -> Result<Option<(u64, u64)>, Violation> {
        if self.forgotten.remove(&token) {
            return Ok(None);
        }
        match self.tokens.remove(&token) {
            Some(request) => Ok(Some(request)),
            None => {
                let explanation =
                    format!("node {} resolved token {} twice or of itself", self.id, token.0);
                Err(Violation::new(Rule::ResolvedOnce, now_us, explanation))
            }
        }
    }

    /// Requests that the process has not answered.
    #[must_use]
    pub(super) fn unresolved(&self) -> usize {
        self.tokens.len()
    }

    /// Queues a disk job and returns its completion time. Jobs of the write lane complete in order.
    pub(super) fn submit(&mut self, now_us: u64, latency_us: u64, job: Job) -> u64 {
        let latency_us = latency_us + self.disk_slow_us + self.others_jobs_us(job.lane);
        let done_us = match job.lane {
            Lane::Write => {
                self.write_lane_free_us = self.write_lane_free_us.max(now_us) + latency_us;
                self.write_lane_free_us
            }
            Lane::Read => now_us + latency_us,
        };
        self.jobs.push(job);
        done_us
    }

    fn place_of(&self, id: JobId) -> Option<usize> {
        self.jobs.iter().position(|job| job.id == id)
    }

    /// Performs a whole job at its completion time. The process cannot observe when a write happens, so an earlier
    /// crash is equivalent to a crash before or during the job.
    pub(super) fn perform(&mut self, id: JobId) -> Option<JobDone> {
        let job = self.jobs.remove(self.place_of(id)?);
        let has_write = job.ops.iter().any(|op| matches!(op, DiskOp::Write { .. }));
        if job.lane == Lane::Write && has_write && std::mem::take(&mut self.fails_next_job) {
            self.has_broken_disk = true;
            self.disk.fail_after(self.stream.below(job.ops.len()) as u64, false);
        }
        if job.lane == Lane::Write && std::mem::take(&mut self.misdirects_next_job) {
            return Some(self.perform_misdirected(&job));
        }
        let done = job.perform(&mut self.disk);
        if job.lane == Lane::Write && done.result.is_ok() {
            self.durable.synced();
        }
        Some(done)
    }

    /// If the power is to fail during this job, performs its first operations and returns the outage in milliseconds.
    pub(super) fn break_off(&mut self, id: JobId) -> Option<u64> {
        let (count, for_ms) = self.crash_after?;
        let place = self.place_of(id).filter(|place| self.jobs[*place].lane == Lane::Write)?;
        power::perform_first(&mut self.disk, &self.jobs.remove(place), count);
        Some(for_ms)
    }

    /// The job's last write lands elsewhere.
    fn perform_misdirected(&mut self, job: &Job) -> JobDone {
        let last = job.ops.iter().rposition(|op| matches!(op, DiskOp::Write { .. }));
        for (at, op) in job.ops.iter().enumerate() {
            let is_misdirected = Some(at) == last && self.misdirect(op);
            if !is_misdirected && let Err(error) = self.disk.perform(op) {
                return job.failed_at(at, error);
            }
        }
        JobDone { id: job.id, result: Ok(Vec::new()), rest: Vec::new() }
    }

    /// Tries to misdirect a write, and returns whether it did.
    fn misdirect(&mut self, op: &DiskOp) -> bool {
        let damage = self.aim.take(&mut self.disk, Harm::Misdirect, &mut self.stream);
        let struck = damage.filter(|it| it.spot.misdirect(&mut self.disk, op).is_some());
        struck.map(|damage| self.aim.note(damage)).is_some()
    }

    /// Applies a fault that affects only this machine; false if it is not such a fault.
    pub(super) fn apply_fault(&mut self, now_us: u64, fault: &Fault) -> bool {
        match *fault {
            Fault::CrashAtWrite { operations, for_ms, .. } => {
                self.crash_after = Some((operations, for_ms));
            }
            Fault::Pause { .. } => {
                self.is_paused = true;
                self.clock.pause(now_us);
            }
            Fault::TurnSlow { by_us, .. } => self.turn_slow_us = by_us,
            Fault::ClockJump { by_ms, .. } => self.clock.jump(now_us, by_ms.saturating_mul(1_000)),
            Fault::ClockFreeze { .. } => self.clock.freeze(now_us),
            Fault::ClockRepair { .. } => self.clock.repair(now_us),
            Fault::DiskSlow { by_us, .. } => self.disk_slow_us = by_us,
            Fault::DiskError { .. } => self.fails_next_job = true,
            Fault::DiskFull { room_bytes, .. } => self.set_room(Some(room_bytes)),
            Fault::DiskFree { .. } => self.set_room(None),
            _ => return false,
        }
        true
    }

    /// Ends a pause. The next turn handles queued inputs and missed deadlines.
    pub(super) fn resume(&mut self, now_us: u64) {
        self.clock.resume(now_us);
        (self.is_paused, self.has_turn) = (false, false);
    }

    /// Changes the clock rate, and drops the deadline that was computed with the old rate.
    pub(super) fn set_clock_rate(&mut self, now_us: u64, ppm: i64) {
        self.clock.set_rate(now_us, ppm);
        self.deadline_us = None;
    }

    /// Ends the machine's active and pending faults.
    pub(super) fn repair(&mut self, now_us: u64) {
        self.set_room(None);
        self.disk.mend();
        self.fails_next_job = false;
        self.disk_slow_us = 0;
        self.turn_slow_us = 0;
        self.busy_until_us = 0;
        self.crash_after = None;
        self.points = Points::default();
        self.misdirects = 0;
        self.misdirects_next_job = false;
        if self.is_lying {
            self.set_lying(false);
        }
        self.clock.repair(now_us);
    }

    /// Sets the disk's free space; `None` for unlimited.
    pub(super) fn set_room(&mut self, room_bytes: Option<u64>) {
        self.disk.set_room(room_bytes);
    }

    /// Whether a fault has ever made its disk fail.
    #[must_use]
    pub(super) fn has_broken_disk(&self) -> bool {
        self.has_broken_disk || self.is_struck
    }

    /// Whether it refuses to run because of injected disk damage.
    #[must_use]
    pub(super) fn is_excused(&self) -> bool {
        self.replica.is_none() && matches!(self.standstill, Standstill::Refuses(_))
    }

    /// Its disk, including unsynced writes.
    #[must_use]
    pub(super) fn disk(&self) -> &SimDisk {
        &self.disk
    }

    /// Damages durable bytes and describes where; `None` if there is no suitable file.
    pub(super) fn decay(&mut self, how: Decay) -> Option<String> {
        let damage = self.aim.take(&mut self.disk, Harm::Decay(how), &mut self.stream)?;
        let what = damage.spot.decay(&mut self.disk, how)?;
        self.aim.note(damage);
        Some(what)
    }

    /// Its disk as it will be if its bytes decay now.
    #[must_use]
    pub(super) fn decayed(&self, how: Decay) -> SimDisk {
        let mut disk = self.disk.clone();
        let damage = self.aim.take(&mut disk, Harm::Decay(how), &mut self.stream.clone());
        let _ = damage.and_then(|damage| damage.spot.decay(&mut disk, how));
        disk
    }

    /// Replaces its disk with an empty one.
    pub(super) fn vanish(&mut self) {
        self.disk.vanish();
        self.disk.set_sync_lying(self.is_lying);
    }

    /// Whether syncs do nothing from now on. When they are honest again, everything is durable.
    pub(super) fn set_lying(&mut self, is_lying: bool) {
        self.is_lying = is_lying;
        if !is_lying {
            self.disk.crash_with(|_, _| Fate::Kept);
        }
        self.disk.set_sync_lying(is_lying);
    }

    /// Whether a job of the write lane is under way.
    #[must_use]
    pub(super) fn is_about_to_write(&self) -> bool {
        self.jobs.iter().any(|job| job.lane == Lane::Write)
    }

    /// Its state for the convergence check.
    #[must_use]
    pub(super) fn state(&self) -> NodeState {
        let Some(replica) = &self.replica else {
            return match &self.standstill {
                Standstill::Refuses(excuse) => NodeState::Excused(*excuse),
                why => NodeState::Down { reason: format!("{why:?}") },
            };
        };
        let status = replica.status();
        // A lagging node differs from the others anyway, so it needs no digest.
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

    /// Its role as shown in traces.
    #[must_use]
    pub(super) fn role_now(&self) -> Role {
        match (&self.replica, self.is_paused, self.role.0) {
            (None, _, _) => Role::Down,
            (Some(_), true, _) => Role::Paused,
            (Some(_), false, RoleName::Follower) => Role::Follower,
            (Some(_), false, RoleName::PreCandidate) => Role::PreCandidate,
            (Some(_), false, RoleName::Candidate) => Role::Candidate,
            (Some(_), false, RoleName::Leader) => Role::Leader,
        }
    }
}
