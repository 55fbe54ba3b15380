//! A typed store behind an interface of bytes, so that the worker is compiled once, and the simulator can watch it.

use crate::built_in::{BuiltIn, EntryContext};
use crate::codec::fingerprint::{Fingerprint, check_lossless};
use crate::codec::{self, REPLY_BYTES_MAX, STATE_DEPTH_MAX};
use crate::context::CommandContext;
use crate::disk::{DiskMachine, Records, StoreError};
use crate::error::Refusal;
use crate::replicable::{MemoryState, Replicable};
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use std::any::{Any, type_name};

/// A snapshot could not be restored. Unlike other errors of a store, this does not stop the node.
#[derive(Debug, thiserror::Error)]
#[error("a snapshot of `{type_name}` cannot be read back: {reason}")]
pub(super) struct Unrestorable {
    type_name: &'static str,
    reason: String,
}

pub(crate) fn unrestorable<T>(reason: String) -> StoreError {
    Box::new(Unrestorable { type_name: type_name::<T>(), reason })
}

/// The methods of a [`DiskMachine`], on encoded values.
pub(crate) trait Backend: Send {
    fn advance(
        &mut self,
        index: LogIndex,
        now: Hlc,
        context: EntryContext,
    ) -> Result<(), StoreError>;
    fn apply(
        &mut self,
        at: CommandContext,
        command: &[u8],
        reply_bytes_max: usize,
    ) -> Result<Vec<u8>, StoreError>;
    /// Goes on to the next version. Returns whether that has replaced the state.
    fn migrate(&mut self, index: LogIndex, version: u8) -> Result<bool, StoreError>;
    /// While an older type runs: a copy of the state as the newest.
    fn converted_copy(&self) -> Result<Option<Box<dyn Backend>>, StoreError> {
        Ok(None)
    }
    fn query(&self, query: &[u8]) -> Result<Vec<u8>, StoreError>;
    fn is_watch_ready(&self, watch: &[u8]) -> Result<bool, StoreError>;
    fn next_deadline(&self) -> Result<Option<Hlc>, StoreError>;
    fn checkpoint(&mut self, mark: &[u8]) -> Result<(), StoreError>;
    fn mark(&self) -> Result<Vec<u8>, StoreError>;
    /// With `verify`, all of it is decoded once; the error is then [`Unrestorable`].
    fn snapshot(&self, verify: bool) -> Result<Records<Vec<u8>>, StoreError>;
    /// The fingerprint of each record, or of a whole state in memory.
    fn fingerprints(&self) -> Result<Records<Fingerprint>, StoreError>;
    /// Leaves the empty state of `version`.
    fn clear(&mut self, version: u8) -> Result<(), StoreError>;
    fn restore(&mut self, record: &[u8]) -> Result<(), StoreError>;
    fn finish_restore(&mut self) -> Result<(), StoreError>;
    fn in_memory(&self) -> Option<&dyn MemoryState>;
    fn built_in(&mut self) -> Option<&mut dyn BuiltIn>;
    /// The [`DiskMachine`].
    fn store(&self) -> &dyn Any;
    fn store_mut(&mut self) -> &mut dyn Any;
}

pub(crate) struct Encoded<M: Replicable>(pub(crate) M::Store);

type Record<M> = <<M as Replicable>::Store as DiskMachine>::Record;

impl<M: Replicable> Backend for Encoded<M> {
    fn advance(&mut self, _: LogIndex, now: Hlc, context: EntryContext) -> Result<(), StoreError> {
        self.built_in().into_iter().for_each(|it| it.begin_entry(context));
        self.0.advance(now)
    }

    fn apply(
        &mut self,
        at: CommandContext,
        command: &[u8],
        reply_bytes_max: usize,
    ) -> Result<Vec<u8>, StoreError> {
        // The leader has accepted it, so other members apply it. To skip it would split the state.
        let unknown = |why, advice| {
            format!(
                "this build cannot decode a committed command ({why}); upgrade it, and {advice}"
            )
        };
        if let Some(built_in) = self.built_in() {
            return built_in.apply_encoded(at, command, reply_bytes_max).or_else(|why| {
                let error = unknown(why, "give all members the same key type");
                Ok(codec::legacy::refuse_if_too_deep(at, command).ok_or(error)?)
            });
        }
        let command = codec::decode_committed(command)
            .map_err(|why| unknown(why, "give new commands a version in `version_of`"))?;
        Ok(codec::encode_checked_reply(&self.0.apply(at, command)?, reply_bytes_max))
    }

    fn migrate(&mut self, _: LogIndex, version: u8) -> Result<bool, StoreError> {
        self.0.migrate(version).map(|()| false)
    }

    fn query(&self, query: &[u8]) -> Result<Vec<u8>, StoreError> {
        let refuse = |why| codec::encode_refusal(Refusal::Undecodable(why));
        if let Some(built_in) = self.in_memory().and_then(MemoryState::built_in) {
            return Ok(built_in.query_encoded(query).unwrap_or_else(refuse));
        }
        Ok(match codec::decode_query(query) {
            Ok(query) => codec::encode_checked_reply(&self.0.query(query)?, REPLY_BYTES_MAX),
            Err(why) => refuse(why),
        })
    }

    fn is_watch_ready(&self, watch: &[u8]) -> Result<bool, StoreError> {
        match self.in_memory().and_then(|it| it.built_in()?.is_watch_ready(watch)) {
            Some(is_ready) => Ok(is_ready),
            None => Ok(!codec::is_known_to_watcher::<M::Reply>(watch, &self.query(watch)?)),
        }
    }

    fn next_deadline(&self) -> Result<Option<Hlc>, StoreError> {
        self.0.next_deadline()
    }

    fn checkpoint(&mut self, mark: &[u8]) -> Result<(), StoreError> {
        self.0.checkpoint(mark)
    }

    fn mark(&self) -> Result<Vec<u8>, StoreError> {
        self.0.mark()
    }

    fn snapshot(&self, verify: bool) -> Result<Records<Vec<u8>>, StoreError> {
        if let Some(state) = self.in_memory().filter(|_| verify) {
            let chunks = state.verified_snapshot().map_err(unrestorable::<M::State>)?;
            return Ok(Box::new(chunks.map(|chunk| Ok(codec::encode(&chunk?, Vec::new())?))));
        }
        let encode = move |record: Record<M>| {
            let bytes = codec::encode(&record, Vec::new())?;
            if verify {
                check_lossless(&record)?;
                codec::decode::<Record<M>>(&bytes, STATE_DEPTH_MAX)?;
            }
            Ok(bytes)
        };
        Ok(Box::new(
            self.0
                .snapshot()?
                .map(move |record| encode(record?).map_err(unrestorable::<Record<M>>)),
        ))
    }

    fn fingerprints(&self) -> Result<Records<Fingerprint>, StoreError> {
        Ok(match self.in_memory() {
            Some(state) => Box::new(std::iter::once(Ok(state.fingerprint()))),
            None => Box::new(
                self.0.snapshot()?.map(|record| Ok(Fingerprint::of(&record?).unwrap_or_default())),
            ),
        })
    }

    fn clear(&mut self, _: u8) -> Result<(), StoreError> {
        self.0.clear()
    }

    fn restore(&mut self, record: &[u8]) -> Result<(), StoreError> {
        let record = codec::decode(record, STATE_DEPTH_MAX);
        self.0.restore(
            record.map_err(|why| format!("a record of the snapshot does not decode: {why}"))?,
        )
    }

    fn finish_restore(&mut self) -> Result<(), StoreError> {
        self.0.finish_restore()
    }

    fn in_memory(&self) -> Option<&dyn MemoryState> {
        M::in_memory(&self.0)
    }

    fn built_in(&mut self) -> Option<&mut dyn BuiltIn> {
        M::built_in_of(&mut self.0)
    }

    fn store(&self) -> &dyn Any {
        &self.0
    }

    fn store_mut(&mut self) -> &mut dyn Any {
        &mut self.0
    }
}
