//! The subscriptions of one topic, and the indexes that find them by subject.
//!
//! They are shared with the snapshot that is being written, and copied at their first change after its start. The
//! indexes are derived. Next: `subscriptions`, through which they change, and `verbs::route` for their use.

use crate::legacy::Legacy;
use crate::protocol::pattern;
use crate::protocol::topic::{SubscriptionSettings, Target};
use crate::store::garbage::Garbage;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::agreement::{LEVEL_DELIVERY_CONTRACT, LEVEL_SAFE_DEFAULTS};
use engine::encoding;
use engine::ids::{Position, UserId};
use engine::limits::usage::weight;
use engine::state_machine::{RestoreError, SnapshotReader};

/// A subscription. Part of the snapshot format.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Subscriber {
    pub(crate) settings: Arc<SubscriptionSettings>,
    pub(crate) copies_total: u64,
    pub(crate) missed_total: u64,
    /// While it replays: the place up to which it has gone through the retained messages.
    pub(crate) cursor: Option<Position>,
    pub(crate) replay: Replay,
    /// Recorded since level 11.
    pub(crate) creator: Option<UserId>,
}

/// Which retained messages a replay copies. Part of the snapshot format, since level 9.
#[derive(Clone, Copy, PartialEq, Default, Debug, Encode, Decode)]
pub(crate) struct Replay {
    /// The seek asked for the places after the first of these, up to the second.
    pub(crate) history: (Position, Position),
    /// How many messages the subscription took while replaying, and has not copied yet.
    pub(crate) owed: u64,
    /// They all lie after this place.
    pub(crate) owed_after: Position,
    /// The size of the message for which the queue had no room.
    pub(crate) blocked_bytes: u32,
}

/// A topic's counters. Part of the snapshot format.
#[derive(Clone, Copy, PartialEq, Default, Debug, Encode, Decode)]
pub(crate) struct TopicCounters {
    pub(crate) published_total: u64,
    pub(crate) copies_total: u64,
    pub(crate) missed_total: u64,
    /// The topic's revision at the last change of its filter policies.
    pub(crate) filters_revision: u64,
}

/// The work of trying one or more subscriptions.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
pub(crate) struct TryingWork {
    fixed: u64,
    per_word: u64,
}

/// Subscriptions that are tried together.
#[derive(PartialEq, Default, Debug)]
struct Candidates {
    each: BTreeMap<u64, TryingWork>,
    sum: TryingWork,
}

/// What a topic has beyond the fields of a queue.
#[derive(PartialEq, Default, Debug)]
pub(crate) struct Topic {
    pub(crate) counters: TopicCounters,
    pub(crate) subscribers: Arc<BTreeMap<u64, Subscriber>>,
    /// The subscriptions without a pattern, or with a wildcard in it.
    general: Candidates,
    /// The others, by their pattern.
    exact: BTreeMap<Box<[u8]>, Candidates>,
    pub(crate) filtered: BTreeSet<u64>,
    pub(crate) replaying: BTreeSet<u64>,
    /// How many subscriptions lead to topics.
    forwarding: u64,
    /// The bytes of state of the subscriptions.
    pub(crate) bytes: u64,
}

impl TryingWork {
    pub(crate) fn of(settings: &SubscriptionSettings) -> Self {
        let (fixed, per_word) = settings.pattern.as_deref().map_or((1, 0), pattern::work);
        Self { fixed: fixed + settings.conditions.len() as u64, per_word }
    }

    pub(crate) fn for_words(self, words: usize) -> u64 {
        self.fixed + self.per_word * words as u64
    }

    pub(super) fn add(&mut self, other: Self) {
        (self.fixed, self.per_word) = (self.fixed + other.fixed, self.per_word + other.per_word);
    }

    pub(super) fn subtract(&mut self, other: Self) {
        (self.fixed, self.per_word) = (self.fixed - other.fixed, self.per_word - other.per_word);
    }
}

impl Candidates {
    fn insert(&mut self, id: u64, work: TryingWork) {
        self.each.insert(id, work);
        self.sum.add(work);
    }

    fn remove(&mut self, id: u64) {
        self.sum.subtract(self.each.remove(&id).expect("each subscription is indexed"));
    }

    /// The work of trying all, and of a copy for each.
    fn work_max(&self, words: usize) -> u64 {
        self.sum.for_words(words) + self.each.len() as u64
    }
}

impl Subscriber {
    pub(crate) fn new(settings: SubscriptionSettings, creator: Option<UserId>) -> Self {
        Self {
            settings: Arc::new(settings),
            copies_total: 0,
            missed_total: 0,
            cursor: None,
            replay: Replay::default(),
            creator,
        }
    }

    /// Appends the fields that exist at the current cluster level, for snapshots and digests.
    pub(crate) fn write(&self, legacy: Legacy, out: &mut Vec<u8>) {
        let Self { settings, copies_total, missed_total, cursor, replay, creator } = self;
        encoding::encode_into(&(settings, copies_total, missed_total, cursor), out);
        if legacy.has_level(LEVEL_DELIVERY_CONTRACT) {
            encoding::encode_into(replay, out);
        }
        if legacy.has_level(LEVEL_SAFE_DEFAULTS) {
            encoding::encode_into(creator, out);
        }
    }

    pub(crate) fn read(
        legacy: Legacy,
        reader: &mut SnapshotReader<'_>,
    ) -> Result<Self, RestoreError> {
        let (settings, copies_total, missed_total, cursor) = reader.value("a subscription")?;
        let replay = if legacy.has_level(LEVEL_DELIVERY_CONTRACT) {
            reader.value("a replay")?
        } else {
            Replay::default()
        };
        let creator =
            if legacy.has_level(LEVEL_SAFE_DEFAULTS) { reader.value("a creator")? } else { None };
        Ok(Self { settings, copies_total, missed_total, cursor, replay, creator })
    }
}

/// The bytes of state that a subscription accounts for.
pub(crate) fn subscription_bytes(settings: &SubscriptionSettings) -> u64 {
    let SubscriptionSettings { target, pattern, conditions, filter, fallback, attributes, .. } =
        settings;
    let texts = [
        Some(target.name()),
        pattern.as_deref(),
        fallback.as_deref(),
        filter.as_ref().map(|it| &*it.policy),
    ];
    let pair =
        |overhead: u64, (name, value): (&str, &str)| overhead + (name.len() + value.len()) as u64;
    let conditions =
        conditions.iter().map(|it| pair(weight::CONDITION_OVERHEAD_BYTES, it.name_and_value()));
    let attributes =
        attributes.iter().map(|(name, value)| pair(weight::LABEL_OVERHEAD_BYTES, (name, value)));
    let texts = texts.into_iter().flatten().map(|text| text.len() as u64);
    weight::SUBSCRIPTION_OVERHEAD_BYTES + texts.chain(conditions).chain(attributes).sum::<u64>()
}

fn exact_subject(settings: &SubscriptionSettings) -> Option<&[u8]> {
    settings.pattern.as_deref().filter(|it| !pattern::has_wildcards(it)).map(str::as_bytes)
}

impl Topic {
    pub(super) fn with_counters(counters: TopicCounters) -> Self {
        Self { counters, ..Self::default() }
    }

    fn candidate_sets(&self, subject: &[u8]) -> impl Iterator<Item = &Candidates> {
        [&self.general].into_iter().chain(self.exact.get(subject))
    }

    /// The subscriptions that may take a message with this subject, each with the work of trying it.
    pub(crate) fn candidates(
        &self,
        subject: &[u8],
    ) -> impl Iterator<Item = (u64, &Subscriber, TryingWork)> {
        let all = self.candidate_sets(subject).flat_map(|it| &it.each);
        all.map(|(id, work)| (*id, &self.subscribers[id], *work))
    }

    /// An upper bound on the work of the subscriptions for one message; `None` if some lead on to other topics.
    pub(super) fn work_max(&self, subject: &[u8], words: usize) -> Option<u64> {
        (self.forwarding == 0)
            .then(|| self.candidate_sets(subject).map(|it| it.work_max(words)).sum())
    }

    pub(crate) fn count_copy(&mut self, id: u64) {
        self.counters.copies_total += 1;
        self.subscriber_mut(id).copies_total += 1;
    }

    pub(crate) fn count_misses(&mut self, id: u64, count: u64) {
        self.counters.missed_total += count;
        self.subscriber_mut(id).missed_total += count;
    }

    pub(crate) fn replay_mut(&mut self, id: u64) -> &mut Replay {
        &mut self.subscriber_mut(id).replay
    }

    /// The most work of a subscription with these settings, together with those that are always tried beside it.
    pub(crate) fn work_with(&self, settings: &SubscriptionSettings, words: usize) -> u64 {
        let beside = exact_subject(settings).map_or(Some(&self.general), |it| self.exact.get(it));
        beside.map_or(0, |it| it.work_max(words)) + TryingWork::of(settings).for_words(words) + 1
    }

    pub(super) fn subscriber_mut(&mut self, id: u64) -> &mut Subscriber {
        Arc::make_mut(&mut self.subscribers).get_mut(&id).expect("the subscription exists")
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.add(Arc::into_inner(self.subscribers).unwrap_or_default());
        garbage.add(self.general.each);
        garbage.add(self.exact);
    }

    pub(super) fn insert(&mut self, id: u64, subscriber: Subscriber) {
        let settings = &subscriber.settings;
        let candidates = match exact_subject(settings) {
            Some(subject) => self.exact.entry(subject.into()).or_default(),
            None => &mut self.general,
        };
        candidates.insert(id, TryingWork::of(settings));
        self.filtered.extend(settings.filter.is_some().then_some(id));
        self.replaying.extend(subscriber.cursor.map(|_| id));
        self.forwarding += u64::from(matches!(settings.target, Target::Topic(_)));
        self.bytes += subscription_bytes(settings);
        Arc::make_mut(&mut self.subscribers).insert(id, subscriber);
    }

    pub(super) fn remove(&mut self, id: u64) -> Subscriber {
        let subscriber =
            Arc::make_mut(&mut self.subscribers).remove(&id).expect("the subscription exists");
        let settings = &subscriber.settings;
        match exact_subject(settings) {
            Some(subject) => {
                let candidates = self.exact.get_mut(subject).expect("each subscription is indexed");
                candidates.remove(id);
                if candidates.each.is_empty() {
                    self.exact.remove(subject);
                }
            }
            None => self.general.remove(id),
        }
        self.filtered.remove(&id);
        self.replaying.remove(&id);
        self.forwarding -= u64::from(matches!(settings.target, Target::Topic(_)));
        self.bytes -= subscription_bytes(settings);
        subscriber
    }
}
