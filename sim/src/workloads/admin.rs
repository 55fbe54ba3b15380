//! A simulated operator: makes random membership changes and transfers of leadership.
//!
//! Owns the choice of the next request, from a seeded stream and the current membership. Used by the lockstep and
//! madsim simulations; knows nothing of nodes, retries or answers. Each spare's address is added once, in order, so
//! that the node id that the log assigns matches the machine at that address.
//! Next: `scenario::Admin` for the settings.

pub use crate::scenario::tape::OperatorAction;

use crate::scenario::Scenario;
use crate::support::streams::Stream;
use engine::ids::NodeId;
use engine::raft::{Change, ChangeRequest, Leave, Membership, Step};

/// No learner is promoted once the group has this many voters: larger groups only slow the simulation down.
const VOTERS_MAX: usize = 5;

/// Draws the operator's requests at random.
#[derive(Clone, Debug)]
pub struct Operator {
    seed: u64,
    /// Number of operator requests started so far. Each request has its own random stream.
    deeds: u64,
    stream: Stream,
    pause_us: u64,
    address: fn(u64) -> String,
    /// The next spare machine that is not in the cluster yet.
    next_spare: u64,
    spares_end: u64,
}

impl Operator {
    /// Creates the operator for a scenario; `address` maps a node's number to its network address.
    #[must_use]
    pub fn new(scenario: &Scenario, address: fn(u64) -> String) -> Self {
        Self {
            seed: scenario.seed,
            deeds: 0,
            stream: Stream::decision(scenario.seed, "deed", [0]),
            pause_us: scenario.admin.pause_ms * 1_000,
            address,
            next_spare: scenario.nodes + 1,
            spares_end: scenario.nodes + scenario.spares + 1,
        }
    }

    /// Switches to the next request's random stream, and draws a pause between requests, in microseconds.
    pub fn draw_pause_us(&mut self) -> u64 {
        self.deeds += 1;
        self.stream = Stream::decision(self.seed, "deed", [self.deeds]);
        self.stream.between(1, 2 * self.pause_us.max(1))
    }

    /// Whether to retry a request that was refused or not answered.
    pub fn draws_retry(&mut self) -> bool {
        !self.stream.one_in(4)
    }

    /// Picks the random node, from 1 to `machines`, that gets the operator's request.
    pub fn draw_target(&mut self, machines: u64) -> u64 {
        self.stream.between(1, machines)
    }

    /// Stops the operator from adding any more spare nodes to the cluster.
    pub fn forget_spares(&mut self) {
        self.next_spare = self.spares_end;
    }

    /// Draws the next request; `None` if the drawn change is impossible in this membership.
    pub fn draw(&mut self, membership: &Membership) -> Option<OperatorAction> {
        if membership.is_joint() {
            return Some(OperatorAction::Change(self.draw_leave_or_cancel()));
        }
        let steps = match self.stream.weighted(&[4, 2, 3, 3, 3, 3, 3, 6]) {
            0 => self.add(true),
            1 => self.add(false),
            2 => self.promote(membership),
            3 => self.demote(membership),
            4 => self.remove(membership),
            5 => self.replace(membership),
            6 => self.add_promote_and_demote(membership),
            _ => return Some(OperatorAction::Transfer(self.draw_transfer_target(membership))),
        };
        let leave = if self.stream.one_in(3) { Leave::Explicit } else { Leave::Automatic };
        (!steps.is_empty())
            .then_some(OperatorAction::Change(ChangeRequest::Change(Change { steps, leave })))
    }

    fn draw_leave_or_cancel(&mut self) -> ChangeRequest {
        if self.stream.one_in(3) { ChangeRequest::Cancel } else { ChangeRequest::Leave }
    }

    fn draw_transfer_target(&mut self, membership: &Membership) -> Option<NodeId> {
        let voters: Vec<NodeId> = membership.voters().collect();
        (!self.stream.one_in(3)).then(|| self.stream.pick(&voters))
    }

    fn add(&mut self, is_joining: bool) -> Vec<Step> {
        if self.next_spare == self.spares_end {
            return Vec::new();
        }
        let address = (self.address)(self.next_spare);
        self.next_spare += 1;
        vec![Step::Add { address, claim: None, is_joining }]
    }

    fn promote(&mut self, membership: &Membership) -> Vec<Step> {
        let learners: Vec<NodeId> = membership.learners().collect();
        if learners.is_empty() || membership.incoming().len() >= VOTERS_MAX {
            return Vec::new();
        }
        vec![Step::Promote(self.stream.pick(&learners))]
    }

    fn demote(&mut self, membership: &Membership) -> Vec<Step> {
        match membership.incoming() {
            [] | [_] => Vec::new(),
            voters => vec![Step::Demote(self.stream.pick(voters))],
        }
    }

    fn remove(&mut self, membership: &Membership) -> Vec<Step> {
        let members: Vec<NodeId> = membership.members().iter().map(|member| member.node).collect();
        let node = self.stream.pick(&members);
        let is_last_voter = membership.incoming() == [node];
        if is_last_voter { Vec::new() } else { vec![Step::Remove(node)] }
    }

    /// The steps that replace a random voter with a learner. If there is no learner, adds one instead.
    fn replace(&mut self, membership: &Membership) -> Vec<Step> {
        let learners: Vec<NodeId> = membership.learners().collect();
        if learners.is_empty() {
            return self.add(false);
        }
        let goes = self.stream.pick(membership.incoming());
        let out = if self.stream.one_in(2) { Step::Remove(goes) } else { Step::Demote(goes) };
        vec![Step::Promote(self.stream.pick(&learners)), out]
    }

    fn add_promote_and_demote(&mut self, membership: &Membership) -> Vec<Step> {
        let mut steps = self.add(true);
        steps.extend(self.promote(membership));
        steps.extend(self.demote(membership));
        steps
    }
}
