//! `posthaste time`: the cluster time, its accuracy, and which clocks are wrong; also the commands for recovering from
//! a time jump.
//!
//! Next: `engine::timekeeping` for how cluster time is computed.

use super::Outcome;
use super::output::{Printer, format_timestamp as written};
use clap::{Args, Subcommand};
use client::Client;
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use engine::time::Micros;
use engine::timekeeping::{
    MemberTime, Report, StampBounds, TimeRequest, TimeStatus, TimelineStatus,
};
use node::cli::{describe_span, describe_time, time_findings};
use serde_json::{Value, json};
use std::time::Duration;

/// Timeout for fetching the accuracy of timestamps, which is optional output.
const STAMP_BOUNDS_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeout for fetching the offset of log timestamps from UTC, which is 0 in nearly all clusters.
const TIMELINE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Args, Debug)]
pub(super) struct TimeArgs {
    #[command(subcommand)]
    command: Option<TimeCommand>,
}

#[derive(Subcommand, Clone, Copy, Debug)]
enum TimeCommand {
    /// Resume expiry after a clock jump, and drop the expired messages and idle queues
    Release,
    /// Resume expiry after a clock jump, measure all ages from the jump, and deliver the hidden messages
    Keep,
    /// Correct timestamps to the cluster time immediately, backwards or forwards
    Step,
}

/// Returns a printer that converts log timestamps to UTC. Any node knows their offset from UTC, so no leader is needed.
pub(super) async fn utc_printer(client: &Client, printer: Printer) -> Printer {
    let connected = client.admin().nodes().nodes.into_iter().filter(|node| node.connected);
    let node = connected.max_by_key(|node| node.leader).map(|node| node.node);
    let status = client.with_timeout(TIMELINE_TIMEOUT).timeline_status(node).await;
    printer.with_timeline(status.unwrap_or_default().timeline)
}

/// The accuracy of message timestamps; `None` if the cluster is too old or does not answer.
pub(super) async fn stamp_bounds(client: &Client) -> Option<StampBounds> {
    client
        .with_timeout(client.extend_timeout_for_latency(STAMP_BOUNDS_TIMEOUT))
        .admin()
        .time()
        .await
        .ok()
        .map(|status| status.bounds)
}

/// Adds the accuracy of a log entry's timestamp to `value`, and returns it as text.
pub(super) fn annotate_error_bound(
    bounds: Option<&StampBounds>,
    index: LogIndex,
    value: &mut Value,
) -> String {
    let within = bounds.and_then(|bounds| bounds.of(index).within_millis);
    value["stored_within_ms"] = json!(within);
    within.map_or(String::new(), |millis| format!(", within {millis} ms"))
}

pub(super) async fn time(client: &Client, args: TimeArgs, printer: Printer) -> Outcome {
    match args.command {
        Some(command) => run_clock_jump_command(client, command, printer).await,
        None => show(client, printer).await,
    }
}

async fn run_clock_jump_command(
    client: &Client,
    command: TimeCommand,
    printer: Printer,
) -> Outcome {
    let request = match command {
        TimeCommand::Release => TimeRequest::Release,
        TimeCommand::Keep => TimeRequest::Keep,
        TimeCommand::Step => TimeRequest::Step,
    };
    let was_held = client.timeline_status(None).await?.timeline.hold().is_some();
    client.admin().change_time(request).await?;
    let after = client.timeline_status(None).await?;
    let done = match (command, was_held) {
        (TimeCommand::Step, _) => "timestamps now match the cluster time",
        (TimeCommand::Release, true) => "expiry has resumed, and expired messages are dropped",
        (TimeCommand::Keep, true) => {
            "expiry has resumed, message ages count from the clock jump, and no message is hidden"
        }
        (TimeCommand::Release | TimeCommand::Keep, false) => "expiry was not suspended",
    };
    let mut value = json!({"was_held": was_held});
    let text = annotate_clock_jumps(&after, &mut value, done.to_owned());
    Ok(printer.print_result(&value, &text)?)
}

/// Adds the status of time jumps to `value` and to `text`.
fn annotate_clock_jumps(status: &TimelineStatus, value: &mut Value, text: String) -> String {
    let hold = status.timeline.hold();
    value["is_held"] = json!(hold.is_some());
    value["held_leap_millis"] = json!(hold.map(|leap| leap.millis()));
    value["stamp_offset_millis"] = json!(status.timeline.ahead_millis());
    value["log_ahead_micros"] = json!(status.log_ahead_micros);
    value["lone_server_ahead_micros"] = json!(status.lone_server_ahead_micros);
    let rules = [
        time_findings::expiry_suspended_warning,
        time_findings::log_time_skew_warning,
        time_findings::time_server_mismatch_warning,
    ];
    let troubles = rules.into_iter().filter_map(|rule| rule(status));
    troubles.fold(text, |text, trouble| format!("{text}\n{trouble}"))
}

async fn show(client: &Client, printer: Printer) -> Outcome {
    let status = client.admin().time().await?;
    let timeline = client.timeline_status(None).await?;
    let leader = client.admin().nodes().nodes.iter().find(|node| node.leader).map(|node| node.node);
    let mut value = cluster_json(&status);
    let text = annotate_clock_jumps(&timeline, &mut value, describe_time(&status));
    printer.print_result(&value, &text)?;
    let rows = status.members.iter().map(|member| {
        let is_leader = Some(member.node) == leader;
        (member_json(member, is_leader), cells(member, is_leader))
    });
    Ok(printer.table(&["node", "its wall clock", "within", "by", "drift", ""], rows)?)
}

fn cluster_json(status: &TimeStatus) -> Value {
    let cluster = status.cluster.as_ref();
    json!({
        "cluster_time": cluster.map(|time| written(to_hlc(time.claim.middle()))),
        "cluster_time_micros": cluster.map(|time| time.claim.middle().0),
        "within_micros": cluster.map(|time| time.claim.error().0),
        "is_known": cluster.is_some_and(|time| time.is_known),
        "claims": cluster.map(|time| time.claims),
        "voters": status.members.len(),
        "stamps_within_millis": status.stamps.within_millis,
    })
}

fn to_hlc(time: Micros) -> Hlc {
    Hlc::from_millis(time.as_millis())
}

fn cells(member: &MemberTime, is_leader: bool) -> Vec<String> {
    let MemberTime { node, report, wall_ahead_micros, is_wall_wrong, .. } = member;
    let name = if is_leader { format!("{node} *") } else { node.to_string() };
    let Some(report) = report else {
        let mut cells = vec!["-".to_owned(); 6];
        (cells[0], cells[5]) = (name, "it has not reported its time".to_owned());
        return cells;
    };
    let wall = wall_ahead_micros.map_or("-".to_owned(), |ahead| {
        let sign = if ahead < 0 { '-' } else { '+' };
        let wrong = if *is_wall_wrong { "  WRONG" } else { "" };
        format!("{sign}{}{wrong}", describe_span(Micros(ahead.unsigned_abs())))
    });
    let drift = report.drift_ppb.map_or("-".to_owned(), |ppb| format!("{:+} ppm", ppb / 1_000));
    vec![
        name,
        wall,
        describe_span(report.claim.error()),
        time_source(report),
        drift,
        remedy(member, report),
    ]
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
        return format!("its time server number {} is WRONG", wrong.join(" and "));
    }
    if member.is_wall_wrong {
        return format!("check chronyd or ntpd on node {}", member.node);
    }
    String::new()
}

fn time_source(report: &Report) -> String {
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
