//! The metadata files that a node keeps beside the engine's files: their names and formats.
//!
//! ```text
//!  claim: the directory's own claim, and the address of its node
//!  0        8     11  12
//!  +--------+-----+---+--------------------------------------+
//!  |checksum|"PHC"|ver| bincode of `(Claim, String)`         |
//!  +--------+-----+---+--------------------------------------+
//!
//!  known: the claims of other nodes
//!  0        8     11  12
//!  +--------+-----+---+--------------------------------------+
//!  |checksum|"PHK"|ver| bincode of `BTreeMap<NodeId, Claim>` |
//!  +--------+-----+---+--------------------------------------+
//!
//!  vouched: how far each member's log has reached
//!  0        8     11  12
//!  +--------+-----+---+--------------------------------------------+
//!  |checksum|"PHP"|ver| bincode of `BTreeMap<NodeId, LogPosition>` |
//!  +--------+-----+---+--------------------------------------------+
//!
//!  settings: the settings in force before any were agreed on
//!  0        8     11  12
//!  +--------+-----+---+---------------------------------+
//!  |checksum|"PHS"|ver| bincode of `ReplicatedSettings` |
//!  +--------+-----+---+---------------------------------+
//!
//!  given: the cluster-wide settings that the node was last started with
//!  0        8     11  12
//!  +--------+-----+---+-----------------------------+
//!  |checksum|"PHG"|ver| bincode of `SettingsChange` |
//!  +--------+-----+---+-----------------------------+
//!
//!  address: where a node that has moved is reached
//!  0        8     11  12
//!  +--------+-----+---+---------------------+
//!  |checksum|"PHA"|ver| bincode of `String` |
//!  +--------+-----+---+---------------------+
//!
//!  machine: the state machine that the log belongs to
//!  0        8     11  12
//!  +--------+-----+---+--------------------------+
//!  |checksum|"PHM"|ver| bincode of `MachineName` |
//!  +--------+-----+---+--------------------------+
//!
//!  diverged: the entry after which the state differed from a majority's
//!  0        8     11  12
//!  +--------+-----+---+-----------------------+
//!  |checksum|"PHD"|ver| bincode of `LogIndex` |
//!  +--------+-----+---+-----------------------+
//!
//!  evidence: what the members know of lost data
//!  0        8     11  12
//!  +--------+-----+---+-----------------------+
//!  |checksum|"PHE"|ver| bincode of `Evidence` |
//!  +--------+-----+---+-----------------------+
//!
//!  shunned: the members' addresses from before a move, which may be those of a copy's original
//!  0        8     11  12
//!  +--------+-----+---+-------------------------------+
//!  |checksum|"PHX"|ver| bincode of `BTreeSet<String>` |
//!  +--------+-----+---+-------------------------------+
//! ```
//!
//! During a first start, `accepted` takes the place of `known`.
//! The checksum is seeded with cluster, node and group, like that of a flush. A joining node has no number yet; until
//! it gets one, its claim uses the seed of node 0 of cluster 0.

use super::store::MetadataStore;
use engine::agreement::{ReplicatedSettings, SettingsChange};
use engine::ids::{ClusterId, GroupId, LogIndex, NodeId};
use engine::raft::{Claim, LogPosition};
use engine::state_machine::MachineName;
use engine::storage::Identity;
use engine::storage::format::Owner;
use engine::wire::evidence::Evidence;
use engine::wire::{decode, encode};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

/// The name, magic bytes and repair advice of one of a node's metadata files.
#[derive(Clone, Copy, Debug)]
pub(super) struct MetadataFile {
    pub(super) name: &'static str,
    magic: [u8; 3],
    /// The end of the error message if the file is damaged.
    remedy: &'static str,
}

/// The file with the directory's own id (claim).
pub(super) const OWN_DIRECTORY_ID: MetadataFile = MetadataFile {
    name: "claim",
    magic: *b"PHC",
    remedy: "restore it from a copy, or join with another directory and keep this one until the cluster is verified; \
             for a single node, see `posthasted salvage --help`",
};
/// The file with the directory ids (claims) of other nodes.
pub(super) const PEER_DIRECTORY_IDS: MetadataFile =
    MetadataFile { name: "known", magic: *b"PHK", remedy: "it is rebuilt from the other nodes" };
/// The directory ids that a node has accepted during its first start.
pub(super) const ACCEPTED_DIRECTORY_IDS: MetadataFile =
    MetadataFile { name: "accepted", ..PEER_DIRECTORY_IDS };
/// The file with what the members know of lost data.
pub(super) const EVIDENCE: MetadataFile =
    MetadataFile { name: "evidence", magic: *b"PHE", remedy: PEER_DIRECTORY_IDS.remedy };
/// The file that records how far each member's log has reached.
pub(super) const MEMBER_LOG_POSITIONS: MetadataFile =
    MetadataFile { name: "vouched", magic: *b"PHP", remedy: PEER_DIRECTORY_IDS.remedy };
/// The file with the replicated settings that applied before the cluster first agreed on settings.
pub(super) const SETTINGS: MetadataFile = MetadataFile {
    name: "settings",
    magic: *b"PHS",
    remedy: "the node's local settings are used instead",
};
/// The file with the cluster-wide settings that the node was last started with.
pub(super) const GIVEN_SETTINGS: MetadataFile =
    MetadataFile { name: "given", magic: *b"PHG", remedy: "the next start writes it again" };
/// The file with the new address of a node that has moved.
pub(super) const ADDRESS_FILE: MetadataFile = MetadataFile {
    name: "address",
    magic: *b"PHA",
    remedy: "the node advertises its original address until it is started with --address HOST:PORT",
};
/// The file with the addresses that a node does not dial since it has moved.
pub(super) const SHUNNED_ADDRESSES: MetadataFile = MetadataFile {
    name: "shunned",
    magic: *b"PHX",
    remedy: "the node may connect to the members' addresses from before its move",
};
/// The file that names the state machine.
pub(super) const MACHINE: MetadataFile = MetadataFile {
    name: "machine",
    magic: *b"PHM",
    remedy: "the next program that opens the directory records its own state machine",
};
/// The file that keeps a node from starting whose state has diverged.
pub(super) const DIVERGED: MetadataFile = MetadataFile {
    name: "diverged",
    magic: *b"PHD",
    remedy: "the node does not start while this file exists",
};
/// The names of all metadata files.
pub const METADATA_FILES: [&str; 11] = [
    OWN_DIRECTORY_ID.name,
    PEER_DIRECTORY_IDS.name,
    MEMBER_LOG_POSITIONS.name,
    SETTINGS.name,
    GIVEN_SETTINGS.name,
    ADDRESS_FILE.name,
    MACHINE.name,
    DIVERGED.name,
    ACCEPTED_DIRECTORY_IDS.name,
    EVIDENCE.name,
    SHUNNED_ADDRESSES.name,
];
/// The format version of all the metadata files.
pub(super) const VERSION: u8 = 1;
/// The length of a file's header: checksum, magic and version.
const PREFIX_BYTES: usize = 12;

/// Why the files that identify a data directory and its peers cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    /// An I/O operation failed.
    #[error("cannot use {file}: {error}")]
    Io {
        /// The path of the file.
        file: String,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The file is damaged, or belongs to another node.
    #[error("{file} is corrupt: {reason}; {remedy}")]
    Damaged {
        /// The path of the file.
        file: String,
        /// What is wrong with it.
        reason: String,
        /// What the operator should do, or what the node does by itself.
        remedy: &'static str,
    },
    /// Written by a newer build.
    #[error(
        "{file} has the unsupported version {version}; run the release that wrote it, or a newer one"
    )]
    UnknownVersion {
        /// The path of the file.
        file: String,
        /// The version found.
        version: u8,
    },
    /// The directory belongs to a node with a different address.
    #[error(
        "this directory has already begun to join at {own}; join with --address {own}, or with an empty directory"
    )]
    OtherAddress {
        /// The address recorded in the directory.
        own: String,
    },
}

/// A data directory, and the node to which it belongs.
#[derive(Debug)]
pub(super) struct NodeDirectory {
    pub(super) store: MetadataStore,
    pub(super) owner: Owner,
}

impl NodeDirectory {
    pub(super) fn for_directory(store: impl Into<MetadataStore>, identity: &Identity) -> Self {
        let owner = Owner::new(identity.cluster, identity.group, identity.node);
        Self { store: store.into(), owner }
    }

    /// The directory of a joining node that has no node id yet.
    pub(super) fn without_node_id(store: impl Into<MetadataStore>) -> Self {
        let owner = Owner::new(ClusterId::default(), GroupId(0), NodeId::ZERO);
        Self { store: store.into(), owner }
    }

    pub(super) fn path_of(&self, kind: MetadataFile) -> String {
        self.store.path_of(kind.name)
    }

    /// Reads a file's content; `None` if the file does not exist.
    fn read(&self, kind: MetadataFile) -> Result<Option<Vec<u8>>, ClaimError> {
        let mut bytes = match self.store.read(kind.name) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(ClaimError::Io { file: self.path_of(kind), error }),
        };
        let is_whole = bytes.len() >= PREFIX_BYTES
            && bytes[8..11] == kind.magic
            && bytes[..8] == self.owner.checksum(&bytes[8..]).to_le_bytes();
        if !is_whole {
            let reason = if bytes.starts_with(b"{") {
                "the file has no checksum, since a build from before the first release wrote it"
            } else {
                "checksum mismatch"
            };
            return Err(self.damaged_file_error(kind, reason.to_owned()));
        }
        match bytes[11] {
            VERSION => Ok(Some(bytes.split_off(PREFIX_BYTES))),
            version => Err(ClaimError::UnknownVersion { file: self.path_of(kind), version }),
        }
    }

    pub(super) fn write(&self, kind: MetadataFile, content: &[u8]) -> io::Result<()> {
        let covered = [&kind.magic, &[VERSION][..], content].concat();
        let checksum = self.owner.checksum(&covered).to_le_bytes();
        self.store.write(kind.name, [&checksum, &covered[..]].concat())
    }

    pub(super) fn remove(&self, names: &[&str]) -> Result<(), ClaimError> {
        let removed = self.store.remove(names);
        removed.map_err(|error| ClaimError::Io { file: self.store.path_of(""), error })
    }

    fn damaged_file_error(&self, kind: MetadataFile, reason: String) -> ClaimError {
        ClaimError::Damaged { file: self.path_of(kind), reason, remedy: kind.remedy }
    }

    pub(super) fn read_directory_id(&self, address: &str) -> Result<Option<Claim>, ClaimError> {
        let Some(content) = self.read(OWN_DIRECTORY_ID)? else { return Ok(None) };
        let (claim, own): (Claim, String) = decode("a claim", &content)
            .map_err(|error| self.damaged_file_error(OWN_DIRECTORY_ID, error.to_string()))?;
        if own == address { Ok(Some(claim)) } else { Err(ClaimError::OtherAddress { own }) }
    }

    pub(super) fn write_directory_id(&self, claim: Claim, address: &str) -> Result<(), ClaimError> {
        let written = self.write(OWN_DIRECTORY_ID, &encode(&(claim, address)));
        written.map_err(|error| ClaimError::Io { file: self.path_of(OWN_DIRECTORY_ID), error })
    }

    pub(super) fn write_address(&self, address: &str) -> Result<(), ClaimError> {
        let written = self.write(ADDRESS_FILE, &encode(&address));
        written.map_err(|error| ClaimError::Io { file: self.path_of(ADDRESS_FILE), error })
    }

    pub(super) fn read_or_make_claim(&self, address: &str) -> Result<Claim, ClaimError> {
        if let Some(claim) = self.read_directory_id(address)? {
            return Ok(claim);
        }
        let claim = self
            .store
            .generate_id()
            .map_err(|error| ClaimError::Io { file: self.path_of(OWN_DIRECTORY_ID), error })?;
        self.write_directory_id(claim, address)?;
        Ok(claim)
    }

    pub(super) fn read_peer_directory_ids(
        &self,
        file: MetadataFile,
    ) -> Result<BTreeMap<NodeId, Claim>, ClaimError> {
        let Some(content) = self.read(file)? else { return Ok(BTreeMap::new()) };
        decode("known claims", &content)
            .map_err(|error| self.damaged_file_error(file, error.to_string()))
    }

    pub(super) fn read_evidence(&self) -> Result<Evidence, ClaimError> {
        let Some(content) = self.read(EVIDENCE)? else { return Ok(Evidence::default()) };
        decode("evidence", &content)
            .map_err(|error| self.damaged_file_error(EVIDENCE, error.to_string()))
    }

    pub(super) fn read_shunned_addresses(&self) -> Result<BTreeSet<String>, ClaimError> {
        let Some(content) = self.read(SHUNNED_ADDRESSES)? else { return Ok(BTreeSet::new()) };
        decode("addresses", &content)
            .map_err(|error| self.damaged_file_error(SHUNNED_ADDRESSES, error.to_string()))
    }

    pub(super) fn read_member_log_positions(
        &self,
    ) -> Result<BTreeMap<NodeId, LogPosition>, ClaimError> {
        let Some(content) = self.read(MEMBER_LOG_POSITIONS)? else { return Ok(BTreeMap::new()) };
        decode("positions", &content)
            .map_err(|error| self.damaged_file_error(MEMBER_LOG_POSITIONS, error.to_string()))
    }

    pub(super) fn read_settings(&self) -> Result<Option<ReplicatedSettings>, ClaimError> {
        let Some(content) = self.read(SETTINGS)? else { return Ok(None) };
        let settings = decode("settings", &content);
        settings.map(Some).map_err(|error| self.damaged_file_error(SETTINGS, error.to_string()))
    }

    pub(super) fn read_given_settings(&self) -> Result<Option<SettingsChange>, ClaimError> {
        let Some(content) = self.read(GIVEN_SETTINGS)? else { return Ok(None) };
        let given = decode("settings", &content);
        given.map(Some).map_err(|error| self.damaged_file_error(GIVEN_SETTINGS, error.to_string()))
    }

    /// The error for a directory without an id, if its node has run and so has had one.
    pub(super) fn lost_directory_id_error(&self) -> Option<ClaimError> {
        let later_files = [SETTINGS, PEER_DIRECTORY_IDS, MEMBER_LOG_POSITIONS];
        later_files.iter().any(|it| self.store.read(it.name).is_ok()).then(|| {
            let reason = format!("it is missing; {}", OWN_DIRECTORY_ID.remedy);
            let error = io::Error::new(ErrorKind::NotFound, reason);
            ClaimError::Io { file: self.path_of(OWN_DIRECTORY_ID), error }
        })
    }

    pub(super) fn read_machine(&self) -> Result<Option<MachineName>, ClaimError> {
        let Some(content) = self.read(MACHINE)? else { return Ok(None) };
        let machine = decode("a state machine's name", &content);
        machine.map(Some).map_err(|error| self.damaged_file_error(MACHINE, error.to_string()))
    }

    pub(super) fn write_machine(&self, machine: &MachineName) -> Result<(), ClaimError> {
        let written = self.write(MACHINE, &encode(machine));
        written.map_err(|error| ClaimError::Io { file: self.path_of(MACHINE), error })
    }

    pub(super) fn read_diverged_at(&self) -> Result<Option<LogIndex>, ClaimError> {
        let Some(content) = self.read(DIVERGED)? else { return Ok(None) };
        let index = decode("an index", &content);
        index.map(Some).map_err(|error| self.damaged_file_error(DIVERGED, error.to_string()))
    }

    pub(super) fn read_address(&self) -> Result<Option<String>, ClaimError> {
        let Some(content) = self.read(ADDRESS_FILE)? else { return Ok(None) };
        let address = decode("an address", &content);
        address.map(Some).map_err(|error| self.damaged_file_error(ADDRESS_FILE, error.to_string()))
    }
}
