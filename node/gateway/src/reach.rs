//! Finds out whether the gateway's calls would be served, by making one.
//!
//! A linearizable read takes the way of a send: to the leader as a client, and from there to a majority. What the node
//! knows of the leader says nothing about that way. Next: `lifecycle` for what follows from the result.

use crate::gateway::Gateway;
use crate::lifecycle::Reach;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const PROBE_PAUSE: Duration = Duration::from_millis(500);
/// Longer than a usual fail-over, so that not all nodes leave the balancer at once.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Probes for ever. Requests are refused once a probe has had no answer for `hold`.
pub(crate) async fn probe(gateway: Rc<Gateway>, hold: Duration) {
    let lifecycle = &gateway.resources.lifecycle;
    loop {
        let mut answered = pin!(async {
            while gateway.read_index().await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
        });
        if timeout(PROBE_TIMEOUT, &mut answered).await.is_err() {
            lifecycle.set_reach(Reach::Lost);
            if timeout(hold.saturating_sub(PROBE_TIMEOUT), &mut answered).await.is_err() {
                lifecycle.set_reach(Reach::CutOff);
                answered.await;
            }
        }
        lifecycle.set_reach(Reach::Reached);
        sleep(PROBE_PAUSE).await;
    }
}
