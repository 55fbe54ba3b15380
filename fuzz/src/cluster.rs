//! Three replicas whose network, disks, clock, client and crashes the fuzzer controls.
//!
//! Any message may be dropped, duplicated, delayed or reordered, any disk job may be delayed, and any node may lose
//! power in the middle of a write. Properties checked: at most one leader per term; all nodes apply the same entry at
//! an index; nodes with equal logs have equal queue state; a request is answered at most once; and when the faults end,
//! the cluster answers again.

use crate::host::{Host, MEMBERS, assert_running, complete, crash, start};
use arbitrary::{Arbitrary, Unstructured};
use engine::api::{Request, Response, Token};
use engine::engine::RoleName;
use engine::hlc::Hlc;
use engine::host::{self, Packet, Session};
use engine::ids::{LeaseToken, LogIndex, MessageId, NodeId, Position, Sequence, SessionId, Term};
use engine::replica::Event;
use engine::replica::driver::Input;
use engine::session::block::BlockBuilder;
use engine::state_machine::StateMachine;
use engine::storage::disk::Lane;
use engine::time::Micros;
use queues::{Command, LeaseRef, Message, Query, Queues, ReceiveMode, fixtures};
use sim::disk::{SimDisk, UnsyncedOutcome};
use std::collections::{BTreeMap, BTreeSet};

/// The simulated time per round. A round delivers the messages in flight and completes the disk jobs.
const ROUND_DURATION: Micros = Micros::from_millis(10);
/// The number of rounds within which the cluster must answer once the faults end: 6 s, twenty times the longest
/// election timeout.
const ROUNDS_TO_HEAL: usize = 600;

#[derive(Arbitrary, Debug)]
enum Action {
    /// Delivers a message; with `again`, a duplicate stays in flight.
    Deliver {
        which: u16,
        again: bool,
    },
    Lose {
        which: u16,
    },
    Write {
        node: u8,
    },
    Read {
        node: u8,
        which: u8,
    },
    Turn {
        node: u8,
    },
    Pass {
        millis: u8,
    },
    Crash {
        node: u8,
        fates: [u8; 4],
    },
    Propose {
        node: u8,
        call: Call,
    },
    Query {
        node: u8,
    },
    Watch {
        node: u8,
        millis: u8,
    },
    Forget {
        node: u8,
        token: u8,
    },
    /// Runs some rounds normally, with no fault except the optional lasting fault `trouble`.
    Calm {
        rounds: u8,
        trouble: LastingFault,
    },
}

/// A fault that persists over several rounds in which the cluster otherwise runs normally.
#[derive(Arbitrary, Debug, Clone, Copy)]
enum LastingFault {
    None,
    /// All messages to and from this node are dropped.
    CutOff {
        node: u8,
    },
    /// This node's disk accepts writes but never completes them.
    SlowDisk {
        node: u8,
    },
    /// One node is cut off and the disk of another is slow.
    Both {
        cut_off: u8,
        slow: u8,
    },
}

#[derive(Arbitrary, Debug)]
enum Call {
    OpenSession,
    CloseSession {
        session: u8,
    },
    /// A batch of commands in a session. Its sequence number is as likely to repeat or skip as to be the next one.
    Commands {
        session: u8,
        sequence: u8,
        acked_below: u8,
        commands: Vec<CommandSpec>,
    },
}

#[derive(Arbitrary, Debug)]
enum CommandSpec {
    Send { ids: Vec<u8>, body_bytes: u8 },
    Take { max: u8 },
    Lease { max: u8, millis: u8 },
    Acknowledge { index: u8, offset: u8, token: u8 },
    Nack { index: u8, offset: u8, token: u8, millis: u8 },
    Purge,
    Nonsense(Vec<u8>),
}

/// Runs this fuzz target on one input.
pub fn run(bytes: &[u8]) {
    let mut cluster = Cluster::new();
    cluster.elect();
    let mut choices = Unstructured::new(bytes);
    while !choices.is_empty() {
        let Ok(action) = Action::arbitrary(&mut choices) else { break };
        cluster.act(action);
    }
    cluster.end_faults_and_check_convergence();
}

struct Cluster {
    nodes: host::Cluster<Queues, SimDisk>,
    tokens: u64,
    answered: BTreeSet<Token>,
    sessions: Vec<SessionId>,
    leaders: BTreeMap<Term, NodeId>,
    applied: BTreeMap<LogIndex, (Term, Hlc)>,
}

impl Cluster {
    fn new() -> Self {
        Self {
            nodes: host::Cluster::new((1..=MEMBERS).map(start)),
            tokens: 0,
            answered: BTreeSet::new(),
            sessions: Vec::new(),
            leaders: BTreeMap::new(),
            applied: BTreeMap::new(),
        }
    }

    /// Elects a leader and opens a session, so that fuzzing starts from a working cluster.
    fn elect(&mut self) {
        let answered = (0..ROUNDS_TO_HEAL).any(|_| {
            if let Some(leader) = self.nodes.leader().filter(|_| self.tokens == 0) {
                self.request(leader.0 as u8 - 1, Session::open_request());
            }
            self.run_round(LastingFault::None);
            !self.sessions.is_empty()
        });
        assert!(answered, "answers_without_faults");
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Deliver { which, again } => {
                if let Some(at) = self.in_flight_index(which) {
                    let network = &mut self.nodes.network;
                    let packet = if again { network[at].clone() } else { network.remove(at) };
                    self.deliver(packet);
                }
            }
            Action::Lose { which } => {
                if let Some(at) = self.in_flight_index(which) {
                    self.nodes.network.remove(at);
                }
            }
            Action::Write { node } => {
                self.with_host(node, |host| _ = complete(host, Lane::Write, 0))
            }
            Action::Read { node, which } => {
                self.with_host(node, |host| _ = complete(host, Lane::Read, which.into()));
            }
            Action::Turn { node } => self.input(node, Input::Turn),
            Action::Pass { millis } => self.nodes.advance(Micros::from_millis(millis.into())),
            Action::Crash { node, fates } => self.crash(node, fates),
            Action::Propose { node, call } => {
                let block = self.encode_block(&call);
                self.request(node, Request::Propose(block.into()));
            }
            Action::Query { node } => {
                let query = Query::Browse { queue: "q".into(), after: None, max: 16 };
                self.request(node, Request::Query(query.encode().into()));
            }
            Action::Watch { node, millis } => {
                let query = Query::Available { queue: "q".into() }.encode().into();
                let until = self.nodes.elapsed() + Micros::from_millis(millis.into());
                self.request(node, Request::Watch { query, until });
            }
            Action::Forget { node, token } => {
                let token = Token(self.tokens.saturating_sub(token.into()));
                self.input(node, Input::Cancel { token });
            }
            Action::Calm { rounds, trouble } => {
                (0..rounds % 32).for_each(|_| self.run_round(trouble));
            }
        }
    }

    fn in_flight_index(&self, which: u16) -> Option<usize> {
        usize::from(which).checked_rem(self.nodes.network.len())
    }

    fn deliver(&mut self, packet: Packet) {
        let to = packet.to;
        self.nodes.deliver(packet);
        self.check_member_outputs(to);
    }

    fn request(&mut self, node: u8, request: Request) {
        self.tokens += 1;
        let token = Token(self.tokens);
        self.input(node, Input::Request { token, who: None, request });
    }

    fn input(&mut self, node: u8, input: Input) {
        self.with_host(node, |host| host.handle(input));
    }

    fn crash(&mut self, node: u8, fates: [u8; 4]) {
        let mut fates = fates.into_iter().cycle().map(|fate| match fate % 4 {
            0 => UnsyncedOutcome::Lost,
            1 => UnsyncedOutcome::Kept,
            2 => UnsyncedOutcome::Prefix(fate.into()),
            _ => UnsyncedOutcome::Sectors((0..8).map(|sector| fate >> sector & 1 == 1).collect()),
        });
        self.with_host(node, |host| crash(host, || fates.next().expect("a cycle does not end")));
    }

    /// Runs `act` on a host, then collects and checks its output.
    fn with_host(&mut self, node: u8, act: impl FnOnce(&mut Host)) {
        self.nodes.with(node_id_from_byte(node), act);
        self.check_member_outputs(node_id_from_byte(node));
    }

    /// Checks the responses and events of the member that has just acted.
    fn check_member_outputs(&mut self, from: NodeId) {
        assert_running(self.nodes.host(from));
        for (token, response) in self.nodes.responses.drain(..) {
            let is_first = self.answered.insert(token);
            assert!(is_first, "token_answered_once: {token:?} again {response:?}");
            if let Response::SessionOpened(session) = response {
                self.sessions.push(session);
            }
        }
        // Timekeeping messages are lost.
        self.nodes.host(from).other_outputs.clear();
        for event in self.nodes.host(from).events.drain(..) {
            match event {
                Event::Role { role: RoleName::Leader, term, .. } => {
                    let leader = *self.leaders.entry(term).or_insert(from);
                    assert_eq!(leader, from, "one_leader_a_term: term {term}");
                }
                Event::Applied { index, term, hlc } => {
                    let first = *self.applied.entry(index).or_insert((term, hlc));
                    assert_eq!(
                        first,
                        (term, hlc),
                        "applied_is_final: entry {index} on node {from}"
                    );
                }
                _ => {}
            }
        }
    }

    /// Delivers all messages in flight and completes all disk jobs, except where `trouble` prevents it.
    fn run_round(&mut self, trouble: LastingFault) {
        let (cut_off, slow) = match trouble {
            LastingFault::None => (None, None),
            LastingFault::CutOff { node } => (Some(node_id_from_byte(node)), None),
            LastingFault::SlowDisk { node } => (None, Some(node_id_from_byte(node))),
            LastingFault::Both { cut_off, slow } => {
                (Some(node_id_from_byte(cut_off)), Some(node_id_from_byte(slow)))
            }
        };
        self.nodes.advance(ROUND_DURATION);
        self.nodes.cut_off.extend(cut_off);
        for packet in std::mem::take(&mut self.nodes.network) {
            self.deliver(packet);
        }
        self.nodes.cut_off.clear();
        for node in 0..MEMBERS as u8 {
            if Some(node_id_from_byte(node)) != slow {
                self.with_host(node, |host| {
                    while complete(host, Lane::Write, 0) || complete(host, Lane::Read, 0) {}
                });
            }
            self.input(node, Input::Turn);
        }
    }

    /// Ends the faults. A leader must answer, and all members must converge on the same state.
    fn end_faults_and_check_convergence(&mut self) {
        let answered = (0..ROUNDS_TO_HEAL).any(|round| {
            if round % 64 == 0 {
                for node in 0..MEMBERS as u8 {
                    self.request(node, Session::open_request());
                }
            }
            let sessions = self.sessions.len();
            self.run_round(LastingFault::None);
            self.sessions.len() > sessions
        });
        assert!(answered, "answers_when_healed: no session opened in {ROUNDS_TO_HEAL} calm rounds");
        let agreed = (0..ROUNDS_TO_HEAL).any(|_| {
            self.run_round(LastingFault::None);
            let mut applied = self.nodes.replicas().map(|replica| replica.status().applied_index);
            let first = applied.next();
            applied.all(|index| Some(index) == first)
        });
        assert!(agreed, "converges_when_healed: members apply different numbers of entries");
        let digests: BTreeSet<u64> =
            self.nodes.replicas().map(|replica| replica.machine().digest()).collect();
        assert_eq!(digests.len(), 1, "equal_logs_give_equal_queues");
    }

    fn encode_block(&self, call: &Call) -> Vec<u8> {
        match call {
            Call::OpenSession => BlockBuilder::open_session(),
            Call::CloseSession { session } => BlockBuilder::close_session(self.session(*session)),
            Call::Commands { session, sequence, acked_below, commands } => {
                let mut block = BlockBuilder::commands(
                    self.session(*session),
                    Sequence((*sequence).into()),
                    Sequence((*acked_below).into()),
                );
                for command in commands.iter().take(8) {
                    block.push_with(|out| write_command(command, out));
                }
                block.finish()
            }
        }
    }

    /// The id of the opened session that `which` selects, or an arbitrary id if there is none.
    fn session(&self, which: u8) -> SessionId {
        let opened = usize::from(which).checked_rem(self.sessions.len());
        opened.map_or(SessionId(which.into()), |at| self.sessions[at])
    }
}

/// The member that a byte of the input selects.
fn node_id_from_byte(which: u8) -> NodeId {
    NodeId(u64::from(which) % MEMBERS + 1)
}

fn lease_refs(index: u8, offset: u8, token: u8) -> Vec<LeaseRef> {
    let position = Position { index: LogIndex(index.into()), offset: offset.into() };
    vec![LeaseRef { position, token: LeaseToken(token.into()) }]
}

fn write_command(spec: &CommandSpec, out: &mut Vec<u8>) {
    let queue = || "q".to_owned();
    let command = match spec {
        CommandSpec::Send { ids, body_bytes } => {
            let message = |id: &u8| Message {
                id: MessageId([*id; 16]),
                ..fixtures::message("q", 0, vec![*id; (*body_bytes).into()])
            };
            Command::Send { messages: ids.iter().take(4).map(message).collect() }
        }
        CommandSpec::Take { max } => {
            Command::Receive { queue: queue(), max: (*max).into(), mode: ReceiveMode::Take }
        }
        CommandSpec::Lease { max, millis } => Command::Receive {
            queue: queue(),
            max: (*max).into(),
            mode: ReceiveMode::Lease { millis: (*millis).into() },
        },
        CommandSpec::Acknowledge { index, offset, token } => {
            Command::Acknowledge { queue: queue(), held: lease_refs(*index, *offset, *token) }
        }
        CommandSpec::Nack { index, offset, token, millis } => Command::Nack {
            queue: queue(),
            held: lease_refs(*index, *offset, *token),
            delay_millis: (*millis).into(),
        },
        CommandSpec::Purge => Command::Purge { queue: queue() },
        CommandSpec::Nonsense(bytes) => {
            out.extend_from_slice(bytes);
            return;
        }
    };
    command.encode_into(out);
}
