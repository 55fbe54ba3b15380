//! The calls: [`Client`], a cheap handle on the background task.
//!
//! Validates a call locally, hands it to the driver, and converts the reply to the call's result type. Never talks to a
//! node itself. Next: `driver`.

use crate::connection::ROUND_TRIPS_ALLOWED;
use crate::driver::{Driver, Ports, Published};
use crate::entropy::Entropy;
use crate::error::{
    CallError, ConnectError, Rejected, closed, full_or_unexpected, invalid, no_entropy, unexpected,
};
use crate::handover::{Answered, Ask, Caller, CommandCall, Payload, ReplySize};
use crate::members::{Changed, Members};
use crate::message::{
    Delivery, Handle, NewMessage, ReceiveOptions, check_count, check_queue, decode,
    encoded_bytes_max,
};
use crate::options::{Cluster, Options};
use crate::pass::Pass;
use crate::peers::DIAL_TIMEOUT;
use crate::transient::Transient;
use crate::unfinished::{Asked, Unfinished};
use crate::withdrawal::Withdrawal;
use bytes::Bytes;
use engine::block::{BLOCK_HEADER_BYTES, LENGTH_BYTES};
use engine::ids::{MessageId, NodeId};
use engine::limits;
use engine::queue::{Command, LeaseRef, Message, Query, ReceiveMode, Reply, Retention, Sent};
use engine::raft::ChangeRequest;
use engine::wire::client::NodeStatus;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// Maximum bytes of a command in a block, excluding its names, messages and handles.
const COMMAND_FIXED_BYTES: usize = 64;
/// Maximum bytes of one handle or id in a command.
const ITEM_BYTES_MAX: usize = 32;
/// Maximum bytes of a queue's limits in a command.
const RETENTION_BYTES_MAX: usize = 4 * 10 + 1 + 9;
/// A waiting receive asks again after this long at the latest.
const WATCH_MAX: Duration = Duration::from_secs(30);

/// How much longer `connect` waits for the system's resolver.
const RESOLVER_PATIENCE: Duration = Duration::from_secs(10);

/// A handle on a cluster. Clones share one background task, its connections and its session; the
/// task ends when the last clone is dropped and every call is answered.
///
/// If a process is copied with its memory (a virtual machine snapshot, CRIU), each copy mints different message ids,
/// but the copies share any open session: a command of one may be mistaken for a retry by the other. Reconnect in each
/// copy, or copy before the first call that changes state.
#[derive(Clone, Debug)]
pub struct Client {
    ports: Arc<Ports>,
    entropy: Arc<Entropy>,
    timeout: Duration,
    unfinished: Arc<Unfinished>,
    transient: Arc<Transient>,
    /// The client's credentials, in a secured cluster.
    pass: Option<Arc<Pass>>,
    withdrawal: Option<Withdrawal>,
}

impl Client {
    /// Connects to a cluster of which at least one address (`host:port`) answers; the others are
    /// learned from it. Must be called within a tokio runtime with time and network.
    ///
    /// Retries for all of `options.connect_timeout`, even if every address refuses the connection: the cluster may be
    /// starting. [`connect_to_running`](Self::connect_to_running) fails fast instead.
    ///
    /// # Errors
    /// No node answered in time; the error lists the failure at each address. A pending name lookup gets up to 10 s
    /// more, as the resolver may ask several name servers. A [denial](ConnectError::denied) is returned at once.
    pub async fn connect(addresses: &[String], options: Options) -> Result<Self, ConnectError> {
        let patience = options.connect_timeout;
        Self::connect_within(addresses, options, None, patience).await
    }

    /// As [`connect`](Self::connect), to a cluster that should be running: fails as soon as every address has refused
    /// the connection or turned out not to be a node.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub async fn connect_to_running(
        addresses: &[String],
        options: Options,
    ) -> Result<Self, ConnectError> {
        Self::connect_within(addresses, options, None, Duration::ZERO).await
    }

    /// As [`connect`](Self::connect), to a secured cluster, as the user of a pass.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub async fn connect_as(pass: Pass, options: Options) -> Result<Self, ConnectError> {
        let patience = options.connect_timeout;
        Self::connect_within(&pass.nodes.clone(), options, Some(pass), patience).await
    }

    /// As [`connect_to_running`](Self::connect_to_running), to a secured cluster, as the user of a pass.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub async fn connect_to_running_as(pass: Pass, options: Options) -> Result<Self, ConnectError> {
        Self::connect_within(&pass.nodes.clone(), options, Some(pass), Duration::ZERO).await
    }

    /// Connects. Retries for `patience` even if every address refuses.
    async fn connect_within(
        addresses: &[String],
        options: Options,
        pass: Option<Pass>,
        patience: Duration,
    ) -> Result<Self, ConnectError> {
        let entropy = Entropy::new(options.seed).map_err(no_entropy)?;
        let (entropy, pass) = (Arc::new(entropy), pass.map(Arc::new));
        let (timeout, connect_timeout, start) =
            (options.timeout, options.connect_timeout, Instant::now());
        let (driver, ports) = Driver::new(addresses, options, pass.clone(), Arc::clone(&entropy));
        drop(tokio::spawn(driver));
        let published = &ports.published;
        let is_up = tokio::select! {
            biased;
            is_up = wait_for(published, |news| news.cluster.cluster.is_some()) => is_up,
            _ = wait_for(published, |news| news.denial.is_some()) => false,
            () = out_of_time(published, connect_timeout) => false,
            () = nobody_there(published, patience) => false,
        };
        if !is_up {
            let Published { troubles: mut attempts, denial, .. } = published.borrow().clone();
            if let Some(denial) = denial {
                crate::error::mark_denial(&mut attempts, &denial);
            }
            if attempts.is_empty() {
                let untold = |address: &String| (address.clone(), "no answer".to_owned());
                attempts = addresses.iter().map(untold).collect();
            }
            return Err(ConnectError { waited: start.elapsed(), attempts });
        }
        let (ports, unfinished, transient) = (Arc::new(ports), Arc::default(), Arc::default());
        Ok(Self { ports, entropy, timeout, unfinished, transient, pass, withdrawal: None })
    }

    /// The same client with another deadline for every call made through this handle.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// A timeout that would do on a near link, plus some round trips to the farthest connected node.
    #[doc(hidden)]
    #[must_use]
    pub fn allow_for_distance(&self, timeout: Duration) -> Duration {
        timeout + self.ports.published.borrow().round_trip * ROUND_TRIPS_ALLOWED
    }

    /// The same client, whose calls through this handle end when they are withdrawn.
    #[doc(hidden)]
    #[must_use]
    pub fn with_withdrawal(&self, withdrawal: &Withdrawal) -> Self {
        withdrawal.register(&self.ports.withdrawals);
        Self { withdrawal: Some(withdrawal.clone()), ..self.clone() }
    }

    /// From now on keeps a connection to the leader alone, and hardly pings it while idle. For a process with thousands
    /// of clients; it takes longer to notice a frozen leader.
    #[doc(hidden)]
    pub fn keep_to_leader(&self) {
        self.ports.keeps_to_leader.store(true, Ordering::Relaxed);
    }

    /// Drops this handle and waits, at most `timeout`, until the background task has answered every call, closed its
    /// session and ended. The task ends only after all clones are dropped.
    pub async fn close(self, timeout: Duration) {
        let mut published = self.ports.published.clone();
        drop(self.ports);
        let ended = async { while published.changed().await.is_ok() {} };
        // A timeout is harmless: the session expires by itself.
        let _in_time = tokio::time::timeout(timeout, ended).await;
    }

    pub(crate) fn pass(&self) -> Option<&Pass> {
        self.pass.as_deref()
    }

    /// Validates and converts a message. In a secured cluster the sender defaults to this client's user.
    pub(crate) fn message(&self, message: NewMessage) -> Result<Message, CallError> {
        let mut message = message.into_message(|| self.mint_id()).map_err(invalid)?;
        if let Some(pass) = self.pass.as_ref().filter(|_| message.from.is_empty()) {
            message.from.clone_from(&pass.user);
        }
        Ok(message)
    }

    /// A fresh message id, for a caller that wants to know it before sending.
    #[must_use]
    pub fn mint_id(&self) -> MessageId {
        self.entropy.message_id()
    }

    /// Sends a message and waits until it is stored.
    ///
    /// # Errors
    /// Like every call, it may be rejected or have an unknown outcome; see [`CallError`].
    pub async fn send(&self, message: impl Into<NewMessage>) -> Result<Sent, CallError> {
        self.enqueue(message).await?.await
    }

    /// Queues a message for sending, after all earlier ones. Returns at once unless a full window of commands is
    /// already waiting. Await the [`Pending`] for the result.
    ///
    /// # Errors
    /// The message is invalid, or could not be queued before the call's deadline.
    pub async fn enqueue(
        &self,
        message: impl Into<NewMessage>,
    ) -> Result<Pending<Sent>, CallError> {
        let message = message.into();
        let is_minted = message.id.is_none();
        let answer = self.submit_send(vec![self.message(message)?], is_minted).await?;
        Ok(Pending { answer, read: read_sent })
    }

    /// Sends messages atomically, to any queues. Returns one result per message, in order.
    ///
    /// # Errors
    /// See [`CallError`]. Rejected if there are no messages or more than 4,096, or if together they exceed one block
    /// (16 MiB).
    pub async fn send_many(&self, messages: Vec<NewMessage>) -> Result<Vec<Sent>, CallError> {
        check_count(messages.len(), limits::MESSAGES_PER_SEND_MAX).map_err(invalid)?;
        let are_minted = messages.iter().all(|message| message.id.is_none());
        let messages: Result<Vec<Message>, CallError> =
            messages.into_iter().map(|message| self.message(message)).collect();
        match self.submit_send(messages?, are_minted).await?.await.map_err(closed)??.0 {
            Reply::SentOne(sent) => Ok(vec![sent]),
            Reply::SentMany(sent) => Ok(sent),
            other => Err(full_or_unexpected(&other)),
        }
    }

    /// Receives messages of a queue, oldest first; none if there are none within `options.wait`.
    ///
    /// The future may be dropped at any time, as in a `select!`. Messages in flight then go to the next receive of this
    /// client or a clone, if that has the same mode, no smaller `max`, and starts within half their lease. Otherwise
    /// leased messages become available again when their lease ends, and taken messages are lost.
    ///
    /// # Errors
    /// See [`CallError`]. After an unknown outcome messages may be leased, or taken, without having
    /// arrived; leases end by themselves.
    pub async fn receive(
        &self,
        queue: &str,
        options: ReceiveOptions,
    ) -> Result<Vec<Delivery>, CallError> {
        check_queue(queue).map_err(invalid)?;
        check_count(options.max, limits::MESSAGES_PER_RECEIVE_MAX).map_err(invalid)?;
        let until = Instant::now() + options.wait;
        loop {
            let deliveries = self.receive_now(queue, options.max, options.mode).await?;
            let now = Instant::now();
            if !deliveries.is_empty() || now >= until {
                return Ok(deliveries);
            }
            let is_ready = self.queue(queue).watch_in_use(until.min(now + WATCH_MAX)).await?;
            if !is_ready && Instant::now() >= until {
                return Ok(Vec::new());
            }
        }
    }

    async fn receive_now(
        &self,
        queue: &str,
        max: usize,
        mode: ReceiveMode,
    ) -> Result<Vec<Delivery>, CallError> {
        let (receives, now) = (&self.unfinished.receives, Instant::now());
        let fits = |asked: &Asked<Answered>| {
            let has_room = |(its_mode, its_max)| its_mode == mode && its_max <= max;
            asked.queue == queue && asked.what.is_some_and(has_room)
        };
        if let Some(asked) = receives.take(now, fits) {
            let has_ended = asked.deadline <= now;
            match receives.answer(asked).await.and_then(read_received) {
                Ok(deliveries) if !deliveries.is_empty() => return Ok(deliveries),
                Err(error) if !has_ended => return Err(error),
                // The dropped receive found nothing, or its error is stale.
                Ok(_) | Err(_) => {}
            }
        }
        let count = u32::try_from(max).expect("checked by the caller");
        let command = Command::Receive { queue: queue.to_owned(), max: count, mode };
        let answer = self.submit(command, queue.len()).await?;
        let until = match mode {
            ReceiveMode::Lease { millis } => {
                // The leader refuses a longer lease anyway.
                let half = millis.min(limits::LEASE_MILLIS_MAX) / 2;
                Some(now + Duration::from_millis(half))
            }
            ReceiveMode::Take => None,
        };
        let (queue, what, deadline) = (queue.to_owned(), Some((mode, max)), now + self.timeout);
        read_received(receives.answer(Asked { queue, what, until, deadline, answer }).await?)
    }

    pub(crate) async fn watch(&self, queue: &str, until: Instant) -> Result<bool, CallError> {
        let (watches, now) = (&self.unfinished.watches, Instant::now());
        let fits = |asked: &Asked<bool>| asked.queue == queue && asked.until <= Some(until);
        // A watch that can be withdrawn is never left behind.
        let is_resumable = self.withdrawal.is_none();
        if let Some(asked) = watches.take(now, |asked| is_resumable && fits(asked)) {
            return watches.answer(asked).await;
        }
        let queue = queue.to_owned();
        let query = Query::Available { queue: queue.clone() };
        let timeout = until.saturating_duration_since(now) + self.timeout;
        let (caller, answer) = Caller::new(timeout, self.withdrawal.clone());
        hand_over(&self.ports.asks, Ask::Watch { query, until, caller }, self.timeout).await?;
        if !is_resumable {
            return answer.await.map_err(closed)?;
        }
        let deadline = until + self.timeout;
        watches.answer(Asked { queue, what: None, until: Some(until), deadline, answer }).await
    }

    /// Acknowledges deliveries, which removes the messages. Returns for each whether its lease was still held; if not,
    /// the message may be redelivered, or already has been.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn ack(&self, queue: &str, handles: &[Handle]) -> Result<Vec<bool>, CallError> {
        self.settle(queue, handles, |queue, held| Command::Acknowledge { queue, held }).await
    }

    /// Gives deliveries back, to become available after `delay` (at most 12 h). Returns for each whether its lease was
    /// still held.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn nack(
        &self,
        queue: &str,
        handles: &[Handle],
        delay: Duration,
    ) -> Result<Vec<bool>, CallError> {
        let delay_millis = millis(delay);
        self.settle(queue, handles, |queue, held| Command::Nack { queue, held, delay_millis }).await
    }

    /// Sets leases to end `lease` from now (1 ms to 12 h). Returns for each whether it was still held.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn extend(
        &self,
        queue: &str,
        handles: &[Handle],
        lease: Duration,
    ) -> Result<Vec<bool>, CallError> {
        let lease_millis = millis(lease);
        self.settle(queue, handles, |queue, held| Command::Extend { queue, held, lease_millis })
            .await
    }

    async fn settle(
        &self,
        queue: &str,
        handles: &[Handle],
        command: impl FnOnce(String, Vec<LeaseRef>) -> Command,
    ) -> Result<Vec<bool>, CallError> {
        check_queue(queue).map_err(invalid)?;
        check_count(handles.len(), limits::MESSAGES_PER_RECEIVE_MAX).map_err(invalid)?;
        let held = handles.iter().map(|handle| handle.0).collect();
        let bytes = queue.len() + handles.len() * ITEM_BYTES_MAX;
        match self.apply(command(queue.to_owned(), held), bytes).await? {
            Reply::Settled(held) => Ok(held),
            other => Err(unexpected(&other)),
        }
    }

    /// Removes messages by id, waiting or leased. Returns for each whether it was found.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn delete(&self, queue: &str, ids: &[MessageId]) -> Result<Vec<bool>, CallError> {
        check_queue(queue).map_err(invalid)?;
        check_count(ids.len(), limits::MESSAGES_PER_RECEIVE_MAX).map_err(invalid)?;
        let bytes = queue.len() + ids.len() * ITEM_BYTES_MAX;
        let command = Command::Delete { queue: queue.to_owned(), ids: ids.to_vec() };
        match self.apply(command, bytes).await? {
            Reply::Deleted(found) => Ok(found),
            other => Err(unexpected(&other)),
        }
    }

    /// Removes all messages of a queue, including leased ones, and returns their number.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn purge(&self, queue: &str) -> Result<u64, CallError> {
        check_queue(queue).map_err(invalid)?;
        let command = Command::Purge { queue: queue.to_owned() };
        match self.apply(command, queue.len()).await? {
            Reply::Purged(count) => Ok(count),
            other => Err(unexpected(&other)),
        }
    }

    /// Replaces the limits of a queue. Excess messages are dropped, oldest first, and messages delivered too often move
    /// to the dead-letter queue. Both queues are created if they do not exist.
    ///
    /// # Errors
    /// See [`CallError`]. A limit of 0, an age beyond 100 years, a queue that would be its own dead-letter
    /// queue, and a dead-letter queue without a limit of deliveries are rejected as invalid.
    pub async fn configure(&self, queue: &str, retention: Retention) -> Result<(), CallError> {
        check_queue(queue).map_err(invalid)?;
        let dead_letter = retention.dead_letter.as_deref();
        dead_letter.map_or(Ok(()), check_queue).map_err(invalid)?;
        let name_bytes = queue.len() + dead_letter.map_or(0, str::len);
        let command = Command::Configure { queue: queue.to_owned(), retention };
        let bytes = name_bytes + RETENTION_BYTES_MAX;
        match self.apply(command, bytes).await? {
            Reply::Configured => Ok(()),
            other => Err(full_or_unexpected(&other)),
        }
    }

    /// The members as their leader sees them, and any change in progress.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn members(&self) -> Result<Members, CallError> {
        let status = self.ask(|caller| Ask::Status { node: None, caller }).await?;
        Ok(Members::of(&status))
    }

    /// Changes the membership, and waits until the change is committed. Changes are idempotent, so the request is
    /// retried until the deadline, also across leader changes.
    ///
    /// # Errors
    /// See [`CallError`]. A change that cannot be made, or not now, is rejected with
    /// [`Rejected::Change`].
    pub async fn change_membership(&self, change: ChangeRequest) -> Result<Changed, CallError> {
        self.ask(|caller| Ask::Change { change, unanswered: 0, caller }).await
    }

    /// Transfers leadership to the voter `to`, or to the best voter, and returns the new leader.
    ///
    /// # Errors
    /// See [`CallError`]. Leadership that cannot be handed over is rejected with [`Rejected::Transfer`].
    pub async fn transfer(&self, to: Option<NodeId>) -> Result<NodeId, CallError> {
        self.ask(|caller| Ask::Transfer { to, asked: None, unanswered: 0, caller }).await
    }

    /// The cluster as it is known at this moment.
    #[must_use]
    pub fn nodes(&self) -> Cluster {
        self.ports.published.borrow().cluster.clone()
    }

    /// Waits until the client's view of the cluster differs from `known`, and returns the new view.
    ///
    /// # Errors
    /// The client is closed.
    pub async fn nodes_changed(&self, known: &Cluster) -> Result<Cluster, CallError> {
        let mut published = self.ports.published.clone();
        let changed = published.wait_for(|published| published.cluster != *known).await;
        changed.map(|published| published.cluster.clone()).map_err(|_| Rejected::Closed.into())
    }

    /// Asks one node for its status. The node answers from local state, leader or not.
    ///
    /// # Errors
    /// No such node is known, or it did not answer in time.
    pub async fn status(&self, node: NodeId) -> Result<NodeStatus, CallError> {
        let cluster = self.nodes();
        if !cluster.nodes.iter().any(|known| known.node == node) {
            let known: Vec<String> = cluster.nodes.iter().map(|n| n.node.to_string()).collect();
            return Err(Rejected::NoSuchNode { node: node.0, known: known.join(", ") }.into());
        }
        self.ask(|caller| Ask::Status { node: Some(node), caller }).await
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Hands an unsequenced request to the driver, and waits for the answer.
    pub(crate) async fn ask<R>(&self, ask: impl FnOnce(Caller<R>) -> Ask) -> Result<R, CallError> {
        let (caller, answer) = Caller::new(self.timeout, self.withdrawal.clone());
        hand_over(&self.ports.asks, ask(caller), self.timeout).await?;
        answer.await.map_err(closed)?
    }

    /// Submits a command whose reply has no bodies, and waits for that reply.
    async fn apply(&self, command: Command, bytes_max: usize) -> Result<Reply, CallError> {
        Pending { answer: self.submit(command, bytes_max).await?, read: Ok }.await
    }

    /// Hands a command to the driver. `bytes_max` bounds the size of its names, messages and handles.
    async fn submit(&self, command: Command, bytes_max: usize) -> Result<Answer, CallError> {
        let reply = reply_size(&command);
        self.submit_payload(Payload::Fresh(command), bytes_max, reply).await
    }

    /// Hands a send to the driver; `are_minted` if the caller has chosen none of its ids.
    async fn submit_send(
        &self,
        messages: Vec<Message>,
        are_minted: bool,
    ) -> Result<Answer, CallError> {
        let (count, bytes_max) = (messages.len(), messages.iter().map(encoded_bytes_max).sum());
        let payload =
            match are_minted && self.transient.is_taken(count, &self.ports.asks, self.timeout) {
                true => Payload::Transient(messages),
                false => Payload::Fresh(Command::Send { messages }),
            };
        self.submit_payload(payload, bytes_max, ReplySize::Items(count)).await
    }

    pub(crate) async fn submit_payload(
        &self,
        payload: Payload,
        bytes_max: usize,
        reply: ReplySize,
    ) -> Result<Answer, CallError> {
        let bytes = BLOCK_HEADER_BYTES + LENGTH_BYTES + COMMAND_FIXED_BYTES + bytes_max;
        if bytes > limits::BLOCK_BYTES_MAX {
            return Err(Rejected::TooLarge { bytes, max: limits::BLOCK_BYTES_MAX }.into());
        }
        let (mut caller, answer) = Caller::new(self.timeout, self.withdrawal.clone());
        caller.is_receiver = matches!(reply, ReplySize::Deliveries(_));
        let (ReplySize::Items(reply_items) | ReplySize::Deliveries(reply_items)) = reply;
        let bytes_max = LENGTH_BYTES + COMMAND_FIXED_BYTES + bytes_max;
        let call = CommandCall { payload, bytes_max, reply_items, caller };
        hand_over(&self.ports.commands, call, self.timeout).await?;
        Ok(answer)
    }
}

/// Waits until the driver's published state meets the condition; false if the driver ends first.
async fn wait_for(news: &watch::Receiver<Published>, condition: fn(&Published) -> bool) -> bool {
    news.clone().wait_for(condition).await.is_ok()
}

/// Completes at the connect timeout. A name lookup that is still pending gets extra time, and so does dialling its
/// result.
async fn out_of_time(news: &watch::Receiver<Published>, connect_timeout: Duration) {
    tokio::time::sleep(connect_timeout).await;
    if news.borrow().is_resolving {
        let resolved = wait_for(news, |news| !news.is_resolving);
        let _in_time = tokio::time::timeout(RESOLVER_PATIENCE, resolved).await;
        tokio::time::sleep(DIAL_TIMEOUT).await;
    }
}

/// Completes once `patience` has elapsed and every address has failed definitively.
async fn nobody_there(news: &watch::Receiver<Published>, patience: Duration) {
    tokio::time::sleep(patience).await;
    wait_for(news, |news| news.is_nobody_there).await;
}

fn reply_size(command: &Command) -> ReplySize {
    match command {
        Command::Send { messages } => ReplySize::Items(messages.len()),
        Command::Receive { max, .. } => ReplySize::Deliveries(*max as usize),
        Command::Acknowledge { held, .. }
        | Command::Nack { held, .. }
        | Command::Extend { held, .. } => ReplySize::Items(held.len()),
        Command::Delete { ids, .. } => ReplySize::Items(ids.len()),
        Command::Purge { .. } | Command::Configure { .. } => ReplySize::Items(1),
    }
}

pub(crate) type Answer = oneshot::Receiver<Result<Answered, CallError>>;

async fn hand_over<T>(port: &mpsc::Sender<T>, call: T, timeout: Duration) -> Result<(), CallError> {
    let call = match port.try_send(call) {
        Ok(()) => return Ok(()),
        Err(mpsc::error::TrySendError::Closed(_)) => return Err(Rejected::Closed.into()),
        Err(mpsc::error::TrySendError::Full(call)) => call,
    };
    match tokio::time::timeout(timeout, port.send(call)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(Rejected::Closed.into()),
        Err(_) => {
            let trouble = "a window's worth of earlier calls is unanswered".to_owned();
            Err(Rejected::Deadline { timeout, trouble }.into())
        }
    }
}

/// The future result of a queued command. Dropping it does not cancel the command.
#[derive(Debug)]
pub struct Pending<T> {
    answer: Answer,
    read: fn(Reply) -> Result<T, CallError>,
}

impl<T> Future for Pending<T> {
    type Output = Result<T, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let read = self.read;
        Pin::new(&mut self.answer).poll(cx).map(|answer| read(answer.map_err(closed)??.0))
    }
}

pub(crate) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

fn read_sent(reply: Reply) -> Result<Sent, CallError> {
    match reply {
        Reply::SentOne(sent) => Ok(sent),
        other => Err(full_or_unexpected(&other)),
    }
}

fn read_received(answered: Answered) -> Result<Vec<Delivery>, CallError> {
    let (reply, bodies) = answered;
    let Reply::Received { token, until, deliveries } = reply else {
        return Err(unexpected(&reply));
    };
    let delivery = |(delivered, body): (engine::queue::Delivered, Bytes)| {
        Ok(Delivery {
            handle: Handle(LeaseRef { position: delivered.position, token }),
            message: decode(&body)?,
            attempt: delivered.attempt,
            leased_until: until,
        })
    };
    deliveries.into_iter().zip(bodies).map(delivery).collect()
}
