//! One user's connections to the cluster, and the queue descriptions that are cached for that user.
//!
//! The cluster sees an account as an ordinary client, so permissions, sender verification and the audit log apply as
//! for any other client. The caches are shared by all edges. The clients are not, so that a call stays on one thread.

use crate::budget::SMALL_BODY_BYTES;
use crate::ports::Environment;
use crate::topic_cache::TopicCache;
use crate::traffic::QueueTraffic;
use client::filter::PolicyCache;
use client::{Client, ConnectError, Description, Options, Pass, QueueError};
use engine::access::User;
use engine::ids::ClusterId;
use engine::limits::bounds::gateway as bounds;
use server::locked::Locked;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Mutex, OnceCell};
use tokio::time::{Instant, sleep};

/// The timeout of a call to the cluster. It is below 30 s, the shortest timeout among the AWS SDKs.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(25);
/// The maximum number of cluster clients per lane. A client runs its calls in order, so concurrent receives get a
/// client of their own, and so do large requests. Each connects on first use.
pub(crate) const CLIENTS_MAX: usize = 3;
/// The estimated memory of a cached queue description without attributes and tags.
const DESCRIPTION_OVERHEAD_BYTES: usize = 1 << 10;
/// The pause after a lane has failed to connect its main client.
const REDIAL_PAUSE: Duration = Duration::from_secs(1);

/// How an account connects to the cluster.
pub(crate) struct ConnectParams {
    pub(crate) cluster: ClusterId,
    pub(crate) addresses: Vec<String>,
    pub(crate) pass: Option<Pass>,
    /// Whether to connect to every member, with several clients; otherwise a single client connects only to the leader.
    pub(crate) is_full: bool,
    /// The number of edges, and the one that connects.
    pub(crate) edges: usize,
    pub(crate) edge: usize,
    pub(crate) environment: Arc<Environment>,
    pub(crate) policies: Arc<PolicyCache>,
}

impl ConnectParams {
    async fn connect(&self) -> Result<Client, ConnectError> {
        let cluster = Some(self.cluster);
        let options =
            Options { timeout: CALL_TIMEOUT, cluster, ..self.environment.client_options() };
        let client = match &self.pass {
            Some(pass) => Client::connect_as(pass.clone(), options).await,
            None => Client::connect(&self.addresses, options).await,
        }?;
        client.share_policy_cache(self.policies.clone());
        Ok(client)
    }
}

/// The cluster connections and caches that all requests of one user share.
pub(crate) struct UserConnections {
    /// The client that logged in. Edges without one of their own use it.
    pub(crate) client: Client,
    /// `None` for unauthenticated callers and for the administrator; no per-user rights are checked for either.
    pub(crate) user: Option<User>,
    /// The user's name; empty for unauthenticated callers.
    pub(crate) name: String,
    pub(crate) topics: TopicCache,
    dial: ConnectParams,
    /// One for each edge; none if the account has only one client.
    lanes: Vec<Lane>,
    cache: Locked<DescriptionCache>,
    traffic: Locked<TrafficTable>,
}

/// The clients of an account whose background tasks run on one edge.
#[derive(Default)]
struct Lane {
    main: OnceLock<Client>,
    /// Held by the task that connects `main`.
    dialling: Arc<Mutex<()>>,
    /// A separate client for receives, used while the main client has too many in flight.
    receiver: OnceCell<Client>,
    /// The client for large requests.
    uploader: OnceCell<Client>,
    /// Counts the receives in flight on `main`: each holds a clone.
    shared_receives: Arc<()>,
}

#[derive(Default)]
struct DescriptionCache {
    queues: BTreeMap<String, Arc<CachedQueue>>,
    bytes: usize,
}

#[derive(Default)]
struct TrafficTable {
    queues: BTreeMap<String, Arc<QueueTraffic>>,
    /// How many queues were in use when idle ones were last removed.
    in_use: usize,
}

/// A cached queue description. It may be stale, so operations based on it must pass its revision as a precondition.
pub(crate) struct CachedQueue {
    pub(crate) description: Description,
    /// When a receive last got as many messages as it asked for; `None` if a later one got fewer.
    pub(crate) filled_at: Locked<Option<Instant>>,
}

impl UserConnections {
    pub(crate) async fn connect(
        dial: ConnectParams,
        user: Option<User>,
    ) -> Result<Self, ConnectError> {
        let client = dial.connect().await?;
        let mut lanes = Vec::new();
        if dial.is_full {
            lanes.resize_with(dial.edges, Lane::default);
            lanes[dial.edge].main = client.clone().into();
        } else {
            client.connect_only_to_leader();
        }
        Ok(Self {
            name: dial.pass.as_ref().map(|pass| pass.user.clone()).unwrap_or_default(),
            client,
            user,
            topics: TopicCache::default(),
            dial,
            lanes,
            cache: Locked::default(),
            traffic: Locked::default(),
        })
    }

    pub(crate) fn connects_to_all_members(&self) -> bool {
        self.dial.is_full
    }

    /// The main client of `edge`, on which this must be called. It connects in the background, so no request waits for it
    /// or fails with it.
    pub(crate) fn main_client_of(self: &Arc<Self>, edge: usize) -> &Client {
        let Some(lane) = self.lanes.get(edge) else { return &self.client };
        if let Some(client) = lane.main.get() {
            return client;
        }
        if let Ok(dialling) = lane.dialling.clone().try_lock_owned() {
            let account = self.clone();
            tokio::task::spawn_local(async move {
                match account.dial.connect().await {
                    Ok(client) => drop(account.lanes[edge].main.set(client)),
                    Err(_) => sleep(REDIAL_PAUSE).await,
                }
                drop(dialling);
            });
        }
        &self.client
    }

    /// The client for a receive, and a guard that counts the receive as in flight until it is dropped.
    pub(crate) async fn receive_client(
        self: &Arc<Self>,
        edge: usize,
    ) -> (&Client, Option<Arc<()>>) {
        let main = self.main_client_of(edge);
        let Some(lane) = self.lanes.get(edge) else { return (main, None) };
        let shared = Arc::strong_count(&lane.shared_receives) - 1;
        if !bounds::SHARED_RECEIVES_MAX.is_reached_by(shared) {
            return (main, Some(lane.shared_receives.clone()));
        }
        (self.further_client(&lane.receiver).await.unwrap_or(main), None)
    }

    /// The client for a request with a body of this size.
    pub(crate) async fn client_for(self: &Arc<Self>, edge: usize, body_bytes: usize) -> &Client {
        let main = self.main_client_of(edge);
        match self.lanes.get(edge).filter(|_| body_bytes > SMALL_BODY_BYTES) {
            Some(lane) => self.further_client(&lane.uploader).await.unwrap_or(main),
            None => main,
        }
    }

    /// Returns the client in `further`, connecting it on first use; `None` if that fails.
    async fn further_client<'a>(&self, further: &'a OnceCell<Client>) -> Option<&'a Client> {
        further.get_or_try_init(|| Box::pin(self.dial.connect())).await.ok()
    }

    pub(crate) fn cached_description(&self, queue: &str) -> Option<Arc<CachedQueue>> {
        self.cache.lock().queues.get(queue).cloned()
    }

    /// The state that this user's requests for `queue` share.
    pub(crate) fn traffic(&self, queue: &str) -> Arc<QueueTraffic> {
        let TrafficTable { queues, in_use } = &mut *self.traffic.lock();
        if let Some(traffic) = queues.get(queue) {
            return traffic.clone();
        }
        if bounds::IDLE_TRAFFIC_MAX.is_reached_by(queues.len() - *in_use) {
            queues.retain(|_, traffic| Arc::strong_count(traffic) > 1);
            *in_use = queues.len();
        }
        queues.entry(queue.to_owned()).or_default().clone()
    }

    /// Caches a queue description from a linearizable read. An error removes the cached one.
    pub(crate) fn cache_description(
        &self,
        queue: &str,
        described: Result<Description, QueueError>,
    ) -> Result<Arc<CachedQueue>, QueueError> {
        let mut cache = self.cache.lock();
        let old = cache.queues.remove(queue);
        cache.bytes -= old.as_ref().map_or(0, |old| old.estimated_memory_bytes());
        let filled_at = Locked::new(old.and_then(|old| *old.filled_at.lock()));
        let known = Arc::new(CachedQueue { description: described?, filled_at });
        let bytes = known.estimated_memory_bytes();
        if bounds::DESCRIPTION_CACHE_BYTES_MAX.is_exceeded_by(cache.bytes + bytes) {
            *cache = DescriptionCache::default();
        }
        cache.bytes += bytes;
        cache.queues.insert(queue.to_owned(), known.clone());
        Ok(known)
    }
}

impl CachedQueue {
    fn estimated_memory_bytes(&self) -> usize {
        let settings = &self.description.settings;
        let pairs = settings.attributes.iter().chain(&settings.tags);
        let each = pairs.map(|(name, value)| size_of::<[String; 2]>() + name.len() + value.len());
        DESCRIPTION_OVERHEAD_BYTES + each.sum::<usize>()
    }
}
