//! Ends the calls of a client that is denied access to the cluster, instead of retrying them until their deadline.
//!
//! The client keeps reconnecting, since an administrator may restore its access. So a call fails only if a connection
//! attempt that began after the call is denied. A command that may already have reached a leader ends with an unknown
//! outcome. Next: `peers` for denials.

use super::{Driver, Session};
use crate::handover::{IdempotentRequest, Caller, Route};
use tokio::time::Instant;

impl Driver {
    pub(super) fn end_denied(&mut self, now: Instant) {
        // The leader's denial is enough: a lagging follower may not have disconnected this client yet.
        let by_leader = self.leadership.candidate().and_then(|node| self.peers.denial_by(node));
        let by_all = self.peers.denial();
        let Some(denial) = by_leader.as_ref().or(by_all.as_ref()) else { return };
        let is_denied = |caller: &Caller| caller.began() <= denial.since;
        while let Some(call) = self.waiting.pop_front() {
            if !is_denied(&call.caller) {
                self.waiting.push_front(call);
                break;
            }
            call.caller.end_denied(denial.words);
        }
        if let Session::Open(window) = &mut self.session {
            window.abandon(is_denied, |caller| caller.fail_as_revoked(now, denial.words));
        }
        let is_denied = |ask: &IdempotentRequest| match ask.route() {
            Route::Leader => ask.began() <= denial.since,
            Route::Node(_) | Route::Anybody => {
                by_all.as_ref().is_some_and(|denial| ask.began() <= denial.since)
            }
        };
        self.asks
            .take_waiting(is_denied)
            .into_iter()
            .for_each(|ask| ask.end_denied(now, denial.words));
    }
}
