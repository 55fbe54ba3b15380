//! The probes that load balancers use for routing, and Kubernetes for restarts and rolling updates.
//!
//! Next: docs/guide/operating.md, which describes them for operators.

use crate::exchange::{Response, respond};
use crate::lifecycle::{LeaderReachability, Lifecycle, Phase};
use crate::view::NodeView;
use engine::engine::Status;
use engine::ids::LogIndex;
use hyper::StatusCode;
use std::time::Duration;
use tokio::time::timeout;

/// A healthy node lags only by the entries in flight. With a larger lag it is still catching up, and a quorum should
/// not depend on it.
const LAG_ENTRIES_MAX: u64 = 1_000;
/// How long the readiness probe waits for the node's event loop to respond.
const NODE_LOOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The liveness probe. If it fails, a restart may help.
pub(crate) async fn liveness(node: &NodeView) -> Response {
    if !node.is_running() {
        return text_response(StatusCode::OK, "alive: the node is starting");
    }
    node.inspect(|_, _| ())
        .await
        .map_or_else(stopping_response, |()| text_response(StatusCode::OK, "alive"))
}

/// The readiness probe: whether clients should be routed to this node.
pub(crate) async fn readiness(node: &NodeView, gateway: &Lifecycle) -> Response {
    let not_ready =
        |why: &str| text_response(StatusCode::SERVICE_UNAVAILABLE, &format!("not ready: {why}"));
    if !node.is_running() {
        return not_ready("the node is starting; see its log");
    }
    let leader_commit = node.leader_commit();
    let judged = node.inspect(move |_, replica| check_readiness(&replica.status(), leader_commit));
    match timeout(NODE_LOOP_TIMEOUT, judged).await {
        _ if gateway.phase() > Phase::Serving => not_ready("the node is stopping"),
        Err(_) => not_ready(&format!("the node's loop has not turned for {NODE_LOOP_TIMEOUT:?}")),
        Ok(None) => stopping_response(),
        Ok(Some(Err(why))) => not_ready(&why),
        Ok(Some(Ok(_)))
            if node.is_leader_link_down()
                || gateway.leader_reachability() != LeaderReachability::Reached =>
        {
            not_ready(
                "the node gets no answer from the leader; can it connect to the other members?",
            )
        }
        Ok(Some(Ok(remark))) => text_response(StatusCode::OK, &format!("ready{remark}")),
    }
}

/// Returns a remark to append to "ready", or as an error the reason why the node is not ready. `leader_commit` is the
/// highest commit index that the node has heard of.
fn check_readiness(status: &Status, leader_commit: LogIndex) -> Result<&'static str, String> {
    let commit = status.commit_index.max(leader_commit);
    let lag = commit.0.saturating_sub(status.applied_index.0);
    Err(if status.is_removed {
        "the node was removed from the cluster; stop it".to_owned()
    } else if status.leader.is_none() {
        "the node knows no leader; is a majority of the members up and within its reach?".to_owned()
    } else if status.missing > 0 {
        format!("the node lacks {} entries and gets them from the others", status.missing)
    } else if lag > LAG_ENTRIES_MAX {
        format!("the node catches up: entry {} of {commit}", status.applied_index)
    } else if !status.is_fit {
        "the node's disk, its clock or its state machine does not keep up; see its log".to_owned()
    } else if status.room.shortage.is_some() {
        // Only sends are refused. The node must stay ready, so that receivers can drain queues and free disk space.
        return Ok(", but the cluster refuses sends for want of disk space");
    } else {
        return Ok(if status.room.is_short { ", but short of disk space" } else { "" });
    })
}

pub(crate) fn stopping_response() -> Response {
    text_response(StatusCode::SERVICE_UNAVAILABLE, "the node is stopping")
}

/// A plain-text response of one line.
pub(crate) fn text_response(status: StatusCode, line: &str) -> Response {
    respond(status, "text/plain; charset=utf-8", format!("{line}\n"))
}
