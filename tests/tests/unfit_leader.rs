//! An unhealthy leader: its followers form a quorum, so clients need not notice, and one of the followers soon takes
//! over.

use engine::host::{Cluster, Session};
use engine::ids::NodeId;
use engine::limits::{ELECTION_TIMEOUT_DEFAULT, HEARTBEAT_INTERVAL_DEFAULT, Limits};
use engine::replica::Replica;
use engine::storage::disk::Lane;
use engine::time::Micros;
use queues::Queues;

const STEP: Micros = Micros::from_millis(1);
const TWO_TIMEOUTS: Micros = Micros(2 * ELECTION_TIMEOUT_DEFAULT.0);

/// What is wrong with the leader.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    /// The leader's disk jobs in this lane (reads or writes) never complete.
    Stalled(Lane),
    /// The leader's wall clock is frozen.
    FrozenClock,
}

/// A three-member cluster whose leader is faulty from its election on.
struct Group {
    nodes: Cluster<Queues>,
    leader: NodeId,
    fault: Fault,
}

impl Group {
    fn new(limits: &Limits, fault: Fault) -> Self {
        let mut nodes = Cluster::in_memory(3, limits, || Queues::new(limits));
        nodes.run_until("a leader that all follow", Cluster::is_settled);
        Self { leader: nodes.elect(), nodes, fault }
    }

    fn leader(&self) -> &Replica<Queues> {
        &self.nodes.hosts[&self.leader].replica
    }

    /// Runs rounds until the cluster is idle. No time passes.
    fn run(&mut self) {
        loop {
            self.nodes.round(|nodes, _| {
                nodes.host(self.leader).jobs.retain(|job| self.fault != Fault::Stalled(job.lane));
            });
            if self.nodes.is_idle() {
                return;
            }
        }
    }

    fn propose(&mut self) {
        self.nodes.submit(self.leader, Session::open_request());
        self.run();
    }

    /// Advances time until another member leads; returns the elapsed time.
    fn time_until_another_leads(&mut self) -> Micros {
        let (mut took, wall) = (Micros::ZERO, self.nodes.host(self.leader).now.wall);
        while self.nodes.leader().is_none_or(|leader| leader == self.leader) {
            assert!(took < Micros::from_secs(10), "it leads for ever");
            took = took + STEP;
            self.nodes.advance(STEP);
            if self.fault == Fault::FrozenClock {
                self.nodes.host(self.leader).now.wall = wall;
            }
            self.run();
        }
        assert!(!self.leader().raft().is_leader(), "the old leader has stepped down");
        took
    }
}

#[test]
fn a_leader_with_a_stalled_disk_still_commits_what_its_followers_store() {
    let mut group = Group::new(&Limits::default(), Fault::Stalled(Lane::Write));
    let durable = group.leader().raft().durable_index();
    for count in 1..=10 {
        group.propose();
        assert_eq!(group.nodes.responses.len(), count, "answered by the followers' disks");
    }
    assert_eq!(group.leader().raft().durable_index(), durable);
}

/// The longest time allowed until leadership has moved: the detection time, plus a heartbeat and one test step.
fn hand_over_max(noticed: Micros) -> Micros {
    noticed + HEARTBEAT_INTERVAL_DEFAULT + STEP
}

#[test]
fn a_leader_whose_disk_stalls_hands_over_within_two_election_timeouts_and_a_heartbeat() {
    let mut group = Group::new(&Limits::default(), Fault::Stalled(Lane::Write));
    group.propose();
    let took = group.time_until_another_leads();
    assert!(took <= hand_over_max(TWO_TIMEOUTS), "{took:?}");
}

/// The leader's committed entries are no longer cached, and its disk reads hang.
#[test]
fn a_leader_that_stops_applying_hands_over_within_two_election_timeouts_and_a_heartbeat() {
    let limits = Limits { log_cache_bytes_max: 0, ..Limits::default() };
    let mut group = Group::new(&limits, Fault::Stalled(Lane::Read));
    group.propose();
    let raft = group.leader().raft();
    assert!(group.leader().applied_index() < raft.commit_index(), "something waits");
    let took = group.time_until_another_leads();
    assert!(took <= hand_over_max(TWO_TIMEOUTS), "{took:?}");
}

/// Detecting a frozen clock takes two one-second measurement windows, plus up to 100 ms of the current window, which is
/// within the drift tolerance.
#[test]
fn a_leader_whose_clock_stands_still_hands_over_within_two_windows_and_a_heartbeat() {
    let mut group = Group::new(&Limits::default(), Fault::FrozenClock);
    let took = group.time_until_another_leads();
    assert!(took <= hand_over_max(Micros::from_millis(2_100)), "{took:?}");
}
