//! A response frame's head can encode only the reply type of the queue state machine. For any other state machine it
//! contains a placeholder, and the real reply is in the frame's tail; see `machine`.

use crate::queue::Reply;

pub(super) const PLACEHOLDER_REPLY: Reply = Reply::Configured;
