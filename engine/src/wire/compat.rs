//! The head of a frame can hold only the queues' replies. For another state machine it holds a placeholder, and the real
//! reply is in the tail; see `machine`.

use crate::queue::Reply;

pub(super) const MACHINE_REPLY: Reply = Reply::Configured;
