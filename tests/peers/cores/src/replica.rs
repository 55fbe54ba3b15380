//! Posthaste's whole `Replica`, with sessions, timestamps, a response to each request, and its store on a disk in memory.
//!
//! A request has one command, or a batch. Either way, the requests between two turns share one entry.

use crate::load::{COMMAND_BYTES, Calls, Commands, Load, Machine, measure};
use anyhow::{Context, Result, bail, ensure};
use engine::api::{Request, Response, Token};
use engine::host::{self, MemoryDisk, Session};
use engine::ids::{NodeId, Sequence, SessionId};
use engine::limits::Limits;
use engine::replica::Replica;
use engine::replica::driver::{Input, Output, Packet};
use engine::session::block::{BlockBuilder, LENGTH_BYTES};
use engine::state_machine::{CommandContext, RestoreError, StateMachine};
use engine::time::{Micros, Now};

struct Node {
    id: NodeId,
    replica: Replica<Machine>,
    disk: MemoryDisk,
    needs_turn: bool,
    outputs: Vec<Output<()>>,
}

struct Cluster {
    nodes: Vec<Node>,
    /// Sender, receiver and packet.
    network: Vec<(NodeId, NodeId, Packet)>,
    disk_results: Vec<Input>,
    responses: Vec<Response<()>>,
    now: Now,
}

pub fn run(load: Load, calls: Calls) -> Result<f64> {
    let mut cluster = Cluster::new(load)?;
    cluster.idle_for_a_second()?;
    let leader = cluster.nodes.iter().position(|it| it.replica.raft().is_leader());
    let leader = leader.context("no leader")?;
    cluster.request(leader, Token(0), Session::open_request());
    cluster.idle_for_a_second()?;
    let session = Session::from_response(&cluster.responses.pop().context("no session")?).id;
    let (mut commands, mut answered) = (Commands::new(), 0);
    let rate = measure(load, || {
        let room = load.window - (commands.count - answered);
        let batch_size = if calls == Calls::Batch { room.max(1) } else { 1 };
        for _ in 0..room / batch_size {
            let request = request(session, Sequence(answered + 1), &mut commands, batch_size);
            cluster.request(leader, Token(commands.count), request);
        }
        cluster.exchange();
        for response in cluster.responses.drain(..) {
            let Response::Applied { results, .. } = response else { bail!("{response:?}") };
            ensure!(results.iter().all(Result::is_ok), "{results:?}");
            answered += results.len() as u64;
        }
        Ok(*cluster.nodes[leader].replica.machine())
    })?;
    cluster.idle_for_a_second()?;
    commands.check(cluster.nodes.iter().map(|node| *node.replica.machine()))?;
    Ok(rate)
}

fn request(session: SessionId, acked_below: Sequence, from: &mut Commands, count: u64) -> Request {
    let mut block = BlockBuilder::commands(session, Sequence(from.count + 1), acked_below);
    block.reserve(count as usize * (LENGTH_BYTES + COMMAND_BYTES));
    (0..count).for_each(|_| block.push(from.next()));
    Request::Propose(block.finish().into())
}

impl Cluster {
    fn new(load: Load) -> Result<Self> {
        let mut limits = Limits::default();
        limits.snapshot_log_bytes = load.compact_every * COMMAND_BYTES as u64;
        limits.segment_bytes_max = limits.snapshot_log_bytes.min(limits.segment_bytes_max);
        let now = host::clocks(Micros::ZERO);
        let open = |node| {
            let identity = host::founder(node, 3);
            let mut disk = host::formatted(MemoryDisk::default(), &identity);
            let config = host::config(&identity, &limits);
            let replica = Replica::open(config, Machine::default(), now, &mut disk)?;
            let mut node =
                Node { id: identity.node, replica, disk, needs_turn: true, outputs: Vec::new() };
            node.handle(now, Input::Start(Box::default()));
            Ok(node)
        };
        let nodes = (1..=3).map(open).collect::<Result<_>>()?;
        Ok(Self { nodes, network: vec![], disk_results: vec![], responses: vec![], now })
    }

    fn request(&mut self, at: usize, token: Token, request: Request) {
        self.nodes[at].handle(self.now, Input::Request { token, who: None, request });
    }

    fn idle_for_a_second(&mut self) -> Result<()> {
        for _ in 0..1_000 {
            self.now = host::clocks(self.now.monotonic + Micros::from_millis(1));
            self.nodes.iter_mut().for_each(|node| node.needs_turn = true);
            self.exchange();
        }
        let failure = self.nodes.iter().find_map(|node| node.replica.failure());
        ensure!(failure.is_none(), "{failure:?}");
        Ok(())
    }

    fn exchange(&mut self) {
        for node in &mut self.nodes {
            while node.needs_turn {
                node.handle(self.now, Input::Turn);
                node.needs_turn = false;
                for output in node.outputs.drain(..) {
                    match output {
                        Output::Disk(job) => {
                            self.disk_results.push(Input::Disk(job.perform(&mut node.disk)));
                        }
                        Output::Send { to, packet } => self.network.push((node.id, to, packet)),
                        Output::Broadcast(packet) => {
                            let others = (1..=3).map(NodeId).filter(|to| *to != node.id);
                            self.network.extend(others.map(|to| (node.id, to, packet.clone())));
                        }
                        Output::Respond { response, .. } => self.responses.push(response),
                        _ => {}
                    }
                }
                self.disk_results.drain(..).for_each(|input| node.handle(self.now, input));
            }
            // The replica has put off some of its work.
            node.needs_turn =
                node.replica.next_deadline().is_some_and(|it| it <= self.now.monotonic);
        }
        for (from, to, packet) in self.network.drain(..) {
            self.nodes[to.0 as usize - 1].handle(self.now, Input::Packet { from, packet });
        }
    }
}

impl Node {
    fn handle(&mut self, now: Now, input: Input) {
        self.replica.handle(now, input, &mut self.outputs);
        self.needs_turn = true;
    }
}

impl StateMachine for Machine {
    type Reply = ();

    fn validate(&self, _: &[u8]) -> Result<(), ()> {
        Ok(())
    }

    fn apply(&mut self, _: CommandContext, command: &[u8]) {
        Machine::apply(self, command);
    }

    fn query(&self, _: &[u8]) {}

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.push(Self::VERSION);
        out.extend(Machine::snapshot(*self));
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
        unreachable!("no replica falls behind")
    }

    fn write_reply((): &(), _: &mut Vec<u8>) {}

    fn read_reply(_: &mut &[u8]) -> Result<(), RestoreError> {
        Ok(())
    }
}
