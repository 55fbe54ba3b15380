//! The rules of schedules, on a state machine that is restored from its snapshot before each tick.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod calendar;
mod changes;
mod node;
mod zones;

use engine::hlc::Hlc;
use engine::limits::{Limits, SCHEDULES_MAX};
use engine::state_machine::StateMachine;
use engine::state_machine::unstable::LeaderCommands;
use queues::{
    Action, Inquiry, LossCause, Message, Operation, Outcome, QueueSettings, Queues, Refusal,
    ScheduleAction, ScheduleInfo, ScheduleSettings, TICK_HEADER, TickError, TimeZoneData,
    bundled_time_zone,
};
use tests::queues::CheckedQueues;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// 2026-01-01T00:00:00Z.
const START: u64 = 1_767_225_600_000;

fn encoded(action: Action) -> Vec<u8> {
    let mut bytes = Vec::new();
    Operation::new("q", action).encode_into(&mut bytes);
    bytes
}

fn change(action: ScheduleAction) -> Action {
    Action::Schedule { name: "s".into(), action }
}

fn set(settings: ScheduleSettings) -> Action {
    change(ScheduleAction::Set(settings.into()))
}

fn minutely(change: impl FnOnce(&mut ScheduleSettings)) -> ScheduleSettings {
    let mut settings = ScheduleSettings::new("* * * * *");
    change(&mut settings);
    settings
}

/// The hour and minute of a message's tick.
fn tick_of(message: &Message) -> String {
    message.headers.iter().find(|it| it.0 == TICK_HEADER).unwrap().1[11..16].to_owned()
}

struct Subject {
    queues: CheckedQueues,
    /// The data of the leader, which writes the commands. The machine that applies them knows no time zone.
    time_zones: TimeZoneData,
}

impl Subject {
    fn new(settings: ScheduleSettings) -> Self {
        let mut it =
            Self { queues: CheckedQueues::new(Limits::default()), time_zones: bundled_time_zone };
        it.queues.agree();
        it.queues.wait(START);
        assert_eq!(it.act(set(settings)), Outcome::Done);
        it
    }

    fn act(&mut self, action: Action) -> Outcome {
        self.queues.wait(1);
        Outcome::of(&self.queues.feeder.apply(&encoded(action))).unwrap()
    }

    fn configure(&mut self, change: impl FnOnce(&mut QueueSettings)) {
        let mut settings = QueueSettings::default();
        change(&mut settings);
        assert_eq!(self.act(Action::Update(settings.into())), Outcome::Done);
    }

    fn copy(&self, time_zones: TimeZoneData) -> Queues {
        let copy = self.queues.restored().feeder.machine.with_time_zones(time_zones);
        assert_eq!(copy.digest(), self.queues.feeder.machine.digest());
        copy
    }

    fn due_command(&self) -> Vec<u8> {
        let mut command = Vec::new();
        self.copy(self.time_zones).write_command(self.queues.feeder.context.log_time, &mut command);
        command
    }

    /// The ticks that a command stores.
    fn apply(&mut self, command: &[u8]) -> Vec<String> {
        self.queues.feeder.machine = self.copy(|_| None);
        self.queues.agree();
        let (context, machine) = (self.queues.feeder.context, &mut self.queues.feeder.machine);
        let before = machine.message_count();
        machine.apply_command(context, command).unwrap();
        let bodies = machine
            .bodies_of_command(command)
            .into_iter()
            .take((machine.message_count() - before) as usize);
        bodies.map(|it| tick_of(&Message::decode(&command[it]).unwrap())).collect()
    }

    /// The ticks that are sent after an outage of this length.
    fn after(&mut self, millis: u64) -> String {
        self.queues.wait(millis);
        let mut ticks = Vec::new();
        while let command @ [_, ..] = &self.due_command()[..] {
            ticks.extend(self.apply(command));
        }
        ticks.join(" ")
    }

    fn info(&self) -> ScheduleInfo {
        let inquiry = Inquiry::Schedule { queue: "q".into(), name: "s".into() };
        let outcome = Outcome::of(&self.queues.feeder.machine.query(&inquiry.encode()));
        let Some(Outcome::Schedules(mut found)) = outcome else { panic!("{outcome:?}") };
        found.remove(0)
    }
}

#[test]
fn late_ticks_are_sent_within_the_window_and_the_rest_is_reported() {
    let mut it = Subject::new(minutely(|it| it.catch_up_millis = 3 * MINUTE));
    assert_eq!(it.after(MINUTE / 2), "");
    assert_eq!(it.after(2 * MINUTE), "00:01 00:02");
    assert_eq!(it.after(10 * MINUTE), "00:10 00:11 00:12");
    assert_eq!((it.info().sent_total, it.info().skipped_total), (5, 7));
    assert_eq!(it.after(4_000 * DAY), "00:10 00:11 00:12");
    let losses = it.queues.feeder.machine.loss_totals().filter(|it| it.1 > 0);
    assert_eq!(Vec::from_iter(losses), [(LossCause::SkippedTick, 107)]);
}

#[test]
fn the_latest_tick_is_sent_however_late_unless_its_time_to_live_has_ended() {
    let mut nightly = ScheduleSettings::new("0 3 * * *");
    let mut it = Subject::new(nightly.clone());
    // More gaps than a schedule remembers.
    (0..10).for_each(|_| assert_eq!(it.after(3 * DAY), "03:00"));
    nightly.ttl_millis = Some(2 * HOUR);
    it.act(set(nightly));
    assert_eq!((it.after(5 * HOUR), it.after(23 * HOUR)), (String::new(), "03:00".into()));
    it.queues.wait(HOUR);
    assert_eq!((it.queues.info("q").dropped_total, it.info().skipped_total), (1, 21));
}

#[test]
fn a_command_has_no_effect_once_its_schedule_has_changed() {
    for action in [change(ScheduleAction::Pause), change(ScheduleAction::Delete), Action::Delete] {
        let mut it = Subject::new(minutely(|_| ()));
        it.queues.wait(MINUTE);
        let command = it.due_command();
        it.act(action);
        assert_eq!((it.apply(&command).len(), &*it.after(HOUR)), (0, ""));
    }
    let mut it = Subject::new(minutely(|_| ()));
    it.queues.wait(MINUTE);
    let command = it.due_command();
    assert_eq!(it.apply(&command), ["00:01"]);
    it.act(Action::Purge);
    it.queues.wait(DAY);
    assert_eq!(it.apply(&command).len(), 0, "although its id is forgotten");
}

#[test]
fn a_replacement_keeps_overdue_ticks_and_a_pause_drops_its_own() {
    let mut it = Subject::new(minutely(|_| ()));
    assert_eq!(it.after(MINUTE), "00:01");
    it.queues.wait(MINUTE);
    let even = ScheduleSettings::new("*/2 * * * *");
    let create = change(ScheduleAction::Create(even.clone().into()));
    assert_eq!(it.act(create.clone()), Outcome::Refused(Refusal::ScheduleExists));
    it.act(set(even));
    assert_eq!((it.act(create), &*it.after(2 * MINUTE)), (Outcome::Done, "00:02 00:04"));
    it.act(change(ScheduleAction::Pause));
    it.act(set(minutely(|_| ())));
    assert_eq!(it.after(2 * MINUTE), "");
    it.act(change(ScheduleAction::Resume));
    assert_eq!((&*it.after(MINUTE), it.info().skipped_total), ("00:07", 0));
}

#[test]
fn a_blocked_tick_waits_and_says_why() {
    let mut it = Subject::new(minutely(|it| it.priority = 1));
    it.configure(|it| it.grouped = true);
    assert_eq!((&*it.after(MINUTE), it.info().error), ("", Some(TickError::Grouping)));
    it.configure(|it| it.share_bytes = Some(1));
    assert!(it.after(2 * MINUTE).is_empty() && matches!(it.info().error, Some(TickError::Full(_))));
    it.configure(|it| it.share_bytes = Some(1 << 20));
    it.time_zones = |_| None;
    assert_eq!((&*it.after(MINUTE), it.info().error), ("", Some(TickError::Calendar)));
    it.time_zones = bundled_time_zone;
    assert_eq!((&*it.after(MINUTE), it.info().error), ("00:01 00:02 00:03 00:04 00:05", None));
}

#[test]
fn no_idle_timeout_deletes_a_queue_while_it_has_a_schedule() {
    for timeouts in [(Some(1_000), None), (None, Some(1_000))] {
        let mut it = Subject::new(minutely(|_| ()));
        it.configure(|it| {
            it.grouped = true;
            (it.unused_millis_max, it.abandon_after_millis) = timeouts;
        });
        assert_eq!(it.act(set(minutely(|it| it.group = Some("g".into())))), Outcome::Done);
        it.queues.wait(2_000);
        assert_eq!(it.after(MINUTE), "00:01", "{timeouts:?}");
        it.act(Action::Purge);
        it.act(change(ScheduleAction::Delete));
        it.queues.wait(2_000);
        assert_eq!(it.queues.feeder.machine.queue_count(), 0, "{timeouts:?}");
    }
}

#[test]
fn leaders_with_different_time_zone_data_send_one_tick_a_day() {
    let mut it = Subject::new(ScheduleSettings::new("0 12 * * *").time_zone("Europe/Berlin"));
    let builds: [TimeZoneData; 3] =
        [bundled_time_zone, |_| bundled_time_zone("UTC"), |_| bundled_time_zone("Europe/Kyiv")];
    let days = [0, 1, 2, 1, 0, 0].map(|build| {
        it.time_zones = builds[build];
        String::from_iter((0..24).map(|_| it.after(HOUR)))
    });
    assert_eq!(days, ["11:00", "11:00", "12:00", "10:00", "12:00", "11:00"]);
}

#[test]
fn a_corrupt_snapshot_is_rejected_or_its_schedule_can_be_planned() {
    let mut it = Subject::new(minutely(|it| it.ttl_millis = Some(HOUR)));
    it.after(MINUTE);
    let (snapshot, mut accepted) = (it.queues.snapshot(), 0);
    for (at, bit) in (0..snapshot.len()).flat_map(|at| [(at, 1), (at, 128)]) {
        let (mut bytes, mut machine) = (snapshot.clone(), Queues::new(&Limits::default()));
        bytes[at] ^= bit;
        if machine.restore(&bytes).is_ok() {
            machine.write_command(Hlc::from_millis(START + DAY), &mut Vec::new());
            accepted += 1;
        }
    }
    assert!((1..2 * snapshot.len()).contains(&accepted));
}

#[test]
fn the_most_schedules_all_tick_and_one_more_is_refused() {
    let mut feeder = Subject::new(minutely(|_| ())).queues.feeder;
    for number in 1..=SCHEDULES_MAX {
        let action = ScheduleAction::Set(minutely(|_| ()).into());
        let reply = feeder.apply(&encoded(Action::Schedule { name: number.to_string(), action }));
        assert_eq!(Outcome::of(&reply) == Some(Outcome::Done), number < SCHEDULES_MAX);
    }
    feeder.begin_entry(Hlc::from_millis(START + MINUTE));
    while feeder.machine.next_command_due().unwrap() <= feeder.context.log_time {
        let mut command = Vec::new();
        feeder.machine.write_command(feeder.context.log_time, &mut command);
        feeder.begin_entry(feeder.context.log_time.next());
        feeder.machine.apply_command(feeder.context, &command).unwrap();
    }
    assert_eq!(feeder.machine.message_count(), SCHEDULES_MAX as u64);
}

#[test]
fn late_ticks_wait_at_a_size_limit() {
    let mut it = Subject::new(minutely(|_| ()));
    it.configure(|it| it.retention.max_messages = Some(2));
    assert_eq!(it.after(3 * MINUTE + 5_000), "00:01 00:02");
    assert_eq!(it.queues.info("q").dropped_total, 0);
    assert!(it.info().error.is_some());
    it.act(Action::Purge);
    assert_eq!(it.after(MINUTE), "00:03 00:04");
}
