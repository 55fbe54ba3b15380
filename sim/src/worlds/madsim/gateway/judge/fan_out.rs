//! Checks publishes: each is stored as often as its call allows, and each time reaches exactly the matching queues.
//!
//! A copy leaves its queue only after a receive has shown it, and the run ends with empty queues. So the copies that
//! were received are all that were made, except of a call that may take effect after the end.

use super::super::history::{
    Action, Call, Content, NEVER_US, Reply, Subscriber, TestQueue, TopicAction,
};
use super::effects::Effect;
use crate::checkers::oracle::{Rule, Violation};
use std::collections::BTreeMap;

/// The queue and the content of each copy, by its message id.
type Copies<'a> = BTreeMap<&'a str, (TestQueue, Content, &'a Call)>;

/// `calls` are those of the topic and its queues, sorted by their end.
pub(super) fn check(calls: &[Call]) -> Result<(), Violation> {
    let mut copies = received_copies(calls)?;
    for call in calls {
        let Action::Topic(TopicAction::Publish(contents)) = &call.action else { continue };
        for content in contents {
            check_publish(calls, Effect::from_call(call, calls), *content, &copies)?;
            copies.retain(|_, (_, copied, _)| copied != content);
        }
    }
    let Some((id, (_, content, call))) = copies.pop_first() else { return Ok(()) };
    let what = format!("{call} gets {content} ({id}), which nobody has published");
    Err(Violation::new(Rule::Integrity, call.ended_us(), what))
}

fn received_copies(calls: &[Call]) -> Result<Copies<'_>, Violation> {
    let mut copies = Copies::new();
    for call in calls {
        let Some(Reply::Received(deliveries)) = &call.reply else { continue };
        for delivery in deliveries {
            let (queue, content, first) =
                copies.entry(&delivery.id).or_insert((call.queue, delivery.content, call));
            if (*queue, *content) != (call.queue, delivery.content) {
                let what =
                    format!("{call} gets {delivery}, and {first} got another copy with that id");
                return Err(Violation::new(Rule::Integrity, call.ended_us(), what));
            }
        }
    }
    Ok(copies)
}

fn check_publish(
    calls: &[Call],
    publish: Effect<'_>,
    content: Content,
    copies: &Copies<'_>,
) -> Result<(), Violation> {
    let fail = |rule, what: String| {
        Err(Violation::new(
            rule,
            publish.ended_us(),
            format!("{}: {content} {what}", publish.call()),
        ))
    };
    let count_in = |queue| copies.values().filter(|it| (it.0, it.1) == (queue, content)).count();
    let stored = count_in(TestQueue::Subscriber(Subscriber::Everything));
    for queue in Subscriber::ALL.map(TestQueue::Subscriber) {
        let (count, name, max) = (count_in(queue), queue.name(), publish.effects_max());
        let filters =
            possible_filters(calls, queue, publish.began_us(), publish.latest_effect_us());
        let passes =
            |filter: &Option<u64>| filter.is_none_or(|customer| customer == content.customer);
        if count > max {
            return fail(
                Rule::ExactlyOnce,
                format!("may be stored {max} times, and `{name}` has {count} copies"),
            );
        }
        if count > 0 && !filters.iter().any(passes) {
            return fail(
                Rule::Integrity,
                format!("reaches `{name}`, whose policies {filters:?} do not pass it"),
            );
        }
        // The queues are drained in the order of `Subscriber::ALL`, so each later one has what the first had.
        if count < stored.max(publish.surely_took_effect().into()) && filters.iter().all(passes) {
            return fail(
                Rule::Conservation,
                format!("has {count} copies in `{name}`, and {stored} in `everything`"),
            );
        }
    }
    Ok(())
}

/// The filter policies that a queue may have had at some time from `from_us` to `until_us`. One client sets them, and
/// repeats each change until it is answered.
fn possible_filters(
    calls: &[Call],
    queue: TestQueue,
    from_us: u64,
    until_us: u64,
) -> Vec<Option<u64>> {
    let changes =
        calls.iter().filter(|call| call.queue == queue).filter_map(|call| match call.action {
            Action::Topic(TopicAction::Subscribe { customer }) => Some((call, customer)),
            Action::Topic(TopicAction::SetFilter { customer, .. }) => Some((call, Some(customer))),
            _ => None,
        });
    let (mut possible, mut replaced_us) = (Vec::new(), NEVER_US);
    for (call, filter) in changes.rev() {
        if call.began_us() <= until_us && replaced_us >= from_us {
            possible.push(filter);
        }
        if call.reply.is_some() {
            replaced_us = call.ended_us();
        }
    }
    possible
}
