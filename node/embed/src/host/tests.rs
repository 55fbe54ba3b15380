//! A hosted machine without an engine.

use super::backend::Encoded;
use super::reply::describe_reply;
use super::*;
use crate::replicable::InMemory;
use crate::{MapCommand, MapReply, ReplicatedMap};
use engine::ids::Term;

type Map = ReplicatedMap<u64, u64>;

const AT: CommandContext =
    CommandContext { term: Term(1), index: LogIndex(7), log_time: Hlc(1), offset: 0 };

fn hosted() -> Hosted {
    let bounds =
        Bounds { backlog_bytes: 1_000, piece_bytes: 16, unsent_bytes: 100, ..Bounds::DEFAULT };
    Hosted::new(Box::new(Encoded::<Map>(InMemory::default())), Build::of::<Map>(), bounds)
        .expect("it has no store")
}

fn insert(key: u64) -> Vec<u8> {
    codec::encode_command(1, &MapCommand::Insert { key, value: key, ttl_millis: None })
        .expect("numbers")
}

fn words(reply: &DeferredReply) -> String {
    reply.with_bytes(describe_reply::<MapReply<u64, u64>>)
}

fn snapshot(machine: &mut Hosted) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.begin_snapshot();
    while !machine.snapshot_piece(0, &mut bytes) {
        machine.wait();
    }
    bytes
}

fn restore(machine: &mut Hosted, mut bytes: &[u8]) -> Result<RestoreProgress, RestoreError> {
    machine.begin_restore();
    loop {
        match machine.restore_piece(&mut bytes, true, 1)? {
            RestoreProgress::Paused => machine.wait(),
            end => return Ok(end),
        }
    }
}

#[test]
fn no_entry_is_taken_while_the_backlog_is_full() {
    let mut machine = hosted();
    let replies: Vec<_> = (0..10).map(|key| machine.apply(AT, &insert(key))).collect();
    assert!(!machine.admit_entry(AT.term) && machine.is_waiting());
    assert!(replies.iter().all(DeferredReply::is_pending));
    machine.wait();
    assert!(!machine.is_waiting() && machine.admit_entry(AT.term));
    assert_eq!(words(&replies[9]), "Written(10)");
}

#[test]
fn a_node_stops_rather_than_skip_a_committed_command() {
    let mut machine = hosted();
    machine.advance(AT.index, AT.log_time);
    let replies = [machine.apply(AT, b"\x01\xa7Unknown"), machine.apply(AT, &insert(1))];
    machine.submit();
    machine.wait();
    let failure = machine.failure().expect("it has failed");
    assert!(failure.contains("at entry 7") && failure.contains("`version_of`"), "{failure}");
    assert!(replies.iter().all(DeferredReply::is_pending));
}

#[test]
fn a_snapshot_that_is_cut_short_garbled_or_newer_is_refused() {
    let mut machine = hosted();
    machine.apply(AT, &insert(1));
    let mut bytes = snapshot(&mut machine);
    let mut other = hosted();
    (0..bytes.len()).for_each(|len| {
        assert_eq!(restore(&mut other, &bytes[..len]), Ok(RestoreProgress::NeedsBytes))
    });
    assert_eq!(restore(&mut other, &bytes), Ok(RestoreProgress::Done));
    assert_eq!(snapshot(&mut other), bytes);
    bytes[0] = 3;
    assert_eq!(restore(&mut other, &bytes), Err(RestoreError::Version { version: 3 }));
    (bytes[0], bytes[7]) = (1, 0xc1);
    assert!(restore(&mut other, &bytes).is_err());
    assert!(other.failure().is_some_and(|it| it.contains("does not decode as this build's state")));
}

#[test]
fn queries_wait_until_the_loop_has_sent_the_earlier_replies() {
    let mut machine = hosted();
    let query = codec::encode_query(&crate::MapQuery::Get { key: 1 }).expect("a number");
    let replies: Vec<_> = (0..20).map(|_| machine.query(&query)).collect();
    for computed in [8, 16, 20] {
        machine.submit();
        (0..3).for_each(|_| machine.wait());
        assert_eq!(replies.iter().filter(|it| !it.is_pending()).count(), computed);
    }
}

#[test]
fn all_entries_that_are_due_expire_at_once() {
    let mut machine = hosted();
    machine.context.version = 2;
    let command = |it: MapCommand<u64, u64>| codec::encode_command(1, &it).expect("numbers");
    (0..2_000).for_each(|key| {
        drop(machine.apply(AT, &command(MapCommand::Insert { key, value: 0, ttl_millis: Some(1) })))
    });
    machine.advance(AT.index, Hlc::from_millis(9));
    let reply = machine.apply(AT, &command(MapCommand::Remove { key: 1_999 }));
    machine.submit();
    machine.wait();
    assert_eq!(words(&reply), "Removed(false)");
}
