//! The data directory of a node that is embedded in another program.
//!
//! Assembles what [`run_machine`](crate::run_machine) needs: the files, the directory ids (claims) and the clocks of a
//! real node. Never creates a missing directory unasked: only an operator knows whether it was lost. Next: `disk` for
//! the files, `claims` for how peers recognise them, `engine::raft::membership` for how a node is added.

use crate::claims::{ClaimError, DirectoryIdRegistry, address_of, read_or_make_claim, set_machine};
use crate::clock::SystemClock;
use crate::config::NodeConfig;
use crate::disk::{DirectoryError, FileDisk};
use crate::ports::{DiskPort, MachinePorts, Shutdown};
use bytes::Bytes;
use client::{CallError, Client};
use engine::backup::{Header, restore, restored_node};
use engine::ids::{ClusterId, GroupId, NodeId};
use engine::limits::VOTERS_MAX;
use engine::raft::{Change, ChangeRequest, Claim, Step};
use engine::state_machine::MachineName;
use engine::storage::{FoundersError, Identity, StorageError, Store};
use std::io;
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64;

/// The id of a cluster's only Raft group.
pub const GROUP: GroupId = GroupId(0);

/// Why a node's data directory cannot be made or used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SetupError {
    /// The directory does not exist.
    #[error(
        "there is no data directory {path}; if the node is new, make it with `DataDirectory::init`, and if it ever ran \
         before, find its directory"
    )]
    Missing {
        /// The path of the directory.
        path: String,
    },
    /// An I/O operation failed, or another process uses the directory.
    #[error(transparent)]
    Directory(DirectoryError),
    /// The directory holds no valid node or, when it is to be created, already holds one.
    #[error("cannot use {path}: {error}")]
    Storage {
        /// The path of the directory.
        path: String,
        /// What is wrong with it.
        error: StorageError,
    },
    /// The files with the directory ids (claims) cannot be used.
    #[error(transparent)]
    Claims(#[from] ClaimError),
    /// The stored cluster id was not generated for the stored list of founding members.
    #[error(transparent)]
    OtherFounders(#[from] FoundersError),
    /// The node is not in the list of founding members.
    #[error(
        "node {node} is not among the founders; name it there with its address, or give another number"
    )]
    NotAFounder {
        /// The node's number.
        node: NodeId,
    },
    /// Two founding members have the same node id or address, or one lacks a valid id or address.
    #[error(
        "founder {node} at `{address}` has not a number from 1 on and an address, both its own; correct the list"
    )]
    FounderTwice {
        /// The founder's number.
        node: NodeId,
        /// The founder's address.
        address: String,
    },
    /// There are more founding members than the maximum number of voters.
    #[error("{count} founders, but a cluster has at most {VOTERS_MAX}; let the others join later")]
    TooManyFounders {
        /// The number of founders given.
        count: usize,
    },
    /// The request to add the node failed, perhaps only temporarily.
    #[error("no place at {address}: {error}; {}", error.remedy())]
    NoPlace {
        /// The node's advertised address.
        address: String,
        /// Why the request failed.
        error: CallError,
    },
    /// The node was added to the cluster, but removed again before the join completed.
    #[error("the place at {address} was taken away again; join once more")]
    PlaceLost {
        /// The node's advertised address.
        address: String,
    },
    /// The system has no entropy.
    #[error("the system gives no entropy: {reason}; try again")]
    Entropy {
        /// The error of the operating system.
        reason: String,
    },
}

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
        mut founders: Vec<(NodeId, String)>,
    ) -> Result<Self, SetupError> {
        founders.sort_unstable();
        check_founders(node, &founders)?;
        let random = match founders.len() {
            // With a single founder no other node has to derive the cluster id, so it is random: two clusters with the
            // same name and founder get different ids.
            1 => entropy()?,
            _ => xxh3_64(cluster.as_bytes()),
        };
        let cluster = ClusterId::mint(random.to_le_bytes(), GROUP, &founders);
        let identity = Identity::founder(cluster, GROUP, node, founders);
        let mut disk = FileDisk::create(path).map_err(SetupError::Directory)?;
        Store::format(disk.recovery(), &identity).map_err(|error| storage_error(path, error))?;
        // With leftover directory id files, peers would mistake this directory for the previous node's.
        DirectoryIdRegistry::clear(path).map_err(|error| {
            let file = path.display().to_string();
            SetupError::Claims(ClaimError::Io { file, error })
        })?;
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
        identity.check_founders()?;
        Self::open_with_identity(path, disk, identity)
    }

    /// Adds a node at `address` (`host:port`) to the cluster of `client`, and creates its directory. A machine that has
    /// lost its directory also returns this way, once its old node is removed. The new node gets the log first, and
    /// votes as soon as it has caught up.
    ///
    /// Safe to retry after any interruption: the call resumes the same join, or opens the finished directory.
    ///
    /// # Errors
    /// The cluster does not add the node, the directory is another node's, or an I/O operation fails.
    pub async fn join(path: &Path, address: &str, client: &Client) -> Result<Self, SetupError> {
        let mut disk = FileDisk::create(path).map_err(SetupError::Directory)?;
        if let Some(identity) = identity_if_any(&mut disk, path)? {
            return match address_of(path, &identity) {
                own if own == address => Self::open_with_identity(path, disk, identity),
                own => Err(ClaimError::OtherAddress { own }.into()),
            };
        }
        // Persist the directory id (claim) before sending it: it identifies the new member.
        let claim = read_or_make_claim(path, address)?;
        let request = JoinRequest { address: address.to_owned(), claim, is_learner: false };
        let identity = match request.ask(client).await {
            Ok(Some(identity)) => identity,
            Ok(None) => return Err(SetupError::PlaceLost { address: request.address }),
            Err(error) => return Err(SetupError::NoPlace { address: request.address, error }),
        };
        Store::format(disk.recovery(), &identity).map_err(|error| storage_error(path, error))?;
        Self::open_with_identity(path, disk, identity)
    }

    /// Creates the directory of a new cluster of one node at `address` from a backup that has been
    /// [checked](engine::backup::check). `read(n)` returns its next `n` bytes.
    #[doc(hidden)]
    pub fn restore(
        path: &Path,
        address: &str,
        (header, machine): (&Header, &MachineName),
        read: impl FnMut(usize) -> io::Result<Bytes>,
    ) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let (node, group) = (restored_node(header), header.group);
        let founders = vec![(node, address.to_owned())];
        let identity = Identity::founder(
            ClusterId::mint(entropy()?.to_le_bytes(), group, &founders),
            group,
            node,
            founders,
        );
        let mut disk = FileDisk::create(path)?;
        DirectoryIdRegistry::clear(path)?;
        set_machine(path, &identity, machine)?;
        restore(disk.recovery(), &identity, read, drop)?;
        Ok(Self::open_with_identity(path, disk, identity)?)
    }

    fn open_with_identity(
        path: &Path,
        disk: FileDisk,
        identity: Identity,
    ) -> Result<Self, SetupError> {
        let mut claims = DirectoryIdRegistry::open(path, &identity)?;
        let identity = claims.locate(identity, None, [])?;
        Ok(Self { disk, claims, identity })
    }

    /// Records that the node has moved to `address`. If other members have moved too, `others` gives their new
    /// addresses; one is enough.
    ///
    /// # Errors
    /// The address cannot be persisted.
    pub fn at(
        self,
        address: &str,
        others: impl IntoIterator<Item = (NodeId, String)>,
    ) -> Result<Self, SetupError> {
        let Self { disk, mut claims, identity } = self;
        let identity = claims.locate(identity, Some(address.to_owned()), others)?;
        Ok(Self { disk, claims, identity })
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

/// A request to become a member. Safe to repeat: the directory id in `claim` identifies the new member.
pub struct JoinRequest {
    /// The new member's advertised address.
    pub address: String,
    /// The random id of the new member's data directory.
    pub claim: Claim,
    /// Whether the new member stays a non-voting learner.
    pub is_learner: bool,
}

impl JoinRequest {
    /// Sends the request, and returns the new member's identity; `None` if the member was removed again at once.
    pub async fn ask(&self, client: &Client) -> Result<Option<Identity>, CallError> {
        let (address, claim) = (self.address.clone(), Some(self.claim));
        let step = Step::Add { address: address.clone(), claim, is_joining: !self.is_learner };
        let change = ChangeRequest::Change(Change { steps: vec![step], ..Change::default() });
        let changed = client.change_membership(change).await?;
        let cluster = client.nodes().cluster.expect("a connected client knows its cluster");
        let node = changed.claimed_by(self.claim).map(|member| member.node);
        Ok(node.map(|node| Identity { cluster, group: GROUP, node, address, members: Vec::new() }))
    }
}

/// The identity of the directory at `path`, which must have one.
pub fn read_identity(disk: &mut FileDisk, path: &Path) -> Result<Identity, SetupError> {
    Store::read_identity(disk.recovery()).map_err(|error| storage_error(path, error))
}

/// As [`read_identity`], for a directory that may hold no node yet.
pub fn identity_if_any(disk: &mut FileDisk, path: &Path) -> Result<Option<Identity>, SetupError> {
    match read_identity(disk, path) {
        Err(SetupError::Storage { error: StorageError::NoIdentity, .. }) => Ok(None),
        read => read.map(Some),
    }
}

fn storage_error(path: &Path, error: StorageError) -> SetupError {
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
    fn a_node_that_has_moved_remembers_it() {
        let home = tempfile::tempdir().unwrap();
        let list = founders(&[(1, "a:1"), (2, "b:1")]);
        let made = DataDirectory::init(home.path(), "theatre", NodeId(2), list).unwrap();
        let moved = made.at("c:1", founders(&[(1, "d:1")])).unwrap();
        assert_eq!(moved.identity().address, "c:1");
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
