//! What the log records of its own time: large leaps, the hold that follows one, and the offset from UTC.
//!
//! Nobody can tell a long outage from clocks that are all wrong. So after a large leap, whatever cannot be undone is
//! held back until an operator has decided. Log time never goes back; if it is in the future, the log records by how much.
//! Owns the replicated values and how an entry changes them. Next: `engine::leaps` for who appends those entries.

use super::Downtime;
use crate::agreement::{Agreement, LEVEL_SAFE_DEFAULTS};
use crate::encoding::{self, WireError};
use crate::hlc::Hlc;
use crate::limits::bounds::LEAP_MILLIS_MAX;
use crate::record::EntryKind;
use crate::record::control::Control;
use alloc::vec::Vec;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use core::hash::{Hash, Hasher};
use xxhash_rust::xxh3::xxh3_64;

/// The number of offsets kept. Stamps from before the oldest are taken for UTC.
const OFFSETS: usize = 4;
/// The number of operators' requests whose retries are recognised.
const REQUESTS: usize = 4;

/// A large step of log time between two entries.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Leap {
    /// The last stamp before it.
    pub from: Hlc,
    /// The first stamp after it.
    pub to: Hlc,
}

impl Leap {
    /// Its length in milliseconds.
    #[must_use]
    pub const fn millis(&self) -> u64 {
        self.to.millis().saturating_sub(self.from.millis())
    }
}

/// What an operator can do about log time.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum TimeRequest {
    /// End the hold, and count the leap: what is too old is dropped.
    Release,
    /// End the hold, and do not count the leap: ages begin anew at its end.
    Keep,
    /// Set log time to the cluster's time at once: forward by a leap, or back by an offset.
    Step,
    /// One of the above, as [`once`](Self::once) makes it.
    #[non_exhaustive]
    Once {
        /// What to do. The leader determines the offset of a step.
        change: TimeChange,
        /// The same in every retry.
        id: u64,
        /// A hash of the timeline that the operator has seen.
        seen: u64,
    },
}

impl TimeRequest {
    /// This request, made safe against retries and delays: it takes effect once for its random `id`, and only while the
    /// timeline is `seen`. Nodes understand it since protocol 11.
    #[must_use]
    pub fn once(self, id: u64, seen: &Timeline) -> Self {
        Self::Once { change: self.change(), id, seen: seen.fingerprint() }
    }

    pub(crate) const fn change(self) -> TimeChange {
        match self {
            Self::Release => TimeChange::Release,
            Self::Keep => TimeChange::Keep,
            Self::Step => TimeChange::Step { ahead_millis: 0 },
            Self::Once { change, .. } => change,
        }
    }
}

/// An entry about log time. It takes effect before log time advances to its stamp.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum TimeChange {
    /// The leader has set its clock, so this entry's stamp may have leapt.
    Step {
        /// How far log time is ahead of UTC from now on, in milliseconds.
        ahead_millis: u64,
    },
    /// The first step of a cluster that was restored. It begins a hold, however short it is.
    Restored,
    /// See [`TimeRequest::Release`].
    Release,
    /// See [`TimeRequest::Keep`].
    Keep,
}

impl TimeChange {
    /// Appends the payload of its entry. From level 11 on, that may end with the id of an operator's request.
    pub(crate) fn write(self, request: Option<u64>, payload: &mut Vec<u8>) {
        payload.push(Control::TimeChange.tag());
        encoding::encode_into(&self, payload);
        request.iter().for_each(|id| encoding::encode_into(id, payload));
    }

    /// The change that an entry holds, if any.
    ///
    /// # Errors
    /// The payload is damaged, or of a newer build.
    pub fn read(kind: EntryKind, payload: &[u8]) -> Result<Option<Self>, WireError> {
        Ok(Self::read_with_request(kind, payload)?.map(|(change, _)| change))
    }

    pub(crate) fn read_with_request(
        kind: EntryKind,
        payload: &[u8],
    ) -> Result<Option<(Self, Option<u64>)>, WireError> {
        let what = "a change of log time";
        match Control::TimeChange.read(kind, what, payload) {
            Err(WireError::Trailing { .. }) => {
                Ok(Control::TimeChange.read(kind, what, payload)?.map(|(it, id)| (it, Some(id))))
            }
            alone => Ok(alone?.map(|it| (it, None))),
        }
    }
}

/// What level 11 adds to the timeline. Snapshots store it separately.
#[derive(Clone, Copy, Default, Debug, Encode, Decode)]
pub struct Supplement {
    pub(crate) downtime: Downtime,
    /// When a hold last ended without counting its leap.
    pub kept_at: Hlc,
    /// The ids of the operators' latest requests.
    requests: [Option<u64>; REQUESTS],
}

/// Keeps the supplement out of what clients are sent and compare.
#[derive(Clone, Copy, Default, Debug)]
struct Unsent(Supplement);

impl PartialEq for Unsent {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Unsent {}

impl Hash for Unsent {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Encode for Unsent {
    fn encode<E: Encoder>(&self, _: &mut E) -> Result<(), EncodeError> {
        Ok(())
    }
}

impl<Context> Decode<Context> for Unsent {
    fn decode<D: Decoder<Context = Context>>(_: &mut D) -> Result<Self, DecodeError> {
        Ok(Self::default())
    }
}

bincode::impl_borrow_decode!(Unsent);

/// How log time relates to true time, as of an entry. Replicated since
/// [`LEVEL_TIMELINE`](crate::agreement::LEVEL_TIMELINE).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug, Encode, Decode)]
pub struct Timeline {
    /// The latest large leap. One that comes during a hold extends it.
    leap: Option<Leap>,
    is_held: bool,
    ages_from: Hlc,
    /// From which stamp on log time is ahead of UTC by how many milliseconds, the newest first.
    offsets: [(Hlc, u64); OFFSETS],
    supplement: Unsent,
}

impl Timeline {
    /// The latest large leap.
    #[must_use]
    pub const fn leap(&self) -> Option<Leap> {
        self.leap
    }

    /// The leap since which nothing may expire for its age, while that hold lasts.
    #[must_use]
    pub fn hold(&self) -> Option<Leap> {
        self.leap.filter(|_| self.is_held)
    }

    /// No age counts from before this stamp, the end of the latest leap that was not counted.
    #[must_use]
    pub const fn ages_from(&self) -> Hlc {
        self.ages_from
    }

    /// Whether something that cannot be undone, and is due at `deadline`, is held back.
    #[must_use]
    #[inline]
    pub fn holds_back(&self, deadline: Hlc) -> bool {
        self.hold().is_some_and(|leap| deadline > leap.from)
    }

    /// The time by which retries are forgotten at log time `now`. Nobody could retry during an outage, so it leaves those
    /// out, and stands still for one window after a long one. Below level 11 only a large leap is such an outage.
    #[must_use]
    #[inline]
    pub fn retry_time(&self, now: Hlc, window_millis: u64) -> Hlc {
        if self.downtime().last_end().is_some() {
            return self.downtime().retry_time(now, window_millis);
        }
        let is_recent = |leap: &Leap| now < leap.to.after_millis(window_millis);
        self.leap.filter(is_recent).map_or(now, |leap| leap.from)
    }

    /// The log time at which [`retry_time`](Self::retry_time) reaches `deadline`.
    #[must_use]
    pub fn retry_deadline(&self, deadline: Hlc, window_millis: u64) -> Hlc {
        if self.downtime().last_end().is_some() {
            return self.downtime().retry_deadline(deadline, window_millis);
        }
        let leap = self.leap.filter(|leap| deadline > leap.from);
        leap.map_or(deadline, |leap| deadline.max(leap.to.after_millis(window_millis)))
    }

    /// How far log time is ahead of UTC now, in milliseconds.
    #[must_use]
    pub const fn ahead_millis(&self) -> u64 {
        self.offsets[0].1
    }

    /// The UTC of a stamp or deadline. It equals the stamp unless an operator has stepped log time back. Only the stamps
    /// themselves are sure to rise with the log.
    #[must_use]
    pub fn utc(&self, stamp: Hlc) -> Hlc {
        let offset = self.offsets.iter().find(|(from, _)| *from <= stamp);
        Hlc(stamp.0.saturating_sub(offset.map_or(0, |(_, millis)| Hlc::from_millis(*millis).0)))
    }

    /// What feature level 11 adds to the timeline.
    #[inline]
    pub const fn supplement(&self) -> &Supplement {
        &self.supplement.0
    }

    pub(crate) const fn restore_supplement(&mut self, supplement: Supplement) {
        self.supplement.0 = supplement;
    }

    /// The recent outages.
    #[inline]
    pub const fn downtime(&self) -> &Downtime {
        &self.supplement.0.downtime
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        xxh3_64(&encoding::encode(self))
    }

    pub(crate) fn has_applied_request(&self, id: u64) -> bool {
        self.supplement.0.requests.contains(&Some(id))
    }

    pub(crate) fn note_request(&mut self, id: u64) {
        self.supplement.0.requests.rotate_right(1);
        self.supplement.0.requests[0] = Some(id);
    }

    /// Applies a change, or a no-op entry if there is none. The entry has the stamp `to`, and follows one with the stamp
    /// `from`. Returns whether it marks an outage.
    #[doc(hidden)]
    pub fn apply(
        &mut self,
        change: Option<TimeChange>,
        (from, to): (Hlc, Hlc),
        agreement: &Agreement,
    ) -> bool {
        let (leap, ages_from) = (self.leap, self.ages_from);
        match change {
            Some(change) => self.apply_change(change, from, to),
            None => self.note_step(from, to),
        }
        let is_outage = !matches!(change, Some(TimeChange::Release | TimeChange::Keep));
        if agreement.level >= LEVEL_SAFE_DEFAULTS {
            let Supplement { downtime, kept_at, .. } = &mut self.supplement.0;
            if is_outage {
                downtime.record(
                    from,
                    to,
                    self.leap != leap,
                    agreement.settings.dedup_window_millis,
                );
            }
            if self.ages_from != ages_from {
                *kept_at = to;
            }
        }
        is_outage
    }

    /// Log time goes from `from` to `to` in one step: begins a hold if that is large.
    fn note_step(&mut self, from: Hlc, to: Hlc) {
        if LEAP_MILLIS_MAX.is_exceeded_by(Leap { from, to }.millis()) {
            self.begin_hold(from, to);
        }
    }

    fn apply_change(&mut self, change: TimeChange, from: Hlc, to: Hlc) {
        match change {
            TimeChange::Step { ahead_millis } if ahead_millis > self.ahead_millis() => {
                self.step_back(ahead_millis, to);
            }
            TimeChange::Step { ahead_millis } => {
                self.set_offset(to, ahead_millis);
                self.note_step(from, to);
            }
            TimeChange::Restored => self.begin_hold(from, to),
            TimeChange::Release => self.is_held = false,
            TimeChange::Keep => self.keep(),
        }
    }

    fn begin_hold(&mut self, from: Hlc, to: Hlc) {
        let from = self.hold().map_or(from, |leap| leap.from);
        (self.leap, self.is_held) = (Some(Leap { from, to }), true);
    }

    fn keep(&mut self) {
        if let Some(leap) = self.hold() {
            (self.ages_from, self.is_held) = (leap.to, false);
        }
    }

    /// If the latest leap explains the error, the stamps since then are corrected too.
    fn step_back(&mut self, ahead_millis: u64, now: Hlc) {
        let error_millis = ahead_millis - self.ahead_millis();
        let is_cause = |leap: &Leap| leap.to > self.offsets[0].0 && leap.millis() >= error_millis;
        self.set_offset(self.leap.filter(is_cause).map_or(now, |leap| leap.to), ahead_millis);
        self.keep();
    }

    fn set_offset(&mut self, from: Hlc, ahead_millis: u64) {
        if ahead_millis != self.ahead_millis() {
            self.offsets.rotate_right(1);
            self.offsets[0] = (from, ahead_millis);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    fn day(number: u64) -> Hlc {
        Hlc::from_millis(number * DAY)
    }

    fn leapt() -> Timeline {
        let mut timeline = Timeline::default();
        timeline.note_step(day(100), day(130));
        timeline
    }

    #[test]
    fn only_a_large_leap_or_a_restore_begins_a_hold() {
        let (mut timeline, soon) = (Timeline::default(), day(1).after_millis(60_000));
        timeline.note_step(day(1), soon);
        assert_eq!(timeline, Timeline::default());
        timeline.apply_change(TimeChange::Restored, day(1), soon);
        assert!(timeline.holds_back(day(1).next()) && !timeline.holds_back(day(1)));
        timeline.note_step(day(2), day(3));
        assert_eq!(timeline.hold(), Some(Leap { from: day(1), to: day(3) }));
    }

    #[test]
    fn a_hold_ends_with_the_leap_counted_or_not() {
        for (change, ages_from) in [(TimeChange::Release, Hlc::ZERO), (TimeChange::Keep, day(130))]
        {
            let mut timeline = leapt();
            timeline.apply_change(change, day(131), day(132));
            assert_eq!((timeline.hold(), timeline.ages_from()), (None, ages_from));
        }
    }

    #[test]
    fn retries_are_remembered_for_a_window_after_a_leap() {
        let times = [130, 131, 132].map(|now| leapt().retry_time(day(now), 2 * DAY));
        assert_eq!(times, [100, 100, 132].map(day));
        let deadlines = [100, 101, 133].map(|at| leapt().retry_deadline(day(at), 2 * DAY));
        assert_eq!(deadlines, [100, 132, 133].map(day));
    }

    #[test]
    fn a_step_back_corrects_the_stamps_since_the_leap_that_caused_it() {
        let mut timeline = leapt();
        timeline.apply_change(TimeChange::Step { ahead_millis: 29 * DAY }, day(131), day(132));
        assert_eq!([99, 130, 140].map(|at| timeline.utc(day(at))), [99, 101, 111].map(day));
        assert_eq!((timeline.hold(), timeline.ages_from()), (None, day(130)));
        timeline.apply_change(TimeChange::Step { ahead_millis: 30 * DAY }, day(149), day(150));
        assert_eq!([140, 150].map(|at| timeline.utc(day(at))), [111, 120].map(day));
    }

    #[test]
    fn the_oldest_offset_is_forgotten() {
        let mut timeline = Timeline::default();
        for step in 1..=5 {
            let at = day(100 * step);
            timeline.apply_change(TimeChange::Step { ahead_millis: step * DAY }, at, at);
        }
        assert_eq!([100, 200, 500].map(|at| timeline.utc(day(at))), [100, 198, 495].map(day));
    }
}
