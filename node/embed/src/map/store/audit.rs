//! In simulated runs, compares all that a store derives with its source, and each step with the state before it.
//!
//! The history and the indexes of watches have their own rules. Next: `crate::audit`, which turns these on.

use super::leases::LeaseState;
use super::{Store, TTL_MILLIS_MAX};
use crate::audit::{LeaseObserver, LeaseTimes, Step};
use crate::codec::opaque::Opaque;
use crate::machine::Data;
use crate::map::keys::key_bytes;
use crate::map::protocol::{Entry, LeaseKind};
use std::collections::{BTreeMap, BTreeSet};

/// A store after its previous step.
#[derive(Debug)]
pub(super) struct Before<K> {
    revision: u64,
    entries: BTreeMap<K, Entry<Opaque>>,
    leases: BTreeMap<u64, (LeaseState<K>, Option<LeaseKind>)>,
    /// The revision of each key's last change, as far as it is known.
    last_changes: BTreeMap<K, u64>,
}

impl<K: Data + Ord> Store<K, Opaque> {
    /// `watches` are those that the worker expects this store to report.
    pub(super) fn audit_step(&mut self, step: Step, watches: &[u64], observer: &dyn LeaseObserver) {
        let before = self.audited.take();
        self.check_entries();
        self.check_lease_indexes();
        self.check_waiters();
        self.check_quota();
        self.check_capture();
        self.check_watch_indexes(watches);
        if step.command.is_none() {
            self.check_entry_start(step);
        }
        if let Some(before) = &before {
            self.check_changed_entries(before, step);
            self.check_changed_leases(before, step);
        }
        if let Some(history) = &self.history {
            history.check(&self.entries, self.revision);
            let known = before.as_ref().map(|it| (it.revision, &it.last_changes));
            history.check_records(&self.entries, known);
        }
        let live = self.leases.iter().filter(|(number, _)| self.kind_of(**number).is_some());
        let times = Vec::from_iter(live.map(|(&number, lease)| LeaseTimes {
            number,
            expires_at_millis: lease.expires_at_millis,
            renewed_in: lease.term,
            ends_at_millis: self.end_of(lease, step),
        }));
        observer.on_applied(step, &times, self.has_queues);
        self.audited = Some(self.to_before());
    }

    fn to_before(&self) -> Before<K> {
        let leases = self.leases.iter().map(|(&at, it)| (at, (it.clone(), self.kind_of(at))));
        let removals = self.history.iter().flat_map(|it| it.removals());
        let last_changes = self.entries.iter().map(|(key, it)| (key, it.revision)).chain(removals);
        Before {
            revision: self.revision,
            entries: self.entries.clone(),
            leases: leases.collect(),
            last_changes: last_changes.map(|(key, revision)| (key.clone(), revision)).collect(),
        }
    }

    /// `None` if the lease has ended. A deposed lock of version 2 has, although it stays until it is due.
    fn kind_of(&self, number: u64) -> Option<LeaseKind> {
        let lease = self.leases.get(&number)?;
        if !lease.is_lock {
            Some(LeaseKind::Plain)
        } else if self.waiters.contains_key(&(lease.name.clone(), number)) {
            Some(LeaseKind::Waiter)
        } else {
            let holder = self.entries.get(&lease.name)?.lease;
            (holder == Some(number)).then_some(LeaseKind::Holder)
        }
    }

    /// The log time before which the manual promises that the lease does not expire.
    fn end_of(&self, lease: &LeaseState<K>, step: Step) -> u64 {
        let newer = self.leadership.filter(|it| lease.term.is_some_and(|term| term < it.term));
        newer.map_or(lease.expires_at_millis, |it| {
            it.serves_since_millis.unwrap_or(step.log_millis) + lease.ttl_millis.min(TTL_MILLIS_MAX)
        })
    }

    fn check_entries(&self) {
        assert!(self.unsettled.is_empty(), "a changed lock is left unsettled");
        assert!(!self.has_queues || self.history.is_some(), "a map has queues and no history");
        assert!(
            self.entries.values().all(|it| it.revision <= self.revision),
            "an entry is newer than its map"
        );
        let due = self.entries.iter().filter_map(|(key, it)| Some((it.expires_at_millis?, key)));
        assert!(
            BTreeSet::from_iter(due).into_iter().eq(self.deadlines.iter().map(|it| (it.0, &it.1))),
            "the deadlines are not those of the entries"
        );
    }

    fn check_lease_indexes(&self) {
        let due = self.leases.iter().map(|(number, it)| (it.expires_at_millis, *number));
        assert_eq!(self.lease_deadlines, due.collect(), "the deadlines of the leases");
        let attached = self.entries.iter().filter_map(|(key, it)| Some((it.lease?, key)));
        let listed = self.leases.iter().flat_map(|(at, it)| it.keys.iter().map(|key| (*at, key)));
        assert!(
            BTreeSet::from_iter(attached).into_iter().eq(listed),
            "the keys of the leases are not the entries that name them"
        );
        for (number, lease) in &self.leases {
            assert!(*number <= self.revision, "lease {number} is newer than its map");
            assert!(
                lease.term <= self.leadership.map(|it| it.term),
                "lease {number} is of a later term than its map"
            );
        }
    }

    fn check_waiters(&self) {
        for (key, number) in self.waiters.keys() {
            let lease = self.leases.get(number);
            assert!(
                lease.is_some_and(|it| it.is_lock && it.name == *key && it.keys.is_empty()),
                "waiter {number} has no lease that waits for its lock"
            );
            let entry = self.entries.get(key);
            assert!(entry.is_some(), "waiter {number} waits for a free lock");
            let holder = entry
                .and_then(|it| it.lease)
                .filter(|it| self.leases[it].is_lock && self.leases[it].name == *key);
            assert!(holder < Some(*number), "waiter {number} was overtaken by {holder:?}");
        }
    }

    fn check_quota(&self) {
        let keys = (self.entries.keys().chain(self.waiters.keys().map(|it| &it.0)))
            .chain(self.leases.values().map(|it| &it.name));
        let values = self.entries.values().map(|it| &it.value).chain(self.waiters.values());
        let bytes: u64 = keys.map(key_bytes).chain(values.map(Opaque::bytes)).sum();
        assert_eq!(self.quota.bytes, bytes, "the size of the map");
        let since = self.history.as_ref().map_or(0, |it| it.since);
        let old = self.entries.values().filter(|it| it.revision <= since).count();
        assert_eq!(self.quota.entries_of_version_1, old, "the entries of version 1");
    }

    fn check_watch_indexes(&self, expected: &[u64]) {
        let indexed = [self.watches.checked_ids(), self.lease_watches.checked_ids()].concat();
        let affected = [&self.watches.affected[..], &self.lease_watches.affected].concat();
        for id in expected {
            assert!(indexed.contains(id) || affected.contains(id), "watch {id} is in no index");
        }
        assert!(indexed.iter().all(|id| expected.contains(id)), "an index has a watch that ended");
    }

    fn check_entry_start(&self, step: Step) {
        let term = self.has_queues.then_some(step.term.0);
        assert_eq!(self.leadership.map(|it| it.term), term, "the term of the map");
        let first = self.next_deadline().filter(|_| self.history.is_some());
        assert!(first.is_none_or(|it| it.millis() > step.log_millis), "something is overdue");
    }

    fn check_changed_entries(&self, before: &Before<K>, step: Step) {
        assert!(self.revision >= before.revision, "the revision has fallen");
        for key in before.entries.keys().chain(self.entries.keys()) {
            let (old, new) = (before.entries.get(key), self.entries.get(key));
            if old == new {
                continue;
            }
            assert!(!self.watches.covers(key), "a watch sleeps through a change of its key");
            assert!(
                new.is_none_or(|it| it.revision > before.revision),
                "an entry has changed without a new revision"
            );
            if let Some(history) = self.history.as_ref().filter(|_| new.is_none()) {
                history.check_removal(key, before.revision);
            }
            let has_ended = |it: &Entry<Opaque>| {
                it.expires_at_millis.is_some_and(|at| at <= step.log_millis)
                    || it.lease.is_some_and(|number| !self.leases.contains_key(&number))
            };
            assert!(step.command.is_some() || old.is_none_or(has_ended), "an entry expires early");
        }
    }

    fn check_changed_leases(&self, before: &Before<K>, step: Step) {
        for (number, (old, kind)) in &before.leases {
            let (new, new_kind) = (self.leases.get(number), self.kind_of(*number));
            assert!(
                new_kind == *kind || !self.lease_watches.covers(number),
                "a watch sleeps through a change of lease {number}"
            );
            assert!(
                !(self.has_queues && kind.is_some() && new_kind.is_none() && new.is_some()),
                "lease {number} has outlived its lock"
            );
            // A restore removes the waiters, and its revision is far ahead.
            let is_restored = *kind == Some(LeaseKind::Waiter)
                && self.history.as_ref().is_some_and(|it| it.has_forgotten(before.revision));
            let is_due = self.end_of(old, step) <= step.log_millis;
            assert!(
                new.is_some() || step.command.is_some() || is_due || is_restored,
                "lease {number} expires early"
            );
        }
        for (number, new) in &self.leases {
            let old = before.leases.get(number).map(|(old, _)| old.expires_at_millis);
            assert!(old.is_some() || *number > before.revision, "lease {number} has an old number");
            assert!(old <= Some(new.expires_at_millis), "lease {number} was shortened");
            if step.command.is_some() && old != Some(new.expires_at_millis) {
                let whole = step.log_millis + new.ttl_millis.min(TTL_MILLIS_MAX);
                let expected = (whole, self.leadership.map(|it| it.term));
                assert_eq!((new.expires_at_millis, new.term), expected, "the renewal of {number}");
            }
        }
    }
}
