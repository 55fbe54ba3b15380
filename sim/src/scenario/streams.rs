//! Settings for faults on TCP connections.
//!
//! Next: `madsim::tcp_faults` for the implementation.

use crate::support::streams::Stream;
use serde::{Deserialize, Serialize};

/// TCP faults in the fault phase; none by default. Probabilities are per read, in parts per million.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TcpFaultSettings {
    /// Probability that the bytes of a read are forwarded as two fragments, split at a random offset. Also applies
    /// after the fault phase.
    pub cut_ppm: u32,
    /// Probability that the connection is reset.
    pub reset_ppm: u32,
    /// Probability that one direction stalls.
    pub stall_ppm: u32,
    /// Longest stall, in microseconds.
    pub stall_us_max: u64,
    /// Probability that one direction goes silent without being closed.
    pub half_open_ppm: u32,
    /// Probability that bits flip.
    pub flip_ppm: u32,
    /// Unread bytes that a connection buffers before a writing node has to wait; 0 for no limit.
    pub window_bytes: usize,
}

impl TcpFaultSettings {
    /// Whether any TCP fault is enabled.
    #[must_use]
    pub fn are_rough(&self) -> bool {
        *self != Self::default()
    }

    /// Occasionally flips one or three bits, as faulty network cards and memory do; TCP's 16-bit checksum misses some
    /// such errors. Returns whether bits were flipped.
    pub fn flip(&self, stream: &mut Stream, bytes: &mut [u8]) -> bool {
        if !stream.chance(self.flip_ppm) {
            return false;
        }
        // Flip an odd number of bits, so that the data changes even if the same bit is picked twice.
        for _ in 0..stream.pick(&[1, 1, 1, 3]) {
            bytes[stream.below(bytes.len())] ^= 1 << stream.below(8);
        }
        true
    }

    /// Draws a seed's TCP faults. Bits flip in a sixth of all scenarios, independently of the other faults.
    pub(super) fn draw(seed: u64) -> Self {
        let mut flips = Stream::new(seed, "flipped bits");
        let flip_ppm = if flips.one_in(6) { flips.pick(&[500, 5_000]) } else { 0 };
        let rough = Self::draw_tcp_faults(&mut Stream::new(seed, "streams settings"));
        let window = &mut Stream::new(seed, "windows");
        // Limit the TCP window only if it can fill up, which takes a stalled or half-open connection.
        let can_fill = rough.stall_ppm > 0 || rough.half_open_ppm > 0;
        let window_bytes = if can_fill { window.pick(&[0, 1, 4, 64, 1_024]) * 1_024 } else { 0 };
        Self { flip_ppm, window_bytes, ..rough }
    }

    /// A third of all scenarios get a random subset of the faults.
    fn draw_tcp_faults(stream: &mut Stream) -> Self {
        if !stream.one_in(3) {
            return Self::default();
        }
        let mut some = |ppm: &[u32]| if stream.one_in(2) { stream.pick(ppm) } else { 0 };
        let (reset_ppm, stall_ppm) = (some(&[100, 2_000]), some(&[1_000, 20_000]));
        let half_open_ppm = some(&[20, 500]);
        let cut_ppm = stream.pick(&[10_000, 300_000, 1_000_000]);
        let stall_us_max = stream.pick(&[5_000, 100_000, 1_000_000]);
        Self { cut_ppm, reset_ppm, stall_ppm, stall_us_max, half_open_ppm, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_flip_at_the_rate_and_never_without_one() {
        let [calm, flipping] = [0, 50_000]
            .map(|flip_ppm| TcpFaultSettings { flip_ppm, ..TcpFaultSettings::default() });
        let mut stream = Stream::new(1, "test");
        let mut flipped = 0;
        for _ in 0..10_000 {
            let mut bytes = [0; 100];
            assert!(!calm.flip(&mut stream, &mut bytes));
            assert_eq!(bytes, [0; 100]);
            let is_flipped = flipping.flip(&mut stream, &mut bytes);
            assert_eq!(is_flipped, bytes != [0; 100]);
            flipped += u32::from(is_flipped);
        }
        assert!((400..600).contains(&flipped), "{flipped} of 10000, and not 500");
    }

    #[test]
    fn some_seeds_flip_bits_beside_rough_connections_and_some_without() {
        let drawn: Vec<TcpFaultSettings> = (0..600).map(TcpFaultSettings::draw).collect();
        let (rough, smooth): (Vec<_>, Vec<_>) =
            drawn.iter().filter(|streams| streams.flip_ppm > 0).partition(|it| it.cut_ppm > 0);
        assert!((10..60).contains(&rough.len()), "{}", rough.len());
        assert!((30..120).contains(&smooth.len()), "{}", smooth.len());
    }
}
