//! A [`Simulation`](super::Simulation) as an [`Application`]: operations are drawn at random, whatever the replies.

use super::application::{Application, ClientStep};
use super::client::Operation;
use crate::checkers::oracle::Violation;
use crate::support::streams::Stream;
use crate::sweep;
use engine::ids::NodeId;
use engine::state_machine::StateMachine;

/// The node id of the reference copy, which never fails.
pub(super) const REFERENCE_NODE: NodeId = NodeId(0);

pub(super) struct RandomOperations<'r, S> {
    pub(super) make: &'r dyn Fn(NodeId) -> S,
    pub(super) invariant: &'r dyn Fn(&S),
    pub(super) draw: &'r mut dyn FnMut(&mut Stream) -> Operation,
    /// Once the faults have ended: the clients that were served since.
    pub(super) served: Option<Vec<u64>>,
}

impl<S: StateMachine> Application for RandomOperations<'_, S> {
    type Machine = S;
    type Reference = S;

    fn reference(&mut self) -> S {
        (self.make)(REFERENCE_NODE)
    }

    fn start(&mut self, node: NodeId, _: u64) -> Result<S, Violation> {
        Ok((self.make)(node))
    }

    fn check_reference(&mut self, reference: &S) -> Result<(), String> {
        sweep::catch_panic(|| (self.invariant)(reference))
    }

    fn next_step(&mut self, client: u64, _: u64, stream: &mut Stream) -> ClientStep {
        if self.is_finished(client) {
            ClientStep::Rest
        } else {
            ClientStep::Ask((self.draw)(stream))
        }
    }

    fn on_reply(&mut self, client: u64, _: Option<S::Reply>) {
        self.served.iter_mut().for_each(|served| served.push(client));
    }

    fn on_faults_end(&mut self) {
        self.served = Some(Vec::new());
    }

    fn is_finished(&self, client: u64) -> bool {
        self.served.as_ref().is_some_and(|served| served.contains(&client))
    }
}
