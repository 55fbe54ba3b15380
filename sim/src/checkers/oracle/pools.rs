//! The replicated state stays within its size limit, and no message id, deduplication key or call id is forgotten
//! before its deduplication window ends.
//!
//! The reference model tracks the usage of every capacity limit (pool) itself, and keeps each id, key and call for its
//! whole window. So a node that accepts what the model refuses has exceeded a bound, or has freed capacity by evicting
//! a record too early. Next: `replay`, the caller.

use super::Rule;
use engine::limits::usage::{LimitReached, Pool};
use queues::{Outcome, Reply};

/// The refusal in a reply, if the command was refused because a capacity limit (pool) was reached.
pub(crate) fn full_pool_refusal(reply: &Reply) -> Option<LimitReached> {
    let Some(Outcome::Full(full)) = Outcome::of(reply) else { return None };
    Some(*full)
}

/// The rule that is broken if the model's reply (`expected`) refuses a command at a capacity limit, but the node's
/// reply (`told`) does not.
pub(super) fn violation_if_not_refused(told: &Reply, expected: &Reply) -> Option<(Rule, String)> {
    let due = full_pool_refusal(expected).filter(|_| full_pool_refusal(told).is_none())?;
    let rule = match due.usage.pool {
        Pool::State | Pool::Share | Pool::Leases => Rule::StateSizeLimit,
        _ => Rule::SilentEnd,
    };
    Some((rule, format!("a command was not refused although {due}")))
}
