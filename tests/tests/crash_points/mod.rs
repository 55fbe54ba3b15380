//! A cluster-wide power failure after every disk operation of one member, with every legal outcome for unsynced writes.
//! Each resulting disk must recover with no acknowledged data missing and no data that was never written, and the
//! cluster must resume.
//!
//! The watched member leads, is deposed and has its entries replaced, makes snapshots, falls behind and installs one,
//! fetches missing records, repairs damaged ones, and cleans its segments. `recovery` does the same to a store alone,
//! with exact expectations. Each crash state is recovered on its own, and every nth is also used to restart a whole
//! cluster. The environment variable `CRASH_POINTS_EVERY` sets n; 1 means all.

mod cluster;
mod upgrade;

use cluster::{Cluster, MEMBERS, Node, Nodes, Promises, WATCHED, open};
use engine::api::{Request, Response};
use engine::ids::{LogIndex, NodeId};
use engine::replica::Event;
use engine::state_machine::StateMachine;
use queues::{Query, Reply};
use sim::disk::{SimDisk, UnsyncedOutcome};
use sim::workload::is_intact;
use std::collections::BTreeSet;

/// Queues of the workload.
const QUEUES: [&str; 2] = ["old", "new"];
/// The maximum number of crash states opened per operation, unless `CRASH_POINTS_EVERY` is set.
const STATES_PER_OPERATION: usize = 200;
/// By default, a whole cluster is restarted from one in this many checked crash states.
const RESUME_EVERY: usize = 25;

/// Counts of the crash states that were enumerated and checked.
#[derive(Default, Debug)]
struct Count {
    /// Disk operations of the watched member.
    operations: usize,
    /// The number of disk states that a power failure may leave, summed over all disk operations.
    legal: usize,
    /// How many of the possible crash states were recovered and checked.
    opened: usize,
    /// How many of the checked crash states were also used to restart a whole cluster.
    resumed: usize,
    torn: usize,
    snapshots: usize,
}

/// How many crash states are checked: all, or a sample.
struct Effort {
    states_per_operation: usize,
    resume_every: usize,
}

impl Effort {
    fn asked_for() -> Self {
        match std::env::var("CRASH_POINTS_EVERY").ok().and_then(|text| text.parse().ok()) {
            Some(every) => Self { states_per_operation: usize::MAX, resume_every: every },
            None => Self { states_per_operation: STATES_PER_OPERATION, resume_every: RESUME_EVERY },
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_power_failure_after_any_operation_in_any_legal_way_loses_and_invents_nothing() {
    let effort = Effort::asked_for();
    let mut count = Count::default();
    let mut watch = |nodes: &Nodes, promises: &Promises| {
        let disk = &nodes.hosts[&WATCHED].disk;
        count.operations += 1;
        let legal = disk.crash_state_count();
        count.legal += legal;
        // The start offset varies, so that each operation samples different combinations.
        let stride = legal.div_ceil(effort.states_per_operation).max(1);
        for number in (count.operations % stride..legal).step_by(stride) {
            let left = disk.crash_state(number);
            count.opened += 1;
            check_alone(&nodes.hosts[&WATCHED], left.clone(), promises, &mut count);
            if count.opened % effort.resume_every == 0 {
                count.resumed += 1;
                check_cluster_resumes(nodes, &left, promises);
            }
        }
    };
    let mut cluster = Cluster::new(&mut watch);
    run_workload(&mut cluster);
    let events = &cluster.nodes.hosts[&WATCHED].events;
    assert!(events.iter().any(|event| matches!(event, Event::Truncated { .. })), "no truncation");
    assert!(events.iter().any(|event| matches!(event, Event::Installed { .. })), "no install");
    assert!(cluster.relocations > 0, "no body has moved");
    println!("{count:?}");
    // These thresholds are slightly below the actual counts, so that the test fails if the workload gets weaker.
    assert!(count.operations >= 500 && count.legal >= 10_000, "{count:?}");
    assert!(count.opened >= 9_000 && count.torn > 1_000 && count.snapshots > 1_000, "{count:?}");
    assert_eq!(count.resumed, count.opened / effort.resume_every, "{count:?}");
}

fn run_workload(cluster: &mut Cluster<'_>) {
    lead(cluster);
    for round in 0..4 {
        cluster.send(QUEUES[1], &[100 + 30 * round, 0, 300]);
    }
    be_deposed(cluster);
    // The watched member falls so far behind that it needs a snapshot, but no archived entries.
    cluster.nodes.cut_off.insert(WATCHED);
    for round in 0..8 {
        cluster.send(QUEUES[1], &[350, 200, 10 * round]);
        cluster.delete(QUEUES[1], |_| true);
    }
    cluster.settle();
    // Snapshots, segment rolls and purges; most messages are deleted and some stay.
    for round in 0..6 {
        cluster.send(QUEUES[0], &[100 + 30 * round, 0, 300]);
    }
    for round in 0..16 {
        cluster.send(QUEUES[1], &[150, 90 * (round % 8), 20]);
        cluster.delete(QUEUES[1], |at| at % 4 != 1);
    }
    // The watched member falls behind again, and now also needs archived entries.
    cluster.nodes.cut_off.insert(WATCHED);
    for round in 0..12 {
        cluster.send(QUEUES[1], &[350, 200, 10 * round]);
        cluster.delete(QUEUES[1], |at| at % 3 != 1);
    }
    cluster.settle();
    cluster.idle(3_000);
    repair(cluster);
    // The watched member makes snapshots of its own while most remaining messages are deleted.
    for _ in 0..16 {
        cluster.send(QUEUES[1], &[300, 100]);
        cluster.delete(QUEUES[1], |at| at % 5 != 1);
    }
    cluster.delete(QUEUES[0], |at| at % 6 != 1);
    for _ in 0..6 {
        cluster.send(QUEUES[1], &[500]);
    }
    cluster.settle();
    cluster.idle(3_000);
}

/// Flips a bit in a live message on the watched member. Reads still return the message, fetched from a peer, and the
/// disk is repaired.
fn repair(cluster: &mut Cluster<'_>) {
    let repaired = |cluster: &Cluster<'_>| cluster.nodes.hosts[&WATCHED].replica.wear().repaired;
    let before = repaired(cluster);
    cluster.damage(WATCHED, QUEUES[0]);
    check_messages(cluster, WATCHED);
    cluster.idle(1_000);
    assert!(repaired(cluster) > before, "nothing was repaired");
}

/// Isolates the watched member with unreplicated entries, which the next leader replaces.
fn be_deposed(cluster: &mut Cluster<'_>) {
    cluster.nodes.cut_off.insert(WATCHED);
    cluster.send_in_vain(WATCHED, QUEUES[1], &[200, 200]);
    cluster.send_in_vain(WATCHED, QUEUES[1], &[10]);
    cluster.elect();
    cluster.send(QUEUES[1], &[400]);
    cluster.settle();
}

/// Makes the watched member leader and opens a session.
fn lead(cluster: &mut Cluster<'_>) {
    let leader = cluster.elect();
    if leader != WATCHED {
        cluster.nodes.submit(leader, Request::Transfer { to: Some(WATCHED) });
        cluster.run_until("the transfer", |nodes| nodes.leader() == Some(WATCHED));
    }
    cluster.open_session();
}

/// Recovers the watched member from a crash state, and checks that it remembers everything that it acknowledged.
fn check_alone(before: &Node, left: SimDisk, promises: &Promises, count: &mut Count) {
    let after = open(left, WATCHED, before.now).replica;
    after.check_invariants();
    count.torn += usize::from(after.wear().torn_bytes > 0);
    let (old, new) = (before.replica.raft(), after.raft());
    assert!(
        new.term() >= promises.term,
        "it sent messages in term {} but recovered term {}",
        promises.term,
        new.term()
    );
    if let Some(candidate) = promises.votes.get(&new.term()) {
        assert_eq!(new.voted_for(), Some(*candidate), "its vote of term {}", new.term());
    }
    let settled =
        new.snapshot().map_or(LogIndex::ZERO, |meta| meta.last.index).max(new.base().index);
    count.snapshots += usize::from(new.snapshot().is_some());
    let durable = old.durable_index();
    for (index, term) in promises.committed.range(settled.next()..) {
        let is_promised = *index <= durable && old.term_at(*index) == Some(*term);
        if is_promised {
            assert_eq!(new.term_at(*index), Some(*term), "entry {index} was durable and committed");
        }
    }
    for index in (new.base().index.0 + 1..=new.last_index().0).map(LogIndex) {
        if let Some(term) = new.term_at(index) {
            assert!(
                promises.written.contains(&(index, term)),
                "entry {index} of {term} is invented"
            );
        }
    }
    if let Some(meta) = new.snapshot() {
        let term = promises.committed.get(&meta.last.index);
        assert_eq!(term, Some(&meta.last.term), "the snapshot is of what was committed");
    }
}

/// Restarts all members after a power failure; checks that nothing acknowledged is lost and that the cluster makes
/// progress.
fn check_cluster_resumes(nodes: &Nodes, left: &SimDisk, promises: &Promises) {
    let disks = MEMBERS.map(|id| {
        let mut disk = if id == WATCHED { left } else { &nodes.hosts[&id].disk }.clone();
        disk.crash_with(|_, _| UnsyncedOutcome::Lost);
        disk
    });
    let mut cluster = Cluster::on(disks, promises.clone(), nodes.hosts[&WATCHED].now);
    if cluster.promises.committed.is_empty() {
        return;
    }
    cluster.open_session();
    cluster.send(QUEUES[1], &[77, 1_000]);
    cluster.settle();
    cluster.idle(1_000);
    for (index, term) in &promises.committed {
        for (id, node) in &cluster.nodes.hosts {
            if *index > node.replica.raft().base().index {
                assert_eq!(node.replica.term_at(*index), Some(*term), "entry {index} on {id}");
            }
        }
    }
    let mut digests = BTreeSet::new();
    for id in MEMBERS {
        check_messages(&mut cluster, id);
        let node = &cluster.nodes.hosts[&id];
        node.replica.machine().check_invariants();
        digests.insert(node.replica.machine().digest());
    }
    assert_eq!(digests.len(), 1, "equal state at equal index");
}

/// Checks that a member's queues hold every acknowledged message, byte for byte, and none that was never sent.
fn check_messages(cluster: &mut Cluster<'_>, id: NodeId) {
    let mut found = BTreeSet::new();
    for queue in QUEUES {
        let query = Query::Browse { queue: queue.to_owned(), after: None, max: 4_096 };
        let request = Request::QueryStale(query.encode().into());
        let Response::Stale { reply: Reply::Browsed(browsed), bodies, .. } =
            cluster.answer(id, request)
        else {
            panic!("node {id} does not answer");
        };
        assert_eq!(browsed.len(), bodies.len());
        for body in &bodies {
            let message = queues::Message::decode(body).expect("a message of ours");
            let is_intact = is_intact(message.id, &message.body);
            assert!(is_intact, "node {id} has other bytes of {}", message.id);
            assert!(found.insert((queue.to_owned(), message.id)), "{} is there twice", message.id);
        }
    }
    let lost: Vec<_> = cluster.promises.waiting.difference(&found).collect();
    assert!(lost.is_empty(), "node {id} lost {lost:?}");
    let invented: Vec<_> = found.difference(&cluster.promises.sent).collect();
    assert!(invented.is_empty(), "nobody sent {invented:?}, which node {id} has");
}
