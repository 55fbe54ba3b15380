//! The stretches of log time in which clients may not have been served. Replicated since level 11.
//!
//! Deduplication windows and grace periods do not count them. An outage reaches from one entry to the next, which marks
//! it, and includes any jump of log time. Next: `timeline`, which holds this record.

use crate::hlc::Hlc;
use crate::limits::OUTAGE_GRACE_MILLIS_MAX;
use bincode::{Decode, Encode};

const SPANS: usize = 16;
/// In any period, only this much and half of the period count as downtime, besides large jumps. So windows also end on a
/// cluster that stalls all the time.
const CREDIT_MILLIS: u64 = 30 * 60 * 1_000;

/// An outage, or several that were merged.
#[derive(Clone, Copy, Default, Debug, Encode, Decode)]
struct Span {
    from: Hlc,
    to: Hlc,
    /// How much of it was downtime. That is taken to lie at its end, so a merge shortens no window.
    millis: u64,
}

impl Span {
    fn millis_after(&self, stamp: Hlc) -> u64 {
        self.millis.min(millis_between(stamp, self.to))
    }
}

/// The recent outages, which deadlines leave out.
#[derive(Clone, Copy, Default, Debug, Encode, Decode)]
pub struct Downtime {
    /// The newest first.
    spans: [Span; SPANS],
    /// The end of the first recorded outage.
    since: Hlc,
    spent_credit_millis: u64,
    /// The end of the latest long outage, and the retry time then.
    long: (Hlc, Hlc),
}

fn millis_between(from: Hlc, to: Hlc) -> u64 {
    to.millis().saturating_sub(from.millis())
}

impl Downtime {
    /// The end of the latest outage; `None` if there has been none since level 11.
    #[inline]
    pub fn last_end(&self) -> Option<Hlc> {
        Some(self.spans[0].to).filter(|end| *end != Hlc::ZERO)
    }

    pub(super) fn record(&mut self, from: Hlc, to: Hlc, is_leap: bool, window_millis: u64) {
        if self.last_end().is_none() {
            self.since = to;
        }
        let length = millis_between(from, to);
        let earned = millis_between(self.spans[0].to, from) / 2;
        let spent = self.spent_credit_millis.saturating_sub(earned);
        let covered = length.min(CREDIT_MILLIS.saturating_sub(spent) + length / 2);
        self.spent_credit_millis = if is_leap { spent } else { spent + covered - length / 2 };
        if self.spans[SPANS - 1].to != Hlc::ZERO {
            self.merge_two(from, window_millis.max(OUTAGE_GRACE_MILLIS_MAX));
        }
        self.spans.rotate_right(1);
        self.spans[0] = Span { from, to, millis: if is_leap { length } else { covered } };
        if is_leap || length >= window_millis {
            self.long = (to, self.without_downtime(to, window_millis));
        }
    }

    /// Frees the last place. Merges the neighbours with the least uptime among them, in relation to the uptime since.
    /// Beyond `horizon_millis` of uptime a merge affects nothing.
    fn merge_two(&mut self, now: Hlc, horizon_millis: u64) {
        let mut later_millis = 0_u64;
        let costs = self.spans.windows(2).enumerate().map(|(at, pair)| {
            let (newer, older) = (pair[0], pair[1]);
            let since = millis_between(newer.to, now).saturating_sub(later_millis);
            let within = millis_between(older.from, newer.to)
                .saturating_sub(newer.millis.saturating_add(older.millis));
            later_millis = later_millis.saturating_add(newer.millis);
            (if since > horizon_millis { 0 } else { within * 1_024 / (since + 1) }, at)
        });
        let (_, at) = costs.min().expect("there are several spans");
        let Span { from, millis, .. } = self.spans[at + 1];
        (self.spans[at].from, self.spans[at].millis) =
            (from, self.spans[at].millis.saturating_add(millis));
        self.spans[at + 1..].rotate_left(1);
    }

    /// `now`, less the downtime within the last `window_millis` of uptime.
    #[inline]
    fn without_downtime(&self, now: Hlc, window_millis: u64) -> Hlc {
        let mut time = now;
        for span in &self.spans {
            if time.millis().saturating_sub(window_millis) >= span.to.millis() {
                break;
            }
            time = Hlc(time.0.saturating_sub(Hlc::from_millis(span.millis).0));
        }
        time
    }

    /// The log time at which `millis` of uptime have passed since `start`. Further outages never make it earlier.
    fn after_uptime(&self, start: Hlc, millis: u64) -> Hlc {
        let spans = self.spans.iter().take_while(|span| span.to > start);
        let downtime: u64 = spans.map(|span| span.millis_after(start)).sum();
        Hlc::from_millis(start.millis() + downtime + millis + 1)
    }

    /// See [`Timeline::retry_time`](super::Timeline::retry_time).
    #[inline]
    pub(super) fn retry_time(&self, now: Hlc, window_millis: u64) -> Hlc {
        let (end, time) = self.long;
        match end != Hlc::ZERO && now < end.after_millis(window_millis) {
            true => time,
            false => self.without_downtime(now, window_millis),
        }
    }

    /// See [`Timeline::retry_deadline`](super::Timeline::retry_deadline).
    pub(super) fn retry_deadline(&self, deadline: Hlc, window_millis: u64) -> Hlc {
        let start = Hlc::from_millis(deadline.millis().saturating_sub(window_millis));
        let (at, (end, time)) = (self.after_uptime(start, window_millis), self.long);
        if end != Hlc::ZERO && deadline > time {
            at.max(end.after_millis(window_millis))
        } else {
            at
        }
    }

    /// When a deduplication key ends whose own window reaches from `stamp` to `until`. Outages extend it only until it has
    /// had a dedup window of uptime, because a key that outlasts its retries would suppress a new message.
    pub fn key_end(&self, stamp: Hlc, until: Hlc, window_millis: u64) -> Hlc {
        let mut end = until.min(stamp.after_millis(window_millis));
        for span in self.spans.iter().rev() {
            if (stamp..end).contains(&span.from) {
                end = end.after_millis(span.millis);
            }
        }
        end.max(until)
    }

    /// The latest time to which outages may postpone what is due at `due`: `grace_millis` of uptime later, and at most
    /// `millis_max` later. `None` below level 11.
    pub fn postponement_end(&self, due: Hlc, grace_millis: u64, millis_max: u64) -> Option<Hlc> {
        // The outages before the record began are unknown.
        let due = self.last_end().map(|_| due.max(self.since))?;
        Some(self.after_uptime(due, grace_millis).min(due.after_millis(millis_max)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const WINDOW: u64 = 600_000;
    const START: u64 = 1 << 40;

    proptest! {
        #[test]
        fn a_window_lasts_its_uptime_and_deadlines_only_recede(
            outages in prop::collection::vec((0..100_000_u64, 0..20_000_u64), 1..80),
        ) {
            let (mut downtime, mut now, mut uptime) = (Downtime::default(), START, 0);
            let mut stamps = alloc::vec::Vec::new();
            for (up, down) in outages {
                (now, uptime) = (now + up, uptime + up);
                stamps.push((Hlc::from_millis(now), uptime, Hlc::ZERO));
                downtime.record(Hlc::from_millis(now), Hlc::from_millis(now + down), false, WINDOW);
                now += down;
                let time = downtime.retry_time(Hlc::from_millis(now), WINDOW);
                for (stamp, uptime_then, known) in &mut stamps {
                    let (age, end) = (uptime - *uptime_then, stamp.after_millis(WINDOW));
                    prop_assert!(age >= WINDOW || end >= time);
                    prop_assert!(age <= 3 * WINDOW || end < time);
                    let deadline = downtime.retry_deadline(end, WINDOW);
                    prop_assert!(age >= WINDOW || downtime.retry_time(deadline, WINDOW) >= end);
                    prop_assert!(deadline >= core::mem::replace(known, deadline));
                }
            }
        }
    }

    #[test]
    fn windows_end_although_every_entry_follows_a_stall() {
        let (mut downtime, start) = (Downtime::default(), Hlc::from_millis(START));
        let mut now = start;
        while downtime.retry_time(now, WINDOW) <= start.after_millis(WINDOW) {
            downtime.record(now, now.after_millis(2_000), false, WINDOW);
            now = now.after_millis(2_000);
            assert!(millis_between(start, now) <= 2 * CREDIT_MILLIS + 6 * WINDOW);
        }
    }
}
