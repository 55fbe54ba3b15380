//! A load balancer's health checks. It forwards no traffic: clients ask it for a node, and connect there themselves.

use super::context::{Context, Phase};
use super::history::ReadinessProbe;
use super::http::{Connection, Request};
use crate::support::streams::Stream;
use crate::trace::Party;
use crate::worlds::real_nodes::pause::pause_us;
use madsim_tokio::time::timeout;
use std::io;
use std::time::Duration;

/// Pause between two probes of a node, in microseconds.
const PROBE_INTERVAL_US: u64 = 400_000;
/// Pause between two probes of a node until the queues are set up, in microseconds.
const FIRST_INTERVAL_US: u64 = 100_000;
const TIMEOUT: Duration = Duration::from_secs(1);

/// Probes a node until the run ends.
pub(super) async fn poll_readiness(context: Context, node: u64) {
    let mut kept = None;
    loop {
        let began_us = context.now_us();
        let status = timeout(TIMEOUT, probe(&context, node, &mut kept)).await;
        let is_ready = matches!(status, Ok(Ok(200)));
        let probe = ReadinessProbe { node, began_us, ended_us: context.now_us(), is_ready };
        record(&context, probe);
        let is_early = context.phase() == Phase::SettingUp;
        pause_us(if is_early { FIRST_INTERVAL_US } else { PROBE_INTERVAL_US }).await;
    }
}

async fn probe(context: &Context, node: u64, kept: &mut Option<Connection>) -> io::Result<u16> {
    let mut connection = match kept.take() {
        Some(connection) => connection,
        None => Connection::open(node, context.pass.as_deref()).await?,
    };
    let request = Request::new("GET", "/readyz", String::new()).with_host_of(node);
    let response = connection.exchange(&request).await?;
    *kept = (!response.closes).then_some(connection);
    Ok(response.status)
}

fn record(context: &Context, probe: ReadinessProbe) {
    let was_ready = {
        let mut state = context.lock();
        let was_ready = state.ready.contains(&probe.node);
        state.history.probes.push(probe);
        state.ready.retain(|node| *node != probe.node);
        state.ready.extend(probe.is_ready.then_some(probe.node));
        was_ready
    };
    if was_ready != probe.is_ready {
        let words = if probe.is_ready { "ready" } else { "not ready" };
        let node = Party::Node(probe.node);
        context
            .shared
            .lock()
            .trace_text(node, format_args!("is {words}, by the health check of the load balancer"));
    }
}

/// Picks a random node that reports ready, or any node if none does.
pub(super) fn pick_ready_node(context: &Context, stream: &mut Stream) -> u64 {
    let ready = &context.lock().ready;
    if ready.is_empty() { stream.between(1, context.machines) } else { stream.pick(ready) }
}
