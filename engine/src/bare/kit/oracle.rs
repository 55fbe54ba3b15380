//! The kit's state machine, and the safety checks: compares all that nodes do with one history of commands.
//!
//! Owns the requests and the first violation. Next: `world` for the check of convergence.

use super::failure::{Check, Report};
use crate::bare::action::Outcome;
use crate::ids::{LogIndex, NodeId, Term, Token};
use crate::raft::Membership;
use crate::time::Micros;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The state machine: the number of commands applied, and a hash of them.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct State {
    pub(super) count: usize,
    hash: u64,
}

impl State {
    /// The state several times over, so that snapshots have various sizes and take several messages.
    pub(super) fn encode(self) -> Vec<u8> {
        [self.count as u64, self.hash].map(u64::to_le_bytes).concat().repeat(1 + self.count % 16)
    }
}

/// The command of a request: its token, one or more times.
pub(super) fn command(token: Token) -> Vec<u8> {
    token.0.to_le_bytes().repeat(1 + (token.0 % 7) as usize)
}

fn number_at_start(bytes: &[u8]) -> Option<usize> {
    usize::try_from(u64::from_le_bytes(*bytes.first_chunk()?)).ok()
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Response {
    Done,
    Failed(Outcome),
}

pub(super) struct Request {
    pub(super) node: NodeId,
    /// For a read, how many commands it must see.
    pub(super) must_see: Option<usize>,
    pub(super) response: Option<Response>,
    is_applied: bool,
}

pub(super) struct Oracle<'a> {
    pub(super) now: Micros,
    pub(super) report: &'a mut Report,
    pub(super) events: Vec<(Micros, String)>,
    pub(super) violation: Option<(Check, String)>,
    /// By token.
    pub(super) requests: Vec<Request>,
    /// The newest that any node has reported as committed.
    pub(super) members: (LogIndex, Membership),
    /// Each command with the node that applied it first, and the state after it.
    history: Vec<(Token, NodeId, State)>,
    /// How many commands of the history clients know of, from acknowledgements and reads.
    seen_count: usize,
    leaders: BTreeMap<Term, NodeId>,
}

impl<'a> Oracle<'a> {
    pub(super) fn new(initial: Membership, report: &'a mut Report) -> Self {
        Self {
            now: Micros::ZERO,
            report,
            events: vec![(Micros::ZERO, format!("the voters are {}", list(initial.voters())))],
            violation: None,
            requests: Vec::new(),
            members: (LogIndex::ZERO, initial),
            history: Vec::new(),
            seen_count: 0,
            leaders: BTreeMap::new(),
        }
    }

    pub(super) fn note(&mut self, event: String) {
        if self.violation.is_none() {
            self.events.push((self.now, event));
        }
    }

    pub(super) fn violate(&mut self, check: Check, detail: String) {
        self.violation.get_or_insert((check, format!("at {} ms, {detail}", self.now.as_millis())));
    }

    pub(super) fn command_count(&self) -> usize {
        self.history.len()
    }

    pub(super) fn begin_request(&mut self, node: NodeId, is_read: bool) -> Token {
        let must_see = is_read.then_some(self.seen_count);
        self.requests.push(Request { node, must_see, response: None, is_applied: false });
        Token(self.requests.len() as u64 - 1)
    }

    pub(super) fn on_leading(&mut self, node: NodeId, term: Term) {
        match self.leaders.insert(term, node) {
            None => {
                self.report.elections += 1;
                self.note(format!("node {node} leads term {term}"));
            }
            Some(other) if other != node => {
                let detail = format!("nodes {other} and {node} have both led term {term}");
                self.violate(Check::ElectionSafety, detail);
            }
            Some(_) => {}
        }
    }

    pub(super) fn on_members(&mut self, index: LogIndex, members: &Membership) {
        if index > self.members.0 {
            self.members = (index, members.clone());
            self.report.memberships += 1;
            let (voters, learners) = (list(members.voters()), list(members.learners()));
            self.note(format!("entry {index} has the voters {voters} and the learners {learners}"));
        }
    }

    pub(super) fn apply(
        &mut self,
        node: NodeId,
        state: &mut State,
        bytes: &[u8],
        token: Option<Token>,
    ) {
        let is_proposed = |id: &usize| {
            let is_command = self.requests.get(*id).is_some_and(|it| it.must_see.is_none());
            is_command && command(Token(*id as u64)) == bytes
        };
        let Some(id) = number_at_start(bytes).filter(is_proposed) else {
            let detail = format!("node {node} applies {bytes:?}, which nobody proposed");
            return self.violate(Check::StateMachineSafety, detail);
        };
        let (own, position) = (Token(id as u64), state.count + 1);
        *state = State { count: position, hash: xxh3_64_with_seed(bytes, state.hash) };
        match self.history.get(position - 1) {
            Some((first, by, _)) if *first != own => {
                let (check, known) = match position <= self.seen_count {
                    true => (Check::Durability, ", which a client has seen"),
                    false => (Check::StateMachineSafety, ""),
                };
                let detail = format!(
                    "node {node} applies command {id} at position {position}, where node {by} applied command {}{known}",
                    first.0
                );
                return self.violate(check, detail);
            }
            Some(_) => {}
            None => {
                self.history.push((own, node, *state));
                if core::mem::replace(&mut self.requests[id].is_applied, true) {
                    let detail = format!("node {node} applies command {id} a second time");
                    self.violate(Check::StateMachineSafety, detail);
                }
                self.check_has_no_effect(id);
            }
        }
        if token == Some(own) {
            self.respond(node, own, Response::Done);
            self.seen_count = self.seen_count.max(position);
            self.report.commands += 1;
        } else if let Some(Token(other)) = token {
            let detail = format!("node {node} answers request {other} with command {id}");
            self.violate(Check::Responses, detail);
        }
    }

    pub(super) fn restore(&mut self, node: NodeId, state: &mut State, snapshot: &[u8]) {
        let found = number_at_start(snapshot).and_then(|count| match count.checked_sub(1) {
            Some(at) => self.history.get(at).map(|(.., state)| *state),
            None => Some(State::default()),
        });
        let Some(found) = found.filter(|it| it.encode() == snapshot) else {
            let detail = format!("node {node} restores a snapshot that no node has taken");
            return self.violate(Check::StateMachineSafety, detail);
        };
        *state = found;
        self.report.restores += 1;
        self.note(format!("node {node} restores a snapshot of {} commands", found.count));
    }

    pub(super) fn answer(&mut self, node: NodeId, state: State, token: Token) {
        let Some(id) = self.respond(node, token, Response::Done) else { return };
        match self.requests[id].must_see {
            Some(must_see) if state.count < must_see => {
                let detail = format!(
                    "node {node} answers read {id} from {} commands, but clients had seen {must_see} before it began",
                    state.count
                );
                self.violate(Check::LinearizableReads, detail);
            }
            Some(_) => {
                self.seen_count = self.seen_count.max(state.count);
                self.report.reads += 1;
            }
            None => self
                .violate(Check::Responses, format!("node {node} answers command {id} as a read")),
        }
    }

    /// Returns the request's place, if it was waiting on this node.
    pub(super) fn respond(&mut self, node: NodeId, token: Token, with: Response) -> Option<usize> {
        let id = usize::try_from(token.0).unwrap_or(usize::MAX);
        let waiting =
            self.requests.get_mut(id).filter(|it| it.node == node && it.response.is_none());
        let Some(request) = waiting else {
            let detail = format!("node {node} answers request {id}, which does not wait there");
            self.violate(Check::Responses, detail);
            return None;
        };
        request.response = Some(with);
        self.check_has_no_effect(id);
        Some(id)
    }

    fn check_has_no_effect(&mut self, id: usize) {
        let Request { node, response, is_applied, .. } = self.requests[id];
        if is_applied && response == Some(Response::Failed(Outcome::NoEffect)) {
            let detail =
                format!("command {id} is applied, but node {node} says that it has no effect");
            self.violate(Check::Responses, detail);
        }
    }
}

pub(super) fn list(nodes: impl IntoIterator<Item = NodeId>) -> String {
    format!("{:?}", Vec::from_iter(nodes.into_iter().map(|node| node.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    /// The check that fails when node A has applied command 0 of the commands 0 and 1, and then this happens.
    fn verdict(happen: impl FnOnce(&mut Oracle<'_>, &mut State)) -> Option<Check> {
        let (mut report, mut state) = (Report::default(), State::default());
        let mut oracle = Oracle::new(Membership::default(), &mut report);
        let tokens = [A, A].map(|node| oracle.begin_request(node, false));
        oracle.apply(A, &mut state, &command(tokens[0]), None);
        oracle.on_leading(A, Term(1));
        happen(&mut oracle, &mut state);
        oracle.violation.map(|(check, _)| check)
    }

    #[test]
    fn each_violation_fails_its_own_check() {
        let [first, second] = [Token(0), Token(1)].map(command);
        let diverge = |it: &mut Oracle<'_>| it.apply(B, &mut State::default(), &second, None);
        let read = |it: &mut Oracle<'_>, node, state| {
            let token = it.begin_request(node, true);
            it.answer(node, state, token);
        };
        let unsafe_state = Some(Check::StateMachineSafety);
        assert_eq!(verdict(|it, state| it.apply(A, state, &second, Some(Token(1)))), None);
        assert_eq!(verdict(|it, _| it.on_leading(B, Term(1))), Some(Check::ElectionSafety));
        assert_eq!(verdict(|it, _| diverge(it)), unsafe_state);
        assert_eq!(verdict(|it, state| it.apply(A, state, &first, None)), unsafe_state);
        assert_eq!(verdict(|it, state| it.apply(A, state, &second[..9], None)), unsafe_state);
        assert_eq!(verdict(|it, state| it.restore(A, state, &[0; 8])), unsafe_state);
        let lost = verdict(|it, state| {
            read(it, A, *state);
            diverge(it);
        });
        assert_eq!(lost, Some(Check::Durability));
        let stale = verdict(|it, state| {
            read(it, A, *state);
            read(it, B, State::default());
        });
        assert_eq!(stale, Some(Check::LinearizableReads));
        let (untrue, no_effect) = (Some(Check::Responses), Response::Failed(Outcome::NoEffect));
        assert_eq!(verdict(|it, state| it.apply(A, state, &second, Some(Token(0)))), untrue);
        assert_eq!(verdict(|it, _| _ = it.respond(A, Token(0), no_effect)), untrue);
        assert_eq!(verdict(|it, _| _ = it.respond(B, Token(1), no_effect)), untrue);
    }
}
