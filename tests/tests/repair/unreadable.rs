//! A read error counts as damage and is not fatal: the data is repaired from other members.

use engine::ids::NodeId;
use engine::limits::Limits;
use engine::raft::Body;
use engine::storage::disk::{Disk, FileName};
use tests::cluster::{Cluster, small_limits};

#[test]
fn a_record_that_cannot_be_read_is_healed_from_a_follower_and_the_node_lives() {
    for number in [1, 7, 30] {
        let mut cluster = Cluster::new(2);
        cluster.send(1..=40);
        let leader = cluster.leader().expect("a leader exists");
        assert!(cluster.make_unreadable(leader, number) > 0);
        cluster.take_all(1..=40);
        assert_eq!(cluster.pulled, 1, "only the unreadable record is fetched");
        assert_eq!(cluster.reports(leader).damaged.len(), 1);
        cluster.run_until("it is durable again", |cluster| cluster.is_complete(leader));
        assert!(cluster.nodes.replicas().all(|replica| replica.failure().is_none()));
    }
}

/// Many entries are read at once for a lagging follower, and one of them is unreadable.
#[test]
fn a_follower_gets_what_surrounds_an_entry_that_its_leader_cannot_read() {
    let limits = Limits { segment_bytes_max: 65_536, snapshot_log_bytes: 20_000, ..small_limits() };
    for bad in [2, 17, 31] {
        let mut cluster = Cluster::of(bad, 3, limits.clone());
        let leader = cluster.leader().expect("a leader exists");
        let follower = leader % 3 + 1;
        cluster.cut_off(follower);
        cluster.send(1..=40);
        assert!(cluster.make_unreadable(leader, bad) > 0);
        cluster.is_dropped = |body| matches!(body, Body::TimeoutNow);
        cluster.nodes.cut_off.clear();
        cluster.run_until("it has caught up", |cluster| cluster.is_complete(follower));
        assert_eq!((cluster.pulled, cluster.reports(follower).installs), (1, 0));
        assert_eq!(cluster.reports(leader).damaged.len(), 1);
    }
}

/// If the leader cannot read the snapshot that a follower needs, the follower gets a newer snapshot.
#[test]
fn a_snapshot_that_cannot_be_read_is_made_anew_for_the_follower_that_needs_it() {
    let mut cluster = Cluster::with_laggard(1);
    let leader = cluster.leader().expect("two of three");
    let newest = FileName::Snapshot(cluster.status(leader).snapshot_index);
    let bytes = cluster.member(leader).disk.contents(newest).expect("it is saved").len() as u64;
    assert!(cluster.member(leader).disk.make_unreadable(newest, bytes / 2, 1));
    cluster.send([61]);
    cluster.run_until("it lacks nothing", |cluster| cluster.is_complete(3));
    let FileName::Snapshot(index) = newest else { panic!("not a snapshot") };
    assert!(cluster.reports(leader).damaged.contains(&(index, true)));
    assert!(cluster.reports(3).installs > 0);
    cluster.hand_over(3);
    cluster.take_all(1..=61);
}

/// An unreadable record neither stops the cleaning of its segment nor affects its neighbours.
#[test]
fn a_segment_is_cleaned_although_one_of_its_records_cannot_be_read() {
    let limits = Limits { slack_bytes: 8_192, ..small_limits() };
    let mut cluster = Cluster::of(3, 3, limits);
    cluster.send(1..=20);
    let leader = cluster.leader().expect("a leader exists");
    let follower = leader % 3 + 1;
    let first = |cluster: &mut Cluster| {
        let files = cluster.member(follower).disk.list().expect("a simulated directory");
        files.into_iter().find(|(file, _)| matches!(file, FileName::Segment(_))).expect("one").0
    };
    let oldest = first(&mut cluster);
    assert!(cluster.make_unreadable(follower, 3) > 0 && cluster.make_unreadable(follower, 4) > 0);
    // One message in five stays. The first segments must be cleaned before later ones can be freed.
    for first in (21..=140).step_by(20) {
        cluster.send(first..first + 20);
        cluster.delete((first..first + 20).filter(|number| number % 5 > 0));
    }
    cluster.run_until("it was cleaned", |cluster| {
        let segments = cluster.nodes.hosts[&NodeId(follower)].replica.store_size().0;
        segments < 20 && cluster.is_complete(follower)
    });
    assert!(first(&mut cluster) > oldest, "it was cleaned");
    let mut damaged = cluster.reports(follower).damaged;
    damaged.dedup();
    assert_eq!(damaged.len(), 2, "each record is reported separately");
    assert_eq!(cluster.pulled, 2);
    cluster.hand_over(follower);
    cluster.take_all((1..=140).filter(|number| *number <= 20 || number % 5 == 0));
}
