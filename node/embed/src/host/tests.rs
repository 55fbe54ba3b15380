//! A hosted machine without an engine.

use super::backend::Encoded;
use super::reply::describe_reply;
use super::*;
use crate::replicable::InMemory;
use crate::{LeaseId, Machine, MapCommand, MapQuery, MapReply, Migration, ReplicatedMap, Storage};
use engine::ids::Term;
use serde::{Deserialize, Serialize};

type Map = ReplicatedMap<u64, u64>;

const AT: state_machine::CommandContext = state_machine::CommandContext {
    term: Term(1),
    index: LogIndex(7),
    log_time: Hlc(1),
    offset: 0,
};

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
    assert!(failure.contains("at entry 7") && failure.contains("same key type"), "{failure}");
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
    bytes[0] = 4;
    assert_eq!(restore(&mut other, &bytes), Err(RestoreError::Version { version: 4 }));
    (bytes[0], bytes[7]) = (1, 0xc1);
    assert!(restore(&mut other, &bytes).is_err());
    assert!(other.failure().is_some_and(|it| it.contains("does not decode as this build's state")));
}

#[test]
fn queries_wait_until_the_loop_has_sent_the_earlier_replies() {
    let mut machine = hosted();
    let query = codec::encode_query(&MapQuery::Get { key: 1 }).expect("a number");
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

#[derive(Default, Serialize, Deserialize)]
struct Count<const VERSION: u8>(u8, Vec<Option<Option<u8>>>);

impl From<Count<1>> for Count<2> {
    fn from(old: Count<1>) -> Self {
        assert!(old.0 != 1, "this state cannot be migrated");
        // MessagePack has no `Some(None)`.
        Self(old.0, vec![Some((old.0 != 3).then_some(0)); 10])
    }
}

macro_rules! count {
    ($version:literal, $migration:expr) => {
        impl Machine for Count<$version> {
            const NAME: &str = "count";
            const VERSION: u8 = $version;
            const VERSION_MIN: u8 = $version;
            const MIGRATION: Option<Migration<Self>> = $migration;
            type Command = ();
            type Query = ();
            type Reply = ();

            fn apply(&mut self, _: CommandContext, (): ()) {
                self.0 += 1;
            }

            fn query(&self, (): ()) {}
        }
    };
}

count!(1, None);
count!(2, Some(Migration::from_older::<Count<1>>()));

fn counting() -> Hosted {
    let build = Build::of::<Count<2>>();
    let backend = build.open(Storage::unused()).expect("it has no store");
    Hosted::new(backend, build, Bounds::DEFAULT).expect("it has no store")
}

#[test]
fn a_trial_holds_only_for_the_state_that_it_has_seen() {
    let mut machine = counting();
    machine.advance(AT.index, AT.log_time);
    machine.submit();
    machine.wait();
    let command = codec::encode_command(1, &()).expect("a unit");
    let ask = |machine: &mut Hosted, is_settled, seconds| {
        let answer = machine.can_migrate(2, is_settled, Micros::from_secs(seconds));
        machine.submit();
        assert_eq!(machine.progress().filter(|_| answer.is_none()), None, "a trial is no stall");
        machine.wait();
        answer
    };
    assert_eq!([false, false, true, false].map(|it| ask(&mut machine, it, 0)), [None; 4]);
    machine.apply(AT, &command);
    assert_eq!([0, 40].map(|it| ask(&mut machine, true, it)), [None, Some(false)]);
    machine.apply(AT, &command);
    assert_eq!(ask(&mut machine, true, 4_039), Some(false), "commands go on after a slow failure");
    assert_eq!([4_040, 4_040].map(|it| ask(&mut machine, true, it)), [None, Some(true)]);
}

#[test]
fn a_trial_fails_if_the_result_cannot_be_stored() {
    for (count, bytes_max, can_migrate) in
        [(2, u64::MAX, true), (3, u64::MAX, false), (2, 1, false)]
    {
        let mut machine = counting();
        machine.context.state_bytes_max = bytes_max;
        machine.advance(AT.index, AT.log_time);
        (0..count)
            .for_each(|_| drop(machine.apply(AT, &codec::encode_command(1, &()).expect("a unit"))));
        assert_eq!(machine.can_migrate(2, true, Micros::ZERO), None);
        machine.submit();
        machine.wait();
        assert_eq!(machine.can_migrate(2, true, Micros::ZERO), Some(can_migrate), "{count}");
    }
}

fn newest() -> Hosted {
    let mut machine = hosted();
    (machine.context.version, machine.level) = (3, engine::agreement::LEVEL_MAX);
    machine.advance(AT.index, AT.log_time);
    machine
}

/// The reply after one step of the worker.
fn step(machine: &mut Hosted, command: &[u8]) -> String {
    let reply = machine.apply(AT, command);
    machine.submit();
    machine.wait();
    words(&reply)
}

fn run(machine: &mut Hosted, command: MapCommand<u64, u64>) -> String {
    step(machine, &codec::encode_command(1, &command).expect("numbers"))
}

#[test]
fn a_log_with_a_value_that_an_older_build_could_not_apply_opens() {
    let nested = |depth| {
        [
            &b"\x01\x81\xa6Insert\x82\xa3key\x07\xa5value"[..],
            &b"\x81\xa3Not".repeat(depth),
            b"\xa3Any",
        ]
        .concat()
    };
    let test = move || {
        let mut machine = newest();
        for (depth, reply) in
            [(64, "Written(1)"), (998, "Written(2)"), (999, "Undecodable"), (99_999, "Undecodable")]
        {
            assert!(step(&mut machine, &nested(depth)).starts_with(reply), "{depth}");
        }
        assert_eq!(restore(&mut hosted(), &snapshot(&mut machine)), Ok(RestoreProgress::Done));
        // Nor is such a value admitted beside an older member.
        let check = machine.build.hooks.expect("it is a map").check_applicable;
        assert_eq!(
            [(62, 9), (63, 9), (63, 10)].map(|(depth, level)| check(&nested(depth), level).is_ok()),
            [true, false, true]
        );
    };
    let worker = std::thread::Builder::new().stack_size(8 << 20).spawn(test).expect("a thread");
    worker.join().expect("the test passes");
}

#[test]
fn a_release_wakes_one_of_many_waiters() {
    let mut machine = newest();
    for number in 1..=50 {
        run(&mut machine, MapCommand::LockOrWait { key: 0, value: 0, ttl_millis: 9_000 });
        let query =
            codec::encode_query(&MapQuery::Lease(LeaseId::new(0, number))).expect("numbers");
        let waiting = codec::encode_reply(&MapReply::<u64, u64>::Waiting(number), 99);
        machine.watch(&codec::encode_watch(&query, codec::KnownReply::of_bytes(&waiting)));
    }
    for number in 1..50 {
        let mut woken = Vec::new();
        machine.take_woken(&mut woken);
        assert_eq!(woken, [number]);
        run(&mut machine, MapCommand::RevokeLease(LeaseId::new(0, number)));
    }
}

#[test]
fn commands_between_the_pieces_of_a_snapshot_or_digest_do_not_change_it() {
    let change = |machine: &mut Hosted, value: u64| {
        let key = codec::fingerprint::chain(0, value) % 40;
        run(
            machine,
            match value % 4 {
                0 => MapCommand::Remove { key },
                1 => MapCommand::LockOrWait { key, value, ttl_millis: 9 },
                kind => MapCommand::Insert { key, value, ttl_millis: (kind == 2).then_some(9) },
            },
        );
    };
    let [mut idle, mut saving, mut hashing] = [(); 3].map(|()| {
        let mut machine = newest();
        (0..60).for_each(|value| change(&mut machine, value));
        machine
    });
    let mut bytes = Vec::new();
    saving.begin_snapshot();
    for value in 60.. {
        change(&mut saving, value);
        if saving.snapshot_piece(0, &mut bytes) {
            break;
        }
    }
    assert_eq!(bytes, snapshot(&mut idle));
    assert_eq!(restore(&mut idle, &bytes), Ok(RestoreProgress::Done));

    let digest = |machine: &mut Hosted, between: &dyn Fn(&mut Hosted, u64)| {
        machine.begin_digest();
        (60..).find_map(|value| {
            between(machine, value);
            machine.poll_digest().inspect(|_| assert!(value > 80, "it has taken one step"))
        })
    };
    assert_eq!(digest(&mut hashing, &change), digest(&mut idle, &|it, _| it.wait()));
}

#[test]
fn a_new_leader_gives_a_lease_its_whole_time_once() {
    let mut machine = newest();
    run(&mut machine, MapCommand::Lock { key: 0, value: 0, ttl_millis: 100 });
    let query = codec::encode_query(&MapQuery::Lease(LeaseId::new(0, 1))).expect("numbers");
    for (term, millis, is_held) in
        [(2, 10, true), (2, 5_000, true), (3, 5_099, true), (4, 5_100, false)]
    {
        machine.admit_entry(Term(term));
        machine.advance(AT.index, Hlc::from_millis(millis));
        let reply = machine.query(&query);
        let saved = snapshot(&mut machine);
        assert_eq!(restore(&mut machine, &saved), Ok(RestoreProgress::Done));
        assert_eq!(words(&reply) == "Leased(1)", is_held, "at {millis} ms");
        machine.submit();
    }
}
