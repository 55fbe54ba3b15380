//! Serves a state machine that does its work beside the loop, so that slow application code delays no heartbeat.
//!
//! Such a machine queues each call and returns a reply that is completed later. To the rest of the engine the command
//! is applied; only its response waits here. Next: `checkpoints`, for a machine that also keeps its state itself.

use super::{Effect, Effects, Engine, respond_all};
use crate::api::{Response, Token};
use crate::state_machine::StateMachine;
use crate::state_machine::unstable::{Detached, MachineHealth};
use alloc::collections::VecDeque;

/// Responses whose replies are not computed yet, oldest first.
pub(super) type HeldResponses<R> = VecDeque<(Token, Response<R>)>;

fn is_pending<R>(machine: &dyn Detached<R>, response: &Response<R>) -> bool {
    match response {
        Response::Applied { results, .. } => {
            results.iter().rev().flatten().any(|it| machine.is_pending(it))
        }
        Response::Answer { reply, .. } | Response::Stale { reply, .. } => machine.is_pending(reply),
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
        if self
            .machine
            .detached()
            .is_some_and(|it| !self.held.is_empty() || is_pending(it, &response))
        {
            self.held.push_back((token, response));
        } else {
            effects.push(Effect::Respond { token, response });
        }
    }

    /// Takes what the machine has done since the last turn.
    #[inline]
    pub(super) fn poll_detached_machine(&mut self, effects: &mut Effects<S>) {
        let Some(machine) = self.machine.detached_mut() else {
            return self.reads.unwatched.clear();
        };
        self.reads.unwatched.drain(..).for_each(|key| machine.unwatch(key));
        if let Some(reason) = machine.failure() {
            return self.fail_without_disk_fault(reason, effects);
        }
        self.stalls.observe_worker(machine.progress(), machine.stall_timeout(), self.turned_at);
        // Its caller would otherwise take the query to the next member, and stall that too.
        if self.stalls.is_worker_stalled && self.raft.membership().members().len() > 1 {
            machine.abort_query();
        }
        while self.held.front().is_some_and(|(_, response)| !is_pending(machine, response)) {
            let (token, response) = self.held.pop_front().expect("checked above");
            effects.push(Effect::Respond { token, response });
        }
        if self.stalls.is_worker_stalled && !self.raft.is_leader() {
            self.redirect_queries(effects);
            let retry = Response::Unknown { leader: self.raft.leader() };
            respond_all(self.held.drain(..).map(|(token, _)| token), &retry, effects);
        }
        self.wake_watchers(effects);
    }

    pub(crate) fn machine_health(&self) -> MachineHealth {
        let snapshot_error = self.snapshots.discarded.as_ref().map(|it| it.error.clone());
        MachineHealth { is_stalled: self.stalls.is_worker_stalled, snapshot_error }
    }
}
