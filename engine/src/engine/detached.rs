//! Serves a state machine that does its work beside the loop, so that slow application code delays no heartbeat.
//!
//! Such a machine queues each call and returns a reply that is completed later. To the rest of the engine the command
//! is applied; only its response waits here. Next: `checkpoints`, for a machine that also keeps its state itself.

use super::{Effect, Effects, Engine};
use crate::api::{Response, Token};
use crate::state_machine::StateMachine;
use alloc::collections::VecDeque;

/// Responses whose replies are not computed yet, oldest first.
pub(super) type HeldResponses<R> = VecDeque<(Token, Response<R>)>;

fn is_pending<S: StateMachine>(response: &Response<S::Reply>) -> bool {
    match response {
        Response::Applied { results, .. } => results.iter().rev().flatten().any(S::is_pending),
        Response::Answer { reply, .. } | Response::Stale { reply, .. } => S::is_pending(reply),
        _ => false,
    }
}

impl<S: StateMachine> Engine<S> {
    /// Sends a response as soon as its replies are computed, and after those that were held before it.
    #[inline]
    pub(super) fn respond_when_computed(
        &mut self,
        token: Token,
        response: Response<S::Reply>,
        effects: &mut Effects<S>,
    ) {
        if S::IS_DETACHED && (!self.held.is_empty() || is_pending::<S>(&response)) {
            self.held.push_back((token, response));
        } else {
            effects.push(Effect::Respond { token, response });
        }
    }

    /// Takes what the machine has done since the last turn.
    #[inline]
    pub(super) fn poll_detached_machine(&mut self, effects: &mut Effects<S>) {
        for key in self.reads.unwatched.drain(..) {
            self.machine.unwatch(key);
        }
        if !S::IS_DETACHED {
            return;
        }
        if let Some(reason) = self.machine.failure() {
            return self.fail_without_disk_fault(reason, effects);
        }
        while self.held.front().is_some_and(|(_, response)| !is_pending::<S>(response)) {
            let (token, response) = self.held.pop_front().expect("checked above");
            effects.push(Effect::Respond { token, response });
        }
        self.wake_watchers(effects);
    }
}
