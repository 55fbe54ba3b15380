//! Routing: finds the queues that a published message reaches, and counts the work of that. Changes nothing.
//! Next: `publish`, which makes the copies.

use crate::protocol::outcome::Refusal;
use crate::protocol::pattern;
use crate::protocol::topic::{FilterScope, SubscriptionSettings, Target};
use crate::protocol::transaction::{PutView, TransactionView};
use crate::protocol::views::headers_of;
use crate::state::State;
use crate::state::subscribers::Subscriber;
use crate::store::message::QueueId;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use engine::limits::bounds::COMMAND_WORK_MAX;

/// A subscription that has matched a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Match {
    pub(super) topic: QueueId,
    pub(super) subscription: u64,
    pub(super) wrapped: bool,
    /// The queue that gets a copy; `None` if it is missed.
    pub(super) queue: Option<QueueId>,
    /// Whether the copy is missed, and becomes a dropped message of the subscription's queue.
    pub(super) is_kept: bool,
    pub(super) is_fallback: bool,
    /// Whether the subscription is replaying, and gets its copy when it comes to the retained message.
    pub(super) is_deferred: bool,
}

/// Where one message goes.
#[derive(Default, Debug)]
pub(super) struct Route {
    /// The topic that the message is published to.
    pub(super) topic: QueueId,
    /// In the order of the subscriptions' ids; no queue stands twice.
    pub(super) matches: Vec<Match>,
    /// How many subscriptions of `topic` match, except that their filter policy cannot read the body. Since level 11,
    /// only those that lead to a topic.
    pub(super) unreadable: u64,
    /// The topics that retain the message, in the order of their names.
    pub(super) retained_by: Vec<QueueId>,
}

/// What the subscriptions of all topics see of a message.
struct Routed<'a> {
    put: &'a PutView<'a>,
    words: Vec<&'a [u8]>,
    /// Read when the first condition needs them.
    headers: Option<Vec<(&'a [u8], &'a [u8])>>,
}

impl Routed<'_> {
    /// `chosen` are the filter policies that the message passes.
    fn is_taken_by(&mut self, id: u64, subscriber: &Subscriber, chosen: &[u64]) -> bool {
        let SubscriptionSettings { pattern, conditions, any_condition, filter, .. } =
            &*subscriber.settings;
        if filter.is_some() && chosen.binary_search(&id).is_err()
            || pattern.as_ref().is_some_and(|it| !pattern::matches(it, &self.words))
        {
            return false;
        }
        if conditions.is_empty() {
            return true;
        }
        let headers = self.headers.get_or_insert_with(|| headers_of(self.put.encoded).collect());
        match any_condition {
            true => conditions.iter().any(|it| it.holds(headers)),
            false => conditions.iter().all(|it| it.holds(headers)),
        }
    }
}

fn spend(work: &mut u64, units: u64) -> Result<(), Refusal> {
    *work += units;
    match COMMAND_WORK_MAX.is_exceeded_by(*work) {
        true => Err(Refusal::TooMuchWork { max: COMMAND_WORK_MAX.get() }),
        false => Ok(()),
    }
}

impl State {
    /// Routes a message from its topic `first`, and adds to the `work` of its command.
    pub(super) fn route(
        &self,
        first: QueueId,
        put: &PutView<'_>,
        mut chosen: &[u64],
        work: &mut u64,
    ) -> Result<Route, Refusal> {
        let subject = put.subject();
        let mut message = Routed { put, words: pattern::words(subject).collect(), headers: None };
        let (mut route, mut forwarded, mut unvisited) =
            (Route { topic: first, ..Route::default() }, BTreeSet::new(), Vec::new());
        let mut next = Some(first);
        while let Some(topic) = next {
            for (id, subscriber, trying) in self.queues[topic].topic().candidates(subject) {
                spend(work, trying.for_words(message.words.len()))?;
                let is_undecided = subscriber.settings.filter.as_ref().is_some_and(|it| {
                    topic != first || put.is_body_unreadable() && it.scope == FilterScope::Body
                });
                if is_undecided {
                    // Nobody has evaluated the policy. The message may be one that this queue's users must not read, so
                    // it is reported, but not kept for them.
                    let is_reported =
                        topic == first || !self.legacy.forwarded_misses_are_unreported();
                    route.unreadable +=
                        u64::from(is_reported && message.is_taken_by(id, subscriber, &[id]));
                    continue;
                }
                let is_replaying = subscriber.cursor.is_some();
                if is_replaying && self.legacy.replay_has_no_bounds()
                    || !message.is_taken_by(id, subscriber, chosen)
                {
                    continue;
                }
                let isolates =
                    [first, topic].iter().any(|it| self.queues[*it].routing.isolates_subscribers);
                let takes = |queue: &QueueId| !isolates || self.full_share(*queue).is_none();
                let found = self.match_of(topic, id, &subscriber.settings, takes);
                match found.queue {
                    Some(to) if self.queues[to].is_topic() => {
                        unvisited.extend((to != first && forwarded.insert(to)).then_some(to));
                    }
                    queue => route.matches.push(Match {
                        is_deferred: is_replaying && queue.is_some() && !found.is_fallback,
                        ..found
                    }),
                }
            }
            route.retained_by.extend(self.queues[topic].has_retention_limit().then_some(topic));
            (next, chosen) = (unvisited.pop(), &[]);
        }
        route.matches.sort_unstable_by_key(|it| (it.queue, it.is_deferred, it.subscription));
        route.matches.dedup_by(|later, first| first.queue.is_some() && later.queue == first.queue);
        route.matches.sort_unstable_by_key(|it| it.subscription);
        let kept = self.keep_one_missed_copy_per_queue(&mut route);
        route.retained_by.sort_unstable_by_key(|topic| &self.queues[*topic].name);
        spend(work, (route.queues().count() + kept + route.retained_by.len()) as u64)?;
        Ok(route)
    }

    /// A queue gets one copy at the most, delivered or dropped. Returns the number of those that are dropped.
    fn keep_one_missed_copy_per_queue(&self, route: &mut Route) -> usize {
        if !route.matches.iter().any(|it| it.is_kept) {
            return 0;
        }
        let mut served = BTreeSet::from_iter(route.queues().map(|it| &*self.queues[it].name));
        let delivered = served.len();
        for it in route.matches.iter_mut().filter(|it| it.is_kept) {
            it.is_kept = served.insert(self.target_name(it));
        }
        served.len() - delivered
    }

    pub(super) fn target_name(&self, of: &Match) -> &str {
        self.queues[of.topic].topic().subscribers[&of.subscription].settings.target.name()
    }

    /// Leads to a subscription's target, or else to its fallback, if that exists and `takes` the copy.
    #[inline]
    pub(super) fn match_of(
        &self,
        topic: QueueId,
        subscription: u64,
        settings: &SubscriptionSettings,
        takes: impl Fn(&QueueId) -> bool,
    ) -> Match {
        let target = self.queues.find_target(&settings.target).filter(&takes);
        let queue = target.or_else(|| self.queues.find(settings.fallback.as_ref()?).filter(takes));
        Match {
            topic,
            subscription,
            wrapped: settings.wrapped,
            queue,
            is_kept: queue.is_none()
                && !self.legacy.missed_copies_are_destroyed()
                && matches!(settings.target, Target::Queue(_)),
            is_fallback: queue != target,
            is_deferred: false,
        }
    }

    /// An upper bound on the work that a transaction would be now, at the price of a lookup for each message.
    pub(crate) fn work_max(&self, transaction: &TransactionView<'_>) -> u64 {
        let published = transaction.put.iter().filter(|put| put.publish.is_some());
        let each = published.filter_map(|put| {
            let topic = self.queues[self.queues.find_topic(put.to())?].topic();
            Some(self.subscriptions.work_max(topic, put.subject()))
        });
        each.fold(0, u64::saturating_add).min(COMMAND_WORK_MAX.get())
    }

    /// Appends the wake-up keys of the queues in which a publish would make a copy available now.
    pub(crate) fn foretell_copies(&self, put: &PutView<'_>, keys: &mut Vec<u64>, work: &mut u64) {
        let Some((topic, choice)) = self.queues.find_topic(put.to()).zip(put.publish.as_ref())
        else {
            return;
        };
        let Ok(route) = self.route(topic, put, &choice.chosen, work) else { return };
        let queues = route.matches.iter().filter(|it| !it.is_deferred).filter_map(|it| it.queue);
        let queues = queues.map(|it| &self.queues[it]);
        keys.extend(queues.filter(|it| it.meta.copy_delay_millis() == 0).map(|it| it.key));
    }
}

impl Route {
    /// The queues that get a copy.
    pub(super) fn queues(&self) -> impl Iterator<Item = QueueId> {
        self.matches.iter().filter_map(|it| it.queue)
    }
}
