//! Findings for the queries that got no answer. The remedy follows from the cause: a node that is down, one that runs
//! and cannot be talked to, a missing leader, a missing right, or an old build.

use super::Urgency::{Later, Now, Soon};
use super::{Examination, Finding, NodeReport, no_leader_finding};
use client::admin::AskError;
use client::tls::HandshakeFailure;
use client::{CallError, OperateError, QueueError, Rejected};
use engine::ids::NodeId;
use std::fmt::Display;

const RIGHTS_REMEDY: &str = "use credentials with the permission to observe (`--observe`)";

impl Examination {
    /// A finding for each query that got no answer, unless another finding explains that.
    pub fn of_failures(&self) -> Vec<Finding> {
        let of_nodes = self.nodes.iter().map(|it| self.of_silent_node(it));
        let losses = match &self.losses {
            Err(QueueError::Call(error)) if !self.is_embedded => Some(error.clone().into()),
            Ok(_) | Err(_) => None,
        };
        let queries = [
            ("lost messages", losses.as_ref()),
            ("the time", self.time.as_ref().err()),
            ("the feature levels of the nodes", self.agreement.as_ref().err()),
            ("the cluster's memory usage", self.usage.as_ref().err()),
        ];
        let of_queries = queries.map(|(what, error)| self.of_failed_query(what, error?));
        of_nodes.chain([self.of_silent_leader()]).chain(of_queries).flatten().collect()
    }

    /// The finding for a query to the leader about `what`; `None` if the query for the members failed alike, whose
    /// finding says it all.
    pub fn of_failed_query(&self, what: &str, error: &OperateError) -> Option<Finding> {
        let cause = Cause::of(error);
        if self.members.as_ref().is_err_and(|it| Cause::of_call(it) == cause) {
            return None;
        }
        let remedy = match cause {
            Cause::Denied => RIGHTS_REMEDY,
            Cause::NoAnswer => "retry, and if it fails again, check the leader's log",
            Cause::Unsupported => "upgrade the nodes",
        };
        Some(Later.new_finding(format!("cannot read {what}: {error}"), remedy))
    }

    fn of_silent_leader(&self) -> Option<Finding> {
        let error = self.members.as_ref().err()?;
        if error.denied().is_some() {
            let what = format!("the cluster cannot be examined: {error}");
            return Some(Now.new_finding(what, RIGHTS_REMEDY));
        }
        let mut finding = no_leader_finding().with_cause(error);
        if self.nodes.iter().any(|it| it.handshake_failure.is_some()) {
            finding.remedy =
                "fix the nodes listed here, so that a majority can communicate; after a torn write all voters may be \
                 needed, and the nodes' logs name them; if a majority has lost its data, start all members with \
                 --restore-volumes".to_owned();
            return Some(finding);
        }
        self.of_missing_leader().or(Some(finding))
    }

    fn of_silent_node(&self, report: &NodeReport) -> Option<Finding> {
        let (node, error) = (report.node, report.status.as_ref().err()?);
        // A node whose state has diverged must not be started, and has a finding of its own.
        if self.diverged().iter().any(|(diverged, _)| *diverged == node) {
            return None;
        }
        if let Some(finding) = report.handshake_finding(self.is_embedded) {
            return Some(finding.with_cause(error));
        }
        // A node that refuses the query has answered.
        if error.denied().is_some() {
            return None;
        }
        let mut finding =
            no_answer_finding(node, &report.address, self.members.is_ok()).with_cause(error);
        if self.is_embedded && self.members.is_err() {
            finding.remedy = "start its program".to_owned();
        } else if self.is_embedded {
            finding.remedy = format!(
                "start its program; if its disk is lost, `posthaste members remove {node}`, and let it join"
            );
        }
        Some(finding)
    }
}

impl NodeReport {
    /// The finding for a node at whose address something runs that the client cannot talk to.
    pub(crate) fn handshake_finding(&self, is_embedded: bool) -> Option<Finding> {
        let (node, address) = (self.node, &self.address);
        let (what, remedy) = match self.handshake_failure? {
            HandshakeFailure::NoTls => (
                format!("node {node} runs without the cluster's secret at {address}"),
                if is_embedded {
                    "restart its program with the secret of the others"
                } else {
                    "stop it, run `posthasted secure --data DIR --secret-file FILE` with the file `secret` of another \
                     node, and start it again"
                },
            ),
            HandshakeFailure::OtherSecret => (
                format!("node {node} runs with another secret at {address}"),
                "copy the secret of the other nodes into its file `secret`, and restart it; during a secret \
                 rotation, run `posthaste pass update`",
            ),
            HandshakeFailure::Denied => (
                format!("node {node} at {address} rejects this client's credentials"),
                "use valid credentials (`--pass FILE`); a lagging node may not know new ones yet",
            ),
            _ => (
                format!(
                    "the server at {address} is not node {node}, or runs an incompatible release"
                ),
                "check which process listens there, and its log if it is a node that waits with an empty directory; to change a node's address, see `posthaste members --help`",
            ),
        };
        Some(Soon.new_finding(what, remedy))
    }
}

/// Why a query failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cause {
    Denied,
    NoAnswer,
    /// The nodes, or the cluster's level, are too old for the query.
    Unsupported,
}

impl Cause {
    fn of(error: &OperateError) -> Self {
        match error {
            OperateError::Call(error) => Self::of_call(error),
            OperateError::Refused(AskError::Denied(_)) => Self::Denied,
            OperateError::Refused(AskError::Level { .. } | AskError::Unknown)
            | OperateError::TooOld { .. } => Self::Unsupported,
            _ => Self::NoAnswer,
        }
    }

    fn of_call(error: &CallError) -> Self {
        match error {
            CallError::Rejected(Rejected::Denied { .. }) => Self::Denied,
            CallError::Rejected(
                Rejected::Invalid(_) | Rejected::Malformed { .. } | Rejected::NoQueues(_),
            ) => Self::Unsupported,
            _ => Self::NoAnswer,
        }
    }
}

pub(crate) fn no_answer_finding(node: NodeId, address: &str, has_leader: bool) -> Finding {
    if address.is_empty() {
        let what = format!("the other nodes have moved with a member list that lacks node {node}");
        return Soon
            .new_finding(what, "start them with a list of all members, or remove that member");
    }
    let mut remedy =
        "start it: `posthasted start --data DIR`; if it runs, see its log and the network"
            .to_owned();
    if has_leader {
        remedy += &format!("; if its disk is lost, `posthaste members replace {node} HOST:PORT`");
    }
    Soon.new_finding(format!("node {node} does not answer at {address}"), remedy)
}

/// The finding for a query that failed for an unknown cause. [`Examination::of_failed_query`] tells causes apart.
pub fn query_failed_finding(what: &str, error: &dyn Display) -> Finding {
    let what = format!("cannot read {what}: {error}");
    Later.new_finding(what, format!("{RIGHTS_REMEDY}, or upgrade the nodes"))
}
