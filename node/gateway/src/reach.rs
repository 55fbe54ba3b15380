//! Finds out whether the gateway's calls would be served, by making a probe call.
//!
//! The probe is a linearizable read, which takes the same path as a send: to the leader as a client, and from there to
//! a majority. The node's own view of the leader does not show whether that path works. Next: `lifecycle` for what
//! follows from the result.

use crate::account::CALL_TIMEOUT;
use crate::gateway::Gateway;
use crate::lifecycle::LeaderReachability;
use crate::view::NodeView;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const PROBE_PAUSE: Duration = Duration::from_millis(500);
/// The probe's timeout. It is longer than a typical fail-over on low-latency links, so that the nodes do not all report
/// "not ready" at once.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Probes the leader in an endless loop. Requests are refused once a probe has been unanswered for the duration `hold`.
pub(crate) async fn probe(gateway: Arc<Gateway>, hold: Duration) {
    let lifecycle = &gateway.resources.lifecycle;
    loop {
        let mut answered = pin!(async {
            while gateway.read_index().await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
        });
        let allowance = gateway.node.election_timeout_extension();
        // A fail-over may take two election rounds, each of up to twice the election timeout.
        let (patience, hold) = (PROBE_TIMEOUT + 2 * allowance, hold + 4 * allowance);
        if !is_answered_in_time(answered.as_mut(), patience, &gateway.node).await {
            lifecycle.set_leader_reachability(LeaderReachability::Lost);
            if timeout(hold.saturating_sub(patience), &mut answered).await.is_err() {
                lifecycle.set_leader_reachability(LeaderReachability::CutOff);
                answered.await;
            }
        }
        lifecycle.set_leader_reachability(LeaderReachability::Reached);
        sleep(PROBE_PAUSE).await;
    }
}

/// Whether `answered` completes within the timeout `patience`. The timeout is extended, up to [`CALL_TIMEOUT`], while a
/// large message between members is still being transferred, since the majority's answer may be queued behind it.
async fn is_answered_in_time(
    mut answered: Pin<&mut impl Future>,
    patience: Duration,
    node: &NodeView,
) -> bool {
    let until = Instant::now() + CALL_TIMEOUT;
    loop {
        let moved_at = node.long_message_progress_at();
        if timeout(patience, &mut answered).await.is_ok() {
            return true;
        }
        if node.long_message_progress_at() == moved_at
            || node.is_leader_link_down()
            || Instant::now() >= until
        {
            return false;
        }
    }
}
