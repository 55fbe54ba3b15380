//! The engine's values as those of the specification, in Quint's JSON format (ITF) with plain numbers.

use engine::ids::{LogIndex, NodeId};
use engine::raft::{AppendOutcome, Body, LogPosition, Membership, Message};
use engine::record::{EntryKind, Record};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) fn set(nodes: &[NodeId]) -> Value {
    json!({ "#set": Vec::from_iter(nodes.iter().map(|node| node.0)) })
}

pub(super) fn position(it: LogPosition) -> Value {
    json!({ "term": it.term.0, "index": it.index.0 })
}

pub(super) fn position_of(record: &Record) -> LogPosition {
    LogPosition { term: record.term(), index: record.index() }
}

#[derive(Clone, Debug)]
pub(super) struct Config {
    pub(super) incoming: Vec<NodeId>,
    pub(super) outgoing: Vec<NodeId>,
    since: LogIndex,
}

/// The configuration of every entry that a leader has appended.
#[derive(Debug)]
pub(super) struct Configs(BTreeMap<LogPosition, Config>);

impl Configs {
    pub(super) fn new(incoming: Vec<NodeId>) -> Self {
        let first = Config { incoming, outgoing: Vec::new(), since: LogIndex::ZERO };
        Self(BTreeMap::from([(LogPosition::default(), first)]))
    }

    fn at(&self, entry: LogPosition) -> &Config {
        self.0.range(..=entry).next_back().expect("entry 0 has a configuration").1
    }

    /// Notes a record that a leader has appended after `previous`, and returns its configuration.
    pub(super) fn append(&mut self, previous: LogPosition, record: &Record) -> &Config {
        let mut config = self.at(previous).clone();
        if record.kind() == EntryKind::Membership {
            let next = Membership::decode(record.payload()).expect("a leader has encoded it");
            if (next.incoming(), next.outgoing()) != (&config.incoming[..], &config.outgoing[..]) {
                let (incoming, outgoing) = (next.incoming().to_vec(), next.outgoing().to_vec());
                config = Config { incoming, outgoing, since: record.index() };
            }
        }
        if record.term() != previous.term || config.since == record.index() {
            self.0.insert(position_of(record), config);
        }
        self.at(position_of(record))
    }

    pub(super) fn entries(&self, positions: impl Iterator<Item = LogPosition>) -> Value {
        let entry = |it: LogPosition| {
            let Config { incoming, outgoing, since } = self.at(it);
            let config =
                json!({ "incoming": set(incoming), "outgoing": set(outgoing), "since": since.0 });
            json!({ "term": it.term.0, "config": config })
        };
        positions.map(entry).collect()
    }
}

/// A message that the specification has.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct SpecMessage {
    pub(super) src: u64,
    pub(super) dst: u64,
    pub(super) term: u64,
    pub(super) body: SpecBody,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) enum SpecBody {
    PreVoteRequest(LogPosition),
    PreVote,
    VoteRequest(LogPosition),
    Vote,
    Append { previous: LogPosition, entries: Vec<LogPosition>, commit: u64, round: u64 },
    Snapshot { base: LogPosition, last: LogPosition, round: u64 },
    Ack { index: u64, round: u64 },
    TimeoutNow,
    ReadIndex { id: u64, index: u64 },
}

/// Shortens a read request's random id to what JSON numbers hold exactly, and makes it unique among the nodes.
pub(super) fn read_id(node: NodeId, id: u64) -> u64 {
    node.0 << 32 | id & u64::from(u32::MAX)
}

impl SpecMessage {
    /// `None` for a message whose only effect in the specification is that of its term.
    pub(super) fn of(src: NodeId, dst: NodeId, message: &Message, has_reads: bool) -> Option<Self> {
        let kept = |round: &u64| if has_reads { *round } else { 0 };
        let body = match &message.body {
            Body::PreVoteRequest { last } => SpecBody::PreVoteRequest(*last),
            Body::PreVoteResponse { granted: true } => SpecBody::PreVote,
            Body::VoteRequest { last, .. } => SpecBody::VoteRequest(*last),
            Body::VoteResponse { granted: true } => SpecBody::Vote,
            Body::Append { previous, commit, round, records } => SpecBody::Append {
                previous: *previous,
                entries: records.iter().map(position_of).collect(),
                commit: commit.0,
                round: kept(round),
            },
            Body::Snapshot { round, meta, .. } => {
                SpecBody::Snapshot { base: meta.base, last: meta.last, round: kept(round) }
            }
            Body::AppendResponse {
                round, outcome: AppendOutcome::Matched { match_index }, ..
            } => SpecBody::Ack { index: match_index.0, round: kept(round) },
            Body::AppendResponse { round, .. } | Body::SnapshotResponse { round, .. } => {
                SpecBody::Ack { index: 0, round: kept(round) }
            }
            Body::TimeoutNow => SpecBody::TimeoutNow,
            Body::ReadResponse { id, index } if has_reads => {
                SpecBody::ReadIndex { id: read_id(dst, *id), index: index.0 }
            }
            Body::PreVoteResponse { granted: false }
            | Body::VoteResponse { granted: false }
            | Body::ReadRequest { .. }
            | Body::ReadResponse { .. }
            | Body::Removed { .. }
            | Body::RecordsRequest { .. }
            | Body::Records { .. }
            | Body::OlderCopy { .. }
            | Body::Vouched { .. } => return None,
        };
        Some(Self { src: src.0, dst: dst.0, term: message.term.0, body })
    }

    pub(super) fn to_json(&self, configs: &Configs) -> Value {
        let (tag, value) = self.body.to_json(configs);
        json!({ "src": self.src, "dst": self.dst, "term": self.term, "body": { "tag": tag, "value": value } })
    }
}

impl SpecBody {
    /// The variant's name and its value.
    pub(super) fn to_json(&self, configs: &Configs) -> (&'static str, Value) {
        let unit = || json!({ "#tup": [] });
        match *self {
            Self::PreVoteRequest(last) => ("PreVoteRequest", position(last)),
            Self::PreVote => ("PreVote", unit()),
            Self::VoteRequest(last) => ("VoteRequest", position(last)),
            Self::Vote => ("Vote", unit()),
            Self::Append { previous, ref entries, commit, round } => {
                let (previous, entries) =
                    (position(previous), configs.entries(entries.iter().copied()));
                (
                    "AppendEntries",
                    json!({ "previous": previous, "entries": entries, "commit": commit, "round": round }),
                )
            }
            Self::Snapshot { base, last, round } => (
                "InstallSnapshot",
                json!({ "base": position(base), "last": position(last), "round": round }),
            ),
            Self::Ack { index, round } => {
                ("Acknowledgement", json!({ "index": index, "round": round }))
            }
            Self::TimeoutNow => ("TimeoutNow", unit()),
            Self::ReadIndex { id, index } => ("ReadIndex", json!({ "id": id, "index": index })),
        }
    }
}
