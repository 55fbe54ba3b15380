//! The answer of `/console/state`, which the page and `posthaste top` show.
#![allow(missing_docs, reason = "rest/openapi.json describes the fields")]

use crate::doctor::Urgency;
use serde::{Deserialize, Serialize};

pub const PATH: &str = "/console/state";

/// The values of the parameter `sort`, in the order of the columns.
pub const SORTS: [&str; 8] =
    ["name", "available", "leased", "delayed", "oldest", "dead_letters", "in", "out"];

#[derive(Default, Debug, Serialize, Deserialize)]
pub struct State {
    pub now_millis: u64,
    pub cluster: String,
    pub node: u64,
    pub user: Option<String>,
    pub sentence: String,
    pub findings: Vec<DatedFinding>,
    pub leader: Option<u64>,
    pub term: u64,
    pub leader_since_millis: u64,
    pub is_leader_since_exact: bool,
    pub nodes: Vec<Node>,
    pub history_since_millis: u64,
    pub events: Vec<Event>,
    pub queues: QueuePage,
    pub selected: Option<QueueStats>,
    #[serde(default)]
    pub topic_count: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DatedFinding {
    pub urgency: Urgency,
    pub finding: String,
    pub remedy: String,
    pub queue: Option<String>,
    pub group: Option<String>,
    pub since_millis: u64,
    pub is_since_exact: bool,
}

#[derive(Default, Debug, Serialize, Deserialize)]
pub struct Node {
    pub node: u64,
    pub address: String,
    pub role: String,
    pub console: Option<String>,
    pub status: Option<Status>,
    pub clock: Option<Clock>,
    pub phases: Vec<Period>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Status {
    pub lag: Option<u64>,
    pub log_bytes: u64,
    pub free_bytes: Option<u64>,
    pub is_short: bool,
    pub version: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Clock {
    pub ahead_micros: i64,
    pub within_micros: u64,
    pub is_wrong: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Period {
    pub phase: Phase,
    pub from_millis: u64,
    pub until_millis: u64,
}

/// A node's state during a period of its timeline. The variants are ordered from the least to the most noteworthy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    Follows,
    Leads,
    Leaderless,
    Unreachable,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Event {
    pub at_millis: u64,
    pub kind: String,
    pub node: Option<u64>,
    pub text: String,
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct QueuePage {
    pub sampled_millis: Option<u64>,
    pub total: usize,
    pub matching: usize,
    pub offset: usize,
    pub sum: QueueStats,
    pub rows: Vec<QueueStats>,
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct QueueStats {
    pub queue: String,
    pub available: u64,
    pub leased: u64,
    pub delayed: u64,
    pub oldest_millis: Option<u64>,
    pub paused: bool,
    pub grouped: bool,
    pub dead_letter: Option<String>,
    pub dead_letters: u64,
    pub rate_in: f32,
    pub rate_out: f32,
    pub curve_in: Vec<f32>,
    pub curve_out: Vec<f32>,
    pub may: Vec<String>,
}
