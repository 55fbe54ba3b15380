//! Why dead letters failed, the back-off of redeliveries, the redrive of one message, and the counters of deliveries.

use super::*;
use queues::{Backoff, Failure, FailureCause};

fn dead_after(deliveries: u32, change: impl FnOnce(&mut QueueSettings)) -> Subject {
    Subject::with(|it| {
        it.retention.max_deliveries = Some(deliveries);
        it.retention.dead_letter = Some("dead".into());
        change(it);
    })
}

fn nack_action(held: LeaseRef, reason: &str) -> Action {
    Action::Nack { leases: vec![held], delay_millis: 0, reason: reason.into() }
}

fn nacked(reason: &str) -> FailureCause {
    FailureCause::Nacked { reason: Some(reason.into()) }
}

impl Subject {
    pub(super) fn nack(&mut self, held: LeaseRef, reason: &str) {
        assert_eq!(self.act("q", nack_action(held, reason)), Outcome::Settled(vec![Settled::Done]));
    }

    /// The failures of all messages that were ever sent, as a queue knows them after a restore.
    pub(super) fn failures(&mut self, queue: &str) -> Vec<Option<Failure>> {
        self.act("q", Action::Touch);
        let ids = self.sent.iter().map(|it| it.id).collect();
        let outcome = self.inquire(&Inquiry::Failures { queue: queue.into(), ids });
        let Outcome::Failures(all) = outcome else { panic!("{outcome:?}") };
        all
    }

    fn redrive_message(&mut self, number: usize, to: Option<&str>) -> Outcome {
        self.act(
            "dead",
            Action::RedriveMessage { id: self.sent[number].id, to: to.map(Into::into) },
        )
    }

    /// How long the only message of `q` stays away.
    fn millis_until_available(&mut self) -> u64 {
        let mut millis = 0;
        while self.queues.feeder.machine.available("q") == 0 {
            self.queues.wait(1);
            millis += 1;
        }
        millis
    }
}

#[test]
fn a_dead_letter_says_why_when_and_where_it_failed() {
    let mut it = dead_after(2, |it| it.expired_to = Some("dead".into()));
    it.send_each([plain(), plain(), plain()]);
    it.receive(3).1.into_iter().for_each(|held| it.nack(held, "the first try"));
    assert_eq!(it.failures("q"), [None, None, None]);
    let (_, held, _) = it.receive(3);
    let mut brief = plain();
    brief.ttl_millis = Some(LEASE);
    it.send(brief);
    it.queues.wait(7);
    it.nack(held[0], "no such customer");
    it.settle(held[1], Settlement::Release { delay_millis: 5 });
    it.queues.wait(LEASE);

    let start = it.sent[0].sent.receipt.stamp.millis();
    let found = it.failures("dead").into_iter().flatten().map(|failure| {
        assert_eq!(failure.queue, "q");
        (failure.cause, failure.deliveries, failure.at.millis() - start)
    });
    // Each command takes a millisecond.
    let expected = [
        (nacked("no such customer"), 2, 17),
        (FailureCause::Nacked { reason: None }, 2, 18),
        (FailureCause::LeaseExpired, 2, 18 + LEASE),
        (FailureCause::Expired, 0, 18 + LEASE),
    ];
    assert_eq!(Vec::from_iter(found), expected);
}

#[test]
fn a_reason_is_bounded_and_needs_level_8() {
    for (level, bytes, why) in [
        (LEVEL_MAX, 513, Invalid::Count { count: 513, max: 512 }),
        (LEVEL_OPERATIONS, 1, Invalid::Undecodable),
    ] {
        let mut it = Subject::at(level, |_| ());
        it.send(plain());
        let nack = Operation::new("q", nack_action(it.receive(1).1[0], &"r".repeat(bytes)));
        assert_eq!(it.reply(&nack), Reply::Invalid(why));
        assert_eq!(it.describe("q").expect("the queue").info.leased, 1);
    }
}

#[test]
fn the_back_off_doubles_up_to_its_maximum_and_yields_to_the_delay_of_a_nack() {
    let mut it = Subject::with(|it| it.backoff = Some(Backoff::new(10, 50)));
    it.send(plain());
    let mut waits = Vec::new();
    for delay_millis in [Some(0), None, Some(0), Some(3), Some(0), None] {
        let held = it.receive(1).1[0];
        match delay_millis {
            Some(delay_millis) => drop(it.settle(held, Settlement::Release { delay_millis })),
            None => it.queues.wait(LEASE),
        }
        waits.push(it.millis_until_available());
    }
    assert_eq!(waits, [10, 20, 40, 3, 50, 50]);
    assert_eq!(Backoff::new(10, 50).millis_after(u32::MAX), 50);
}

#[test]
fn a_back_off_that_begins_above_its_maximum_is_refused() {
    let create = Action::Create(settings(|it| it.backoff = Some(Backoff::new(9, 8))));
    let reply = Subject::with(|_| ()).reply(&Operation::new("other", create));
    assert_eq!(reply, Reply::Invalid(Invalid::Span { millis: 9, max: 8 }));
}

#[test]
fn one_dead_letter_is_redriven_and_forgets_its_failure() {
    let mut it = Subject::with_dead_letters(3);
    assert_eq!(it.redrive_message(1, Some("nowhere")), Outcome::Refused(Refusal::NoDestination));
    assert_eq!(it.redrive_message(1, None), Outcome::Done);
    assert_eq!(it.redrive_message(1, None), Outcome::Refused(Refusal::NoMessage));
    assert_eq!(it.failures("q"), [None, None, None]);
    let (numbers, _, handouts) = it.receive(9);
    assert_eq!((numbers, handouts[0].delivered.attempt), (vec![1], 1));

    it.act("dead", Action::Receive { max: 1, mode: ReceiveMode::Lease { millis: LEASE } });
    assert_eq!(it.redrive_message(0, None), Outcome::Refused(Refusal::NoMessage));
}

#[test]
fn a_queue_counts_deliveries_acknowledgements_ended_leases_and_blocked_groups() {
    let mut it = Subject::with(|it| it.grouped = true);
    let counts = |it: &mut Subject| {
        it.act("q", Action::Touch);
        let it = it.queues.feeder.machine.summaries(None).next().expect("the queue");
        [it.delivered_total, it.acknowledged_total, it.expired_leases_total, it.blocked_groups]
    };
    it.send_each(["a", "a", "b", "c"].map(|group| plain().in_group(group)));
    let (_, held, _) = it.receive(3);
    assert_eq!(counts(&mut it), [3, 0, 0, 2]);
    it.acknowledge(held[2]);
    assert_eq!(counts(&mut it), [3, 1, 0, 1]);
    it.queues.wait(LEASE);
    assert_eq!(counts(&mut it), [3, 1, 2, 0]);
    it.act("q", Action::Receive { max: 9, mode: ReceiveMode::Take });
    assert_eq!(counts(&mut it), [6, 4, 2, 0]);
}
