//! A delivery that settles itself. Next: `settler`, which makes the calls.

use super::admission::Ticket;
use super::event::WorkEvent;
use super::options::WorkOptions;
use super::settler::{Held, Request, Verdict};
use crate::error::client_closed_error;
use crate::leases::Lease;
use crate::message::{Delivery, Handle};
use crate::queue::{Queue, QueueError};
use engine::limits;
use queues::Settled;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// A delivery whose lease is extended until it is settled. A job that is dropped has failed.
///
/// If a settlement returns an error that may pass, such as a timeout, the stream repeats it in the background.
#[derive(Debug)]
#[must_use = "a job that is dropped has failed"]
#[non_exhaustive]
pub struct Job {
    /// The message. Its `leased_until` does not follow the extensions.
    pub delivery: Delivery,
    pub(super) guard: SettleGuard,
}

impl Job {
    /// Acknowledges the message, which removes it. [`Settled::Expired`] means that it is delivered again.
    pub async fn ack(self) -> Result<Settled, QueueError> {
        self.guard.settle_and_wait(Verdict::Ack).await
    }

    /// Like [`ack`](Self::ack), with a result for the job's record; see [`Queue::complete`](crate::Queue::complete).
    pub fn complete<R: Into<Vec<u8>>>(
        self,
        result: R,
    ) -> impl Future<Output = Result<Settled, QueueError>> + use<R> {
        self.guard.settle_and_wait(Verdict::Complete(Ok(result.into())))
    }

    /// Shows the first 128 bytes of `text` in the job's record, within a second. Does not wait, and may be called often.
    pub fn progress(&self, text: impl Display) {
        self.guard.lease().set_progress(text.to_string());
    }

    /// Whether the job was cancelled. Its lease is then no longer extended. It completes if it is acknowledged in time,
    /// and any other end cancels it.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.guard.lease().is_cancelled()
    }

    /// Completes within about a second after the job was cancelled.
    pub async fn cancelled(&self) {
        self.guard.lease().cancelled().await;
    }

    /// Fails the message, which comes again after the [back-off](WorkOptions::backoff). A dead letter keeps `reason`.
    pub fn nack<R: Display>(
        self,
        reason: R,
    ) -> impl Future<Output = Result<Settled, QueueError>> + use<R> {
        self.guard.fail_and_wait(reason.to_string(), None)
    }

    /// Like [`nack`](Self::nack), with `delay` in place of the back-off. A delay beyond 12 h is cut to that.
    pub fn nack_after<R: Display>(
        self,
        delay: Duration,
        reason: R,
    ) -> impl Future<Output = Result<Settled, QueueError>> + use<R> {
        self.guard.fail_and_wait(reason.to_string(), Some(delay))
    }

    /// Fails the message without a retry. It moves to the dead-letter queue with `reason`, or is dropped if there is
    /// none.
    pub fn reject<R: Display>(
        self,
        reason: R,
    ) -> impl Future<Output = Result<Settled, QueueError>> + use<R> {
        let verdict = self.guard.report_rejection(reason.to_string());
        self.guard.settle_and_wait(verdict)
    }

    /// Gives the message back without a failure: it is available at once, and this delivery does not count.
    pub async fn give_back(self) -> Result<Settled, QueueError> {
        self.guard.settle_and_wait(Verdict::Return).await
    }

    /// Like [`give_back`](Self::give_back), with a delay of 100 ms to 12 h: the next delivery has the same attempt.
    pub async fn snooze(self, delay: Duration) -> Result<Settled, QueueError> {
        let verdict = self.guard.report_snooze(delay, false);
        self.guard.settle_and_wait(verdict).await
    }

    /// Like [`snooze`](Self::snooze), and holds back all messages of the job's tenant as long. If it has no tenant, that
    /// is the whole queue.
    pub async fn snooze_tenant(self, delay: Duration) -> Result<Settled, QueueError> {
        let verdict = self.guard.report_snooze(delay, true);
        self.guard.settle_and_wait(verdict).await
    }

    /// Whether the lease is lost: the cluster has refused to extend it, or has not confirmed that in time.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.guard.lease().is_lost()
    }

    /// Completes when the lease is lost. Select on it to stop working on a message that another receiver may get.
    pub async fn lost(&self) {
        self.guard.lease().lost().await;
    }
}

impl Queue {
    /// Like [`Job::cancelled`], for the handler of a worker of this client. It never completes for another delivery.
    pub async fn cancelled(&self, handle: Handle) {
        match self.worker_leases().find(self.name(), handle) {
            Some(lease) => lease.cancelled().await,
            None => std::future::pending().await,
        }
    }
}

/// Makes sure that a held message is settled exactly once, at the latest when this is dropped.
#[derive(Debug)]
pub(super) struct SettleGuard {
    /// `None` once settled.
    held: Option<Held>,
    /// Whether the application has got the message.
    pub(super) is_started: bool,
    settler: mpsc::UnboundedSender<Request>,
    options: Arc<WorkOptions>,
}

impl SettleGuard {
    pub(super) fn new(
        held: Held,
        settler: mpsc::UnboundedSender<Request>,
        options: Arc<WorkOptions>,
    ) -> Self {
        Self { held: Some(held), is_started: false, settler, options }
    }

    pub(super) fn lease(&self) -> &Lease {
        &self.held().lease
    }

    /// Completes when the cluster has answered the settlement, or the worker has given up on it.
    pub(super) fn settled(&mut self) -> oneshot::Receiver<()> {
        let (sender, settled) = oneshot::channel();
        self.held.as_mut().expect("settling consumes the guard").on_settled = Some(sender);
        settled
    }

    pub(super) fn admit(&mut self, ticket: Ticket) {
        self.held.as_mut().expect("settling consumes the guard").ticket = Some(ticket);
    }

    /// Settles without an event.
    pub(super) fn settle(mut self, verdict: Verdict) {
        self.submit(verdict, None);
    }

    pub(super) fn ack(mut self) {
        self.submit(Verdict::Ack, None);
    }

    pub(super) fn fail(mut self, reason: String, delay: Option<Duration>) {
        let verdict = self.report_failure(reason, delay);
        self.submit(verdict, None);
    }

    pub(super) fn reject(mut self, reason: String) {
        let verdict = self.report_rejection(reason);
        self.submit(verdict, None);
    }

    pub(super) fn snooze(mut self, delay: Duration, holds_tenant: bool) {
        let verdict = self.report_snooze(delay, holds_tenant);
        self.submit(verdict, None);
    }

    pub(super) fn interrupt(mut self, reason: String) {
        self.report_failure(reason, None);
        self.submit(Verdict::Return, None);
    }

    /// Gives the message back because it is cancelled, or its lease is lost or nearly over. The cluster may still count it
    /// as leased.
    pub(super) fn abandon(mut self) {
        let Held { id, attempt, .. } = *self.held();
        if self.lease().is_cancelled() {
            self.options.report(&WorkEvent::Cancelled { id, attempt });
            if self.is_started {
                let (reason, delay) = ("the job was cancelled".to_owned(), Some(Duration::ZERO));
                self.submit(Verdict::Nack { reason, delay }, None);
            }
            return;
        }
        self.options.report(&match self.lease().is_deleted() {
            true => WorkEvent::Deleted { id, attempt },
            false => WorkEvent::LeaseLost { id, attempt },
        });
        if self.is_started {
            self.submit(Verdict::Expire, None);
        }
    }

    async fn fail_and_wait(
        self,
        reason: String,
        delay: Option<Duration>,
    ) -> Result<Settled, QueueError> {
        let verdict = self.report_failure(reason, delay);
        self.settle_and_wait(verdict).await
    }

    async fn settle_and_wait(mut self, verdict: Verdict) -> Result<Settled, QueueError> {
        let (caller, result) = oneshot::channel();
        self.submit(verdict, Some(caller));
        result.await.map_err(client_closed_error)?
    }

    fn report_failure(&self, reason: String, delay: Option<Duration>) -> Verdict {
        let Held { id, attempt, .. } = *self.held();
        self.options.report(&WorkEvent::Failed { id, attempt, reason: reason.clone() });
        let delay = delay.map(|it| it.min(Duration::from_millis(limits::LEASE_MILLIS_MAX)));
        Verdict::Nack { reason, delay }
    }

    fn report_rejection(&self, reason: String) -> Verdict {
        let Held { id, attempt, .. } = *self.held();
        self.options.report(&WorkEvent::Rejected { id, attempt, reason: reason.clone() });
        Verdict::Reject { reason }
    }

    fn report_snooze(&self, delay: Duration, holds_tenant: bool) -> Verdict {
        let Held { id, attempt, .. } = *self.held();
        self.options.report(&WorkEvent::Snoozed { id, attempt, delay });
        Verdict::Snooze { delay, holds_tenant }
    }

    fn held(&self) -> &Held {
        self.held.as_ref().expect("settling consumes the guard")
    }

    fn submit(
        &mut self,
        verdict: Verdict,
        caller: Option<oneshot::Sender<Result<Settled, QueueError>>>,
    ) {
        let Some(held) = self.held.take() else { return };
        // The settler ends early only with its runtime; the lease then runs out.
        let _sent =
            self.settler.send(Request { held, verdict, caller, failures_while_stopping: 0 });
    }
}

impl Drop for SettleGuard {
    /// Must not read the clock or call the observer: a simulated runtime may have shut down by now.
    fn drop(&mut self) {
        if self.held.is_none() {
            return;
        }
        let verdict = match self.is_started {
            true => Verdict::Nack { reason: "the job was dropped".to_owned(), delay: None },
            false => Verdict::Return,
        };
        self.submit(verdict, None);
    }
}
