//! How permissions on topics are stored: in the four lists of patterns of [`Rights`](super::Rights), behind a prefix
//! with NUL characters. The pattern `*` therefore covers all topics too.

use alloc::string::String;

const TOPIC_PREFIX: &str = "\0topic\0";

/// The entry of a list of rights that stands for this name or pattern of topics.
#[must_use]
pub fn topic_pattern(pattern: &str) -> String {
    [TOPIC_PREFIX, pattern].concat()
}

/// The name or pattern of topics that an entry of a list of rights stands for; `None` if it is one of queues.
#[must_use]
pub fn as_topic_pattern(entry: &str) -> Option<&str> {
    entry.strip_prefix(TOPIC_PREFIX)
}
