//! When, and how often, a call can take effect.
//!
//! A call with an invocation id takes effect once, and not after it was answered. The exception is a send's first
//! attempt if the node has not yet seen the client disconnect: the node cannot tell it from another caller's send, so
//! the messages may be stored twice. Without an id, each attempt that was written and not answered may take effect at
//! any later time.

use super::super::history::{Action, Attempt, AttemptResult, Call, NEVER_US, Reply, SECOND_US};
use std::ops::Deref;

/// A call, with what its attempts imply about when and how often it took effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Effect<'a> {
    call: &'a Call,
    /// Whether another, identical call has the same invocation id.
    pub(super) has_twin: bool,
    /// Whether the server may have mistaken this call for a retry of an identical call, and returned that call's
    /// answer.
    pub(super) may_be_merged: bool,
}

impl<'a> Effect<'a> {
    pub(super) fn from_call(call: &'a Call, calls: &[Call]) -> Self {
        let is_twin = |other: &&Call| {
            other.number != call.number
                && call.invocation.is_some()
                && (other.invocation, other.queue) == (call.invocation, call.queue)
                && other.action == call.action
        };
        let twins = Vec::from_iter(calls.iter().filter(is_twin));
        let may_be_merged = twins.iter().any(|twin| call.may_merge_with(twin));
        Self { call, has_twin: !twins.is_empty(), may_be_merged }
    }

    pub(super) const fn call(&self) -> &'a Call {
        self.call
    }

    /// Whether the call certainly took effect: it succeeded, and was not mistaken for a retry of another call.
    pub(super) fn surely_took_effect(&self) -> bool {
        self.is_acknowledged() && !self.may_be_merged
    }

    /// Whether the call may have taken effect.
    pub(super) fn may_have_taken_effect(&self) -> bool {
        self.is_acknowledged() || self.unanswered_attempts().next().is_some()
    }

    /// The most times that the call may have taken effect.
    pub(super) fn effects_max(&self) -> usize {
        let written = self.unanswered_attempts().count() + usize::from(self.is_acknowledged());
        match self.invocation {
            Some(_) => written.min(1 + usize::from(self.is_first_disconnect_delayed())),
            None => written,
        }
    }

    /// Whether deduplication by invocation id ensures that no delayed attempt takes effect after the answer.
    fn is_final_once_answered(&self) -> bool {
        self.invocation.is_some()
            && self.is_acknowledged()
            && !self.is_first_disconnect_delayed()
            && !(self.has_twin && self.action.stores_messages())
    }

    /// The latest time at which the call may take effect.
    pub(super) fn latest_effect_us(&self) -> u64 {
        // Creating or deleting a queue is conditional on the queue's state while the caller was connected, so a delayed
        // attempt has no effect after the response.
        let is_bounded = matches!(self.action, Action::DeleteQueue | Action::CreateQueue)
            && self.reply.is_some()
            && self.closed_us() <= self.ended_us();
        if self.unanswered_attempts().next().is_none()
            || self.is_final_once_answered()
            || is_bounded
        {
            self.ended_us()
        } else {
            NEVER_US
        }
    }

    /// For a purge or a deletion of the queue: the time after which newly sent messages must survive it.
    pub(super) fn removal_cutoff_us(&self) -> u64 {
        match self.action {
            Action::Purge => self.latest_effect_us().min(self.closed_us()),
            _ => self.latest_effect_us(),
        }
    }
}

impl Deref for Effect<'_> {
    type Target = Call;

    fn deref(&self) -> &Call {
        self.call
    }
}

impl Call {
    pub(super) fn began_us(&self) -> u64 {
        self.attempts[0].began_us
    }

    pub(super) fn last(&self) -> &Attempt {
        self.attempts.last().expect("a call has an attempt")
    }

    pub(super) fn ended_us(&self) -> u64 {
        self.last().ended_us
    }

    /// How long the server may wait before it answers.
    pub(in super::super) const fn wait_us(&self) -> u64 {
        match self.action {
            Action::Receive { wait_s, .. } => wait_s * SECOND_US,
            _ => 0,
        }
    }

    /// The attempts whose request was sent in full but got no final response.
    pub(super) fn unanswered_attempts(&self) -> impl Iterator<Item = &Attempt> {
        let count = self.attempts.len() - usize::from(self.reply.is_some());
        self.attempts[..count].iter().filter(|attempt| attempt.written_us.is_some())
    }

    /// Whether the server may mistake one of two calls for a retry of the other, assuming that their requests are
    /// equal.
    pub(super) fn may_merge_with(&self, other: &Self) -> bool {
        let is_plainly_first = |call: &Self| {
            call.attempts.len() == 1 && call.invocation.is_some_and(|it| it.is_numbered)
        };
        self.invocation.is_some()
            && self.invocation == other.invocation
            && !(is_plainly_first(self) && is_plainly_first(other))
    }

    fn is_acknowledged(&self) -> bool {
        self.reply.as_ref().is_some_and(|reply| !matches!(reply, Reply::NoQueue | Reply::Refused))
    }

    fn closed_us(&self) -> u64 {
        self.attempts.iter().map(|attempt| attempt.closed_us).fold(0, u64::max)
    }

    fn is_first_disconnect_delayed(&self) -> bool {
        let first = &self.attempts[0];
        self.action.stores_messages()
            && self.invocation.is_some_and(|it| it.is_numbered)
            && first.end == AttemptResult::GaveUp
            && first.written_us.is_some()
            && first.closed_us > first.ended_us
    }
}
