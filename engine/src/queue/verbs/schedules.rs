//! Creates, changes and lists schedules. Next: `ticks`, which runs them.

use crate::hlc::Hlc;
use crate::limits::{SCHEDULES_MAX, SCHEDULES_PER_BATCH_MAX};
use crate::queue::protocol::calendar::TimeZoneData;
use crate::queue::protocol::outcome::Refusal;
use crate::queue::protocol::response::RefusalCause;
use crate::queue::protocol::schedule::{ScheduleAction, ScheduleInfo, ScheduleSettings};
use crate::queue::protocol::tick::Cursor;
use crate::queue::state::State;
use crate::queue::state::schedules::{Schedule, ScheduleKey};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

impl State {
    #[inline(never)]
    pub(super) fn change_schedule(
        &mut self,
        queue: &str,
        name: &str,
        action: &ScheduleAction,
    ) -> Result<(), RefusalCause> {
        let key = (queue.into(), name.into());
        match (action, self.schedules.get(&key).cloned()) {
            (ScheduleAction::Create(new), Some(old)) if *old.settings != **new => {
                return Err(Refusal::ScheduleExists.into());
            }
            (ScheduleAction::Create(new) | ScheduleAction::Set(new), old) => {
                self.set_schedule(key, old, new)?
            }
            (_, None) => return Err(Refusal::NoSchedule.into()),
            (ScheduleAction::Pause, Some(old)) => {
                self.schedules.put(Schedule { cursor: None, retry: None, has_gap: true, ..old })
            }
            (ScheduleAction::Resume, Some(old)) => {
                let cursor = old.cursor.or(Some(Cursor::After(self.timeline.utc(self.now))));
                self.schedules.put(Schedule { cursor, ..old });
            }
            (ScheduleAction::Delete, Some(_)) => self.schedules.remove(&key),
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
        let (utc, settings) = (self.timeline.utc(self.now), Arc::new(settings.clone()));
        let old_bytes = old.as_ref().map_or(0, Schedule::state_bytes);
        let new = match old {
            None if self.schedules.iter().len() >= SCHEDULES_MAX => {
                return Err(Refusal::TooManySchedules { max: SCHEDULES_MAX as u64 }.into());
            }
            None => Schedule::new(key, settings, utc),
            Some(mut old) => {
                if (&old.settings.cron, &old.settings.time_zone)
                    != (&settings.cron, &settings.time_zone)
                {
                    old.replan(utc);
                }
                Schedule { settings, retry: None, ..old }
            }
        };
        if new.state_bytes() > old_bytes || self.queues.find(&new.key.0).is_none() {
            self.admit_growth()?;
        }
        self.find_or_create(&new.key.0);
        self.schedules.put(new);
        Ok(())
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
        let page = all
            .take_while(|it| queue.is_none_or(|queue| &*it.key.0 == queue))
            .take(SCHEDULES_PER_BATCH_MAX);
        page.map(|it| it.info(data)).collect()
    }
}
