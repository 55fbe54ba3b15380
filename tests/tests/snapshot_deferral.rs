//! With the default limits, a fast log defers large snapshots, within bounds.

use engine::api::Response;
use engine::host::{Cluster, Session};
use engine::ids::NodeId;
use engine::limits::Limits;
use engine::state_machine::{CommandContext, RestoreError, StateMachine};
use engine::time::Micros;

const MIB: usize = 1 << 20;

/// A state with a snapshot of this many bytes.
struct Ballast(usize);

impl StateMachine for Ballast {
    type Reply = ();

    fn validate(&self, _: &[u8]) -> Result<(), ()> {
        Ok(())
    }

    fn apply(&mut self, _: CommandContext, _: &[u8]) {}

    fn query(&self, _: &[u8]) {}

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&vec![0; self.0]);
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        self.0 = bytes.len();
        Ok(())
    }

    fn write_reply((): &(), _: &mut Vec<u8>) {}

    fn read_reply(_: &mut &[u8]) -> Result<(), RestoreError> {
        Ok(())
    }
}

/// The MiB of log between the first two snapshots.
fn interval_mib(limits: &Limits, state_mib: usize, millis_per_mib: u64, free_mib: u64) -> usize {
    let mut cluster = Cluster::in_memory(1, limits, || Ballast(state_mib * MIB));
    cluster.host(NodeId(1)).disk.free_bytes = Some(free_mib << 20);
    let mut session = Session::from_response(&cluster.ask_leader(&Session::open_request()));
    let (command, mut entries, mut snapshots) = (vec![0; MIB], Vec::new(), Vec::new());
    while snapshots.len() < 2 {
        assert!(entries.len() < 400, "snapshots: {snapshots:?}");
        let response = cluster.ask_leader(&session.request(&command));
        assert!(matches!(response, Response::Applied { .. }), "{response:?}");
        let host = cluster.host(NodeId(1));
        entries.push(host.replica.applied_index());
        host.wait(Micros::from_millis(millis_per_mib));
        snapshots.extend(host.replica.raft().snapshot().map(|it| it.last.index));
        snapshots.dedup();
    }
    entries.iter().filter(|it| snapshots[0] < **it && **it <= snapshots[1]).count()
}

#[test]
fn a_fast_log_grows_to_eight_times_its_snapshot_but_not_beyond_256_mib() {
    let intervals = [1, 12, 40].map(|state| interval_mib(&Limits::default(), state, 10, 100_000));
    assert_eq!(intervals, [64, 96, 256]);
}

#[test]
fn a_snapshot_is_not_deferred_beyond_five_seconds_after_the_last() {
    let intervals = [51, 100].map(|millis| interval_mib(&Limits::default(), 20, millis, 100_000));
    assert_eq!(intervals, [99, 64]);
}

#[test]
fn a_configured_interval_or_a_small_disk_prevents_deferral() {
    let configured = Limits { snapshot_log_bytes: 30 << 20, ..Limits::default() };
    assert_eq!(interval_mib(&configured, 20, 10, 100_000), 30);
    let without_reserve = Limits { reserve_bytes: 0, ..Limits::default() };
    assert_eq!(interval_mib(&without_reserve, 20, 10, 100_000), 64);
    assert!(interval_mib(&Limits::default(), 20, 10, 360) <= 64);
}
