//! Cores with stores in memory, and a network that delivers at once unless a node is cut off.

use engine::bare::{Action, ClusterId, Config, Core, GroupId, Message, Micros, NodeId};
use engine::bare::{Outcome, Stopped, Token, Write};

pub(crate) fn config(node: u64, voters: u64) -> Config {
    let initial =
        (1..=voters).filter(|_| node <= voters).map(|it| (NodeId(it), format!("node{it}")));
    Config::new(ClusterId([3; 16]), GroupId(5), NodeId(node), initial.collect())
}

/// Checks that both views of a write agree.
fn bytes_of(write: &Write) -> Vec<u8> {
    let (head, shared) = write.parts();
    let bytes = [head, &shared.concat()].concat();
    assert!(bytes == write.bytes());
    bytes
}

pub(crate) struct Member {
    pub(crate) config: Config,
    pub(crate) core: Core,
    /// The writes in its store.
    pub(crate) writes: Vec<Vec<u8>>,
    /// All commands, joined.
    pub(crate) state: Vec<u8>,
    /// The acknowledged proposals, with their entries.
    pub(crate) applied: Vec<(Token, u64)>,
    pub(crate) reads: Vec<(Token, Vec<u8>)>,
    pub(crate) failed: Vec<(Token, Outcome)>,
    /// The restores, memberships and failed transfers.
    pub(crate) events: Vec<String>,
    pub(crate) stopped: Option<Stopped>,
    pub(crate) is_cut_off: bool,
}

impl Member {
    pub(crate) fn open(config: Config, writes: Vec<Vec<u8>>, now: Micros) -> Self {
        let core = Core::open(&config, writes.concat(), now).expect("it opens");
        let (state, applied, reads, failed, events, stopped, is_cut_off) = Default::default();
        Self { config, core, writes, state, applied, reads, failed, events, stopped, is_cut_off }
    }

    /// Performs all actions, and returns the messages.
    pub(crate) fn poll(&mut self, now: Micros) -> Vec<Message> {
        let mut sent = Vec::new();
        while let Some(action) =
            self.core.poll(now).inspect_err(|it| self.stopped = Some(*it)).unwrap_or(None)
        {
            match action {
                Action::Send(message) => sent.push(message),
                Action::Append(write) => {
                    self.writes.push(bytes_of(&write));
                    self.core.synced(now, write);
                }
                Action::Replace(write) => {
                    self.writes = vec![bytes_of(&write)];
                    self.core.synced(now, write);
                }
                Action::Apply { index, command, token } => {
                    self.state.extend(command);
                    self.applied.extend(token.map(|token| (token, index.0)));
                }
                Action::Restore(state) => {
                    self.state = state.into();
                    self.events.push("restore".into());
                }
                Action::Snapshot(request) => self.core.save_snapshot(request, self.state.clone()),
                Action::Read(token) => self.reads.push((token, self.state.clone())),
                Action::Failed { token, outcome } => self.failed.push((token, outcome)),
                Action::Members { members, .. } => {
                    self.events
                        .push(format!("{:?}", Vec::from_iter(members.voters().map(|it| it.0))));
                }
                Action::TransferFailed(error) => self.events.push(error.to_string()),
            }
        }
        sent
    }
}

pub(crate) struct Group {
    pub(crate) members: Vec<Member>,
    pub(crate) now: Micros,
}

impl Group {
    /// A group that node 1 leads.
    pub(crate) fn new(voters: u64) -> Self {
        let open = |node| Member::open(config(node, voters), Vec::new(), Micros::ZERO);
        let mut group = Self { members: (1..=voters).map(open).collect(), now: Micros::ZERO };
        group.run(1_000);
        let (leader, now) = (group.leader(), group.now);
        group.at(leader).core.transfer(now, Some(NodeId(1))).expect("it leads");
        group.run(100);
        assert_eq!(group.leader(), 1);
        group
    }

    pub(crate) fn at(&mut self, node: u64) -> &mut Member {
        &mut self.members[node as usize - 1]
    }

    pub(crate) fn leader(&self) -> u64 {
        let leader = self.members.iter().find(|it| !it.is_cut_off && it.core.status().is_leader);
        leader.expect("a leader").config.node.0
    }

    /// Starts a node again, with the first `kept` of its writes.
    pub(crate) fn restart(&mut self, node: u64, kept: usize) {
        let (now, member) = (self.now, self.at(node));
        member.writes.truncate(kept);
        *member = Member::open(member.config.clone(), member.writes.clone(), now);
    }

    pub(crate) fn commit(&mut self, command: &[u8]) {
        let leader = self.leader();
        self.at(leader).core.propose(Token(0), command).expect("it leads");
        self.run(50);
    }

    /// Returns the answers of the message's receiver.
    pub(crate) fn deliver(&mut self, message: Message) -> Vec<Message> {
        let (now, member) = (self.now, self.at(message.to().0));
        member.core.receive(now, message).expect("it is for this member");
        member.poll(now)
    }

    pub(crate) fn run(&mut self, millis: u64) {
        for _ in 0..millis {
            self.now = self.now + Micros::from_millis(1);
            let mut sent = Vec::from_iter(self.members.iter_mut().flat_map(|it| it.poll(self.now)));
            while !sent.is_empty() {
                let message = sent.remove(0);
                if !self.at(message.from().0).is_cut_off && !self.at(message.to().0).is_cut_off {
                    sent.extend(self.deliver(message));
                }
            }
        }
    }
}
