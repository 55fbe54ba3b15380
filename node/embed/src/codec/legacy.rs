//! Rules for replaying logs of feature level 9 and below, whose nodes admitted commands that they could not apply.

use super::{COMMITTED_DEPTH_MAX, encode_refusal, nesting};
use crate::context::CommandContext;
use crate::error::Refusal;
use engine::agreement::LEVEL_DROPPED_MESSAGES as LEVEL_10;

/// The depth with which the oldest member decodes a committed command.
pub(crate) fn committed_depth_max(level: u16) -> usize {
    if level < LEVEL_10 { 64 } else { COMMITTED_DEPTH_MAX }
}

/// The reply to a committed command of a map or list that is too deep for a snapshot. It has stopped all nodes of
/// level 9, so they have not acknowledged it.
pub(crate) fn refuse_if_too_deep(at: CommandContext, command: &[u8]) -> Option<Vec<u8>> {
    nesting::depth(&command[1..], COMMITTED_DEPTH_MAX).filter(|it| *it > COMMITTED_DEPTH_MAX)?;
    let reason = format!("it is nested more than {COMMITTED_DEPTH_MAX} levels deep");
    tracing::warn!("the command in log entry {} has no effect: {reason}", at.index);
    Some(encode_refusal(Refusal::Undecodable(reason)))
}
