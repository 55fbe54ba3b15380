//! Bounds the message bodies in responses that clients have not read yet.
//!
//! A response that finds no room is not built, and its client asks again. A command has taken effect by then, and the
//! retry gets its reply from the session. Unlike a queue of responses, this costs nothing for a client that has stalled.

use super::Engine;
use crate::api::{LimitedResource, Rejection, Response};
use crate::ids::NodeId;
use crate::state_machine::StateMachine;

/// The bytes of unread responses, and their limit.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct ResponseBudget {
    pub used: u64,
    pub max: u64,
}

impl ResponseBudget {
    pub(super) const UNLIMITED: Self = Self { used: 0, max: u64::MAX };

    /// Whether a response may be added. Small ones may go up to twice the limit, so large ones cannot starve them.
    #[must_use]
    pub fn admits(&self, bytes: u64) -> bool {
        self.used < self.max || bytes <= self.max / 256 && self.used / 2 < self.max
    }

    /// What a request without effect gets in place of its response.
    #[must_use]
    pub fn rejection(&self) -> Rejection {
        Rejection::Full { what: LimitedResource::WaitingBytes, used: self.used, max: self.max }
    }

    /// What makes a client ask for `response` again.
    #[must_use]
    pub fn substitute_for<R>(&self, response: &Response<R>, leader: Option<NodeId>) -> Response<R> {
        if matches!(
            response,
            Response::Answer { .. } | Response::Stale { .. } | Response::Backup { .. }
        ) {
            return Response::Rejected(self.rejection());
        }
        Response::Unknown { leader }
    }
}

impl<S: StateMachine> Engine<S> {
    pub(crate) fn set_response_budget(&mut self, budget: ResponseBudget) {
        self.response_budget =
            ResponseBudget { used: budget.used + self.bodies.waiting_bytes(), ..budget };
    }
}
