//! Tests of retried or delayed calls, deliveries that never reached a client, outdated receipt handles, and the source
//! queues of dead letters.

use super::{LEASE, Subject, encoded, hex, plain, settings};
use engine::agreement::{LEVEL_IDEMPOTENT_CALLS, LEVEL_OPERATIONS};
use engine::ids::{LeaseToken, LogIndex};
use engine::limits::{Limits, RECEIVE_RETRY_WINDOW_MILLIS};
use engine::state_machine::StateMachine;
use engine::wire;
use queues::{
    Action, CallId, CallOptions, Inquiry, Invalid, LeaseRef, Operation, Outcome, OutcomeDetail,
    Precondition, Queues, ReceiveMode, RedriveState, Refusal, Reply, Settled, Settlement,
};

const CHANGED: Outcome = Outcome::Refused(Refusal::Changed);
const RECEIVE: Action = Action::Receive { max: 9, mode: ReceiveMode::Lease { millis: LEASE } };
const REDRIVE: Action = Action::StartRedrive { to: None, per_second: None };

fn qualified(queue: &str, action: Action, change: impl FnOnce(&mut CallOptions)) -> Operation {
    let mut options = CallOptions::default();
    change(&mut options);
    Operation::new(queue, action).with(options)
}

fn once(id: u8, queue: &str, action: Action) -> Operation {
    qualified(queue, action, |it| (it.once, it.is_detailed) = (Some(CallId([id; 16])), true))
}

fn as_of(index: LogIndex, queue: &str, action: Action) -> Operation {
    qualified(queue, action, |it| it.as_of = Some(index))
}

fn repeated(result: u64) -> Outcome {
    Outcome::Refused(Refusal::Repeated { result })
}

impl Subject {
    pub(super) fn index(&self) -> LogIndex {
        self.queues.feeder.context.index
    }

    /// Applies a receive operation; returns its leases, each message's delivery count, and the reply's details.
    fn receive_by(
        &mut self,
        operation: &Operation,
    ) -> (Vec<LeaseRef>, Vec<u32>, Vec<OutcomeDetail>) {
        let (outcome, details) =
            Outcome::from_reply_with_details(&self.reply(operation)).expect("an outcome");
        let Outcome::Received { token, handouts, .. } = outcome else { panic!("{outcome:?}") };
        let each = handouts.iter().map(|it| it.delivered);
        let (held, attempts) =
            each.map(|it| (LeaseRef { position: it.position, token }, it.attempt)).unzip();
        (held, attempts, details)
    }

    fn details(&mut self, queue: &str) -> Vec<OutcomeDetail> {
        self.receive_by(&qualified(queue, RECEIVE, |it| it.is_detailed = true)).2
    }

    /// Creates a queue whose messages go to `dead` after one delivery.
    fn create_failing(&mut self, queue: &str, dead: &str) {
        let failing = settings(|it| {
            (it.retention.max_deliveries, it.retention.dead_letter) = (Some(1), Some(dead.into()));
        });
        assert_eq!(self.act(queue, Action::Create(failing)), Outcome::Done);
    }
}

#[test]
fn a_call_takes_effect_once_within_the_window_whatever_becomes_of_its_queue() {
    let mut it = Subject::with(|_| ());
    it.send_each([plain(), plain()]);
    let purge = once(1, "q", Action::Purge).provided(Precondition::Exists);
    assert_eq!(it.perform(&purge), Outcome::Removed(2));
    it.send(plain());
    assert_eq!(it.perform(&purge), repeated(2));
    assert_eq!(it.perform(&once(2, "q", Action::Delete)), Outcome::Removed(1));
    assert_eq!(it.perform(&purge), repeated(2));
    it.send(plain());
    assert_eq!(it.perform(&once(2, "q", Action::Delete)), repeated(1));
    assert_eq!(it.perform(&once(1, "other", Action::Purge)), Outcome::Removed(0));
    it.queues.wait(Limits::default().dedup_window_millis);
    assert_eq!(it.perform(&purge), Outcome::Removed(1));
}

#[test]
fn a_call_without_effect_is_not_remembered() {
    let mut it = Subject::with_dead_letters(1);
    let redrive = once(1, "new", REDRIVE);
    assert_eq!(it.perform(&redrive), Outcome::Refused(Refusal::NoQueue));
    it.act("new", Action::Create(Box::default()));
    let Outcome::Redrive(started) = it.perform(&redrive) else { panic!("refused") };
    assert_eq!(it.perform(&redrive), repeated(started.id));
    it.send(plain());
    let held = it.receive(1).1[0];
    let settle = |held| once(2, "q", Action::Settle(vec![(held, Settlement::Acknowledge)]));
    let stale = LeaseRef { token: LeaseToken(1), ..held };
    assert_eq!(it.perform(&settle(stale)), Outcome::Settled(vec![Settled::Expired]));
    assert_eq!(it.perform(&settle(held)), Outcome::Settled(vec![Settled::Done]));
    assert_eq!(it.perform(&settle(held)), repeated(0));
}

#[test]
fn a_late_purge_spares_the_messages_and_keys_that_came_after_its_request() {
    let mut it = Subject::with(|_| ());
    let keyed = |key| plain().keyed(key, 60_000);
    it.send_each([keyed("early"), plain().delayed(500)]);
    let purge = as_of(it.index(), "q", Action::Purge);
    it.send(keyed("late"));
    assert_eq!(it.perform(&purge), Outcome::Removed(2));
    assert_eq!(
        [keyed("early"), keyed("late")].map(|key| it.send(key).sent.duplicate),
        [false, true]
    );
    assert_eq!(it.perform(&purge), Outcome::Removed(0));
    assert_eq!(it.receive(9).0, [2, 3]);
}

#[test]
fn a_late_purge_counts_a_dead_letter_from_its_move() {
    let mut it = Subject::with_dead_letters(1);
    it.send(plain());
    it.receive(1);
    let before = it.index();
    it.queues.wait(LEASE);
    let moved = it.index();
    assert_eq!(it.perform(&as_of(before, "dead", Action::Purge)), Outcome::Removed(1));
    assert_eq!(it.perform(&as_of(moved, "dead", Action::Purge)), Outcome::Removed(1));
}

#[test]
fn a_late_call_does_not_meet_a_queue_that_a_send_has_created_anew() {
    let mut it = Subject::with(|_| ());
    it.act("q", Action::Delete);
    it.send(plain());
    let asked = it.index();
    it.act("q", Action::Delete);
    let create = Action::Create(Box::default());
    assert_eq!(it.perform(&as_of(asked, "q", create.clone())), CHANGED);
    it.send(plain());
    for action in [Action::Delete, Action::Update(Box::default()), REDRIVE] {
        let late = as_of(asked, "q", action).provided(Precondition::Revision(0));
        assert_eq!(it.perform(&late), CHANGED);
    }
    assert_eq!(it.perform(&as_of(it.index(), "q", Action::Delete)), Outcome::Removed(1));
    assert_eq!(it.perform(&as_of(it.index(), "q", create)), Outcome::Done);
}

#[test]
fn a_late_redrive_does_not_follow_another() {
    let mut it = Subject::with_dead_letters(1);
    let redrive = as_of(it.index(), "dead", REDRIVE);
    assert!(matches!(it.perform(&redrive), Outcome::Redrive(_)));
    assert_eq!(it.progress_after(1), (RedriveState::Completed, 1));
    assert_eq!(it.perform(&redrive), CHANGED);
}

#[test]
fn a_returned_delivery_does_not_count() {
    let mut it = Subject::with_dead_letters(1);
    it.send(plain());
    let (_, held, unseen) = it.receive(1);
    assert_eq!(it.settle(held[0], Settlement::Return), Settled::Done);
    assert_eq!(it.acknowledge(held[0]), Settled::Gone);
    let seen = it.receive(1).2[0];
    assert!(seen.delivered.attempt == 1 && seen.first_delivered > unseen[0].first_delivered);
}

#[test]
fn after_a_return_the_handle_of_the_holder_before_counts_again() {
    let mut it = Subject::with(|_| ());
    it.send(plain());
    let first = it.receive(1).1[0];
    it.queues.wait(LEASE);
    let second = it.receive(1).1[0];
    assert_eq!(it.acknowledge(first), Settled::Expired);
    assert_eq!(it.settle(second, Settlement::Return), Settled::Done);
    assert_eq!([second, first].map(|held| it.acknowledge(held)), [Settled::Expired, Settled::Done]);
}

#[test]
fn any_handle_hides_or_removes_a_message_unless_its_queue_is_grouped() {
    for (grouped, expected) in [(false, Settled::Done), (true, Settled::Expired)] {
        let mut it = Subject::with(|it| it.grouped = grouped);
        it.send(plain());
        let old = it.receive(1).1[0];
        it.queues.wait(LEASE);
        let new = it.receive(1).1[0];
        assert_eq!(it.settle(old, Settlement::Hide { millis: 10 * LEASE }), expected);
        it.queues.wait(LEASE);
        assert_eq!(it.queues.info("q").leased, u64::from(!grouped));
        assert_eq!(it.acknowledge(old), Settled::Expired);
        assert_eq!(it.settle(new, Settlement::Extend { lease_millis: LEASE }), expected);
        assert_eq!(it.settle(old, Settlement::Hide { millis: 0 }), expected);
        assert_eq!(it.receive(1).0, [0]);
        assert_eq!(it.settle(old, Settlement::Remove), expected);
        assert_eq!(it.queues.get("q", 0).is_some(), grouped);
    }
}

#[test]
fn a_repeated_receive_gets_the_same_messages_while_it_holds_them_all() {
    let mut it = Subject::with(|it| it.grouped = true);
    let receive = once(1, "q", RECEIVE);
    assert_eq!(it.receive_by(&receive).0, []);
    it.send_each([plain(), plain()]);
    let (held, attempts, details) = it.receive_by(&receive);
    assert_eq!((held.len(), details), (2, vec![]));
    for _ in 0..2 {
        it.queues.wait(LEASE - 10);
        assert_eq!(
            it.receive_by(&receive),
            (held.clone(), attempts.clone(), vec![OutcomeDetail::Repeated])
        );
    }
    assert_eq!(it.settle(held[0], Settlement::Return), Settled::Expired);
    it.acknowledge(held[0]);
    assert_eq!(it.receive_by(&receive).0, []);
}

#[test]
fn a_receive_is_repeated_for_five_minutes() {
    let mut it = Subject::with(|_| ());
    it.send(plain());
    let mode = ReceiveMode::Lease { millis: 2 * RECEIVE_RETRY_WINDOW_MILLIS };
    let receive = once(1, "q", Action::Receive { max: 1, mode });
    let counts = [0, RECEIVE_RETRY_WINDOW_MILLIS - 10, 10].map(|millis| {
        it.queues.wait(millis.max(1));
        it.receive_by(&receive).0.len()
    });
    assert_eq!(counts, [1, 1, 0]);
}

#[test]
fn a_dead_letter_goes_back_to_where_it_last_failed() {
    let mut it = Subject::with_dead_letters(1);
    let source =
        |queue: &str| vec![OutcomeDetail::Source { queue: queue.into(), handouts: vec![0] }];
    it.create_failing("second", "dead");
    it.redrive(Some("second"), None);
    assert_eq!(it.details("second"), source("q"));
    it.queues.wait(LEASE);
    assert_eq!(it.details("dead"), source("second"));
    it.queues.wait(LEASE);
    it.redrive(None, None);
    assert_eq!(it.details("second"), []);
    assert_eq!(it.queues.info("second").leased, 1);
}

#[test]
fn a_dead_letter_whose_source_is_gone_stops_no_other() {
    let mut it = Subject::with(|_| ());
    for (queue, number) in [("gone", 1), ("there", 2), ("gone", 3)] {
        if number < 3 {
            it.create_failing(queue, "dead");
        }
        it.queues.send(queue, number);
        it.act(queue, RECEIVE);
        it.queues.wait(LEASE);
    }
    it.act("gone", Action::Delete);
    it.redrive(None, None);
    assert_eq!(it.progress_after(1), (RedriveState::Failed, 1));
    let reply = it
        .queues
        .feeder
        .machine
        .query(&Inquiry::DescribeInDetail { queue: "dead".into() }.encode());
    let details = Outcome::from_reply_with_details(&reply).expect("an outcome").1;
    let [OutcomeDetail::Skipped(skipped), OutcomeDetail::Usage { .. }] = &details[..] else {
        panic!("{details:?}")
    };
    assert_eq!((skipped.count, skipped.source.as_deref()), (2, Some("gone")));
    assert!(it.queues.get("there", 2).is_some());
}

/// A reply's extra details are sent only on request, since clients of feature level 7 reject trailing bytes after an
/// outcome.
#[test]
fn details_go_only_to_those_who_ask() {
    let mut it = Subject::with_dead_letters(1);
    it.act("q", Action::Delete);
    it.redrive(None, None);
    let received = it.reply(&Operation::new("dead", RECEIVE));
    let described =
        it.queues.feeder.machine.query(&Inquiry::Describe { queue: "dead".into() }.encode());
    for reply in [received, described] {
        let Reply::Moved { reply, .. } = reply else { panic!("{reply:?}") };
        wire::decode::<Outcome>("an outcome", &reply[1..]).expect("nothing follows it");
    }
}

#[test]
fn at_level_7_calls_are_undecodable_and_the_step_to_level_8_knows_nothing_of_the_past() {
    let mut it = Subject::with_dead_letters_at(LEVEL_OPERATIONS, 1);
    let before = it.queues.snapshot();
    for operation in every_action() {
        assert_eq!(it.queues.feeder.apply(&operation), Reply::Invalid(Invalid::Undecodable));
    }
    assert_eq!(it.queues.snapshot(), before);
    let asked = it.index();
    it.level = LEVEL_IDEMPOTENT_CALLS;
    assert_eq!(it.perform(&as_of(asked, "q", Action::Delete)), CHANGED);
    assert_eq!(it.perform(&as_of(asked, "new", Action::Create(Box::default()))), CHANGED);
    assert_eq!(
        it.details("dead"),
        [OutcomeDetail::Source { queue: "q".into(), handouts: vec![0] }]
    );
}

/// The state of `super::one_of_each`, plus what feature level 8 adds: a remembered call id, a retried receive, a
/// message whose age was reset, a purge limited to a log index, and a skipped message.
pub(super) fn one_of_each() -> Subject {
    let mut it = super::one_of_each(LEVEL_IDEMPOTENT_CALLS);
    it.perform(&as_of(LogIndex(1), "dead", Action::Purge));
    it.queues.send("other", 1);
    it.perform(&once(1, "other", REDRIVE));
    it.act("other", RECEIVE);
    it.queues.wait(LEASE);
    it.perform(&once(2, "other", RECEIVE));
    it.perform(&once(2, "other", RECEIVE));
    it
}

pub(super) fn every_action() -> Vec<Vec<u8>> {
    let held = LeaseRef { position: Default::default(), token: LeaseToken(1) };
    let how = [Settlement::Return, Settlement::Remove, Settlement::Hide { millis: 3 }];
    let settle = how.map(|how| Operation::new("q", Action::Settle(vec![(held, how)])));
    let others = [
        once(2, "other", RECEIVE),
        once(1, "other", REDRIVE),
        once(3, "dead", RECEIVE),
        as_of(LogIndex(9), "q", Action::Purge).provided(Precondition::Exists),
        Operation::new("q", Action::Touch),
    ];
    settle.iter().chain(&others).map(encoded).collect()
}

/// Pins the on-disk encodings: a snapshot, then each operation and the reply that its session caches.
#[test]
fn the_formats_of_level_8_are_pinned() {
    let mut queues = one_of_each().queues;
    let mut lines = vec![hex(&queues.snapshot())];
    for operation in every_action() {
        let mut reply = Vec::new();
        Queues::write_reply(&queues.feeder.apply(&operation), &mut reply);
        lines.push(format!("{} {}", hex(&operation), hex(&reply)));
    }
    assert!(include_str!("calls.hex").lines().eq(&lines), "now:\n{}\n", lines.join("\n"));
}

#[test]
fn an_option_of_a_later_level_is_refused() {
    let mut it = Subject::with(|_| ());
    let mut bytes = encoded(&qualified("q", Action::Purge, |it| it.is_detailed = true));
    *bytes.last_mut().expect("its tag") += 3;
    assert_eq!(it.queues.feeder.apply(&bytes), Reply::Invalid(Invalid::Undecodable));
}

#[test]
fn the_audit_sees_a_call_with_options_as_it_sees_one_without() {
    let purge = once(1, "q", Action::Purge);
    assert_eq!(Operation::of_queue(&encoded(&purge)), Some(purge));
    for quiet in [once(1, "q", RECEIVE), Operation::new("q", Action::Touch)] {
        assert_eq!(Operation::of_queue(&encoded(&quiet)), None);
    }
}
