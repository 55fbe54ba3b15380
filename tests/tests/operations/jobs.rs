//! Rejections, delivery dates, and reading a key back.

use super::*;
use queues::{LossCause, MessageDetails, Put, Transaction};

const YEAR: u64 = 366 * 86_400_000;

impl Subject {
    fn details_of_first(&mut self, queue: &str) -> MessageDetails {
        self.act("q", Action::Touch);
        let messages = vec![(self.sent[0].id, self.sent[0].sent.receipt.position)];
        let Outcome::Details(mut all) =
            self.inquire(&Inquiry::Details { queue: queue.into(), messages })
        else {
            panic!()
        };
        all.remove(0).expect("it is in this queue")
    }

    fn now_millis(&self) -> u64 {
        self.queues.feeder.context.log_time.millis()
    }
}

#[test]
fn a_rejected_message_is_dead_lettered_at_once_with_its_reason_and_key() {
    let mut it = Subject::with(|it| {
        (it.retention.max_deliveries, it.retention.dead_letter) = (Some(9), Some("dead".into()))
    });
    let stamp = it.send(plain().keyed("k", 1_000)).sent.receipt.stamp;
    let leases = it.receive(1).1;
    it.act("q", Action::Reject { leases, reason: "malformed".into() });
    let details = it.details_of_first("dead");
    let cause = details.failure.expect("it has failed").cause;
    assert_eq!((cause.name(), cause.reason()), ("rejected", Some("malformed")));
    assert_eq!(it.failures("dead")[0].as_ref().map(|it| it.cause.name()), Some("nacked"));
    assert_eq!(details.key, Some(("k".into(), stamp.after_millis(1_000))));
    it.queues.wait(1_000);
    assert_eq!(it.details_of_first("dead").key, None);
}

#[test]
fn without_a_dead_letter_queue_a_rejection_is_a_reported_drop() {
    let mut it = Subject::with(|_| ());
    it.send(plain());
    let stale = it.receive(1).1[0];
    it.queues.wait(LEASE);
    let current = it.receive(1).1[0];
    assert_eq!(
        [stale, current, current].map(|held| it.settle(held, Settlement::Reject)),
        [Settled::Expired, Settled::Done, Settled::Gone]
    );
    let losses = it.queues.feeder.machine.recent_losses().map(|it| (it.cause, it.count));
    assert_eq!(Vec::from_iter(losses), [(LossCause::Rejected, 1)]);
}

#[test]
fn a_message_waits_for_its_date_for_up_to_a_year_and_does_not_age_meanwhile() {
    let mut it = Subject::with(|it| it.retention.max_age_millis = Some(1_000));
    let date = it.now_millis() + YEAR;
    it.send_each([plain().deliver_at(date), plain().deliver_at(0)]);
    for (options, refusal) in [
        (plain().deliver_at(date + 1_000), Refusal::DateTooFar),
        (plain().deliver_at(u64::MAX), Refusal::DateTooFar),
        (
            plain().deliver_at(date).ttl(std::time::Duration::from_secs(9)),
            Refusal::ExpiresBeforeDue,
        ),
    ] {
        assert_eq!(
            it.act("q", Action::Send(vec![(message("q", 9), options)])),
            Outcome::Refused(refusal)
        );
    }
    let (overdue, held, _) = it.receive(9);
    assert_eq!((overdue, it.acknowledge(held[0])), (vec![1], Settled::Done));
    it.queues.wait(date - it.now_millis() - 1);
    assert_eq!(it.queues.info("q").available, 0);
    assert_eq!(it.receive(9).0, [0]);
}

#[test]
fn level_8_answers_as_its_release_does() {
    let mut it = Subject::at(8, |_| ());
    it.send(plain());
    let (held, dated) = (it.receive(1).1[0], (message("q", 9), plain().deliver_at(5)));
    let actions = [
        Action::Send(vec![dated.clone()]),
        Action::Settle(vec![(held, Settlement::Reject)]),
        Action::Reject { leases: vec![held], reason: "r".into() },
        Action::Schedule { name: "s".into(), action: queues::ScheduleAction::Pause },
    ];
    let mut commands = Vec::from(actions.map(|action| encoded(&Operation::new("q", action))));
    let mut transactions = [Transaction::default(), Transaction::default()];
    transactions[0].settle.push(("q".into(), held, Settlement::Reject));
    transactions[1].put.push(Put::send(dated.0, dated.1));
    for transaction in transactions {
        commands.insert(0, Vec::new());
        transaction.encode_into(&mut commands[0]);
    }
    for command in commands {
        assert_eq!(it.queues.feeder.apply(&command), Reply::Invalid(Invalid::Undecodable));
    }
}

#[test]
fn a_deferred_delivery_does_not_count_and_lets_the_others_pass() {
    let mut it = Subject::with(|it| it.retention.max_deliveries = Some(1));
    it.send_each([plain(), plain()]);
    let defer = Settlement::Defer { delay_millis: 50 };
    let held = it.receive(1).1[0];
    assert_eq!(it.settle(held, defer), Settled::Done);
    assert_eq!(it.receive(9).0, [1]);
    it.queues.wait(50);
    let (numbers, _, details) = it.receive(9);
    assert_eq!((numbers, details[0].delivered.attempt), (vec![0], 1));

    let mut old = Subject::at(10, |_| ());
    let mut transaction = (Transaction::default(), Vec::new());
    transaction.0.settle.push(("q".into(), held, defer));
    transaction.0.encode_into(&mut transaction.1);
    let operation = encoded(&Operation::new("q", Action::Settle(vec![(held, defer)])));
    for command in [operation, transaction.1] {
        assert_eq!(old.queues.feeder.apply(&command), Reply::Invalid(Invalid::Undecodable));
    }
}

#[test]
fn a_key_deduplicates_the_calls_of_one_task_and_older_keys_count_for_all() {
    let mut it = Subject::at(10, |_| ());
    let mut number = 0;
    let mut is_duplicate = |it: &mut Subject, key: &str, headers: &[(&str, &str)]| {
        number += 1;
        let mut call = message("q", number);
        call.headers = headers.iter().map(|it| (it.0.into(), it.1.into())).collect();
        let sent = it.act("q", Action::Send(vec![(call, plain().keyed(key, 1_000))]));
        let Outcome::Sent(sent) = sent else { panic!("{sent:?}") };
        sent[0].sent.duplicate
    };
    let (reserve, ship) = ([("task", "reserve")], [("task", "ship")]);
    assert_eq!([reserve, ship].map(|task| is_duplicate(&mut it, "old", &task)), [false, true]);
    it.queues.agree_on(11);
    assert!(is_duplicate(&mut it, "old", &reserve));
    let calls = [reserve, ship, ship, reserve];
    assert_eq!(calls.map(|task| is_duplicate(&mut it, "new", &task)), [false, false, true, true]);
    let of_sqs = [reserve, ship].map(|[task]| [task, ("sqs:deduplication-id", "fifo")]);
    assert_eq!(of_sqs.map(|all| is_duplicate(&mut it, "fifo", &all)), [false, true]);
    it.queues.wait(1_000);
    assert!(!is_duplicate(&mut it, "old", &ship));
}
