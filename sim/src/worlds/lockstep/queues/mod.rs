//! The lockstep test (`SimulationTest`) of the engine: queues under every kind of fault, checked against every rule.
//!
//! Owns the clients, their history and the oracles, and connects them to the loop in `world`. Next: `actors` for the
//! clients, `peers` for packets, `faults` and `damage` for what breaks, `verify`, `beliefs` and `judge` for the rules.

mod actors;
mod admin;
mod applications;
mod beliefs;
mod client;
mod damage;
mod faults;
mod fence;
pub(super) mod judge;
mod late_restore;
mod offline_tools;
mod peers;
mod progress;
mod restored_applications;
mod session;
mod tracing;
mod users;
mod verify;
mod wires;

use super::Run;
use super::event::Event;
use super::node::{NodeInput, node_index};
use super::time_servers::TimeServers;
use super::world::{CHECK_EVERY_US, CheckResult, SimulationTest, World, kind};
use crate::checkers::coverage::Coverage;
use crate::checkers::oracle::beliefs::Beliefs;
use crate::checkers::oracle::guards::Guards;
use crate::checkers::oracle::leaders::Leaders;
use crate::checkers::oracle::progress::CatchUp;
use crate::checkers::oracle::progress::during_faults::ProgressDuringFaults;
use crate::checkers::oracle::quorums::Votes;
use crate::checkers::oracle::snapshots::Snapshots;
use crate::checkers::oracle::timeliness::TimelinessOracle;
use crate::checkers::oracle::true_time::TrueTime;
use crate::checkers::oracle::{Rule, levels, stalls};
use crate::checkers::outcome::RunStats;
use crate::history::History;
use crate::scenario::tape::{Address, Recorder, Stall, Tape};
use crate::scenario::{Fault, IsolationTrigger, Scenario};
use crate::support::fixed_hash::DeterministicHash;
use crate::support::streams::Stream;
use crate::trace::Trace;
use crate::workloads::contract::Workload;
use crate::worlds::damage_budget::CorruptionLedger;
use crate::worlds::injector::Runner;
use actors::OPERATOR_CLIENT_ID;
use admin::Admin;
use applications::{APPLICATIONS_ID, Applications};
use bytes::BytesMut;
use client::{Client, ClientOutput};
use engine::agreement::LEVEL_MAX;
use engine::api::{Response, Token};
use engine::ids::{LogIndex, NodeId};
use engine::raft::{Message, Raft};
use engine::record::Record;
use engine::replica;
use engine::storage::disk::{DiskOp, Job};
use engine::timekeeping::{PACKET_BYTES, TimeMessage};
use judge::ModelOracle;
use peers::Payload;
use queues::{Queues, Reply};
use std::collections::{BTreeMap, HashMap, VecDeque};
use tracing::LastTraced;
use users::AccessControlActors;
pub(super) use users::USERS_CLIENT_ID;
use wires::{ConnectionId, FrameInTransit, Wires};

/// A node counts as busy-looping after this many consecutive event-loop iterations without input or effect. Writing a
/// snapshot in small slices takes a few thousand.
const SPIN_TURNS_MAX: u32 = 10_000;

/// The highest latency of a disk job after the fault phase has ended, in microseconds.
const HEALED_DISK_LATENCY_US_MAX: u64 = 500;

/// The events specific to the test of the queues.
#[derive(Clone, Debug)]
enum QueueTestEvent {
    /// A message arrives.
    Packet { from: Address, to: Address, connection: ConnectionId, payload: Payload },
    /// A part of a long frame arrives at the receiver.
    Part(FrameInTransit),
    /// The sender of a long frame gets the acknowledgement for a part of it.
    PartHeard(FrameInTransit),
    /// A timekeeping message from another node arrives.
    Time { from: u64, to: u64, message: TimeMessage },
    /// An encoded message of a log repair arrives.
    LogRepair { from: u64, to: u64, frame: BytesMut },
    /// A time server's reply arrives.
    ServerTime { node: u64, life: u64, server: usize, packet: [u8; PACKET_BYTES] },
    /// An event-triggered fault partitions the leader off; if `blink` is set, its followers also lose power briefly.
    Ambush { leader: u64, blink: bool },
    /// The timer of a client, the operator or the users fires.
    Wake { actor: u64 },
}

/// The state of one test run of the queues: clients, operator, users, pending leader faults and oracles.
struct QueueTest {
    clients: Vec<Client>,
    /// These take the place of the clients and of the reference model, which cannot follow all their commands.
    applications: Option<Applications>,
    admin: Admin,
    users: AccessControlActors,
    /// The time of the next scheduled wake-up of each actor (client, operator or user), by client number.
    wakes: HashMap<u64, u64, DeterministicHash>,
    wishes: Vec<ClientOutput>,
    history: History,
    extra_sends: u64,
    time_servers: TimeServers,
    /// Pending event-triggered faults: the events that each make the simulator partition a leader off, and whether that
    /// leader's followers also lose power briefly.
    ambush: (VecDeque<IsolationTrigger>, bool),
    /// The last leader that an event-triggered fault (`ambush`) partitioned off.
    ambushed: Option<u64>,
    /// The most recent peer messages.
    sent_lately: VecDeque<(Address, Address, Payload)>,
    wires: Wires,
    /// A buffer in which frames are written to learn their size.
    frame: BytesMut,
    /// The number of disk damage faults that were found survivable, and so were not skipped.
    damaged: u64,
    corruption: CorruptionLedger,
    /// The extra latency of disk jobs from the replay tape; `None` if it is chosen randomly.
    stalls: Option<BTreeMap<[u64; 3], u64>>,
    recorder: Recorder,
    judge: ModelOracle,
    leaders: Leaders,
    votes: Votes,
    beliefs: Beliefs,
    guards: Option<Guards>,
    stall_settings: stalls::Settings,
    snapshots: Snapshots,
    true_time: TrueTime,
    timeliness: TimelinessOracle,
    coverage: Coverage,
    told: LastTraced,
    catch_up: CatchUp,
    progress: Option<ProgressDuringFaults>,
}

/// Runs a scenario to its end, and checks the whole run. Also returns the committed entries that are lost.
pub(super) fn run(
    scenario: &Scenario,
    workload: Option<Workload>,
    trace: Trace,
    recorder: &Recorder,
) -> (Run, Option<Vec<LogIndex>>) {
    let _lowered = scenario.apply_lowered_bounds();
    let applications = workload.map(|it| Applications::new(scenario, it, trace.is_read()));
    let clients = (0..scenario.workload.clients)
        .filter(|_| applications.is_none())
        .map(|id| Client::new(scenario, id, recorder));
    let stalls = |tape: &Tape| tape.stalls.iter().map(|stall| (stall.job, stall.by_us)).collect();
    let own = QueueTest {
        clients: clients.collect(),
        applications,
        admin: Admin::new(scenario, recorder),
        users: AccessControlActors::new(scenario),
        wakes: HashMap::default(),
        wishes: Vec::new(),
        history: History::default(),
        extra_sends: 0,
        time_servers: TimeServers::of_scenario(scenario),
        ambush: (VecDeque::new(), false),
        ambushed: None,
        sent_lately: VecDeque::new(),
        wires: Wires::new(),
        frame: BytesMut::new(),
        damaged: 0,
        corruption: CorruptionLedger::default(),
        stalls: scenario.tape.as_ref().map(stalls),
        recorder: recorder.clone(),
        judge: ModelOracle::new(&scenario.engine),
        leaders: Leaders::default(),
        votes: Votes::default(),
        beliefs: Beliefs::default(),
        guards: (scenario.guards && !scenario.disk.lying_sync).then(Guards::default),
        stall_settings: stalls::Settings::of(scenario),
        snapshots: Snapshots::default(),
        true_time: TrueTime::default(),
        timeliness: TimelinessOracle::new(scenario),
        coverage: Coverage::default(),
        told: LastTraced::default(),
        catch_up: CatchUp::default(),
        progress: ProgressDuringFaults::new(scenario),
    };
    let mut world = World::new(scenario, own, trace, recorder);
    let result =
        world.run().and_then(|()| world.verify_all()).and_then(|()| world.check_late_restore());
    let QueueTest { history, leaders, coverage, true_time, .. } = &world.own;
    let (calls, answered) =
        world.own.applications.as_ref().map_or((0, 0), |it| (it.calls, it.answered));
    let counts = RunStats {
        operations: calls + history.operations.len() as u64,
        answered: answered
            + history.operations.iter().filter(|one| one.reply().is_some()).count() as u64,
        leaders: leaders.count() as u64,
        changes: history.changes.len() as u64,
        installs: world.committed.installs(),
        damaged: world.own.damaged,
        excused: world.nodes.iter().filter(|node| node.refuses_damaged_disk()).count() as u64,
        scrutiny: world.scrutiny(),
        ..RunStats::default()
    };
    let mut coverage = coverage.clone().with_clocks(&true_time.clocks);
    coverage.add_outcomes(history);
    coverage.pairs.merge(&world.own.judge.model().queues.pairs);
    coverage.merge(world.own.timeliness.coverage());
    let outcome = world.outcome(result, counts, coverage);
    let lost = if outcome.verdict.is_ok() { Some(Vec::new()) } else { lost_entries(&world) };
    (Run { outcome, history: world.own.history, log: world.committed.log().clone() }, lost)
}

/// The committed entries that no node has, or that the leader lacks and will overwrite. `None` if only a node that is
/// down may have one.
fn lost_entries(world: &World<'_, QueueTest>) -> Option<Vec<LogIndex>> {
    let rafts = world.nodes.iter().filter_map(|node| Some(node.replica.as_ref()?.raft()));
    let leader = rafts.clone().filter(|it| it.is_leader()).max_by_key(|it| it.term());
    let is_any_down = world.nodes.iter().any(|node| node.replica.is_none());
    let mut lost = Vec::new();
    for (index, entry) in (1..).map(LogIndex).zip(world.committed.log().entries()) {
        let has = |it: &Raft| index <= it.base().index || it.term_at(index) == Some(entry.term);
        if leader.is_some_and(|it| entry.term < it.term() && !has(it)) {
            lost.push(index);
        } else if !rafts.clone().any(has) {
            if is_any_down {
                return None;
            }
            lost.push(index);
        }
    }
    Some(lost)
}

impl SimulationTest for QueueTest {
    type Machine = Queues;
    type Event = QueueTestEvent;

    const RUNNER: Runner = Runner::Lockstep;
    const TURNS_AT_DEADLINE: bool = true;

    fn start_node(world: &mut World<Self>, node: u64) -> CheckResult {
        let machine = &mut world.nodes[node_index(node)];
        let was_running = machine.replica.is_some();
        if let Some(error) = machine.start(world.now_us, world.scenario, Queues::new)? {
            world.trace_text(node, format_args!("refuses to start: {error}"));
            return Ok(());
        }
        if !was_running && let Some(replica) = &mut machine.replica {
            replica.set_time_servers(world.own.time_servers.intervals());
            if let Some(guards) = &mut world.own.guards {
                guards.on_started(world.now_us, replica.raft())?;
            }
            world.schedule_turn(node);
            world.report_round_trips(node);
        }
        Ok(())
    }

    fn start_clients(world: &mut World<Self>) {
        let actors = [OPERATOR_CLIENT_ID, USERS_CLIENT_ID, APPLICATIONS_ID]
            .into_iter()
            .chain(0..world.own.clients.len() as u64);
        actors.for_each(|actor| world.schedule_wake(actor));
    }

    fn handle(world: &mut World<Self>, event: QueueTestEvent) -> CheckResult {
        match event {
            QueueTestEvent::Packet { from, to, connection, payload } => {
                if world.connection(from, to) == Some(connection) {
                    world.on_packet(from, to, payload)?;
                }
            }
            QueueTestEvent::Part(crossing) => world.on_frame_progress(crossing),
            QueueTestEvent::PartHeard(crossing) => world.on_frame_progress_acked(crossing),
            QueueTestEvent::Time { from, to, message } => {
                world.add_to_trace_hash(kind::TIME_MESSAGE, from << 8 | to, [0, 0]);
                if world.handshake(NodeId(from), to) {
                    world.queue_input(to, NodeInput::Time(NodeId(from), message));
                }
            }
            QueueTestEvent::LogRepair { from, to, frame } => world.on_log_repair(from, to, frame),
            QueueTestEvent::ServerTime { node, life, server, packet } => {
                world.add_to_trace_hash(kind::TIME_MESSAGE, node, [server as u64, 1]);
                if world.node(node).life == life {
                    world.queue_input(node, NodeInput::ServerTime(server, packet));
                }
            }
            QueueTestEvent::Ambush { leader, blink } => world.on_leader_isolation(leader, blink)?,
            QueueTestEvent::Wake { actor } => world.on_wake(actor)?,
        }
        Ok(())
    }

    fn on_event(world: &mut World<Self>, node: u64, event: &replica::Event) -> CheckResult {
        world.on_event(node, event)
    }

    fn send_message(world: &mut World<Self>, from: u64, to: u64, message: Message) -> CheckResult {
        world.send_message(from, to, message)
    }

    fn respond(
        world: &mut World<Self>,
        node: u64,
        token: Token,
        it: Response<Reply>,
    ) -> CheckResult {
        world.respond(node, token, it)
    }

    fn check_node(world: &mut World<Self>, node: u64) -> CheckResult {
        world.check_node(node)?;
        world.check_progress()
    }

    fn on_fault(world: &mut World<Self>, fault: Fault) -> CheckResult {
        world.on_engine_fault(fault)
    }

    fn on_fault_phase_end(world: &mut World<Self>) {
        world.own.clients.iter_mut().for_each(Client::stop_generating);
        (0..world.own.clients.len() as u64).for_each(|client| world.wake_after(1, client));
        world.own.time_servers.set_clock_error(0);
        world.own.admin.stop();
        world.own.users.stop();
        if world.own.applications.is_none() {
            world.send_probe();
        }
        world.events.push(world.now_us + CHECK_EVERY_US, Event::Check);
    }

    fn has_converged(world: &mut World<Self>) -> CheckResult<bool> {
        world.upgrade_old_builds()?;
        world.discard_torn_writes()?;
        let remaining_us = world.scenario.end_us().saturating_sub(world.now_us);
        world.physics.let_timers_settle(remaining_us, world.committed.log());
        world.check_convergence()
    }

    fn end_turn(world: &mut World<Self>, node: u64) -> CheckResult {
        engine::probes::Probe("a node with a long log takes very many turns without input")
            .hit_if(world.node(node).driver.idle_turns > SPIN_TURNS_MAX);
        // At its lowest work budget, log truncation takes a turn for each entry.
        let turns_max = u64::from(SPIN_TURNS_MAX) + world.committed.log().last_index().0;
        if u64::from(world.node(node).driver.idle_turns) > turns_max {
            let explanation = format!("node {node} turns without end and does nothing");
            return world.fail(Rule::Progress, explanation);
        }
        world.send_time_messages(node);
        world.send_log_repairs(node);
        world.own.coverage.add_new_hits();
        Ok(())
    }

    /// Checks that an older build writes no record that needs a higher feature level than it supports.
    fn check_job(world: &World<Self>, node: u64, job: &Job) -> CheckResult {
        let machine = &world.nodes[node_index(node)];
        let spoken = machine.level;
        if spoken == LEVEL_MAX {
            return Ok(());
        }
        let parts = job.ops.iter().filter_map(|op| match op {
            DiskOp::Write { parts, .. } => Some(parts),
            _ => None,
        });
        let records = parts.flatten().filter_map(|part| {
            Record::peek_entry(part)?;
            Record::take(world.record_seed, &mut part.clone()).ok()
        });
        for record in records {
            levels::check_stored(world.now_us, (machine.id, spoken), &record)?;
        }
        Ok(())
    }

    fn job_latency_us(
        world: &World<Self>,
        job: [u64; 3],
        usual_us: u64,
        stream: &mut Stream,
    ) -> u64 {
        let disk = &world.scenario.disk;
        if world.is_healed {
            return usual_us.min(HEALED_DISK_LATENCY_US_MAX);
        }
        let by_us = match &world.own.stalls {
            Some(stalls) => stalls.get(&job).copied().unwrap_or(0),
            None if stream.chance(disk.stall_ppm) => stream.between(0, disk.stall_us_max),
            None => 0,
        };
        if by_us > 0 {
            world.own.recorder.note(|tape| tape.stalls.push(Stall { job, by_us }));
        }
        usual_us + by_us
    }

    fn before_job(world: &mut World<Self>, node: u64) {
        world.decide_misdirected_write(node);
    }

    /// Whether a requested power failure is carried out. On a disk that ignores syncs it would lose acknowledged data,
    /// so there it is allowed only if other nodes have that data.
    fn loses_power(world: &mut World<Self>, node: u64) -> bool {
        world.node(node).drive.power.count_failure_attempt();
        !world.node(node).drive.is_lying || world.try_allow_data_loss(node)
    }

    fn before_restart(world: &mut World<Self>, node: u64) {
        world.stop_if_damaged(node);
    }

    fn after_event(world: &mut World<Self>) {
        world.trace_changes();
    }
}
