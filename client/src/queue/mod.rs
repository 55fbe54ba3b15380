//! One queue: its creation, settings and deletion, and sends, receives and settlements with options.
//!
//! Every call here is one [`Operation`] or [`Inquiry`], and needs cluster feature level 7. Next: `everyday` for the
//! calls that work at every level.

mod everyday;
mod failures;

pub use failures::NackOptions;

use crate::api::{Answer, Client, millis};
use crate::error::compat;
use crate::error::{CallError, Rejected, client_closed_error, invalid, unexpected};
use crate::freshness::ReadFrom;
use crate::handover::{IdempotentRequest, Payload, ReplySize};
use crate::message::{Delivery, Handle, NewMessage, check_queue, decode, encoded_bytes_max};
use bytes::Bytes;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};
use engine::limits;
use engine::queue::{
    Accepted, Action, BadValue, CallId, CallOptions, DeliveryInfo, Description, Inquiry, Lease,
    LeaseRef, Message, Operation, Origin, Outcome, OutcomeDetail, Precondition, QueueFlow,
    QueueSettings, ReceiveMode, Redrive, Refusal, Reply, SendOptions, Settled, Settlement, Target,
};
use engine::usage::LimitReached;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Upper bound on the encoded size of a message's send options, excluding its group and deduplication key.
const OPTIONS_FIXED_BYTES: usize = 7 * 9 + 2;
/// Enough for a receive, or for settling one delivery, excluding the queue's name.
const OPERATION_USUAL_BYTES: usize = 56;
/// Each message adds this many items (list elements) to a reply's estimated size: a receipt and an id for a send, or a
/// delivery and its timestamps for a receive.
pub(crate) const REPLY_ITEMS_PER_MESSAGE: usize = 2;
/// The estimated size, in items (list elements), of a reply that may contain a queue's name.
pub(crate) const REPLY_ITEMS_WITH_QUEUE_NAME: usize = 10;

/// The minimum delay before, and between, the keepalives with which a waiting client marks its queue as in use.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Why a call on a [`Queue`], a [`Topic`](crate::Topic) or a [`Transaction`](crate::Transaction) failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum QueueError {
    /// The call was rejected, or its outcome is unknown.
    #[error(transparent)]
    Call(CallError),
    /// The state of the queue does not allow the call. Nothing has changed.
    #[error("queue `{queue}`: {refusal}")]
    Refused {
        /// The queue's name.
        queue: String,
        /// The reason.
        refusal: Refusal,
    },
    /// The cluster or the queue has no room for what the call would add. Nothing has changed, and it may succeed later.
    #[error("{0}; {remedy}", remedy = .0.remedy())]
    Full(Box<LimitReached>),
    /// A value is too long or empty. Nothing has changed.
    #[error("{what}: {found}; it must be 1 to {max}")]
    Bounds {
        /// The quantity that is out of bounds, such as "headers of a message".
        what: &'static str,
        /// The actual size or count.
        found: usize,
        /// The greatest count allowed.
        max: usize,
    },
    /// The cluster's feature level is too low for this call. Nothing has changed.
    #[error(
        "this needs a higher cluster level; upgrade all nodes, and start the members that `posthaste doctor` names"
    )]
    TooOld,
    /// The handle has a precondition, and this call cannot check one. Nothing has changed.
    #[error(
        "`{call}` takes no precondition; use a handle without one, or `send`, `receive`, `settle` or `update`"
    )]
    NoPrecondition {
        /// The method's name.
        call: &'static str,
    },
    /// The state of the topic does not allow the call. Nothing has changed.
    #[error("topic `{topic}`: {refusal}")]
    TopicRefused {
        /// The topic's name.
        topic: String,
        /// The reason.
        refusal: Refusal,
    },
    /// A transaction or publish was refused as a whole, as for a lost lease or too much work. Nothing has changed.
    #[error("{0}")]
    Aborted(Refusal),
    /// A pattern, a policy, a name or a size is wrong. Nothing has changed.
    #[error(transparent)]
    BadValue(#[from] BadValue),
}

impl From<CallError> for QueueError {
    fn from(error: CallError) -> Self {
        if compat::is_unsupported_by_cluster(&error) { Self::TooOld } else { Self::Call(error) }
    }
}

/// A delivered message, with the times when it was stored and first delivered.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Received {
    /// The message and its handle.
    pub delivery: Delivery,
    /// When the message was stored, in cluster time.
    pub stamp: Hlc,
    /// When [`Queue::receive`] first delivered it.
    pub first_delivered: Hlc,
    /// For a dead letter, the queue in which it last failed; [`Queue::failures`] says why. Always `None` in a cluster
    /// below level 8.
    pub source: Option<String>,
    /// Whether an earlier attempt of the same call also received this message; see [`Queue::with_idempotency_key`].
    #[doc(hidden)]
    pub is_repeated: bool,
    /// For a copy from a topic, its publish and subscription. The message's `to` then names the topic.
    pub origin: Option<Origin>,
    queue: Arc<str>,
}

impl Received {
    /// The queue from which the message was received.
    #[must_use]
    pub fn queue(&self) -> &str {
        &self.queue
    }
}

/// A cheap handle on one queue, which need not exist. Every call fails with a [`QueueError`].
///
/// ```no_run
/// # async fn example(client: client::Client) -> Result<(), client::QueueError> {
/// use client::{NewMessage, QueueSettings, SendOptions};
///
/// let orders = client.queue("orders");
/// let mut settings = QueueSettings::default();
/// settings.grouped = true;
/// orders.create(settings).await?;
/// let options = SendOptions::default().in_group("customer 7").delayed(10_000);
/// orders.send(NewMessage::default().body("one pair of boots"), options).await?;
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
}

impl Client {
    /// A handle on the queue of this name.
    #[must_use]
    pub fn queue(&self, name: impl Into<String>) -> Queue {
        let (precondition, options) = (Precondition::None, CallOptions::default());
        Queue { client: self.clone(), name: name.into(), precondition, options }
    }

    /// Validates a message and addresses it to a queue or topic, whose name the caller checks.
    pub(crate) fn prepare_with_options(
        &self,
        to: &str,
        mut new: NewMessage,
        options: &SendOptions,
    ) -> Result<Message, QueueError> {
        let headers = std::mem::take(&mut new.headers);
        if let Some(group) = &options.group {
            check_bounds("bytes of a group's name", group.len(), limits::KEY_BYTES_MAX)?;
        }
        if let Some((key, _)) = &options.key {
            check_bounds("bytes of a deduplication key", key.len(), limits::KEY_BYTES_MAX)?;
        }
        // A topic's name may be longer than a queue's.
        new.to = String::with_capacity(to.len());
        new.to.extend(to.chars().next());
        let mut message = Message { headers, ..self.prepare_message(new)? };
        to.clone_into(&mut message.to);
        options.group.iter().for_each(|group| message.set_group(group));
        check_bounds(
            "headers of a message",
            message.headers.len().max(1),
            limits::OPERATION_HEADERS_MAX,
        )?;
        let bytes = encoded_bytes_max(&message) - message.body.len();
        check_bounds("bytes of a message's headers", bytes, limits::OPERATION_HEADERS_BYTES_MAX)?;
        Ok(message)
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

    /// Makes [`set`](Self::set) restore the default values of the settings selected by the bit mask `tags`; see
    /// [`CallOptions::resets`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_settings_reset(mut self, tags: u32) -> Self {
        self.options.resets = tags;
        self
    }

    /// Creates the queue; refused if it exists.
    pub async fn create(&self, settings: QueueSettings) -> Result<(), QueueError> {
        check_attributes_and_tags_size(&settings)?;
        self.perform(Action::Create(Box::new(settings))).await.map(drop)
    }

    /// Reads the queue's counters and settings, linearizably; refused if it does not exist.
    pub async fn describe(&self) -> Result<Description, QueueError> {
        match self.fetch_description(Inquiry::DescribeInDetail { queue: self.name.clone() }).await {
            // A cluster below feature level 8 supports only the basic description.
            Err(QueueError::TooOld) => {
                self.fetch_description(Inquiry::Describe { queue: self.name.clone() }).await
            }
            detailed => detailed,
        }
    }

    /// How many messages came to the queue, how many it holds, and why the others left. Needs cluster level 9.
    pub async fn flow(&self) -> Result<QueueFlow, QueueError> {
        match self.run_query(Inquiry::Flow(Target::Queue(self.name.clone()))).await?.0 {
            Outcome::Flow(flow) => Ok(*flow),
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

    async fn fetch_description(&self, inquiry: Inquiry) -> Result<Description, QueueError> {
        let (outcome, details) = self.run_query(inquiry).await?;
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
        Ok(*description)
    }

    /// The leases on the messages with these positions, at most 4,096. A lease's token and position form a [`Handle`].
    pub async fn leases(&self, positions: &[Position]) -> Result<Vec<Option<Lease>>, QueueError> {
        check_bounds("positions", positions.len().max(1), limits::MESSAGES_PER_RECEIVE_MAX)?;
        let (queue, positions) = (self.name.clone(), positions.to_vec());
        match self.run_query(Inquiry::Leases { queue, positions }).await?.0 {
            Outcome::Leases(leases) => Ok(leases),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Replaces all settings; refused if the queue does not exist. A setting introduced at feature level 8 or later,
    /// such as the queue's memory quota, is left unchanged if `settings` has its default value: only
    /// [`update`](Self::update) resets it.
    pub async fn set(&self, settings: QueueSettings) -> Result<(), QueueError> {
        check_attributes_and_tags_size(&settings)?;
        self.perform(Action::Update(Box::new(settings))).await.map(drop)
    }

    /// Changes some settings and returns the complete new settings. If another client changes them meanwhile, `change`
    /// is called again.
    pub async fn update(
        &self,
        mut change: impl FnMut(&mut QueueSettings),
    ) -> Result<QueueSettings, QueueError> {
        let deadline = Instant::now() + self.client.timeout();
        loop {
            let Description { mut settings, revision, .. } = self.describe().await?;
            if matches!(self.precondition, Precondition::Revision(own) if own != revision) {
                return Err(self.refusal_error(Refusal::Changed));
            }
            let set_before = settings.non_default_settings_mask();
            change(&mut settings);
            let unchanged = self.clone().provided(Precondition::Revision(revision));
            let unchanged =
                unchanged.with_settings_reset(set_before & !settings.non_default_settings_mask());
            match unchanged.set(settings.clone()).await {
                Err(QueueError::Refused { refusal: Refusal::Changed, .. })
                    // Retry after a conflict. With `as_of` set, a retry can succeed only if the queue's revision has
                    // changed.
                    if Instant::now() < deadline && (self.options.as_of.is_none() || self.describe().await?.revision != revision) => {}
                done => return done.map(|()| settings),
            }
        }
    }

    /// Deletes the queue, and returns the number of messages that it had; refused if it does not exist.
    pub async fn delete(&self) -> Result<u64, QueueError> {
        self.remove_all(Action::Delete).await
    }

    /// Like [`purge`](Self::purge), but always sent as an [`Operation`].
    #[doc(hidden)]
    pub async fn purge_as_operation(&self) -> Result<u64, QueueError> {
        self.remove_all(Action::Purge).await
    }

    /// Sends one message; see [`send_many`](Self::send_many).
    pub async fn send(
        &self,
        message: NewMessage,
        options: SendOptions,
    ) -> Result<Accepted, QueueError> {
        Ok(self.send_many(vec![(message, options)]).await?[0])
    }

    /// Atomically sends messages to this queue, ignoring their `to`. Each may have up to 64 headers, 2 MiB in total. A
    /// message's group is added as a header; see [`Message::group`].
    pub async fn send_many(
        &self,
        messages: Vec<(NewMessage, SendOptions)>,
    ) -> Result<Vec<Accepted>, QueueError> {
        self.enqueue(messages).await?.await
    }

    /// Like [`send_many`](Self::send_many), but returns once the send is queued after this client's earlier calls.
    /// Await the returned future for the result; dropping it does not cancel the send.
    pub async fn enqueue(
        &self,
        messages: Vec<(NewMessage, SendOptions)>,
    ) -> Result<impl Future<Output = Result<Vec<Accepted>, QueueError>>, QueueError> {
        let count = messages.len();
        let each = messages.into_iter().map(|(message, options)| {
            Ok((self.client.prepare_with_options(&self.name, message, &options)?, options))
        });
        let send = Action::Send(each.collect::<Result<_, QueueError>>()?);
        let answer = self.submit(send, CallOptions::default()).await?;
        Ok(async move {
            match self.decode_outcome(answer.await.map_err(client_closed_error)??.0)? {
                (Outcome::Sent(accepted), _) if accepted.len() == count => Ok(accepted),
                (other, _) => Err(unexpected(&other).into()),
            }
        })
    }

    /// Waits at most `wait` for a message that a receive would get, and returns whether one came. Each message wakes
    /// one waiter, and another receiver may be quicker. Writes to the log only to prevent the queue's deletion for
    /// inactivity.
    pub async fn wait(&self, wait: Duration) -> Result<bool, QueueError> {
        let wait = Duration::from_millis(millis(wait).min(limits::RETENTION_MILLIS_MAX));
        Ok(self.watch_with_keepalive(Instant::now() + wait).await?)
    }

    /// Long-polls the queue, and meanwhile prevents its deletion for inactivity: polling alone does not count as use.
    pub(crate) async fn watch_with_keepalive(&self, until: Instant) -> Result<bool, CallError> {
        let keep = async {
            // Delay the first keepalive: on a busy queue a message usually arrives before then, so the queue's settings
            // need not be read.
            tokio::time::sleep(KEEPALIVE_INTERVAL_MIN).await;
            while let Some(pause) = Box::pin(self.send_keepalive_if_auto_delete()).await {
                tokio::time::sleep(pause).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            is_ready = self.client.watch(&self.name, until) => is_ready,
            never = keep => never,
        }
    }

    /// Marks the queue as in use if it is set to be deleted when unused. Returns the delay until this is next due;
    /// `None` if it is unnecessary or has failed permanently.
    async fn send_keepalive_if_auto_delete(&self) -> Option<Duration> {
        let touched = async {
            let settings = self.describe().await?.settings;
            let idle_millis_max =
                settings.unused_millis_max.into_iter().chain(settings.abandon_after_millis).min();
            if idle_millis_max.is_some() {
                self.client.queue(&self.name).perform(Action::Touch).await?;
            }
            Ok(idle_millis_max)
        };
        match touched.await {
            Ok(millis) => Some(Duration::from_millis(millis? / 3).max(KEEPALIVE_INTERVAL_MIN)),
            Err(QueueError::Call(
                CallError::Unknown(_) | CallError::Rejected(Rejected::Deadline { .. }),
            )) => Some(KEEPALIVE_INTERVAL_MIN),
            Err(_) => None,
        }
    }

    /// Receives up to `max` messages, without waiting. If the future is dropped, leased messages return when their
    /// lease ends, and messages removed on delivery are lost.
    pub async fn receive(&self, max: u32, mode: ReceiveMode) -> Result<Vec<Received>, QueueError> {
        let mut options = CallOptions::default();
        (options.once, options.is_detailed) = (self.options.once, true);
        let receive = |options| async move {
            let answer = self.submit(Action::Receive { max, mode }, options).await?;
            let (reply, bodies) = answer.await.map_err(client_closed_error)??;
            Ok::<_, QueueError>((self.decode_outcome(reply)?, bodies))
        };
        let ((outcome, details), bodies) = match receive(options).await {
            Err(QueueError::TooOld) if options.once.is_none() => {
                receive(CallOptions::default()).await?
            }
            answered => answered?,
        };
        let Outcome::Received { token, until, handouts } = outcome else {
            return Err(unexpected(&outcome).into());
        };
        let is_repeated = details.contains(&OutcomeDetail::Repeated);
        let queue = Arc::<str>::from(self.name.as_str());
        let received = |(DeliveryInfo { delivered, stamp, first_delivered }, body): (_, Bytes)| {
            let delivery = Delivery {
                handle: Handle(LeaseRef { position: delivered.position, token }),
                message: decode(&body)?,
                attempt: delivered.attempt,
                leased_until: until,
            };
            let (source, origin, queue) = (None, None, Arc::clone(&queue));
            Ok(Received { delivery, stamp, first_delivered, source, is_repeated, origin, queue })
        };
        let all: Result<Vec<_>, QueueError> =
            handouts.into_iter().zip(bodies).map(received).collect();
        let mut all = all?;
        for detail in details {
            match detail {
                OutcomeDetail::Source { queue, handouts } => {
                    for at in handouts {
                        all.get_mut(at as usize)
                            .into_iter()
                            .for_each(|it| it.source = Some(queue.clone()));
                    }
                }
                OutcomeDetail::Origins(origins) => {
                    for (at, origin) in origins {
                        all.get_mut(at as usize)
                            .into_iter()
                            .for_each(|it| it.origin = Some(origin));
                    }
                }
                _ => {}
            }
        }
        Ok(all)
    }

    /// Settles deliveries (acks, nacks or extends them), whichever call received them. Unless the queue is grouped, a
    /// handle stays valid after its lease has ended, as long as nobody else got the message.
    pub async fn settle(
        &self,
        deliveries: &[(Handle, Settlement)],
    ) -> Result<Vec<Settled>, QueueError> {
        let held = deliveries.iter().map(|(handle, settlement)| (handle.0, *settlement));
        match self.perform(Action::Settle(held.collect())).await? {
            (Outcome::Settled(settled), _) if settled.len() == deliveries.len() => Ok(settled),
            (other, _) => Err(unexpected(&other).into()),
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
        match self.perform(action).await? {
            (Outcome::Redrive(redrive), _) => Ok(redrive),
            (other, _) => Err(unexpected(&other).into()),
        }
    }

    async fn remove_all(&self, action: Action) -> Result<u64, QueueError> {
        match self.perform(action).await? {
            (Outcome::Removed(count), _) => Ok(count),
            (other, _) => Err(unexpected(&other).into()),
        }
    }

    async fn run_query(
        &self,
        inquiry: Inquiry,
    ) -> Result<(Outcome, Vec<OutcomeDetail>), QueueError> {
        check_queue(&self.name).map_err(invalid)?;
        self.client.check_has_queues()?;
        let query = inquiry.encode().into();
        let read = self.client.send_sessionless_request(|caller| IdempotentRequest::Query {
            query,
            from: ReadFrom::Leader,
            caller,
        });
        self.decode_outcome(read.await?.value.0)
    }

    async fn perform(&self, action: Action) -> Result<(Outcome, Vec<OutcomeDetail>), QueueError> {
        self.decode_outcome(
            self.submit(action, self.options).await?.await.map_err(client_closed_error)??.0,
        )
    }

    async fn submit(&self, action: Action, options: CallOptions) -> Result<Answer, QueueError> {
        check_queue(&self.name).map_err(invalid)?;
        let reply = match &action {
            Action::Send(messages) => ReplySize::Items(REPLY_ITEMS_PER_MESSAGE * messages.len()),
            Action::Receive { max, .. } => {
                ReplySize::Deliveries(REPLY_ITEMS_PER_MESSAGE * *max as usize)
            }
            Action::Settle(held) => ReplySize::Items(held.len()),
            Action::Nack { leases, .. } => ReplySize::Items(leases.len()),
            _ => ReplySize::Items(REPLY_ITEMS_WITH_QUEUE_NAME),
        };
        let operation =
            Operation::new(&self.name, action).provided(self.precondition).with(options);
        let (bytes_max, payload) = if let Action::Send(messages) = &operation.action {
            let bytes_max = self.name.len()
                + messages
                    .iter()
                    .map(|(it, options)| encoded_send_bytes_max(it, options))
                    .sum::<usize>();
            (bytes_max, Payload::Unstamped(Box::new(operation)))
        } else {
            let mut bytes = Vec::with_capacity(OPERATION_USUAL_BYTES + self.name.len());
            operation.encode_into(&mut bytes);
            (bytes.len(), Payload::Encoded(bytes.into()))
        };
        Ok(self.client.submit_payload(payload, bytes_max, reply).await?)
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

pub(crate) fn encoded_send_bytes_max(message: &Message, options: &SendOptions) -> usize {
    let group = options.group.as_ref().map_or(0, String::len);
    let key = options.key.as_ref().map_or(0, |(key, _)| key.len());
    encoded_bytes_max(message) + OPTIONS_FIXED_BYTES + group + key
}

fn check_attributes_and_tags_size(settings: &QueueSettings) -> Result<(), QueueError> {
    let pairs = settings.attributes.iter().chain(&settings.tags);
    let bytes: usize = pairs.map(|(name, value)| name.len() + value.len()).sum();
    check_bounds(
        "bytes of a queue's attributes and tags",
        bytes.max(1),
        limits::QUEUE_LABELS_BYTES_MAX,
    )
}

fn check_bounds(what: &'static str, found: usize, max: usize) -> Result<(), QueueError> {
    if (1..=max).contains(&found) { Ok(()) } else { Err(QueueError::Bounds { what, found, max }) }
}
