//! The record of the definitions files that were applied, so that a starting node applies each only once. The queues
//! never see a file. Since level 9.
//!
//! ```text
//!  | tag 13 | version 1 | the record in bincode |
//! ```

use crate::encoding;
use crate::limits;
use crate::queue::protocol::invalid::BadValue;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

const PREFIX: [u8; 2] = [13, 1];

/// The result of applying a file. Needs the permission to administer, and gives `Outcome::Done`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct DefinitionsRecord {
    /// The hash of the file's meaning; `None` if it is to be tried again.
    pub digest: Option<[u8; 16]>,
    /// What could not be applied, in up to 512 bytes.
    pub problem: Option<String>,
}

/// What a cluster remembers of those records. Part of the snapshot format.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct AppliedDefinitions {
    /// The files, the most recently applied last.
    pub digests: Vec<[u8; 16]>,
    /// The problem of the last record.
    pub problem: Option<String>,
}

impl DefinitionsRecord {
    /// The record as a command.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encoding::encode(&(PREFIX, self))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        encoding::decode("a record of definitions", bytes.strip_prefix(&PREFIX)?).ok()
    }

    pub(crate) fn check(&self) -> Result<(), BadValue> {
        let bytes = self.problem.as_ref().map_or(0, String::len);
        BadValue::check_bytes("the problem", bytes, 0..=limits::REASON_BYTES_MAX)
    }
}

impl AppliedDefinitions {
    pub(crate) fn add(&mut self, record: DefinitionsRecord) {
        self.digests.retain(|known| Some(*known) != record.digest);
        self.digests.extend(record.digest);
        self.digests.drain(..self.digests.len().saturating_sub(limits::DEFINITIONS_REMEMBERED_MAX));
        self.problem = record.problem;
    }
}
