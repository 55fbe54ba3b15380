//! Delivery in order of send time has no command of its own. It is set by configuring the queue's *reorder buffer*, a
//! queue with a reserved name:
//!
//! - The buffer's name is `"\0sent at\0"` followed by the name of its queue.
//! - Its `max_age_millis` is the reordering window; if that is unset, the queue delivers in log order.
//! - It allows one delivery and dead-letters into its queue, so a message moves there when its delay ends.
//!
//! A queue listing includes the buffers only if its cursor is at or after the prefix of their names. Next:
//! `verbs::reorder` for what a buffer does.

use super::command::Command;
use crate::protocol::outcome::QueueInfo;
use crate::protocol::settings::Retention;
use alloc::string::String;
use engine::limits;

const REORDER_BUFFER_PREFIX: &str = "\0sent at\0";
const CURSOR_BEFORE_BUFFERS: &str = "\0sent at";

/// The longest reordering window, in log time.
pub const ORDER_WINDOW_MILLIS_MAX: u64 = 60_000;
/// A queue with a longer name cannot be ordered by send time.
pub const ORDERED_NAME_BYTES_MAX: usize = limits::NAME_BYTES_MAX - REORDER_BUFFER_PREFIX.len();

/// The command that sets or removes a queue's ordering window. Messages already in the reorder buffer are still
/// delivered in order. Takes effect once the members agree on
/// [`LEVEL_WITH_TIME_EXCHANGE`](engine::agreement::LEVEL_WITH_TIME_EXCHANGE).
#[must_use]
pub fn order_by_sent_at(queue: &str, window_millis: Option<u64>) -> Command {
    let retention = Retention {
        max_age_millis: window_millis,
        max_deliveries: Some(1),
        dead_letter: Some(queue.into()),
        ..Retention::default()
    };
    Command::Configure { queue: buffer_name(queue), retention }
}

/// The `after` value that makes a list of queues start with the reorder buffers.
#[must_use]
pub fn reorder_buffer_list_cursor() -> String {
    CURSOR_BEFORE_BUFFERS.into()
}

/// If `buffer` is a reorder buffer with a window: the name of its queue, and the window in milliseconds.
#[must_use]
pub fn queue_and_reorder_window(buffer: &QueueInfo) -> Option<(&str, u64)> {
    Some((queue_of_buffer(&buffer.name)?, window_millis(&buffer.retention)?))
}

pub(crate) fn buffer_name(queue: &str) -> String {
    [REORDER_BUFFER_PREFIX, queue].concat()
}

/// If this is the name of a reorder buffer, the name of its queue.
pub(crate) fn queue_of_buffer(name: &str) -> Option<&str> {
    name.strip_prefix(REORDER_BUFFER_PREFIX)
}

/// The name used for display and for access checks: a reorder buffer uses that of its queue.
pub(crate) fn public_name(name: &str) -> &str {
    queue_of_buffer(name).unwrap_or(name)
}

/// A reorder buffer's window, which is stored as its age limit.
#[inline]
pub(crate) fn window_millis(buffer: &Retention) -> Option<u64> {
    buffer.max_age_millis
}

/// Whether a queue listing that starts after this name includes the hidden reorder buffers.
pub(crate) fn listing_includes_buffers(after: Option<&str>) -> bool {
    after.is_some_and(|after| after >= CURSOR_BEFORE_BUFFERS)
}
