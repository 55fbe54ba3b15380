//! Compares the reported progress with the bytes actually read.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use super::{Stage, open};
use bytes::Bytes;
use engine::api::{Request, Response, Token};
use engine::block::BlockBuilder;
use engine::engine::Config;
use engine::hlc::Hlc;
use engine::ids::{ClusterId, GroupId, MessageId, NodeId, Sequence};
use engine::limits::Limits;
use engine::queue::{Command, Message, Queues, Reply};
use engine::raft::Membership;
use engine::replica::{Effect, Input, Replica};
use engine::storage::disk::Disk;
use engine::storage::{Identity, Store};
use engine::time::{Micros, Now};
use sim::disk::SimDisk;
use std::cell::Cell;
use std::time::Duration;

const GROUP: GroupId = GroupId(0);

fn identity() -> Identity {
    let members = vec![(NodeId(1), "localhost:1".to_owned())];
    Identity::founder(ClusterId::mint([1; 8], GROUP, &members), GROUP, NodeId(1), members)
}

fn config() -> Config {
    let identity = identity();
    Config {
        cluster: identity.cluster,
        group: GROUP,
        node: identity.node,
        founding: Membership::founding(identity.members),
        priority: 0,
        lease_drift_ppm: None,
        election_timeout: Micros::from_millis(150),
        heartbeat_interval: Micros::from_millis(30),
        limits: Limits {
            segment_bytes_max: 200_000,
            snapshot_log_bytes: 1_000_000,
            ..Limits::default()
        },
        seed: 1,
    }
}

/// Proposes a block, steps until idle, and returns the last response.
fn ask(replica: &mut Replica<Queues>, disk: &mut SimDisk, block: Bytes) -> Response<Reply> {
    let now = Now { monotonic: Micros::from_secs(1), ..Now::default() };
    let mut answer = None;
    let request = Request::Propose(block);
    let mut inputs = vec![Input::Client { token: Token(1), request }, Input::Turn];
    while let Some(input) = inputs.pop() {
        let mut effects = Vec::new();
        replica.step(now, input, &mut effects);
        replica.step(now, Input::Turn, &mut effects);
        for effect in effects {
            match effect {
                Effect::Disk(job) => inputs.push(Input::Disk(job.perform(disk))),
                Effect::Respond { response, .. } => answer = Some(response),
                Effect::Send { .. } | Effect::Event(_) => {}
            }
        }
        if inputs.is_empty() && replica.next_deadline() == Some(Micros::ZERO) {
            inputs.push(Input::Turn);
        }
    }
    answer.expect("it answers at once")
}

fn send(ordinals: std::ops::Range<u64>) -> Command {
    let message = |ordinal: u64| {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&ordinal.to_le_bytes());
        let (id, from, to, body) = (MessageId(id), String::new(), "q".to_owned(), vec![7; 100]);
        Message { id, from, to, sent_at: Hlc::ZERO, headers: Vec::new(), body }
    };
    Command::Send { messages: ordinals.map(message).collect() }
}

/// The disk of a node with 30,000 messages, most of them in a snapshot.
fn disk() -> SimDisk {
    let mut disk = SimDisk::new();
    Store::format(&mut disk, &identity()).unwrap();
    let machine = Queues::new(&config().limits);
    let mut replica = Replica::open(config(), machine, Now::default(), &mut disk).unwrap();
    let opened = ask(&mut replica, &mut disk, Bytes::from(BlockBuilder::open_session()));
    let Response::SessionOpened(session) = opened else { panic!("{opened:?}") };
    for sequence in 1..=300 {
        let mut block = BlockBuilder::commands(session, Sequence(sequence), Sequence(sequence));
        block.push_with(|out| send(sequence * 100..sequence * 100 + 100).encode_into(out));
        let sent = ask(&mut replica, &mut disk, Bytes::from(block.finish()));
        assert!(matches!(sent, Response::Applied { .. }), "{sent:?}");
    }
    assert!(replica.status().snapshot_index.0 > 100, "{:?}", replica.status());
    disk
}

/// The progress reports of an opening whose clock advances by `step` at every reading.
fn told(disk: &mut SimDisk, step: Duration) -> Vec<Stage> {
    let (elapsed, mut stages) = (Cell::new(Duration::ZERO), Vec::new());
    let clock = || {
        elapsed.set(elapsed.get() + step);
        elapsed.get()
    };
    let machine = Queues::new(&config().limits);
    let tell = |stage, _| stages.push(stage);
    open(config(), machine, Now::default(), disk, clock, tell).unwrap();
    stages
}

#[test]
fn an_opening_tells_every_second_how_much_is_done_of_what_it_does() {
    let disk = disk();
    let stages = told(&mut disk.clone(), Duration::from_secs(1));
    let (mut read, mut restored) = (Vec::new(), Vec::new());
    for stage in stages {
        match stage {
            Stage::Reading(done, total) => read.push((done, total)),
            Stage::Restoring(done, total) => restored.push((done, total)),
        }
    }
    let files = disk.clone().list().unwrap();
    let log_bytes: u64 = files.iter().map(|(_, len)| len).sum();
    let end = read.last().unwrap().0;
    assert!(end < log_bytes * 2 / 3, "most is never read: {end} of {log_bytes}");
    for (done, total) in &read {
        assert!((end * 4 / 5..=end * 6 / 5).contains(total), "{done} of {total}, and it was {end}");
    }
    assert_eq!(read.last().unwrap().1, end, "then nothing is left");
    assert!(read.is_sorted_by_key(|(done, _)| *done));

    assert!(restored.len() >= 4, "{restored:?}");
    assert!(restored.is_sorted_by(|one, next| one.0 < next.0 && one.1 == next.1), "{restored:?}");
    assert_eq!(restored.last().map(|(done, total)| total - done), Some(0));
}

#[test]
fn an_opening_of_less_than_a_second_tells_nothing() {
    let mut disk = disk();
    let looks = told(&mut disk.clone(), Duration::from_secs(1)).len() as u32;
    assert_eq!(told(&mut disk, Duration::from_millis(990) / looks), []);
}
