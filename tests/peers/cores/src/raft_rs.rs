//! raft-rs with its `MemStorage`, whose entries share their commands by reference count.
//!
//! Appends to one follower are merged (`batch_append`), and the commit index waits for the next append
//! (`skip_bcast_commit`). A batch is one `MsgPropose` with an entry for each command.

use crate::load::{COMMAND_BYTES, Calls, Commands, Load, Machine, measure};
use anyhow::{Result, ensure};
use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, Message, MessageType};
use raft::storage::MemStorage;
use raft::{Config, RawNode, StateRole};

type Raft = RawNode<MemStorage>;

struct Node {
    raft: Raft,
    machine: Machine,
    /// The commands applied before the last compaction.
    compacted_count: u64,
}

struct Cluster {
    nodes: Vec<Node>,
    network: Vec<Message>,
    load: Load,
}

pub fn run(load: Load, calls: Calls) -> Result<f64> {
    run_with(load, |leader, commands, count| {
        if calls == Calls::Single {
            return (0..count).try_for_each(|_| leader.propose(vec![], commands.next().to_vec()));
        }
        let mut all = Bytes::from(concatenate(commands, count));
        let entry = |_| Entry { data: all.split_to(COMMAND_BYTES), ..Entry::default() };
        let entries = (0..count).map(entry).collect();
        let msg_type = MessageType::MsgPropose;
        leader.step(Message { msg_type, from: 1, entries, ..Message::default() })
    })
}

/// The application packs each batch into one entry, as Posthaste does by itself.
pub fn run_packed(load: Load) -> Result<f64> {
    run_with(load, |leader, commands, count| leader.propose(vec![], concatenate(commands, count)))
}

fn concatenate(commands: &mut Commands, count: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(count as usize * COMMAND_BYTES);
    (0..count).for_each(|_| bytes.extend_from_slice(commands.next()));
    bytes
}

fn run_with(
    load: Load,
    propose: impl Fn(&mut Raft, &mut Commands, u64) -> raft::Result<()>,
) -> Result<f64> {
    let nodes = (1..=3).map(Node::new).collect::<Result<_>>()?;
    let mut cluster = Cluster { nodes, network: Vec::new(), load };
    cluster.nodes[0].raft.campaign()?;
    (0..100).try_for_each(|_| cluster.exchange())?;
    ensure!(cluster.nodes[0].raft.raft.state == StateRole::Leader, "no leader");
    let mut commands = Commands::new();
    let rate = measure(load, || {
        let leader = &mut cluster.nodes[0];
        let room = commands.room(load, leader.machine);
        if room > 0 {
            propose(&mut leader.raft, &mut commands, room)?;
        }
        cluster.exchange()?;
        Ok(cluster.nodes[0].machine)
    })?;
    // Heartbeats tell the followers the last commit index.
    for _ in 0..100 {
        cluster.nodes[0].raft.tick();
        cluster.exchange()?;
    }
    commands.check(cluster.nodes.iter().map(|node| node.machine))?;
    Ok(rate)
}

impl Cluster {
    fn exchange(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.turn(&mut self.network)?;
            if node.machine.applied >= node.compacted_count + self.load.compact_every {
                node.compacted_count = node.machine.applied;
                node.raft.store().wl().compact(node.raft.raft.raft_log.applied)?;
            }
        }
        for message in self.network.drain(..) {
            self.nodes[message.to as usize - 1].raft.step(message)?;
        }
        Ok(())
    }
}

impl Node {
    fn new(id: u64) -> Result<Self> {
        let config = Config {
            max_size_per_msg: u64::MAX,
            max_inflight_msgs: 4_096,
            batch_append: true,
            skip_bcast_commit: true,
            ..Config::new(id)
        };
        let storage = MemStorage::new_with_conf_state(ConfState::from(([1, 2, 3], [])));
        let raft = RawNode::new(&config, storage, &slog::Logger::root(slog::Discard, slog::o!()))?;
        Ok(Self { raft, machine: Machine::default(), compacted_count: 0 })
    }

    fn turn(&mut self, network: &mut Vec<Message>) -> Result<()> {
        while self.raft.has_ready() {
            let mut ready = self.raft.ready();
            network.append(&mut ready.take_messages());
            self.apply(ready.take_committed_entries());
            // The commit index need not be stored, so only these writes take the store's lock.
            if ready.must_sync() {
                let mut store = self.raft.store().wl();
                store.append(ready.entries())?;
                if let Some(hard_state) = ready.hs() {
                    store.set_hardstate(hard_state.clone());
                }
            }
            network.append(&mut ready.take_persisted_messages());
            let mut light = self.raft.advance_append(ready);
            network.append(&mut light.take_messages());
            self.apply(light.take_committed_entries());
            self.raft.advance_apply();
        }
        Ok(())
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            for command in entry.data.as_chunks::<COMMAND_BYTES>().0 {
                self.machine.apply(command);
            }
        }
    }
}
