//! Runs schedules: the leader plans a step for each that is due, and all members apply it.
//!
//! A step stores its message and moves the cursor together, and only for the version of the schedule that it was
//! planned for. So each tick is sent once, whichever leaders try. Next: `protocol::tick` for the format.

use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::MessageId;
use crate::limits::SCHEDULES_PER_BATCH_MAX;
use crate::queue::protocol::accounting::LossCause;
use crate::queue::protocol::calendar::{Calendar, Tick, TimeZoneData};
use crate::queue::protocol::message::Message;
use crate::queue::protocol::operation::{Action, Operation, SendOptions};
use crate::queue::protocol::request::Request;
use crate::queue::protocol::response::RefusalCause;
use crate::queue::protocol::schedule::{SCHEDULE_HEADER, ScheduleSettings, TICK_HEADER, TickError};
use crate::queue::protocol::tick::{Cursor, Plan, Step};
use crate::queue::state::State;
use crate::queue::state::schedules::Schedule;
use crate::state_machine::CommandContext;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

/// Skipped ticks are counted one by one, so a long gap is counted only up to here.
const SKIPPED_COUNT_MAX: u64 = 100;
/// A failed step is retried after as long as it is overdue, within these bounds.
const RETRY_MILLIS_MIN: u64 = 1_000;
const RETRY_MILLIS_MAX: u64 = 60_000;

impl State {
    /// On a leader: encodes the steps of the first schedules that are due at log time `now`.
    pub(crate) fn write_due_steps(&self, now: Hlc, data: TimeZoneData, out: &mut Vec<u8>) {
        let (utc, mut skipped) = (self.timeline.utc(now), 0);
        for schedule in self.schedules.due(utc).take(SCHEDULES_PER_BATCH_MAX) {
            let calendar = schedule.settings.calendar(data).ok();
            let plan = calendar.and_then(|it| plan(schedule, &it, utc));
            let mut operation = Vec::new();
            if let Some(tick) = plan.and_then(|it| it.send) {
                self.send_operation(schedule, tick.utc, now).encode_into(&mut operation);
            }
            let (queue, name) = &schedule.key;
            encoding::encode_into(
                &Step { queue, name, version: schedule.version, plan, operation: &operation },
                out,
            );
            skipped += plan.map_or(0, |it| it.skipped);
            if skipped >= SKIPPED_COUNT_MAX {
                break;
            }
        }
    }

    fn send_operation(&self, schedule: &Schedule, tick: Hlc, now: Hlc) -> Operation {
        let ScheduleSettings { body, mut headers, group, priority, ttl_millis, .. } =
            (*schedule.settings).clone();
        let (queue, name) = &schedule.key;
        headers.extend([
            (SCHEDULE_HEADER.into(), (**name).into()),
            (TICK_HEADER.into(), tick.to_rfc3339()),
        ]);
        headers.extend(group.as_deref().map(Message::group_header));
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
        let options = SendOptions { group, priority, ttl_millis, ..SendOptions::default() };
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
        let result = step
            .plan
            .ok_or(TickError::Calendar)
            .and_then(|plan| self.apply_plan(context, &mut schedule, plan, send));
        let utc = self.timeline.utc(self.now);
        let overdue_millis =
            schedule.cursor.map_or(0, |it| utc.millis().saturating_sub(it.utc().millis()));
        let retry_at = utc.after_millis(overdue_millis.clamp(RETRY_MILLIS_MIN, RETRY_MILLIS_MAX));
        self.schedules
            .put(Schedule { retry: result.err().map(|error| (error, retry_at)), ..schedule });
    }

    fn apply_plan(
        &mut self,
        context: CommandContext,
        schedule: &mut Schedule,
        plan: Plan,
        send: Option<&Request<'_>>,
    ) -> Result<(), TickError> {
        if plan.skipped > 0 {
            schedule.skipped_total = schedule.skipped_total.saturating_add(plan.skipped);
            schedule.has_gap = true;
            self.losses.record(
                LossCause::SkippedTick,
                &schedule.key.0,
                plan.skipped,
                self.timeline.utc(self.now),
            );
        }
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

/// Applies the policy for late ticks: one is skipped if its time to live has ended, or if it is beyond the catch-up
/// window and not the latest.
fn plan(schedule: &Schedule, calendar: &Calendar, utc: Hlc) -> Option<Plan> {
    let unsent = |mut tick: Tick| {
        while let Some((_, last)) =
            schedule.sent.iter().find(|it| (it.0..=it.1).contains(&tick.utc))
        {
            tick = calendar.first_after(*last)?;
        }
        Some(tick)
    };
    let successor = |tick: &Tick| unsent(calendar.successor(*tick)?);
    let first = match schedule.cursor? {
        Cursor::At(tick) => tick,
        Cursor::After(from) => unsent(calendar.first_after(from)?)?,
    };
    let ago = |millis| Hlc::from_millis(utc.millis().saturating_sub(millis));
    let mut skipped_up_to = schedule.settings.ttl_millis.map_or(Hlc::ZERO, ago);
    let late_up_to = ago(schedule.settings.catch_up_millis + 1);
    if first.utc <= late_up_to && successor(&first)?.utc <= utc {
        let before_latest = Hlc(calendar.last_up_to(utc)?.utc.0.saturating_sub(1));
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
