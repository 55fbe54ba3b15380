//! The record of the definitions files that were applied, so that a starting node applies each only once. The queues
//! never see a file. Since level 9.
//!
//! ```text
//!  | tag 13 | version 1 | the record of a file in bincode |
//!  | tag 13 | version 2 | a record of parts in bincode |      since level 10
//! ```

use crate::protocol::invalid::{BadValue, check_at_most};
use crate::protocol::topic::Target;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::{encoding, limits};

const PREFIX: [u8; 2] = [13, 1];
const PARTS_PREFIX: [u8; 2] = [13, 2];

/// The result of applying a file. Needs the permission to administer, and gives `Outcome::Done`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct DefinitionsRecord {
    /// The hash of the file's meaning; `None` if it is to be tried again.
    pub digest: Option<[u8; 16]>,
    /// What could not be applied, in up to 512 bytes.
    pub problem: Option<String>,
}

/// What a cluster remembers of those records.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct AppliedDefinitions {
    /// The files, the most recently applied last.
    pub digests: Vec<[u8; 16]>,
    /// The problem of the last record.
    pub problem: Option<String>,
}

/// What a part belongs to. Whoever may manage that may record the part.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum PartOwner {
    /// The cluster's settings and users.
    Cluster,
    /// A queue or topic.
    Target(Target),
    /// The subscriptions from a topic to a target.
    Route(String, Target),
}

/// A part of a file that is applied as a whole, such as a user's permissions.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Part {
    /// What it belongs to.
    pub owner: PartOwner,
    /// Unique for that owner. Only a hash of both is stored.
    pub name: String,
}

/// Says that parts of a file have been applied. Gives `Outcome::Done`.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct PartsRecord {
    /// A hash of the file.
    pub file: u32,
    /// Up to 256 parts, each with a hash of its definition.
    pub parts: Vec<(Part, u64)>,
}

/// What a cluster remembers of one part. Part of the snapshot format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct PartHistory {
    /// The hash of the definition that was applied last.
    pub digest: u64,
    /// The latest first.
    files: [u32; 4],
}

impl Part {
    /// A part of this owner.
    #[must_use]
    pub fn new(owner: PartOwner, name: impl Into<String>) -> Self {
        Self { owner, name: name.into() }
    }
}

impl PartsRecord {
    /// A record of these parts of a file.
    #[must_use]
    pub fn new(file: u32, parts: Vec<(Part, u64)>) -> Self {
        Self { file, parts }
    }

    /// The record as a command.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encoding::encode(&(PARTS_PREFIX, self))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        encoding::decode("a record of parts", bytes.strip_prefix(&PARTS_PREFIX)?).ok()
    }

    pub(crate) fn check(&self) -> Result<(), BadValue> {
        Ok(check_at_most(self.parts.len(), limits::PARTS_PER_REQUEST_MAX)?)
    }
}

impl PartHistory {
    /// Whether this is one of the last four files from which the part was applied.
    #[must_use]
    pub fn has_file(&self, file: u32) -> bool {
        self.files.contains(&file)
    }

    pub(crate) fn after(old: Option<Self>, file: u32, digest: u64) -> Self {
        let mut files = old.map_or([file; 4], |it| it.files);
        let replaced = files.iter().position(|it| *it == file).unwrap_or(files.len() - 1);
        files[..=replaced].rotate_right(1);
        files[0] = file;
        Self { digest, files }
    }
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
