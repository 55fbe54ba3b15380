//! Waits for messages in the user's own queue, and decides which failures end that.
//!
//! Waiting leases nothing, so the shell can stop at any moment without holding messages back.

use crate::cli::Failure;
use client::{CallError, Queue, Rejected};
use std::time::Duration;

/// How long each long poll lasts.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of messages shown before the next command gets its turn.
pub(super) const BATCH_MESSAGES_MAX: u32 = 32;

pub(super) struct Inbox {
    queue: Queue,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Following,
    /// The cluster does not answer, and the user has been told.
    Retrying,
    Stopped,
}

impl Inbox {
    pub(super) fn new(queue: Queue, is_followed: bool) -> Self {
        Self { queue, state: if is_followed { State::Following } else { State::Stopped } }
    }

    pub(super) fn queue(&self) -> &Queue {
        &self.queue
    }

    /// Waits until a message is available; for ever, if the queue is not followed. Cancel-safe.
    pub(super) async fn arrival(&mut self) -> Result<(), Failure> {
        if self.state == State::Stopped {
            return std::future::pending().await;
        }
        loop {
            let is_available = self.queue.wait(LONG_POLL_TIMEOUT).await?;
            self.state = State::Following;
            if is_available {
                return Ok(());
            }
        }
    }

    pub(super) fn stop(&mut self) {
        self.state = State::Stopped;
    }

    /// Handles a failure to wait, receive or acknowledge. Returns what to tell the user, once for each outage.
    pub(super) fn on_failure(&mut self, failure: &Failure) -> Option<String> {
        self.state.on_failure(self.queue.name(), failure)
    }
}

impl State {
    fn on_failure(&mut self, queue: &str, failure: &Failure) -> Option<String> {
        let is_transient = matches!(
            failure,
            Failure::Call(CallError::Unknown(_) | CallError::Rejected(Rejected::Deadline { .. }))
        );
        if !is_transient {
            *self = Self::Stopped;
            return Some(format!(
                "cannot show incoming messages of `{queue}`: {}",
                failure.to_text()
            ));
        }
        let is_news = std::mem::replace(self, Self::Retrying) != Self::Retrying;
        is_news.then(|| "the cluster does not answer; messages are shown when it does".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_told_once_and_does_not_end_the_following() {
        let deadline = Rejected::Deadline { timeout: Duration::ZERO, trouble: String::new() };
        let (mut state, failure) = (State::Following, Failure::Call(deadline.into()));
        let told = [(); 2].map(|()| state.on_failure("ann", &failure).is_some());
        assert_eq!((told, state), ([true, false], State::Retrying));
    }
}
