//! A snapshot or a digest in progress. The worker makes it in pieces, and runs commands between them.

use super::backend::{Backend, Unrestorable};
use crate::codec::fingerprint::{Fingerprint, chain};
use crate::codec::{encode, write_frame};
use crate::disk::{Records, StoreError};
use crate::replicable::{CHUNK_BYTES, Chunk};
use bytes::BytesMut;

/// What a record is taken to cost besides its bytes, so that a piece has a bounded number of them.
const RECORD_BYTES: usize = 8;

type NextRecord = Box<dyn FnMut(&mut dyn Backend) -> Option<Result<Vec<u8>, StoreError>> + Send>;

pub(super) enum Capture {
    /// `head` precedes the next record.
    Snapshot {
        head: Vec<u8>,
        records: NextRecord,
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
    pub(super) fn snapshot(backend: &mut dyn Backend, version: u8, piece_bytes: usize) -> Self {
        let records = if backend.built_in().is_some_and(|it| it.begin_snapshot()) {
            chunks_of_built_in(piece_bytes.min(CHUNK_BYTES))
        } else {
            let mut all = backend
                .snapshot(true)
                .unwrap_or_else(|error| Box::new(std::iter::once(Err(error))));
            Box::new(move |_: &mut dyn Backend| all.next())
        };
        Self::Snapshot { head: vec![version], records }
    }

    pub(super) fn digest(backend: &mut dyn Backend) -> Result<Self, StoreError> {
        backend.built_in().into_iter().for_each(|it| it.begin_digest());
        Ok(Self::Digest { sum: Fingerprint::default(), parts: backend.fingerprints()? })
    }

    /// Reads about `bytes_max` of the state. A snapshot appends them to `piece`.
    pub(super) fn advance(
        &mut self,
        backend: &mut dyn Backend,
        bytes_max: usize,
        piece: &mut Vec<u8>,
    ) -> Result<Option<Captured>, StoreError> {
        match self {
            Self::Snapshot { head, records } => {
                piece.append(head);
                while piece.len() < bytes_max {
                    match records(backend) {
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
                    let part = parts.next().transpose()?;
                    let Some(part) = part.or_else(|| backend.built_in()?.next_fingerprint()) else {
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

fn chunks_of_built_in(chunk_bytes: usize) -> NextRecord {
    let mut buffer = BytesMut::new();
    Box::new(move |backend| {
        while buffer.len() < chunk_bytes
            && let Some(part) = backend.built_in()?.next_snapshot_part()
        {
            match part {
                Ok(bytes) => buffer.extend_from_slice(&bytes),
                Err(error) => return Some(Err(error)),
            }
        }
        let chunk = Chunk(buffer.split_to(buffer.len().min(chunk_bytes)).freeze());
        (!chunk.0.is_empty()).then(|| Ok(encode(&chunk, Vec::new())?))
    })
}
