//! The attempts of one change of a queue or topic, which is harmless if it reaches the cluster late.
//!
//! A command that is on the wire cannot be taken back, and may be applied long after its caller has given up, repeated
//! the call and sent new messages. So each attempt first reads the queue or topic, and states what it has seen. The state
//! machine refuses it if that is outdated. Next: `queue::change` and `topic::change`, which make the attempts.

use crate::api::{Client, millis};
use crate::queue::QueueError;
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use queues::{Consent, Refusal};
use std::time::Duration;
use tokio::time::Instant;

/// What a repeated attempt may take beyond twice the time of the refused one.
const SLACK: Duration = Duration::from_millis(200);

pub(crate) struct Attempts {
    timeout: Duration,
    first: Instant,
    latest: Instant,
    may_destroy: bool,
    /// Set once new messages have overtaken an attempt.
    consent_until: Option<Hlc>,
    /// Cleared once the cluster has shown that it is below feature level 11.
    pub(crate) has_level_11: bool,
}

impl Attempts {
    pub(crate) fn new(client: &Client, may_destroy: bool) -> Self {
        let (timeout, now) = (client.timeout(), Instant::now());
        Self {
            timeout,
            first: now,
            latest: now,
            may_destroy,
            consent_until: None,
            has_level_11: true,
        }
    }

    /// The consent of an attempt that has read the state at `seen`.
    pub(crate) fn consent(&self, seen: LogIndex) -> Option<Consent> {
        self.has_level_11.then_some(match self.may_destroy {
            true => self.consent_until.map_or(Consent::UpTo(seen), Consent::Until),
            false => Consent::NOTHING,
        })
    }

    /// Whether to try again after this error, which must not come from a condition of the caller's own.
    pub(crate) fn should_repeat(&mut self, error: &QueueError, needed_level_11: bool) -> bool {
        let took = std::mem::replace(&mut self.latest, Instant::now()).elapsed();
        let has_time = self.first.elapsed() < self.timeout;
        match error.refusal() {
            Some(Refusal::Changed) => has_time,
            Some(Refusal::HoldsMessages { at }) => {
                self.consent_until =
                    Some(at.after_millis(millis(self.timeout.min(2 * took + SLACK))));
                has_time && self.may_destroy
            }
            _ => {
                *error == QueueError::TooOld
                    && needed_level_11
                    && std::mem::take(&mut self.has_level_11)
            }
        }
    }
}
