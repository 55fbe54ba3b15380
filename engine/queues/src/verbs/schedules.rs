//! Creates, changes and lists schedules. Next: `ticks`, which runs them.

use super::ticks::{CALENDAR_WORK_TARGET, count_gap};
use crate::protocol::calendar::TimeZoneData;
use crate::protocol::outcome::Refusal;
use crate::protocol::response::RefusalCause;
use crate::protocol::schedule::{ScheduleAction, ScheduleInfo, ScheduleSettings};
use crate::protocol::tick::Cursor;
use crate::state::State;
use crate::state::gaps::{Gap, Timetable, UNCOUNTED_GAPS_MAX};
use crate::state::schedules::{Schedule, ScheduleKey};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::limits::{SCHEDULES_MAX, SCHEDULES_PER_BATCH_MAX};

impl State {
    #[inline(never)]
    pub(super) fn change_schedule(
        &mut self,
        queue: &str,
        name: &str,
        action: &ScheduleAction,
    ) -> Result<(), RefusalCause> {
        let (key, utc) = ((queue.into(), name.into()), self.timeline.utc(self.now));
        match (action, self.schedules.get(&key).cloned()) {
            (ScheduleAction::Create(new), Some(old)) if *old.settings != **new => {
                return Err(Refusal::ScheduleExists.into());
            }
            (ScheduleAction::Create(new) | ScheduleAction::Set(new), old) => {
                self.set_schedule(key, old, new)?
            }
            (_, None) => return Err(Refusal::NoSchedule.into()),
            (ScheduleAction::Pause, Some(mut old)) => {
                old.gaps.is_open = true;
                self.put_with_gap(
                    old.overdue(utc, None),
                    Schedule { cursor: None, retry: None, ..old },
                );
            }
            (ScheduleAction::Resume, Some(old)) => {
                let cursor = old.cursor.or(Some(Cursor::After(utc)));
                self.schedules.put(Schedule { cursor, ..old });
            }
            (ScheduleAction::Delete, Some(mut old)) => {
                let last =
                    old.overdue(utc, None).filter(|_| !self.legacy.changes_hide_skipped_ticks());
                let count = old.gaps.uncounted.iter().chain(&last).map(Gap::skipped_min).sum();
                self.count_skipped_ticks(&mut old, count);
                self.schedules.remove(&key);
            }
        }
        Ok(())
    }

    fn set_schedule(
        &mut self,
        key: ScheduleKey,
        old: Option<Schedule>,
        settings: &ScheduleSettings,
    ) -> Result<(), RefusalCause> {
        self.check_grouping(&key.0, settings.group.is_some(), settings.priority > 0)?;
        if settings.tenant.is_some() && self.is_grouped(&key.0) {
            return Err(Refusal::TenantInGroups.into());
        }
        let (utc, settings) = (self.timeline.utc(self.now), Arc::new(settings.clone()));
        let old_bytes = old.as_ref().map_or(0, Schedule::state_bytes);
        let mut gap = None;
        let new = match old {
            None if self.schedules.iter().len() >= SCHEDULES_MAX => {
                return Err(Refusal::TooManySchedules { max: SCHEDULES_MAX as u64 }.into());
            }
            None => Schedule { creator: self.creator(), ..Schedule::new(key, settings, utc) },
            Some(mut old) => {
                let timetable = Timetable::of(&settings);
                if timetable != Timetable::of(&old.settings) {
                    gap = old.overdue(utc, Some(timetable));
                    old.replan(utc);
                }
                let creator = self.creator_after_change(old.creator);
                Schedule { settings, retry: None, creator, ..old }
            }
        };
        if new.state_bytes() > old_bytes || self.queues.find(&new.key.0).is_none() {
            self.admit_growth()?;
        }
        self.find_or_create(&new.key.0);
        self.put_with_gap(gap, new);
        Ok(())
    }

    /// Stores a changed schedule, and has the overdue ticks reported that the change gives up.
    fn put_with_gap(&mut self, gap: Option<Gap>, mut schedule: Schedule) {
        match gap.filter(|_| !self.legacy.changes_hide_skipped_ticks()) {
            Some(gap) if schedule.gaps.uncounted.len() >= UNCOUNTED_GAPS_MAX => {
                self.count_skipped_ticks(&mut schedule, gap.skipped_min());
            }
            gap => schedule.gaps.uncounted.extend(gap),
        }
        self.schedules.put(schedule);
    }

    pub(super) fn has_schedule(&self, queue: &str) -> bool {
        self.schedules.after(queue, "").next().is_some_and(|it| &*it.key.0 == queue)
    }

    pub(super) fn delete_schedules_of(&mut self, queue: &str) {
        let own = self.schedules.after(queue, "").take_while(|it| &*it.key.0 == queue);
        for key in Vec::from_iter(own.map(|it| it.key.clone())) {
            self.messages.work.charge_with_limit(1, 1);
            self.schedules.remove(&key);
        }
    }

    /// After the clock was set back, a schedule would otherwise wait for a tick in the distant future.
    pub(super) fn rewind_schedules_after_clock_correction(&mut self, now: Hlc) {
        let ahead_millis = self.timeline.ahead_millis();
        if core::mem::replace(&mut self.schedules.counters.ahead_millis, ahead_millis)
            >= ahead_millis
        {
            return;
        }
        for mut schedule in Vec::from_iter(self.schedules.iter().map(|it| Schedule::clone(it))) {
            self.messages.work.charge_with_limit(1, 1);
            schedule.replan(self.timeline.utc(now));
            self.schedules.put(schedule);
        }
    }

    pub(crate) fn list_schedules(
        &self,
        queue: Option<&str>,
        after: &(String, String),
        data: TimeZoneData,
    ) -> Vec<ScheduleInfo> {
        let all = self.schedules.after(queue.unwrap_or(&after.0), &after.1);
        let own = all.take_while(|it| queue.is_none_or(|queue| &*it.key.0 == queue));
        self.describe_schedules(own, data)
    }

    /// Describes one page. As far as its budget goes, it includes the gaps that the leader has yet to count.
    pub(crate) fn describe_schedules<'a>(
        &self,
        all: impl IntoIterator<Item = &'a Schedule>,
        data: TimeZoneData,
    ) -> Vec<ScheduleInfo> {
        self.with_calendars(data, |calendars| {
            let page = all.into_iter().take(SCHEDULES_PER_BATCH_MAX).map(|schedule| {
                let mut info = schedule.info(calendars);
                let gaps = schedule.gaps.uncounted.iter();
                let gaps = gaps.take_while(|_| calendars.work_units() < CALENDAR_WORK_TARGET);
                let uncounted = gaps.map(|gap| count_gap(schedule, gap, calendars)).sum();
                info.skipped_total = info.skipped_total.saturating_add(uncounted);
                info
            });
            page.collect()
        })
    }
}
