//! Applying entries that a member must first read back from its disk.
//!
//! Includes cases that fuzzing found. Next: the log reads (fetches) in `engine::engine`.

use engine::hlc::Hlc;
use engine::host::{Host, config, founder};
use engine::ids::{LogIndex, NodeId, Term};
use engine::limits::Limits;
use engine::raft::Message;
use engine::record::{EntryKind, Record};
use engine::replica::Event;
use engine::replica::driver::Input;
use engine::storage::disk::{DiskOp, Lane};
use engine::time::Micros;
use queues::Queues;
use tests::messages::{append, position};
use tests::raft_disk::{record, records, sealed, sized_record};
use tests::single_replica::SingleReplica;

/// A new follower in a three-node cluster.
fn follower() -> Host<Queues> {
    SingleReplica::new(3, Limits::default()).host
}

/// A follower that has stored these entries of term 1, none known to be committed, and was then restarted.
fn restarted_with(records: Vec<Record>) -> Host<Queues> {
    let (mut host, limits) = (follower(), Limits::default());
    hear(&mut host, 2, append(1, position(0, 0), 0, records));
    host.perform_jobs();
    host.restart(config(&founder(1, 3), &limits), Queues::new(&limits)).expect("the log is whole");
    host
}

/// Delivers the message and runs one turn of the event loop. Disk jobs stay pending.
fn hear(host: &mut Host<Queues>, from: u64, message: Message) {
    host.step(Input::Packet { from: NodeId(from), packet: message.into() });
    host.turn();
}

/// The entries applied since the last call.
fn applied(host: &mut Host<Queues>) -> Vec<(LogIndex, Term)> {
    let of = |event| match event {
        Event::Applied { index, term, .. } => Some((index, term)),
        _ => None,
    };
    host.events.drain(..).filter_map(of).collect()
}

/// After a restart entry 2 of term 1 is on disk only. The leader of term 2 replaces it and commits
/// the replacement with the same append. The disk still has the old entry when it is read to apply.
#[test]
fn an_entry_that_was_replaced_is_not_applied_though_the_disk_still_has_it() {
    let mut host = restarted_with(records(1, &[1, 1]));
    hear(&mut host, 3, append(2, position(1, 1), 2, records(2, &[2])));
    host.jobs.sort_by_key(|job| job.lane == Lane::Write);
    assert!(matches!(host.jobs[0].ops[0], DiskOp::Read { .. }), "entry 1 has to be read");
    (0..host.jobs.len()).for_each(|_| host.complete(0));
    let expected = [(LogIndex(1), Term(1)), (LogIndex(2), Term(2))];
    assert_eq!(applied(&mut host), expected);
}

/// Four megabytes are committed at once. They are applied over several back-to-back event loop turns, with messages
/// handled in between, so that a busy member is not mistaken for a failed one.
#[test]
fn a_long_log_is_applied_in_turns_that_let_heartbeats_in() {
    const ENTRIES: u64 = 40;
    let mut host = follower();
    let records = (1..=ENTRIES).map(|index| sized_record(index, 1, Hlc(index), 100_000)).collect();
    hear(&mut host, 2, append(1, position(0, 0), ENTRIES, records));
    let flushes = host.jobs.iter().filter(|job| job.lane == Lane::Write).count();
    assert_eq!(flushes, 1, "one flush");
    assert_eq!(host.replica.next_deadline(), Some(Micros::ZERO), "more can be applied at once");
    let mut turns = 0;
    while host.replica.status().applied_index < LogIndex(ENTRIES) {
        host.events.clear();
        host.turn();
        let count = applied(&mut host).len();
        assert!((1..=3).contains(&count), "a turn applies about 256 KiB, not {count} entries");
        turns += 1;
    }
    assert!(turns >= 10);
    assert_ne!(host.replica.next_deadline(), Some(Micros::ZERO));
}

#[test]
fn nothing_is_applied_at_or_after_an_entry_that_cannot_be() {
    // An entry that this build cannot decode, as if a newer build had written it.
    let unknown = sealed(2, 1, record(2, 1).hlc(), EntryKind::Commands, &[1, 0, 0, 0, 99]);
    let mut host = restarted_with(vec![record(1, 1), unknown, record(3, 1)]);
    hear(&mut host, 2, append(1, position(1, 3), 3, Vec::new()));
    (0..host.jobs.len()).for_each(|_| host.complete(0));
    assert!(host.replica.failure().is_some_and(|reason| reason.contains("entry 2")));
    assert_eq!(applied(&mut host), [(LogIndex(1), Term(1))]);
    assert_eq!(host.replica.status().applied_index, LogIndex(1));
}
