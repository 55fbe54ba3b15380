//! Tests of disks that fill up, at any byte of any write, and on a quorum of members at once. Service resumes when
//! space is freed. A failed sync is never followed by another, which would report the dropped page as durable. The seed
//! sweeps of both simulators fill disks as well.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use engine::api::{Rejection, Response, Shortage, Token};
use engine::host::{self, HEALTHY_FOLLOWER_STATUS, Host, Session};
use engine::ids::{LogIndex, NodeId, SessionId};
use engine::limits::{self, Limits};
use engine::raft::{Body, Standing};
use engine::record::EntryKind;
use engine::replica::driver::Input;
use engine::storage::disk::{DiskOp, FileName};
use engine::time::Micros;
use queues::{Command, LeaseRef, Queues, ReceiveMode, Reply, fixtures};
use sim::disk::{SimDisk, UnsyncedOutcome};
use tests::cluster::{self, Cluster};
use tests::commands::{self, applied, proposal, take};
use tests::messages::matched_by;
use tests::single_replica::SingleReplica;
use tests::sole_voter::{SoleVoter, boot, identity};

/// The number of commands in the test workload; each is answered before the next is sent.
const COMMANDS: u64 = 40;

/// Limits so small that the workload creates several segments and snapshots. No disk space is reserved, so no command
/// is refused early.
fn small() -> Limits {
    Limits {
        segment_bytes_max: 2_048,
        snapshot_log_bytes: 2_500,
        snapshot_chunk_bytes_max: 300,
        reserve_bytes: 0,
        ..Limits::default()
    }
}

/// The only voter of a cluster, running a fixed workload that a full disk may block.
struct Node {
    host: Host<Queues, SimDisk>,
    session: Session,
    syncs_after_failure: usize,
}

impl Node {
    fn new() -> Self {
        let disk = host::formatted(SimDisk::with_sector_bytes(64), &identity(1, 1));
        let host = boot(disk, &identity(1, 1), &small());
        Self { host, session: Session::default(), syncs_after_failure: 0 }
    }

    /// Feeds `input` to the node, and runs it until it is idle at the current time.
    fn step(&mut self, input: Input) {
        let is_sync = |op: &&DiskOp| matches!(op, DiskOp::Sync { .. });
        self.host.run_with(input, |host| {
            for job in &host.jobs {
                if host.replica.failure().is_some() {
                    self.syncs_after_failure += job.ops.iter().filter(is_sync).count();
                }
            }
        });
    }

    fn wait(&mut self, span: Micros) {
        self.host.advance(span);
        self.step(Input::Turn);
    }

    /// Opens the session and runs the script until a command gets no immediate response. Three of every four messages
    /// are taken, so that old segments are deleted.
    fn run_script(&mut self) {
        self.step(Input::Request { token: Token(1), who: None, request: Session::open_request() });
        self.resume_script();
    }

    fn resume_script(&mut self) {
        if self.session.id == SessionId::ZERO {
            let Some(opened) = self.host.take_response(Token(1)) else { return };
            self.session = Session::from_response(&opened);
        }
        while self.session.last.0 < COMMANDS && self.answered() == self.session.last.0 {
            let sequence = self.answered() + 1;
            let command = if sequence.is_multiple_of(5) { take("q", 3) } else { send(sequence) };
            let request = self.session.request(&fixtures::encode(&command));
            self.step(Input::Request { token: Token(1), who: None, request });
        }
    }

    fn answered(&self) -> u64 {
        self.host.responses.len() as u64
    }

    /// The number of messages that a restart would find after a power failure now, where `fate` says what happens to
    /// each unsynced disk operation.
    fn messages_after(&self, fate: &UnsyncedOutcome) -> u64 {
        let mut disk = self.host.disk.clone();
        disk.crash_with(|_, _| fate.clone());
        boot(disk, &identity(1, 1), &small()).replica.machine().message_count()
    }

    fn messages(&self) -> u64 {
        self.host.replica.machine().message_count()
    }
}

fn send(ordinal: u64) -> Command {
    commands::send("q", ordinal, 150)
}

/// The minimum number of queued messages after `answers` responses; one more receive may be in flight.
fn least_left(answers: u64) -> u64 {
    let takes = answers / 5;
    (answers - takes).saturating_sub((takes + 1) * 3)
}

/// The space in bytes that a run of the script needs, with a margin.
fn script_bytes() -> u64 {
    let mut node = Node::new();
    node.run_script();
    assert_eq!(node.answered(), COMMANDS);
    node.host.replica.store_size().1 + 4_000
}

/// Space runs out in the middle of a record, a segment header or a snapshot piece. In each case the node stays up,
/// acknowledges nothing meanwhile, and resumes by itself.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_disk_that_fills_up_at_any_byte_holds_a_node_up_and_nothing_more() {
    let mut expected = Node::new();
    expected.run_script();
    let (mut held_up, mut in_snapshots) = (0, 0);
    for room in (0..script_bytes()).step_by(29) {
        let mut node = Node::new();

        node.host.disk.set_room(Some(room));
        node.run_script();
        assert_eq!(node.host.replica.failure(), None, "room for {room} bytes");
        let acknowledged = node.answered();
        if acknowledged == COMMANDS {
            continue;
        }
        held_up += 1;
        let writes_snapshot = node.host.disk.contents(FileName::SnapshotTemporary).is_some();
        in_snapshots += usize::from(writes_snapshot);
        // Every retry still finds the disk full.
        for _ in 0..5 {
            node.wait(limits::SPACE_CHECK_INTERVAL);
        }
        assert_eq!((node.answered(), node.host.replica.failure()), (acknowledged, None), "{room}");
        let status = node.host.replica.status();
        assert!(status.room.is_short && !status.is_fit, "room for {room} bytes");

        // After a power failure now, the node starts and has all acknowledged messages.
        let left = node.messages_after(&UnsyncedOutcome::Lost);
        assert!(left >= least_left(acknowledged), "room for {room} bytes");

        node.host.disk.set_room(None);
        // The blocked write completes at once, and sends are accepted again a little later.
        for _ in 0..5 {
            node.wait(limits::SPACE_CHECK_INTERVAL);
        }
        node.resume_script();
        assert_eq!(node.answered(), COMMANDS, "room for {room} bytes");
        assert_eq!(node.messages(), expected.messages(), "room for {room} bytes");
        node.wait(limits::SPACE_CHECK_INTERVAL);
        assert!(
            node.host.replica.status().is_fit && !node.host.replica.status().room.is_short,
            "{room}"
        );
        assert_eq!(
            node.messages_after(&UnsyncedOutcome::Kept),
            expected.messages(),
            "room for {room} bytes"
        );
    }
    assert!(held_up > 50, "{held_up} rooms were too small");
    assert!(in_snapshots > 5, "{in_snapshots} of them in the middle of a snapshot");
}

/// Any failed sync stops the node, since a later sync could report the dropped data as durable. Acknowledged messages
/// survive a subsequent power failure.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_failed_sync_is_never_followed_by_one_that_vouches_for_the_lost_page() {
    let mut failed = 0;
    for is_full in [false, true] {
        for operations in 0..400 {
            let mut node = Node::new();
            node.host.disk.fail_after(operations, is_full);
            node.run_script();
            // A write that was refused for want of space is tried again, and succeeds.
            node.wait(limits::SPACE_CHECK_INTERVAL);
            let Some(reason) = node.host.replica.failure() else { continue };
            failed += usize::from(is_full);
            assert!(!is_full || reason.contains("sync"), "{reason}");
            assert_eq!(node.syncs_after_failure, 0, "{reason}");
            let acknowledged = node.answered();
            node.wait(Micros::from_secs(5));
            assert_eq!(node.answered(), acknowledged, "a stopped node sends no responses");
            let left = node.messages_after(&UnsyncedOutcome::Lost);
            let least = least_left(acknowledged);
            assert!(left >= least, "{operations}: {left} of {least}");
        }
    }
    assert!(failed > 20, "{failed} syncs failed for want of space");
}

/// The leader of a three-member cluster, with 1,000 bytes of disk space reserved.
fn leading() -> SingleReplica {
    SingleReplica::leading(3, Limits { reserve_bytes: 1_000, ..Limits::default() })
}

const ROOMY: Standing = HEALTHY_FOLLOWER_STATUS;
const SHORT: Standing = Standing { is_short: true, ..HEALTHY_FOLLOWER_STATUS };

/// For `millis`, both followers acknowledge the whole log and report their health as `standings`.
fn hear(node: &mut SingleReplica, standings: [Standing; 2], millis: u64) {
    for _ in 0..millis / 20 {
        for (follower, standing) in (2..).zip(standings) {
            node.acknowledge(follower, standing);
        }
        node.wait(20);
    }
}

fn purge() -> Command {
    Command::Purge { queue: "q".to_owned() }
}

fn entries_about_space(node: &SingleReplica) -> usize {
    let cached = |index| node.raft().cached(LogIndex(index)).expect("the log is short");
    let records = (1..=node.raft().last_index().0).map(cached);
    records.filter(|record| record.kind() == EntryKind::Control).count()
}

#[test]
fn one_short_node_of_three_stops_nobody_and_is_shown() {
    let mut node = leading();
    let session = node.open_session();
    hear(&mut node, [SHORT, ROOMY], 1_000);
    let status = node.host.replica.status();
    assert_eq!(status.room.shortage, None);
    let short: Vec<u64> =
        status.followers.iter().filter(|it| it.is_short).map(|it| it.node.0).collect();
    assert_eq!(short, [2]);
    assert_eq!(node.ask(101, proposal(session, 1, 1, &[send(1)])), None, "it is on its way");
    assert_eq!(entries_about_space(&node), 0);
}

#[test]
fn a_quorum_that_needs_short_nodes_refuses_sends_and_nothing_else_until_there_is_space() {
    let mut node = leading();
    let session = node.open_session();
    hear(&mut node, [SHORT, SHORT], 1_000);
    let shortage = Shortage { short: vec![NodeId(2), NodeId(3)], voters: 3 };
    assert_eq!(node.host.replica.status().room.shortage, Some(shortage.clone()));
    assert_eq!(entries_about_space(&node), 1);
    let refused = node.ask(101, proposal(session, 1, 1, &[send(1)]));
    assert_eq!(refused, Some(Response::Rejected(Rejection::NoSpace(shortage.clone()))));
    let text = shortage.to_string();
    assert!(text.contains("2 of 3 voters") && text.contains("node 2, 3"), "{text}");
    // Commands that free space are accepted, and reads are answered.
    assert_eq!(node.ask(101, proposal(session, 1, 1, &[purge()])), None);
    hear(&mut node, [SHORT, SHORT], 20);
    assert!(matches!(node.answer(101), Some(Response::Applied { .. })));
    // A retry of an applied sequence number is answered, even if it holds a send.
    assert_eq!(node.ask(101, proposal(session, 1, 1, &[send(1)])), None);
    hear(&mut node, [SHORT, SHORT], 20);
    assert!(matches!(node.answer(101), Some(Response::Applied { .. })));

    hear(&mut node, [SHORT, ROOMY], 1_000);
    assert_eq!(node.host.replica.status().room.shortage, None);
    assert_eq!(entries_about_space(&node), 2);
    assert_eq!(node.ask(102, proposal(session, 2, 2, &[send(2)])), None);
}

#[test]
fn a_follower_that_is_away_leaves_a_short_one_needed() {
    let mut node = leading();
    let session = node.open_session();
    // Member 3 does not respond.
    for _ in 0..50 {
        node.acknowledge(2, SHORT);
        node.wait(20);
    }
    let shortage = Shortage { short: vec![NodeId(2)], voters: 3 };
    let refused = node.ask(101, proposal(session, 1, 1, &[send(1)]));
    assert_eq!(refused, Some(Response::Rejected(Rejection::NoSpace(shortage))));
}

#[test]
fn a_leader_that_is_short_hands_over_to_one_that_is_not() {
    let mut node = leading();
    node.host.disk.free_bytes = Some(999);
    hear(&mut node, [SHORT, ROOMY], 500);
    let orders = node.host.sent.iter().filter(|packet| packet.message.body == Body::TimeoutNow);
    let told: Vec<u64> = orders.map(|packet| packet.to.0).collect();
    assert!(!told.is_empty() && told.iter().all(|to| *to == 3), "{told:?}");
}

#[test]
fn disks_that_are_all_full_refuse_sends_though_the_fact_cannot_be_stored() {
    let mut node = leading();
    let session = node.open_session();
    let last = node.raft().last_index().0;
    node.host.disk.free_bytes = Some(0);
    // The followers respond, but store nothing.
    for _ in 0..50 {
        let term = node.raft().term().0;
        for follower in 2..=3 {
            node.hear(follower, matched_by(term, last, SHORT));
        }
        node.wait(20);
    }
    assert_eq!(node.host.replica.status().room.shortage, None, "it is not committed");
    let refused = node.ask(101, proposal(session, 1, 1, &[send(1)]));
    let shortage = Shortage { short: (1..=3).map(NodeId).collect(), voters: 3 };
    assert_eq!(refused, Some(Response::Rejected(Rejection::NoSpace(shortage))));
}

/// When all disks have only their reserved space left, everything except sends still works. The members use the real
/// log store.
#[test]
fn on_full_disks_everything_but_sends_works_and_then_sends_too() {
    let reserve_bytes = 200_000;
    let limits = Limits { reserve_bytes, ..cluster::small_limits() };
    let mut cluster = Cluster::of(1, 3, limits);
    cluster.send(1..=12);
    for node in 1..=3 {
        cluster.member(node).disk.set_room(Some(reserve_bytes - 1_000));
    }
    let is_short = |cluster: &Cluster| {
        cluster.leader().is_some_and(|leader| cluster.status(leader).room.shortage.is_some())
    };
    cluster.run_until("all are short", is_short);
    let assert_refused = |cluster: &mut Cluster| {
        let leader = cluster.leader().unwrap();
        let request = cluster.request(&send(99));
        let answer = cluster.ask(leader, request);
        assert!(matches!(answer, Some(Response::Rejected(Rejection::NoSpace(_)))), "{answer:?}");
        cluster.session.rewind();
    };
    assert_refused(&mut cluster);

    let queue = || "q".to_owned();
    let mode = ReceiveMode::Lease { millis: 60_000 };
    let received = applied(cluster.command(&Command::Receive { queue: queue(), max: 2, mode })).0;
    let Reply::Received { token, deliveries, .. } = received else { panic!("{received:?}") };
    let held = deliveries.iter().map(|it| LeaseRef { position: it.position, token }).collect();
    let settled = applied(cluster.command(&Command::Acknowledge { queue: queue(), held })).0;
    assert_eq!(settled, Reply::Settled(vec![true; 2]));
    cluster.delete([3, 4]);

    // Leadership changes by election, not by transfer.
    let old = cluster.leader().unwrap();
    cluster.cut_off(old);
    cluster.run_until("another leads", |cluster| cluster.leader().is_some_and(|it| it != old));
    cluster.take_all([5]);
    cluster.nodes.cut_off.clear();
    let learner = cluster.join();
    cluster.run_until("it has everything", |cluster| cluster.is_complete(learner));
    assert_eq!(cluster.browse(learner), (6..=12).collect::<Vec<u64>>());
    assert!(is_short(&cluster), "all the while");
    assert_refused(&mut cluster);

    for node in 1..=3 {
        cluster.member(node).disk.set_room(None);
    }
    cluster.run_until("there is space", |cluster| !is_short(cluster));
    cluster.send([13]);
    cluster.take_all(6..=13);
}

#[test]
fn a_purge_frees_the_disk_without_further_sends() {
    let mut node = SoleVoter::new(&small());
    (1..=400).for_each(|ordinal| _ = node.command(&send(ordinal)));
    let mut node = SoleVoter::start(node.host.disk, &identity(1, 1), &small());
    let before = node.host.replica.store_size().1;
    node.open_session();
    node.command(&purge());
    (0..100).for_each(|_| node.wait(limits::SPACE_CHECK_INTERVAL));
    let after = node.host.replica.store_size().1;
    assert!(after < before / 2, "{after} of {before} bytes are left");
}

/// Purging the queue must free disk space even though the log is too short for a regular snapshot, so that no entry is
/// archived yet.
#[test]
fn a_purge_ends_a_shortage() {
    let (data_bytes_max, snapshot_log_bytes) = (200_000, 1_000_000);
    let limits = Limits { reserve_bytes: 40_000, data_bytes_max, snapshot_log_bytes, ..small() };
    let mut cluster = Cluster::of(1, 3, limits);
    let is_short = |cluster: &Cluster| cluster.status(1).room.shortage.is_some();
    for ordinal in 1.. {
        applied(cluster.command(&commands::send("q", ordinal, 10_000)));
        cluster.wait(Micros::from_secs(1));
        if is_short(&cluster) {
            break;
        }
    }
    applied(cluster.command(&purge()));
    cluster.run_until("there is space", |cluster| !is_short(cluster));
    cluster.send([100]);
    cluster.take_all([100]);
}

/// Log entries are deleted only once two later snapshots exist. The second snapshot needs a new entry, and no client
/// writes one in this test.
#[test]
fn a_log_of_dead_entries_does_not_keep_a_quiet_node_short() {
    let (data_bytes_max, snapshot_log_bytes) = (200_000, 1_000_000);
    let limits = Limits { reserve_bytes: 40_000, data_bytes_max, snapshot_log_bytes, ..small() };
    let mut node = SoleVoter::new(&limits);
    for ordinal in 1.. {
        node.command(&commands::send("q", ordinal, 10_000));
        if node.host.replica.status().room.is_short {
            break;
        }
    }
    node.command(&purge());
    let mut shortages = Vec::from_iter((0..50).map(|_| {
        node.wait(limits::SPACE_CHECK_INTERVAL);
        node.host.replica.status().room.shortage.is_some()
    }));
    shortages.dedup();
    assert_eq!(shortages, [false, true, false]);
}

/// The replica queries its disk for free space, which the quota caps.
#[test]
fn a_quota_makes_a_node_short_as_a_small_disk_does() {
    let limits = Limits { reserve_bytes: 10_000, data_bytes_max: 5_000, ..Limits::default() };
    let mut host = SingleReplica::new(1, limits).host;
    host.turn();
    let poll = host.jobs.iter().position(|job| job.ops == [DiskOp::Space]);
    host.complete(poll.expect("it asks at once"));
    host.turn();
    let room = host.replica.status().room;
    assert!(room.is_short, "{room:?}");
    assert!(room.free_bytes.unwrap() <= 5_000 && room.reserve_bytes == 10_000, "{room:?}");
}

#[test]
fn a_lone_node_takes_sends_again_at_twice_its_reserve() {
    let mut node = SingleReplica::leading(1, Limits { reserve_bytes: 1_000, ..Limits::default() });
    let session = node.open_session();
    let mut with_free = |free_bytes| {
        node.host.disk.free_bytes = Some(free_bytes);
        (0..50).for_each(|_| node.wait(20));
        let reserve_bytes = node.host.replica.status().room.reserve_bytes;
        (node.ask(101, proposal(session, 1, 1, &[send(1)])), reserve_bytes)
    };
    // Low disk space triggers a snapshot, whose size increases the space that the node reserves.
    let (_, reserve_bytes) = with_free(999);
    for free_bytes in [10, 2 * reserve_bytes - 1] {
        let (answer, _) = with_free(free_bytes);
        assert!(matches!(answer, Some(Response::Rejected(Rejection::NoSpace(_)))), "{answer:?}");
    }
    let (answer, _) = with_free(2 * reserve_bytes);
    assert!(matches!(answer, Some(Response::Applied { .. })), "{answer:?}");
}
