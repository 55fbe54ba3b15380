//! The black-box checker of schedules. It sees only what a queue holds, and has a calendar of its own.

use std::collections::BTreeSet;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 1_440 * MINUTE_MS;
/// How long after the leader's decision its entry may be timestamped.
const STAMP_DELAY_MS: u64 = 10;

#[derive(Clone, Copy, Debug)]
pub(super) enum Timetable {
    EverySeconds(u64),
    /// This time of day is missing on one day of the year, and occurs twice on another.
    HalfPastTwoInBerlin,
}

/// A message in a schedule's queue. All but ticks are markers, which the schedule's owner sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Entry {
    Tick(u64),
    Running,
    /// It may be running or not.
    Changing,
    Stopped,
    /// Only tells the time.
    Probe,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Promise {
    pub(super) timetable: Timetable,
    pub(super) catch_up_ms: u64,
}

/// From the message at this index on, the clock is this far behind the timestamps.
#[derive(Clone, Copy)]
struct Correction {
    at: usize,
    offset_ms: u64,
}

/// Whether no tick is owed, or the index of the first wrong message and what is wrong with it.
type Verdict = Result<bool, (usize, &'static str)>;

/// The days on which summer time begins and ends in Berlin, in the year of `day`: the last Sundays of March and October.
/// Days count from 1970. Right from 1996 to 2099.
fn summer_time(day: u64) -> (u64, u64) {
    let years = (4 * day + 2) / 1_461;
    let march_31 = (1_461 * years + 1) / 4 + 89 + u64::from(years % 4 == 2);
    let sunday_up_to = |day: u64| day - (day + 4) % 7;
    (sunday_up_to(march_31), sunday_up_to(march_31 + 214))
}

impl Timetable {
    fn latest(self, up_to: u64) -> u64 {
        let on_day = |day| {
            let minutes = match summer_time(day) {
                (first, _) if first == day => 60,
                (first, last) if (first..=last).contains(&day) => 30,
                _ => 90,
            };
            day * DAY_MS + minutes * MINUTE_MS
        };
        match self {
            Self::EverySeconds(seconds) => up_to - up_to % (seconds * 1_000),
            Self::HalfPastTwoInBerlin => {
                on_day(up_to / DAY_MS - u64::from(on_day(up_to / DAY_MS) > up_to))
            }
        }
    }
}

impl Promise {
    /// Judges messages with their timestamps, and returns whether no tick is owed as of the last probe. An operator has
    /// set the clock behind the timestamps by each of `offsets_ms` in turn, at some moments before the last two probes.
    pub(super) fn check(self, all: &[(Entry, u64)], offsets_ms: &[u64]) -> Result<bool, String> {
        self.check_best_moments(all, &[], offsets_ms).map_err(|(at, what)| {
            format!("{what}: {:?}, with {self:?}", &all[at.saturating_sub(2)..=at])
        })
    }

    /// Continues `placed` with corrections to the further offsets, at the earliest moments that explain the most.
    fn check_best_moments(
        self,
        all: &[(Entry, u64)],
        placed: &[Correction],
        offsets_ms: &[u64],
    ) -> Verdict {
        let Some((&offset_ms, later)) = offsets_ms.split_first() else {
            return self.check_with_corrections(all, placed);
        };
        let probes = (0..all.len()).filter(|at| all[*at].0 == Entry::Probe);
        let first = placed.last().map_or(0, |it| it.at);
        (first..=probes.rev().nth(1).unwrap_or(0))
            .rev()
            .map(|at| [placed, &[Correction { at, offset_ms }]].concat())
            .map(|placed| self.check_best_moments(all, &placed, later))
            .max_by_key(|it| it.map_or_else(|(at, _)| (None, at), |it| (Some(it), 0)))
            .expect("not empty")
    }

    fn check_with_corrections(self, all: &[(Entry, u64)], corrections: &[Correction]) -> Verdict {
        let mut offset_ms = 0;
        let (mut sent, mut state, mut owed_after, mut probed) =
            (BTreeSet::new(), Entry::Changing, 0, 0);
        let latest_unsent = |sent: &BTreeSet<u64>, up_to| {
            let mut tick = self.timetable.latest(up_to);
            while sent.contains(&tick) {
                tick = self.timetable.latest(tick - 1);
            }
            tick
        };
        for (at, &(entry, stamp)) in all.iter().enumerate() {
            // A correction forward is like an outage.
            let mut is_set_back = false;
            for it in corrections.iter().filter(|it| it.at == at) {
                is_set_back |= it.offset_ms > offset_ms;
                offset_ms = it.offset_ms;
            }
            let now = stamp - offset_ms;
            if is_set_back || entry == Entry::Running {
                owed_after = now;
            }
            let Entry::Tick(tick) = entry else {
                if entry == Entry::Probe {
                    probed = now
                } else {
                    state = entry
                }
                continue;
            };
            let (omitted, decided) = (latest_unsent(&sent, tick - 1), now - STAMP_DELAY_MS);
            let findings = [
                (!sent.insert(tick), "doubled tick"),
                (self.timetable.latest(tick) != tick || state == Entry::Stopped, "invented tick"),
                (tick > now, "early tick"),
                (
                    state == Entry::Running
                        && omitted > owed_after
                        && omitted + self.catch_up_ms >= now,
                    "missing tick",
                ),
                (
                    tick + self.catch_up_ms < decided && latest_unsent(&sent, decided) > tick,
                    "stale tick",
                ),
            ];
            if let Some((_, what)) = findings.into_iter().find(|it| it.0) {
                return Err((at, what));
            }
            owed_after = owed_after.max(tick);
        }
        Ok(state != Entry::Running || probed > 0 && latest_unsent(&sent, probed) <= owed_after)
    }
}

#[cfg(test)]
mod tests {
    use super::{Entry::*, *};

    #[test]
    fn each_rule_rejects_its_history() {
        let promise = Promise { timetable: Timetable::EverySeconds(1), catch_up_ms: 2_000 };
        let check = |rest: &[(Entry, u64)], offsets_ms: &[u64]| {
            let all = [&[(Running, 90_500), (Tick(91_000), 91_001)], rest].concat();
            promise.check(&all, offsets_ms).map_or_else(|it| it, |it| it.to_string())
        };
        for (rest, expected) in [
            (&[(Tick(95_000), 96_500), (Tick(96_000), 96_501), (Probe, 96_999)][..], "true"),
            (&[(Probe, 92_000)], "false"),
            (&[(Tick(91_000), 91_002)], "doubled"),
            (&[(Tick(91_500), 91_500)], "invented"),
            (&[(Stopped, 91_500), (Tick(92_000), 92_000)], "invented"),
            (&[(Tick(92_000), 91_999)], "early"),
            (&[(Tick(96_000), 96_500)], "missing"),
            (&[(Tick(94_000), 96_500)], "stale"),
        ] {
            assert!(check(rest, &[]).starts_with(expected), "{expected}: {}", check(rest, &[]));
        }
        assert_eq!(check(&[(Probe, 91_500), (Probe, 92_500)], &[60_000]), "false");
        assert_eq!(
            check(&[(Probe, 91_500), (Tick(32_000), 92_001), (Probe, 92_500)], &[60_000]),
            "true"
        );

        // Set back by a minute, and forward again.
        let undone = |ticks: &[(Entry, u64)]| {
            let rest = [&[(Tick(31_000), 91_500)], ticks, &[(Probe, 93_100), (Probe, 93_200)]];
            check(&rest.concat(), &[60_000, 0])
        };
        assert_eq!(undone(&[(Tick(92_000), 93_001), (Tick(93_000), 93_001)]), "true");
        assert!(undone(&[(Tick(93_000), 93_001)]).starts_with("missing"));
        assert!(undone(&[(Tick(91_000), 93_001)]).starts_with("doubled"));
    }

    #[test]
    fn the_calendar_also_covers_years_to_which_only_a_wrong_clock_leads() {
        let summers = [(20_177, 20_387), (20_541, 20_751), (20_905, 21_122), (21_269, 21_486)];
        assert_eq!(summers.map(|(first, _)| summer_time(first)), summers);
        let tick_of_2025_10_23 = 1_761_179_400_000;
        assert_eq!(Timetable::HalfPastTwoInBerlin.latest(tick_of_2025_10_23), tick_of_2025_10_23);
    }
}
