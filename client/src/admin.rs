//! Administration: members, users, settings, time and backups. [`Client::admin`] is the entry point.
//!
//! ```no_run
//! # async fn example(client: client::Client) -> Result<(), client::CallError> {
//! for member in client.admin().members().await?.list {
//!     println!("node {} is at {}", member.node, member.address);
//! }
//! # Ok(())
//! # }
//! ```

pub use crate::backup::{BackupError, BackupProgress};
pub use crate::members::{Changed, MemberRole, MemberStatus, Members};
pub use crate::options::{Cluster, Node};
pub use engine::access::{AccessError, Dependents, TokenHash, User};
pub use engine::agreement::{
    Agreement, AgreementStatus, MemberLevel, OutOfRange, ReplicatedSettings, SettingsChange,
};
pub use engine::api::{
    AskError, DamageStats, DiskSpace, LimitedResource, Rejection, Shortage, TransferError,
};
pub use engine::ids::{GroupId, LogPosition, Term, UserId};
pub use engine::limits::usage::{QueueUsage, Usage};
pub use engine::raft::{
    Change, ChangeError, ChangeRequest, Claim, FlowStatus, FollowerStatus, Leave, Member,
    Membership, SnapshotMeta, Step, TimeoutStatus,
};
pub use engine::storage::backup::Header;
pub use engine::timekeeping::{
    Claim as TimeClaim, ClusterTime, MemberTime, Report as TimeReport, ServerFault, StampBound,
    StampBounds, TimeRequest, TimeStatus, Timeline, TimelineStatus,
};
pub use engine::wire::access::SecurityStatus;
pub use engine::wire::client::{Health, NodeStatus};
pub use engine::wire::operator::Holder;
pub use queues::{Loss, LossCause};

use crate::api::Client;
use crate::error::{CallError, Rejected};
use crate::handover::IdempotentRequest;
use crate::tls::HandshakeFailure;
use engine::ids::NodeId;

/// The administrative calls of a [`Client`], with its timeout and credentials.
#[derive(Clone, Copy, Debug)]
pub struct Admin<'a> {
    pub(crate) client: &'a Client,
}

impl Client {
    /// The calls on members, users, settings, time and backups.
    #[must_use]
    pub fn admin(&self) -> Admin<'_> {
        Admin { client: self }
    }
}

impl Admin<'_> {
    /// The cluster's members as the leader sees them, and any membership change in progress.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn members(self) -> Result<Members, CallError> {
        let status = self
            .client
            .send_sessionless_request(|caller| IdempotentRequest::Status { node: None, caller })
            .await?;
        Ok(Members::from_status(&status))
    }

    /// Changes the membership, and waits until the change is committed. Changes are idempotent, so the request is
    /// retried until the deadline, also across leader changes.
    ///
    /// # Errors
    /// See [`CallError`]. A change that cannot be made, or not now, is rejected with
    /// [`Rejected::Change`].
    pub async fn change_membership(self, change: ChangeRequest) -> Result<Changed, CallError> {
        self.client
            .send_sessionless_request(|caller| IdempotentRequest::Change {
                change,
                unanswered: 0,
                caller,
            })
            .await
    }

    /// Transfers leadership to the voter `to`, or to the best voter, and returns the new leader.
    ///
    /// # Errors
    /// See [`CallError`]. Leadership that cannot be handed over is rejected with [`Rejected::Transfer`].
    pub async fn transfer(self, to: Option<NodeId>) -> Result<NodeId, CallError> {
        self.client
            .send_sessionless_request(|caller| IdempotentRequest::Transfer {
                to,
                asked: None,
                unanswered: 0,
                caller,
            })
            .await
    }

    /// The client's current view of the cluster: its members and leader.
    #[must_use]
    pub fn nodes(self) -> Cluster {
        self.client.shared.ports.published.borrow().cluster.clone()
    }

    /// Why this client has no connection to `node`, if something does answer at its address.
    #[doc(hidden)]
    #[must_use]
    pub fn handshake_failure(self, node: NodeId) -> Option<HandshakeFailure> {
        let failures = &self.client.shared.ports.published.borrow().handshake_failures;
        failures.iter().find(|(failed, _)| *failed == node).map(|(_, failure)| *failure)
    }

    /// Waits until the client's view of the cluster differs from `known`, and returns the new view.
    ///
    /// # Errors
    /// The client is closed.
    pub async fn nodes_changed(self, known: &Cluster) -> Result<Cluster, CallError> {
        let mut published = self.client.shared.ports.published.clone();
        let changed = published.wait_for(|published| published.cluster != *known).await;
        changed.map(|published| published.cluster.clone()).map_err(|_| Rejected::Closed.into())
    }

    /// Asks one node for its status. The node answers from local state, leader or not.
    ///
    /// # Errors
    /// No such node is known, or it did not answer in time.
    pub async fn status(self, node: NodeId) -> Result<NodeStatus, CallError> {
        let cluster = self.nodes();
        if !cluster.nodes.iter().any(|known| known.node == node) {
            let known: Vec<String> = cluster.nodes.iter().map(|n| n.node.to_string()).collect();
            return Err(Rejected::NoSuchNode { node: node.0, known: known.join(", ") }.into());
        }
        self.client
            .send_sessionless_request(|caller| IdempotentRequest::Status {
                node: Some(node),
                caller,
            })
            .await
    }
}
