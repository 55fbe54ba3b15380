//! Requests left in flight by a dropped `receive`, as when another branch of a `select!` wins.
//!
//! Such a request may still be answered: with messages, which would be stuck until their lease ends, or with a wake-up,
//! which other waiters would miss. So the client's next `receive` resumes it. Next: `queue::long_poll`.

use crate::error::{CallError, client_closed_error};
use crate::handover::ReplyWithBodies;
use crate::wait::Wait;
use queues::ReceiveMode;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The maximum number of abandoned receives, and of abandoned watches (long polls), kept for resumption; the oldest is
/// evicted first.
const ABANDONED_REQUESTS_MAX: usize = 64;

/// A receive or watch request in flight.
#[derive(Debug)]
pub(crate) struct InFlightRequest<T> {
    pub(crate) queue: String,
    /// The receive mode and maximum message count; `None` for a watch (long poll).
    pub(crate) what: Option<(ReceiveMode, usize)>,
    /// The time after which a later receive may no longer resume this request.
    pub(crate) until: Option<Instant>,
    /// The time that the receive has waited at the leader postpones `until`.
    pub(crate) wait: Option<Arc<Wait>>,
    /// By this time the request is answered or has timed out.
    pub(crate) deadline: Instant,
    pub(crate) answer: oneshot::Receiver<Result<T, CallError>>,
}

/// In-flight requests whose `receive` futures were dropped, kept for a later receive to resume.
#[derive(Debug)]
pub(crate) struct AbandonedRequests<T>(Mutex<Vec<InFlightRequest<T>>>);

/// The requests that dropped futures left in flight, shared by a client and its clones.
#[derive(Default, Debug)]
pub(crate) struct ResumableRequests {
    pub(crate) receives: AbandonedRequests<ReplyWithBodies>,
    /// Their replies lack the details of a receive.
    pub(crate) compact_receives: AbandonedRequests<ReplyWithBodies>,
    pub(crate) watches: AbandonedRequests<bool>,
}

impl<T> Default for AbandonedRequests<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> AbandonedRequests<T> {
    /// Removes and returns the oldest unexpired request that matches.
    pub(crate) fn take_oldest_matching(
        &self,
        now: Instant,
        fits: impl Fn(&InFlightRequest<T>) -> bool,
    ) -> Option<InFlightRequest<T>> {
        let mut left = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        left.retain(|asked| {
            let waited = asked.wait.as_ref().map_or(Duration::ZERO, |it| it.time_waited());
            asked.until.is_none_or(|until| until + waited > now)
        });
        let at = left.iter().position(fits)?;
        Some(left.remove(at))
    }

    /// Waits for the answer. If this future is dropped first, the request is kept for a later receive.
    pub(crate) async fn await_answer(&self, asked: InFlightRequest<T>) -> Result<T, CallError> {
        let mut waiting = KeepOnDropGuard { shelf: self, asked: Some(asked) };
        let answer = poll_fn(|cx| {
            let asked = waiting.asked.as_mut().expect("cleared only after the answer or on drop");
            Pin::new(&mut asked.answer).poll(cx)
        });
        let answer = answer.await;
        waiting.asked = None;
        answer.map_err(client_closed_error)?
    }
}

struct KeepOnDropGuard<'a, T> {
    shelf: &'a AbandonedRequests<T>,
    asked: Option<InFlightRequest<T>>,
}

impl<T> Drop for KeepOnDropGuard<'_, T> {
    /// Keeps the request for a later receive. Must not read the clock: a simulated runtime may have shut down by now.
    fn drop(&mut self) {
        let Some(asked) = self.asked.take() else { return };
        let mut left = self.shelf.0.lock().unwrap_or_else(PoisonError::into_inner);
        if left.len() == ABANDONED_REQUESTS_MAX {
            left.remove(0);
        }
        left.push(asked);
    }
}
