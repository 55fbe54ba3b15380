//! The rights that a user needs to send messages to queues.

use crate::protocol::noop;
use crate::protocol::reorder::public_name;
use crate::protocol::views::MessageView;
use alloc::format;
use engine::access::{Denied, Right, User};

pub(super) fn check_send<'a>(
    user: &User,
    messages: impl Iterator<Item = MessageView<'a>>,
) -> Result<(), Denied> {
    let mut checked = None;
    for message in messages {
        let addresses = (message.from, message.to);
        // Consecutive messages usually have the same sender and queue, so check only when these change.
        if checked != Some(addresses) {
            let [from, to] = [message.from, message.to].map(str::from_utf8);
            let (Ok(from), Ok(to)) = (from, to) else { return Ok(()) };
            check_destination(user, to)?;
            user.check_sender(from)?;
            checked = Some(addresses);
        }
    }
    Ok(())
}

pub(super) fn check_destination(user: &User, to: &str) -> Result<(), Denied> {
    // Every user may delete from this queue, so it must not hold messages.
    if noop::is_reserved_queue_name(to) {
        return Err(user.denied(&format!("send to `{to}`, which is a reserved name")));
    }
    user.check(Right::Send, public_name(to))
}
