//! Formats operations and their outcomes briefly enough for a trace line. Next: `format` for all else.

use super::format::{id, reply};
use crate::scenario::tape::task::options_text;
use queues::{
    Action, Inquiry, LeaseRef, Operation, Outcome, Precondition, QueueSettings, ReceiveMode, Reply,
    Retention, ScheduleAction, SeekTo, Settled, Settlement, TopicAction, TopicInquiry,
    TopicOperation, Transaction,
};

fn settlement(lease: &LeaseRef, how: &Settlement) -> String {
    let message = format!("the message at position {} (lease {})", lease.position, lease.token);
    match how {
        Settlement::Release { delay_millis } => format!("nack {message}, delay {delay_millis} ms"),
        Settlement::Extend { lease_millis } => {
            format!("extend the lease of {message} to {lease_millis} ms")
        }
        Settlement::Hide { millis } => format!("hide {message} for {millis} ms"),
        other => format!("{} {message}", format!("{other:?}").to_lowercase()),
    }
}

fn seek_target(to: &SeekTo) -> String {
    match to {
        SeekTo::Start => "the oldest retained message".to_owned(),
        SeekTo::UnixMillis(millis) => format!("Unix time {millis} ms"),
        SeekTo::MillisAgo(millis) => format!("{millis} ms ago"),
        SeekTo::Position(position) => format!("position {position}"),
        _ => "now".to_owned(),
    }
}

pub(super) fn format_inquiry(inquiry: &Inquiry) -> String {
    match inquiry {
        Inquiry::Describe { queue } | Inquiry::DescribeInDetail { queue } => {
            format!("describe queue {queue}")
        }
        Inquiry::Leases { queue, positions } => {
            format!("read {} leases of {queue}", positions.len())
        }
        Inquiry::Failures { queue, ids } => {
            format!("read the failures of {} messages in {queue}", ids.len())
        }
        Inquiry::Details { queue, messages } => {
            format!("read the details of {} messages in {queue}", messages.len())
        }
        Inquiry::Flow(target) => format!("read the counters of {}", target.name()),
        Inquiry::Dropped { queue, .. } => format!("list the dropped messages of {queue}"),
        Inquiry::DroppedStatus => "count the dropped messages".to_owned(),
        Inquiry::Order { queue } => format!("read the ordering settings of {queue}"),
        Inquiry::Routing { topic } => format!("read the routing of topic {topic}"),
        Inquiry::Schedule { queue, name } => format!("describe schedule {name} of {queue}"),
        Inquiry::Schedules { .. } => "list schedules".to_owned(),
        Inquiry::Topics(TopicInquiry::Describe { topic }) => format!("describe topic {topic}"),
        Inquiry::Topics(TopicInquiry::List { max, .. }) => format!("list up to {max} topics"),
        Inquiry::Topics(TopicInquiry::Subscriptions { max, .. }) => {
            format!("list up to {max} subscriptions")
        }
        Inquiry::Topics(TopicInquiry::Filters { topic, .. }) => {
            format!("list the filter policies of topic {topic}")
        }
        Inquiry::Topics(TopicInquiry::Browse { topic, max, .. }) => {
            format!("browse up to {max} messages in topic {topic}")
        }
        other => format!("read {other:?}").to_lowercase(),
    }
}

pub(super) fn format_transaction(Transaction { settle, put, .. }: &Transaction) -> String {
    let settle =
        settle.iter().map(|(queue, held, how)| format!("{} in {queue}", settlement(held, how)));
    let put = put.iter().map(|put| {
        let (message, options) = (&put.message, options_text(&put.options));
        let verb = if put.publish.is_some() { "publish" } else { "send" };
        let subject = message.subject().map(|it| format!(" subject {it}")).unwrap_or_default();
        format!("{verb} message {} to {}{options}{subject}", id(message.id), message.to)
    });
    settle.chain(put).collect::<Vec<_>>().join(", and ")
}

pub(super) fn format_topic_operation(
    TopicOperation { topic, action, .. }: &TopicOperation,
) -> String {
    let retains = |does| if does { ", with retention of messages" } else { "" };
    let what = match action {
        TopicAction::Create(it) => format!("create{}", retains(it.retains())),
        TopicAction::Update(it) => format!("update{}", retains(it.retains())),
        TopicAction::Subscribe { settings, from } => {
            let mut what = format!("subscribe {}", settings.target.name());
            what.extend(settings.pattern.as_ref().map(|pattern| format!(" to {pattern}")));
            what.extend((*from != SeekTo::Now).then(|| format!(" from {}", seek_target(from))));
            what
        }
        TopicAction::Change { id, .. } => format!("change subscription {id}"),
        TopicAction::Unsubscribe { id, .. } => format!("remove subscription {id}"),
        TopicAction::Seek { id, to, purge, .. } => {
            format!(
                "{}seek subscription {id} to {}",
                if *purge { "purge, and " } else { "" },
                seek_target(to)
            )
        }
        TopicAction::Isolate(true) => "skip full subscribers".to_owned(),
        TopicAction::Isolate(false) => "refuse publishes while a subscriber is full".to_owned(),
        other => format!("{other:?}").to_lowercase(),
    };
    format!("topic {topic}: {what}")
}

pub(super) fn format_operation(
    Operation { action, queue, precondition, options, .. }: &Operation,
) -> String {
    let mut what = match action {
        Action::Send(all) => match &all[..] {
            [(message, options)] => {
                format!("send message {}{}", id(message.id), options_text(options))
            }
            many => format!("send {} messages", many.len()),
        },
        Action::Receive { max, mode: ReceiveMode::Take } => {
            format!("receive up to {max} messages, without a lease")
        }
        Action::Receive { max, mode: ReceiveMode::Lease { millis } } => {
            format!("receive up to {max} messages, lease {millis} ms")
        }
        Action::Settle(all) => match &all[..] {
            [(held, how)] => settlement(held, how),
            many => format!("settle {} messages", many.len()),
        },
        Action::Nack { leases, delay_millis, reason } => {
            format!(
                "nack {} messages for {delay_millis} ms, with a reason of {} bytes",
                leases.len(),
                reason.len()
            )
        }
        Action::Reject { leases, reason } => {
            format!("reject {} messages, with a reason of {} bytes", leases.len(), reason.len())
        }
        Action::RestoreDropped { places, .. } => {
            format!("restore up to {} dropped messages", places.len())
        }
        Action::DiscardDropped(_) => "discard the dropped messages".to_owned(),
        Action::RemoveAt { id: message, .. } => format!("delete message {}", id(*message)),
        Action::RedriveMessage { id: message, to } | Action::RedriveAt { id: message, to, .. } => {
            format!(
                "redrive message {} to {}",
                id(*message),
                to.as_deref().unwrap_or("its source queue")
            )
        }
        Action::Create(it) => format!("create{}", settings(it)),
        Action::Update(it) => format!("update{}", settings(it)),
        Action::StartRedrive { to, .. } => {
            format!("redrive to {}", to.as_deref().unwrap_or("the source queues"))
        }
        Action::Schedule { name, action: ScheduleAction::Create(it) | ScheduleAction::Set(it) } => {
            format!("set schedule {name} to `{}`", it.cron)
        }
        Action::Schedule { name, action } => format!("{action:?} schedule {name}").to_lowercase(),
        Action::CancelRedrive { id } => format!("cancel redrive {id}"),
        other => format!("{other:?}").to_lowercase(),
    };
    what.extend(options.once.map(|call| format!(", idempotency key {}", call.0[0])));
    what.extend(options.as_of.map(|index| format!(", as of entry {index}")));
    match precondition {
        Precondition::None => format!("queue {queue}: {what}"),
        Precondition::Revision(revision) => {
            format!("queue {queue}: {what}, if at revision {revision}")
        }
        _ => format!("queue {queue}: {what} (precondition: the queue exists)"),
    }
}

fn settings(settings: &QueueSettings) -> String {
    let flags = [(settings.grouped, ", grouped"), (settings.paused, ", paused")];
    let mut text: String = flags.iter().filter(|flag| flag.0).map(|flag| flag.1).collect();
    let Retention { max_age_millis, max_bytes, max_messages, max_deliveries, .. } =
        settings.retention;
    text.extend(max_age_millis.map(|millis| format!(", max age {millis} ms")));
    text.extend(max_bytes.map(|bytes| format!(", max {bytes} bytes")));
    text.extend(max_messages.map(|count| format!(", max {count} messages")));
    text.extend(max_deliveries.map(|count| format!(", max {count} deliveries")));
    text.extend(
        (settings.copy_delay_millis > 0)
            .then(|| format!(", copy delay {} ms", settings.copy_delay_millis)),
    );
    text.extend(
        settings.unused_millis_max.map(|millis| format!(", deleted if unused for {millis} ms")),
    );
    text.extend(
        settings.retention.dead_letter.as_ref().map(|to| format!(", dead letters to {to}")),
    );
    text.extend(settings.share_bytes.map(|bytes| format!(", quota {bytes} bytes")));
    text.extend(
        settings
            .backoff
            .map(|it| format!(", back-off {} to {} ms", it.first_millis, it.max_millis)),
    );
    text.extend(settings.expired_to.as_ref().map(|to| format!(", expired messages to {to}")));
    text.extend(settings.abandon_after_millis.map(|millis| format!(", idle timeout {millis} ms")));
    text
}

pub(super) fn outcome(outcome: &Outcome) -> String {
    match *outcome {
        Outcome::Refused(refusal) => format!("refused: {refusal}"),
        Outcome::Full(ref full) => format!("refused: {full}"),
        Outcome::Sent(ref all) => reply(&Reply::SentMany(all.iter().map(|it| it.sent).collect())),
        Outcome::Received { token, until, ref handouts } => {
            let deliveries = handouts.iter().map(|handout| handout.delivered).collect();
            reply(&Reply::Received { token, until, deliveries })
        }
        Outcome::Settled(ref all) => {
            let done = all.iter().filter(|it| **it == Settled::Done).count();
            let expired = all.iter().filter(|it| **it == Settled::Expired).count();
            format!("settled {done} of {} messages; {expired} leases had expired", all.len())
        }
        Outcome::DroppedProgress(ref it) => format!("{} dropped messages", it.count),
        Outcome::Removed(count) => format!("removed {count} messages"),
        Outcome::Redrive(ref it) => {
            format!("redrive #{} is {:?}, for {} messages", it.id, it.state, it.total)
                .to_lowercase()
        }
        Outcome::Described(ref it) => format!(
            "{} available, revision {}{}",
            it.info.available,
            it.revision,
            settings(&it.settings)
        ),
        Outcome::Committed(ref all) => {
            let sent = Reply::SentMany(all.iter().map(|it| it.accepted.sent).collect());
            let copies: u32 = all.iter().map(|it| it.copies).sum();
            format!("committed {}; {copies} copies", reply(&sent))
        }
        Outcome::PutRefused { ordinal, refusal } => {
            format!("message {ordinal} refused: {refusal}")
        }
        Outcome::Subscribed { id, .. } => format!("subscription {id}"),
        Outcome::Topic(ref it) => {
            format!("{} retained, revision {}", it.info.retained, it.revision)
        }
        Outcome::Topics(ref all) => format!("{} topics", all.len()),
        Outcome::Subscriptions(ref all) => format!("{} subscriptions", all.len()),
        Outcome::Filters { revision, ref filters } => {
            format!("{} filters at revision {revision}", filters.len())
        }
        _ => "done".to_owned(),
    }
}
