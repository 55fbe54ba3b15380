//! A snapshot or a digest in progress. The worker makes it in pieces, and runs commands between them.

use super::backend::{Backend, Unrestorable};
use crate::codec::fingerprint::{Fingerprint, chain};
use crate::codec::write_frame;
use crate::disk::{Records, StoreError};

/// What a record is taken to cost besides its bytes, so that a piece has a bounded number of them.
const RECORD_BYTES: usize = 8;

pub(super) enum Capture {
    /// `head` precedes the next record.
    Snapshot {
        head: Vec<u8>,
        records: Records<Vec<u8>>,
    },
    Digest {
        sum: Fingerprint,
        parts: Records<Fingerprint>,
    },
}

/// How a capture has ended.
pub(super) enum Captured {
    Snapshot,
    Unrestorable(String),
    Digest(Fingerprint),
}

impl Capture {
    pub(super) fn snapshot(backend: &dyn Backend, version: u8) -> Self {
        let records =
            backend.snapshot(true).unwrap_or_else(|error| Box::new(std::iter::once(Err(error))));
        Self::Snapshot { head: vec![version], records }
    }

    pub(super) fn digest(backend: &dyn Backend) -> Result<Self, StoreError> {
        Ok(Self::Digest { sum: Fingerprint::default(), parts: backend.fingerprints()? })
    }

    /// Reads about `bytes_max` of the state. A snapshot appends them to `piece`.
    pub(super) fn advance(
        &mut self,
        bytes_max: usize,
        piece: &mut Vec<u8>,
    ) -> Result<Option<Captured>, StoreError> {
        match self {
            Self::Snapshot { head, records } => {
                piece.append(head);
                while piece.len() < bytes_max {
                    match records.next() {
                        Some(Err(error)) if error.is::<Unrestorable>() => {
                            return Ok(Some(Captured::Unrestorable(error.to_string())));
                        }
                        Some(record) => write_frame(&record?, piece),
                        None => {
                            write_frame(&[], piece);
                            return Ok(Some(Captured::Snapshot));
                        }
                    }
                }
            }
            Self::Digest { sum, parts } => {
                let mut read = 0;
                while read < bytes_max {
                    let Some(part) = parts.next().transpose()? else {
                        return Ok(Some(Captured::Digest(*sum)));
                    };
                    *sum = Fingerprint::new(chain(sum.hash, part.hash), sum.bytes + part.bytes);
                    read += RECORD_BYTES + part.bytes as usize;
                }
            }
        }
        Ok(None)
    }
}
