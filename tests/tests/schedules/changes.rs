//! Schedules that are behind: no change and no retry loses a tick unreported.

use super::*;

/// A schedule with three overdue ticks.
fn behind() -> Subject {
    let mut it = Subject::new(minutely(|it| it.catch_up_millis = DAY));
    assert_eq!(it.after(MINUTE), "00:01");
    it.queues.wait(3 * MINUTE);
    it
}

fn reported(it: &Subject) -> u64 {
    it.queues.feeder.machine.loss_totals().find(|it| it.0 == LossCause::SkippedTick).unwrap().1
}

#[test]
fn a_pause_reports_the_overdue_ticks() {
    let mut it = behind();
    it.act(change(ScheduleAction::Pause));
    it.queues.feeder.machine = it.copy(bundled_time_zone);
    assert_eq!((it.info().paused, it.info().skipped_total), (true, 3));
    assert_eq!((&*it.after(HOUR), it.info().skipped_total, reported(&it)), ("", 3, 3));
    it.act(change(ScheduleAction::Resume));
    assert_eq!((&*it.after(MINUTE), reported(&it)), ("01:05", 3));
}

#[test]
fn pauses_are_counted_up_to_a_limit_while_the_leader_takes_no_step() {
    let mut it = behind();
    for _ in 0..10 {
        for action in [ScheduleAction::Pause, ScheduleAction::Resume] {
            it.act(change(action));
            it.queues.wait(MINUTE);
        }
    }
    assert_eq!((&*it.after(1), reported(&it)), ("00:24", 3 + 7));
}

#[test]
fn a_new_expression_reports_the_overdue_ticks_that_it_lacks() {
    for (cron, sent, skipped) in [("@yearly", "", 3), ("*/2 * * * *", "00:02 00:04", 1)] {
        let mut it = behind();
        it.act(set(ScheduleSettings::new(cron)));
        assert_eq!((&*it.after(1), reported(&it)), (sent, skipped));
    }
}

#[test]
fn a_deletion_reports_that_ticks_were_overdue() {
    for is_paused in [false, true] {
        let mut it = behind();
        if is_paused {
            it.act(change(ScheduleAction::Pause));
        }
        it.act(change(ScheduleAction::Delete));
        assert_eq!(reported(&it), 1);
    }
}

#[test]
fn below_level_10_a_pause_leaves_nothing_to_count() {
    let mut it =
        Subject { queues: CheckedQueues::new(Limits::default()), time_zones: bundled_time_zone };
    it.queues.agree_on(9);
    it.act(set(minutely(|_| ())));
    it.queues.wait(HOUR);
    it.act(change(ScheduleAction::Pause));
    assert_eq!(it.queues.feeder.machine.next_command_due(), None);
}

#[test]
fn a_blocked_tick_is_retried_before_it_is_too_late() {
    for (settings, blocked_seconds) in [
        (minutely(|it| it.ttl_millis = Some(15_000)), 12),
        (minutely(|it| it.catch_up_millis = 100_000), 97),
    ] {
        let mut it = Subject::new(settings);
        it.configure(|it| it.share_bytes = Some(1));
        it.after(MINUTE);
        (0..blocked_seconds).for_each(|_| assert_eq!(it.after(1_000), ""));
        it.configure(|it| it.share_bytes = Some(1 << 20));
        assert!(String::from_iter((0..60).map(|_| it.after(500))).starts_with("00:01"));
    }
}
