//! NTP requests and replies: RFC 5905, figure 8, without extensions.
//!
//! Owns the 48 bytes. A request is almost empty, with a random nonce as its transmit timestamp: the nonce reveals
//! nothing, and the reply must echo it. Next: `servers` for when requests are sent.

use crate::time::Micros;
use crate::time::claim::{Claim, Rate};

/// Bytes of an NTP request or reply.
pub const PACKET_BYTES: usize = 48;

/// Leap indicator 0, version 4, mode 3: a client.
const QUESTION: u8 = 0x23;
const MODE_SERVER: u8 = 4;
/// The clock of a server with this leap indicator is not set.
const LEAP_UNKNOWN: u8 = 3;
/// Servers at this stratum or above are unsynchronised.
const STRATUM_NONE: u8 = 16;
/// From 1900, where NTP begins, to 1970.
const UNIX_EPOCH_SECONDS: u64 = 2_208_988_800;
const ERA_SECONDS: u64 = 1 << 32;

/// Builds a request.
pub(super) fn question(nonce: u64) -> [u8; PACKET_BYTES] {
    let mut packet = [0; PACKET_BYTES];
    packet[0] = QUESTION;
    packet[40..].copy_from_slice(&nonce.to_be_bytes());
    packet
}

/// A server's reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Answer {
    /// The time, and whether a leap second ends this month. `is_local` if the server follows only its own clock.
    Time { claim: Claim, has_leap: bool, is_local: bool },
    /// A refusal, with its code (RFC 5905, section 7.4).
    Refusal([u8; 4]),
    /// The server is unsynchronised, or its timestamps are implausible.
    Unset,
}

/// Parses a reply that arrived `after` the request with this nonce. The nonce is checked first: a packet that does not
/// echo it is ignored.
pub(super) fn read(
    packet: &[u8],
    nonce: u64,
    after: Micros,
    wall: Micros,
    rate: &Rate,
) -> Option<Answer> {
    let packet: &[u8; PACKET_BYTES] = packet.first_chunk()?;
    if packet[24..32] != nonce.to_be_bytes() || packet[0] & 7 != MODE_SERVER {
        return None;
    }
    let (leap, stratum) = (packet[0] >> 6, packet[1]);
    if stratum == 0 {
        return Some(Answer::Refusal([packet[12], packet[13], packet[14], packet[15]]));
    }
    let [received, sent] = [32, 40].map(|at| time_at(packet, at, wall));
    let [_, most] = rate.true_span(after);
    let held = sent.since(received);
    let is_sane = received <= sent && held <= most && packet[40..] != [0; 8];
    if leap == LEAP_UNKNOWN || stratum >= STRATUM_NONE || !is_sane {
        return Some(Answer::Unset);
    }
    let error =
        Micros(short_at(packet, 4).div_ceil(2) + short_at(packet, 8) + precision(packet[3]));
    // Each of the two timestamps was truncated to whole microseconds.
    let latest = sent + error + Micros(2) + (most - held);
    // The reference ids of the local clock drivers of ntpd and chronyd.
    let is_local = matches!(&packet[12..16], [127, 127, 1, _] | b"LOCL");
    Some(Answer::Time {
        claim: Claim::between(sent - error, latest),
        has_leap: leap != 0,
        is_local,
    })
}

/// Reads a timestamp as microseconds since 1970. NTP seconds count from 1900 modulo 2^32, so this picks the era nearest
/// to the wall clock.
fn time_at(packet: &[u8; PACKET_BYTES], at: usize, wall: Micros) -> Micros {
    let word = |at: usize| {
        u64::from(u32::from_be_bytes(packet[at..at + 4].try_into().expect("four bytes")))
    };
    let wall_seconds = wall.0 / 1_000_000 + UNIX_EPOCH_SECONDS;
    let ahead = word(at).wrapping_sub(wall_seconds) % ERA_SECONDS;
    let seconds = match ahead < ERA_SECONDS / 2 {
        true => wall_seconds + ahead,
        false => (wall_seconds + ahead).saturating_sub(ERA_SECONDS),
    };
    Micros(
        seconds.saturating_sub(UNIX_EPOCH_SECONDS) * 1_000_000 + ((word(at + 4) * 1_000_000) >> 32),
    )
}

/// Reads 16.16 fixed-point seconds as microseconds, rounded up.
fn short_at(packet: &[u8; PACKET_BYTES], at: usize) -> u64 {
    let word = u32::from_be_bytes(packet[at..at + 4].try_into().expect("four bytes"));
    (u64::from(word) * 1_000_000).div_ceil(1 << 16)
}

/// The resolution of the server's clock: 2 to the power of this byte, seconds; in microseconds, rounded up.
fn precision(log2: u8) -> u64 {
    match i8::from_be_bytes([log2]) {
        power @ 0..=16 => 1_000_000 << power,
        17.. => 1_000_000 << 16,
        power => 1_000_000_u64.div_ceil(1 << power.unsigned_abs().min(63)),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const NONCE: u64 = 0x0102_0304_0506_0708;
    /// 2026-01-01.
    const WALL: Micros = Micros::from_secs(1_767_225_600);
    const RATE: Rate = Rate::unknown(200);

    /// A stratum 2 reply with 10 ms of processing time, 16 ms of root delay and 1/64 s of dispersion.
    pub(in super::super) fn answer(nonce: u64, sent: Micros) -> [u8; PACKET_BYTES] {
        let mut packet = [0; PACKET_BYTES];
        packet[..4].copy_from_slice(&[0x24, 2, 6, 0xec]);
        packet[4..8].copy_from_slice(&0x0000_0400_u32.to_be_bytes());
        packet[8..12].copy_from_slice(&0x0000_0400_u32.to_be_bytes());
        packet[24..32].copy_from_slice(&nonce.to_be_bytes());
        for (at, time) in [(32, sent - Micros(10_000)), (40, sent)] {
            let seconds = (time.0 / 1_000_000 + UNIX_EPOCH_SECONDS) % ERA_SECONDS;
            let part = ((time.0 % 1_000_000) << 32) / 1_000_000;
            let stamp = seconds << 32 | part;
            packet[at..at + 8].copy_from_slice(&stamp.to_be_bytes());
        }
        packet
    }

    fn read_after(packet: &[u8], millis: u64) -> Option<Answer> {
        read(packet, NONCE, Micros::from_millis(millis), WALL, &RATE)
    }

    #[test]
    fn a_question_is_the_bytes_of_the_standard() {
        let packet = question(NONCE);
        assert_eq!((packet[0], &packet[1..40]), (0x23, [0; 39].as_slice()));
        assert_eq!(packet[40..], [1, 2, 3, 4, 5, 6, 7, 8]);
    }

    #[test]
    fn an_answer_is_as_good_as_its_way_was_short() {
        let sent = WALL + Micros::from_millis(500);
        let Some(Answer::Time { claim, has_leap: false, .. }) =
            read_after(&answer(NONCE, sent), 30)
        else {
            panic!("it tells the time")
        };
        // Half of 15.6 ms, 15.6 ms, and 1 us of precision; then 20 ms on the way, there or back.
        assert!(claim.allows(sent) && claim.allows(sent + Micros(20_000)), "{claim:?}");
        assert_eq!(claim.earliest, sent - Micros(23_439));
        assert!(claim.latest <= sent + Micros(20_000 + 23_450), "{claim:?}");
    }

    #[test]
    fn the_next_era_of_the_protocol_is_read_as_what_it_is() {
        // 2036-02-07 06:28:16, and a little.
        let sent = Micros::from_secs(ERA_SECONDS - UNIX_EPOCH_SECONDS) + Micros::from_secs(5);
        for wall in [sent - Micros::from_secs(86_400), sent + Micros::from_secs(86_400)] {
            let found = read(&answer(NONCE, sent), NONCE, Micros(20_000), wall, &RATE);
            assert!(matches!(found, Some(Answer::Time { claim, .. }) if claim.allows(sent)));
        }
    }

    #[test]
    fn what_repeats_another_nonce_or_knows_no_time_is_not_believed() {
        let good = answer(NONCE, WALL);
        let with = |change: &dyn Fn(&mut [u8; PACKET_BYTES])| {
            let mut packet = good;
            change(&mut packet);
            read_after(&packet, 30)
        };
        assert_eq!(read(&good, NONCE + 1, Micros(30_000), WALL, &RATE), None);
        assert_eq!(read_after(&good[..47], 30), None);
        assert_eq!(with(&|packet| packet[0] = 0x23), None, "a client's own packet");
        assert_eq!(with(&|packet| packet[0] |= 0xc0), Some(Answer::Unset));
        assert_eq!(with(&|packet| packet[1] = 16), Some(Answer::Unset));
        assert_eq!(with(&|packet| packet[40..].fill(0)), Some(Answer::Unset));
        assert_eq!(read_after(&good, 5), Some(Answer::Unset), "it was there for longer than that");
        let refused = with(&|packet| {
            packet[1] = 0;
            packet[12..16].copy_from_slice(b"RATE");
        });
        assert_eq!(refused, Some(Answer::Refusal(*b"RATE")));
    }
}
