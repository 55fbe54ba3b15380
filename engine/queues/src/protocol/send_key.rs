//! What a deduplication key identifies: a message of its queue, or a call of one task in that queue.

use super::message::Message;
use super::views::headers_of;

/// The header that names the kind of a job. From level 11 on, a queue keeps the deduplication keys of tasks apart.
pub const TASK_HEADER: &str = "task";
/// Marks a message of an SQS FIFO queue, whose attributes have no part in deduplication.
#[doc(hidden)]
pub const SQS_DEDUPLICATION_HEADER: &str = "sqs:deduplication-id";

impl Message {
    /// The value of [`TASK_HEADER`].
    #[must_use]
    pub fn task(&self) -> Option<&str> {
        self.headers.iter().find(|(name, _)| name == TASK_HEADER).map(|(_, value)| value.as_str())
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SendKey<'a> {
    pub(crate) text: &'a str,
    pub(crate) task: Option<&'a [u8]>,
}

pub(super) fn task_of_key(message: &[u8]) -> Option<&[u8]> {
    let header = |name: &str| Some(headers_of(message).find(|it| it.0 == name.as_bytes())?.1);
    header(TASK_HEADER).filter(|_| header(SQS_DEDUPLICATION_HEADER).is_none())
}
