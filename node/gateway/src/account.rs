//! One user's connections to the cluster, and the queue descriptions that are cached for that user.
//!
//! The cluster sees an account as an ordinary client, so permissions, sender verification and the audit log apply as
//! for any other client.

use crate::budget::SMALL_BODY_BYTES;
use crate::ports::Environment;
use crate::topic_cache::TopicCache;
use crate::traffic::QueueTraffic;
use client::{Client, ConnectError, Description, Options, Pass, QueueError};
use engine::access::User;
use engine::ids::ClusterId;
use engine::limits::bounds::gateway as bounds;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// The timeout of a call to the cluster. It is below 30 s, the shortest timeout among the AWS SDKs.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(25);
/// The maximum number of cluster clients per account. A client runs its calls in order, so concurrent receives get a
/// client of their own, and so do large requests. Each connects on first use.
pub(crate) const CLIENTS_MAX: usize = 3;
/// The estimated memory of a cached queue description without attributes and tags.
const DESCRIPTION_OVERHEAD_BYTES: usize = 1 << 10;

/// How an account connects to the cluster.
pub(crate) struct ConnectParams {
    pub(crate) cluster: ClusterId,
    pub(crate) addresses: Vec<String>,
    pub(crate) pass: Option<Pass>,
    /// Whether to connect to every member, with several clients; otherwise a single client connects only to the leader.
    pub(crate) is_full: bool,
    pub(crate) environment: Rc<Environment>,
}

impl ConnectParams {
    async fn connect(&self) -> Result<Client, ConnectError> {
        let cluster = Some(self.cluster);
        let options =
            Options { timeout: CALL_TIMEOUT, cluster, ..self.environment.client_options() };
        match &self.pass {
            Some(pass) => Client::connect_as(pass.clone(), options).await,
            None => Client::connect(&self.addresses, options).await,
        }
    }
}

/// The cluster connections and caches that all requests of one user share.
pub(crate) struct UserConnections {
    pub(crate) client: Client,
    /// `None` for unauthenticated callers and for the administrator; no per-user rights are checked for either.
    pub(crate) user: Option<User>,
    /// The user's name; empty for unauthenticated callers.
    pub(crate) name: String,
    pub(crate) topics: TopicCache,
    dial: ConnectParams,
    /// A separate client for receives, used while the main client has too many in flight.
    receiver: OnceCell<Client>,
    /// The client for large requests.
    uploader: OnceCell<Client>,
    /// Counts the receives in flight on `client`: each holds a clone of this `Rc`.
    shared_receives: Rc<()>,
    cache: RefCell<BTreeMap<String, Rc<CachedQueue>>>,
    cache_bytes: Cell<usize>,
    traffic: RefCell<BTreeMap<String, Rc<QueueTraffic>>>,
    traffic_max: Cell<usize>,
}

/// A cached queue description. It may be stale, so operations based on it must pass its revision as a precondition.
pub(crate) struct CachedQueue {
    pub(crate) description: Description,
    /// When a receive last got as many messages as it asked for; `None` if a later one got fewer.
    pub(crate) filled_at: Cell<Option<Instant>>,
}

impl UserConnections {
    pub(crate) async fn connect(
        dial: ConnectParams,
        user: Option<User>,
    ) -> Result<Self, ConnectError> {
        let client = dial.connect().await?;
        if !dial.is_full {
            client.connect_only_to_leader();
        }
        let further = || OnceCell::new_with((!dial.is_full).then(|| client.clone()));
        Ok(Self {
            receiver: further(),
            uploader: further(),
            shared_receives: Rc::default(),
            name: dial.pass.as_ref().map(|pass| pass.user.clone()).unwrap_or_default(),
            client,
            user,
            topics: TopicCache::default(),
            dial,
            cache: RefCell::default(),
            cache_bytes: Cell::new(0),
            traffic: RefCell::default(),
            traffic_max: Cell::new(bounds::IDLE_TRAFFIC_MAX.get()),
        })
    }

    pub(crate) fn connects_to_all_members(&self) -> bool {
        self.dial.is_full
    }

    /// The client for a receive, and a guard that counts the receive as in flight until it is dropped.
    pub(crate) async fn receive_client(&self) -> (Client, impl Sized + use<>) {
        if !bounds::SHARED_RECEIVES_MAX.is_reached_by(Rc::strong_count(&self.shared_receives) - 1) {
            return (self.client.clone(), Some(self.shared_receives.clone()));
        }
        (self.client_or_main(&self.receiver).await.clone(), None)
    }

    /// The client for a request with a body of this size.
    pub(crate) async fn client_for(&self, body_bytes: usize) -> &Client {
        if body_bytes <= SMALL_BODY_BYTES {
            &self.client
        } else {
            self.client_or_main(&self.uploader).await
        }
    }

    /// Returns the extra client in `further`, connecting it on first use. Falls back to the main client if that fails.
    async fn client_or_main<'a>(&'a self, further: &'a OnceCell<Client>) -> &'a Client {
        further.get_or_try_init(|| Box::pin(self.dial.connect())).await.unwrap_or(&self.client)
    }

    pub(crate) fn cached_description(&self, queue: &str) -> Option<Rc<CachedQueue>> {
        self.cache.borrow().get(queue).cloned()
    }

    /// The state that this user's requests for `queue` share.
    pub(crate) fn traffic(&self, queue: &str) -> Rc<QueueTraffic> {
        let mut all = self.traffic.borrow_mut();
        if let Some(traffic) = all.get(queue) {
            return traffic.clone();
        }
        if bounds::IDLE_TRAFFIC_MAX.note_if(all.len() >= self.traffic_max.get()) {
            all.retain(|_, traffic| Rc::strong_count(traffic) > 1);
            self.traffic_max.set(all.len() + bounds::IDLE_TRAFFIC_MAX.get());
        }
        all.entry(queue.to_owned()).or_default().clone()
    }

    /// Caches a queue description from a linearizable read. An error removes the cached one.
    pub(crate) fn cache_description(
        &self,
        queue: &str,
        described: Result<Description, QueueError>,
    ) -> Result<Rc<CachedQueue>, QueueError> {
        let mut cache = self.cache.borrow_mut();
        let old = cache.remove(queue);
        self.cache_bytes
            .update(|bytes| bytes - old.as_ref().map_or(0, |old| old.estimated_memory_bytes()));
        let filled_at = Cell::new(old.and_then(|old| old.filled_at.get()));
        let known = Rc::new(CachedQueue { description: described?, filled_at });
        if bounds::DESCRIPTION_CACHE_BYTES_MAX
            .is_exceeded_by(self.cache_bytes.get() + known.estimated_memory_bytes())
        {
            cache.clear();
            self.cache_bytes.set(0);
        }
        self.cache_bytes.update(|bytes| bytes + known.estimated_memory_bytes());
        cache.insert(queue.to_owned(), known.clone());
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
