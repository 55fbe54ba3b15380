//! The rights that a user needs for transactions, topics and the parts of definitions.
//!
//! Publishing needs the right to send on the topic alone, wherever it leads. Who routes a topic's messages somewhere needs
//! the right to receive on the topic, and to manage that place.

use super::send::check_send;
use crate::protocol::definitions::{PartOwner, PartsRecord};
use crate::protocol::noop;
use crate::protocol::reorder::public_name;
use crate::protocol::topic::{SubscriptionsOf, Target, TopicAction, TopicInquiry, TopicOperation};
use crate::protocol::transaction::TransactionView;
use alloc::format;
use engine::access::{Denied, Right, User};

/// An undecodable command passes here; validation rejects it.
pub(super) fn check_command(user: &User, command: &[u8]) -> Result<(), Denied> {
    if let Some(transaction) = TransactionView::decode(command) {
        return check_transaction(user, &transaction);
    }
    if let Some(record) = PartsRecord::decode(command) {
        return record.parts.iter().try_for_each(|(part, _)| match &part.owner {
            PartOwner::Cluster => user.check_administer(),
            PartOwner::Target(target) | PartOwner::Route(_, target) => check_manage(user, target),
        });
    }
    TopicOperation::decode(command).map_or(Ok(()), |operation| check_operation(user, &operation))
}

fn check_transaction(user: &User, transaction: &TransactionView<'_>) -> Result<(), Denied> {
    for (queue, ..) in &transaction.settle {
        user.check(Right::Receive, public_name(queue))?;
    }
    for (_, result) in &transaction.results {
        user.check_sender(
            str::from_utf8(result.sending.message.from).expect("parsing checked UTF-8"),
        )?;
    }
    for put in transaction.put.iter().filter(|put| put.publish.is_some()) {
        user.check_topic(Right::Send, put.to())?;
        user.check_sender(
            str::from_utf8(put.sending.message.from).expect("parsing checked UTF-8"),
        )?;
    }
    let sent = transaction.put.iter().filter(|put| put.publish.is_none());
    check_send(user, sent.map(|put| put.sending.message))
}

fn check_operation(user: &User, operation: &TopicOperation) -> Result<(), Denied> {
    let on_topic = |right| user.check_topic(right, &operation.topic);
    match &operation.action {
        TopicAction::Create(_)
        | TopicAction::Update(_)
        | TopicAction::Delete
        | TopicAction::Isolate(_) => on_topic(Right::Manage),
        TopicAction::Subscribe { settings, .. } | TopicAction::Change { settings, .. } => {
            on_topic(Right::Receive)?;
            let fallback = settings.fallback.clone().map(Target::Queue);
            [&settings.target].into_iter().chain(&fallback).try_for_each(|to| match to {
                // Every user may delete from this queue, so it must not hold messages.
                Target::Queue(name) if noop::is_reserved_queue_name(name) => {
                    Err(user.denied(&format!("subscribe `{name}`, which is a reserved name")))
                }
                Target::Queue(_) | Target::Topic(_) => check_manage(user, to),
            })
        }
        // Either end may cut the link.
        TopicAction::Unsubscribe { target, .. } => {
            on_topic(Right::Manage).or_else(|_| check_manage(user, target))
        }
        TopicAction::Seek { queue, .. } => {
            on_topic(Right::Receive)?;
            user.check(Right::Manage, public_name(queue))
        }
    }
}

fn check_manage(user: &User, target: &Target) -> Result<(), Denied> {
    match target {
        Target::Queue(name) => user.check(Right::Manage, public_name(name)),
        Target::Topic(name) => user.check_topic(Right::Manage, name),
    }
}

pub(super) fn check_inquiry(user: &User, inquiry: &TopicInquiry) -> Result<(), Denied> {
    let any_of = |topic: &str, needed: Right, enough: &[Right]| {
        let has_other = enough.iter().any(|right| user.check_topic(*right, topic).is_ok());
        if has_other || user.check_observe().is_ok() {
            Ok(())
        } else {
            user.check_topic(needed, topic)
        }
    };
    match inquiry {
        TopicInquiry::Describe { topic } => {
            any_of(topic, Right::Browse, &[Right::Send, Right::Receive, Right::Manage])
        }
        TopicInquiry::Subscriptions { of: SubscriptionsOf::Topic(topic), .. } => {
            any_of(topic, Right::Receive, &[Right::Manage])
        }
        TopicInquiry::Subscriptions { of: SubscriptionsOf::Target(target), .. } => {
            user.check_observe().or_else(|_| check_manage(user, target))
        }
        TopicInquiry::List { .. }
        | TopicInquiry::Subscriptions { of: SubscriptionsOf::Cluster, .. } => user.check_observe(),
        TopicInquiry::Filters { topic, .. } => user.check_topic(Right::Send, topic),
        TopicInquiry::Browse { topic, .. } => user.check_topic(Right::Browse, topic),
    }
}
