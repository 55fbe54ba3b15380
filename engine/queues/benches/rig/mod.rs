//! Real replicas on disks in memory, with a record of every turn of their event loops. The benchmark `turns` reads the
//! recorded times, and the test `short_turns` the units of work.

pub(crate) mod scenarios;

use engine::agreement::LEVEL_MAX;
use engine::api::{Request, Response};
use engine::host::{Cluster, Host, Packet, Session};
use engine::ids::NodeId;
use engine::limits::Limits;
use engine::limits::work::WorkAmount;
use engine::replica::Replica;
use engine::replica::driver::Input;
use engine::session::block::BlockBuilder;
use engine::time::Micros;
use queues::{Queues, Reply};
use std::time::Duration;

/// A named part of a scenario, with the duration and work of each event loop turn in it.
pub(crate) struct Phase {
    pub(crate) name: String,
    pub(crate) turns: Vec<(Duration, WorkAmount)>,
}

/// Records the turns of all scenarios that run with this recorder.
pub(crate) struct Recorder {
    clock: fn() -> Duration,
    pub(crate) phases: Vec<Phase>,
}

impl Recorder {
    pub(crate) fn new(clock: fn() -> Duration) -> Self {
        Self { clock, phases: Vec::new() }
    }
}

struct ScenarioCluster<'a> {
    cluster: Cluster<Queues>,
    leader: NodeId,
    session: Session,
    recorder: &'a mut Recorder,
    is_recording: bool,
}

impl<'a> ScenarioCluster<'a> {
    /// A cluster at the newest feature level, with an open session.
    fn new(recorder: &'a mut Recorder, members: u64, limits: &Limits) -> Self {
        let mut cluster = Cluster::in_memory(members, limits, || Queues::new(limits));
        for host in cluster.hosts.values_mut() {
            host.checks_invariants = false;
            (1..=members).for_each(|node| host.replica.note_level(NodeId(node), LEVEL_MAX));
        }
        let is_agreed = |replica: &Replica<Queues>| replica.agreement().level == LEVEL_MAX;
        cluster.run_until("the newest level", |cluster| cluster.replicas().all(is_agreed));
        let session = Session::from_response(&cluster.ask_leader(&Session::open_request()));
        Self { leader: cluster.elect(), cluster, session, recorder, is_recording: false }
    }

    /// Starts a named phase, in which the following event loop turns are recorded.
    fn begin_phase(&mut self, name: String) {
        self.recorder.phases.push(Phase { name, turns: Vec::new() });
        self.is_recording = true;
    }

    fn replica(&self) -> &Replica<Queues> {
        &self.cluster.hosts[&self.leader].replica
    }

    /// Runs one event loop turn on each node. Simulated time advances only while all nodes are idle.
    fn round(&mut self) {
        let time_left = |host: &Host<Queues>| {
            host.replica.next_deadline().expect("no node fails").since(host.now.monotonic)
        };
        if self.cluster.is_idle() {
            self.cluster
                .advance(self.cluster.hosts.values().map(time_left).min().unwrap_or_default());
        }
        for node in Vec::from_iter(self.cluster.hosts.keys().copied()) {
            self.cluster.with(node, |host| {
                let start = (self.recorder.clock)();
                host.turn();
                let turn = ((self.recorder.clock)() - start, host.replica.take_work());
                if let Some(phase) = self.recorder.phases.last_mut().filter(|_| self.is_recording) {
                    phase.turns.push(turn);
                }
                host.events.clear();
                host.perform_jobs();
            });
            for Packet { from, to, message, .. } in std::mem::take(&mut self.cluster.network) {
                if self.cluster.is_linked(from, to) {
                    self.cluster
                        .host(to)
                        .inbox
                        .push_back(Input::Packet { from, packet: message.into() });
                }
            }
        }
    }

    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let end = self.cluster.elapsed() + Micros::from_secs(600);
        while !is_done(self) {
            assert!(self.cluster.elapsed() < end, "the scenario is stuck");
            self.round();
        }
    }

    /// Runs the cluster until `span` of simulated time has passed and all pending work is done.
    fn wait(&mut self, span: Micros) {
        let end = self.cluster.elapsed() + span;
        self.run_until(|rig| rig.cluster.elapsed() >= end);
    }

    /// Submits the requests at once, and returns the last one's response.
    fn ask(&mut self, requests: impl IntoIterator<Item = Request>) -> Response<Reply> {
        let submit = |request| self.cluster.submit(self.leader, request);
        let token = requests.into_iter().map(submit).last().expect("there is a request");
        self.run_until(|rig| rig.cluster.is_answered(token));
        let response = self.cluster.take_response(token).expect("it is answered");
        self.cluster.responses.clear();
        response
    }

    /// Submits the commands as one batch, and returns their replies.
    fn apply(&mut self, commands: impl IntoIterator<Item = Vec<u8>>) -> Vec<Reply> {
        let first = self.session.last.next();
        let mut block = BlockBuilder::commands(self.session.id, first, first);
        for command in commands {
            block.push(&command);
            self.session.last = self.session.last.next();
        }
        match self.ask([Request::Propose(block.finish().into())]) {
            Response::Applied { results, .. } => {
                results.into_iter().map(|result| result.expect("the session is open")).collect()
            }
            // The commands were applied; only their replies were too large to return.
            Response::TooLarge { .. } => Vec::new(),
            other => panic!("{other:?}"),
        }
    }
}
