//! Claims about messages that reach their delivery limit; `queue_model` covers random histories.

#![allow(clippy::unwrap_used, reason = "a test may fail")]

use engine::agreement::Agreement;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, MessageId, Position, Term};
use engine::limits::Limits;
use engine::queue::{
    Browsed, Command, Delivered, Held, Invalid, Message, Query, QueueInfo, Queues, ReceiveMode,
    Reply, Retention, Sent,
};
use engine::state_machine::{CommandContext, RestoreError, StateMachine};

const LEASE_MILLIS: u64 = 100;

/// A machine fed with one command for each entry; `orders` gives a message up after two deliveries.
struct Fed {
    machine: Queues,
    context: CommandContext,
}

impl Fed {
    fn new(dead_letter: Option<&str>) -> Self {
        let log_time = Hlc::from_millis(1);
        let context = CommandContext { term: Term(1), index: LogIndex(0), log_time, offset: 40 };
        let mut fed = Self { machine: Queues::new(&Limits::default()), context };
        let dead_letter = dead_letter.map(Into::into);
        let retention = Retention { max_deliveries: Some(2), dead_letter, ..Retention::default() };
        assert_eq!(fed.set("orders", retention), Reply::Configured);
        fed
    }

    fn wait(&mut self, millis: u64) {
        self.context.index = self.context.index.next();
        self.context.log_time = self.context.log_time.after_millis(millis);
        self.machine.advance(self.context.index, self.context.log_time);
        self.machine.check_invariants();
    }

    /// Applies the agreement that scopes message ids per queue.
    fn agree(&mut self) {
        self.wait(1);
        self.machine.agree(self.context.index, &Agreement::newest(&Limits::default()));
        self.machine.check_invariants();
    }

    fn apply(&mut self, command: &Command) -> Reply {
        self.wait(1);
        let mut bytes = Vec::new();
        command.encode_into(&mut bytes);
        let reply = self.machine.apply(self.context, &bytes);
        self.machine.check_invariants();
        reply
    }

    fn set(&mut self, queue: &str, retention: Retention) -> Reply {
        self.apply(&Command::Configure { queue: queue.into(), retention })
    }

    fn send(&mut self, queue: &str, number: u64) -> Sent {
        match self.apply(&Command::Send { messages: vec![message(queue, number)] }) {
            Reply::SentOne(sent) => sent,
            other => panic!("{other:?}"),
        }
    }

    fn lease(&mut self, queue: &str) -> (Vec<Held>, Vec<Delivered>) {
        let mode = ReceiveMode::Lease { millis: LEASE_MILLIS };
        match self.apply(&Command::Receive { queue: queue.into(), max: 100, mode }) {
            Reply::Received { token, deliveries, .. } => {
                let held = |delivered: &Delivered| Held { position: delivered.position, token };
                (deliveries.iter().map(held).collect(), deliveries)
            }
            other => panic!("{other:?}"),
        }
    }

    fn nack(&mut self, queue: &str, held: Vec<Held>, delay_millis: u64) {
        let count = held.len();
        let reply = self.apply(&Command::Nack { queue: queue.into(), held, delay_millis });
        assert_eq!(reply, Reply::Settled(vec![true; count]));
    }

    /// Leases all available messages and nacks them at once.
    fn fail(&mut self, queue: &str) {
        let (held, _) = self.lease(queue);
        self.nack(queue, held, 0);
    }

    fn browse(&self, queue: &str, after: Option<Position>, max: u32) -> Vec<Browsed> {
        match self.machine.query(&Query::Browse { queue: queue.into(), after, max }.encode()) {
            Reply::Browsed(found) => found,
            other => panic!("{other:?}"),
        }
    }

    fn pages(&self, queue: &str) -> Vec<Browsed> {
        let mut pages: Vec<Browsed> = Vec::new();
        loop {
            let page = self.browse(queue, pages.last().map(|last| last.place), 7);
            if page.is_empty() {
                return pages;
            }
            pages.extend(page);
        }
    }

    fn positions(&self, queue: &str) -> Vec<Position> {
        self.browse(queue, None, 100).iter().map(|found| found.receipt.position).collect()
    }

    /// The log position of message `number`, if it is in the queue.
    fn get(&self, queue: &str, number: u64) -> Option<Position> {
        let query = Query::Get { queue: queue.into(), id: message(queue, number).id };
        match self.machine.query(&query.encode()) {
            Reply::Got(found) => found.map(|found| found.receipt.position),
            other => panic!("{other:?}"),
        }
    }

    fn info(&self, queue: &str) -> QueueInfo {
        match self.machine.query(&Query::List { after: None, max: 9 }.encode()) {
            Reply::Queues(queues) => queues.into_iter().find(|info| info.name == queue).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn woken(&mut self) -> usize {
        let mut keys = Vec::new();
        self.machine.take_woken(&mut keys);
        keys.len()
    }
}

fn message(queue: &str, number: u64) -> Message {
    Message {
        id: MessageId(u128::from(number).to_le_bytes()),
        from: "test".into(),
        to: queue.into(),
        sent_at: Hlc(number),
        headers: Vec::new(),
        body: Vec::new(),
    }
}

#[test]
fn a_message_given_back_after_its_last_delivery_goes_to_the_end_of_the_dead_letter_queue() {
    let mut fed = Fed::new(Some("dead"));
    let sent = fed.send("orders", 1).receipt;
    let other = fed.send("dead", 2).receipt;
    fed.fail("orders");
    assert_eq!(fed.positions("orders"), [sent.position]);
    fed.woken();
    fed.fail("orders");
    assert_eq!(fed.positions("orders"), []);
    assert_eq!(fed.positions("dead"), [other.position, sent.position]);
    assert_eq!(fed.woken(), 1, "whoever watches the dead-letter queue is told");
    let (orders, dead) = (fed.info("orders"), fed.info("dead"));
    assert_eq!((orders.dead_lettered_total, orders.dropped_total), (1, 0));
    assert_eq!((dead.available, dead.sent_total), (2, 2));
    // It is the same message, and was delivered twice before.
    let (_, deliveries) = fed.lease("dead");
    assert_eq!(deliveries[1].position, sent.position);
    assert_eq!((deliveries[0].attempt, deliveries[1].attempt), (1, 3));
    assert_eq!(fed.send("orders", 1), Sent { receipt: sent, duplicate: true });
}

#[test]
fn a_lease_that_runs_out_counts_like_a_nack_and_a_delay_puts_nothing_off() {
    let mut fed = Fed::new(Some("dead"));
    let first = fed.send("orders", 1).receipt.position;
    let second = fed.send("orders", 2).receipt.position;
    fed.fail("orders");
    let (held, _) = fed.lease("orders");
    fed.nack("orders", vec![held[1]], 5_000);
    assert_eq!(fed.positions("dead"), [second], "no delivery is left that could be put off");
    fed.wait(LEASE_MILLIS);
    assert_eq!(fed.positions("dead"), [second, first], "in the order in which they were given up");
    assert_eq!(fed.machine.next_deadline(), None);
}

#[test]
fn without_a_dead_letter_queue_the_message_is_dropped_and_counted() {
    let mut fed = Fed::new(None);
    let receipt = fed.send("orders", 1).receipt;
    fed.fail("orders");
    fed.fail("orders");
    let info = fed.info("orders");
    assert_eq!((info.available, info.dropped_total, info.dead_lettered_total), (0, 1, 0));
    assert_eq!(fed.send("orders", 1), Sent { receipt, duplicate: true });
}

#[test]
fn the_limits_of_the_dead_letter_queue_count_from_the_move() {
    let mut fed = Fed::new(Some("dead"));
    let retention =
        Retention { max_age_millis: Some(1_000), max_messages: Some(2), ..Retention::default() };
    fed.set("dead", retention);
    for number in 0..3 {
        fed.send("orders", number);
    }
    fed.wait(5_000);
    fed.fail("orders");
    fed.fail("orders");
    let moved = fed.context.log_time;
    assert_eq!((fed.info("dead").available, fed.info("dead").dropped_total), (2, 1));
    assert_eq!(fed.machine.next_deadline(), Some(moved.after_millis(1_000)));
    fed.wait(1_000);
    assert_eq!((fed.info("dead").available, fed.info("dead").dropped_total), (0, 3));
}

#[test]
fn a_dead_letter_can_be_sent_back_by_a_nack_and_circles_only_with_its_receivers() {
    let mut fed = Fed::new(Some("dead"));
    let dead_letter = Some("orders".into());
    let back = Retention { max_deliveries: Some(1), dead_letter, ..Retention::default() };
    fed.set("dead", back);
    let position = fed.send("orders", 1).receipt.position;
    for round in 1..4 {
        fed.fail("orders");
        fed.fail("orders");
        assert_eq!((fed.positions("orders"), fed.positions("dead")), (vec![], vec![position]));
        fed.fail("dead");
        assert_eq!((fed.positions("orders"), fed.positions("dead")), (vec![position], vec![]));
        assert_eq!(fed.browse("orders", None, 1)[0].attempts, 3 * round);
    }
}

#[test]
fn a_browse_goes_through_dead_letters_page_by_page_and_so_it_does_after_a_restart() {
    let mut fed = Fed::new(Some("dead"));
    for number in 0..700 {
        let queue = if number % 3 == 0 { "dead" } else { "orders" };
        fed.send(queue, number);
        if number % 50 == 49 {
            fed.fail("orders");
            fed.fail("orders");
        }
    }
    // The dedup window expires for some of the ids.
    fed.wait(Limits::default().dedup_window_millis - 400);
    let all = fed.browse("dead", None, 4_000);
    assert!(all.len() == 700 && all.is_sorted_by(|one, other| one.place < other.place));
    assert_eq!(fed.pages("dead"), all);
    let (mut bytes, digest) = (Vec::new(), fed.machine.digest());
    fed.machine.snapshot(&mut bytes);
    fed.machine.restore(&bytes).unwrap();
    fed.machine.check_invariants();
    assert_eq!(fed.machine.digest(), digest);
    assert_eq!(fed.pages("dead"), all);
}

#[test]
fn dead_letter_queues_that_make_no_sense_are_refused() {
    let mut fed = Fed::new(None);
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
        assert_eq!(fed.set("orders", retention), Reply::Invalid(invalid));
    }
    assert_eq!(fed.machine.queue_count(), 1);
}

#[test]
fn a_dead_letter_is_found_by_its_id_and_is_still_the_message_that_was_sent() {
    let mut fed = Fed::new(Some("dead"));
    fed.agree();
    let sent = fed.send("orders", 1);
    fed.fail("orders");
    fed.fail("orders");
    assert_eq!(fed.get("dead", 1), Some(sent.receipt.position));
    assert_eq!(fed.get("orders", 1), None);
    assert_eq!(fed.send("orders", 1), Sent { duplicate: true, ..sent });
    assert!(!fed.send("dead", 1).duplicate, "nobody has sent it there");
}

#[test]
fn of_messages_with_one_id_in_a_dead_letter_queue_the_first_is_meant() {
    let mut fed = Fed::new(Some("dead"));
    let retention = Retention {
        max_deliveries: Some(2),
        dead_letter: Some("dead".into()),
        ..Retention::default()
    };
    fed.set("invoices", retention);
    fed.agree();
    // Dead-lettered in reverse order of sending, with a directly sent message in between.
    let order = fed.send("orders", 1).receipt.position;
    let invoice = fed.send("invoices", 1).receipt.position;
    fed.fail("invoices");
    fed.fail("invoices");
    let own = fed.send("dead", 1).receipt.position;
    fed.fail("orders");
    fed.fail("orders");
    let mut bytes = Vec::new();
    fed.machine.snapshot(&mut bytes);
    fed.machine.restore(&bytes).unwrap();
    for first in [invoice, own, order] {
        assert_eq!(fed.get("dead", 1), Some(first));
        let ids = vec![message("dead", 1).id];
        let deleted = fed.apply(&Command::Delete { queue: "dead".into(), ids });
        assert_eq!(deleted, Reply::Deleted(vec![true]));
    }
    assert_eq!(fed.get("dead", 1), None);
}

#[test]
fn a_snapshot_tells_where_a_dead_letter_was_sent_to() {
    let mut fed = Fed::new(Some("dead"));
    fed.agree();
    fed.send("orders", 1);
    fed.fail("orders");
    fed.fail("orders");
    let mut bytes = Vec::new();
    fed.machine.snapshot(&mut bytes);
    // Two earlier deliveries; originally sent to the second queue.
    assert!(bytes.ends_with(&[2, 1]), "{bytes:?}");
    *bytes.last_mut().unwrap() = 2;
    let what = "where a dead letter was sent to";
    let error = fed.machine.restore(&bytes).unwrap_err();
    assert!(matches!(error, RestoreError::Damaged { what: found, .. } if found == what), "{error}");
}

#[test]
fn a_dead_letter_in_a_snapshot_is_pinned() {
    let mut fed = Fed::new(Some("dead"));
    fed.send("orders", 1);
    fed.fail("orders");
    fed.fail("orders");
    let len = message("orders", 1).encode().len() as u8;
    let mut bytes = Vec::new();
    fed.machine.snapshot(&mut bytes);
    let expected = [
        &[2, 0, 2][..],
        &[4, b'd', b'e', b'a', b'd', 0, 0, 0, 0, 0, 0, 0, 0],
        &[6, b'o', b'r', b'd', b'e', b'r', b's', 1, 0, 1, 0, 0, 0, 2, 4, b'd', b'e', b'a', b'd'],
        &[1, 0b0110_1101, 1],
        &[0; 15],
        // Entry 2 of term 1 at 3 ms, byte 46;
        &[2, 1, 252, 0, 0, 3, 0, 46, len],
        // not delivered since it became a dead letter: in entry 6, 4 ms later, after two deliveries.
        &[1, 4, 40, 252, 0, 0, 4, 0, 2],
    ];
    assert_eq!(bytes[1..], expected.concat(), "whatever the version");
}
