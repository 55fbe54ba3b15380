//! Posthaste's bare core. It takes one command a call, and puts those between two polls into one entry.

use crate::load::{COMMAND_BYTES, Commands, Load, Machine, measure};
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use engine::bare::{
    Action, ClusterId, Config, Core, GroupId, Message, Micros, NodeId, Token, Write,
};

/// How a store keeps the long parts of a write.
#[derive(Clone, Copy)]
pub enum Keeping {
    /// By reference count, as the other cores' logs keep commands.
    Share,
    /// By a copy, as a file would.
    Copy,
}

struct Store {
    keeping: Keeping,
    copied: Vec<u8>,
    /// Each with the length of `copied` before it.
    shared: Vec<(usize, Bytes)>,
}

struct Node {
    config: Config,
    core: Core,
    store: Store,
    machine: Machine,
}

struct Cluster {
    nodes: Vec<Node>,
    network: Vec<Message>,
    now: Micros,
}

pub fn run(load: Load, keeping: Keeping) -> Result<f64> {
    let nodes =
        (1..=3).map(|node| Node::new(NodeId(node), load, keeping)).collect::<Result<_>>()?;
    let mut cluster = Cluster { nodes, network: Vec::new(), now: Micros::ZERO };
    cluster.idle_for_a_second()?;
    let leader = cluster.nodes.iter().position(|it| it.core.status().is_leader);
    let leader = leader.context("no leader")?;
    let mut commands = Commands::new();
    let rate = measure(load, || {
        let node = &mut cluster.nodes[leader];
        for _ in 0..commands.room(load, node.machine) {
            node.core.propose(Token(commands.count), commands.next())?;
        }
        cluster.exchange()?;
        Ok(cluster.nodes[leader].machine)
    })?;
    cluster.idle_for_a_second()?;
    commands.check(cluster.nodes.iter().map(|node| node.machine))?;
    for node in cluster.nodes {
        let reopened = Core::open(&node.config, node.store.concatenate(), cluster.now)?;
        // A write has the commit index from before its own entries, of which there are at most two.
        let lag = node.core.status().commit_index.0 - reopened.status().commit_index.0;
        ensure!(lag <= 2, "a store lacks {lag} entries");
    }
    Ok(rate)
}

impl Cluster {
    fn idle_for_a_second(&mut self) -> Result<()> {
        (0..1_000).try_for_each(|_| {
            self.now = self.now + Micros::from_millis(1);
            self.exchange()
        })
    }

    fn exchange(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.turn(self.now, &mut self.network)?;
        }
        for message in self.network.drain(..) {
            self.nodes[message.to().0 as usize - 1].core.receive(self.now, message)?;
        }
        Ok(())
    }
}

impl Node {
    fn new(node: NodeId, load: Load, keeping: Keeping) -> Result<Self> {
        let initial = (1..=3).map(|node| (NodeId(node), format!("node{node}"))).collect();
        let mut config = Config::new(ClusterId([1; 16]), GroupId(0), node, initial);
        config.snapshot_log_bytes = load.compact_every * COMMAND_BYTES as u64;
        let core = Core::open(&config, Vec::new(), Micros::ZERO)?;
        let store = Store { keeping, copied: Vec::new(), shared: Vec::new() };
        Ok(Self { config, core, store, machine: Machine::default() })
    }

    fn turn(&mut self, now: Micros, network: &mut Vec<Message>) -> Result<()> {
        while let Some(action) = self.core.poll(now)? {
            match action {
                Action::Send(message) => network.push(message),
                Action::Append(write) => {
                    self.store.append(&write);
                    self.core.synced(now, write);
                }
                Action::Replace(write) => {
                    self.store.clear();
                    self.store.append(&write);
                    self.core.synced(now, write);
                }
                Action::Apply { command, .. } => self.machine.apply(command),
                Action::Snapshot(it) => self.core.save_snapshot(it, self.machine.snapshot()),
                Action::Members { .. } => {}
                other => bail!("unexpected without faults: {other:?}"),
            }
        }
        Ok(())
    }
}

impl Store {
    fn append(&mut self, write: &Write) {
        let (head, parts) = write.parts();
        self.copied.extend_from_slice(head);
        for part in parts {
            match self.keeping {
                Keeping::Share => self.shared.push((self.copied.len(), part.clone())),
                Keeping::Copy => self.copied.extend_from_slice(part),
            }
        }
    }

    fn clear(&mut self) {
        self.copied.clear();
        self.shared.clear();
    }

    fn concatenate(&self) -> Vec<u8> {
        let (mut bytes, mut start) = (Vec::new(), 0);
        for (end, part) in &self.shared {
            bytes.extend_from_slice(&self.copied[start..*end]);
            bytes.extend_from_slice(part);
            start = *end;
        }
        bytes.extend_from_slice(&self.copied[start..]);
        bytes
    }
}
