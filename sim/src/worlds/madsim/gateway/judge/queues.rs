//! Checks whether each queue exists and the value of its `MaximumMessageSize`. Both are modelled as read/write
//! registers.
//!
//! A read must return a value that some call can have written, and that was not surely replaced before the read.

use super::super::history::{Action, Reply, TestQueue};
use super::effects::Effect;
use super::model::Model;
use crate::checkers::oracle::{Rule, Violation};

/// The `MaximumMessageSize` of a new queue.
const MESSAGE_SIZE_LIMIT_DEFAULT: u64 = 1 << 20;

/// What a call does to a register: the value that it may write, and the value that its response shows the register to
/// have had.
type RegisterWriteAndRead = (Option<u64>, Option<u64>);

pub(super) fn check(model: &Model<'_>) -> Result<(), Violation> {
    if let Some(call) =
        model.effects.iter().find(|it| it.reply == Some(Reply::Refused) && !it.has_twin)
    {
        let what =
            format!("{} is refused as a repetition, and no other call is like it", call.call());
        return Err(Violation::new(Rule::DistinctCalls, call.ended_us(), what));
    }
    for queue in TestQueue::ALL {
        let calls = Vec::from_iter(model.effects.iter().filter(|call| call.queue == queue));
        check_register_consistency("the number of such queues", &calls, existence_access)?;
        check_register_consistency("the attribute", &calls, attribute_access)?;
    }
    Ok(())
}

fn existence_access(call: &Effect<'_>) -> RegisterWriteAndRead {
    let written = match call.action {
        Action::CreateQueue => Some(1),
        Action::DeleteQueue => Some(0),
        _ => None,
    };
    let proved = match call.reply {
        Some(Reply::NoQueue) => Some(0),
        Some(Reply::Described(_)) => Some(1),
        Some(Reply::Sent(_)) if call.surely_took_effect() => Some(1),
        _ => written.filter(|_| call.surely_took_effect()),
    };
    (written, proved)
}

fn attribute_access(call: &Effect<'_>) -> RegisterWriteAndRead {
    match (&call.action, &call.reply) {
        (Action::CreateQueue, _) => (Some(MESSAGE_SIZE_LIMIT_DEFAULT), None),
        (Action::SetAttribute(value), _) => {
            (Some(*value), call.surely_took_effect().then_some(*value))
        }
        (_, Some(Reply::Described(description))) => (None, description.attribute),
        _ => (None, None),
    }
}

fn check_register_consistency(
    name: &str,
    calls: &[&Effect<'_>],
    access: fn(&Effect<'_>) -> RegisterWriteAndRead,
) -> Result<(), Violation> {
    let possible = calls.iter().filter(|call| call.may_have_taken_effect());
    let writes = Vec::from_iter(possible.filter_map(|call| Some((*call, access(call).0?))));
    let proofs = Vec::from_iter(calls.iter().filter_map(|call| Some((*call, access(call).1?))));
    for (read, value) in &proofs {
        // Find the latest call that ended before the read and proves that the register had another value.
        let others =
            proofs.iter().filter(|(it, its)| its != value && it.ended_us() <= read.began_us());
        let other = others.map(|(it, _)| *it).max_by_key(|it| it.began_us());
        let replaced_us = other.map_or(0, |other| other.began_us());
        let sources =
            writes.iter().filter(|(it, its)| its == value && it.began_us() <= read.ended_us());
        let sources = Vec::from_iter(sources.map(|(it, _)| *it));
        if sources.iter().any(|write| write.latest_effect_us() >= replaced_us) {
            continue;
        }
        let what = format!("{} shows that {name} is {value}", read.call());
        let (rule, what) =
            match (other, sources.iter().rfind(|it| it.unanswered_attempts().next().is_some())) {
                (Some(other), Some(late)) => (
                    Rule::NoLateEffect,
                    format!("{what}, after {}; {} may have run late", other.call(), late.call()),
                ),
                (Some(other), None) => {
                    (Rule::Linearizability, format!("{what}, after {}", other.call()))
                }
                (None, _) => (Rule::Linearizability, format!("{what}, which nobody asked for")),
            };
        return Err(Violation::new(rule, read.ended_us(), what));
    }
    Ok(())
}
