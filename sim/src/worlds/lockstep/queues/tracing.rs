//! Writes the readable trace: messages, changes of node state, and client operations with their results.
//!
//! Owns the last reported state, so that only changes are reported. Does nothing unless the trace has a reader. Next:
//! `crate::trace` for the steps and their wording.

use super::QueueTest;
use super::peers::Payload;
use crate::history::request::Request;
use crate::history::{OperationId, Outcome};
use crate::scenario::tape::Address;
use crate::trace::{NodeState, Party, Topic, TraceEventKind, format};
use crate::worlds::lockstep::network::ArrivalDelays;
use crate::worlds::lockstep::node::ClientRequest;
use crate::worlds::lockstep::world::World;

/// The state last reported to the trace.
#[derive(Default, Debug)]
pub(super) struct LastTraced {
    nodes: Vec<NodeState>,
    operations: usize,
    unanswered: Vec<OperationId>,
}

impl World<'_, QueueTest> {
    /// Adds a free-text step of a node.
    pub(super) fn trace_text(&mut self, node: u64, what: std::fmt::Arguments<'_>) {
        if self.trace.is_read() {
            self.trace_with_role(Party::Node(node), TraceEventKind::Words(what.to_string()));
        }
    }

    /// Traces a sent message with its arrival times.
    pub(super) fn trace_sent(
        &mut self,
        from: Address,
        to: Address,
        payload: &Payload,
        arrivals: ArrivalDelays,
    ) {
        if self.trace.is_read() {
            let (topic, what) = self.describe(payload);
            let arrives_us = arrivals.iter().flatten().map(|span_us| self.now_us + span_us);
            let arrives_us = arrives_us.collect();
            self.trace_with_role(
                from.into(),
                TraceEventKind::Sends { to: to.into(), topic, what, arrives_us },
            );
        }
    }

    /// Traces the arrival of a message.
    pub(super) fn trace_received(&mut self, from: Address, to: Address, payload: &Payload) {
        if self.trace.is_read() {
            let (topic, what) = self.describe(payload);
            self.trace_with_role(
                to.into(),
                TraceEventKind::Hears { from: from.into(), topic, what },
            );
        }
    }

    fn describe(&self, payload: &Payload) -> (Topic, String) {
        match payload {
            Payload::Peer(message) => format::message(message),
            Payload::PeerBytes(_, bytes) => match self.decode(bytes.clone()) {
                Ok(message) => format::message(&message),
                Err(violation) => (Topic::Log, violation.explanation),
            },
            Payload::Call(number, call) => {
                (Topic::Client, format!("RPC {number}: {}", format_call(call)))
            }
            Payload::Disconnect => (Topic::Client, "connection closed".to_owned()),
            Payload::Response(number, _, response) => {
                (Topic::Client, format!("RPC {number}: {}", format::response(response)))
            }
        }
    }

    /// Traces, after each event, the nodes whose state changed and the operations that began or ended.
    pub(super) fn trace_changes(&mut self) {
        if !self.trace.is_read() {
            return;
        }
        let mut told = std::mem::take(&mut self.own.told);
        self.trace_nodes(&mut told.nodes);
        self.trace_operations(&mut told);
        self.own.told = told;
    }

    fn trace_operations(&mut self, told: &mut LastTraced) {
        let begun = told.operations..self.own.history.operations.len();
        told.operations = begun.end;
        for operation in begun {
            let one = &self.own.history.operations[operation];
            let (client, what) = (one.client, format::action(&one.action));
            self.trace_with_role(
                Address::Client(client).into(),
                TraceEventKind::Asks { operation, what },
            );
            told.unanswered.push(operation);
        }
        told.unanswered.retain(|operation| {
            let one = &self.own.history.operations[*operation];
            if one.outcome == Outcome::Unknown {
                return true;
            }
            let (client, what) = (one.client, format::outcome(&one.outcome));
            self.trace_with_role(
                Address::Client(client).into(),
                TraceEventKind::IsTold { operation: *operation, what },
            );
            false
        });
    }
}

fn format_call(call: &ClientRequest) -> String {
    match call {
        ClientRequest::Propose(block) => format::block(block),
        ClientRequest::Query(query) => format_query(query),
        ClientRequest::QueryHere(query) => format!("{} (follower read)", format_query(query)),
        ClientRequest::QueryStale(query) => format!("{} (stale read)", format_query(query)),
        ClientRequest::Deed(deed) => format::operator_action(deed),
        ClientRequest::OfUser(id, block) => format!("{}, as user {id}", format::block(block)),
        ClientRequest::Access(change) => format::access_change(change),
        ClientRequest::Watch { query, timeout_us } => {
            format!("{}, long poll {} ms", format_query(query), timeout_us / 1_000)
        }
    }
}

fn format_query(query: &[u8]) -> String {
    Request::decode_read(query)
        .map_or_else(|_| "a malformed query".to_owned(), |it| format::request(&it))
}
