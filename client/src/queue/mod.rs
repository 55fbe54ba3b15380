//! A handle on one queue: its description and its redrives.
//!
//! Every call here is one [`Operation`] or [`Inquiry`]. Next: `change` for settings, `send`, `receive` and `settle` for
//! messages, and `everyday` for the calls without options.

mod change;
pub mod compact;
mod dropped;
mod everyday;
mod failures;
mod level;
mod long_poll;
mod order;
mod receive;
mod records;
mod schedule;
mod send;
mod settle;
mod tenants;

pub use crate::error::QueueError;
pub use dropped::{DroppedList, DroppedMessage};
pub use receive::{Receive, Received};
pub use records::{JobList, JobRecord};
pub use schedule::Schedule;
pub(crate) use send::encoded_send_bytes_max;
pub use settle::Settle;

use crate::api::{Answer, Client};
use crate::error::{client_closed_error, invalid, unexpected};
use crate::freshness::ReadFrom;
use crate::handover::{IdempotentRequest, Payload, ReplySize};
use crate::leases::WorkerLeases;
use crate::message::{Order, check_queue};
use crate::withdrawal::Withdrawal;
use engine::ids::{LogIndex, Position};
use engine::limits;
use queues::{
    Action, CallId, CallOptions, Description, Inquiry, Lease, Operation, Outcome, OutcomeDetail,
    Precondition, QueueFlow, Redrive, Refusal, Reply, Target,
};
use std::pin::Pin;
use std::time::Duration;

/// Enough for a receive, or for settling one delivery, excluding the queue's name.
const OPERATION_USUAL_BYTES: usize = 56;
/// Each message adds this many items (list elements) to a reply's estimated size: a receipt and an id for a send, or a
/// delivery and its timestamps for a receive.
pub(crate) const REPLY_ITEMS_PER_MESSAGE: usize = 2;
/// The estimated size, in items (list elements), of a reply that may contain a queue's name.
pub(crate) const REPLY_ITEMS_WITH_QUEUE_NAME: usize = 10;

/// A call with options, from its first poll on.
type Started<'a, T> = Pin<Box<dyn Future<Output = Result<T, QueueError>> + Send + Sync + 'a>>;

/// A cheap handle on one queue, which need not exist. Every call fails with a [`QueueError`].
///
/// ```no_run
/// # async fn example(client: client::Client) -> Result<(), client::QueueError> {
/// use client::{QueueSettings, SendOptions};
///
/// let orders = client.queue("orders");
/// let mut settings = QueueSettings::default();
/// settings.grouped = true;
/// orders.create(settings).await?;
/// let options = SendOptions::default().in_group("customer 7").delayed(10_000);
/// orders.send("one pair of boots".into(), options).await?;
/// orders.update(|settings| settings.paused = true).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Queue {
    client: Client,
    name: String,
    precondition: Precondition,
    options: CallOptions,
    has_transient_ids: bool,
    may_destroy: bool,
}

impl Client {
    /// A handle on the queue of this name.
    #[must_use]
    pub fn queue(&self, name: impl Into<String>) -> Queue {
        let (precondition, options) = (Precondition::None, CallOptions::default());
        Queue {
            client: self.clone(),
            name: name.into(),
            precondition,
            options,
            has_transient_ids: false,
            may_destroy: true,
        }
    }
}

impl Queue {
    /// The queue's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Sets a precondition for every call of this handle that changes the queue. A call that cannot check one is
    /// refused with [`QueueError::NoPrecondition`].
    #[must_use]
    pub fn provided(self, precondition: Precondition) -> Self {
        Self { precondition, ..self }
    }

    /// Sets an idempotency key, so that repeated attempts of one call take effect once; see [`CallOptions::once`].
    /// Sends ignore it: their messages have ids.
    #[doc(hidden)]
    #[must_use]
    pub fn with_idempotency_key(mut self, call: CallId) -> Self {
        self.options.once = Some(call);
        self
    }

    /// Guards calls against changes made after log index `index`: a purge keeps later messages, and a call that
    /// conflicts with a later change is refused; see [`CallOptions::as_of`].
    #[doc(hidden)]
    #[must_use]
    pub fn as_of(mut self, index: LogIndex) -> Self {
        self.options.as_of = Some(index);
        self
    }

    /// Reads the queue's counters and settings, linearizably; refused if it does not exist.
    pub async fn describe(&self) -> Result<Description, QueueError> {
        let mut description =
            self.read_description().await?.1.ok_or_else(|| self.refusal_error(Refusal::NoQueue))?;
        change::name_implied_overflow(&mut description.settings);
        Ok(description)
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn worker_leases(&self) -> &WorkerLeases {
        &self.client.shared.worker_leases
    }

    /// How many messages came to the queue, how many it holds, and why the others left.
    pub async fn flow(&self) -> Result<QueueFlow, QueueError> {
        match self.run_query(Inquiry::Flow(Target::Queue(self.name.clone()))).await?.0 {
            Outcome::Flow(flow) => Ok(*flow),
            other => Err(unexpected(&other).into()),
        }
    }

    /// The order in which the queue delivers.
    pub async fn order(&self) -> Result<Order, QueueError> {
        match self.run_query(Inquiry::Order { queue: self.name.clone() }).await?.0 {
            Outcome::OrderWindow(None) => Ok(Order::Log),
            Outcome::OrderWindow(Some(millis)) => {
                Ok(Order::SentAt { window: Duration::from_millis(millis) })
            }
            other => Err(unexpected(&other).into()),
        }
    }

    /// The log's current commit index, for use with [`as_of`](Self::as_of). The queue need not exist.
    #[doc(hidden)]
    pub async fn read_index(&self) -> Result<LogIndex, QueueError> {
        check_queue(&self.name).map_err(invalid)?;
        self.client.check_has_queues()?;
        let query = Inquiry::Describe { queue: self.name.clone() }.encode().into();
        let read = self.client.send_sessionless_request(|caller| IdempotentRequest::Query {
            query,
            from: ReadFrom::Leader,
            caller,
        });
        Ok(read.await?.at)
    }

    /// The log index of the answer, and the queue as it is stored.
    async fn read_description(&self) -> Result<(LogIndex, Option<Description>), QueueError> {
        check_queue(&self.name).map_err(invalid)?;
        let inquiry = Inquiry::DescribeInDetail { queue: self.name.clone() };
        let read = self.client.read_from_leader(inquiry).await?;
        let (outcome, details) = match self.decode_outcome(read.value.0) {
            Err(error) if error.refusal() == Some(Refusal::NoQueue) => return Ok((read.at, None)),
            other => other?,
        };
        let Outcome::Described(mut description) = outcome else {
            return Err(unexpected(&outcome).into());
        };
        for detail in details {
            match detail {
                OutcomeDetail::Skipped(skipped) => description.redrive_skipped.push(skipped),
                OutcomeDetail::Usage { bytes } => description.state_bytes = Some(bytes),
                OutcomeDetail::Setting(setting) => description.settings.set(setting),
                _ => {}
            }
        }
        Ok((read.at, Some(*description)))
    }

    /// The leases on the messages with these positions, at most 4,096. A lease's token and position form a
    /// [`Handle`](crate::Handle).
    pub async fn leases(&self, positions: &[Position]) -> Result<Vec<Option<Lease>>, QueueError> {
        check_bounds("positions", positions.len().max(1), limits::MESSAGES_PER_RECEIVE_MAX)?;
        let (queue, positions) = (self.name.clone(), positions.to_vec());
        match self.run_query(Inquiry::Leases { queue, positions }).await?.0 {
            Outcome::Leases(leases) => Ok(leases),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Starts to move the available messages to the queue `to`, or each back to the queue in which it failed.
    /// [`describe`](Self::describe) shows the progress.
    pub async fn redrive(
        &self,
        to: Option<&str>,
        per_second: Option<u32>,
    ) -> Result<Redrive, QueueError> {
        self.perform_redrive_action(Action::StartRedrive { to: to.map(Into::into), per_second })
            .await
    }

    /// Stops the running redrive with this id. Moved messages stay where they are.
    pub async fn cancel_redrive(&self, id: u64) -> Result<Redrive, QueueError> {
        self.perform_redrive_action(Action::CancelRedrive { id }).await
    }

    async fn perform_redrive_action(&self, action: Action) -> Result<Redrive, QueueError> {
        match self.change(|_| Ok(action.clone())).await? {
            Outcome::Redrive(redrive) => Ok(redrive),
            other => Err(unexpected(&other).into()),
        }
    }

    async fn run_query(
        &self,
        inquiry: Inquiry,
    ) -> Result<(Outcome, Vec<OutcomeDetail>), QueueError> {
        check_queue(&self.name).map_err(invalid)?;
        self.decode_outcome(self.client.query_leader(inquiry).await?.0)
    }

    async fn perform(&self, action: Action) -> Result<(Outcome, Vec<OutcomeDetail>), QueueError> {
        self.perform_with(action, self.options).await
    }

    async fn perform_with(
        &self,
        action: Action,
        options: CallOptions,
    ) -> Result<(Outcome, Vec<OutcomeDetail>), QueueError> {
        self.decode_outcome(
            self.submit(action, options).await?.await.map_err(client_closed_error)??.0,
        )
    }

    async fn submit(&self, action: Action, options: CallOptions) -> Result<Answer, QueueError> {
        let reply = match &action {
            Action::Receive { max, .. } | Action::ReceiveAs { max, .. } => {
                ReplySize::Deliveries(REPLY_ITEMS_PER_MESSAGE * *max as usize)
            }
            Action::Settle(held) => ReplySize::Items(held.len()),
            Action::Nack { leases, .. } | Action::Reject { leases, .. } => {
                ReplySize::Items(leases.len())
            }
            _ => ReplySize::Items(REPLY_ITEMS_WITH_QUEUE_NAME),
        };
        let bytes = self.encode(action, options)?;
        let len = bytes.len();
        Ok(self.client.submit_payload(Payload::Encoded(bytes.into()), len, reply).await?)
    }

    pub(crate) fn with_cancellation(&self, token: &Withdrawal) -> Self {
        Self { client: self.client.with_cancellation(token), name: self.name.clone(), ..*self }
    }

    fn encode(&self, action: Action, options: CallOptions) -> Result<Vec<u8>, QueueError> {
        check_queue(&self.name).map_err(invalid)?;
        let operation =
            Operation::new(&self.name, action).provided(self.precondition).with(options);
        let mut bytes = Vec::with_capacity(OPERATION_USUAL_BYTES + self.name.len());
        operation.encode_into(&mut bytes);
        Ok(bytes)
    }

    fn decode_outcome(&self, reply: Reply) -> Result<(Outcome, Vec<OutcomeDetail>), QueueError> {
        outcome_of(reply, |refusal| self.refusal_error(refusal))
    }

    fn refusal_error(&self, refusal: Refusal) -> QueueError {
        QueueError::Refused { queue: self.name.clone(), refusal }
    }
}

/// The outcome that a reply carries, or its error. `refused` says what a refusal is about.
pub(crate) fn outcome_of(
    reply: Reply,
    refused: impl FnOnce(Refusal) -> QueueError,
) -> Result<(Outcome, Vec<OutcomeDetail>), QueueError> {
    match (Outcome::from_reply_with_details(&reply), reply) {
        (Some((Outcome::Refused(refusal), _)), _) => Err(refused(refusal)),
        (Some((Outcome::Full(full), _)), _) => Err(QueueError::Full(full)),
        (Some((Outcome::BadValue(bad), _)), _) => Err(QueueError::BadValue(*bad)),
        (Some(outcome), _) => Ok(outcome),
        (None, Reply::Invalid(why)) => Err(invalid(why).into()),
        (None, other) => Err(unexpected(&other).into()),
    }
}

fn check_bounds(what: &'static str, found: usize, max: usize) -> Result<(), QueueError> {
    if (1..=max).contains(&found) { Ok(()) } else { Err(QueueError::Bounds { what, found, max }) }
}
