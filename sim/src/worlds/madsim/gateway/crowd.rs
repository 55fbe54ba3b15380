//! Tests many concurrent receives at one node. They are batched, so together they should take little longer than one.

use super::context::{Context, Phase};
use super::history::NEVER_US;
use super::http::{Connection, Request};
use crate::checkers::oracle::{Rule, Violation};
use crate::scenario::Scenario;
use crate::support::streams::Stream;
use std::io;

const RECEIVERS: usize = 192;
/// The number of concurrent receivers in runs that lower `ANSWER_BYTES_TARGET`, where latency is not checked. It is
/// enough to fill one batch of commands. More would delay other callers.
const RECEIVERS_WITHOUT_LATENCY_CHECK: usize = 12;
/// The number of single receives that measure the baseline latency.
const BASELINE_LATENCY_SAMPLES: usize = 4;
/// All concurrent receives together may take at most this many times the latency of a single one.
const SLOWDOWN_MAX: u64 = 7;

/// Runs the concurrent-receive test once if the scenario has no faults and lowers no limit. If it lowers
/// `ANSWER_BYTES_TARGET`, makes the receives without checking their latency.
pub(super) async fn generate_load(context: Context, scenario: Scenario) {
    let is_judged = scenario.faults.is_empty()
        && context.pass.is_none()
        && !Scenario::has_overloading_client(scenario.seed);
    if !is_judged && scenario.lowered_bounds().all(|(name, _)| name != "ANSWER_BYTES_TARGET") {
        return;
    }
    context.wait_for_phase(Phase::Working).await;
    context.lock().has_greedy_caller = true;
    let node = Stream::new(context.seed, "crowd").between(1, context.machines);
    let receivers = if is_judged { RECEIVERS } else { RECEIVERS_WITHOUT_LATENCY_CHECK };
    // A connection error ends the measurement, but is no violation.
    let Ok((alone_us, crowd_us)) = measure_receive_latencies(&context, node, receivers).await
    else {
        return;
    };
    if is_judged
        && context.fault_summary().calm_until_us == NEVER_US
        && crowd_us > SLOWDOWN_MAX * alone_us
    {
        let what = format!(
            "{receivers} receives at node {node} took {crowd_us} us, and one alone {alone_us} us"
        );
        let violation = Violation::new(Rule::Isolation, context.now_us(), what);
        context.lock().crowd_violation = Some(violation);
    }
}

/// How long the slowest of a few single receives takes, and how long all receivers take at once, in microseconds.
async fn measure_receive_latencies(
    context: &Context,
    node: u64,
    receivers: usize,
) -> io::Result<(u64, u64)> {
    let request = |method, path: &str, body| {
        let request = Request::new(method, format!("/queues/crowd{path}"), body);
        request.with_host_of(node).with_bearer_token(context.pass.as_deref())
    };
    let mut connections = Vec::new();
    for _ in 0..receivers {
        connections.push(Connection::open(node, context.pass.as_deref()).await?);
    }
    let messages = vec![r#"{"body":"x"}"#; BASELINE_LATENCY_SAMPLES + 2 * receivers].join(",");
    let send = request("POST", "/batch", format!(r#"{{"messages":[{messages}]}}"#));
    connections[0].exchange(&send).await?;
    let receive = request("POST", "/receive?lease=1h", String::new()).encode();
    let mut alone = vec![connections.swap_remove(0)];
    let mut alone_us = 0;
    for _ in 0..BASELINE_LATENCY_SAMPLES {
        alone_us = alone_us.max(time_concurrent_requests(context, &mut alone, &receive).await?);
    }
    connections.append(&mut alone);
    // A warm-up round, in which the gateway connects the client that it uses for receives.
    time_concurrent_requests(context, &mut connections, &receive).await?;
    let crowd_us = time_concurrent_requests(context, &mut connections, &receive).await?;
    connections[0].exchange(&request("DELETE", "", String::new())).await?;
    Ok((alone_us, crowd_us))
}

/// Sends `request` on all connections, and returns the time until the last answer. Each connection gets its own task,
/// because every write takes time.
async fn time_concurrent_requests(
    context: &Context,
    all: &mut Vec<Connection>,
    request: &[u8],
) -> io::Result<u64> {
    let began_us = context.now_us();
    let exchange = |mut connection: Connection| {
        let request = request.to_vec();
        madsim::task::spawn(async move {
            connection.write(&request).await?;
            connection.read().await.map(|_| connection)
        })
    };
    for task in Vec::from_iter(all.drain(..).map(exchange)) {
        all.push(task.await.expect("a client that panics ends the run")?);
    }
    Ok(context.now_us() - began_us)
}
