//! The linearizability check of a map's history, with writes that were never answered.

use simulator::embedded::history::{Call, History, Write};

/// The verdict on these calls, one after the other, while 40 writes to key 0 have no answer. Their values are 1 to 40.
fn is_accepted(calls: Vec<Call>) -> bool {
    let history = History::default();
    for value in 1..=40 {
        history.begin(history.now(), &Write { when: vec![], then: vec![(0, Some(value))] });
    }
    calls.into_iter().for_each(|call| history.answer(history.now(), call));
    history.check().is_ok()
}

#[test]
fn many_unanswered_writes_do_not_exhaust_the_search() {
    let reads = (1..=20).map(|revision| Call::Get(0, Some((41 - revision, revision))));
    assert!(is_accepted([Call::Get(0, None)].into_iter().chain(reads).collect()));
}

#[test]
fn a_write_that_nobody_has_seen_can_explain_a_failed_condition() {
    let write = Write { when: vec![(0, None)], then: vec![(0, Some(41))] };
    assert!(is_accepted(vec![Call::Get(0, None), Call::Write(write, None)]));
}

#[test]
fn an_unanswered_write_does_not_excuse_a_stale_read() {
    let history = History::default();
    history.begin(history.now(), &Write { when: vec![], then: vec![(0, Some(1))] });
    for entry in [Some((1, 1)), None, Some((1, 1))] {
        history.answer(history.now(), Call::Get(0, entry));
    }
    assert_eq!(history.check(), Err("porcupine's verdict on 5 calls is Illegal".to_owned()));
}
