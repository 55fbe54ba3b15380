//! The filter policies of topics as this client last read them, and the choice that they make for a message.

use super::Policy;
use queues::{FilterChoice, Message};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::OnceCell;

/// The most topics whose policies a client remembers. Forgetting one costs its next publish a second attempt.
const CACHED_TOPICS_MAX: usize = 1_024;
/// The most memory for parsed policies. Those of the topic that was read last are kept in any case.
const CACHED_BYTES_MAX: usize = 128 << 20;

/// The policies of one topic. The default suits a topic that never had any.
#[derive(Default, Debug)]
pub(crate) struct Policies {
    pub(crate) revision: u64,
    pub(crate) by_subscription: Vec<(u64, Policy)>,
    pub(crate) memory_bytes: usize,
}

/// A read of one topic's policies, shared by all who need them meanwhile.
type SharedRead = OnceCell<Arc<Policies>>;

/// The policies of the topics that have or had any. Clients of one cluster may share it.
#[derive(Debug)]
pub struct PolicyCache {
    bytes_max: usize,
    entries: Mutex<Entries>,
    /// One topic is read at a time, since its size is not known before.
    reading: tokio::sync::Mutex<()>,
}

// `reading` guards no data, and a read that panics is left to the next caller.
impl std::panic::RefUnwindSafe for PolicyCache {}

#[derive(Default, Debug)]
struct Entries {
    /// Each with the value of `uses` at its last use.
    cached: BTreeMap<String, (u64, Arc<Policies>)>,
    uses: u64,
    reads: BTreeMap<String, Weak<SharedRead>>,
}

impl Policies {
    pub(crate) fn choose(&self, message: &Message) -> FilterChoice {
        let (passes, is_unreadable) =
            Policy::evaluate(self.by_subscription.iter().map(|it| &it.1), message);
        let passed = self.by_subscription.iter().zip(passes).filter(|(_, passes)| *passes);
        let mut choice = FilterChoice::new(self.revision, passed.map(|((id, _), _)| *id).collect());
        choice.is_body_unreadable = is_unreadable;
        choice
    }
}

impl PolicyCache {
    /// An empty cache for at most this much memory.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max: bytes_max.min(CACHED_BYTES_MAX),
            entries: Mutex::default(),
            reading: Default::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn find(&self, topic: &str) -> Option<Arc<Policies>> {
        let Entries { cached, uses, .. } = &mut *self.lock();
        let (used_at, policies) = cached.get_mut(topic)?;
        *uses += 1;
        *used_at = *uses;
        Some(policies.clone())
    }

    /// Replaces the `outdated` revision of a topic's policies. Concurrent callers share one `read`, and if that fails, the
    /// next tries its own.
    pub(crate) async fn refresh<E>(
        &self,
        topic: &str,
        outdated: u64,
        read: impl Future<Output = Result<Policies, E>>,
    ) -> Result<Arc<Policies>, E> {
        let shared = {
            let Entries { cached, reads, .. } = &mut *self.lock();
            if let Some((_, other)) = cached.get(topic).filter(|it| it.1.revision != outdated) {
                return Ok(other.clone());
            }
            cached.remove(topic);
            reads.retain(|_, read| read.upgrade().is_some_and(|it| !it.initialized()));
            let shared = reads.get(topic).and_then(Weak::upgrade).unwrap_or_default();
            reads.insert(topic.to_owned(), Arc::downgrade(&shared));
            shared
        };
        let read_and_keep = async {
            let _turn = self.reading.lock().await;
            let policies = Arc::new(read.await?);
            self.make_room(policies.memory_bytes);
            let Entries { cached, uses, .. } = &mut *self.lock();
            cached.insert(topic.to_owned(), (*uses, policies.clone()));
            Ok(policies)
        };
        shared.get_or_try_init(|| read_and_keep).await.cloned()
    }

    /// Evicts the least recently used topics until one more of this size fits.
    pub(crate) fn make_room(&self, wanted: usize) {
        let cached = &mut self.lock().cached;
        let mut bytes = wanted + cached.values().map(|it| it.1.memory_bytes).sum::<usize>();
        while cached.len() >= CACHED_TOPICS_MAX || bytes > self.bytes_max {
            let oldest = cached.iter().min_by_key(|(_, it)| it.0).map(|(topic, _)| topic.clone());
            let Some((_, evicted)) = oldest.and_then(|topic| cached.remove(&topic)) else { break };
            bytes -= evicted.memory_bytes;
        }
    }
}
