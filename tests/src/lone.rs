//! The only voter of a cluster, on a simulated disk that completes every job at once.
//!
//! Submits client requests to the replica and returns the responses. Next: `sim::disk` for the disk.

use bytes::Bytes;
use engine::api::{CommandError, Request, Response, Token};
use engine::block::BlockBuilder;
use engine::engine::Config;
use engine::hlc::Hlc;
use engine::ids::{ClusterId, GroupId, MessageId, NodeId, Sequence, SessionId};
use engine::limits::Limits;
use engine::queue::{Command, Message, Queues, Reply};
use engine::raft::Membership;
use engine::replica::{Effect, Input, Replica};
use engine::storage::disk::DiskOp;
use engine::storage::{Identity, Store};
use engine::time::{Micros, Now};
use sim::disk::SimDisk;

const GROUP: GroupId = GroupId(0);

/// The identity of a cluster's only founder; the cluster id is derived from `random`.
#[must_use]
pub fn identity(random: u8, node: u64) -> Identity {
    let members = vec![(NodeId(node), format!("localhost:{node}"))];
    let cluster = ClusterId::mint([random; 8], GROUP, &members);
    Identity::founder(cluster, GROUP, NodeId(node), members)
}

/// Limits so small that a few dozen messages trigger snapshots and purge segments.
#[must_use]
pub fn small_limits() -> Limits {
    Limits { segment_bytes_max: 2_048, snapshot_log_bytes: 4_096, ..Limits::default() }
}

/// A single-node cluster.
#[derive(Debug)]
pub struct Lone {
    /// The node's simulated disk.
    pub disk: SimDisk,
    /// The replica under test.
    pub replica: Replica<Queues>,
    /// The clock readings passed to the replica.
    pub now: Now,
    /// The number of disk reads since the node started.
    pub reads: u64,
}

impl Lone {
    /// A node with an empty disk.
    ///
    /// # Panics
    /// If the log cannot be created.
    #[must_use]
    pub fn new(identity: &Identity) -> Self {
        Self::with_limits(identity, small_limits())
    }

    /// Like [`Self::new`], with custom limits.
    ///
    /// # Panics
    /// If the log cannot be created.
    #[must_use]
    pub fn with_limits(identity: &Identity, limits: Limits) -> Self {
        let mut disk = SimDisk::new();
        Store::format(&mut disk, identity).expect("an empty disk");
        Self::start_with(disk, identity, limits)
    }

    /// A node on a disk that has a log.
    ///
    /// # Panics
    /// If the log cannot be opened.
    #[must_use]
    pub fn start(disk: SimDisk, identity: &Identity) -> Self {
        Self::start_with(disk, identity, small_limits())
    }

    /// Like [`Self::start`], with custom limits.
    ///
    /// # Panics
    /// If the log cannot be opened.
    #[must_use]
    pub fn start_with(mut disk: SimDisk, identity: &Identity, limits: Limits) -> Self {
        let config = Config {
            cluster: identity.cluster,
            group: GROUP,
            node: identity.node,
            founding: Membership::founding(identity.members.clone()),
            priority: 0,
            lease_drift_ppm: None,
            election_timeout: Micros::from_millis(150),
            heartbeat_interval: Micros::from_millis(30),
            limits: limits.clone(),
            seed: 1,
        };
        let now = Now { monotonic: Micros::from_secs(1), ..Now::default() };
        let machine = Queues::new(&limits);
        let replica = Replica::open(config, machine, Now::default(), &mut disk);
        let mut node = Self { disk, replica: replica.expect("a whole log"), now, reads: 0 };
        node.step(Input::Turn);
        node
    }

    /// Feeds an input and steps until the node is idle; returns the last response.
    ///
    /// # Panics
    /// If the node fails.
    pub fn step(&mut self, input: Input) -> Option<Response<Reply>> {
        let mut answer = None;
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let mut effects = Vec::new();
            self.replica.step(self.now, input, &mut effects);
            self.replica.step(self.now, Input::Turn, &mut effects);
            self.replica.check_invariants();
            for effect in effects {
                match effect {
                    Effect::Disk(job) => {
                        let reads = job.ops.iter().filter(|op| matches!(op, DiskOp::Read { .. }));
                        self.reads += reads.count() as u64;
                        inputs.push(Input::Disk(job.perform(&mut self.disk)));
                    }
                    Effect::Respond { response, .. } => answer = Some(response),
                    Effect::Send { .. } | Effect::Event(_) => {}
                }
            }
            if inputs.is_empty() && self.replica.next_deadline() == Some(Micros::ZERO) {
                inputs.push(Input::Turn);
            }
        }
        assert_eq!(self.replica.failure(), None);
        answer
    }

    /// Submits a request and returns the response.
    ///
    /// # Panics
    /// If the node does not respond at once.
    pub fn ask(&mut self, request: Request) -> Response<Reply> {
        self.step(Input::Client { token: Token(1), request }).expect("it answers at once")
    }

    /// Lets time pass.
    pub fn wait(&mut self, span: Micros) {
        self.now.monotonic = self.now.monotonic + span;
        self.step(Input::Turn);
    }

    /// Opens a session.
    ///
    /// # Panics
    /// If the response is not `SessionOpened`.
    pub fn open_session(&mut self) -> SessionId {
        match self.ask(Request::Propose(Bytes::from(BlockBuilder::open_session()))) {
            Response::SessionOpened(session) => session,
            other => panic!("{other:?}"),
        }
    }

    /// Applies a command, the `sequence`th of its session, and gets its result with the bodies.
    ///
    /// # Panics
    /// If the response is not `Applied`.
    pub fn command(
        &mut self,
        session: SessionId,
        sequence: u64,
        command: &Command,
    ) -> (Result<Reply, CommandError>, Vec<Bytes>) {
        let mut block = BlockBuilder::commands(session, Sequence(sequence), Sequence(sequence));
        block.push_with(|out| command.encode_into(out));
        match self.ask(Request::Propose(Bytes::from(block.finish()))) {
            Response::Applied { mut results, bodies, .. } => (results.remove(0), bodies),
            other => panic!("{other:?}"),
        }
    }
}

/// The id of the `ordinal`th message.
#[must_use]
pub fn id(ordinal: u64) -> MessageId {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&ordinal.to_le_bytes());
    MessageId(id)
}

/// A command that sends the `ordinal`th message, whose body is `bytes` long.
#[must_use]
pub fn send(queue: &str, ordinal: u64, bytes: usize) -> Command {
    send_many(queue, ordinal..ordinal + 1, bytes)
}

/// A command that sends one message per ordinal, each with a body of `bytes` bytes.
#[must_use]
pub fn send_many(queue: &str, ordinals: std::ops::Range<u64>, bytes: usize) -> Command {
    let message = |ordinal| {
        let (id, to, body) = (id(ordinal), queue.into(), vec![ordinal as u8; bytes]);
        let (from, sent_at, headers) = (String::new(), Hlc::ZERO, Vec::new());
        Message { id, from, to, sent_at, headers, body }
    };
    Command::Send { messages: ordinals.map(message).collect() }
}
