//! One measurement of one system under one load, which is saved as a line of JSON.

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

pub type Metrics = BTreeMap<String, f64>;

pub const THROUGHPUT: &str = "messages_per_s";
pub const OFFERED_RATE: &str = "offered_per_s";
pub const P50: &str = "latency_p50_ms";
pub const P99: &str = "latency_p99_ms";

#[derive(Serialize, Deserialize)]
pub struct Sample {
    pub load: String,
    pub system: String,
    pub pass: u32,
    pub metrics: Metrics,
}

impl Sample {
    pub fn print(self) -> Result<Self> {
        writeln!(std::io::stdout(), "{}", serde_json::to_string(&self)?)?;
        Ok(self)
    }

    pub fn read_all(path: &Path) -> Result<Vec<Self>> {
        let name = path.display();
        let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {name}"))?;
        let samples =
            serde_json::Deserializer::from_str(text.trim_start_matches('\u{feff}')).into_iter();
        let samples: Vec<Self> = samples
            .collect::<Result<_, _>>()
            .with_context(|| format!("{name} has an invalid sample"))?;
        ensure!(
            !samples.is_empty(),
            "{name} has no samples; save the standard output of a measurement"
        );
        Ok(samples)
    }
}

pub struct Latencies(Histogram<u64>);

impl Latencies {
    pub fn new() -> Self {
        Self(Histogram::new_with_max(3_600_000_000, 3).expect("the bounds are valid"))
    }

    pub fn record(&mut self, latency: Duration) {
        self.0.saturating_record(latency.as_micros() as u64);
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    pub fn metrics(&self) -> Metrics {
        let quantiles =
            [(P50, 0.5), (P99, 0.99), ("latency_p99_9_ms", 0.999), ("latency_max_ms", 1.0)];
        quantiles
            .map(|(name, quantile)| (name.into(), self.0.value_at_quantile(quantile) as f64 / 1e3))
            .into()
    }
}

/// The minimum, median and maximum.
pub fn spread(values: impl Iterator<Item = f64>) -> Option<[f64; 3]> {
    let mut values = Vec::from_iter(values.filter(|it| it.is_finite()));
    values.sort_by(f64::total_cmp);
    let last = values.len().checked_sub(1)?;
    Some([values[0], values[last / 2].midpoint(values[last.div_ceil(2)]), values[last]])
}

/// Groups samples by a key, in the order in which the keys first occur.
pub fn group_by<'a>(
    samples: impl IntoIterator<Item = &'a Sample>,
    key: fn(&Sample) -> &str,
) -> Vec<Vec<&'a Sample>> {
    let mut groups: Vec<Vec<&Sample>> = Vec::new();
    for sample in samples {
        match groups.iter_mut().find(|it| key(it[0]) == key(sample)) {
            Some(group) => group.push(sample),
            None => groups.push(vec![sample]),
        }
    }
    groups
}
