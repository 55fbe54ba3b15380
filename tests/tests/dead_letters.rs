//! Tests of messages that reach their delivery limit; `queue_model` covers random histories.

#![allow(clippy::unwrap_used, reason = "a test may fail")]

use engine::limits::Limits;
use engine::state_machine::{RestoreError, StateMachine};
use queues::{Command, Invalid, Reply, Retention, Sent};
use tests::queues::{CheckedQueues, message};

const LEASE_MILLIS: u64 = 100;

/// Queues in which `orders` has a limit of two deliveries per message.
fn with_limit(dead_letter: Option<&str>) -> CheckedQueues {
    let mut queues = CheckedQueues::new(Limits::default());
    assert_eq!(queues.set("orders", after_two(dead_letter)), Reply::Configured);
    queues
}

fn after_two(dead_letter: Option<&str>) -> Retention {
    let dead_letter = dead_letter.map(Into::into);
    Retention { max_deliveries: Some(2), dead_letter, ..Retention::default() }
}

/// Leases all available messages and nacks them at once, `times` times.
fn fail(queues: &mut CheckedQueues, queue: &str, times: usize) {
    for _ in 0..times {
        let (held, _) = queues.lease(queue, 100, LEASE_MILLIS);
        queues.nack(queue, held, 0);
    }
}

#[test]
fn a_message_given_back_after_its_last_delivery_goes_to_the_end_of_the_dead_letter_queue() {
    let mut queues = with_limit(Some("dead"));
    let sent = queues.send("orders", 1).receipt;
    let other = queues.send("dead", 2).receipt;
    fail(&mut queues, "orders", 1);
    assert_eq!(queues.positions("orders"), [sent.position]);
    queues.woken();
    fail(&mut queues, "orders", 1);
    assert_eq!(queues.positions("orders"), []);
    assert_eq!(queues.positions("dead"), [other.position, sent.position]);
    assert_eq!(queues.woken(), 1, "whoever watches the dead-letter queue is told");
    let (orders, dead) = (queues.info("orders"), queues.info("dead"));
    assert_eq!((orders.dead_lettered_total, orders.dropped_total), (1, 0));
    assert_eq!((dead.available, dead.sent_total), (2, 2));
    // The dead letter is the original message, with its two earlier deliveries counted.
    let (_, deliveries) = queues.lease("dead", 100, LEASE_MILLIS);
    assert_eq!(deliveries[1].position, sent.position);
    assert_eq!((deliveries[0].attempt, deliveries[1].attempt), (1, 3));
    assert_eq!(queues.send("orders", 1), Sent { receipt: sent, duplicate: true });
}

#[test]
fn a_lease_that_runs_out_counts_like_a_nack_and_a_delay_puts_nothing_off() {
    let mut queues = with_limit(Some("dead"));
    let first = queues.send("orders", 1).receipt.position;
    let second = queues.send("orders", 2).receipt.position;
    fail(&mut queues, "orders", 1);
    let (held, _) = queues.lease("orders", 100, LEASE_MILLIS);
    queues.nack("orders", vec![held[1]], 5_000);
    assert_eq!(queues.positions("dead"), [second], "no delivery is left that could be put off");
    queues.wait(LEASE_MILLIS);
    assert_eq!(
        queues.positions("dead"),
        [second, first],
        "in the order in which they were given up"
    );
    assert_eq!(queues.feeder.machine.next_deadline(), None);
}

#[test]
fn without_a_dead_letter_queue_the_message_is_dropped_and_counted() {
    let mut queues = with_limit(None);
    let receipt = queues.send("orders", 1).receipt;
    fail(&mut queues, "orders", 2);
    let info = queues.info("orders");
    assert_eq!((info.available, info.dropped_total, info.dead_lettered_total), (0, 1, 0));
    assert_eq!(queues.send("orders", 1), Sent { receipt, duplicate: true });
}

#[test]
fn the_limits_of_the_dead_letter_queue_count_from_the_move() {
    let mut queues = with_limit(Some("dead"));
    let retention =
        Retention { max_age_millis: Some(1_000), max_messages: Some(2), ..Retention::default() };
    queues.set("dead", retention);
    for number in 0..3 {
        queues.send("orders", number);
    }
    queues.wait(5_000);
    fail(&mut queues, "orders", 2);
    let moved = queues.feeder.context.log_time;
    assert_eq!((queues.info("dead").available, queues.info("dead").dropped_total), (2, 1));
    assert_eq!(queues.feeder.machine.next_deadline(), Some(moved.after_millis(1_000)));
    queues.wait(1_000);
    assert_eq!((queues.info("dead").available, queues.info("dead").dropped_total), (0, 3));
}

#[test]
fn a_dead_letter_can_be_sent_back_by_a_nack_and_circles_only_with_its_receivers() {
    let mut queues = with_limit(Some("dead"));
    let dead_letter = Some("orders".into());
    let back = Retention { max_deliveries: Some(1), dead_letter, ..Retention::default() };
    queues.set("dead", back);
    let position = queues.send("orders", 1).receipt.position;
    for round in 1..4 {
        fail(&mut queues, "orders", 2);
        assert_eq!(
            (queues.positions("orders"), queues.positions("dead")),
            (vec![], vec![position])
        );
        fail(&mut queues, "dead", 1);
        assert_eq!(
            (queues.positions("orders"), queues.positions("dead")),
            (vec![position], vec![])
        );
        assert_eq!(queues.browse("orders", None, 1)[0].attempts, 3 * round);
    }
}

#[test]
fn a_browse_goes_through_dead_letters_page_by_page_and_so_it_does_after_a_restart() {
    let mut queues = with_limit(Some("dead"));
    for number in 0..700 {
        let queue = if number % 3 == 0 { "dead" } else { "orders" };
        queues.send(queue, number);
        if number % 50 == 49 {
            fail(&mut queues, "orders", 2);
        }
    }
    // The dedup window expires for some of the ids.
    queues.wait(Limits::default().dedup_window_millis - 400);
    let all = queues.browse("dead", None, 4_000);
    assert!(all.len() == 700 && all.is_sorted_by(|one, other| one.place < other.place));
    assert_eq!(queues.pages("dead"), all);
    let digest = queues.feeder.machine.digest();
    let queues = queues.restored();
    assert_eq!(queues.feeder.machine.digest(), digest);
    assert_eq!(queues.pages("dead"), all);
}

#[test]
fn dead_letter_queues_that_make_no_sense_are_refused() {
    let mut queues = with_limit(None);
    let to = |queue: &str, max_deliveries| Retention {
        max_deliveries,
        dead_letter: Some(queue.into()),
        ..Retention::default()
    };
    for (retention, invalid) in [
        (to("orders", Some(1)), Invalid::OwnDeadLetters),
        (to("dead", None), Invalid::DeadLettersUnlimited),
        (to("dead", Some(0)), Invalid::Retention),
        (to("", Some(1)), Invalid::QueueName { bytes: 0 }),
    ] {
        assert_eq!(queues.set("orders", retention), Reply::Invalid(invalid));
    }
    assert_eq!(queues.feeder.machine.queue_count(), 1);
}

#[test]
fn a_dead_letter_is_found_by_its_id_and_is_still_the_message_that_was_sent() {
    let mut queues = with_limit(Some("dead"));
    queues.agree();
    let sent = queues.send("orders", 1);
    fail(&mut queues, "orders", 2);
    assert_eq!(queues.get("dead", 1), Some(sent.receipt.position));
    assert_eq!(queues.get("orders", 1), None);
    assert_eq!(queues.send("orders", 1), Sent { duplicate: true, ..sent });
    assert!(!queues.send("dead", 1).duplicate, "nobody has sent it there");
}

#[test]
fn of_messages_with_one_id_in_a_dead_letter_queue_the_first_is_meant() {
    let mut queues = with_limit(Some("dead"));
    queues.set("invoices", after_two(Some("dead")));
    queues.agree();
    // Dead-lettered in reverse order of sending, with a directly sent message in between.
    let order = queues.send("orders", 1).receipt.position;
    let invoice = queues.send("invoices", 1).receipt.position;
    fail(&mut queues, "invoices", 2);
    let own = queues.send("dead", 1).receipt.position;
    fail(&mut queues, "orders", 2);
    let bytes = queues.snapshot();
    queues.feeder.machine.restore(&bytes).unwrap();
    for first in [invoice, own, order] {
        assert_eq!(queues.get("dead", 1), Some(first));
        let ids = vec![message("dead", 1).id];
        let deleted = queues.apply(&Command::Delete { queue: "dead".into(), ids });
        assert_eq!(deleted, Reply::Deleted(vec![true]));
    }
    assert_eq!(queues.get("dead", 1), None);
}

#[test]
fn a_snapshot_tells_where_a_dead_letter_was_sent_to() {
    let mut queues = with_limit(Some("dead"));
    queues.agree();
    queues.send("orders", 1);
    fail(&mut queues, "orders", 2);
    let sound = queues.snapshot();
    // The snapshot's last five bytes are the dead letter's earlier deliveries (2), the queue that it was sent to (1,
    // zero-based), and the queue in which it failed (2, one-based: the same queue), and two unset fields.
    assert!(sound.ends_with(&[2, 1, 2, 0, 0]), "{sound:?}");
    for (back, what) in [(4, "where a dead letter was sent to"), (3, "where a dead letter failed")]
    {
        let mut bytes = sound.clone();
        bytes[sound.len() - back] += 1;
        let error = queues.feeder.machine.restore(&bytes).unwrap_err();
        assert!(matches!(error, RestoreError::Damaged { what: it, .. } if it == what), "{error}");
    }
}

#[test]
fn a_dead_letter_in_a_snapshot_is_pinned() {
    let mut queues = with_limit(Some("dead"));
    queues.send("orders", 1);
    fail(&mut queues, "orders", 2);
    let len = message("orders", 1).encode().len() as u8;
    let bytes = queues.snapshot();
    let expected = [
        &[2, 0, 2][..],
        &[4, b'd', b'e', b'a', b'd', 0, 0, 0, 0, 0, 0, 0, 0],
        &[6, b'o', b'r', b'd', b'e', b'r', b's', 1, 0, 1, 0, 0, 0, 2, 4, b'd', b'e', b'a', b'd'],
        &[1, 0b0110_1101, 1],
        &[0; 15],
        // The message was stored in entry 2 of term 1, at 3 ms, at byte offset 46.
        &[2, 1, 252, 0, 0, 3, 0, 46, len],
        // The message became a dead letter in entry 6, 4 ms later, after two deliveries, and has not been delivered
        // since.
        &[1, 4, 40, 252, 0, 0, 4, 0, 2],
    ];
    assert_eq!(bytes[1..], expected.concat(), "whatever the version");
}
