//! What the test of a user's state machine needs from the user's side: machines, and what clients do.
//!
//! Unstable. `random_operations` implements it for [`Simulation`](super::Simulation), and the crate `embed` for typed machines.

use super::client::Operation;
use crate::checkers::oracle::Violation;
use crate::support::streams::Stream;
use engine::ids::NodeId;
use engine::state_machine::StateMachine;

/// The reply type of an application's machines.
pub type ReplyOf<A> = <<A as Application>::Machine as StateMachine>::Reply;

/// How a node's reply is compared with the reference copy's, and shown when they differ.
#[derive(Debug)]
pub struct ReplyFormat<R> {
    /// Whether two replies mean the same.
    pub is_same: fn(&R, &R) -> bool,
    /// A reply in words.
    pub describe: fn(&R) -> String,
}

/// What a client does next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientStep {
    /// It sends this, and retries until it is answered.
    Ask(Operation),
    /// It does nothing before this time, in microseconds.
    SleepUntil(u64),
    /// It has nothing left to do.
    Rest,
}

/// A state machine under test, with its clients.
#[allow(unused_variables, reason = "the defaults ignore their arguments")]
pub trait Application {
    /// What the nodes run.
    type Machine: StateMachine;
    /// What applies the committed log once, without any fault.
    type Reference: StateMachine<Reply = ReplyOf<Self>>;

    /// Makes the reference copy.
    fn reference(&mut self) -> Self::Reference;
    /// Makes the machine of a node whose process starts.
    fn start(&mut self, node: NodeId, now_us: u64) -> Result<Self::Machine, Violation>;
    /// Checks the reference copy after an entry, and returns why it is wrong.
    fn check_reference(&mut self, reference: &Self::Reference) -> Result<(), String> {
        Ok(())
    }
    /// Takes a violation that the application has found by itself.
    fn take_violation(&mut self, now_us: u64) -> Result<(), Violation> {
        Ok(())
    }

    /// Whether the machine has a worker of its own.
    const IS_DETACHED: bool = false;

    /// The next step of a client without an operation.
    fn next_step(&mut self, client: u64, now_us: u64, stream: &mut Stream) -> ClientStep;

    /// A client's operation has ended; without a reply if its outcome is unknown.
    fn on_reply(&mut self, client: u64, reply: Option<ReplyOf<Self>>);
    /// The faults have ended, and the clients should come to an end.
    fn on_faults_end(&mut self);
    /// Whether a client has come to its end.
    fn is_finished(&self, client: u64) -> bool;
    /// An operation in words.
    fn describe(&self, operation: &Operation) -> String {
        format!("{operation:?}")
    }

    /// A reply in words, for a trace.
    fn describe_reply(&self, reply: &ReplyOf<Self>) -> String {
        (self.reply_format().describe)(reply)
    }

    /// Replies that are still encoded need more than the default, which is their `PartialEq` and `Debug`.
    fn reply_format(&self) -> ReplyFormat<ReplyOf<Self>> {
        ReplyFormat { is_same: PartialEq::eq, describe: |reply| format!("{reply:?}") }
    }

    /// Whether a node's machine has work to do beside the loop.
    fn has_work(&self, node: NodeId) -> bool {
        false
    }
    /// Does a step of that work, and returns whether the power has failed during it.
    fn work(&mut self, node: NodeId) -> bool {
        false
    }
    /// A node loses power, and so does the store of its machine.
    fn on_power_failure(&mut self, node: NodeId) {}
}
