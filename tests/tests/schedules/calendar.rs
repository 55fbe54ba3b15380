//! Cron expressions and daylight saving time.

use super::*;
use engine::state_machine::unstable::Incremental;
use proptest::prelude::*;

/// The month, day and time of the first three ticks after some hours into a day of 2026, in UTC.
fn ticks(cron: &str, zone: &str, day: u64, hours: u64) -> String {
    let all = ScheduleSettings::new(cron)
        .time_zone(zone)
        .ticks_after(Hlc::from_millis(START + day * DAY + hours * HOUR));
    Vec::from_iter(all.unwrap().take(3).map(|it| it.to_rfc3339()[5..16].to_owned())).join(" ")
}

fn error(settings: ScheduleSettings) -> Option<String> {
    let reply = Queues::new(&Limits::default()).validate(&encoded(set(settings))).err()?;
    let Some(Outcome::BadValue(bad)) = Outcome::of(&reply) else { panic!("{reply:?}") };
    Some(bad.to_string())
}

#[test]
fn a_time_of_day_ticks_once_on_the_days_when_the_clocks_change() {
    assert_eq!(ticks("30 2 * * *", "Europe/Berlin", 86, 0), "03-28T01:30 03-29T01:00 03-30T00:30");
    assert_eq!(ticks("30 2 * * *", "Europe/Berlin", 296, 0), "10-24T00:30 10-25T00:30 10-26T01:30");
    assert_eq!(ticks("30 2 * * *", "Europe/Berlin", 297, 1), "10-26T01:30 10-27T01:30 10-28T01:30");
    assert_eq!(
        ticks("30 1,13 * * *", "America/New_York", 304, 0),
        "11-01T05:30 11-01T18:30 11-02T06:30"
    );
    assert_eq!(
        ticks("15 2 * * *", "Australia/Lord_Howe", 274, 0),
        "10-02T15:45 10-03T15:30 10-04T15:15"
    );
}

#[test]
fn the_latest_tick_is_found_around_a_change_of_the_clocks() {
    for (day, minutes, expected) in
        [(87, 59, "01:30"), (87, 61, "01:00"), (297, 70, "00:30"), (297, 100, "00:30")]
    {
        let mut it = Subject::new(ScheduleSettings::new("30 2 * * *").time_zone("Europe/Berlin"));
        assert_eq!(it.after(day * DAY + minutes * MINUTE), expected, "{day}, {minutes}");
    }
}

#[test]
fn an_hourly_schedule_keeps_its_pace() {
    assert_eq!(ticks("30 * * * *", "Europe/Berlin", 87, 0), "03-29T00:30 03-29T01:30 03-29T02:30");
    assert_eq!(ticks("30 * * * *", "Europe/Berlin", 297, 0), "10-25T00:30 10-25T01:30 10-25T02:30");
}

#[test]
fn the_forms_of_the_manual() {
    assert_eq!(ticks("0 9 * * mon-FRI", "utc", 0, 0), "01-01T09:00 01-02T09:00 01-05T09:00");
    assert_eq!(ticks("0 0 L * *", "UTC", 0, 0), "01-31T00:00 02-28T00:00 03-31T00:00");
    assert_eq!(ticks("0 0 * * MON#1", "UTC", 0, 0), "01-05T00:00 02-02T00:00 03-02T00:00");
    assert_eq!(ticks("0 0 3 * SUN", "UTC", 0, 0), "01-03T00:00 01-04T00:00 01-11T00:00");
    assert_eq!(ticks("5/20 * * * *", "UTC", 0, 0), "01-01T00:05 01-01T00:25 01-01T00:45");
    assert_eq!(ticks("@weekly", "UTC", 0, 0), "01-04T00:00 01-11T00:00 01-18T00:00");
}

#[test]
fn the_rarest_dates_are_accepted() {
    for weekday in 0..7 {
        let settings =
            ScheduleSettings::new(format!("0 0 * 2 {weekday}#5")).time_zone("Europe/Berlin");
        assert_eq!(error(settings), None);
    }
}

#[test]
fn a_mistake_is_refused_with_its_position() {
    let cron = ScheduleSettings::new;
    for (settings, expected) in [
        (cron("60 3 * * *"), "column 1 is not a valid minute"),
        (cron(" 0  24 * * *"), "column 5 is not a valid hour"),
        (cron("*/0 * * * * *"), "column 1 is not a valid second"),
        (cron("0 0 1 1 MONDAY"), "column 9 is not a valid day of the week"),
        (cron("0\u{a0}0 1 Mär *"), "column 7 is not a valid month"),
        (cron("*/90 * * * *"), "a step of at most */60"),
        (cron("CRON_TZ=Europe/Berlin 0 3 * * *"), "--tz"),
        (cron("TZ=UTC @daily"), "--tz"),
        (cron("0 3 * *"), "4 field(s)"),
        (cron("0 0 0 1 1 * 2030"), "7 field(s)"),
        (cron("0 0 30 2 *"), "matches no date"),
        (cron("@daily").time_zone("Berlin"), "unknown time zone \"Berlin\""),
        (cron("@daily").body([0; 16_385]), "16384"),
        (minutely(|it| it.headers = vec![(TICK_HEADER.into(), String::new())]), "reserved"),
        (minutely(|it| it.catch_up_millis = u64::MAX), "366d"),
    ] {
        let text = error(settings).unwrap_or_default();
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[test]
fn calendar_work_is_metered_and_fits_into_a_turn() {
    let mut it = Subject::new(minutely(|_| ()));
    for number in 1..16 {
        let action = ScheduleAction::Set(minutely(|_| ()).into());
        it.act(Action::Schedule { name: number.to_string(), action });
    }
    let mut machine = it.queues.feeder.machine;
    let mut check = |what: &str, call: &dyn Fn(&Queues)| {
        machine.take_work();
        call(&machine);
        let units = machine.take_work().units;
        assert!((100..16_384).contains(&units), "{what}: {units}");
    };
    for cron in ["* * 2 * 3 SUNL", "0 0 1 * +MON#2", "0 0 31 2 *"] {
        let command = encoded(set(ScheduleSettings::new(cron).time_zone("Europe/Berlin")));
        check(cron, &|it| assert!(it.validate(&command).is_err()));
    }
    let list = Inquiry::Schedules { queue: None, after: Default::default() };
    check("listing", &|it| drop(it.query(&list.encode())));
    check("planning", &|it| {
        it.write_command(Hlc::from_millis(START + 4_000 * DAY), &mut Vec::new())
    });
}

#[test]
fn a_request_with_many_schedules_has_to_be_split() {
    let (machine, mut cost) = (Queues::new(&Limits::default()), 0);
    let command = encoded(set(minutely(|_| ())));
    assert_eq!((0..99).position(|_| machine.add_cost(&command, &mut cost).is_err()), Some(16));
}

proptest! {
    /// A leader parses these, so a panic would stop the node.
    #[test]
    fn any_expression_is_refused_or_has_rising_ticks(
        field in "([0-9]{1,2}|[*/,LW#?+@ß-]|MON|65535){1,5}",
        at in 0..6_usize,
    ) {
        let mut fields = ["0", "0", "2", "*", "*", "*"];
        fields[at] = &field;
        let settings = ScheduleSettings::new(fields.join(" ")).time_zone("Europe/Berlin");
        if error(settings.clone()).is_none() {
            let ticks = Vec::from_iter(settings.ticks_after(Hlc::from_millis(START)).unwrap().take(9));
            prop_assert!(ticks.len() == 9 && ticks.is_sorted_by(|a, b| a < b));
        }
    }
}
