//! Writes the readable trace: messages, changes of node state, and client operations with their results.
//!
//! Owns the last reported state, so that only changes are reported. Does nothing unless the trace has a reader. Next:
//! `crate::trace` for the steps and their wording.

use super::QueueTest;
use super::peers::Payload;
use crate::envelope;
use crate::history::{OperationId, Outcome};
use crate::lockstep::network::ArrivalDelays;
use crate::lockstep::node::{ClientRequest, Node};
use crate::lockstep::world::World;
use crate::scenario::tape::Address;
use crate::trace::{NodeEventKind, NodeState, Party, Role, Step, Topic, TraceEventKind, format};

/// The state last reported to the trace.
#[derive(Default, Debug)]
pub(super) struct LastTraced {
    nodes: Vec<NodeState>,
    operations: usize,
    unanswered: Vec<OperationId>,
}

impl From<Address> for Party {
    fn from(address: Address) -> Self {
        match address {
            Address::Node(node) => Self::Node(node),
            Address::Client(client) => Self::Client(client),
            Address::Operator => Self::Operator,
        }
    }
}

impl World<'_, QueueTest> {
    /// Adds a step to the trace. Callers that must format text first check that the trace has a reader.
    pub(super) fn trace_with_role(&mut self, who: Party, what: TraceEventKind) {
        if !self.trace.is_read() {
            return;
        }
        let role = match &who {
            Party::Node(node) => self.node(*node).role_now().letter(),
            Party::World | Party::Client(_) | Party::Operator | Party::Program(_) => ' ',
        };
        self.trace.tell(Step { at_us: self.now_us, who, role, what });
    }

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
            Payload::PeerBytes(_, bytes) => match self.decode(bytes) {
                Ok(message) => format::message(&message),
                Err(violation) => (Topic::Log, violation.explanation),
            },
            Payload::Call(number, call) => {
                (Topic::Client, format!("{number}: {}", format_call(call)))
            }
            Payload::Disconnect => (Topic::Client, "goodbye".to_owned()),
            Payload::Response(number, _, response) => {
                (Topic::Client, format!("{number}: {}", format::response(response)))
            }
        }
    }

    /// Traces, after each event, the nodes whose state changed and the operations that began or ended.
    pub(super) fn trace_changes(&mut self) {
        if !self.trace.is_read() {
            return;
        }
        let mut told = std::mem::take(&mut self.own.told);
        self.trace_nodes(&mut told);
        self.trace_operations(&mut told);
        self.own.told = told;
    }

    fn trace_nodes(&mut self, told: &mut LastTraced) {
        told.nodes.resize(self.nodes.len(), NodeState::default());
        for (node, before) in (1..).zip(&mut told.nodes) {
            let (now_us, deaf_to) = (self.now_us, self.partitioned_senders_mask(node));
            let after = state(self.node(node), NodeState { deaf_to, ..*before }, now_us);
            if !after.differs_from(before) {
                continue;
            }
            for (sign, words) in unreported_transitions(before, &after) {
                self.trace_with_role(Party::Node(node), TraceEventKind::Turn(sign, words));
            }
            self.trace_with_role(Party::Node(node), TraceEventKind::State(after));
            *before = after;
        }
    }

    fn partitioned_senders_mask(&self, node: u64) -> u64 {
        let others = (1..=self.scenario.machines()).filter(|other| *other != node);
        let cut =
            others.filter(|other| !self.links.is_up(Address::Node(*other), Address::Node(node)));
        cut.map(|other| 1 << (other - 1)).sum()
    }

    fn trace_operations(&mut self, told: &mut LastTraced) {
        let begun = told.operations..self.own.history.operations.len();
        told.operations = begun.end;
        for operation in begun {
            let one = &self.own.history.operations[operation];
            let (client, what) = (one.client, format::action(&one.action));
            self.trace_with_role(Party::Client(client), TraceEventKind::Asks { operation, what });
            told.unanswered.push(operation);
        }
        told.unanswered.retain(|operation| {
            let one = &self.own.history.operations[*operation];
            if one.outcome == Outcome::Unknown {
                return true;
            }
            let (client, what) = (one.client, format::outcome(&one.outcome));
            self.trace_with_role(
                Party::Client(client),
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
        ClientRequest::QueryHere(query) => format!("{}, here", format_query(query)),
        ClientRequest::QueryStale(query) => format!("{}, however old", format_query(query)),
        ClientRequest::Deed(deed) => format!("{deed:?}"),
        ClientRequest::OfUser(id, block) => format!("{}, as user {id}", format::block(block)),
        ClientRequest::Access(change) => format!("{change:?}"),
        ClientRequest::Watch { query, timeout_us } => {
            format!("{}, wait {} ms", format_query(query), timeout_us / 1_000)
        }
    }
}

fn format_query(query: &[u8]) -> String {
    let query = envelope::decode_query(query);
    query.map_or_else(|_| "a bad query".to_owned(), |query| format::query(&query))
}

/// A machine's state for the trace. A stopped node keeps its last values.
fn state(machine: &Node, before: NodeState, now_us: u64) -> NodeState {
    let clock_ms = machine.clock.wall_ahead_us(now_us) / 1_000;
    let state = NodeState { role: machine.role_now(), life: machine.life, clock_ms, ..before };
    machine.replica.as_ref().map_or(state, |replica| state.with_numbers_of(replica))
}

/// Describes, for the trace, the changes between two node states for which the node emits no event.
fn unreported_transitions(before: &NodeState, after: &NodeState) -> Vec<(NodeEventKind, String)> {
    let mut found = Vec::new();
    let (is_up, was_up) = (after.role != Role::Down, before.role != Role::Down);
    if was_up && (!is_up || after.life != before.life) {
        found.push((NodeEventKind::Crashes, format!("crashes, life {}", before.life)));
    }
    if is_up && (!was_up || after.life != before.life) {
        found.push((NodeEventKind::Starts, format!("starts, life {}", after.life)));
    }
    if !is_up && !was_up && after.life != before.life {
        found.push((NodeEventKind::Refuses, "cannot start on what is left of its disk".to_owned()));
    }
    match (before.role == Role::Paused, after.role == Role::Paused) {
        (false, true) => found.push((NodeEventKind::Pauses, "stands still".to_owned())),
        (true, false) if is_up => found.push((NodeEventKind::Resumes, "goes on".to_owned())),
        (true, false) | (true, true) | (false, false) => {}
    }
    let has_voted = (after.term, after.vote) != (before.term, before.vote) && after.vote != 0;
    if has_voted && after.vote != after.leader && !matches!(after.role, Role::Candidate) {
        let NodeState { vote, term, log: (_, last), log_term, .. } = after;
        let own = format!("its own log ends at {last} of t{log_term}");
        found.push((NodeEventKind::Votes, format!("votes for n{vote} in term {term}, {own}")));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_back_within_one_event_has_crashed_and_started() {
        let state = |role, life| NodeState { role, life, ..NodeState::default() };
        let signs = |before, after| -> Vec<NodeEventKind> {
            unreported_transitions(&before, &after).into_iter().map(|(sign, _)| sign).collect()
        };
        let follower = |life| state(Role::Follower, life);
        assert_eq!(
            signs(follower(1), follower(2)),
            [NodeEventKind::Crashes, NodeEventKind::Starts]
        );
        assert_eq!(signs(follower(1), state(Role::Down, 1)), [NodeEventKind::Crashes]);
        assert_eq!(signs(state(Role::Down, 1), state(Role::Down, 2)), [NodeEventKind::Refuses]);
        assert_eq!(signs(state(Role::Paused, 1), follower(1)), [NodeEventKind::Resumes]);
    }
}
