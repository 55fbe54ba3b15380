//! A command destroys only the messages that its caller has seen, and undoes no later change.

use super::*;
use queues::{
    CallOptions, Consent, KeepDropped, ScheduleAction, ScheduleSettings, SeekTo, TopicAction,
    TopicOperation,
};

const DAY: u64 = 86_400_000;

impl Subject {
    fn act_with(&mut self, consent: Consent, action: Action) -> Outcome {
        let mut options = CallOptions::default();
        options.consent = Some(consent);
        self.perform(&Operation::new("q", action).with(options))
    }
}

/// The time of the refusal.
#[track_caller]
fn assert_spared(outcome: &Outcome) -> Hlc {
    let Outcome::Refused(Refusal::HoldsMessages { at }) = outcome else { panic!("{outcome:?}") };
    *at
}

#[test]
fn a_late_deletion_destroys_no_newer_message() {
    let mut it = Subject::with(|_| ());
    it.send(plain());
    let seen = it.index();
    it.send(plain());
    assert_spared(&it.act_with(Consent::UpTo(seen), Action::Delete));
    assert_eq!(it.act_with(Consent::UpTo(it.index()), Action::Delete), Outcome::Removed(2));
}

#[test]
fn a_busy_queue_is_deleted_only_while_its_caller_waits() {
    let mut it = Subject::with(|_| ());
    it.send(plain());
    let end = assert_spared(&it.act_with(Consent::NOTHING, Action::Delete)).after_millis(50);
    it.queues.wait(50);
    let end = assert_spared(&it.act_with(Consent::Until(end), Action::Delete)).after_millis(50);
    it.send(plain());
    assert_eq!(it.act_with(Consent::Until(end), Action::Delete), Outcome::Removed(2));
}

#[test]
fn dropped_messages_need_the_consent_that_live_ones_need() {
    let mut it = Subject::with(|it| it.retention.max_bytes = Some(1));
    it.send(plain());
    let keep = |millis| Action::Update(settings(|it| it.keep_dropped_millis = Some(millis)));
    for action in [Action::Delete, Action::Purge, keep(DAY)] {
        assert_spared(&it.act_with(Consent::NOTHING, action));
    }
    assert_eq!(it.act_with(Consent::NOTHING, keep(4 * DAY)), Outcome::Done);
    assert_eq!(it.dropped("q").len(), 1);
}

#[test]
fn a_lower_limit_needs_consent_if_its_queue_keeps_nothing_that_it_drops() {
    let lower: [fn(&mut QueueSettings); 3] = [
        |it| it.retention.max_messages = Some(1),
        |it| it.retention.max_bytes = Some(1),
        |it| it.retention.max_age_millis = Some(DAY),
    ];
    for (lower, old) in lower.into_iter().flat_map(|it| [(it, None), (it, Some(0))]) {
        let mut it = Subject::with(|it| it.keep_dropped_millis = old);
        (0..2).for_each(|_| _ = it.send(plain()));
        it.queues.wait(2 * DAY);
        let update = |keep| {
            Action::Update(settings(|it| {
                lower(it);
                it.keep_dropped_millis = Some(keep);
            }))
        };
        assert_spared(&it.act_with(Consent::NOTHING, update(0)));
        assert_eq!(it.act_with(Consent::NOTHING, update(4 * DAY)), Outcome::Done);
        it.queues.wait(1);
        assert!(!it.dropped("q").is_empty());
    }
}

#[test]
fn a_limit_that_drops_nothing_needs_no_consent() {
    let harmless: [fn(&mut QueueSettings); 4] = [
        |it| it.retention.max_messages = Some(2),
        |it| it.retention.max_age_millis = Some(DAY),
        |it| (it.retention.max_messages, it.overflow) = (Some(1), queues::Overflow::Reject),
        |it| (it.retention.max_age_millis, it.expired_to) = (Some(1), Some("late".into())),
    ];
    for change in harmless {
        let mut it = Subject::with(|it| it.keep_dropped_millis = Some(0));
        (0..2).for_each(|_| _ = it.send(plain()));
        it.queues.wait(50);
        assert_eq!(it.act_with(Consent::NOTHING, Action::Update(settings(change))), Outcome::Done);
    }
}

#[test]
fn a_queue_is_created_again_unless_its_retention_ends_a_dropped_message_at_once() {
    let mut it = Subject::with(|it| it.abandon_after_millis = Some(LEASE));
    it.send(plain());
    it.queues.wait(LEASE + 1);
    it.queues.wait(DAY);
    let create = |millis| Action::Create(settings(|it| it.keep_dropped_millis = Some(millis)));
    assert_spared(&it.act_with(Consent::NOTHING, create(DAY / 2)));
    assert_eq!(it.act_with(Consent::NOTHING, create(2 * DAY)), Outcome::Done);
}

#[test]
fn a_late_command_on_a_topic_destroys_no_newer_message() {
    let mut it = Subject::with(|_| ());
    it.retain(10);
    let id = it.subscribe("q", SeekTo::Now);
    let seen = it.index();
    it.publish(0..1, &plain());
    let seek = TopicAction::Seek { id, queue: "q".into(), to: SeekTo::Now, purge: true };
    for action in [seek, TopicAction::Update(Box::default()), TopicAction::Delete] {
        let mut operation = TopicOperation::new("t", action);
        operation.consent = Some(Consent::UpTo(seen));
        assert_spared(&it.submit(|out| operation.encode_into(out)));
    }
}

#[test]
fn a_late_default_retention_does_not_replace_a_newer_one() {
    let mut it = Subject::with(|_| ());
    let seen = it.index();
    assert_eq!(it.submit(|out| KeepDropped(9 * DAY).encode_as_of(seen, out)), Outcome::Done);
    let late = it.submit(|out| KeepDropped(0).encode_as_of(seen, out));
    assert_eq!((late, it.status().keep_millis), (Outcome::Refused(Refusal::Changed), 9 * DAY));
}

#[test]
fn a_change_of_a_schedule_outdates_earlier_requests_unless_it_changes_nothing() {
    let mut it = Subject::with(|_| ());
    let mut revision_after = |action| {
        assert_eq!(it.act("q", Action::Schedule { name: "s".into(), action }), Outcome::Done);
        it.describe("q").expect("it exists").revision
    };
    let set = ScheduleAction::Set(ScheduleSettings::new("0 3 * * *").into());
    let first = revision_after(set.clone());
    assert_eq!(revision_after(set), first);
    let paused = revision_after(ScheduleAction::Pause);
    assert!(first < paused && paused < revision_after(ScheduleAction::Delete));
}

#[test]
fn level_10_answers_a_consent_as_release_0_1_3_does() {
    let mut it = Subject::at(10, |_| ());
    it.retain(10);
    let (mut options, mut on_topic) =
        (CallOptions::default(), TopicOperation::new("t", TopicAction::Delete));
    (options.consent, on_topic.consent) = (Some(Consent::NOTHING), Some(Consent::NOTHING));
    let mut commands =
        [encoded(&Operation::new("q", Action::Delete).with(options)), Vec::new(), Vec::new()];
    on_topic.encode_into(&mut commands[1]);
    KeepDropped(0).encode_as_of(it.index(), &mut commands[2]);
    for command in commands {
        it.queues.wait(1);
        assert_eq!(it.queues.feeder.apply(&command), Reply::Invalid(Invalid::Undecodable));
    }
}
