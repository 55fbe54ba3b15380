//! The network that a scenario describes.
//!
//! Owns the latency distributions. Never decides what happens to a message: each runner does that. Next:
//! `lockstep::network`, `madsim::tcp_faults`.

use crate::support::streams::Stream;
use serde::{Deserialize, Serialize};

/// The network's latency and faults during the fault phase. They apply to messages between nodes, and between clients
/// and nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Network {
    /// Lowest one-way latency, in microseconds.
    pub latency_us_min: u64,
    /// Highest ordinary latency. If it is above the lowest, messages get reordered.
    pub latency_us_max: u64,
    /// The latency distribution; some shapes exceed `latency_us_max`.
    pub shape: LatencyDistribution,
    /// Probability that a message is lost, in parts per million.
    pub loss_ppm: u32,
    /// Probability that a message comes twice.
    pub duplicate_ppm: u32,
    /// Probability that a message, or its copy, gets an extra delay (is a straggler).
    pub straggler_ppm: u32,
    /// Longest extra delay of a straggler, in microseconds.
    pub straggler_us_max: u64,
    /// Whether messages between nodes are encoded and decoded on the way.
    pub encode: bool,
    /// Links between nodes that are worse than the others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub poor_links: Vec<PoorLink>,
}

/// A latency distribution.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LatencyDistribution {
    /// Uniform between the lowest and the highest latency.
    #[default]
    Uniform,
    /// Half of the latencies fall in the first quarter of the range, half of the rest in the next quarter, and so on,
    /// even beyond the range.
    Exponential,
    /// One message in sixteen takes 10 to 20 times the highest ordinary latency, as on a slow path or after a
    /// retransmission.
    Bimodal,
}

/// A link that is worse than the others, in one direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PoorLink {
    /// The sending node.
    pub from: u64,
    /// The receiving node.
    pub to: u64,
    /// Factor by which the latency is multiplied.
    pub slower: u64,
    /// Additional probability of loss, in parts per million.
    pub loss_ppm: u32,
    /// Additional probability of duplication, in parts per million.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub duplicate_ppm: u32,
    /// Additional probability that a message or its copy is delayed, by up to [`Network::straggler_us_max`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub straggler_ppm: u32,
    /// The link's latency distribution, if it differs from the network's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shape: Option<LatencyDistribution>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde asks it so")]
const fn is_zero(ppm: &u32) -> bool {
    *ppm == 0
}

impl PoorLink {
    /// A link without any extra latency, loss or duplication.
    #[must_use]
    pub const fn calm(from: u64, to: u64) -> Self {
        Self { from, to, slower: 1, loss_ppm: 0, duplicate_ppm: 0, straggler_ppm: 0, shape: None }
    }

    /// A copy of this link with the same latency, but without loss, duplication or extra delays.
    #[must_use]
    pub const fn without_fates(self) -> Self {
        Self { slower: self.slower, shape: self.shape, ..Self::calm(self.from, self.to) }
    }
}

impl Default for Network {
    fn default() -> Self {
        Self {
            latency_us_min: 100,
            latency_us_max: 1_000,
            shape: LatencyDistribution::Uniform,
            loss_ppm: 0,
            duplicate_ppm: 0,
            straggler_ppm: 0,
            straggler_us_max: 1_000_000,
            encode: false,
            poor_links: Vec::new(),
        }
    }
}

impl Network {
    /// Draws a one-way latency in microseconds, for the `poor` link if one is given.
    pub fn draw_way_us(&self, poor: Option<&PoorLink>, stream: &mut Stream) -> u64 {
        let shape = poor.and_then(|link| link.shape).unwrap_or(self.shape);
        poor.map_or(1, |link| link.slower) * self.draw_base_latency_us(shape, stream)
    }

    fn draw_base_latency_us(&self, shape: LatencyDistribution, stream: &mut Stream) -> u64 {
        let (min, max) = (self.latency_us_min, self.latency_us_max);
        match shape {
            LatencyDistribution::Uniform => stream.between(min, max),
            LatencyDistribution::Exponential => {
                // Integer arithmetic, because floating-point logarithms may differ between machines.
                let quarter = (max - min).div_ceil(4);
                let quarters = u64::from(stream.next_u64().leading_zeros());
                min + quarters * quarter + stream.between(0, quarter)
            }
            LatencyDistribution::Bimodal if stream.one_in(16) => stream.between(10 * max, 20 * max),
            LatencyDistribution::Bimodal => stream.between(min, max),
        }
    }

    /// Whether latency is not uniformly distributed, some messages get extra delays, or some links are worse than the
    /// others.
    #[must_use]
    pub fn is_uneven(&self) -> bool {
        self.shape != LatencyDistribution::Uniform
            || self.straggler_ppm > 0
            || !self.poor_links.is_empty()
    }

    /// The extra latency and faults of the link from `from` to `to`, if it is worse than the others.
    #[must_use]
    pub fn poor_link(&self, from: u64, to: u64) -> Option<&PoorLink> {
        self.poor_links.iter().find(|link| (link.from, link.to) == (from, to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_exponential_ways_are_short_and_few_are_beyond_the_longest() {
        let network = Network { shape: LatencyDistribution::Exponential, ..Network::default() };
        let mut stream = Stream::new(1, "test");
        let ways: Vec<u64> = (0..10_000).map(|_| network.draw_way_us(None, &mut stream)).collect();
        assert!(ways.iter().all(|way_us| *way_us >= 100));
        let short = ways.iter().filter(|way_us| **way_us <= 325).count();
        let long = ways.iter().filter(|way_us| **way_us > 1_000).count();
        assert!((4_800..5_200).contains(&short), "{short}");
        assert!((500..750).contains(&long), "{long}");
    }

    #[test]
    fn one_bimodal_way_in_sixteen_is_slow_and_none_is_in_between() {
        let network = Network { shape: LatencyDistribution::Bimodal, ..Network::default() };
        let mut stream = Stream::new(1, "test");
        let ways: Vec<u64> = (0..10_000).map(|_| network.draw_way_us(None, &mut stream)).collect();
        let slow = ways.iter().filter(|way_us| **way_us >= 10_000).count();
        assert!((550..700).contains(&slow), "{slow}");
        assert!(ways.iter().all(|way_us| *way_us <= 1_000 || *way_us >= 10_000));
    }

    #[test]
    fn a_poor_link_spreads_its_ways_as_it_says() {
        let network = Network { shape: LatencyDistribution::Exponential, ..Network::default() };
        let poor = PoorLink {
            slower: 10,
            shape: Some(LatencyDistribution::Uniform),
            ..PoorLink::calm(1, 2)
        };
        let mut stream = Stream::new(1, "test");
        let mut longest_us =
            |poor| (0..1_000).map(|_| network.draw_way_us(poor, &mut stream)).max();
        assert!(longest_us(Some(&poor)) <= Some(10_000));
        assert!(longest_us(Some(&PoorLink { shape: None, ..poor })) > Some(10_000));
    }
}
