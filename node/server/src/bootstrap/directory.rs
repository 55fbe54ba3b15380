//! A node's locked data directory, and the ports and keys that come from it.
//!
//! Never creates a missing directory unasked: only an operator, or all other initial members, know whether it was lost.

use super::empty_directory::check_has_no_copy;
use super::error::SetupError;
use crate::clock::SystemClock;
use crate::config::{NAME_BYTES, NodeConfig};
use crate::disk::claims::{ClaimError, DirectoryIdRegistry, OtherMachine};
use crate::disk::{DirectoryError, FileDisk};
use crate::ports::{DiskPort, MachinePorts, Shutdown};
use crate::security::{Secret, SecretError, Security};
use engine::ids::{ClusterId, GroupId, NodeId};
use engine::limits::VOTERS_MAX;
use engine::state_machine::MachineName;
use engine::storage::{Identity, StorageError, Store};
use engine::wire::evidence::Evidence;
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64;

/// The id of a cluster's only Raft group.
pub const GROUP: GroupId = GroupId(0);

/// A node's data directory, locked against other processes.
#[derive(Debug)]
pub struct DataDirectory {
    disk: FileDisk,
    claims: DirectoryIdRegistry,
    identity: Identity,
}

impl DataDirectory {
    /// Creates the directory of a founder of a new cluster. `founders` lists all founders, each with the `host:port` at
    /// which peers and clients reach it. The list and the cluster's name must be the same on every node.
    ///
    /// Use this only for a node's very first start. A node that has lost its directory must not get a new one this way:
    /// it has forgotten its votes and acknowledgements.
    ///
    /// # Errors
    /// The founders are invalid, the directory already belongs to a node, or an I/O operation fails.
    pub fn init(
        path: &Path,
        cluster: &str,
        node: NodeId,
        founders: Vec<(NodeId, String)>,
    ) -> Result<Self, SetupError> {
        let identity = founder_identity(cluster, node, founders)?;
        let mut disk = FileDisk::create(path).map_err(SetupError::Directory)?;
        format(&mut disk, path, &identity)?;
        // With leftover directory id files, peers would mistake this directory for the previous node's.
        clear_directory_ids(path)?;
        Self::open_with_identity(path, disk, identity)
    }

    /// Opens a node's existing directory.
    ///
    /// # Errors
    /// The directory is missing, damaged, or used by another process.
    pub fn open(path: &Path) -> Result<Self, SetupError> {
        let mut disk = FileDisk::open(path).map_err(|error| match error {
            DirectoryError::Missing { path } => SetupError::Missing { path },
            error => SetupError::Directory(error),
        })?;
        let identity = read_identity(&mut disk, path)?;
        Self::open_with_identity(path, disk, identity)
    }

    #[doc(hidden)]
    pub fn open_with_identity(
        path: &Path,
        disk: FileDisk,
        identity: Identity,
    ) -> Result<Self, SetupError> {
        identity.check_founders()?;
        let mut claims = DirectoryIdRegistry::open(path, &identity)?;
        let identity = claims.locate(identity, None, []);
        Ok(Self { disk, claims, identity })
    }

    /// Moves the node to `address`, which it records when it starts. If other members have moved too, `others` gives
    /// their new addresses; one is enough if all have moved, or if that one has not.
    ///
    /// # Errors
    /// None at present.
    pub fn at(
        self,
        address: &str,
        others: impl IntoIterator<Item = (NodeId, String)>,
    ) -> Result<Self, SetupError> {
        Ok(self.with_addresses(Some(address.to_owned()), others.into_iter().collect()))
    }

    #[doc(hidden)]
    pub fn check_machine(&self, own: &MachineName) -> Result<(), OtherMachine> {
        self.claims.check_machine(own)
    }

    /// As [`at`](Self::at), for a node that may not have moved itself. `listed` may be the whole member list.
    #[doc(hidden)]
    #[must_use]
    pub fn with_addresses(self, own: Option<String>, listed: Vec<(NodeId, String)>) -> Self {
        let Self { disk, mut claims, identity } = self;
        let identity = claims.locate(identity, own, listed);
        Self { disk, claims, identity }
    }

    /// Where the node was at its first start.
    #[doc(hidden)]
    #[must_use]
    pub fn original_address(&self) -> &str {
        self.claims.original_address()
    }

    /// Records something that may prove a loss, for the node to tell the others.
    #[doc(hidden)]
    pub fn add_evidence(&self, evidence: Evidence) {
        self.claims.save_evidence(evidence);
    }

    /// The identity of the directory's node.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The node's default configuration, and ports for the real disk and clocks. The node runs until `shutdown`
    /// completes.
    ///
    /// # Errors
    /// The system has no entropy.
    pub fn into_ports(
        self,
        shutdown: Shutdown,
    ) -> Result<(NodeConfig, MachinePorts<FileDisk, SystemClock>), SetupError> {
        let Self { disk, claims, identity } = self;
        let ports = MachinePorts::new(disk, claims, SystemClock, entropy()?, shutdown);
        Ok((NodeConfig::new(identity), ports))
    }
}

/// The identity of the directory at `path`, which must have one.
pub fn read_identity(disk: &mut FileDisk, path: &Path) -> Result<Identity, SetupError> {
    let Some(identity) = identity_if_any(disk, path)? else {
        check_has_no_copy(path)?;
        return Err(storage_error(path, StorageError::NoIdentity));
    };
    Ok(identity)
}

/// As [`read_identity`], for a directory that may hold no node yet.
pub fn identity_if_any(disk: &mut FileDisk, path: &Path) -> Result<Option<Identity>, SetupError> {
    match Store::read_identity(disk.recovery()) {
        Err(StorageError::NoIdentity) => Ok(None),
        read => read.map(Some).map_err(|error| storage_error(path, error)),
    }
}

/// The identity of an initial member of the cluster with this name.
pub fn founder_identity(
    cluster: &str,
    node: NodeId,
    mut founders: Vec<(NodeId, String)>,
) -> Result<Identity, SetupError> {
    founders.sort_unstable();
    check_founders(node, &founders)?;
    let random = match founders.len() {
        // With a single founder no other node has to derive the cluster id, so it is random: two clusters with the
        // same name and founder get different ids.
        1 => entropy()?,
        _ => xxh3_64(cluster.as_bytes()),
    };
    let cluster = ClusterId::mint(random.to_le_bytes(), GROUP, &founders);
    Ok(Identity::founder(cluster, GROUP, node, founders))
}

/// A random id for a new cluster of these members.
pub fn generate_cluster_id(members: &[(NodeId, String)]) -> Result<ClusterId, SetupError> {
    cluster_id_with_prefix(&[], members)
}

/// A random id for a cluster that is restored from `old`, and keeps its name.
pub fn successor_cluster_id(
    old: ClusterId,
    members: &[(NodeId, String)],
) -> Result<ClusterId, SetupError> {
    cluster_id_with_prefix(&old.0[..NAME_BYTES], members)
}

fn cluster_id_with_prefix(
    prefix: &[u8],
    members: &[(NodeId, String)],
) -> Result<ClusterId, SetupError> {
    loop {
        let mut random = entropy()?.to_le_bytes();
        random[..prefix.len()].copy_from_slice(prefix);
        let id = ClusterId::mint(random, GROUP, members);
        // Retry until the id is a valid version 4 UUID (RFC 9562), as one in 64 is: some programs accept no other.
        let uuid = uuid::Uuid::from_bytes(id.0);
        if uuid.get_version() == Some(uuid::Version::Random)
            && uuid.get_variant() == uuid::Variant::RFC4122
        {
            return Ok(id);
        }
    }
}

/// This node's address, and then those of the other initial members. A node that has moved leaves them out: it may be
/// a copy, and they the original's.
#[must_use]
pub fn node_addresses(identity: &Identity) -> Vec<String> {
    let has_moved = !identity.members.contains(&(identity.node, identity.address.clone()));
    let members = identity.members.iter().map(|(_, address)| address);
    let others = members.filter(|address| **address != identity.address && !has_moved);
    [&identity.address].into_iter().chain(others).cloned().collect()
}

/// The keys of a secured node. Also writes the administrator's credentials file.
pub fn load_security(data: &Path, identity: &Identity) -> Result<Option<Security>, SecretError> {
    let secrets = Secret::all_of(data)?;
    let Some(active) = secrets.first() else { return Ok(None) };
    active.keep_pass(data, node_addresses(identity))?;
    Ok(Some(Security::of_all(&secrets, identity, Secret::is_gradual(data))?.kept_in(data)))
}

pub(super) fn format(
    disk: &mut FileDisk,
    path: &Path,
    identity: &Identity,
) -> Result<(), SetupError> {
    Store::format(disk.recovery(), identity).map_err(|error| storage_error(path, error))
}

pub(super) fn clear_directory_ids(path: &Path) -> Result<(), ClaimError> {
    DirectoryIdRegistry::clear(path)
        .map_err(|error| ClaimError::Io { file: path.display().to_string(), error })
}

pub(super) fn storage_error(path: &Path, error: StorageError) -> SetupError {
    SetupError::Storage { path: path.display().to_string(), error }
}

fn entropy() -> Result<u64, SetupError> {
    getrandom::u64().map_err(|error| SetupError::Entropy { reason: error.to_string() })
}

fn check_founders(node: NodeId, founders: &[(NodeId, String)]) -> Result<(), SetupError> {
    if founders.len() > VOTERS_MAX {
        return Err(SetupError::TooManyFounders { count: founders.len() });
    }
    for (at, (number, address)) in founders.iter().enumerate() {
        let mut before = founders[..at].iter();
        let is_twice = before.any(|other| other.0 == *number || other.1 == *address);
        if is_twice || *number == NodeId::ZERO || address.is_empty() {
            return Err(SetupError::FounderTwice { node: *number, address: address.clone() });
        }
    }
    if founders.iter().any(|(founder, _)| *founder == node) {
        return Ok(());
    }
    Err(SetupError::NotAFounder { node })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    fn founders(list: &[(u64, &str)]) -> Vec<(NodeId, String)> {
        list.iter().map(|(node, address)| (NodeId(*node), (*address).to_owned())).collect()
    }

    #[test]
    fn invalid_founders_are_refused_and_no_directory_is_created() {
        let home = tempfile::tempdir().unwrap();
        let data = home.path().join("data");
        let refusal = |node, list: &[(u64, &str)]| {
            DataDirectory::init(&data, "c", NodeId(node), founders(list)).unwrap_err()
        };
        assert!(matches!(refusal(3, &[(1, "a:1"), (2, "b:1")]), SetupError::NotAFounder { .. }));
        for list in [[(1, "a:1"), (1, "b:1")], [(1, "a:1"), (2, "a:1")], [(1, "a:1"), (0, "b:1")]] {
            assert!(matches!(refusal(1, &list), SetupError::FounderTwice { .. }), "{list:?}");
        }
        let many: Vec<String> = (1..=8).map(|node| format!("a:{node}")).collect();
        let many: Vec<_> = (1..).zip(many.iter().map(String::as_str)).collect();
        assert!(matches!(refusal(1, &many), SetupError::TooManyFounders { count: 8 }));
        assert!(!data.exists());
    }

    #[test]
    fn a_directory_is_made_once_and_opened_as_that_of_the_same_node() {
        let home = tempfile::tempdir().unwrap();
        let data = home.path().join("data");
        assert!(matches!(DataDirectory::open(&data).unwrap_err(), SetupError::Missing { .. }));
        let list = || founders(&[(1, "a:1"), (2, "b:1")]);
        let made = DataDirectory::init(&data, "theatre", NodeId(2), list()).unwrap().identity;
        assert_eq!(DataDirectory::open(&data).unwrap().identity(), &made);
        let again = DataDirectory::init(&data, "theatre", NodeId(2), list()).unwrap_err();
        assert!(matches!(again, SetupError::Storage { .. }), "{again}");

        let other = DataDirectory::init(&home.path().join("1"), "theatre", NodeId(1), list());
        assert_eq!(other.unwrap().identity.cluster, made.cluster, "all founders agree on its id");
    }

    #[test]
    fn a_node_remembers_a_move_once_it_has_started_there() {
        let home = tempfile::tempdir().unwrap();
        let list = founders(&[(1, "a:1"), (2, "b:1")]);
        let made = DataDirectory::init(home.path(), "theatre", NodeId(2), list).unwrap();
        let moved = made.at("c:1", founders(&[(1, "d:1")])).unwrap();
        assert_eq!(moved.identity().address, "c:1");
        drop(moved);
        let unmoved = DataDirectory::open(home.path()).unwrap();
        assert_eq!(unmoved.identity().address, "b:1");
        let moved = unmoved.at("c:1", []).unwrap();
        moved.claims.record_move(moved.identity());
        drop(moved);
        assert_eq!(DataDirectory::open(home.path()).unwrap().identity().address, "c:1");
    }

    #[test]
    fn two_clusters_of_one_founder_are_never_taken_for_one_another() {
        let home = tempfile::tempdir().unwrap();
        let cluster = |data| {
            let data = home.path().join(data);
            let list = founders(&[(1, "a:1")]);
            DataDirectory::init(&data, "c", NodeId(1), list).unwrap().identity.cluster
        };
        assert_ne!(cluster("lost"), cluster("new"));
    }
}
