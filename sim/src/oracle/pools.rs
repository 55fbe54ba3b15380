//! The state stays within its bound, and no promise ends in silence.
//!
//! The reference model counts every pool itself, and keeps each id, key and call for its whole window. So a node that
//! takes what the model refuses has outgrown a bound, or has made room by forgetting. Next: `replay`, the caller.

use super::Rule;
use engine::queue::{Outcome, Reply};
use engine::usage::{Full, Pool};

/// The refusal in a reply, if it is one for a full pool.
pub(crate) fn full(reply: &Reply) -> Option<Full> {
    let Some(Outcome::Full(full)) = Outcome::of(reply) else { return None };
    Some(*full)
}

/// The rule that a node breaks by answering `told` where the model answers `expected`, if it is one of these.
pub(super) fn broken(told: &Reply, expected: &Reply) -> Option<(Rule, String)> {
    let due = full(expected).filter(|_| full(told).is_none())?;
    let rule = match due.usage.pool {
        Pool::State | Pool::Share => Rule::StateBound,
        _ => Rule::SilentEnd,
    };
    Some((rule, format!("a command was not refused although {due}")))
}
