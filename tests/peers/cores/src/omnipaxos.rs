//! OmniPaxos with its `MemoryStorage`, whose entries share their commands by `Rc`.
//!
//! It takes one command a call, and merges those between two exchanges into one message. For batches, its `batch_size`
//! is the window, so that it also appends them to its log at once.

use crate::load::{Calls, Commands, Load, Machine, measure};
use anyhow::{Context, Result, anyhow};
use omnipaxos::macros::Entry;
use omnipaxos::messages::Message;
use omnipaxos::util::LogEntry;
use omnipaxos::{ClusterConfig, OmniPaxos, OmniPaxosConfig, ServerConfig};
use omnipaxos_storage::memory_storage::MemoryStorage;
use std::rc::Rc;

#[derive(Clone, Debug, Entry)]
struct Command(Rc<[u8]>);

struct Node {
    paxos: OmniPaxos<Command, MemoryStorage<Command>>,
    machine: Machine,
}

struct Cluster {
    nodes: Vec<Node>,
    network: Vec<Message<Command>>,
}

pub fn run(load: Load, calls: Calls) -> Result<f64> {
    let batch_size = if calls == Calls::Batch { load.window as usize } else { 1 };
    let nodes = (1..=3).map(|pid| Node::new(pid, batch_size)).collect::<Result<_>>()?;
    let mut cluster = Cluster { nodes, network: Vec::new() };
    cluster.idle();
    let leader = cluster.nodes[0].paxos.get_current_leader().context("no leader")?.0 as usize - 1;
    let (mut commands, mut trimmed_count) = (Commands::new(), 0);
    let rate = measure(load, || {
        let node = &mut cluster.nodes[leader];
        for _ in 0..commands.room(load, node.machine) {
            node.paxos.append(Command(commands.next().into())).map_err(|it| anyhow!("{it:?}"))?;
        }
        cluster.exchange();
        let applied = cluster.nodes.iter().map(|node| node.machine.applied).min().unwrap_or(0);
        if applied >= trimmed_count + load.compact_every {
            cluster.nodes[leader].paxos.trim(Some(applied as usize))?;
            trimmed_count = applied;
        }
        Ok(cluster.nodes[leader].machine)
    })?;
    cluster.idle();
    commands.check(cluster.nodes.iter().map(|node| node.machine))?;
    Ok(rate)
}

impl Cluster {
    fn idle(&mut self) {
        for _ in 0..1_000 {
            self.nodes.iter_mut().for_each(|node| node.paxos.tick());
            self.exchange();
        }
    }

    fn exchange(&mut self) {
        for node in &mut self.nodes {
            node.paxos.take_outgoing_messages(&mut self.network);
        }
        for message in self.network.drain(..) {
            self.nodes[message.get_receiver() as usize - 1].paxos.handle_incoming(message);
        }
        self.nodes.iter_mut().for_each(Node::apply);
    }
}

impl Node {
    fn new(pid: u64, batch_size: usize) -> Result<Self> {
        let cluster_config =
            ClusterConfig { configuration_id: 1, nodes: vec![1, 2, 3], ..ClusterConfig::default() };
        let server_config = ServerConfig { pid, batch_size, ..ServerConfig::default() };
        let config = OmniPaxosConfig { cluster_config, server_config };
        Ok(Self { paxos: config.build(MemoryStorage::default())?, machine: Machine::default() })
    }

    fn apply(&mut self) {
        let applied = self.machine.applied as usize;
        if self.paxos.get_decided_idx() > applied {
            for entry in self.paxos.read_decided_suffix(applied).unwrap_or_default() {
                let LogEntry::Decided(Command(command)) = entry else { unreachable!("{entry:?}") };
                self.machine.apply(&command);
            }
        }
    }
}
