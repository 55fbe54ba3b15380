//! Reads the few value types that commands and snapshots are made of, without copying.
//!
//! The format is bincode's (little-endian, varint), which `encoding` writes; reading it by hand is what makes a send
//! cheap enough, several times faster than the general decoder. No method panics: any input gives a value or `None`.
//! Next: `queues::protocol` and `state_machine`.

use crate::hlc::Hlc;

/// A decoding cursor; holds the unread bytes.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

/// The marker bytes with which varints longer than one byte begin.
const VARINT_U16_MARKER: u8 = 251;
const VARINT_U32_TAG: u8 = 252;
const U64_FOLLOWS: u8 = 253;

/// Whether all bytes are ASCII. Checks one machine word at a time (the last may overlap the previous one), because most
/// names are too short to benefit from the standard library's loop.
#[inline]
fn is_ascii(bytes: &[u8]) -> bool {
    let four = |bytes: &[u8; 4]| u64::from(u32::from_le_bytes(*bytes));
    let all = if let Some(last) = bytes.last_chunk() {
        let (chunks, _) = bytes.as_chunks();
        chunks.iter().fold(u64::from_le_bytes(*last), |all, chunk| all | u64::from_le_bytes(*chunk))
    } else if let (Some(first), Some(last)) = (bytes.first_chunk(), bytes.last_chunk()) {
        four(first) | four(last)
    } else {
        bytes.iter().fold(0, |all, byte| all | u64::from(*byte))
    };
    all & 0x8080_8080_8080_8080 == 0
}

impl<'a> Reader<'a> {
    /// Whether all bytes are read.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// The next `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*array)
    }

    /// The next `len` bytes.
    #[inline]
    pub fn slice(&mut self, len: u64) -> Option<&'a [u8]> {
        let (slice, rest) = self.0.split_at_checked(usize::try_from(len).ok()?)?;
        self.0 = rest;
        Some(slice)
    }

    /// An integer of one to nine bytes.
    #[inline]
    pub fn varint(&mut self) -> Option<u64> {
        let [first] = self.array()?;
        match first {
            0..VARINT_U16_MARKER => Some(u64::from(first)),
            VARINT_U16_MARKER => self.array().map(u16::from_le_bytes).map(u64::from),
            VARINT_U32_TAG => self.array().map(u32::from_le_bytes).map(u64::from),
            U64_FOLLOWS => self.array().map(u64::from_le_bytes),
            _ => None,
        }
    }

    /// A varint that fits 32 bits.
    #[inline]
    pub fn varint_u32(&mut self) -> Option<u32> {
        u32::try_from(self.varint()?).ok()
    }

    /// Bytes that follow their length.
    #[inline]
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = self.varint()?;
        self.slice(len)
    }

    /// Reads a length-prefixed string and returns its bytes, after checking that they are valid UTF-8.
    #[inline(always)]
    pub fn utf8_bytes(&mut self) -> Option<&'a [u8]> {
        let bytes = self.bytes()?;
        // Names are short and mostly ASCII, which is faster to check than UTF-8.
        (is_ascii(bytes) || core::str::from_utf8(bytes).is_ok()).then_some(bytes)
    }

    /// UTF-8 that follows its length.
    pub fn string(&mut self) -> Option<&'a str> {
        core::str::from_utf8(self.bytes()?).ok()
    }

    /// A timestamp, as a varint.
    #[inline]
    pub fn timestamp(&mut self) -> Option<Hlc> {
        self.varint().map(Hlc)
    }
}
