//! Admin requests about settings, time and the state of nodes.
//!
//! Next: `engine::agreement` for what the members agree on.

use crate::admin::Admin;
use crate::api::Client;
use crate::error::{CallError, Unknown, unexpected};
use crate::handover::{AdminOutcome, IdempotentRequest};
use crate::members::Changed;
use crate::message::Delivery;
use engine::access::Dependents;
use engine::agreement::{AgreementStatus, SettingsChange};
use engine::api::{AdminChange, Ask, AskError};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, NodeId};
use engine::limits::usage::Usage;
use engine::raft::{ElectionStatus, TimeoutStatus};
use engine::state_machine::divergence::StateChecks;
use engine::state_machine::unstable::MachineHealth;
use engine::time::Micros;
use engine::timekeeping::{TimeRequest, TimeStatus, TimelineStatus};
use engine::wire::evidence::{Condition, DataLoss};
use engine::wire::operator::{AdminRequest, AdminResponse, Holder, Receivers};
use queues::Receipt;
use std::fmt::Debug;
use std::time::Duration;
use thiserror::Error;
use tokio::time::{Instant, sleep};

/// Longest pause between two requests for the cluster time.
const TIME_POLL_INTERVAL_MAX: Micros = Micros::from_millis(100);

/// Why an operator request failed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum OperateError {
    /// The call was rejected, or its outcome is unknown.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The cluster refused the request, permanently or for now. Nothing has changed.
    #[error("{0}")]
    Refused(AskError),
    /// The node runs a release that does not support the request.
    #[error(
        "node {node} runs release {release}, which does not support this request; upgrade the nodes"
    )]
    TooOld {
        /// The node that was asked.
        node: NodeId,
        /// The version that the node runs.
        release: String,
    },
}

impl Admin<'_> {
    /// The feature level and settings that the members have agreed on, and the members that prevent an upgrade to the
    /// next level.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn agreement(self) -> Result<AgreementStatus, OperateError> {
        match self.client.admin_query(AdminRequest::Agreement, None).await? {
            AdminResponse::Agreement(status) => Ok(*status),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// The usage and limit of each resource pool, as the leader sees it. Needs the right to observe.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn usage(self) -> Result<Usage, OperateError> {
        match self.client.admin_query(AdminRequest::Usage, None).await? {
            AdminResponse::Usage(usage) => Ok(*usage),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// Sets the size limit of the replicated state, from 64 KiB to 128 GiB. `None` restores the default, which is
    /// derived from the members' memory.
    ///
    /// # Errors
    /// As [`change_settings`](Self::change_settings).
    pub async fn set_state_bytes_max(self, bytes: Option<u64>) -> Result<Changed, OperateError> {
        self.client.change_as_of_now(AdminChange::StateBytesMax(bytes)).await
    }

    /// The cluster time, its error bound, the interval in which each member estimates the true time to lie, and the
    /// accuracy of message timestamps.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn time(self) -> Result<TimeStatus, OperateError> {
        match self.client.admin_query(AdminRequest::Time, None).await? {
            AdminResponse::Time(status) => Ok(*status),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// Sets the log's clock, or resumes the expiry of messages by age, which is suspended after that clock jumps.
    /// It takes effect once, and is refused if it arrives after a further jump or correction.
    ///
    /// # Errors
    /// See [`CallError`]; also [`OperateError::Refused`] for setting the clock while the nodes do not agree on the time.
    pub async fn change_time(self, request: TimeRequest) -> Result<Changed, OperateError> {
        let ask = |request| self.client.request_admin_change(AdminRequest::Ask(Ask::Time(request)));
        let (id, seen) = (
            u128::from_le_bytes(self.client.mint_id().0),
            self.client.timeline_status(None).await?,
        );
        match ask(request.once(id as u64, &seen.timeline)).await {
            Err(OperateError::TooOld { .. }) => ask(request).await,
            outcome => outcome,
        }
    }

    /// For each delivery, in order: when its message was stored, in cluster time. `None` for a message that is no
    /// longer leased, or was removed on delivery. Accepts at most as many deliveries as one receive returns.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn stamps(self, deliveries: &[Delivery]) -> Result<Vec<Option<Hlc>>, OperateError> {
        let positions = deliveries.iter().map(|delivery| delivery.handle.0.position).collect();
        match self.client.admin_query(AdminRequest::Stamps(positions), None).await? {
            AdminResponse::Stamps(stamps) if stamps.len() == deliveries.len() => Ok(stamps),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// The consumer that holds each of these leases (at most 4,096), in order. `None` where the leader does not know:
    /// an earlier leader answered the receive, or too many receives have followed it. Needs the right to observe.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn holders(self, tokens: &[LeaseToken]) -> Result<Vec<Option<Holder>>, OperateError> {
        match self.client.admin_query(AdminRequest::Holders(tokens.to_vec()), None).await? {
            AdminResponse::Holders(holders) if holders.len() == tokens.len() => Ok(holders),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// The connections that wait for a queue's messages or hold leases on them. Needs the right to observe.
    ///
    /// # Errors
    /// See [`CallError`].
    #[doc(hidden)]
    pub async fn receivers(self, queue: &str) -> Result<Receivers, OperateError> {
        match self.client.admin_query(AdminRequest::Receivers(queue.to_owned()), None).await? {
            AdminResponse::Receivers(receivers) => Ok(receivers),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// The URL at which a node serves SQS, plain HTTP and the console, if it does.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn http_url(self, node: NodeId) -> Result<Option<String>, OperateError> {
        match self.client.admin_query(AdminRequest::Http, Some(node)).await? {
            AdminResponse::Http(url) => Ok(url),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// What a node knows from comparing its state with the other members'. Needs the right to observe.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn state_checks(self, node: NodeId) -> Result<StateChecks, OperateError> {
        match self.client.admin_query(AdminRequest::StateChecks, Some(node)).await? {
            AdminResponse::StateChecks(checks) => Ok(checks),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    #[doc(hidden)]
    pub async fn machine_health(self, node: NodeId) -> Result<MachineHealth, OperateError> {
        match self.client.admin_query(AdminRequest::MachineHealth, Some(node)).await? {
            AdminResponse::MachineHealth(health) => Ok(health),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    #[doc(hidden)]
    pub async fn election_status(self, node: NodeId) -> Result<ElectionStatus, OperateError> {
        match self.client.admin_query(AdminRequest::Election, Some(node)).await? {
            AdminResponse::Election(status) => Ok(status),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    #[doc(hidden)]
    pub async fn condition(self, node: NodeId) -> Result<Condition, OperateError> {
        self.query_condition(AdminRequest::Condition, node).await
    }

    /// Ends the reports of these losses. `node` tells the other members.
    #[doc(hidden)]
    pub async fn dismiss(self, node: NodeId, losses: &[DataLoss]) -> Result<(), OperateError> {
        let facts = losses.iter().map(|it| it.fact.clone()).collect();
        self.query_condition(AdminRequest::Dismiss(facts), node).await.map(drop)
    }

    async fn query_condition(
        self,
        request: AdminRequest,
        node: NodeId,
    ) -> Result<Condition, OperateError> {
        match self.client.admin_query(request, Some(node)).await? {
            AdminResponse::Condition(condition) => Ok(condition),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// Changes the replicated settings. The change takes effect on all nodes at the same log index.
    ///
    /// # Errors
    /// See [`CallError`]; also [`OperateError::Refused`] if a value is outside its range, or if another call has changed the same setting meanwhile.
    pub async fn change_settings(self, change: SettingsChange) -> Result<Changed, OperateError> {
        self.client.change_as_of_now(AdminChange::Settings(change)).await
    }

    /// Sets a member's address. A node started with a new address announces it itself; use this if it cannot, or to set
    /// the address in advance.
    ///
    /// # Errors
    /// See [`CallError`]; also [`OperateError::Refused`] if there is no such member, or another one has this address.
    pub async fn move_member(
        self,
        node: NodeId,
        address: impl Into<String>,
    ) -> Result<Changed, OperateError> {
        let address = address.into();
        self.client.request_admin_change(AdminRequest::Ask(Ask::Move { node, address })).await
    }
}

impl Client {
    /// The cluster's time in milliseconds since 1970, if the leader knows it. Needs no permission.
    #[doc(hidden)]
    pub async fn now_millis(&self) -> Result<Option<u64>, OperateError> {
        match self.admin_query(AdminRequest::Now, None).await? {
            AdminResponse::Now(now) => Ok(now.map(|it| it.claim.middle().as_millis())),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// The jumps of the log's clock and the status of the time servers, as known to `node`, or to the leader if `None`.
    /// [`Timeline::utc`](engine::timekeeping::Timeline::utc) converts log timestamps to UTC.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn timeline_status(
        &self,
        node: Option<NodeId>,
    ) -> Result<TimelineStatus, OperateError> {
        match self.admin_query(AdminRequest::Timeline, node).await? {
            AdminResponse::Timeline(status) => Ok(*status),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// A node's election timeout, and its round trips to the other voters. Needs the right to observe.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn timeout_status(&self, node: NodeId) -> Result<TimeoutStatus, OperateError> {
        match self.admin_query(AdminRequest::Timeout, Some(node)).await? {
            AdminResponse::Timeout(status) => Ok(status),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// Waits until a message's timestamp is certainly in the past (commit wait), which takes about twice the error
    /// bound of cluster time. After that, every observer with a correct clock sees the timestamp as past.
    ///
    /// # Errors
    /// See [`CallError`]. [`Unknown::Deadline`] if the cluster does not know the time: the message is stored all the
    /// same.
    pub async fn wait_until_past(&self, receipt: &Receipt) -> Result<(), OperateError> {
        let (start, timeout) = (Instant::now(), self.timeout());
        let stamp = self.timeline_status(None).await?.timeline.utc(receipt.stamp);
        let passed = Micros::from_millis(stamp.millis() + 1);
        while start.elapsed() < timeout {
            let now = match self.admin_query(AdminRequest::Now, None).await? {
                AdminResponse::Now(now) => now,
                other => return Err(OperateError::unexpected(&other)),
            };
            let left = now.map(|time| passed.since(time.claim.earliest));
            if left == Some(Micros::ZERO) {
                return Ok(());
            }
            let left = left.unwrap_or(TIME_POLL_INTERVAL_MAX).min(TIME_POLL_INTERVAL_MAX);
            sleep(Duration::from_micros(left.0)).await;
        }
        let trouble = "the cluster time is not known precisely enough".to_owned();
        Err(CallError::from(Unknown::Deadline { timeout, trouble }).into())
    }

    /// Sends a read-only request to `node`, or to the leader if `None`.
    pub(crate) async fn admin_query(
        &self,
        question: AdminRequest,
        node: Option<NodeId>,
    ) -> Result<AdminResponse, OperateError> {
        match self.send_admin_request(question, node).await? {
            AdminOutcome::Told(told) => Ok(told),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    /// Makes a change that cannot undo a later one, however late or often its request arrives.
    pub(crate) async fn change_as_of_now(
        &self,
        change: AdminChange,
    ) -> Result<Changed, OperateError> {
        let as_of = |seen| AdminRequest::Ask(Ask::AsOf { seen, change: change.clone() });
        let changed = match self.request_admin_change(as_of(None)).await {
            Err(OperateError::Refused(AskError::Outdated { applied })) => {
                self.request_admin_change(as_of(Some(applied))).await
            }
            other => other,
        };
        match changed {
            // The leader of a rolling upgrade. It keeps all dependents.
            Err(OperateError::TooOld { .. })
                if !matches!(change, AdminChange::Access(_, Some(Dependents::End))) =>
            {
                self.request_admin_change(AdminRequest::Ask(change.without_conditions())).await
            }
            changed => changed,
        }
    }

    /// Asks the leader for a change and returns the result.
    pub(crate) async fn request_admin_change(
        &self,
        question: AdminRequest,
    ) -> Result<Changed, OperateError> {
        match self.send_admin_request(question, None).await? {
            AdminOutcome::Done(changed) => Ok(changed),
            other => Err(OperateError::unexpected(&other)),
        }
    }

    async fn send_admin_request(
        &self,
        question: AdminRequest,
        node: Option<NodeId>,
    ) -> Result<AdminOutcome, OperateError> {
        match self
            .send_sessionless_request(|caller| IdempotentRequest::Operate {
                question: question.into(),
                node,
                unanswered: 0,
                caller,
            })
            .await?
        {
            AdminOutcome::Refused(error) => Err(OperateError::Refused(error)),
            AdminOutcome::TooOld(node) => {
                let release = self.admin().status(node).await?.version;
                Err(OperateError::TooOld { node, release })
            }
            done => Ok(done),
        }
    }
}

impl OperateError {
    pub(crate) fn unexpected(answer: &impl Debug) -> Self {
        unexpected(answer).into()
    }
}
