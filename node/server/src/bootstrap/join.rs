//! Adds a node to a running cluster. Next: `engine::raft::membership` for the leader's side.

use super::directory::{DataDirectory, GROUP, format, identity_if_any};
use super::error::SetupError;
use crate::disk::FileDisk;
use crate::disk::claims::{ClaimError, address_of, read_or_make_claim};
use client::{CallError, Client};
use engine::raft::{Change, ChangeRequest, Claim, Step};
use engine::storage::Identity;
use std::path::Path;

impl DataDirectory {
    /// Adds a node at `address` (`host:port`) to the cluster of `client`, and creates its directory. A machine that has
    /// lost its directory also returns this way, once its old node is removed. The new node gets the log first, and
    /// votes as soon as it has caught up.
    ///
    /// Safe to retry after any interruption: the call resumes the same join, or opens the finished directory.
    ///
    /// # Errors
    /// The cluster does not add the node, the directory is another node's, or an I/O operation fails.
    pub async fn join(path: &Path, address: &str, client: &Client) -> Result<Self, SetupError> {
        Self::join_with(path, address, false, |request| request.ask_once(client)).await
    }

    /// As [`join`](Self::join); `ask` sends the request.
    #[doc(hidden)]
    pub async fn join_with<E: From<SetupError>, F: Future<Output = Result<Identity, E>>>(
        path: &Path,
        address: &str,
        is_learner: bool,
        ask: impl FnOnce(JoinRequest) -> F,
    ) -> Result<Self, E> {
        let mut disk = FileDisk::create(path).map_err(SetupError::Directory)?;
        if let Some(identity) = identity_if_any(&mut disk, path)? {
            return match address_of(path, &identity) {
                own if own == address => Ok(Self::open_with_identity(path, disk, identity)?),
                own => Err(SetupError::Claims(ClaimError::OtherAddress { own }).into()),
            };
        }
        // Persist the directory id before sending it: it identifies the new member.
        let claim = read_or_make_claim(path, address).map_err(SetupError::Claims)?;
        let identity = ask(JoinRequest { address: address.to_owned(), claim, is_learner }).await?;
        format(&mut disk, path, &identity)?;
        Ok(Self::open_with_identity(path, disk, identity)?)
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
    /// As [`ask`](Self::ask), for a caller that does not retry.
    pub async fn ask_once(self, client: &Client) -> Result<Identity, SetupError> {
        match self.ask(client).await {
            Ok(identity) => identity.ok_or(SetupError::PlaceLost { address: self.address }),
            Err(error) => Err(SetupError::NoPlace { address: self.address, error }),
        }
    }

    /// Sends the request, and returns the new member's identity; `None` if the member was removed again at once.
    pub async fn ask(&self, client: &Client) -> Result<Option<Identity>, CallError> {
        let (address, claim) = (self.address.clone(), Some(self.claim));
        let step = Step::Add { address: address.clone(), claim, is_joining: !self.is_learner };
        let change = ChangeRequest::Change(Change { steps: vec![step], ..Change::default() });
        let changed = client.admin().change_membership(change).await?;
        let cluster = client.admin().nodes().cluster.expect("a connected client knows its cluster");
        let node = changed.claimed_by(self.claim).map(|member| member.node);
        Ok(node.map(|node| Identity { cluster, group: GROUP, node, address, members: Vec::new() }))
    }
}
