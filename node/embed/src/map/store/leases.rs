//! Leases, and the queues of locks. A waiter has a lease from its arrival on, whose number is its place and its token.

use super::{Store, TTL_MILLIS_MAX};
use crate::codec::opaque::Opaque;
use crate::error::MapError;
use crate::machine::Data;
use crate::map::history::PAGE_BYTES;
use crate::map::keys::{KeyRange, key_bytes};
use crate::map::protocol::{Entry, LeaseId, LeaseInfo, LeaseKind, MapReply};
use engine::probes::{HOLDER_FENCED, LEASE_EXPIRED, LOCK_HANDED_OVER, WAITER_LEFT};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::RangeBounds;

const LEASES_READ_PER_PAGE: usize = 4_096;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(bound = "K: Data + Ord")]
pub(super) struct LeaseState<K> {
    pub(super) name: K,
    pub(super) ttl_millis: u64,
    pub(super) expires_at_millis: u64,
    pub(super) keys: BTreeSet<K>,
    pub(super) is_lock: bool,
    /// The term of its last renewal; `None` once it has been extended for a failover.
    #[serde(default)]
    pub(super) term: Option<u64>,
}

/// The term of the last entry of the log.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Leadership {
    pub(super) term: u64,
    /// When it applied its first command. A leader corrects log time before that.
    pub(super) serves_since_millis: Option<u64>,
}

impl<K: Ord> LeaseState<K> {
    /// A lock is held only while its name is among its keys.
    fn is_held(&self) -> bool {
        !self.is_lock || self.keys.contains(&self.name)
    }
}

impl<K: Data + Ord> Store<K, Opaque> {
    pub(super) fn lease(&self, id: &LeaseId<K>) -> Result<&LeaseState<K>, MapError> {
        let lease = self.leases.get(&id.number).filter(|it| it.name == id.name);
        lease
            .filter(|it| it.is_held())
            .ok_or(MapError::LeaseEnded { number: id.number })
            .inspect_err(|_| HOLDER_FENCED.hit())
    }

    /// A lease's number is a revision of its own.
    pub(super) fn grant(&mut self, now: u64, name: K, ttl_millis: u64, is_lock: bool) -> u64 {
        self.revision += 1;
        self.quota.bytes += key_bytes(&name);
        let lease = LeaseState {
            name,
            ttl_millis,
            expires_at_millis: 0,
            keys: BTreeSet::new(),
            is_lock,
            term: None,
        };
        self.leases.insert(self.revision, lease);
        self.renew(now, self.revision);
        self.revision
    }

    pub(super) fn renew(&mut self, now: u64, number: u64) {
        self.restart_ttl(now, number, self.leadership.map(|it| it.term));
    }

    /// Handles a lease that is due. Log time may have jumped at a failover, so the new leader gives it its whole time
    /// again. It does so once, or frequent elections would keep a dead holder's lock for ever.
    pub(super) fn expire(&mut self, now: u64, number: u64) {
        let renewed_in = self.leases[&number].term;
        if let Some(newer) =
            self.leadership.filter(|it| renewed_in.is_some_and(|term| term < it.term))
        {
            return self.restart_ttl(newer.serves_since_millis.unwrap_or(now), number, None);
        }
        LEASE_EXPIRED.hit();
        self.revoke(number);
    }

    fn restart_ttl(&mut self, from: u64, number: u64, term: Option<u64>) {
        let lease = self.leases.get_mut(&number).expect("the caller has checked it");
        self.lease_deadlines.remove(&(lease.expires_at_millis, number));
        lease.term = term;
        lease.expires_at_millis = from + lease.ttl_millis.min(TTL_MILLIS_MAX);
        self.lease_deadlines.insert((lease.expires_at_millis, number));
    }

    pub(super) fn revoke(&mut self, number: u64) {
        let (lease, revision) =
            (self.leases.remove(&number).expect("the caller has checked it"), self.revision + 1);
        self.lease_deadlines.remove(&(lease.expires_at_millis, number));
        self.quota.free(key_bytes(&lease.name));
        self.lease_watches.on_change(&number);
        WAITER_LEFT.hit_if(self.dequeue(&(lease.name, number)).is_some());
        lease.keys.into_iter().for_each(|key| _ = self.remove(key, revision));
    }

    pub(super) fn status(&self, id: &LeaseId<K>) -> Result<MapReply<K, Opaque>, MapError> {
        if self.waiters.contains_key(&(id.name.clone(), id.number)) {
            return Ok(MapReply::Waiting(id.number));
        }
        self.lease(id).map(|_| MapReply::Leased(id.number))
    }

    pub(super) fn enqueue(&mut self, now: u64, key: K, value: Opaque, ttl_millis: u64) -> u64 {
        let number = self.grant(now, key.clone(), ttl_millis, true);
        self.quota.bytes += key_bytes(&key) + value.bytes();
        self.waiters.insert((key, number), value);
        number
    }

    fn dequeue(&mut self, place: &(K, u64)) -> Option<Opaque> {
        self.waiters
            .remove(place)
            .inspect(|value| self.quota.free(key_bytes(&place.0) + value.bytes()))
    }

    /// Ends the locks that have lost their entry, with all their keys, and hands each free one to its first waiter.
    pub(super) fn settle_locks(&mut self) {
        while let Some((key, lease)) = self.unsettled.pop_front() {
            match lease.filter(|number| self.leases.get(number).is_some_and(|it| !it.is_held())) {
                Some(deposed) if self.has_queues => self.revoke(deposed),
                Some(deposed) => self.lease_watches.on_change(&deposed),
                None => {}
            }
            if !self.entries.contains_key(&key) {
                self.hand_over(key);
            }
        }
    }

    fn hand_over(&mut self, key: K) {
        let mut queue = self.waiters.range((key.clone(), 0)..=(key, u64::MAX));
        let Some(first) = queue.next().map(|(place, _)| place.clone()) else { return };
        LOCK_HANDED_OVER.hit();
        let value = self.dequeue(&first).expect("it was just found");
        let ((key, number), revision) = (first, self.revision + 1);
        self.put(key, Entry { value, revision, expires_at_millis: None, lease: Some(number) });
        self.lease_watches.on_change(&number);
    }

    pub(super) fn page_of_leases(&self, names: &KeyRange<K>, from: u64) -> MapReply<K, Opaque> {
        let (mut leases, mut bytes) = (Vec::new(), 0);
        for (count, (&number, lease)) in self.leases.range(from..).enumerate() {
            let info = names.contains(&lease.name).then(|| self.describe(number, lease));
            bytes += info.as_ref().map_or(0, |it| {
                key_bytes(&it.id.name) + it.value.as_ref().map_or(0, Opaque::bytes)
            });
            if count == LEASES_READ_PER_PAGE || bytes > PAGE_BYTES && !leases.is_empty() {
                return MapReply::Leases { leases, next: Some(number) };
            }
            leases.extend(info);
        }
        MapReply::Leases { leases, next: None }
    }

    fn describe(&self, number: u64, lease: &LeaseState<K>) -> LeaseInfo<K, Opaque> {
        let LeaseState { ref name, ttl_millis, expires_at_millis, ref keys, is_lock, .. } = *lease;
        let (kind, value) = match self.waiters.get(&(name.clone(), number)) {
            Some(value) => (LeaseKind::Waiter, Some(value.clone())),
            None if is_lock && lease.is_held() => {
                (LeaseKind::Holder, Some(self.entries[name].value.clone()))
            }
            None => (LeaseKind::Plain, None),
        };
        let (id, key_count) = (LeaseId::new(name.clone(), number), keys.len() as u64);
        LeaseInfo { id, kind, value, ttl_millis, expires_at_millis, key_count }
    }
}
