//! The only voter of a cluster, on a simulated disk that completes every job at once.
//!
//! Submits client requests to the replica and returns the responses. Next: `engine::host` for the loop.

use crate::commands::applied;
use engine::api::{Request, Response, Token};
use engine::host::{self, GROUP, Host, Session};
use engine::ids::{ClusterId, NodeId};
use engine::limits::Limits;
use engine::replica::driver::Input;
use engine::storage::Identity;
use engine::storage::disk::DiskOp;
use engine::time::{Micros, Now};
use queues::{Command, Message, Queues, Reply, fixtures};
use sim::disk::SimDisk;

/// The identity of the only node of a new cluster; the cluster id is derived from `random`.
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

/// Starts a node on a formatted disk, and lets its election timeout pass.
#[must_use]
pub fn boot(disk: SimDisk, identity: &Identity, limits: &Limits) -> Host<Queues, SimDisk> {
    let config = host::config(identity, limits);
    let mut host = Host::open(config, Queues::new(limits), Now::default(), disk).expect("a log");
    host.now.monotonic = Micros::from_secs(1);
    host.run(Input::Turn);
    host
}

/// A single-node cluster and its client. Every method panics if the node fails or does not respond at once.
#[derive(Debug)]
pub struct SoleVoter {
    /// The replica under test, with its disk.
    pub host: Host<Queues, SimDisk>,
    /// The client session that [`Self::command`] uses.
    pub session: Session,
    /// The number of disk reads that requests have caused.
    pub reads: usize,
}

impl SoleVoter {
    /// A new node with the identity `identity(1, 1)`, and an open session.
    #[must_use]
    pub fn new(limits: &Limits) -> Self {
        let identity = identity(1, 1);
        let mut node = Self::start(host::formatted(SimDisk::new(), &identity), &identity, limits);
        node.open_session();
        node
    }

    /// As [`Self::new`], with this heartbeat interval and an election timeout of five times as much.
    #[must_use]
    pub fn with_heartbeat_interval(limits: &Limits, interval: Micros) -> Self {
        let identity = identity(1, 1);
        let mut config = host::config(&identity, limits);
        config.heartbeat_interval = interval;
        config.election_timeout = Micros(5 * interval.0);
        let disk = host::formatted(SimDisk::new(), &identity);
        let host = Host::open(config, Queues::new(limits), Now::default(), disk).expect("a log");
        let mut node = Self { host, session: Session::default(), reads: 0 };
        node.wait(Micros(10 * interval.0));
        node.open_session();
        node
    }

    /// A node on a disk that has a log. No session is open.
    #[must_use]
    pub fn start(disk: SimDisk, identity: &Identity, limits: &Limits) -> Self {
        Self { host: boot(disk, identity, limits), session: Session::default(), reads: 0 }
    }

    /// Submits a request and returns the response.
    pub fn ask(&mut self, request: Request) -> Response<Reply> {
        self.host.run_with(Input::Request { token: Token(1), who: None, request }, |host| {
            let ops = host.jobs.iter().flat_map(|job| &job.ops);
            self.reads += ops.filter(|op| matches!(op, DiskOp::Read { .. })).count();
        });
        assert_eq!(self.host.replica.failure(), None);
        self.host.take_response(Token(1)).expect("it answers at once")
    }

    /// Advances the monotonic clock, but not the wall clock.
    pub fn wait(&mut self, span: Micros) {
        self.host.now.monotonic = self.host.now.monotonic + span;
        self.host.run(Input::Turn);
        assert_eq!(self.host.replica.failure(), None);
    }

    /// Replaces the session with a new one.
    pub fn open_session(&mut self) {
        self.session = Session::from_response(&self.ask(Session::open_request()));
    }

    /// Applies the session's next command. Returns the reply and the delivered messages.
    pub fn command(&mut self, command: &Command) -> (Reply, Vec<Message>) {
        let request = self.session.request(&fixtures::encode(command));
        applied(self.ask(request))
    }
}
