//! Consumers learn a message's group from a header. The queues never read it, and any producer can set it.

use crate::protocol::message::Message;
use alloc::string::String;

/// The message header into which clients copy [`SendOptions::group`](crate::SendOptions::group), so that
/// receivers can see it. The queues never read it.
pub const GROUP_HEADER: &str = "posthaste:group";

impl Message {
    /// The group that the sender has named, if any.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        self.headers.iter().find(|(name, _)| name == GROUP_HEADER).map(|(_, group)| &**group)
    }

    /// Sets the group header, which only informs receivers. Delivery order depends on
    /// [`SendOptions::group`](crate::SendOptions::group).
    #[doc(hidden)]
    pub fn set_group(&mut self, group: &str) {
        self.headers.retain(|(name, _)| name != GROUP_HEADER);
        self.headers.push(Self::group_header(group));
    }

    /// The header that names a group.
    #[doc(hidden)]
    #[must_use]
    pub fn group_header(group: &str) -> (String, String) {
        (GROUP_HEADER.into(), group.into())
    }
}
