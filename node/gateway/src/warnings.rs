//! Settings that are valid, but are unlikely to do what they appear to. The command line, plain HTTP and definitions
//! show these warnings, and accept the settings.

use client::{QueueSettings, TopicSettings};
use engine::limits::usage::weight;

/// The size of a small message, by which a limit of bytes is taken for a number of messages.
const SMALL_MESSAGE_BYTES: u64 = 256;

/// The warnings about a queue.
#[must_use]
pub fn of_queue(name: &str, settings: &QueueSettings) -> Vec<String> {
    let empty_bytes = weight::QUEUE_OVERHEAD_BYTES + name.len() as u64;
    let share = settings.share_bytes.filter(|share| *share <= empty_bytes).map(|share| {
        format!("a memory quota of {share} bytes rejects every send, because the empty queue uses {empty_bytes}; raise it")
    });
    let timeout = settings.unused_millis_max.into_iter().chain(settings.abandon_after_millis).min();
    let timeout = timeout.filter(|millis| *millis < 1_000).map(|millis| {
        format!("an idle timeout of {millis} ms can delete the queue while a consumer waits; give it at least 1s")
    });
    share.into_iter().chain(timeout).collect()
}

/// The warning about a topic whose size limits do not keep it from filling a cluster with this bound on its state.
#[must_use]
pub fn of_topic(settings: &TopicSettings, state_bytes_max: u64) -> Option<String> {
    let fitting = state_bytes_max / (weight::MESSAGE_BYTES + weight::COPY_EXTRA_BYTES);
    let allowed = settings
        .max_bytes
        .map(|max| max / SMALL_MESSAGE_BYTES)
        .into_iter()
        .chain(settings.max_messages)
        .min()?;
    (allowed >= fitting).then(|| format!("{fitting} retained messages fill the cluster, which then refuses sends, and these limits allow more; set a lower limit of messages"))
}
