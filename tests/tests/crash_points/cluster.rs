//! Three members in one thread, with a callback after each disk operation of the watched member.

use engine::api::{Request, Response};
use engine::engine::Config;
use engine::host::{self, CLUSTER, GROUP, Host, Packet, Session};
use engine::ids::{LogIndex, MessageId, NodeId, Term};
use engine::limits::Limits;
use engine::raft::{Body, Membership, Raft};
use engine::record::{ChecksumSeed, EntryKind, Record};
use engine::storage::disk::{Disk, DiskOp, FileName, Lane};
use engine::time::{Micros, Now};
use queues::{Command, Message, Queues, Reply, fixtures};
use sim::disk::SimDisk;
use sim::workload::body_of;
use std::collections::{BTreeMap, BTreeSet};
use tests::commands::applied;

pub(crate) const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// The member under test: a power failure is simulated after each of its disk operations.
pub(crate) const WATCHED: NodeId = NodeId(1);
/// A small sector size, so that even small writes can be torn in many ways.
const SECTOR_BYTES: u64 = 128;

pub(crate) type Node = Host<Queues, SimDisk>;
pub(crate) type Nodes = host::Cluster<Queues, SimDisk>;

fn limits() -> Limits {
    Limits {
        segment_bytes_max: 4_096,
        slack_bytes: 4_096,
        snapshot_log_bytes: 2_000,
        snapshot_chunk_bytes_max: 300,
        log_cache_bytes_max: 2_000,
        ..Limits::default()
    }
}

/// Recovers a replica from a disk.
pub(crate) fn open(disk: SimDisk, node: NodeId, now: Now) -> Node {
    let founding = Membership::new(MEMBERS.to_vec());
    let config = Config { founding, ..host::config(&host::founder(node.0, 3), &limits()) };
    let opened = Host::open(config, Queues::new(&limits()), now, disk);
    opened.unwrap_or_else(|error| panic!("node {node} cannot be opened: {error}"))
}

/// What the member under test and the cluster have acknowledged, and must therefore remember after a crash.
#[derive(Clone, Default, Debug)]
pub(crate) struct Promises {
    /// The highest term in any message from the watched member.
    pub(crate) term: Term,
    /// The watched member's announced vote in each term.
    pub(crate) votes: BTreeMap<Term, NodeId>,
    /// The terms of all entries known to be committed.
    pub(crate) committed: BTreeMap<LogIndex, Term>,
    /// Every entry that was ever handed to a disk.
    pub(crate) written: BTreeSet<(LogIndex, Term)>,
    /// Messages that must still be queued: their sends were acknowledged, and no client has requested their removal.
    pub(crate) waiting: BTreeSet<(String, MessageId)>,
    /// Messages that were ever sent.
    pub(crate) sent: BTreeSet<(String, MessageId)>,
}

impl Promises {
    /// Records what the member under test commits to by sending this message.
    fn note_sent(&mut self, packet: &Packet) {
        let term = packet.message.term;
        match packet.message.body {
            // A pre-vote's term is only a proposal.
            Body::PreVoteRequest { .. } | Body::PreVoteResponse { .. } => return,
            Body::VoteRequest { .. } => _ = self.votes.insert(term, WATCHED),
            Body::VoteResponse { granted: true } => _ = self.votes.insert(term, packet.to),
            _ => {}
        }
        self.term = self.term.max(term);
    }

    fn note_committed(&mut self, raft: &Raft) {
        let known = self.committed.last_key_value().map_or(0, |(index, _)| index.0);
        let new = (known + 1..=raft.commit_index().0).map(LogIndex);
        self.committed.extend(new.filter_map(|index| Some((index, raft.term_at(index)?))));
    }
}

/// The log records that a disk operation writes.
fn records_in(op: &DiskOp) -> Vec<Record> {
    let DiskOp::Write { parts, .. } = op else { return Vec::new() };
    let seed = ChecksumSeed::of(CLUSTER, GROUP);
    parts.iter().filter_map(|part| Record::take(seed, &mut part.clone()).ok()).collect()
}

/// Called after each disk operation of the watched member, with the current disks and the record of what was
/// acknowledged.
pub(crate) type Watch<'w> = &'w mut dyn FnMut(&Nodes, &Promises);

pub(crate) struct Cluster<'w> {
    pub(crate) nodes: Nodes,
    pub(crate) promises: Promises,
    /// How many relocation entries were written, on all disks.
    pub(crate) relocations: usize,
    session: Session,
    watch: Option<Watch<'w>>,
}

impl<'w> Cluster<'w> {
    /// Starts a cluster of three members with empty disks.
    pub(crate) fn new(watch: Watch<'w>) -> Self {
        let empty = || SimDisk::with_sector_bytes(SECTOR_BYTES);
        let disks = MEMBERS.map(|node| host::formatted(empty(), &host::founder(node.0, 3)));
        let now = host::clocks(Micros::from_secs(1));
        Self { watch: Some(watch), ..Self::on(disks, Promises::default(), now) }
    }

    /// Starts three members from these disks.
    pub(crate) fn on(disks: [SimDisk; 3], promises: Promises, now: Now) -> Self {
        let nodes =
            Nodes::new(disks.into_iter().zip(MEMBERS).map(|(disk, id)| open(disk, id, now)));
        Self { nodes, promises, relocations: 0, session: Session::default(), watch: None }
    }

    /// Runs until `is_done`. Write jobs are performed here, one operation at a time.
    pub(crate) fn run_until(&mut self, goal: &str, is_done: impl Fn(&Nodes) -> bool) {
        self.nodes.run_until_with(goal, is_done, |nodes, id| {
            self.promises.note_committed(nodes.host(id).replica.raft());
            for packet in nodes.network.iter().filter(|packet| packet.from == WATCHED) {
                self.promises.note_sent(packet);
            }
            for mut job in std::mem::take(&mut nodes.host(id).jobs) {
                for op in job.ops.extract_if(.., |_| job.lane == Lane::Write) {
                    for record in records_in(&op) {
                        self.promises.written.insert((record.index(), record.term()));
                        self.relocations += usize::from(record.kind() == EntryKind::Relocation);
                    }
                    nodes.host(id).disk.perform(&op).expect("the disk works");
                    if let (WATCHED, Some(watch)) = (id, &mut self.watch) {
                        watch(nodes, &self.promises);
                    }
                }
                // The job is now a read, or a write whose operations were performed above and that only needs
                // completing.
                nodes.host(id).jobs.push(job);
                nodes.host(id).perform_jobs();
            }
        });
    }

    pub(crate) fn elect(&mut self) -> NodeId {
        self.run_until("a leader", |nodes| nodes.leader().is_some());
        self.nodes.leader().expect("there is one")
    }

    /// Reconnects all members, and runs until they have applied the leader's whole log.
    pub(crate) fn settle(&mut self) {
        self.nodes.cut_off.clear();
        self.run_until("agreement", Nodes::is_settled);
    }

    /// Runs the cluster for `millis` of simulated time.
    pub(crate) fn idle(&mut self, millis: u64) {
        let end = self.nodes.elapsed() + Micros::from_millis(millis);
        self.run_until("time to pass", |nodes| nodes.elapsed() >= end);
    }

    /// Flips a bit on a member's disk, in the oldest message that waits in `queue`.
    pub(crate) fn damage(&mut self, node: NodeId, queue: &str) {
        let mut waiting = self.promises.waiting.iter().filter(|(name, _)| name == queue);
        let id = waiting.next().expect("a message waits").1.0;
        let disk = &mut self.nodes.host(node).disk;
        let files = disk.list().expect("the disk works").into_iter().map(|(file, _)| file);
        // The newest copy, in case the message was relocated.
        let place = files.rev().find_map(|file| {
            let bytes = disk.contents(file).filter(|_| matches!(file, FileName::Segment(_)))?;
            Some((file, bytes.windows(id.len()).rposition(|part| part == id)?))
        });
        let (file, at) = place.expect("the member keeps it");
        assert!(disk.flip_bit(file, at as u64, 3));
    }

    /// Submits a request to a member, and waits for the response.
    pub(crate) fn answer(&mut self, node: NodeId, request: Request) -> Response<Reply> {
        let token = self.nodes.submit(node, request);
        self.run_until("an answer", |nodes| nodes.is_answered(token));
        self.nodes.take_response(token).expect("it is there")
    }

    pub(crate) fn open_session(&mut self) {
        let leader = self.elect();
        self.session = Session::from_response(&self.answer(leader, Session::open_request()));
    }

    fn messages(&mut self, queue: &str, body_lens: &[usize]) -> (Command, Vec<MessageId>) {
        let mut ids = Vec::new();
        let messages = body_lens.iter().map(|len| {
            let id = sim::workload::mint(1, self.promises.sent.len() as u64 + 1);
            ids.push(id);
            self.promises.sent.insert((queue.to_owned(), id));
            Message {
                id,
                from: "test".to_owned(),
                ..fixtures::message(queue, 0, body_of(id, *len))
            }
        });
        let messages = messages.collect();
        (Command::Send { messages }, ids)
    }

    /// Sends messages, each of them with a body of its own length, and waits for the receipts.
    pub(crate) fn send(&mut self, queue: &str, body_lens: &[usize]) {
        let (command, ids) = self.messages(queue, body_lens);
        self.command(command);
        self.promises.waiting.extend(ids.into_iter().map(|id| (queue.to_owned(), id)));
    }

    /// Submits a send to `node` without expecting a response.
    pub(crate) fn send_in_vain(&mut self, node: NodeId, queue: &str, body_lens: &[usize]) {
        let (command, _) = self.messages(queue, body_lens);
        self.nodes.submit(node, self.session.request(&fixtures::encode(&command)));
        self.session.rewind();
    }

    /// Deletes the selected messages. They are removed from `waiting` beforehand, since the outcome is unknown until
    /// the response.
    pub(crate) fn delete(&mut self, queue: &str, is_selected: impl Fn(usize) -> bool) {
        let of_queue = self.promises.waiting.iter().filter(|(name, _)| name == queue);
        let ids = of_queue.enumerate().filter(|(at, _)| is_selected(*at)).map(|(_, (_, id))| *id);
        let ids: Vec<MessageId> = ids.collect();
        for id in &ids {
            self.promises.waiting.remove(&(queue.to_owned(), *id));
        }
        self.command(Command::Delete { queue: queue.to_owned(), ids });
    }

    fn command(&mut self, command: Command) {
        let (leader, request) = (self.elect(), self.session.request(&fixtures::encode(&command)));
        applied(self.answer(leader, request));
    }
}
