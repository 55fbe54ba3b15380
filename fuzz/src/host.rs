//! The replica that the fuzz targets share: its limits, its simulated disk, and how an input picks a disk job.
//!
//! Changing any of these changes the meaning of saved fuzz inputs. Next: `engine::host`, which checks the invariants
//! after every step.

use engine::engine::Config;
use engine::host;
use engine::ids::NodeId;
use engine::limits::Limits;
use engine::raft::Membership;
use engine::storage::disk::Lane;
use engine::time::Micros;
use queues::Queues;
use sim::disk::{SimDisk, UnsyncedOutcome};

pub(crate) use engine::host::{CLUSTER, GROUP};

/// The number of members; their ids start at 1.
pub(crate) const MEMBERS: u64 = 3;

pub(crate) type Host = host::Host<Queues, SimDisk>;

/// Limits that are low enough to be reached within one fuzz run.
fn limits() -> Limits {
    Limits {
        log_cache_bytes_max: 1_024,
        batch_bytes_target: 512,
        inflight_entries_max: 4,
        uncommitted_bytes_max: 4_096,
        waiting_requests_max: 8,
        sessions_max: 4,
        segment_bytes_max: 4_096,
        dedup_window_millis: 200,
        ..Limits::default()
    }
}

fn config(node: u64) -> Config {
    let founding = Membership::new((1..=MEMBERS).map(NodeId).collect());
    Config { founding, ..host::config(&host::founder(node, MEMBERS), &limits()) }
}

/// A new member with an empty log.
pub(crate) fn start(node: u64) -> Host {
    let disk = host::formatted(SimDisk::new(), &host::founder(node, MEMBERS));
    Host::open(config(node), Queues::new(&limits()), host::clocks(Micros::ZERO), disk)
        .expect("the disk was just formatted")
}

/// Simulates a power failure and restarts the node. `decide` chooses what happens to each unsynced write.
pub(crate) fn crash(host: &mut Host, mut decide: impl FnMut() -> UnsyncedOutcome) {
    host.disk.crash_with(|_, _| decide());
    host.restart(config(host.replica.raft().node().0), Queues::new(&limits()))
        .expect("no crash that a disk allows makes a log unusable");
    host.replica.check_invariants();
}

/// Completes the pending disk job at index `which`, modulo the number of jobs in `lane`, if there is any. The last job
/// in that I/O queue moves to the freed index.
pub(crate) fn complete(host: &mut Host, lane: Lane, which: usize) -> bool {
    let places = Vec::from_iter((0..host.jobs.len()).filter(|at| host.jobs[*at].lane == lane));
    let Some(&last) = places.last() else { return false };
    host.jobs.swap(places[which % places.len()], last);
    host.complete(last);
    true
}

pub(crate) fn assert_running(host: &Host) {
    assert_eq!(host.replica.failure(), None, "a node gave up on a disk that works");
}
