//! The probes that load balancers use for routing, and Kubernetes for restarts and rolling updates.
//!
//! Next: docs/guide/operating.md, which describes them for operators.

use crate::exchange::{Response, respond};
use crate::lifecycle::{DefinitionsState, LeaderReachability, Lifecycle, Phase};
use crate::view::NodeView;
use hyper::StatusCode;
use server::monitor::{LEADER_UNREACHABLE, NODE_LOOP_TIMEOUT, check_replica};
use tokio::time::timeout;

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
    let is_caught_up = node.catch_up_probe();
    let judged = node.inspect(move |now, replica| check_replica(now, replica, is_caught_up()));
    match timeout(NODE_LOOP_TIMEOUT, judged).await {
        _ if gateway.phase() > Phase::Serving => not_ready("the node is stopping"),
        Err(_) => {
            not_ready(&format!("the node's event loop has been stalled for {NODE_LOOP_TIMEOUT:?}"))
        }
        Ok(None) => stopping_response(),
        Ok(Some(Err(why))) => not_ready(&why),
        Ok(Some(Ok(_)))
            if node.is_leader_link_down()
                || gateway.leader_reachability() != LeaderReachability::Reached =>
        {
            not_ready(LEADER_UNREACHABLE)
        }
        Ok(Some(Ok(_))) if gateway.definitions_state() != DefinitionsState::Applied => {
            not_ready("the node has not applied its definitions; see its log")
        }
        Ok(Some(Ok(remark))) => text_response(StatusCode::OK, &format!("ready{remark}")),
    }
}

pub(crate) fn stopping_response() -> Response {
    text_response(StatusCode::SERVICE_UNAVAILABLE, "the node is stopping")
}

/// A plain-text response of one line.
pub(crate) fn text_response(status: StatusCode, line: &str) -> Response {
    respond(status, "text/plain; charset=utf-8", format!("{line}\n"))
}
