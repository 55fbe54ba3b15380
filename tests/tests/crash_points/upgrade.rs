//! The data of every release is upgraded, with a power failure of all nodes after each disk operation in turn.

use bytes::Bytes;
use engine::agreement::LEVEL_MAX;
use engine::api::{BackupRequest, Request, Response};
use engine::host::{self, Cluster, Host};
use engine::ids::NodeId;
use engine::limits::Limits;
use engine::replica::Replica;
use engine::replica::driver::Input;
use engine::storage::Store;
use engine::storage::disk::{Disk, DiskError, DiskOp, FileName};
use engine::time::Micros;
use queues::{Query, Queues, Reply};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use sim::disk::{CrashMode, SimDisk};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;

type Disks = [SimDisk; 3];

/// One node's disk. The history has all disks as they were at first, and after each change of one.
struct RecordingDisk {
    node: usize,
    history: Rc<RefCell<Vec<Disks>>>,
}

impl Disk for RecordingDisk {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, DiskError> {
        self.history.borrow_mut().last_mut().expect("not empty")[self.node].list()
    }

    fn perform(&mut self, op: &DiskOp) -> Result<Bytes, DiskError> {
        let mut history = self.history.borrow_mut();
        if !op.brings_bytes() {
            let last = history.len() - 1;
            history.extend_from_within(last..);
        }
        history.last_mut().expect("not empty")[self.node].perform(op)
    }
}

fn unpack(sample: &Path) -> Disks {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut tar = Command::new("tar");
    tar.arg("-xJf").arg(sample.join("data.tar.xz")).arg("-C").arg(folder.path());
    assert!(tar.status().expect("tar is installed").success());
    ["1", "2", "3"].map(|node| {
        let mut disk = SimDisk::new();
        for entry in folder.path().join(node).read_dir().expect("a data directory") {
            let entry = entry.expect("readable");
            if let Some(file) = entry.file_name().to_str().and_then(FileName::parse) {
                disk.set_contents(file, std::fs::read(entry.path()).expect("readable"));
            }
        }
        disk
    })
}

/// Starts the nodes, and runs until each has a snapshot of the newest level. Their clocks are behind the log, so
/// nothing expires.
fn upgrade<D: Disk>(disks: [D; 3]) -> Cluster<Queues, D> {
    let limits = Limits::default();
    let mut cluster = Cluster::new(disks.map(|mut disk| {
        let config = host::config(&Store::read_identity(&mut disk).expect("an identity"), &limits);
        let now = host::clocks(Micros::ZERO);
        let mut host = Host::open(config, Queues::new(&limits), now, disk).expect("it opens");
        host.checks_invariants = false;
        host.handle(Input::Start(Box::default()));
        (1..=3).for_each(|node| host.replica.note_level(NodeId(node), LEVEL_MAX));
        host
    }));
    let is_raised = |it: &Replica<Queues>| it.agreement().level == LEVEL_MAX;
    cluster.run_until("the raise", |it| it.is_settled() && it.replicas().all(is_raised));
    // A backup makes a node write a snapshot.
    let at_least = cluster.host(NodeId(1)).replica.agreement().since;
    for node in (1..=3).map(NodeId) {
        cluster.submit(node, Request::Backup(BackupRequest::Begin { backup: 1, at_least }));
    }
    let has_snapshot = |it: &Replica<Queues>| it.status().snapshot_index >= at_least;
    cluster.run_until("snapshots", |it| it.is_settled() && it.replicas().all(has_snapshot));
    cluster.replicas().for_each(Replica::check_invariants);
    cluster
}

/// The encoded messages of a queue, with their bodies.
fn browse<D: Disk>(cluster: &mut Cluster<Queues, D>, queue: &str) -> Vec<Bytes> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let query = Query::Browse { queue: queue.into(), after, max: 4_096 };
        let response = cluster.ask_leader(&Request::Query(query.encode().into()));
        let Response::Answer { reply: Reply::Browsed(page), bodies, .. } = response else {
            panic!("{response:?}")
        };
        let Some(last) = page.last() else { return all };
        after = Some(last.place);
        all.extend(bodies);
    }
}

fn check_sample(name: &str) {
    let sample = Path::new("compat").join(name);
    let expected = std::fs::read(sample.join("expected.json")).expect("readable");
    let expected: serde_json::Value = serde_json::from_slice(&expected).expect("JSON");
    let history = Rc::new(RefCell::new(vec![unpack(&sample)]));
    let mut cluster =
        upgrade([0, 1, 2].map(|node| RecordingDisk { node, history: history.clone() }));
    let mut stored = BTreeMap::new();
    for (queue, messages) in expected["queues"].as_object().expect("the queues") {
        stored.insert(queue, browse(&mut cluster, queue));
        assert_eq!(Some(stored[queue].len()), messages.as_array().map(Vec::len), "{queue}");
    }
    let (history, rng) = (history.take(), &mut Xoshiro256PlusPlus::seed_from_u64(1));
    assert!(history.len() > 30, "only {} operations", history.len());
    for (operation, disks) in history.into_iter().enumerate() {
        for mode in [CrashMode::LoseAll, CrashMode::Random] {
            let mut disks = disks.clone();
            disks.iter_mut().for_each(|disk| disk.crash(mode, rng));
            let mut cluster = upgrade(disks);
            for (queue, messages) in &stored {
                let is_intact = browse(&mut cluster, queue) == *messages;
                assert!(is_intact, "{name}, {mode:?} after operation {operation}: queue {queue}");
            }
        }
    }
}

#[test]
#[ignore = "long: `.ci/run interrupted-upgrades`"]
fn a_power_failure_at_any_point_of_an_upgrade_loses_nothing() {
    let samples = Path::new("compat").read_dir().expect("a folder").map(|it| it.expect("readable"));
    let samples = Vec::from_iter(samples.filter(|it| it.path().join("data.tar.xz").exists()));
    assert!(samples.len() >= sim::releases::RELEASES.len());
    samples.iter().for_each(|it| check_sample(&it.file_name().to_string_lossy()));
}
