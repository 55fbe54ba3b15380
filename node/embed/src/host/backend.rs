//! A typed store behind an interface of bytes, so that the worker is compiled once, and the simulator can watch it.

use crate::codec::{self, Refusal, STATE_DEPTH_MAX};
use crate::disk::{DiskMachine, Records, StoreError};
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use engine::state_machine::CommandContext;
use std::any::Any;

/// The methods of a [`DiskMachine`], on encoded values.
pub(crate) trait Backend: Send {
    fn advance(&mut self, index: LogIndex, now: Hlc) -> Result<(), StoreError>;
    fn apply(&mut self, at: CommandContext, command: &[u8]) -> Result<Vec<u8>, StoreError>;
    fn query(&self, query: &[u8]) -> Result<Vec<u8>, StoreError>;
    fn next_deadline(&self) -> Result<Option<Hlc>, StoreError>;
    fn checkpoint(&mut self, mark: &[u8]) -> Result<(), StoreError>;
    fn mark(&self) -> Result<Vec<u8>, StoreError>;
    fn snapshot(&self) -> Result<Records<Vec<u8>>, StoreError>;
    fn clear(&mut self) -> Result<(), StoreError>;
    fn restore(&mut self, record: &[u8]) -> Result<(), StoreError>;
    fn finish_restore(&mut self) -> Result<(), StoreError>;
    /// The [`DiskMachine`].
    fn store(&self) -> &dyn Any;
}

pub(crate) struct Encoded<D>(pub(crate) D);

impl<D: DiskMachine> Backend for Encoded<D> {
    fn advance(&mut self, _: LogIndex, now: Hlc) -> Result<(), StoreError> {
        self.0.advance(now)
    }

    fn apply(&mut self, at: CommandContext, command: &[u8]) -> Result<Vec<u8>, StoreError> {
        // The leader has accepted it, so other members apply it. To skip it would split the state.
        let command = codec::decode_command(command).map_err(|why| {
            format!("this build does not know a command that another has accepted ({why}); upgrade it, and give new commands a version in `version_of`")
        })?;
        Ok(codec::encode_reply(&self.0.apply(at, command)?))
    }

    fn query(&self, query: &[u8]) -> Result<Vec<u8>, StoreError> {
        Ok(match codec::decode_query(query) {
            Ok(query) => codec::encode_reply(&self.0.query(query)?),
            Err(why) => codec::encode_refusal(Refusal::Undecodable(why)),
        })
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

    fn snapshot(&self) -> Result<Records<Vec<u8>>, StoreError> {
        Ok(Box::new(self.0.snapshot()?.map(|record| Ok(rmp_serde::to_vec_named(&record?)?))))
    }

    fn clear(&mut self) -> Result<(), StoreError> {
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

    fn store(&self) -> &dyn Any {
        &self.0
    }
}
