//! The wire format: frames, and the structures in their heads.
//!
//! Defines the framing. Decoding never panics: any input gives a value or a typed error, lengths are checked before
//! anything is allocated, and trailing bytes are an error. Next: `client` and `peer` for the two protocols, `operator`
//! for extensions of the client protocol.
//!
//! ```text
//!  0          4          8               16              24
//!  +----------+----------+---------------+---------------+-----------+-----------+
//!  | head len | tail len | head checksum | tail checksum |   head    |   tail    |
//!  |   u32    |   u32    |      u64      |      u64      |  bincode  | raw bytes |
//!  +----------+----------+---------------+---------------+-----------+-----------+
//! ```
//!
//! Little-endian; the checksums are XXH3-64. The head's covers the two lengths as well. A tail of
//! records has a tail checksum of 0: each record carries its own, which the receiver verifies anyway.

pub mod access;
pub mod client;
#[doc(hidden)]
pub mod evidence;
mod handshake;
pub mod machine;
pub mod operator;
pub mod peer;
mod status;

pub use crate::encoding::{WireError, decode, decode_prefix, encode, encode_into};

use crate::agreement::{LEVEL_MAX, LEVEL_MIN};
use crate::encoding::encode_into_frame;
use crate::limits;
use bincode::Encode;
use bytes::{Buf, Bytes, BytesMut};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The size of a frame's fixed header: two lengths and two checksums.
pub const FRAME_HEADER_BYTES: usize = 24;

/// First bytes of every handshake head, so that a foreign protocol is detected at once.
pub const MAGIC: u32 = 0x5048_3031; // "PH01"
/// Oldest protocol that this build speaks.
pub const PROTOCOL_MIN: u16 = LEVEL_MIN;
/// Newest protocol that this build speaks, which is also its highest [level](crate::agreement).
pub const PROTOCOL_MAX: u16 = LEVEL_MAX;
/// The first protocol version in which a node sends keepalives to the sender of a long frame while it receives that
/// frame.
pub const PROTOCOL_LONG_FRAME_KEEPALIVE: u16 = 8;
/// From this protocol on, a node knows [`Call::ProposeWhenReady`](client::Call::ProposeWhenReady).
pub const PROTOCOL_OFFERS: u16 = 11;

/// A whole frame, its checksums verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The frame's structured part, encoded with bincode.
    pub head: Bytes,
    /// Raw bytes, such as a block or message bodies, whose layout the head describes.
    pub tail: Bytes,
}

/// Whether a tail is covered by the frame's own checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TailCheck {
    /// The tail is covered by the checksum in the frame's header.
    Frame,
    /// No tail checksum: each record in the tail carries its own.
    Records,
}

/// Appends a frame to `out`: the head is encoded in place, the tail parts are copied once.
pub fn write_frame(out: &mut BytesMut, head: &impl Encode, tail: &[Bytes], check: TailCheck) {
    write_frame_start(out, head, tail, check, 0);
}

/// Like [`write_frame`], for a tail of which `rest_bytes` more are sent from elsewhere.
fn write_frame_start(
    out: &mut BytesMut,
    head: &impl Encode,
    tail: &[Bytes],
    check: TailCheck,
    rest_bytes: usize,
) {
    let start = out.len();
    out.extend_from_slice(&[0; FRAME_HEADER_BYTES]);
    encode_into_frame(head, out);
    let head_end = out.len();
    out.reserve(tail.iter().map(Bytes::len).sum());
    for part in tail {
        out.extend_from_slice(part);
    }
    let head_len =
        u32::try_from(head_end - start - FRAME_HEADER_BYTES).expect("bounded by the limits");
    let tail_len = u32::try_from(out.len() - head_end + rest_bytes).expect("bounded by the limits");
    let tail_checksum = match check {
        TailCheck::Frame if tail_len > 0 => xxh3_64(&out[head_end..]).max(1),
        TailCheck::Frame | TailCheck::Records => 0,
    };
    let frame = &mut out[start..];
    frame[..4].copy_from_slice(&head_len.to_le_bytes());
    frame[4..8].copy_from_slice(&tail_len.to_le_bytes());
    let head_checksum =
        head_checksum(head_len, tail_len, &frame[FRAME_HEADER_BYTES..head_end - start]);
    frame[8..16].copy_from_slice(&head_checksum.to_le_bytes());
    frame[16..24].copy_from_slice(&tail_checksum.to_le_bytes());
}

fn head_checksum(head_len: u32, tail_len: u32, head: &[u8]) -> u64 {
    xxh3_64_with_seed(head, u64::from(head_len) << 32 | u64::from(tail_len))
}

/// Takes the next whole frame off the front of `buffer`, or nothing while it is incomplete.
/// The memory is shared, not copied.
///
/// # Errors
/// [`WireError::TooLong`] or [`WireError::Checksum`]; the connection must then be closed.
pub fn take_frame(buffer: &mut BytesMut) -> Result<Option<Frame>, WireError> {
    if buffer.len() < FRAME_HEADER_BYTES {
        return Ok(None);
    }
    let u32_at = |at: usize| u32::from_le_bytes(buffer[at..at + 4].try_into().expect("4 bytes"));
    let u64_at = |at: usize| u64::from_le_bytes(buffer[at..at + 8].try_into().expect("8 bytes"));
    let (head_len, tail_len) = (u32_at(0), u32_at(4));
    let (head_found, tail_found) = (u64_at(8), u64_at(16));
    let (head, tail) = (head_len as usize, tail_len as usize);
    if head > limits::FRAME_HEAD_BYTES_MAX || head + tail > limits::FRAME_BYTES_MAX {
        return Err(WireError::TooLong { head, tail });
    }
    let Some(head_bytes) = buffer.get(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + head) else {
        return Ok(None);
    };
    // Verify the lengths before waiting for the tail: with a corrupt length, later frames would be mistaken for part of
    // this one.
    if head_found != head_checksum(head_len, tail_len, head_bytes) {
        crate::probes::Probe("a frame fails its checksum before its tail has arrived")
            .hit_if(buffer.len() < FRAME_HEADER_BYTES + head + tail);
        return Err(WireError::Checksum);
    }
    if buffer.len() < FRAME_HEADER_BYTES + head + tail {
        return Ok(None);
    }
    let mut frame = buffer.split_to(FRAME_HEADER_BYTES + head + tail).freeze();
    frame.advance(FRAME_HEADER_BYTES);
    let head = frame.split_to(head);
    let tail = frame;
    if tail_found != 0 && tail_found != xxh3_64(&tail).max(1) {
        return Err(WireError::Checksum);
    }
    Ok(Some(Frame { head, tail }))
}

/// Whether `buffer` begins with a frame whose head has arrived, so that [`take_frame`] can verify its lengths.
#[must_use]
pub fn has_complete_frame_head(buffer: &[u8]) -> bool {
    let head_len = buffer.first_chunk().map(|bytes| u32::from_le_bytes(*bytes) as usize);
    head_len.is_some_and(|head_len| buffer.len() >= FRAME_HEADER_BYTES.saturating_add(head_len))
}

/// Whether `buffer` begins with a frame whose head is complete but whose tail is not.
#[must_use]
pub fn is_tail_pending(buffer: &[u8]) -> bool {
    has_complete_frame_head(buffer) && missing_bytes(buffer) > 0
}

/// A lower bound on the bytes that the frame at the front of `buffer` still needs. A reader reserves this much before
/// its next read.
#[must_use]
pub fn missing_bytes(buffer: &[u8]) -> usize {
    if buffer.len() < FRAME_HEADER_BYTES {
        return FRAME_HEADER_BYTES - buffer.len();
    }
    let u32_at = |at: usize| u32::from_le_bytes(buffer[at..at + 4].try_into().expect("4 bytes"));
    let need = FRAME_HEADER_BYTES + u32_at(0) as usize + u32_at(4) as usize;
    need.saturating_sub(buffer.len()).min(limits::FRAME_BYTES_MAX)
}
