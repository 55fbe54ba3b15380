//! What clients and the queues say to each other, and its bytes. Never looks at state.
//!
//! The types of the first release are in `command` and `reply`, and cannot grow. All that came later is in `operation`
//! and `outcome`.

pub(super) mod codec;
pub(super) mod command;
pub(super) mod operation;
pub(super) mod operation_codec;
pub(super) mod outcome;
pub(super) mod reply;
