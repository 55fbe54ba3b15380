//! The findings about lost messages, blocked schedules, and definitions that were not applied.

use super::Urgency::{Later, Soon};
use super::{Examination, Finding};
use client::admin::{Loss, LossCause};
use client::{DropCause, DroppedStatus, ScheduleInfo};
use server::shell::quoted;

const HOUR_MILLIS: u64 = 60 * 60 * 1_000;

impl Examination {
    pub(super) fn of_losses(&self, now_millis: u64) -> impl Iterator<Item = Finding> {
        let losses = self
            .losses
            .iter()
            .flatten()
            .filter_map(move |it| loss_finding(it, self.dropped.as_ref(), now_millis));
        let blocked = self.blocked_schedules.iter().flatten().filter_map(schedule_finding);
        losses.chain(blocked).chain(
            self.definitions.iter().filter_map(|it| it.problem.as_deref()).map(definitions_finding),
        )
    }
}

/// A loss is a finding for a day. One that its owner is unlikely to want is urgent for an hour.
fn loss_finding(loss: &Loss, dropped: Option<&DroppedStatus>, now_millis: u64) -> Option<Finding> {
    let age_millis = Some(now_millis.saturating_sub(loss.last.millis()))
        .filter(|age| *age < 24 * HOUR_MILLIS)?;
    let restorable = dropped.and_then(|it| restorable_cause(loss, it));
    // Backticks mark the command to run, so a name that contains one could inject a command.
    let (queue, mut loss) = (&loss.name, loss.clone());
    loss.name = loss.name.replace('`', "?");
    let name = quoted(&loss.name);
    let (is_urgent, mut remedy) = match loss.cause {
        LossCause::SizeLimit => (false, format!("if this is unintended, add consumers, raise the limit, or set --overflow reject; see `posthaste queue show {name}`")),
        LossCause::MaxAge | LossCause::TimeToLive => (false, format!("add consumers, or keep such messages: `posthaste queue change {name} --expired-to QUEUE`")),
        LossCause::MaxDeliveries => (true, format!("keep such messages: `posthaste queue change {name} --dead-letter QUEUE`")),
        LossCause::Rejected => (false, format!("to keep such messages, run `posthaste queue change {name} --max-deliveries COUNT --dead-letter QUEUE`")),
        LossCause::SkippedTick => (false, format!("`posthaste schedule list --queue {name}` names the schedule; if it needs every tick, give it a longer --catch-up")),
        LossCause::IdleQueue => (loss.count > 0, "if it is needed, create it with a longer --abandon-after or --max-unused, and subscribe it again".to_owned()),
        LossCause::Unroutable => (false, format!("compare their subjects and headers with the subscriptions in `posthaste topic show {name}`")),
        LossCause::Fallback => (true, format!("create or drain the subscriber in `posthaste topic show {name}`, and redrive the fallback queue there with --to")),
        LossCause::Evicted => (true, "restore or discard dropped messages sooner, or give the nodes more memory or disk; `posthaste dropped list` shows the budget".to_owned()),
        _ => (true, format!("`posthaste topic show {name}` names the subscription; create or drain its queue, and then, for copies missed at feature level 11 or later, run `posthaste dropped restore QUEUE --cause missed`; or retain more for its replay; if one filters on the body, publish JSON objects")),
    };
    if let Some(cause) = restorable.map(DropCause::name) {
        remedy += &format!(
            "; to bring back those that are still kept, run `posthaste dropped restore {name} --cause {cause}`"
        );
    }
    let urgency = if is_urgent && age_millis < HOUR_MILLIS { Soon } else { Later };
    let finding =
        urgency.new_finding(format!("{loss}, most recently at {}", loss.last.to_rfc3339()), remedy);
    let group = match loss.cause {
        LossCause::SizeLimit => "dropped messages at their size limit",
        LossCause::MaxAge => "dropped messages at their maximum age",
        LossCause::TimeToLive => "dropped messages whose time to live had ended",
        LossCause::MaxDeliveries => "dropped messages that had used up their deliveries",
        LossCause::Rejected => "dropped messages that a consumer rejected",
        LossCause::SkippedTick => "skipped ticks of schedules",
        LossCause::IdleQueue => "were deleted because no consumer used them",
        LossCause::Evicted => "lost dropped messages to their budget",
        _ => return Some(finding),
    };
    Some(finding.of_queue(queue, group))
}

fn schedule_finding(schedule: &ScheduleInfo) -> Option<Finding> {
    let [name, queue] = [&schedule.name, &schedule.queue].map(|it| it.replace('`', "?"));
    let finding = Soon.new_finding(
        format!("schedule `{name}` of queue `{queue}` is blocked: {}", schedule.error.as_ref()?),
        format!(
            "remove the cause before ticks are skipped; see `posthaste schedule list --queue {}`",
            quoted(&queue)
        ),
    );
    Some(finding.of_queue(&schedule.queue, "have blocked schedules"))
}

/// The cause under which the lost messages were kept, unless their queue is known to keep none.
fn restorable_cause(loss: &Loss, status: &DroppedStatus) -> Option<DropCause> {
    let in_others: u64 = status.queues.iter().filter(|it| it.0 != loss.name).map(|it| it.1).sum();
    match loss.cause {
        _ if loss.count == 0 || in_others == status.kept => None,
        LossCause::SizeLimit => Some(DropCause::SizeLimit),
        LossCause::MaxAge => Some(DropCause::MaxAge),
        LossCause::TimeToLive => Some(DropCause::TimeToLive),
        LossCause::MaxDeliveries => Some(DropCause::MaxDeliveries),
        LossCause::Rejected => Some(DropCause::Rejected),
        LossCause::IdleQueue => Some(DropCause::IdleQueue),
        _ => None,
    }
}

fn definitions_finding(problem: &str) -> Finding {
    Soon.new_finding(
        format!("a starting node could not apply all of its definitions: {problem}"),
        "correct the file or the cluster, and then run `posthaste apply FILE` as an administrator",
    )
}
