//! The first start of an initial member.
//!
//! An empty directory may be new or wiped, and looks the same either way. So all initial members have to agree: see
//! `roll_call`. They record each other's directory ids before the first vote, so a lost directory is recreated only if
//! all of them have lost theirs at once.

use super::directory::{DataDirectory, clear_directory_ids, format};
use super::error::SetupError;
use super::roll_call::{DirectoryMismatchRefusal, RollCall};
use crate::disk::FileDisk;
use crate::disk::claims::{ClaimError, read_or_make_claim};
use crate::error::NodeError;
use crate::security::Security;
use engine::ids::NodeId;
use engine::raft::Claim;
use engine::storage::Identity;
use engine::wire::client::DirectoryIds;
use std::path::{Path, PathBuf};

/// A locked directory that holds no node yet.
#[derive(Debug)]
pub struct Founding {
    data: PathBuf,
    disk: FileDisk,
    identity: Identity,
    claim: Claim,
}

/// Why an initial member has not got its directory.
#[derive(Debug, thiserror::Error)]
pub enum FoundingError {
    #[error("node {} has a record of another data directory for this node", .0.by)]
    DirectoryLost(DirectoryMismatchRefusal),
    #[error(transparent)]
    Setup(#[from] SetupError),
}

impl Founding {
    /// Creates and locks the directory. Its id outlasts restarts, since the others may know it already.
    pub fn new(data: &Path, identity: Identity) -> Result<Self, SetupError> {
        let disk = FileDisk::create(data).map_err(SetupError::Directory)?;
        let claim = match read_or_make_claim(data, &identity.address) {
            // An earlier, unfinished first start used a different address.
            Err(ClaimError::OtherAddress { .. }) => {
                clear_directory_ids(data)?;
                read_or_make_claim(data, &identity.address)?
            }
            // The id is bound to a node only after the identity is written.
            Err(ClaimError::Damaged { file, .. }) => return Err(SetupError::IdentityLost { file }),
            claim => claim?,
        };
        Ok(Self { data: data.to_owned(), disk, identity, claim })
    }

    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Listens, and returns a future that initialises the directory once all initial members have agreed.
    pub async fn listen(
        self,
        listen: Option<&str>,
        security: Option<Security>,
    ) -> Result<impl Future<Output = Result<DataDirectory, FoundingError>> + use<>, NodeError> {
        let listen = listen.unwrap_or(&self.identity.address);
        let roll_call = RollCall::begin(&self.identity, self.claim, listen, security).await?;
        Ok(async {
            match roll_call.wait_for_all().await {
                Ok(others) => Ok(self.initialise(others)?),
                Err(refusal) => {
                    // A node that later joins with this directory must not be mistaken for the old one.
                    clear_directory_ids(&self.data).map_err(SetupError::Claims)?;
                    Err(FoundingError::DirectoryLost(refusal))
                }
            }
        })
    }

    /// After a crash between the identity and the others' directory ids, the node learns those when they connect.
    fn initialise(self, others: Vec<(NodeId, Claim)>) -> Result<DataDirectory, SetupError> {
        let Self { data, mut disk, identity, .. } = self;
        let (cluster, own, path) = (identity.cluster, identity.node, data.display().to_string());
        format(&mut disk, &data, &identity)?;
        let directory = DataDirectory::open_with_identity(&data, disk, identity)?;
        for (node, caller) in others {
            if directory.claims.meet(node, Some(DirectoryIds { caller, callee: None })).is_err() {
                return Err(SetupError::StalePeer { path, node });
            }
        }
        tracing::info!(target: "node::cli::founding", "bootstrap complete: created node {own} of cluster {cluster} in {path}");
        Ok(directory)
    }
}
