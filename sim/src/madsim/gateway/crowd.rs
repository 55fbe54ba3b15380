//! A crowd of receivers at one node. Their receives share blocks, so all of them take little longer than one.

use super::context::{Context, Phase};
use super::history::NEVER;
use super::http::{Connection, Request};
use crate::oracle::{Rule, Violation};
use crate::scenario::Scenario;
use crate::streams::Stream;
use std::io;

const RECEIVERS: usize = 192;
/// Enough to fill a block whose answer has a lowered bound. More would hold up the other callers then.
const RECEIVERS_UNJUDGED: usize = 12;
/// Receives that are made alone, to learn how long one takes.
const SAMPLES: usize = 4;
/// The crowd takes at most as long as so many receives one after another.
const TURNS_MAX: u64 = 7;

/// Acts once in the runs without any fault or lowered bound, and unjudged in those that lower the size of answers.
pub(super) async fn act(context: Context, scenario: Scenario) {
    let is_judged = scenario.faults.is_empty()
        && context.pass.is_none()
        && !Scenario::has_greedy_reader(scenario.seed);
    if !is_judged && scenario.lowered_bounds().all(|(name, _)| name != "ANSWER_BYTES_TARGET") {
        return;
    }
    context.reached(Phase::Working).await;
    context.lock().has_greedy_caller = true;
    let node = Stream::new(context.seed, "crowd").between(1, context.machines);
    let receivers = if is_judged { RECEIVERS } else { RECEIVERS_UNJUDGED };
    // A connection that fails only ends the measurement.
    let Ok((alone_us, crowd_us)) = measure(&context, node, receivers).await else { return };
    if is_judged && context.conditions().calm_until_us == NEVER && crowd_us > TURNS_MAX * alone_us {
        let what = format!(
            "{receivers} receives at node {node} took {crowd_us} us, and one alone {alone_us} us"
        );
        let violation = Violation::new(Rule::Isolation, context.now_us(), what);
        context.lock().crowd_violation = Some(violation);
    }
}

/// How long the slowest of a few single receives takes, and how long all receivers take at once, in microseconds.
async fn measure(context: &Context, node: u64, receivers: usize) -> io::Result<(u64, u64)> {
    let request = |method, path: &str, body| {
        let request = Request::new(method, format!("/queues/crowd{path}"), body);
        request.to(node).bearing(context.pass.as_deref())
    };
    let mut connections = Vec::new();
    for _ in 0..receivers {
        connections.push(Connection::open(node, context.pass.as_deref()).await?);
    }
    let messages = vec![r#"{"body":"x"}"#; SAMPLES + 2 * receivers].join(",");
    let send = request("POST", "/batch", format!(r#"{{"messages":[{messages}]}}"#));
    connections[0].exchange(&send).await?;
    let receive = request("POST", "/receive?lease=1h", String::new()).encode();
    let mut alone = vec![connections.swap_remove(0)];
    let mut alone_us = 0;
    for _ in 0..SAMPLES {
        alone_us = alone_us.max(at_once(context, &mut alone, &receive).await?);
    }
    connections.append(&mut alone);
    // The first crowd makes the gateway connect its client for receives.
    at_once(context, &mut connections, &receive).await?;
    let crowd_us = at_once(context, &mut connections, &receive).await?;
    connections[0].exchange(&request("DELETE", "", String::new())).await?;
    Ok((alone_us, crowd_us))
}

/// How long it takes until each connection has its answer to `request`. Each has a task, as every write takes time.
async fn at_once(context: &Context, all: &mut Vec<Connection>, request: &[u8]) -> io::Result<u64> {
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
