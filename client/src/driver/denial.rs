//! Ends the calls of a client that is denied access, or whose cluster is gone, instead of retrying until their deadline.
//!
//! The client keeps reconnecting, since an administrator may restore its access. So a call fails only if a connection
//! attempt that began after the call is denied. A command that may already have reached a leader ends with an unknown
//! outcome. Next: `peers` for denials.

use super::{Driver, Session};
use crate::error::REPLACED;
use crate::handover::{IdempotentRequest, Route, WaitingCaller};
use tokio::time::Instant;

impl Driver {
    pub(super) fn fail_if_cluster_is_replaced(&mut self) {
        let Some(since) = self.peers.replaced_since() else { return };
        let is_futile = |caller: &WaitingCaller| caller.started_at() <= since;
        while let Some(call) = self.waiting.pop_front() {
            if !is_futile(&call.caller) {
                self.waiting.push_front(call);
                break;
            }
            call.caller.reject_as_timed_out(REPLACED);
        }
        if let Session::Open(window) = &mut self.session {
            window.remove_callers(is_futile, |caller| caller.fail_with_unknown_outcome(REPLACED));
        }
        self.waits.remove_callers(is_futile, |caller, _| caller.reject_as_timed_out(REPLACED));
        for ask in self.asks.take_waiting(|ask| ask.started_at() <= since) {
            ask.fail_timed_out(REPLACED);
        }
    }

    pub(super) fn fail_as_denied(&mut self, now: Instant) {
        // Fail as soon as the leader denies access, without waiting for all nodes: a lagging follower may not have
        // disconnected this client yet.
        let by_leader = self
            .leadership
            .presumed_leader()
            .and_then(|node| self.peers.access_denial_from_node(node));
        let by_all = self.peers.denial();
        let Some(denial) = by_leader.as_ref().or(by_all.as_ref()) else { return };
        let is_denied = |caller: &WaitingCaller| caller.started_at() <= denial.since;
        while let Some(call) = self.waiting.pop_front() {
            if !is_denied(&call.caller) {
                self.waiting.push_front(call);
                break;
            }
            call.caller.fail_as_denied(denial.words);
        }
        if let Session::Open(window) = &mut self.session {
            window.remove_callers(is_denied, |caller| caller.fail_as_revoked(now, denial.words));
        }
        self.waits.remove_callers(is_denied, |caller, _| caller.fail_as_denied(denial.words));
        let is_denied = |ask: &IdempotentRequest| match ask.route() {
            Route::Leader => ask.started_at() <= denial.since,
            Route::Node(_) | Route::Anybody => {
                by_all.as_ref().is_some_and(|denial| ask.started_at() <= denial.since)
            }
        };
        self.asks
            .take_waiting(is_denied)
            .into_iter()
            .for_each(|ask| ask.fail_as_denied(now, denial.words));
    }
}
