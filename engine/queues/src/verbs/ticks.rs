//! Runs schedules: the leader plans a step for each that is due, and all members apply it.
//!
//! A step stores its message and moves the cursor together, and only for the version of the schedule that it was
//! planned for. So each tick is sent once, whichever leaders try. Next: `protocol::tick` for the format.

use crate::protocol::accounting::LossCause;
use crate::protocol::calendar::{Calendar, Calendars, Tick, TimeZoneData};
use crate::protocol::message::Message;
use crate::protocol::operation::{Action, Operation, SendOptions};
use crate::protocol::request::Request;
use crate::protocol::response::RefusalCause;
use crate::protocol::schedule::{SCHEDULE_HEADER, ScheduleSettings, TICK_HEADER, TickError};
use crate::protocol::tenant::TENANT_HEADER;
use crate::protocol::tick::{Cursor, Decision, Plan, Step};
use crate::state::State;
use crate::state::gaps::{Gap, Timetable};
use crate::state::schedules::Schedule;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use engine::encoding;
use engine::hlc::Hlc;
use engine::ids::MessageId;
use engine::limits::SCHEDULES_PER_BATCH_MAX;
use engine::state_machine::CommandContext;

/// Skipped ticks are counted one by one, so a long gap is counted only up to here.
const SKIPPED_COUNT_MAX: u64 = 100;
/// After this many units of calendar work, a command takes no further step.
pub(super) const CALENDAR_WORK_TARGET: u64 = 8_192;
/// A failed step is retried after as long as it is overdue, within these bounds.
const RETRY_MILLIS_MIN: u64 = 1_000;
const RETRY_MILLIS_MAX: u64 = 60_000;

impl State {
    /// Charges the calendar work of `run` to this turn.
    pub(crate) fn with_calendars<T>(
        &self,
        data: TimeZoneData,
        run: impl FnOnce(&Calendars) -> T,
    ) -> T {
        let calendars = Calendars::new(data);
        let result = run(&calendars);
        self.messages.work.charge_with_limit(calendars.work_units(), CALENDAR_WORK_TARGET * 2);
        result
    }

    /// On a leader: encodes the steps of the first schedules that are due at log time `now`.
    pub(crate) fn write_due_steps(&self, now: Hlc, calendars: &Calendars, out: &mut Vec<u8>) {
        let utc = self.timeline.utc(now);
        let due = self.schedules.due(utc).take(SCHEDULES_PER_BATCH_MAX);
        for schedule in due.take_while(|_| calendars.work_units() < CALENDAR_WORK_TARGET) {
            let (decision, mut operation) = (decide(schedule, calendars, utc), Vec::new());
            if let Decision::Advance(Plan { send: Some(tick), .. }) = decision {
                self.send_operation(schedule, tick.utc, now).encode_into(&mut operation);
            }
            let (queue, name) = &schedule.key;
            encoding::encode_into(
                &Step { queue, name, version: schedule.version, decision, operation: &operation },
                out,
            );
        }
    }

    fn send_operation(&self, schedule: &Schedule, tick: Hlc, now: Hlc) -> Operation {
        let ScheduleSettings {
            body, mut headers, group, priority, ttl_millis, track, tenant, ..
        } = (*schedule.settings).clone();
        let (queue, name) = &schedule.key;
        headers.extend([
            (SCHEDULE_HEADER.into(), (**name).into()),
            (TICK_HEADER.into(), tick.to_rfc3339()),
        ]);
        headers.extend(group.as_deref().map(Message::group_header));
        headers.extend(tenant.map(|it| (TENANT_HEADER.into(), it)));
        // The hash is keyed, so no sender can take the id in advance.
        let hash = self.queues.id_scope().hash_scoped(&encoding::encode(&(tick, queue)), name);
        let random = core::array::from_fn(|at| hash[at / 8].to_le_bytes()[at % 8]);
        let id = MessageId(
            uuid::Builder::from_unix_timestamp_millis(tick.millis(), &random)
                .into_uuid()
                .into_bytes(),
        );
        let message =
            Message { id, from: String::new(), to: (**queue).into(), sent_at: now, headers, body };
        let ttl_millis =
            ttl_millis.map(|ttl| tick.millis() + ttl - self.timeline.utc(now).millis());
        // A tick has its date, so the delay of its queue does not apply.
        let has_delay = self.queues.find(queue).is_some_and(|it| self.delay_of_send(it, None) > 0);
        let deliver_at_millis = has_delay.then_some(0);
        let options = SendOptions {
            group,
            priority,
            ttl_millis,
            deliver_at_millis,
            track,
            ..SendOptions::default()
        };
        Operation::new(&**queue, Action::Send(vec![(message, options)]))
    }

    /// `send` is the step's operation, which lies at `context`.
    pub(crate) fn apply_step(
        &mut self,
        context: CommandContext,
        step: &Step<'_>,
        send: Option<&Request<'_>>,
    ) {
        let current = self.schedules.get(&(step.queue.into(), step.name.into()));
        let Some(mut schedule) = current.filter(|it| it.version == step.version).cloned() else {
            return;
        };
        let result = match step.decision {
            Decision::NoTick => Err(TickError::Calendar),
            Decision::Advance(plan) => self.apply_plan(context, &mut schedule, plan, send),
            Decision::Count(skipped) => {
                schedule.gaps.uncounted = schedule.gaps.uncounted.drain(..).skip(1).collect();
                self.count_skipped_ticks(&mut schedule, skipped);
                Ok(())
            }
        };
        let retry = result.err().map(|error| (error, self.next_attempt(&schedule)));
        self.schedules.put(Schedule { retry, ..schedule });
    }

    /// Backs off, but since level 10 by at most half of the time until the tick may be skipped.
    fn next_attempt(&self, schedule: &Schedule) -> Hlc {
        let (utc, settings) = (self.timeline.utc(self.now), &schedule.settings);
        let overdue_millis =
            schedule.cursor.map_or(0, |it| utc.millis().saturating_sub(it.utc().millis()));
        let limits = settings.ttl_millis.into_iter().chain([settings.catch_up_millis]);
        let left = limits
            .filter(|_| !self.legacy.tick_backoff_ignores_limits())
            .filter_map(|it| it.checked_sub(overdue_millis));
        let millis = left.fold(overdue_millis, |millis, left| millis.min(left / 2));
        utc.after_millis(millis.clamp(RETRY_MILLIS_MIN, RETRY_MILLIS_MAX))
    }

    pub(super) fn count_skipped_ticks(&mut self, schedule: &mut Schedule, count: u64) {
        if count > 0 {
            schedule.skipped_total = schedule.skipped_total.saturating_add(count);
            schedule.gaps.is_open = true;
            let utc = self.timeline.utc(self.now);
            self.losses.record(LossCause::SkippedTick, &schedule.key.0, count, utc);
        }
    }

    fn apply_plan(
        &mut self,
        context: CommandContext,
        schedule: &mut Schedule,
        plan: Plan,
        send: Option<&Request<'_>>,
    ) -> Result<(), TickError> {
        self.count_skipped_ticks(schedule, plan.skipped);
        if let Some((tick, request)) = plan.send.zip(send) {
            schedule.cursor = Some(Cursor::At(tick));
            if tick.utc.after_millis(RETRY_MILLIS_MIN) <= self.timeline.utc(self.now) {
                self.admit_late_tick(request.queue).map_err(TickError::Full)?;
            }
            self.execute(context, request).map_err(|refused| match refused {
                RefusalCause::Full(full) => TickError::Full(full),
                RefusalCause::ByQueue(_) => TickError::Grouping,
            })?;
            schedule.record_sent(tick.utc);
        }
        schedule.cursor = Some(Cursor::At(plan.next));
        Ok(())
    }
}

fn decide(schedule: &Schedule, calendars: &Calendars, utc: Hlc) -> Decision {
    if let Some(gap) = schedule.gaps.uncounted.first() {
        return Decision::Count(count_gap(schedule, gap, calendars));
    }
    let ScheduleSettings { cron, time_zone, .. } = &*schedule.settings;
    let planned = calendars.evaluate(cron, time_zone, |it| plan(schedule, it, utc));
    planned.ok().flatten().map_or(Decision::NoTick, Decision::Advance)
}

pub(super) fn count_gap(schedule: &Schedule, gap: &Gap, calendars: &Calendars) -> u64 {
    let ticks = calendars.evaluate(&gap.timetable.cron, &gap.timetable.time_zone, |calendar| {
        let all = core::iter::successors(tick_at(schedule, calendar, gap.from), |it| {
            first_unsent(schedule, calendar, calendar.successor(*it)?)
        });
        Vec::from_iter(all.take(SKIPPED_COUNT_MAX as usize).take_while(|it| it.utc <= gap.up_to))
    });
    let count = ticks.and_then(|ticks| match &gap.replacement {
        None => Ok(ticks.len()),
        Some(Timetable { cron, time_zone }) => calendars.evaluate(cron, time_zone, |new| {
            ticks.iter().filter(|it| !new.has_tick_at(it.utc)).count()
        }),
    });
    count.map_or(gap.skipped_min(), |it| it as u64)
}

fn tick_at(schedule: &Schedule, calendar: &Calendar, cursor: Cursor) -> Option<Tick> {
    match cursor {
        Cursor::At(tick) => Some(tick),
        Cursor::After(from) => first_unsent(schedule, calendar, calendar.first_after(from)?),
    }
}

fn first_unsent(schedule: &Schedule, calendar: &Calendar, mut tick: Tick) -> Option<Tick> {
    while let Some((_, last)) = schedule.sent.iter().find(|it| (it.0..=it.1).contains(&tick.utc)) {
        tick = calendar.first_after(*last)?;
    }
    Some(tick)
}

/// Applies the policy for late ticks: one is skipped if its time to live has ended, or if it is beyond the catch-up
/// window and not the latest.
fn plan(schedule: &Schedule, calendar: &Calendar, utc: Hlc) -> Option<Plan> {
    let unsent = |tick| first_unsent(schedule, calendar, tick);
    let successor = |tick: &Tick| unsent(calendar.successor(*tick)?);
    let first = tick_at(schedule, calendar, schedule.cursor?)?;
    let ago = |millis| Hlc::from_millis(utc.millis().saturating_sub(millis));
    let mut skipped_up_to = schedule.settings.ttl_millis.map_or(Hlc::ZERO, ago);
    let late_up_to = ago(schedule.settings.catch_up_millis + 1);
    if first.utc <= late_up_to && successor(&first)?.utc <= utc {
        let before_latest = Hlc(calendar.last_up_to(first, utc).utc.0.saturating_sub(1));
        skipped_up_to = skipped_up_to.max(late_up_to.min(before_latest));
    }
    let (mut tick, mut skipped) = (first, 0);
    while tick.utc <= skipped_up_to {
        skipped += 1;
        tick = match skipped < SKIPPED_COUNT_MAX {
            true => successor(&tick)?,
            false => unsent(calendar.first_after(skipped_up_to)?)?,
        };
    }
    Some(match tick.utc <= utc {
        true => Plan { skipped, send: Some(tick), next: successor(&tick)? },
        false => Plan { skipped, send: None, next: tick },
    })
}
