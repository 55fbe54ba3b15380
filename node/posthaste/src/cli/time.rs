//! `posthaste time`: the cluster time, its accuracy, and which clocks are wrong.
//!
//! Next: `engine::timekeeping` for how that is known.

use super::Outcome;
use super::output::{Printer, time as written};
use client::Client;
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use engine::time::Micros;
use engine::timekeeping::{MemberTime, Report, StampBounds, TimeStatus};
use node::cli::{describe_span, describe_time};
use serde_json::{Value, json};
use std::time::Duration;

/// Timeout for fetching the accuracy of stamps, which is optional output.
const PATIENCE: Duration = Duration::from_millis(300);

/// The accuracy of message stamps; `None` if the cluster is too old or does not answer.
pub(super) async fn stamp_bounds(client: &Client) -> Option<StampBounds> {
    client
        .with_timeout(client.allow_for_distance(PATIENCE))
        .time()
        .await
        .ok()
        .map(|status| status.bounds)
}

/// Adds the accuracy of an entry's stamp to `value`, and returns it as text.
pub(super) fn annotate_bound(
    bounds: Option<&StampBounds>,
    index: LogIndex,
    value: &mut Value,
) -> String {
    let within = bounds.and_then(|bounds| bounds.of(index).within_millis);
    value["stored_within_ms"] = json!(within);
    within.map_or(String::new(), |millis| format!(", within {millis} ms"))
}

pub(super) async fn time(client: &Client, printer: Printer) -> Outcome {
    let status = client.time().await?;
    let leader = client.nodes().nodes.iter().find(|node| node.leader).map(|node| node.node);
    printer.line(&cluster_json(&status), &describe_time(&status))?;
    let rows = status.members.iter().map(|member| {
        let is_leader = Some(member.node) == leader;
        (member_json(member, is_leader), cells(member, is_leader))
    });
    Ok(printer.table(&["node", "its wall clock", "within", "by", "drift", ""], rows)?)
}

fn cluster_json(status: &TimeStatus) -> Value {
    let cluster = status.cluster.as_ref();
    json!({
        "cluster_time": cluster.map(|time| written(stamp(time.claim.middle()))),
        "cluster_time_micros": cluster.map(|time| time.claim.middle().0),
        "within_micros": cluster.map(|time| time.claim.error().0),
        "is_known": cluster.is_some_and(|time| time.is_known),
        "claims": cluster.map(|time| time.claims),
        "voters": status.members.len(),
        "stamps_within_millis": status.stamps.within_millis,
    })
}

fn stamp(time: Micros) -> Hlc {
    Hlc::from_millis(time.as_millis())
}

fn cells(member: &MemberTime, is_leader: bool) -> Vec<String> {
    let MemberTime { node, report, wall_ahead_micros, is_wall_wrong, .. } = member;
    let name = if is_leader { format!("{node} *") } else { node.to_string() };
    let Some(report) = report else {
        let mut cells = vec!["-".to_owned(); 6];
        (cells[0], cells[5]) = (name, "it has not said anything of the time".to_owned());
        return cells;
    };
    let wall = wall_ahead_micros.map_or("-".to_owned(), |ahead| {
        let sign = if ahead < 0 { '-' } else { '+' };
        let wrong = if *is_wall_wrong { "  WRONG" } else { "" };
        format!("{sign}{}{wrong}", describe_span(Micros(ahead.unsigned_abs())))
    });
    let drift = report.drift_ppb.map_or("-".to_owned(), |ppb| format!("{:+} ppm", ppb / 1_000));
    vec![name, wall, describe_span(report.claim.error()), by(report), drift, remedy(member, report)]
}

fn remedy(member: &MemberTime, report: &Report) -> String {
    let wrong: Vec<String> = (0..8)
        .filter(|server| report.servers_wrong >> server & 1 == 1)
        .map(|server| (server + 1).to_string())
        .collect();
    if member.is_claim_wrong && report.is_known {
        return "its time servers are WRONG".to_owned();
    }
    if !wrong.is_empty() {
        return format!("of its time servers number {} is WRONG", wrong.join(" and "));
    }
    if member.is_wall_wrong {
        return format!("check chronyd or ntpd on node {}", member.node);
    }
    String::new()
}

fn by(report: &Report) -> String {
    let Report { servers, servers_answering, is_known, .. } = report;
    match (servers, is_known) {
        (0, _) => "its wall clock".to_owned(),
        (_, true) => format!("{servers_answering} of {servers} time servers"),
        (_, false) => {
            format!("its wall clock; {servers_answering} of {servers} time servers answer")
        }
    }
}

fn member_json(member: &MemberTime, is_leader: bool) -> Value {
    let report = member.report.as_ref();
    json!({
        "node": member.node.0,
        "is_leader": is_leader,
        "wall_ahead_micros": member.wall_ahead_micros,
        "is_wall_wrong": member.is_wall_wrong,
        "within_micros": report.map(|report| report.claim.error().0),
        "is_known": report.is_some_and(|report| report.is_known),
        "time_servers": report.map(|report| report.servers),
        "time_servers_answering": report.map(|report| report.servers_answering),
        "time_servers_wrong": report.map(|report| report.servers_wrong.count_ones()),
        "is_claim_wrong": member.is_claim_wrong,
        "drift_ppb": report.and_then(|report| report.drift_ppb),
    })
}
