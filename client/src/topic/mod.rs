//! One topic: its settings, its subscriptions, and publishing to it.
//!
//! Next: `crate::transaction`, of which a publish is the simplest; `choice` and `pipeline` for filter policies.

mod change;
mod pipeline;
mod policies;

use crate::ambiguity::{check_pattern, escape_pattern, unescape_pattern};
use crate::api::Client;
use crate::error::{client_closed_error, unexpected};
use crate::filter::Policy;
use crate::freshness::{Read, ReadFrom};
use crate::handover::{IdempotentRequest, Payload, ReplySize, ReplyWithBodies};
use crate::message::{NewMessage, Stored};
use crate::queue::{QueueError, REPLY_ITEMS_WITH_QUEUE_NAME, outcome_of};
use crate::reader::to_stored_message;
use crate::transaction::Transaction;
use engine::ids::Position;
use pipeline::Pipeline;
use queues::{
    CallId, Consent, Inquiry, Outcome, Precondition, Published, QueueFlow, Refusal, Reply, SeekTo,
    SendOptions, Subscription, SubscriptionSettings, SubscriptionsOf, Target, TopicAction,
    TopicDescription, TopicInfo, TopicInquiry, TopicOperation, TopicRouting, TopicSettings,
};
use std::sync::{Arc, OnceLock};

/// A cheap handle on one topic, which need not exist. Every call fails with a [`QueueError`].
///
/// ```no_run
/// # async fn example(client: client::Client) -> Result<(), client::QueueError> {
/// use client::{NewMessage, SendOptions, SubscriptionSettings};
///
/// let orders = client.topic("orders");
/// orders.subscribe(SubscriptionSettings::to_queue("billing").matching("eu.#")).await?;
/// let order = NewMessage::default().subject("eu.de").body("one pair of boots");
/// assert_eq!(orders.publish(order, SendOptions::default()).await?.copies, 1);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Topic {
    client: Client,
    name: String,
    precondition: Precondition,
    once: Option<CallId>,
    may_destroy: bool,
    pipeline: Arc<OnceLock<Pipeline>>,
}

/// The result of subscribing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Subscribed {
    /// The subscription's id.
    pub id: u64,
    /// Whether it was added. Otherwise an equal one existed, and nothing has changed.
    pub is_new: bool,
}

impl Client {
    /// A handle on the topic of this name.
    #[must_use]
    pub fn topic(&self, name: impl Into<String>) -> Topic {
        let (precondition, pipeline) = (Precondition::None, Arc::default());
        Topic {
            client: self.clone(),
            name: name.into(),
            precondition,
            once: None,
            may_destroy: true,
            pipeline,
        }
    }

    /// All topics, ordered by name.
    pub async fn topics(&self) -> Result<Vec<TopicInfo>, QueueError> {
        let mut all: Vec<TopicInfo> = Vec::new();
        loop {
            let page = self.topics_page(all.last().map(|it| it.name.clone()), u32::MAX).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// Up to `max` topics whose names sort after `after`. A page may be shorter; only an empty one is the last.
    pub async fn topics_page(
        &self,
        after: Option<String>,
        max: u32,
    ) -> Result<Vec<TopicInfo>, QueueError> {
        match self.topic("").inquire(TopicInquiry::List { after, max }).await? {
            Outcome::Topics(page) => Ok(page),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Subscriptions, ordered by id.
    pub async fn subscriptions(
        &self,
        of: SubscriptionsOf,
    ) -> Result<Vec<Subscription>, QueueError> {
        let mut all: Vec<Subscription> = Vec::new();
        loop {
            let after = all.last().map_or(0, |it| it.id);
            let page = self.subscriptions_page(of.clone(), after, u32::MAX).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    /// Up to `max` subscriptions whose ids are greater than `after`. A page may be shorter; only an empty one is the
    /// last.
    pub async fn subscriptions_page(
        &self,
        of: SubscriptionsOf,
        after: u64,
        max: u32,
    ) -> Result<Vec<Subscription>, QueueError> {
        let topic = self.topic(if let SubscriptionsOf::Topic(name) = &of { name } else { "" });
        match topic.inquire(TopicInquiry::Subscriptions { of, after, max }).await? {
            Outcome::Subscriptions(mut page) => {
                for it in &mut page {
                    it.settings.pattern = it.settings.pattern.as_deref().map(escape_pattern);
                }
                Ok(page)
            }
            other => Err(unexpected(&other).into()),
        }
    }
}

impl Client {
    pub(crate) async fn query_leader(
        &self,
        inquiry: Inquiry,
    ) -> Result<ReplyWithBodies, QueueError> {
        Ok(self.read_from_leader(inquiry).await?.value)
    }

    pub(crate) async fn read_from_leader(
        &self,
        inquiry: Inquiry,
    ) -> Result<Read<ReplyWithBodies>, QueueError> {
        self.check_has_queues()?;
        let (query, from) = (inquiry.encode().into(), ReadFrom::Leader);
        Ok(self
            .send_sessionless_request(|caller| IdempotentRequest::Query { query, from, caller })
            .await?)
    }

    /// `refused` says what a refusal is about.
    pub(crate) async fn inquire(
        &self,
        inquiry: Inquiry,
        refused: impl FnOnce(Refusal) -> QueueError,
    ) -> Result<Outcome, QueueError> {
        Ok(outcome_of(self.query_leader(inquiry).await?.0, refused)?.0)
    }

    /// Submits a command as it is, without the conditions that other calls add.
    #[doc(hidden)]
    pub async fn submit_encoded(
        &self,
        command: Vec<u8>,
        refused: impl FnOnce(Refusal) -> QueueError,
    ) -> Result<Outcome, QueueError> {
        let (len, reply) = (command.len(), ReplySize::Items(REPLY_ITEMS_WITH_QUEUE_NAME));
        let answer = self.submit_payload(Payload::Encoded(command.into()), len, reply).await?;
        Ok(outcome_of(answer.await.map_err(client_closed_error)??.0, refused)?.0)
    }
}

impl Topic {
    /// The topic's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Sets a precondition for every call of this handle that changes the topic or publishes to it.
    #[must_use]
    pub fn provided(self, precondition: Precondition) -> Self {
        Self { precondition, ..self }
    }

    /// Sets an idempotency key, so that repeated attempts of one change take effect once. Publishes ignore it: their
    /// messages have ids.
    #[doc(hidden)]
    #[must_use]
    pub fn with_idempotency_key(self, call: CallId) -> Self {
        Self { once: Some(call), ..self }
    }

    /// Creates the topic; refused if it exists.
    pub async fn create(&self, settings: TopicSettings) -> Result<(), QueueError> {
        self.perform(TopicAction::Create(Box::new(settings))).await.map(drop)
    }

    /// Reads the topic's counters and settings, linearizably; refused if it does not exist.
    pub async fn describe(&self) -> Result<TopicDescription, QueueError> {
        match self.inquire(TopicInquiry::Describe { topic: self.name.clone() }).await? {
            Outcome::Topic(description) => Ok(*description),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Sets whether no subscriber can hold up publishers. The copies for a subscriber that is full then become its dropped
    /// messages, unless it has a fallback, and a subscription that would make routing too costly is refused.
    pub async fn isolate_subscribers(&self, is_on: bool) -> Result<(), QueueError> {
        self.perform_as_seen(|_| TopicAction::Isolate(is_on)).await
    }

    /// Whether the topic isolates its subscribers, and what did not reach them.
    pub async fn routing(&self) -> Result<TopicRouting, QueueError> {
        match self
            .client
            .inquire(Inquiry::Routing { topic: self.name.clone() }, |it| self.refusal_error(it))
            .await?
        {
            Outcome::Routing(routing) => Ok(routing),
            other => Err(unexpected(&other).into()),
        }
    }

    /// The balance of the retained messages.
    #[doc(hidden)]
    pub async fn flow(&self) -> Result<QueueFlow, QueueError> {
        match self
            .client
            .inquire(Inquiry::Flow(Target::Topic(self.name.clone())), |it| self.refusal_error(it))
            .await?
        {
            Outcome::Flow(flow) => Ok(*flow),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Returns `max` retained messages in order, or all if they are fewer. Starts after `after`, a [`Stored::place`].
    pub async fn browse(
        &self,
        after: Option<Position>,
        max: usize,
    ) -> Result<Vec<Stored>, QueueError> {
        crate::reader::browse_pages(after, max, |after, max| self.browse_page(after, max)).await
    }

    /// One page of [`browse`](Self::browse), read at one instant. It may be shorter; only an empty one is the last.
    pub async fn browse_page(
        &self,
        after: Option<Position>,
        max: usize,
    ) -> Result<Vec<Stored>, QueueError> {
        let max = u32::try_from(max).unwrap_or(u32::MAX);
        match self.query(TopicInquiry::Browse { topic: self.name.clone(), after, max }).await? {
            (Reply::Browsed(found), bodies) => found
                .into_iter()
                .zip(&bodies)
                .map(|(it, body)| Ok(to_stored_message(it, body)?))
                .collect(),
            (other, _) => Err(unexpected(&self.decode_outcome(other)?).into()),
        }
    }

    /// Publishes one message; see [`publish_many`](Self::publish_many).
    pub async fn publish(
        &self,
        message: NewMessage,
        options: SendOptions,
    ) -> Result<Published, QueueError> {
        Ok(self.publish_many(vec![(message, options)]).await?[0])
    }

    /// Publishes messages, ignoring their `to`: each reaches every queue whose subscription takes it, or none of them
    /// reaches any. Refused if the topic does not exist. Ids and keys deduplicate within the topic.
    pub async fn publish_many(
        &self,
        messages: Vec<(NewMessage, SendOptions)>,
    ) -> Result<Vec<Published>, QueueError> {
        self.transaction(messages).commit().await
    }

    /// Like [`publish_many`](Self::publish_many), but returns once the publish is queued after the earlier ones of this
    /// handle and its clones. Await the returned future for the result; dropping it does not cancel the publish.
    pub async fn enqueue(
        &self,
        messages: Vec<(NewMessage, SendOptions)>,
    ) -> Result<impl Future<Output = Result<Vec<Published>, QueueError>> + use<>, QueueError> {
        let transaction = self.transaction(messages).finish()?;
        let pipeline = self.pipeline.get_or_init(|| Pipeline::start(&self.client, &self.name));
        let result = pipeline.submit(&self.client, transaction).await?;
        Ok(async move { result.await.map_err(client_closed_error)? })
    }

    /// Subscribes a queue or another topic to the messages that are published from now on. Creates the topic unless
    /// this handle has a precondition, and the target unless the subscription outlives it.
    pub async fn subscribe(
        &self,
        settings: SubscriptionSettings,
    ) -> Result<Subscribed, QueueError> {
        self.subscribe_from(settings, SeekTo::Now).await
    }

    /// Like [`subscribe`](Self::subscribe), but a new subscription first replays the retained messages from `from` on.
    pub async fn subscribe_from(
        &self,
        settings: SubscriptionSettings,
        from: SeekTo,
    ) -> Result<Subscribed, QueueError> {
        let settings = self.prepare(settings).await?;
        match self.perform(TopicAction::Subscribe { settings: Box::new(settings), from }).await? {
            Outcome::Subscribed { id, is_new } => Ok(Subscribed { id, is_new }),
            other => Err(unexpected(&other).into()),
        }
    }

    /// The topic's subscriptions, ordered by id.
    pub async fn subscriptions(&self) -> Result<Vec<Subscription>, QueueError> {
        self.client.subscriptions(SubscriptionsOf::Topic(self.name.clone())).await
    }

    /// The subscription with this id; refused if the topic has none.
    pub async fn subscription(&self, id: u64) -> Result<Subscription, QueueError> {
        let of = SubscriptionsOf::Topic(self.name.clone());
        let found = self.client.subscriptions_page(of, id.saturating_sub(1), 1).await?.pop();
        found.filter(|it| it.id == id).ok_or_else(|| self.refusal_error(Refusal::NoSubscription))
    }

    /// Replaces the settings of a subscription. Its target has to stay the same.
    pub async fn change(&self, id: u64, settings: SubscriptionSettings) -> Result<(), QueueError> {
        let settings = self.prepare(settings).await?;
        self.perform_as_seen(|_| TopicAction::Change { id, settings: settings.clone().into() })
            .await
    }

    /// Removes a subscription. The copies that it has made stay in their queue.
    pub async fn unsubscribe(&self, id: u64) -> Result<(), QueueError> {
        let target = self.subscription(id).await?.settings.target;
        self.perform(TopicAction::Unsubscribe { id, target }).await.map(drop)
    }

    /// Makes a subscription of a queue go through the retained messages from `to` on, and then go on with new ones,
    /// without a gap or a double. Returns once the replay has begun.
    pub async fn seek(&self, id: u64, to: SeekTo) -> Result<(), QueueError> {
        self.seek_with(id, to, false).await
    }

    /// Like [`seek`](Self::seek), and purges the subscription's queue in the same step.
    pub async fn purge_and_seek(&self, id: u64, to: SeekTo) -> Result<(), QueueError> {
        self.seek_with(id, to, true).await
    }

    async fn seek_with(&self, id: u64, to: SeekTo, purge: bool) -> Result<(), QueueError> {
        let Target::Queue(queue) = self.subscription(id).await?.settings.target else {
            let problem = "its target is a topic, and replay supports only queues";
            return Err(queues::BadValue::new(format!("subscription {id}"), problem).into());
        };
        let seek = TopicAction::Seek { id, queue, to, purge };
        match purge {
            true => self.perform_as_seen(|_| seek.clone()).await,
            false => self.perform(seek).await.map(drop),
        }
    }

    /// Checks the pattern and the filter policy, and returns the settings as the cluster stores them.
    async fn prepare(
        &self,
        mut settings: SubscriptionSettings,
    ) -> Result<SubscriptionSettings, QueueError> {
        settings.pattern.as_deref().map(check_pattern).transpose()?;
        settings.pattern = settings.pattern.as_deref().map(unescape_pattern);
        settings.filter.as_ref().map(Policy::parse).transpose()?;
        Ok(settings)
    }

    fn transaction(&self, messages: Vec<(NewMessage, SendOptions)>) -> Transaction {
        messages.into_iter().fold(self.client.transaction(), |all, (message, options)| {
            all.publish_with(&self.name, message, options).provided(self.precondition)
        })
    }

    async fn perform(&self, action: TopicAction) -> Result<Outcome, QueueError> {
        self.perform_with(action, None).await
    }

    async fn perform_with(
        &self,
        action: TopicAction,
        consent: Option<Consent>,
    ) -> Result<Outcome, QueueError> {
        let mut operation = TopicOperation::new(&self.name, action);
        operation.consent = consent;
        (operation.precondition, operation.once) = (self.precondition, self.once);
        operation.check()?;
        let mut bytes = Vec::new();
        operation.encode_into(&mut bytes);
        self.client.submit_encoded(bytes, |it| self.refusal_error(it)).await
    }

    async fn inquire(&self, inquiry: TopicInquiry) -> Result<Outcome, QueueError> {
        self.decode_outcome(self.query(inquiry).await?.0)
    }

    async fn query(&self, inquiry: TopicInquiry) -> Result<ReplyWithBodies, QueueError> {
        self.client.query_leader(Inquiry::Topics(inquiry)).await
    }

    fn decode_outcome(&self, reply: Reply) -> Result<Outcome, QueueError> {
        Ok(outcome_of(reply, |refusal| self.refusal_error(refusal))?.0)
    }

    fn refusal_error(&self, refusal: Refusal) -> QueueError {
        QueueError::TopicRefused { topic: self.name.clone(), refusal }
    }
}
