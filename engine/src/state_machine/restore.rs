//! Reading a snapshot back: its errors, and a reader that never panics on bad input.

use crate::encoding;
use crate::encoding::reader::Reader;
use crate::limits;
use bincode::BorrowDecode;
use core::fmt::Debug;

/// If a value still fails to decode with this many bytes buffered, it is treated as damaged rather than incomplete.
const VALUE_BYTES_MAX: usize = 2 * limits::FRAME_BYTES_MAX;

/// When a large value is restored, every this many bytes count as one step of the restore's work budget.
const BYTES_PER_STEP: usize = 64;

/// How a call of [`restore_piece`](super::StateMachine::restore_piece) has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RestoreProgress {
    /// The step budget is used up; call again to continue.
    Paused,
    /// More input is needed for the next step.
    NeedsBytes,
    /// The state is restored.
    Done,
}

/// Why a snapshot cannot be restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RestoreError {
    /// A newer build wrote the snapshot.
    #[error("unsupported snapshot version {version}; upgrade this node")]
    Version {
        /// The version in the snapshot's first byte.
        version: u8,
    },
    /// The bytes are not a valid snapshot.
    #[error("the snapshot is corrupt at byte {at}: {what}; use another copy of it")]
    Damaged {
        /// The field or check that failed.
        what: &'static str,
        /// The byte offset at which reading stopped.
        at: usize,
    },
}

/// Reads a value that [`encode_into`](crate::wire::encode_into) wrote from the front of `bytes`. Useful for
/// implementing [`read_reply`](super::StateMachine::read_reply).
///
/// # Errors
/// [`RestoreError::Damaged`] with `what` if the bytes do not decode.
pub fn read_value<'a, T: BorrowDecode<'a, ()>>(
    bytes: &mut &'a [u8],
    what: &'static str,
) -> Result<T, RestoreError> {
    let decoded = encoding::decode_prefix(what, bytes);
    let (value, used) = decoded.map_err(|_| RestoreError::Damaged { what, at: 0 })?;
    *bytes = &bytes[used..];
    Ok(value)
}

/// Reads a snapshot sequentially, in the encoding of [`encode_into`](crate::wire::encode_into). Never panics; each
/// error names the field and its offset.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotReader<'a> {
    rest: Reader<'a>,
    len: usize,
}

impl<'a> SnapshotReader<'a> {
    /// Creates a reader and consumes the snapshot's first byte, which must equal `version`.
    ///
    /// # Errors
    /// [`RestoreError::Version`], or [`RestoreError::Damaged`] if `bytes` is empty.
    pub fn new(bytes: &'a [u8], version: u8) -> Result<Self, RestoreError> {
        let mut reader = Self { rest: Reader(bytes), len: bytes.len() };
        match reader.array("its version")? {
            [found] if found == version => Ok(reader),
            [version] => Err(RestoreError::Version { version }),
        }
    }

    /// Bytes that have been read.
    #[must_use]
    pub fn position(&self) -> usize {
        self.len - self.rest.0.len()
    }

    /// A [`RestoreError::Damaged`] at the current position.
    #[must_use]
    pub fn damaged(&self, what: &'static str) -> RestoreError {
        RestoreError::Damaged { what, at: self.position() }
    }

    /// Checks a condition on the values read.
    ///
    /// # Errors
    /// [`RestoreError::Damaged`] if the condition does not hold.
    pub fn check(&self, holds: bool, what: &'static str) -> Result<(), RestoreError> {
        if holds { Ok(()) } else { Err(self.damaged(what)) }
    }

    /// Reads an integer, and checks that it is at most `max`.
    ///
    /// # Errors
    /// [`RestoreError::Damaged`].
    pub fn number(&mut self, max: u64, what: &'static str) -> Result<u64, RestoreError> {
        let number = self.rest.varint().filter(|number| *number <= max);
        number.ok_or_else(|| self.damaged(what))
    }

    /// Reads `N` bytes.
    ///
    /// # Errors
    /// [`RestoreError::Damaged`] if there are fewer.
    pub fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], RestoreError> {
        self.rest.array().ok_or_else(|| self.damaged(what))
    }

    /// Reads a length-prefixed UTF-8 string.
    ///
    /// # Errors
    /// [`RestoreError::Damaged`].
    pub fn text(&mut self, what: &'static str) -> Result<&'a str, RestoreError> {
        self.rest.string().ok_or_else(|| self.damaged(what))
    }

    /// Reads a value of any decodable type.
    ///
    /// # Errors
    /// [`RestoreError::Damaged`].
    pub fn value<T: BorrowDecode<'a, ()>>(
        &mut self,
        what: &'static str,
    ) -> Result<T, RestoreError> {
        self.with(|bytes| read_value(bytes, what))
    }

    /// Runs `read` on the remaining bytes, and advances past those that it consumes.
    ///
    /// # Errors
    /// The error of `read`, with its offset made relative to the whole snapshot.
    pub fn with<T>(
        &mut self,
        read: impl FnOnce(&mut &'a [u8]) -> Result<T, RestoreError>,
    ) -> Result<T, RestoreError> {
        let start = self.position();
        read(&mut self.rest.0).map_err(|error| match error {
            RestoreError::Damaged { what, at } => RestoreError::Damaged { what, at: start + at },
            RestoreError::Version { version } => RestoreError::Version { version },
        })
    }

    /// Checks that all bytes were read.
    ///
    /// # Errors
    /// [`RestoreError::Damaged`] if bytes are left.
    pub fn finish(self) -> Result<(), RestoreError> {
        self.finish_if_last_chunk(true)
    }
}

/// Methods for reading a snapshot that arrives in chunks.
impl<'a> SnapshotReader<'a> {
    /// Creates a reader for the chunk `bytes`, which begins at offset `position` of the snapshot.
    pub fn at_offset(bytes: &'a [u8], position: usize) -> Self {
        Self { rest: Reader(bytes), len: position + bytes.len() }
    }

    /// The bytes that have not been read.
    pub fn rest(&self) -> &'a [u8] {
        self.rest.0
    }

    /// The number of restore steps to charge for the bytes read since `position`.
    pub fn steps_since(&self, position: usize) -> usize {
        1 + (self.position() - position) / BYTES_PER_STEP
    }

    /// Runs `read`, which must be safe to repeat after a failure. Returns `None`, and consumes nothing, if it failed
    /// but may succeed with more input.
    pub fn try_read<T>(
        &mut self,
        is_end: bool,
        read: impl FnOnce(&mut Self) -> Result<T, RestoreError>,
    ) -> Result<Option<T>, RestoreError> {
        let before = *self;
        match read(self) {
            Err(RestoreError::Damaged { .. })
                if !is_end && before.rest().len() < VALUE_BYTES_MAX =>
            {
                *self = before;
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// Like [`finish`](Self::finish), but also fails if `is_end` is false, which means that more chunks follow.
    pub(crate) fn finish_if_last_chunk(self, is_end: bool) -> Result<(), RestoreError> {
        self.check(is_end && self.rest.is_empty(), "unexpected trailing bytes")
    }
}
