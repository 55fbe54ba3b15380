//! While the live messages fit on a disk, garbage and dropped messages cause no rejection.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use engine::agreement::LEVEL_MAX;
use engine::api::Response;
use engine::limits::Limits;
use queues::{Command, Retention, fixtures};
use tests::cluster::Cluster;
use tests::commands::{applied, send, take};

const BODY_BYTES: usize = 16_000;
/// With the last two, the default thresholds would let the log, or the garbage behind one old message, fill the disk.
const DISK_BYTES: [u64; 3] = [3 << 20, 1_400_000, 700_000];

/// Has the default thresholds of compaction and snapshots, at 1/256 of their size.
fn cluster_with(data_bytes_max: u64) -> Cluster {
    let usual = Limits::default();
    let limits = Limits {
        slack_bytes: usual.slack_bytes / 256,
        snapshot_log_bytes: usual.snapshot_log_bytes / 256,
        segment_bytes_max: 64_000,
        reserve_bytes: 160_000,
        data_bytes_max,
        ..usual
    };
    let mut cluster = Cluster::of(data_bytes_max, 3, limits);
    cluster.raise_level(LEVEL_MAX);
    cluster
}

/// Unlike `Cluster::command`, does not retry.
fn apply(cluster: &mut Cluster, command: &Command) {
    let (leader, request) = (cluster.elect(), cluster.request(command));
    let response = cluster.ask(leader, request).unwrap();
    let room = cluster.status(leader).room;
    assert!(!matches!(response, Response::Rejected(_)), "{response:?} with {room:?}");
}

/// Enough messages to fill the disk three times.
fn flood(disk_bytes: u64) -> impl Iterator<Item = u64> {
    (1_000..).take(3 * disk_bytes as usize / BODY_BYTES)
}

#[test]
fn one_old_message_does_not_pin_the_segments_after_it() {
    for disk_bytes in DISK_BYTES {
        let mut cluster = cluster_with(disk_bytes);
        cluster.send([1]);
        for number in flood(disk_bytes) {
            apply(&mut cluster, &send("flood", number, BODY_BYTES));
            apply(&mut cluster, &take("flood", 1));
        }
        cluster.take_all([1]);
    }
}

#[test]
fn small_messages_do_not_pin_the_rest_of_their_entries() {
    for disk_bytes in DISK_BYTES {
        let mut cluster = cluster_with(disk_bytes);
        for number in flood(disk_bytes) {
            let mut messages = vec![fixtures::message("flood", number, vec![0; BODY_BYTES])];
            messages
                .extend((number % 4 == 0).then(|| fixtures::message("q", number << 20, vec![])));
            apply(&mut cluster, &Command::Send { messages });
            apply(&mut cluster, &take("flood", 1));
        }
    }
}

#[test]
fn dropped_messages_yield_and_the_largest_queue_loses_first() {
    for disk_bytes in DISK_BYTES {
        let mut cluster = cluster_with(disk_bytes);
        for queue in ["q", "flood"] {
            let retention = Retention { max_messages: Some(1), ..Retention::default() };
            applied(cluster.command(&Command::Configure { queue: queue.into(), retention }));
        }
        cluster.send(0..=10);
        flood(disk_bytes).for_each(|it| apply(&mut cluster, &send("flood", it, BODY_BYTES)));
        let leader = cluster.elect();
        let status = cluster.member(leader).replica.machine().dropped_status().unwrap();
        assert!(status.queues.contains(&("q".into(), 10)), "{status:?}");
        assert_eq!(status.kept + status.totals.evicted, 9 + flood(disk_bytes).count() as u64);
    }
}

#[test]
fn compaction_ends_a_shortage_that_another_program_has_caused() {
    let mut cluster = cluster_with(u64::MAX);
    cluster.send([1]);
    for number in 1_000..1_050 {
        apply(&mut cluster, &send("flood", number, BODY_BYTES));
        apply(&mut cluster, &take("flood", 1));
    }
    (1..=3).for_each(|node| cluster.member(node).disk.set_room(Some(100_000)));
    cluster.run_until("space is low", |it| it.status(1).room.is_short);
    cluster.run_until("space is free", |it| !it.status(1).room.is_short);
    cluster.send([2]);
    cluster.take_all([1, 2]);
}
