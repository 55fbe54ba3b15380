//! Snapshot transfers between replicas: a snapshot crosses a slow link only once, a member can join under load, no
//! snapshot is held in memory as a whole or is too large to send, and a member answers heartbeats while it installs
//! one.

mod ballast;

use ballast::{Ballast, SparseDisk};
use engine::host::{self, Cluster, Host, Packet, Session};
use engine::ids::NodeId;
use engine::limits::bound::lowered::LoweredBoundsGuard;
use engine::limits::{Limits, SNAPSHOT_BYTES_MAX, SNAPSHOT_CHUNK_BYTES_MAX};
use engine::raft::Body;
use engine::replica::Event;
use engine::replica::driver::Input;
use engine::state_machine::StateMachine;
use engine::storage::disk::FileName;
use engine::time::Micros;
use queues::{Queues, fixtures};
use std::collections::VecDeque;

const STEP: Micros = Micros::from_millis(10);
const CHUNK_BYTES: usize = 1_000;
const SNAPSHOT_BYTES: u64 = 100_000;

/// Three members, of which one has missed so much that it needs a snapshot, and is connected through a separate,
/// rate-limited link.
struct Joining<S: StateMachine> {
    cluster: Cluster<S, SparseDisk>,
    limits: Limits,
    session: Session,
    leader: NodeId,
    joiner: NodeId,
    /// The packets queued on the link; `crossed` counts their bytes that are already transmitted.
    link: VecDeque<Packet>,
    crossed: usize,
    /// Bytes of chunks that have arrived.
    moved: u64,
}

fn limits() -> Limits {
    Limits {
        snapshot_log_bytes: 10_000,
        snapshot_chunk_bytes_max: CHUNK_BYTES,
        inflight_bytes_max: 50 * CHUNK_BYTES,
        ..Limits::default()
    }
}

fn bytes_of(packet: &Packet) -> usize {
    match &packet.message.body {
        Body::Snapshot { chunk, .. } => chunk.len(),
        Body::Append { records, .. } => records.iter().map(|it| it.bytes().len()).sum(),
        _ => 0,
    }
}

impl<S: StateMachine> Joining<S> {
    fn new(limits: Limits, machine: impl Fn() -> S) -> Self {
        let mut cluster = Cluster::new((1..=3).map(|node| {
            let identity = host::founder(node, 3);
            let disk = host::formatted(SparseDisk::default(), &identity);
            let config = host::config(&identity, &limits);
            Host::open(config, machine(), host::clocks(Micros::ZERO), disk)
                .expect("the disk is whole")
        }));
        let session = Session::from_response(&cluster.ask_leader(&Session::open_request()));
        let leader = cluster.elect();
        let joiner = NodeId(leader.0 % 3 + 1);
        cluster.cut_off.insert(joiner);
        Self {
            cluster,
            limits,
            session,
            leader,
            joiner,
            link: VecDeque::new(),
            crossed: 0,
            moved: 0,
        }
    }

    fn host(&mut self, node: NodeId) -> &mut Host<S, SparseDisk> {
        self.cluster.host(node)
    }

    fn write(&mut self, command: &[u8]) {
        let request = self.session.request(command);
        self.cluster.submit(self.leader, request);
    }

    /// Advances ten milliseconds, in which the link carries `rate` bytes.
    fn step(&mut self, rate: usize) {
        self.cluster.advance(STEP);
        let Self { cluster, link, joiner, .. } = self;
        let is_away = cluster.cut_off.contains(joiner);
        for _ in 0..4 {
            cluster.round(|cluster, _| {
                link.extend(cluster.network.extract_if(.., |it| it.to == *joiner && !is_away));
            });
        }
        self.crossed += rate;
        while self.link.front().is_some_and(|it| rate > 0 && bytes_of(it) <= self.crossed)
            && let Some(packet) = self.link.pop_front()
        {
            self.crossed -= bytes_of(&packet);
            if let Body::Snapshot { chunk, .. } = &packet.message.body {
                self.moved += chunk.len() as u64;
            }
            let Packet { from, to, message, .. } = packet;
            self.host(to).inbox.push_back(Input::Packet { from, packet: message.into() });
        }
        if self.link.is_empty() {
            self.crossed = 0;
        }
    }

    /// Writes until the leader has purged what the joiner needs, then reconnects the joiner.
    fn leave_behind(&mut self, command: &[u8]) {
        let has = self.host(self.joiner).replica.raft().last_index();
        while self.host(self.leader).replica.raft().base().index <= has {
            self.write(command);
            self.step(0);
        }
        self.cluster.cut_off.clear();
    }

    fn installs(&self) -> usize {
        let events = self.cluster.hosts[&self.joiner].events.iter();
        events.filter(|event| matches!(event, Event::Installed { .. })).count()
    }

    fn lag(&mut self) -> u64 {
        let applied = self.host(self.joiner).replica.applied_index();
        self.host(self.leader).replica.applied_index().0 - applied.0
    }

    fn catch_up(&mut self, rate: usize) {
        for _ in 0..20_000 {
            if self.lag() == 0 {
                return;
            }
            self.step(rate);
        }
        panic!("the member lags by {} entries", self.lag());
    }

    fn snapshot_files(&mut self, node: NodeId) -> usize {
        self.host(node)
            .disk
            .snapshots
            .keys()
            .filter(|it| matches!(it, FileName::Snapshot(_)))
            .count()
    }
}

impl Joining<Ballast> {
    fn with_ballast() -> Self {
        let mut joining = Self::new(limits(), || Ballast::new(SNAPSHOT_BYTES));
        joining.leave_behind(&[1; 2_000]);
        joining
    }

    fn assert_moved_once(&mut self) {
        assert_eq!(self.installs(), 1);
        assert!((SNAPSHOT_BYTES..SNAPSHOT_BYTES + 100).contains(&self.moved), "{}", self.moved);
        let count = self.host(self.leader).replica.machine().count;
        assert_eq!(self.host(self.joiner).replica.machine().count, count);
    }
}

#[test]
fn a_snapshot_crosses_a_link_once_although_each_chunk_takes_several_election_timeouts() {
    let mut joining = Joining::with_ballast();
    joining.catch_up(CHUNK_BYTES / 40);
    joining.assert_moved_once();
}

#[test]
fn a_snapshot_crosses_a_fast_link_once_although_it_pauses() {
    let mut joining = Joining::with_ballast();
    while joining.moved == 0 {
        joining.step(5 * CHUNK_BYTES);
    }
    (0..300).for_each(|_| joining.step(0));
    joining.catch_up(5 * CHUNK_BYTES);
    joining.assert_moved_once();
}

#[test]
fn a_transfer_outlasts_the_leaders_next_snapshots_and_the_member_joins_under_load() {
    let mut joining = Joining::with_ballast();
    let (leader, mut files_max) = (joining.leader, 0);
    // The link is slow until the leader has taken three more snapshots, and then twice as fast as the writes.
    for step in 0..3_000 {
        joining.write(&[1; 1_000]);
        joining.step(if step < 350 { 100 } else { 2_200 });
        files_max = files_max.max(joining.snapshot_files(leader));
    }
    assert!(joining.lag() <= 2, "lags by {}", joining.lag());
    (0..10).for_each(|_| joining.step(2_200));
    joining.assert_moved_once();
    assert_eq!((files_max, joining.snapshot_files(leader)), (3, 2));
}

#[test]
fn nothing_stays_kept_for_a_member_that_falls_silent() {
    let mut joining = Joining::with_ballast();
    let leader = joining.leader;
    while joining.moved == 0 {
        joining.step(CHUNK_BYTES);
    }
    let base = joining.host(leader).replica.raft().base();
    joining.cluster.cut_off.insert(joining.joiner);
    for _ in 0..400 {
        joining.write(&[1; 1_000]);
        joining.step(0);
    }
    assert_eq!(
        (joining.host(leader).replica.raft().base(), joining.snapshot_files(leader)),
        (base, 3)
    );
    (0..6_000).for_each(|_| joining.step(0));
    let raft = joining.host(leader).replica.raft();
    assert_eq!(raft.base(), raft.snapshot().expect("a snapshot").base);
    assert_eq!(joining.snapshot_files(leader), 2);
}

#[test]
fn the_log_that_is_kept_for_a_member_has_a_bound() {
    let _lowered = LoweredBoundsGuard::new([("KEPT_LOG_BYTES_MAX", SNAPSHOT_BYTES)]);
    let mut joining = Joining::with_ballast();
    let (leader, mut entries_max) = (joining.leader, 0);
    // The link is a hundred times slower than the writes.
    for _ in 0..1_500 {
        joining.write(&[1; 1_000]);
        joining.step(10);
        let raft = joining.host(leader).replica.raft();
        entries_max = entries_max.max(raft.last_index().0 - raft.base().index.0);
    }
    // The leader takes a snapshot every hundred entries.
    assert!((400..700).contains(&entries_max), "{entries_max}");
    joining.catch_up(10 * CHUNK_BYTES);
}

#[test]
fn a_snapshot_that_is_damaged_before_it_is_read_back_is_sent_again() {
    let mut joining = Joining::with_ballast();
    let joiner = joining.joiner;
    while joining.snapshot_files(joiner) == 0 {
        joining.step(CHUNK_BYTES);
    }
    let (len, writes) = joining.host(joiner).disk.snapshots.values_mut().next().expect("a file");
    writes.push((*len - 1_000, vec![1].into()));
    joining.catch_up(CHUNK_BYTES);
    let is_damage = |event: &Event| matches!(event, Event::Damaged { is_snapshot: true, .. });
    assert!(joining.host(joiner).events.iter().any(is_damage));
    joining.moved /= 2;
    joining.assert_moved_once();
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_snapshot_beyond_4_gib_is_taken_sent_installed_and_loaded_in_pieces() {
    let limits = Limits { snapshot_log_bytes: 10_000, ..Limits::default() };
    let mut joining = Joining::new(limits, Ballast::default);
    let (leader, joiner, zeros) = (joining.leader, joining.joiner, SNAPSHOT_BYTES_MAX + 1);
    joining.leave_behind(&[1; 2_000]);
    joining.cluster.cut_off.insert(joiner);
    // Only the leader takes a large snapshot.
    let config = host::config(&host::founder(joiner.0, 3), &joining.limits);
    joining.host(joiner).restart(config.clone(), Ballast::new(zeros)).expect("it starts");
    joining.host(leader).replica.machine().grow_to(zeros);
    while joining.host(leader).disk.snapshots.values().all(|(len, _)| *len < 10_000) {
        joining.write(&[1; 2_000]);
        joining.step(0);
    }
    while joining.host(leader).replica.raft().snapshot().expect("a snapshot").bytes < zeros {
        joining.step(0);
    }
    joining.cluster.cut_off.clear();
    joining.catch_up(4 * SNAPSHOT_CHUNK_BYTES_MAX);
    assert!(joining.moved > zeros && joining.installs() == 1);
    let count = joining.host(leader).replica.machine().count;
    assert_eq!(joining.host(joiner).replica.machine().count, count);
    joining.host(joiner).restart(config, Ballast::new(zeros)).expect("it starts");
    joining.catch_up(SNAPSHOT_CHUNK_BYTES_MAX);
    let machine = joining.host(joiner).replica.machine();
    assert_eq!(machine.count, count);
    assert!(machine.held_bytes_max <= 2 * SNAPSHOT_CHUNK_BYTES_MAX);
    for node in [leader, joiner] {
        assert!(joining.host(node).disk.piece_bytes_max <= SNAPSHOT_CHUNK_BYTES_MAX);
    }
}

#[test]
fn chunks_do_not_pile_up_before_a_disk_that_is_slower_than_the_link() {
    let limits = Limits { snapshot_log_bytes: 10_000, ..Limits::default() };
    let mut joining = Joining::new(limits, || Ballast::new(64 << 20));
    joining.leave_behind(&[1; 1_000_000]);
    let (joiner, mut held) = (joining.joiner, Vec::new());
    for _ in 0..200 {
        joining.cluster.advance(STEP);
        joining.cluster.round(|cluster, _| {
            held.append(&mut cluster.host(joiner).jobs);
            let chunks = cluster.network.iter().filter(|it| it.to == joiner);
            joining.moved += chunks.map(bytes_of).sum::<usize>() as u64;
        });
    }
    assert!((4 << 20..=24 << 20).contains(&joining.moved), "{}", joining.moved);
    joining.host(joiner).jobs = held;
    joining.catch_up(4 << 20);
    assert_eq!(joining.installs(), 1);
    assert!(joining.moved < 80 << 20, "{}", joining.moved);
}

#[test]
fn a_member_answers_heartbeats_while_it_frees_its_state_and_restores_the_new_one() {
    let limits = Limits { snapshot_log_bytes: 100_000, ..Limits::default() };
    let mut joining = Joining::new(limits.clone(), || Queues::new(&limits));
    let (leader, joiner) = (joining.leader, joining.joiner);
    for batch in 0..100 {
        joining.cluster.cut_off.clear();
        joining.cluster.cut_off.extend((batch >= 30).then_some(joiner));
        joining.write(&fixtures::encode(&fixtures::send(
            "q",
            batch * 1_000..(batch + 1) * 1_000,
            1,
        )));
        joining.step(usize::MAX / 2);
    }
    (0..20).for_each(|_| joining.step(0));
    joining.cluster.cut_off.clear();
    let mut answers = 0;
    while joining.installs() == 0 {
        joining.cluster.advance(STEP);
        joining.cluster.round(|cluster, node| {
            let is_answer = |it: &&Packet| matches!(it.message.body, Body::AppendResponse { .. });
            if node == joiner && cluster.host(joiner).replica.machine().message_count() == 0 {
                answers += cluster.network.iter().filter(is_answer).count();
            }
        });
    }
    assert!(answers >= 10, "{answers} answers");
    joining.catch_up(usize::MAX / 2);
    joining.host(joiner).replica.machine().check_invariants();
    let digest = joining.host(leader).replica.machine().digest();
    assert_eq!(joining.host(joiner).replica.machine().digest(), digest);
}
