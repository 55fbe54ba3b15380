//! The schedules of all queues, and which of them is due next. Next: `verbs::schedules` and `verbs::ticks`.

use crate::legacy::Legacy;
use crate::protocol::calendar::Calendars;
use crate::protocol::schedule::{ScheduleInfo, ScheduleSettings, TickError};
use crate::protocol::tick::Cursor;
use crate::state::gaps::{Gap, Gaps, Timetable};
use crate::store::garbage::Garbage;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use core::ops::Bound;
use engine::agreement::LEVEL_SAFE_DEFAULTS;
use engine::encoding;
use engine::hlc::Hlc;
use engine::ids::UserId;
use engine::limits::usage::weight;
use engine::state_machine::{RestoreError, SnapshotReader};

/// How many ranges of sent ticks a schedule remembers.
const SENT_RANGES_MAX: usize = 8;

/// The names of a queue and of one of its schedules.
pub(crate) type ScheduleKey = (Arc<str>, Arc<str>);

/// Part of the snapshot format. All times are in UTC.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    pub(crate) key: ScheduleKey,
    pub(crate) settings: Arc<ScheduleSettings>,
    /// Unique in the cluster, and new after each change.
    pub(crate) version: u64,
    /// `None` while it is paused.
    pub(crate) cursor: Option<Cursor>,
    /// Why the last step failed, and when it is retried.
    pub(crate) retry: Option<(TickError, Hlc)>,
    /// The first and last ticks of the latest ranges without a gap. None of them is sent again if the clock is set back.
    pub(crate) sent: Vec<(Hlc, Hlc)>,
    pub(crate) gaps: Gaps,
    pub(crate) sent_total: u64,
    pub(crate) skipped_total: u64,
    /// Recorded since level 11.
    pub(crate) creator: Option<UserId>,
}

impl Schedule {
    pub(crate) fn new(key: ScheduleKey, settings: Arc<ScheduleSettings>, utc: Hlc) -> Self {
        Self {
            key,
            settings,
            version: 0,
            cursor: Some(Cursor::After(utc)),
            retry: None,
            sent: Vec::new(),
            gaps: Gaps { is_open: true, uncounted: Vec::new() },
            sent_total: 0,
            skipped_total: 0,
            creator: None,
        }
    }

    /// Appends the fields that exist at the current cluster level, for snapshots and digests.
    pub(crate) fn write(&self, legacy: Legacy, out: &mut Vec<u8>) {
        let Self {
            key,
            settings,
            version,
            cursor,
            retry,
            sent,
            gaps,
            sent_total,
            skipped_total,
            creator,
        } = self;
        let fields = (key, settings, version, cursor, retry, sent, gaps, sent_total, skipped_total);
        encoding::encode_into(&fields, out);
        if legacy.has_level(LEVEL_SAFE_DEFAULTS) {
            encoding::encode_into(creator, out);
        }
    }

    pub(crate) fn read(
        legacy: Legacy,
        reader: &mut SnapshotReader<'_>,
    ) -> Result<Self, RestoreError> {
        let (key, settings, version, cursor, retry, sent, gaps, sent_total, skipped_total) =
            reader.value("a schedule")?;
        let creator =
            if legacy.has_level(LEVEL_SAFE_DEFAULTS) { reader.value("a creator")? } else { None };
        Ok(Self {
            key,
            settings,
            version,
            cursor,
            retry,
            sent,
            gaps,
            sent_total,
            skipped_total,
            creator,
        })
    }

    /// Has the next tick computed anew, from `utc` or from a tick that is overdue.
    pub(crate) fn replan(&mut self, utc: Hlc) {
        self.cursor = self.cursor.map(|cursor| match cursor {
            Cursor::After(from) => Cursor::After(from.min(utc)),
            Cursor::At(tick) => Cursor::After(Hlc(tick.utc.0.saturating_sub(1)).min(utc)),
        });
        (self.retry, self.gaps.is_open) = (None, true);
    }

    /// What a change at `utc` gives up, if any tick may be overdue.
    pub(crate) fn overdue(&self, utc: Hlc, replacement: Option<Timetable>) -> Option<Gap> {
        let from = self.cursor.filter(|cursor| match cursor {
            Cursor::After(from) => from.millis() / 1_000 < utc.millis() / 1_000,
            Cursor::At(tick) => tick.utc <= utc,
        })?;
        Some(Gap { timetable: Timetable::of(&self.settings), from, up_to: utc, replacement })
    }

    pub(crate) fn record_sent(&mut self, tick: Hlc) {
        match self.sent.last_mut() {
            Some((_, last)) if !self.gaps.is_open => *last = tick,
            _ => self.sent.push((tick, tick)),
        }
        self.sent.drain(..self.sent.len().saturating_sub(SENT_RANGES_MAX));
        (self.gaps.is_open, self.sent_total) = (false, self.sent_total.saturating_add(1));
    }

    pub(crate) fn state_bytes(&self) -> u64 {
        let ScheduleSettings { cron, time_zone, group, headers, .. } = &*self.settings;
        let texts = self.key.0.len()
            + self.key.1.len()
            + cron.len()
            + time_zone.len()
            + group.as_ref().map_or(0, String::len);
        weight::SCHEDULE_OVERHEAD_BYTES
            + headers.len() as u64 * weight::LABEL_OVERHEAD_BYTES
            + (texts + self.settings.message_bytes()) as u64
            + self.gaps.uncounted.iter().map(Gap::state_bytes).sum::<usize>() as u64
    }

    pub(crate) fn info(&self, calendars: &Calendars) -> ScheduleInfo {
        ScheduleInfo {
            queue: (*self.key.0).into(),
            name: (*self.key.1).into(),
            settings: ScheduleSettings::clone(&self.settings),
            paused: self.cursor.is_none(),
            next_tick: self.cursor.and_then(|cursor| match cursor {
                Cursor::At(tick) => Some(tick.utc),
                Cursor::After(utc) => {
                    let ScheduleSettings { cron, time_zone, .. } = &*self.settings;
                    Some(calendars.evaluate(cron, time_zone, |it| it.first_after(utc)).ok()??.utc)
                }
            }),
            last_tick: self.sent.last().map(|(_, last)| *last),
            sent_total: self.sent_total,
            skipped_total: self.skipped_total,
            error: self.retry.as_ref().map(|(error, _)| error.clone()),
        }
    }

    fn timer(&self) -> Option<(Hlc, u64)> {
        if !self.gaps.uncounted.is_empty() {
            return Some((Hlc::ZERO, self.version));
        }
        Some((self.retry.as_ref().map_or(self.cursor?.utc(), |(_, at)| *at), self.version))
    }
}

/// Part of the snapshot format.
#[derive(Clone, Copy, Default, Debug, Encode, Decode)]
pub(crate) struct ScheduleCounters {
    pub(crate) version_last: u64,
    /// The offset of log time from UTC for which the cursors were set.
    pub(crate) ahead_millis: u64,
}

#[derive(Default, Debug)]
pub(crate) struct Schedules {
    pub(crate) counters: ScheduleCounters,
    by_name: BTreeMap<ScheduleKey, Arc<Schedule>>,
    timers: BTreeMap<(Hlc, u64), Arc<Schedule>>,
    /// Those whose last step failed.
    blocked: BTreeSet<ScheduleKey>,
    state_bytes: u64,
}

impl Schedules {
    #[inline]
    pub(crate) fn state_bytes(&self) -> u64 {
        self.state_bytes
    }

    pub(crate) fn get(&self, key: &ScheduleKey) -> Option<&Schedule> {
        self.by_name.get(key).map(|it| &**it)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Schedule>> {
        self.by_name.values()
    }

    pub(crate) fn blocked(&self) -> impl ExactSizeIterator<Item = &Schedule> {
        self.blocked.iter().map(|key| &*self.by_name[key])
    }

    pub(crate) fn after(&self, queue: &str, name: &str) -> impl Iterator<Item = &Schedule> {
        self.by_name
            .range((Bound::Excluded((queue.into(), name.into())), Bound::Unbounded))
            .map(|(_, it)| &**it)
    }

    /// The UTC at which the first schedule needs a step.
    #[inline]
    pub(crate) fn next_due(&self) -> Option<Hlc> {
        self.timers.first_key_value().map(|((at, _), _)| *at)
    }

    pub(crate) fn due(&self, utc: Hlc) -> impl Iterator<Item = &Schedule> {
        self.timers.range(..=(utc, u64::MAX)).map(|(_, it)| &**it)
    }

    /// Stores a schedule under a new version.
    pub(crate) fn put(&mut self, schedule: Schedule) {
        self.remove(&schedule.key);
        self.counters.version_last += 1;
        self.insert(Schedule { version: self.counters.version_last, ..schedule });
    }

    /// Returns whether its name and its timer were new.
    pub(crate) fn insert(&mut self, schedule: Schedule) -> bool {
        let schedule = Arc::new(schedule);
        self.state_bytes += schedule.state_bytes();
        self.blocked.extend(schedule.retry.as_ref().map(|_| schedule.key.clone()));
        schedule.timer().is_none_or(|it| self.timers.insert(it, schedule.clone()).is_none())
            && self.by_name.insert(schedule.key.clone(), schedule).is_none()
    }

    pub(crate) fn remove(&mut self, key: &ScheduleKey) {
        let Some(old) = self.by_name.remove(key) else { return };
        self.state_bytes -= old.state_bytes();
        self.blocked.remove(key);
        old.timer().and_then(|it| self.timers.remove(&it));
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.by_name);
        garbage.add(self.timers);
        garbage.add(self.blocked);
    }

    pub(crate) fn check_invariants(&self) {
        let mut timers = Vec::from_iter(self.iter().filter_map(|it| it.timer()));
        timers.sort_unstable();
        assert!(self.timers.keys().eq(&timers), "running_schedules_have_timers");
        let blocked = self.iter().filter(|it| it.retry.is_some()).map(|it| &it.key);
        assert!(blocked.eq(&self.blocked), "blocked_schedules_are_listed");
        assert!(
            self.iter().map(|it| it.state_bytes()).sum::<u64>() == self.state_bytes,
            "state_is_counted"
        );
    }
}
