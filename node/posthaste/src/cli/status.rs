//! `posthaste status`: the status that each node reports.
//!
//! All nodes are asked concurrently. A node that does not answer gets a row too, as that is what an operator most needs
//! to see.

use super::inspect::wait_for_connections;
use super::output::Printer;
use super::{Failure, Outcome};
use clap::Args;
use client::admin::Cluster;
use client::{CallError, Client};
use engine::hlc::Hlc;
use engine::ids::NodeId;
use engine::raft::{FlowStatus, FollowerStatus};
use engine::wire::client::NodeStatus;
use indicatif::HumanBytes;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::task::JoinSet;

/// Default for `--timeout`: a healthy, nearby node answers within this time.
const STATUS_TIMEOUT: Duration = Duration::from_millis(400);

#[derive(Args, Debug)]
pub(super) struct StatusArgs {
    /// Nodes to show in full, by number; if omitted, a table of all nodes
    #[arg(value_name = "NODE")]
    numbers: Vec<u64>,
    /// Show everything in the table
    #[arg(long)]
    wide: bool,
}

/// A node's answer, or why there is none.
pub(super) struct Row {
    pub(super) node: NodeId,
    pub(super) address: String,
    pub(super) answer: Result<NodeStatus, CallError>,
}

pub(super) async fn status(
    client: &Client,
    args: StatusArgs,
    timeout: Option<Duration>,
    printer: Printer,
) -> Outcome {
    let cluster = wait_for_connections(client).await;
    let nodes: Vec<NodeId> = if args.numbers.is_empty() {
        cluster.nodes.iter().map(|node| node.node).collect()
    } else {
        args.numbers.iter().copied().map(NodeId).collect()
    };
    let timeout = timeout.unwrap_or_else(|| client.extend_timeout_for_latency(STATUS_TIMEOUT));
    let rows = fetch_statuses(&client.with_timeout(timeout), &cluster, nodes).await;
    if args.numbers.is_empty() || printer.is_json() {
        print_table(&rows, args.wide, printer)?;
    } else {
        print_node_details(&rows, printer)?;
    }
    if args.numbers.is_empty() {
        return Ok(());
    }
    // Fail if a node that was named explicitly did not answer.
    rows.into_iter().try_for_each(|row| row.answer.map(drop).map_err(Failure::from))
}

/// Asks nodes, all at once, and gives their answers in the order of `nodes`.
pub(super) async fn fetch_statuses(
    client: &Client,
    cluster: &Cluster,
    nodes: Vec<NodeId>,
) -> Vec<Row> {
    let mut asked = JoinSet::new();
    for (at, node) in nodes.into_iter().enumerate() {
        let known = cluster.nodes.iter().find(|known| known.node == node);
        let address = known.map(|known| known.address.clone()).unwrap_or_default();
        let client = client.clone();
        asked.spawn(async move {
            (at, Row { node, address, answer: client.admin().status(node).await })
        });
    }
    let mut rows = asked.join_all().await;
    rows.sort_by_key(|(at, _)| *at);
    rows.into_iter().map(|(_, row)| row).collect()
}

/// A table column: its title, and a function that formats the cell from a node's status and the highest applied index
/// of all nodes.
type Column = (&'static str, fn(&NodeStatus, u64) -> String);

fn print_table(rows: &[Row], is_wide: bool, printer: Printer) -> Outcome {
    let newest = rows.iter().flat_map(|row| &row.answer).map(|status| status.applied_index.0).max();
    let newest = newest.unwrap_or_default();
    let columns = if is_wide { WIDE_COLUMNS } else { NARROW_COLUMNS };
    let header: Vec<&str> = columns.iter().map(|(title, _)| *title).collect();
    let state =
        header.iter().position(|title| *title == "state").expect("both tables have a state column");
    let row = |row: &Row| match &row.answer {
        Ok(status) => {
            (row_json(row), columns.iter().map(|(_, cell)| cell(status, newest)).collect())
        }
        Err(_) => {
            let mut cells = vec!["-".to_owned(); header.len()];
            cells[0] = row.node.to_string();
            cells[state] = format!("{}, at {}", UNREACHABLE, row.address);
            (row_json(row), cells)
        }
    };
    Ok(printer.table(&header, rows.iter().map(row))?)
}

/// The state of a node that does not answer.
const UNREACHABLE: &str = "unreachable";

fn row_json(row: &Row) -> Value {
    let mut value = match &row.answer {
        Ok(status) => status_json(status),
        Err(error) => {
            json!({"node": row.node.0, "state": UNREACHABLE, "error": error.to_string()})
        }
    };
    value["address"] = json!(row.address);
    value["reachable"] = json!(row.answer.is_ok());
    value
}

/// Prints each node in full, one field per line.
fn print_node_details(rows: &[Row], printer: Printer) -> Outcome {
    for (at, row) in rows.iter().enumerate() {
        let Ok(status) = &row.answer else { continue };
        let columns = WIDE_COLUMNS.iter().filter(|(title, _)| *title != "lag");
        let facts = columns.map(|(title, cell)| (title, cell(status, status.applied_index.0)));
        let mut lines: Vec<String> =
            facts.map(|(title, fact)| format!("{title:<12}{fact}")).collect();
        lines.insert(1, format!("{:<12}{}", "address", row.address));
        let gap = if at == 0 { "" } else { "\n" };
        printer.print_result(&Value::Null, &format!("{gap}{}", lines.join("\n")))?;
    }
    Ok(())
}

/// The columns that fit into 80 characters.
const NARROW_COLUMNS: &[Column] = &[
    ("node", |status, _| status.node.to_string()),
    ("role", |status, _| status.role.clone()),
    ("term", |status, _| status.term.to_string()),
    ("lag", |status, newest| newest.saturating_sub(status.applied_index.0).to_string()),
    ("messages", |status, _| status.messages.to_string()),
    ("disk", |status, _| HumanBytes(status.log_bytes).to_string()),
    ("state", |status, _| state(status).to_owned()),
];

const WIDE_COLUMNS: &[Column] = &[
    ("node", |status, _| status.node.to_string()),
    ("role", |status, _| status.role.clone()),
    ("term", |status, _| status.term.to_string()),
    ("leader", |status, _| status.leader.map_or("none".to_owned(), |leader| leader.to_string())),
    ("lag", |status, newest| newest.saturating_sub(status.applied_index.0).to_string()),
    ("last", |status, _| status.last_index.to_string()),
    ("durable", |status, _| status.durable_index.to_string()),
    ("commit", |status, _| status.commit_index.to_string()),
    ("applied", |status, _| status.applied_index.to_string()),
    ("messages", |status, _| status.messages.to_string()),
    ("queues", |status, _| status.queues.to_string()),
    ("sessions", |status, _| status.sessions.to_string()),
    ("log bytes", |status, _| status.log_bytes.to_string()),
    ("free bytes", |status, _| {
        status.room.free_bytes.map_or("unknown".to_owned(), |bytes| bytes.to_string())
    }),
    ("snapshot", |status, _| status.snapshot_index.to_string()),
    ("damaged", |status, _| (status.wear.damaged_at_start + status.wear.damaged_since).to_string()),
    ("repaired", |status, _| status.wear.repaired.to_string()),
    ("torn bytes", |status, _| status.wear.torn_bytes.to_string()),
    ("priority", |status, _| status.priority.to_string()),
    ("uptime", |status, _| format!("{}s", status.uptime.as_millis() / 1_000)),
    ("version", |status, _| status.version.clone()),
    ("state", |status, _| state(status).to_owned()),
];

/// The text of a node's `state` column.
fn state(status: &NodeStatus) -> &'static str {
    let (node, membership) = (status.node, &status.membership);
    let is_left_out = membership.was_given_out(node) && !membership.contains(node);
    if status.is_removed || is_left_out {
        "removed"
    } else if !membership.contains(node) {
        "not a member yet"
    } else if !status.is_fit {
        "unfit to lead"
    } else if status.room.is_short {
        "short of space"
    } else if membership.is_voter(node) {
        "voter"
    } else {
        "learner"
    }
}

fn follower_json(status: &NodeStatus, follower: &FollowerStatus) -> Value {
    let flow = match follower.flow {
        FlowStatus::Probe => json!("probe"),
        FlowStatus::Replicate => json!("replicate"),
        FlowStatus::Snapshot { received, total } => {
            json!({"snapshot_bytes": received, "snapshot_bytes_total": total})
        }
    };
    json!({
        "node": follower.node.0,
        "match_index": follower.match_index.0,
        "next_index": follower.next_index.0,
        "flow": flow,
        "silent_ms": status.uptime.since(follower.responded_at).as_millis(),
        "fit": follower.is_fit,
        "complete": follower.is_complete,
        "short_of_space": follower.is_short,
        "priority": follower.priority,
    })
}

fn status_json(status: &NodeStatus) -> Value {
    let followers: Vec<Value> =
        status.followers.iter().map(|follower| follower_json(status, follower)).collect();
    let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<u64>>();
    let learners: Vec<u64> = status.membership.learners().map(|node| node.0).collect();
    json!({
        "node": status.node.0,
        "cluster": status.cluster.to_string(),
        "role": status.role,
        "term": status.term.0,
        "leader": status.leader.map(|leader| leader.0),
        "first_index": status.first_index.0,
        "last_index": status.last_index.0,
        "durable_index": status.durable_index.0,
        "commit_index": status.commit_index.0,
        "applied_index": status.applied_index.0,
        "log_time": status.log_time,
        "log_time_text": Hlc(status.log_time).to_rfc3339(),
        "messages": status.messages,
        "queues": status.queues,
        "sessions": status.sessions,
        "segments": status.segments,
        "log_bytes": status.log_bytes,
        "followers": followers,
        "state": state(status),
        "removed": status.is_removed,
        "fit": status.is_fit,
        "missing": status.missing,
        "lost": status.lost,
        "damaged_at_start": status.wear.damaged_at_start,
        "damaged_since": status.wear.damaged_since,
        "repaired": status.wear.repaired,
        "torn_bytes": status.wear.torn_bytes,
        "priority": status.priority,
        "snapshot_index": status.snapshot_index.0,
        "membership_index": status.membership_index.0,
        "voters": numbers(status.membership.incoming()),
        "outgoing": numbers(status.membership.outgoing()),
        "learners": learners,
        "transfer_to": status.transfer.map(|to| to.0),
        "uptime_seconds": status.uptime.as_millis() / 1_000,
        "free_bytes": status.room.free_bytes,
        "reserve_bytes": status.room.reserve_bytes,
        "short_of_space": status.room.is_short,
        "sends_refused": status.room.shortage.as_ref().map(ToString::to_string),
        "version": status.version,
    })
}
