//! A hosted machine without an engine.

use super::backend::Encoded;
use super::*;
use crate::replicable::InMemory;
use crate::{MapCommand, ReplicatedMap};
use engine::ids::Term;

type Map = ReplicatedMap<u64, u64>;

const AT: CommandContext =
    CommandContext { term: Term(1), index: LogIndex(7), log_time: Hlc(1), offset: 0 };

fn hosted() -> Hosted<Map> {
    let bounds = Bounds { backlog_bytes: 1_000, piece_bytes: 16 };
    Hosted::new(Box::new(Encoded(InMemory::<Map>::default())), Build::of::<Map>(), bounds)
        .expect("it has no store")
}

fn insert(key: u64) -> Vec<u8> {
    codec::encode_command::<InMemory<Map>>(&MapCommand::Insert {
        key,
        value: key,
        ttl_millis: None,
    })
}

fn snapshot(machine: &mut Hosted<Map>) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.begin_snapshot();
    while !machine.snapshot_piece(0, &mut bytes) {
        machine.wait();
    }
    bytes
}

fn restore(machine: &mut Hosted<Map>, mut bytes: &[u8]) -> Result<RestoreProgress, RestoreError> {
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
    assert!(!machine.prepare_advance(Hlc(2)) && machine.is_waiting());
    assert!(replies.iter().all(Hosted::<Map>::is_pending));
    machine.wait();
    assert!(!machine.is_waiting() && machine.prepare_advance(Hlc(2)));
    assert_eq!(format!("{:?}", replies[9]), "Written(10)");
}

#[test]
fn a_node_stops_rather_than_skip_a_committed_command() {
    let mut machine = hosted();
    machine.advance(AT.index, AT.log_time);
    let replies = [machine.apply(AT, b"\x01\xa7Unknown"), machine.apply(AT, &insert(1))];
    machine.tidy();
    machine.wait();
    let failure = machine.failure().expect("it has failed");
    assert!(failure.contains("at entry 7") && failure.contains("`version_of`"), "{failure}");
    assert!(replies.iter().all(Hosted::<Map>::is_pending));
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
    bytes[0] = 2;
    assert_eq!(restore(&mut other, &bytes), Err(RestoreError::Version { version: 2 }));
    (bytes[0], bytes[7]) = (1, 0xc1);
    assert!(restore(&mut other, &bytes).is_err());
    assert!(other.failure().is_some_and(|it| it.contains("does not decode as this build's state")));
}
