//! The span of a job, which carries the sender's trace (W3C Trace Context, the header `traceparent`).

use crate::message::Delivery;
use tracing::Span;

impl Delivery {
    /// The message's W3C `traceparent` header, if it has a valid one.
    #[must_use]
    pub fn traceparent(&self) -> Option<&str> {
        let mut headers = self.message.headers.iter();
        let (_, value) = headers.find(|(name, _)| name.eq_ignore_ascii_case("traceparent"))?;
        trace_and_parent_id(value).map(|_| value.as_str())
    }
}

/// Whether a header has the form of W3C Trace Context.
#[must_use]
pub fn is_valid_traceparent(header: &str) -> bool {
    trace_and_parent_id(header).is_some()
}

pub(super) fn job_span(queue: &str, delivery: &Delivery) -> Span {
    let (trace_id, parent_id) = delivery.traceparent().and_then(trace_and_parent_id).unzip();
    let (id, attempt) = (delivery.message.id, delivery.attempt);
    tracing::info_span!(target: "client::worker", "job", queue, %id, attempt, trace_id, parent_id)
}

/// Parses `VERSION-TRACE-PARENT-FLAGS`. Versions after 00 may have further fields.
fn trace_and_parent_id(header: &str) -> Option<(&str, &str)> {
    let mut fields = header.split('-');
    let mut hex = |digits: usize| {
        let is_hex = |field: &str| field.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        fields.next().filter(|field| field.len() == digits && is_hex(field))
    };
    let (version, trace_id, parent_id, _flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
    let is_zero = |id: &str| id.bytes().all(|digit| digit == b'0');
    let is_invalid = version == "ff"
        || version == "00" && fields.next().is_some()
        || is_zero(trace_id)
        || is_zero(parent_id);
    (!is_invalid).then_some((trace_id, parent_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_traceparent_is_read() {
        let (trace, parent) = ("4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7");
        for valid in [format!("00-{trace}-{parent}-01"), format!("01-{trace}-{parent}-00-more")] {
            assert_eq!(trace_and_parent_id(&valid), Some((trace, parent)));
        }
        for invalid in [
            String::new(),
            format!("00-{trace}-{parent}"),
            format!("00-{trace}-{parent}-01-more"),
            format!("ff-{trace}-{parent}-01"),
            format!("00-{}-{parent}-01", trace.to_uppercase()),
            format!("00-{}-{parent}-01", "0".repeat(32)),
            format!("00-{trace}-{}-01", "0".repeat(16)),
            format!("00-{parent}-{trace}-01"),
        ] {
            assert_eq!(trace_and_parent_id(&invalid), None, "{invalid}");
        }
    }
}
