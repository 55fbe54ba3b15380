//! Nothing is delivered before its delay has ended, or from a paused queue.

use super::seen::{
    ClientObservations, Delivery, EffectInterval, SentMessage, may_delete_queue, violation_between,
};
use super::{Rule, Violation};
use queues::Action;

pub(super) fn check(seen: &ClientObservations) -> Result<(), Violation> {
    for Delivery { span, held, at, .. } in &seen.deliveries {
        if let Some(SentMessage { span: send, options, accepted: Some(it), .. }) =
            seen.sent_message_at(held.position)
            // Its time to live may end first, and move it to another queue.
            && options.ttl_millis.is_none()
            && let due = it.sent.receipt.stamp.after_millis(options.delay_millis)
            && let Some(at) = at.filter(|at| *at < due)
        {
            let explanation = format!(
                "nothing before its delay: {} is due at {due}, and came at {at}",
                held.position
            );
            return violation_between(Rule::QueueOrder, [*send, *span], explanation);
        }
    }
    let mut pauses =
        seen.changes.iter().filter(|(_, it)| paused_setting_of(&it.action) == Some(true));
    pauses.try_for_each(|(pause, it)| check_pause(seen, *pause, &it.queue))
}

/// The `paused` setting of an action that creates or updates a queue; `None` for any other action.
fn paused_setting_of(action: &Action) -> Option<bool> {
    let (Action::Create(settings) | Action::Update(settings)) = action else { return None };
    Some(settings.paused)
}

fn check_pause(
    seen: &ClientObservations,
    pause: EffectInterval,
    queue: &str,
) -> Result<(), Violation> {
    let ends = seen.queue_change_spans(queue, |it| {
        paused_setting_of(it) == Some(false) || may_delete_queue(it)
    });
    let end_us = ends.iter().find(|end| !end.precedes(pause)).map_or(u64::MAX, |it| it.invoked_us);
    let is_within = |it: &&Delivery| {
        pause.precedes(it.span) && it.span.replied_us < end_us && it.queue == queue
    };
    let Some(Delivery { span, held, .. }) = seen.deliveries.iter().find(is_within) else {
        return Ok(());
    };
    let explanation = format!("nothing from a paused queue: {queue} delivered {}", held.position);
    violation_between(Rule::QueueOrder, [pause, *span], explanation)
}
