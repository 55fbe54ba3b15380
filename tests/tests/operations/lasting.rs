//! When messages and queues expire: from feature level 8 on, and at level 7, whose behaviour must stay so that old logs
//! replay identically.

use super::{LEASE, Subject, plain, settings};
use engine::agreement::{LEVEL_IDEMPOTENT_CALLS, LEVEL_OPERATIONS};
use queues::{Action, QueueSettings, Settlement};

const AGE: u64 = LEASE / 2;
const UNUSED: u64 = 1_000;

fn aging(settings: &mut QueueSettings) {
    settings.retention.max_age_millis = Some(AGE);
}

fn ending(settings: &mut QueueSettings) {
    settings.unused_millis_max = Some(UNUSED);
}

/// Runs the setup closure `story`, then checks that message `number` is kept for the queue's full maximum age at
/// feature level 8, but is dropped sooner at level 7.
#[track_caller]
fn has_its_time(grouped: bool, number: u64, story: impl Fn(&mut Subject)) {
    for level in [LEVEL_OPERATIONS, LEVEL_IDEMPOTENT_CALLS] {
        let mut it = Subject::at(level, |it| {
            aging(it);
            it.grouped = grouped;
        });
        story(&mut it);
        it.queues.wait(AGE - 5);
        assert_eq!(
            it.queues.get("q", number).is_some(),
            level == LEVEL_IDEMPOTENT_CALLS,
            "level {level}"
        );
        it.queues.wait(5);
        assert_eq!(it.queues.get("q", number), None, "level {level}");
    }
}

#[test]
fn the_age_of_a_delayed_message_counts_from_when_it_is_due() {
    has_its_time(false, 0, |it| {
        it.send(plain().delayed(10 * AGE));
        it.queues.wait(10 * AGE);
    });
    has_its_time(false, 0, |it| {
        it.send(plain());
        let held = it.receive(1).1[0];
        it.settle(held, Settlement::Release { delay_millis: 10 * AGE });
        it.queues.wait(10 * AGE);
    });
}

#[test]
fn nothing_ages_in_a_paused_queue() {
    has_its_time(false, 0, |it| {
        let paused = settings(|it| {
            aging(it);
            it.paused = true;
        });
        it.act("q", Action::Update(paused));
        it.send(plain());
        it.queues.wait(10 * AGE);
        it.act("q", Action::Update(settings(aging)));
    });
}

#[test]
fn no_message_ages_behind_a_held_one_of_its_group() {
    has_its_time(true, 2, |it| {
        it.send(plain());
        let held = it.receive(1).1[0];
        it.send_each([plain(), plain()]);
        it.queues.wait(LEASE - 10);
        it.acknowledge(held);
    });
}

#[test]
fn the_first_receiver_cannot_use_up_the_time_of_a_message_but_later_ones_can() {
    has_its_time(false, 0, |it| {
        it.send(plain());
        it.receive(1);
        it.queues.wait(LEASE);
    });
    let mut it = Subject::with(aging);
    it.send(plain());
    for _ in 0..2 {
        assert_eq!(it.receive(1).0, [0]);
        it.queues.wait(LEASE);
    }
    assert_eq!(it.queues.info("q").dropped_total, 1);
}

#[test]
fn a_message_that_was_delayed_keeps_no_later_one_beyond_its_age() {
    let mut it = Subject::with(aging);
    it.send_each([plain().delayed(AGE / 2), plain()]);
    it.queues.wait(AGE / 2);
    it.queues.wait(AGE / 2);
    assert_eq!(it.receive(9).0, [0]);
}

#[test]
fn a_full_queue_drops_what_has_waited_longest_and_not_what_has_just_become_due() {
    for (level, kept) in [(LEVEL_OPERATIONS, 1), (LEVEL_IDEMPOTENT_CALLS, 0)] {
        let mut it = Subject::at(level, |it| it.retention.max_messages = Some(1));
        it.send_each([plain().delayed(AGE), plain()]);
        it.queues.wait(AGE);
        assert_eq!(it.receive(9).0, [kept]);
    }
}

/// Runs the setup closure `story`, then checks that the unused, empty queue `q` expires at feature level 7, but at
/// level 8 is kept until the closure `release` has run.
#[track_caller]
fn is_kept(story: impl Fn(&mut Subject), release: impl Fn(&mut Subject)) {
    for level in [LEVEL_OPERATIONS, LEVEL_IDEMPOTENT_CALLS] {
        let mut it = Subject::at(level, ending);
        story(&mut it);
        it.queues.wait(UNUSED);
        assert_eq!(it.describe("q").is_some(), level == LEVEL_IDEMPOTENT_CALLS, "level {level}");
        release(&mut it);
        it.queues.wait(UNUSED);
        assert!(it.describe("q").is_none(), "level {level}");
    }
}

fn failing_to(dead: &str, settings: &mut QueueSettings) {
    settings.retention.max_deliveries = Some(1);
    settings.retention.dead_letter = Some(dead.into());
}

#[test]
fn an_unused_queue_stays_while_another_names_it_for_dead_letters() {
    is_kept(
        |it| drop(it.act("source", Action::Create(settings(|it| failing_to("q", it))))),
        |it| drop(it.act("source", Action::Delete)),
    );
}

#[test]
fn an_unused_queue_stays_while_its_dead_letters_may_come_back() {
    let story = |it: &mut Subject| {
        let failing = settings(|it| {
            ending(it);
            failing_to("dead", it);
        });
        it.act("q", Action::Update(failing));
        it.send(plain());
        it.receive(1);
    };
    is_kept(story, |it| drop(it.act("dead", Action::Purge)));
}

#[test]
fn an_unused_queue_stays_while_it_is_paused() {
    let paused = settings(|it| {
        ending(it);
        it.paused = true;
    });
    is_kept(
        |it| drop(it.act("q", Action::Update(paused.clone()))),
        |it| drop(it.act("q", Action::Update(settings(ending)))),
    );
}

#[test]
fn an_unused_queue_stays_while_a_redrive_goes_there() {
    let story = |it: &mut Subject| {
        let forgetful = settings(|it| {
            ending(it);
            it.retention.max_age_millis = Some(1);
        });
        it.act("q", Action::Update(forgetful));
        it.queues.wait(UNUSED / 2);
        it.queues.send_all("dead", 0..9);
        it.redrive(Some("q"), Some(1));
        it.queues.wait(1);
        it.queues.wait(1);
        it.queues.wait(UNUSED / 2);
    };
    // Before `dead` is deleted, the redrive has moved one more message, which is dropped an entry later.
    is_kept(story, |it| drop(it.act("dead", Action::Delete)));
}

#[test]
fn a_settlement_and_a_touch_are_uses() {
    let mut it = Subject::with(ending);
    it.send(plain());
    let held = it.receive(1).1[0];
    it.queues.wait(UNUSED - 10);
    it.acknowledge(held);
    it.queues.wait(UNUSED - 10);
    it.act("q", Action::Touch);
    it.queues.wait(UNUSED - 10);
    assert!(it.describe("q").is_some());
    it.queues.wait(10);
    assert!(it.describe("q").is_none());
}
