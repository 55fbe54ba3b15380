//! The binary encoding of small structures, used in network frames, log entries and snapshots. `wire` re-exports it.
//!
//! The one place that configures bincode. Decoding never panics: any input gives a value or a typed error, and lengths
//! are checked before anything is allocated. Next: `reader` for the hot paths, `wire` for frames.

pub mod reader;

use crate::limits;
use alloc::vec::Vec;
use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Encode};
use bytes::BytesMut;

/// Why a frame or value cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WireError {
    /// A frame exceeds the maximum frame size.
    #[error("frame of {head} + {tail} bytes exceeds {} bytes", limits::FRAME_BYTES_MAX)]
    TooLong {
        /// The declared length of the frame's head (its encoded structure), in bytes.
        head: usize,
        /// The declared length of the frame's tail (its raw payload), in bytes.
        tail: usize,
    },
    /// The frame's checksum is wrong: it was damaged in transit, or the peer uses another protocol.
    #[error("frame checksum mismatch; the data is corrupt, or the peer uses another protocol")]
    Checksum,
    /// The structure does not decode.
    #[error("cannot decode {what}: {reason}")]
    Decode {
        /// The name of the structure being decoded.
        what: &'static str,
        /// The decoder's error message.
        reason: alloc::string::String,
    },
    /// Bytes are left after the structure.
    #[error("{extra} trailing bytes after {what}")]
    Trailing {
        /// The name of the structure being decoded.
        what: &'static str,
        /// The number of trailing bytes.
        extra: usize,
    },
    /// The frame's tail (raw bytes) does not match what its head describes.
    #[error("the frame payload of {bytes} bytes does not match its header: {reason}")]
    Tail {
        /// The length of the frame's tail (its raw payload), in bytes.
        bytes: usize,
        /// A description of the mismatch.
        reason: alloc::string::String,
    },
}

type Config = Configuration<LittleEndian, Varint, Limit<{ limits::FRAME_BYTES_MAX }>>;

const CONFIG: Config = bincode::config::standard().with_limit::<{ limits::FRAME_BYTES_MAX }>();

/// Lets bincode append to a buffer. Bincode's encoders are monomorphised for each writer type, so only two buffer types
/// are supported.
struct Appender<'a, B>(&'a mut B);

impl Writer for Appender<'_, Vec<u8>> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

impl Writer for Appender<'_, BytesMut> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Appends the encoding of `value`.
pub fn encode_into(value: &impl Encode, out: &mut Vec<u8>) {
    bincode::encode_into_writer(value, Appender(out), CONFIG).expect("a buffer takes every byte");
}

/// Like [`encode_into`], for the buffer of a connection.
pub(crate) fn encode_into_frame(value: &impl Encode, out: &mut BytesMut) {
    bincode::encode_into_writer(value, Appender(out), CONFIG).expect("a buffer takes every byte");
}

/// The encoding of `value`.
#[must_use]
pub fn encode(value: &impl Encode) -> Vec<u8> {
    let mut out = Vec::new();
    encode_into(value, &mut out);
    out
}

/// Decodes a value from the start of `bytes`, and returns it with the number of bytes read.
///
/// # Errors
/// [`WireError::Decode`].
pub fn decode_prefix<'a, T: BorrowDecode<'a, ()>>(
    what: &'static str,
    bytes: &'a [u8],
) -> Result<(T, usize), WireError> {
    bincode::borrow_decode_from_slice(bytes, CONFIG).map_err(|error| decode_error(what, error))
}

#[cold]
fn decode_error(what: &'static str, error: DecodeError) -> WireError {
    WireError::Decode { what, reason: alloc::format!("{error:?}") }
}

/// Decodes a value that takes all of `bytes`.
///
/// # Errors
/// [`WireError::Decode`] or [`WireError::Trailing`].
pub fn decode<'a, T: BorrowDecode<'a, ()>>(
    what: &'static str,
    bytes: &'a [u8],
) -> Result<T, WireError> {
    let (value, used) = decode_prefix(what, bytes)?;
    match bytes.len() - used {
        0 => Ok(value),
        extra => Err(WireError::Trailing { what, extra }),
    }
}
