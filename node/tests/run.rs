//! Runs `node::run` in this process, with test doubles for its disk and observer.
#![cfg(not(feature = "sim"))]
#![allow(clippy::unwrap_used, reason = "a test may fail")]

use bytes::BytesMut;
use engine::ids::{ClusterId, GroupId, NodeId};
use engine::replica::Event;
use engine::replica::driver::Output;
use engine::storage::disk::{DiskError, DiskOp, Job, JobDone};
use engine::storage::{Identity, Store};
use engine::time::Now;
use engine::wire::client::{Caller, Greeting, Hello};
use engine::wire::{self, TailCheck};
use node::claims::DirectoryIdRegistry;
use node::clock::SystemClock;
use node::disk::{Directory, FileDisk};
use node::{DiskPort, NodeConfig, NodeError, Observer, Ports, Shutdown};
use queues::Reply;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

/// Formats the directory of a single-node cluster, whose node elects itself and so writes to disk at once.
fn format(home: &Path) -> NodeConfig {
    let members = vec![(NodeId(1), "127.0.0.1:0".to_owned())];
    let cluster = ClusterId([1; 16]);
    let identity = Identity::founder(cluster, GroupId(0), NodeId(1), members);
    let mut disk = FileDisk::create(home).unwrap();
    Store::format(disk.recovery(), &identity).unwrap();
    NodeConfig::new(identity)
}

fn run<D: DiskPort>(
    config: NodeConfig,
    disk: D,
    shutdown: Shutdown,
    observer: Option<Box<dyn Observer>>,
) -> Result<(), NodeError> {
    let claims = DirectoryIdRegistry::default();
    let (clock, window) = (SystemClock, None);
    let ports = Ports { disk, claims, clock, seed: 1, shutdown, window, observer };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(node::run(config, ports))
}

/// A disk whose syncs fail once the node runs.
struct FailingDisk {
    files: FileDisk,
    done: Option<UnboundedSender<JobDone>>,
    /// The number of submitted writes that required a sync.
    writes: Arc<AtomicU64>,
}

impl DiskPort for FailingDisk {
    type Recovery = Directory;

    fn recovery(&mut self) -> &mut Directory {
        self.files.recovery()
    }

    fn start(&mut self, done: UnboundedSender<JobDone>) {
        self.done = Some(done);
    }

    fn submit(&mut self, job: Job) {
        let is_synced = job.ops.iter().any(|op| matches!(op, DiskOp::Sync { .. }));
        self.writes.fetch_add(u64::from(is_synced), Ordering::Relaxed);
        let error = DiskError {
            operation: "sync",
            file: "a file".to_owned(),
            reason: "I/O error".to_owned(),
            is_full: false,
            is_medium: true,
        };
        let report = job.failed_at(0, error);
        self.done.as_ref().unwrap().send(report).unwrap();
    }
}

#[test]
fn a_failed_sync_stops_the_node_and_is_not_tried_again() {
    let home = tempfile::tempdir().unwrap();
    let config = format(home.path());
    let writes = Arc::new(AtomicU64::new(0));
    let files = FileDisk::open(home.path()).unwrap();
    let disk = FailingDisk { files, done: None, writes: writes.clone() };
    let shutdown: Shutdown = Box::pin(std::future::pending());
    let error = run(config, disk, shutdown, None).unwrap_err();
    assert!(matches!(error, NodeError::Disk { .. }), "{error}");
    assert!(error.to_string().contains("sync of a file failed: I/O error"), "{error}");
    assert_eq!(writes.load(Ordering::Relaxed), 1);
}

/// Asks the node to stop as soon as it leads.
struct StopWhenLeading {
    stop: Option<oneshot::Sender<()>>,
    events: Arc<Mutex<Vec<Event>>>,
}

impl Observer for StopWhenLeading {
    fn on_output(&mut self, _: Now, output: &Output<Reply>) {
        let Output::Event(event) = output else { return };
        self.events.lock().unwrap().push(event.clone());
        let is_led = matches!(event, Event::Role { leader: Some(_), .. });
        if let Some(stop) = self.stop.take_if(|_| is_led) {
            stop.send(()).unwrap();
        }
    }
}

#[test]
fn an_observer_sees_the_election_and_a_shutdown_releases_the_directory() {
    let home = tempfile::tempdir().unwrap();
    let config = format(home.path());
    let (stop, stopped) = oneshot::channel();
    let events = Arc::new(Mutex::new(Vec::new()));
    let shutdown: Shutdown = Box::pin(async move { stopped.await.unwrap() });
    let observer = StopWhenLeading { stop: Some(stop), events: events.clone() };
    let disk = FileDisk::open(home.path()).unwrap();
    run(config, disk, shutdown, Some(Box::new(observer))).unwrap();
    let leads = |event: &Event| matches!(event, Event::Role { leader: Some(NodeId(1)), .. });
    assert!(events.lock().unwrap().iter().any(leads));
    FileDisk::open(home.path()).unwrap();
}

/// Without it, the leader never registers the new address of a node that moves right after it has joined.
#[test]
fn a_node_without_a_membership_tells_peers_its_address() {
    let home = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}", node::launcher::free_ports(1).unwrap()[0]);
    let (cluster, group, node) = (ClusterId([1; 16]), GroupId(0), NodeId(2));
    let identity = Identity { cluster, group, node, address: address.clone(), members: Vec::new() };
    Store::format(FileDisk::create(home.path()).unwrap().recovery(), &identity).unwrap();
    let disk = FileDisk::open(home.path()).unwrap();
    let (stop, stopped) = oneshot::channel();
    let running = std::thread::spawn(move || {
        run(NodeConfig::new(identity), disk, Box::pin(async { stopped.await.unwrap() }), None)
    });
    let mut stream = loop {
        assert!(!running.is_finished());
        match TcpStream::connect(&address) {
            Ok(stream) => break stream,
            Err(_) => std::thread::sleep(Duration::from_millis(10)),
        }
    };

    let peer = Caller::Peer { cluster, group, from: NodeId(1), to: node, address: String::new() };
    let mut buffer = BytesMut::new();
    wire::write_frame(&mut buffer, &Hello::new(peer), &[], TailCheck::Frame);
    stream.write_all(&buffer.split()).unwrap();
    while let missing @ 1.. = wire::missing_bytes(&buffer) {
        let mut part = vec![0; missing];
        stream.read_exact(&mut part).unwrap();
        buffer.extend(part);
    }
    let frame = wire::take_frame(&mut buffer).unwrap().unwrap();
    let Greeting::Welcome(welcome) = wire::decode("a greeting", &frame.head).unwrap() else {
        panic!("the node has refused its peer")
    };
    let listed = Vec::from_iter(welcome.view.nodes.into_iter().map(|it| (it.node, it.address)));
    assert_eq!(listed, [(node, address)]);
    stop.send(()).unwrap();
    running.join().unwrap().unwrap();
}
