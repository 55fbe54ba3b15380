//! Writes the changes of the nodes' states to the readable trace. Next: `crate::trace` for the steps.

use super::node::Node;
use super::queues::USERS_CLIENT_ID;
use super::world::{SimulationTest, World};
use crate::scenario::tape::Address;
use crate::trace::{NodeEventKind, NodeState, Party, Role, Step, TraceEventKind};
use engine::state_machine::StateMachine;

impl From<Address> for Party {
    fn from(address: Address) -> Self {
        match address {
            Address::Node(node) => Self::Node(node),
            Address::Client(USERS_CLIENT_ID) => Self::Program("user".to_owned()),
            Address::Client(client) => Self::Client(client),
            Address::Operator => Self::Operator,
        }
    }
}

impl<T: SimulationTest> World<'_, T> {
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

    /// Traces the nodes whose state differs from what was last `told`.
    pub(super) fn trace_nodes(&mut self, told: &mut Vec<NodeState>) {
        told.resize(self.nodes.len(), NodeState::default());
        for (node, before) in (1..).zip(told) {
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
}

/// A machine's state for the trace. A stopped node keeps its last values.
fn state(machine: &Node<impl StateMachine>, before: NodeState, now_us: u64) -> NodeState {
    let clock_ms = machine.clock.wall_ahead_us(now_us) / 1_000;
    let state = NodeState { role: machine.role_now(), life: machine.life, clock_ms, ..before };
    machine.replica.as_ref().map_or(state, |replica| state.with_numbers_of(replica))
}

/// Describes, for the trace, the changes between two node states for which the node emits no event.
fn unreported_transitions(before: &NodeState, after: &NodeState) -> Vec<(NodeEventKind, String)> {
    let mut found = Vec::new();
    let (is_up, was_up) = (after.role != Role::Down, before.role != Role::Down);
    if was_up && (!is_up || after.life != before.life) {
        found.push((NodeEventKind::Crashes, format!("crashes in incarnation {}", before.life)));
    }
    if is_up && (!was_up || after.life != before.life) {
        found.push((NodeEventKind::Starts, format!("starts incarnation {}", after.life)));
    }
    if !is_up && !was_up && after.life != before.life {
        found.push((NodeEventKind::Refuses, "cannot start on its faulty disk".to_owned()));
    }
    match (before.role == Role::Paused, after.role == Role::Paused) {
        (false, true) => found.push((NodeEventKind::Pauses, "is paused".to_owned())),
        (true, false) if is_up => found.push((NodeEventKind::Resumes, "resumes".to_owned())),
        (true, false) | (true, true) | (false, false) => {}
    }
    let has_voted = (after.term, after.vote) != (before.term, before.vote) && after.vote != 0;
    if has_voted && after.vote != after.leader && !matches!(after.role, Role::Candidate) {
        let NodeState { vote, term, log: (_, last), log_term, .. } = after;
        let own = format!("its own last entry is {last} of term {log_term}");
        found.push((NodeEventKind::Votes, format!("votes for n{vote} in term {term}; {own}")));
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
