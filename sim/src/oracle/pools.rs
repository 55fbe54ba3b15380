//! The replicated state stays within its size limit, and no message id, deduplication key or call id is forgotten
//! before its deduplication window ends.
//!
//! The reference model counts every pool itself, and keeps each id, key and call for its whole window. So a node that
//! accepts what the model refuses has exceeded a bound, or has made room by forgetting something early. Next: `replay`,
//! the caller.

use super::Rule;
use engine::queue::{Outcome, Reply};
use engine::usage::{Full, Pool};

/// The refusal in a reply, if the command was refused because a pool is full.
pub(crate) fn full_pool_refusal(reply: &Reply) -> Option<Full> {
    let Some(Outcome::Full(full)) = Outcome::of(reply) else { return None };
    Some(*full)
}

/// The rule that a node breaks if the model's reply `expected` refuses a command for a full pool and its reply `told`
/// does not.
pub(super) fn missed_refusal(told: &Reply, expected: &Reply) -> Option<(Rule, String)> {
    let due = full_pool_refusal(expected).filter(|_| full_pool_refusal(told).is_none())?;
    let rule = match due.usage.pool {
        Pool::State | Pool::Share => Rule::StateBound,
        _ => Rule::SilentEnd,
    };
    Some((rule, format!("a command was not refused although {due}")))
}
