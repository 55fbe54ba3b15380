//! The public API: [`Client`], a cheap handle on the background task (the driver).
//!
//! Validates a call locally, hands it to the driver, and converts the reply to the call's result type. Never talks to a
//! node itself. Next: `driver`.

use crate::connection::TIMEOUT_EXTRA_ROUND_TRIPS;
use crate::driver::{Driver, DriverChannels, DriverStatus};
use crate::entropy::Entropy;
use crate::error::{
    CallError, ConnectError, Rejected, client_closed_error, entropy_unavailable_error,
    full_or_unexpected_error, invalid,
};
use crate::filter::cache::PolicyCache;
use crate::handover::{
    CommandCall, IdempotentRequest, Payload, ReplySize, ReplyWithBodies, WaitingCaller,
};
use crate::keepalive::KeepaliveSession;
use crate::leases::WorkerLeases;
use crate::message::{NewMessage, check_count, encoded_bytes_max};
use crate::options::Options;
use crate::pass::Pass;
use crate::peers::DIAL_TIMEOUT;
use crate::unfinished::{InFlightRequest, ResumableRequests};
use crate::wait::Wait;
use crate::withdrawal::Withdrawal;
use bytes::Bytes;
use engine::ids::MessageId;
use engine::limits;
use engine::session::block::{BLOCK_HEADER_BYTES, LENGTH_BYTES};
use engine::state_machine::MachineName;
use queues::sequence_id::SequenceId;
use queues::{Message, Query, Reply, Sent};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// Upper bound on a command's encoded size, excluding its names, messages and handles.
const COMMAND_FIXED_BYTES: usize = 64;

/// Extra time that `connect` gives a pending name lookup after the connect timeout.
const RESOLVER_EXTRA_TIMEOUT: Duration = Duration::from_secs(10);

/// A handle on a cluster. Clones share one background task, its connections and its session; the
/// task ends when the last clone is dropped and every call is answered.
///
/// If a process is copied with its memory (a virtual machine snapshot, CRIU), each copy generates different message
/// ids, but the copies share any open session: a command of one may be mistaken for a retry by the other. Reconnect in
/// each copy, or copy before the first call that changes state.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    timeout: Duration,
    withdrawal: Option<Withdrawal>,
}

/// What the clones of a client have in common. It is one allocation, since a clone is made for most calls.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) ports: DriverChannels,
    pub(crate) entropy: Arc<Entropy>,
    pub(crate) keepalive: Mutex<KeepaliveSession>,
    pub(crate) unfinished: ResumableRequests,
    pub(crate) worker_leases: WorkerLeases,
    /// Whether the cluster supported jobs when it was last asked, and when that was.
    pub(crate) has_jobs: Mutex<Option<(bool, Instant)>>,
    pub(crate) policies: OnceLock<Arc<PolicyCache>>,
    /// The client's credentials, in a secured cluster.
    pass: Option<Arc<Pass>>,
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
        Self::connect_with_min_retry_time(addresses, options, None, patience).await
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
        Self::connect_with_min_retry_time(addresses, options, None, Duration::ZERO).await
    }

    /// As [`connect`](Self::connect), to a secured cluster, with the credentials in `pass`.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub async fn connect_as(pass: Pass, options: Options) -> Result<Self, ConnectError> {
        let patience = options.connect_timeout;
        Self::connect_with_min_retry_time(&pass.nodes.clone(), options, Some(pass), patience).await
    }

    /// As [`connect_to_running`](Self::connect_to_running), to a secured cluster, with the credentials in `pass`.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub async fn connect_to_running_as(pass: Pass, options: Options) -> Result<Self, ConnectError> {
        Self::connect_with_min_retry_time(&pass.nodes.clone(), options, Some(pass), Duration::ZERO)
            .await
    }

    /// Connects, retrying for at least the duration `patience` even if every address refuses the connection.
    async fn connect_with_min_retry_time(
        addresses: &[String],
        options: Options,
        pass: Option<Pass>,
        patience: Duration,
    ) -> Result<Self, ConnectError> {
        let connect_timeout = options.connect_timeout;
        Self::spawn(addresses, options, pass, None)?
            .connected(addresses, connect_timeout, patience)
            .await
    }

    /// Waits for the first connection of a client that was just spawned.
    pub(crate) async fn connected(
        self,
        addresses: &[String],
        connect_timeout: Duration,
        patience: Duration,
    ) -> Result<Self, ConnectError> {
        let (start, published) = (Instant::now(), &self.shared.ports.published);
        let is_up = tokio::select! {
            biased;
            is_up = wait_for(published, |news| news.cluster.cluster.is_some()) => is_up,
            _ = wait_for(published, |news| news.denial.is_some()) => false,
            () = wait_for_connect_timeout(published, connect_timeout) => false,
            () = all_addresses_failed(published, patience) => false,
        };
        if !is_up {
            let DriverStatus { troubles: mut attempts, denial, .. } = published.borrow().clone();
            let denial = denial.filter(|denial| attempts.iter().any(|it| it.1 == *denial));
            if attempts.is_empty() {
                let untold = |address: &String| (address.clone(), "no answer".to_owned());
                attempts = addresses.iter().map(untold).collect();
            }
            return Err(ConnectError { waited: start.elapsed(), attempts, denial });
        }
        Ok(self)
    }

    /// A client that connects in the background. `machine` is the custom state machine of the nodes, if that is known.
    #[doc(hidden)]
    pub fn spawn(
        addresses: &[String],
        options: Options,
        pass: Option<Pass>,
        machine: Option<MachineName>,
    ) -> Result<Self, ConnectError> {
        let entropy = Entropy::new(options.seed).map_err(entropy_unavailable_error)?;
        let (client, driver) =
            Self::with_driver(addresses, options, pass, machine, Arc::new(entropy));
        drop(tokio::spawn(driver));
        Ok(client)
    }

    pub(crate) fn with_driver(
        addresses: &[String],
        options: Options,
        pass: Option<Pass>,
        machine: Option<MachineName>,
        entropy: Arc<Entropy>,
    ) -> (Self, Driver) {
        let (pass, timeout) = (pass.map(Arc::new), options.timeout);
        let keepalive = KeepaliveSession::new(addresses, options.clone());
        let (driver, ports) =
            Driver::new(addresses, options, pass.clone(), Arc::clone(&entropy), machine);
        let (unfinished, worker_leases, has_jobs, policies) = Default::default();
        let shared = Shared {
            ports,
            entropy,
            keepalive,
            unfinished,
            worker_leases,
            has_jobs,
            policies,
            pass,
        };
        (Self { shared: Arc::new(shared), timeout, withdrawal: None }, driver)
    }

    /// A handle on this client whose calls use `timeout`.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Extends `timeout`, which suits a low-latency link, by a few round trips to the farthest connected node.
    #[doc(hidden)]
    #[must_use]
    pub fn extend_timeout_for_latency(&self, timeout: Duration) -> Duration {
        timeout + self.shared.ports.published.borrow().round_trip * TIMEOUT_EXTRA_ROUND_TRIPS
    }

    /// A handle on this client whose calls are cancelled through the cancellation token `withdrawal`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_cancellation(&self, withdrawal: &Withdrawal) -> Self {
        withdrawal.register(&self.shared.ports.withdrawals);
        Self { shared: self.shared.clone(), withdrawal: Some(withdrawal.clone()), ..*self }
    }

    pub(crate) fn is_cancellable(&self) -> bool {
        self.withdrawal.is_some()
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.withdrawal.as_ref().is_some_and(Withdrawal::is_withdrawn)
    }

    /// From now on stays connected only to the leader, and pings it rarely while idle. Meant for a process with
    /// thousands of clients; the client then takes longer to notice a frozen leader.
    #[doc(hidden)]
    pub fn connect_only_to_leader(&self) {
        self.shared.ports.keeps_to_leader.store(true, Ordering::Relaxed);
    }

    /// Drops this handle and waits, at most `timeout`, until the background task has answered every call, closed its
    /// session and ended. The task ends only after all clones are dropped.
    pub async fn close(self, timeout: Duration) {
        let status = |client: &Self| client.shared.ports.published.clone();
        let drivers = [Some(status(&self)), self.keepalive_session().client.as_ref().map(status)];
        drop(self.shared);
        let ended = async {
            for mut published in drivers.into_iter().flatten() {
                while published.changed().await.is_ok() {}
            }
        };
        // Timing out here is harmless: the cluster expires a session that was not closed.
        let _in_time = tokio::time::timeout(timeout, ended).await;
    }

    /// The state machine that the cluster replicates instead of queues, if its nodes announce one. Calls on queues are
    /// then rejected; those on members, users and time work.
    #[must_use]
    pub fn custom_machine(&self) -> Option<&MachineName> {
        self.shared.ports.custom_machine.get()
    }

    /// Rejects a call on queues that another state machine would take for one of its own.
    pub(crate) fn check_has_queues(&self) -> Result<(), CallError> {
        self.custom_machine()
            .map_or(Ok(()), |machine| Err(Rejected::NoQueues(machine.clone()).into()))
    }

    pub(crate) fn credentials(&self) -> Option<&Pass> {
        self.shared.pass.as_deref()
    }

    /// Validates and converts a message. In a secured cluster the sender defaults to this client's user.
    pub(crate) fn prepare_message(&self, message: NewMessage) -> Result<Message, CallError> {
        let mut message = message.into_message(|| self.mint_id()).map_err(invalid)?;
        if let Some(pass) = self.shared.pass.as_ref().filter(|_| message.from.is_empty()) {
            message.from.clone_from(&pass.user);
        }
        Ok(message)
    }

    /// Generates a new message id, for a caller that wants to know the id before sending.
    #[must_use]
    pub fn mint_id(&self) -> MessageId {
        self.shared.entropy.message_id()
    }

    /// Generates ids for messages that are about to be sent together, in this order. Several cost a cluster less memory
    /// than as many of [`mint_id`](Self::mint_id).
    #[doc(hidden)]
    pub fn mint_ids(&self, count: usize) -> impl Iterator<Item = MessageId> {
        let first = (2..=SequenceId::ORDINALS.into())
            .contains(&count)
            .then(|| self.shared.entropy.sequence_id());
        (0..count)
            .map(move |steps| first.map_or_else(|| self.mint_id(), |it| it.plus(steps).encode()))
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
            messages.into_iter().map(|message| self.prepare_message(message)).collect();
        match self.submit_send(messages?, are_minted).await?.await.map_err(client_closed_error)??.0
        {
            Reply::SentOne(sent) => Ok(vec![sent]),
            Reply::SentMany(sent) => Ok(sent),
            other => Err(full_or_unexpected_error(&other)),
        }
    }

    pub(crate) async fn watch(&self, queue: &str, until: Instant) -> Result<bool, CallError> {
        let (watches, now) = (&self.shared.unfinished.watches, Instant::now());
        let fits =
            |asked: &InFlightRequest<bool>| asked.queue == queue && asked.until <= Some(until);
        // If the future of a watch (a long poll for messages) is dropped, a later receive may take over its request.
        // This does not apply to calls with a cancellation token.
        let is_resumable = self.withdrawal.is_none();
        if let Some(asked) = watches.take_oldest_matching(now, |asked| is_resumable && fits(asked))
        {
            return watches.await_answer(asked).await;
        }
        let queue = queue.to_owned();
        let query = Query::Available { queue: queue.clone() }.encode().into();
        let answer = self.begin_watch(query, until).await?;
        if !is_resumable {
            return answer.await.map_err(client_closed_error)?;
        }
        let deadline = until + self.timeout;
        watches
            .await_answer(InFlightRequest {
                queue,
                what: None,
                until: Some(until),
                wait: None,
                deadline,
                answer,
            })
            .await
    }

    pub(crate) async fn begin_watch(
        &self,
        query: Bytes,
        until: Instant,
    ) -> Result<oneshot::Receiver<Result<bool, CallError>>, CallError> {
        self.check_has_queues()?;
        let timeout = until.saturating_duration_since(Instant::now()) + self.timeout;
        let (caller, answer) = WaitingCaller::new(timeout, self.withdrawal.clone());
        let watch = IdempotentRequest::Watch { query, until, caller };
        send_to_driver(&self.shared.ports.asks, watch, self.timeout).await?;
        Ok(answer)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Passes a request that needs no session to the background task, and waits for the answer.
    pub(crate) async fn send_sessionless_request<R>(
        &self,
        ask: impl FnOnce(WaitingCaller<R>) -> IdempotentRequest,
    ) -> Result<R, CallError> {
        let (caller, answer) = WaitingCaller::new(self.timeout, self.withdrawal.clone());
        send_to_driver(&self.shared.ports.asks, ask(caller), self.timeout).await?;
        answer.await.map_err(client_closed_error)?
    }

    /// Passes a send command to the background task; `are_minted` means that the client generated all message ids.
    pub(crate) async fn submit_send(
        &self,
        messages: Vec<Message>,
        are_minted: bool,
    ) -> Result<Answer, CallError> {
        let (count, bytes_max) = (messages.len(), messages.iter().map(encoded_bytes_max).sum());
        let payload = Payload::of_send(messages, are_minted);
        self.submit_payload(payload, bytes_max, ReplySize::Items(count)).await
    }

    pub(crate) async fn submit_payload(
        &self,
        payload: Payload,
        bytes_max: usize,
        reply: ReplySize,
    ) -> Result<Answer, CallError> {
        self.check_has_queues()?;
        self.hand_over(payload, bytes_max, reply).await
    }

    /// Passes a receive to the background task that is to wait at the leader.
    pub(crate) async fn submit_waiting(
        &self,
        command: Vec<u8>,
        wait: &Arc<Wait>,
    ) -> Result<Answer, CallError> {
        self.check_has_queues()?;
        let timeout = wait.until.saturating_duration_since(Instant::now()) + self.timeout;
        let (caller, answer) = WaitingCaller::new(timeout, self.withdrawal.clone());
        let (bytes_max, reply_items) = (LENGTH_BYTES + command.len(), 0);
        let payload = Payload::Waiting(command.into(), Arc::clone(wait));
        let call = CommandCall { payload, bytes_max, reply_items, caller };
        send_to_driver(&self.shared.ports.commands, call, self.timeout).await?;
        Ok(answer)
    }

    /// Passes a command of any state machine to the background task.
    pub(crate) async fn hand_over(
        &self,
        payload: Payload,
        bytes_max: usize,
        reply: ReplySize,
    ) -> Result<Answer, CallError> {
        let bytes = BLOCK_HEADER_BYTES + LENGTH_BYTES + COMMAND_FIXED_BYTES + bytes_max;
        if bytes > limits::BLOCK_BYTES_MAX {
            return Err(Rejected::TooLarge { bytes, max: limits::BLOCK_BYTES_MAX }.into());
        }
        let (mut caller, answer) = WaitingCaller::new(self.timeout, self.withdrawal.clone());
        caller.is_receiver = matches!(reply, ReplySize::Deliveries(_));
        let (ReplySize::Items(reply_items) | ReplySize::Deliveries(reply_items)) = reply;
        let bytes_max = LENGTH_BYTES + COMMAND_FIXED_BYTES + bytes_max;
        let call = CommandCall { payload, bytes_max, reply_items, caller };
        send_to_driver(&self.shared.ports.commands, call, self.timeout).await?;
        Ok(answer)
    }
}

/// Waits until the driver's published state meets the condition; false if the driver ends first.
async fn wait_for(
    news: &watch::Receiver<DriverStatus>,
    condition: fn(&DriverStatus) -> bool,
) -> bool {
    news.clone().wait_for(condition).await.is_ok()
}

/// Completes when the connect timeout expires. A pending DNS lookup extends the timeout, as does connecting to the
/// addresses that it returns.
async fn wait_for_connect_timeout(news: &watch::Receiver<DriverStatus>, connect_timeout: Duration) {
    tokio::time::sleep(connect_timeout).await;
    if news.borrow().is_resolving {
        let resolved = wait_for(news, |news| !news.is_resolving);
        let _in_time = tokio::time::timeout(RESOLVER_EXTRA_TIMEOUT, resolved).await;
        tokio::time::sleep(DIAL_TIMEOUT).await;
    }
}

/// Completes once the minimum retry time `patience` has elapsed and every address has failed permanently.
async fn all_addresses_failed(news: &watch::Receiver<DriverStatus>, patience: Duration) {
    tokio::time::sleep(patience).await;
    wait_for(news, |news| news.is_nobody_there).await;
}

pub(crate) type Answer = oneshot::Receiver<Result<ReplyWithBodies, CallError>>;

async fn send_to_driver<T>(
    port: &mpsc::Sender<T>,
    call: T,
    timeout: Duration,
) -> Result<(), CallError> {
    let call = match port.try_send(call) {
        Ok(()) => return Ok(()),
        Err(mpsc::error::TrySendError::Closed(_)) => return Err(Rejected::Closed.into()),
        Err(mpsc::error::TrySendError::Full(call)) => call,
    };
    // Boxed, so that this rare wait does not enlarge the future of every call.
    match Box::pin(tokio::time::timeout(timeout, port.send(call))).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(Rejected::Closed.into()),
        Err(_) => {
            let trouble = "too many calls are in flight on this client".to_owned();
            Err(Rejected::Deadline { timeout, trouble }.into())
        }
    }
}

pub(crate) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
