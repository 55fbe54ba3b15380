//! Writes counters and gauges. A metric's name determines its type.

use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use std::fmt;

/// A metric's name, its help text, and its value if the node knows it.
pub(super) type Metric = (&'static str, &'static str, Option<u64>);

/// Writes the metrics of each queue or topic, with its name under `label`. The samples of one metric must be adjacent.
pub(super) fn encode_labelled<'a, const N: usize>(
    encoder: &mut DescriptorEncoder<'_>,
    label: &str,
    all: impl Iterator<Item = (&'a String, [Metric; N])>,
) -> fmt::Result {
    let all: Vec<_> = all.collect();
    let Some((_, first)) = all.first() else { return Ok(()) };
    for (at, (name, meaning, _)) in first.iter().enumerate() {
        let (mut metric, kind) = describe(encoder, name, meaning)?;
        for (owner, metrics) in &all {
            let Some(value) = metrics[at].2 else { continue };
            write_value(&mut metric.encode_family(&[(label, owner.as_str())])?, kind, value)?;
        }
    }
    Ok(())
}

/// Writes a metric's descriptor; its name determines its type.
pub(super) fn describe<'e>(
    encoder: &'e mut DescriptorEncoder<'_>,
    name: &'e str,
    meaning: &str,
) -> Result<(MetricEncoder<'e>, MetricType), fmt::Error> {
    let (name, kind) = match name.strip_suffix("_total") {
        // A counter's name is passed without its `_total` suffix, which the encoder appends.
        Some(name) => (name, MetricType::Counter),
        None => (name, MetricType::Gauge),
    };
    Ok((encoder.encode_descriptor(name, meaning, None, kind)?, kind))
}

pub(super) fn write_value(
    metric: &mut MetricEncoder<'_>,
    kind: MetricType,
    value: u64,
) -> fmt::Result {
    match kind {
        MetricType::Counter => metric.encode_counter::<NoLabelSet, _, u64>(&value, None),
        _ => metric.encode_gauge(&value),
    }
}
