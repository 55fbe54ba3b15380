//! A node's metrics, in the text formats of Prometheus.
//!
//! Names follow Prometheus conventions (<https://prometheus.io/docs/practices/naming/>): counters end in `_total`, and
//! units are part of the name. Next: `sample` and `queues` for the lists of metrics, `recorder` for what is measured on
//! the node's loop.

mod commits;
mod encoding;
mod histogram;
mod queues;
mod recorder;
mod sample;
mod watches;

#[doc(hidden)]
pub use commits::LoopTime;
pub use recorder::Recorder;
pub use sample::Sample;

use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;

/// The text format. Samples are the same in both; a counter's HELP and TYPE lines include `_total` only in the
/// Prometheus format, whose parsers expect it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// <https://prometheus.io/docs/specs/om/open_metrics_spec/>
    OpenMetrics,
    /// <https://prometheus.io/docs/instrumenting/exposition_formats/>
    Prometheus,
}

/// Renders the response body for a scrape.
#[must_use]
pub fn write(sample: Sample, format: Format) -> String {
    #[cfg(not(feature = "sim"))]
    let sample = sample.with_resident_bytes();
    let mut registry = Registry::default();
    registry.register_collector(Box::new(sample));
    let mut page = String::new();
    let written = match format {
        Format::OpenMetrics => text::encode(&mut page, &registry),
        Format::Prometheus => prometheus_text::encode(&mut page, &registry),
    };
    written.expect("writing to a string cannot fail");
    page
}
