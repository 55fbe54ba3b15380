//! Which queues of the reference model get a published message, and how much work that counts as. Changes nothing.
//!
//! Tries every subscription, and matches patterns by backtracking. Next: `transactions`, which makes the copies.

use super::QueueModel;
use super::queue::QueueNumber;
use crate::checkers::coverage::probes::SUBSCRIBER_ISOLATED;

use queues::{
    Condition, FilterChoice, FilterScope, Message, Subscription, SubscriptionSettings, Target,
};
use std::collections::BTreeSet;

const SUBJECT_HEADER: &str = "posthaste:subject";
const PATTERN_BYTES_PER_WORK_UNIT: usize = 32;

/// Where a published message goes.
#[derive(Clone, Default, Debug)]
pub(super) struct Route {
    /// The subscriptions that make a copy, by ascending id, each with its queue.
    pub(super) copies: Vec<(u64, QueueNumber)>,
    pub(super) missed: Vec<u64>,
    /// Those of `missed` whose copies become dropped messages, ascending.
    pub(super) kept: Vec<u64>,
    /// The queues of the topics that retain the message, in the order of their names.
    pub(super) retained: Vec<QueueNumber>,
    pub(super) work: u64,
}

pub(super) fn subject_of(message: &Message) -> &str {
    message.headers.iter().find(|(name, _)| name == SUBJECT_HEADER).map_or("", |(_, value)| value)
}

fn words(text: &str) -> Vec<&str> {
    if text.is_empty() { Vec::new() } else { text.split('.').collect() }
}

fn do_words_match(pattern: &[&str], subject: &[&str]) -> bool {
    match (pattern, subject) {
        (["#", rest @ ..], _) => (0..=subject.len()).any(|at| do_words_match(rest, &subject[at..])),
        ([wanted, rest @ ..], [word, later @ ..]) => {
            (*wanted == "*" || wanted == word) && do_words_match(rest, later)
        }
        _ => pattern.is_empty() && subject.is_empty(),
    }
}

pub(super) fn takes_subject(settings: &SubscriptionSettings, subject: &str) -> bool {
    settings.pattern.as_ref().is_none_or(|it| do_words_match(&words(it), &words(subject)))
}

fn takes_headers(settings: &SubscriptionSettings, headers: &[(String, String)]) -> bool {
    let holds = |condition: &Condition| match condition {
        Condition::Equals(name, value) => headers.iter().any(|it| it.0 == *name && it.1 == *value),
        Condition::Prefix(name, prefix) => {
            headers.iter().any(|it| it.0 == *name && it.1.starts_with(prefix))
        }
        Condition::Present(name) => headers.iter().any(|it| it.0 == *name),
        Condition::Absent(name) => headers.iter().all(|it| it.0 != *name),
        other => panic!("the reference model does not know {other:?}"),
    };
    match settings.any_condition && !settings.conditions.is_empty() {
        true => settings.conditions.iter().any(holds),
        false => settings.conditions.iter().all(holds),
    }
}

/// The work of trying a subscription on a message with this subject.
pub(super) fn work_of_trying(settings: &SubscriptionSettings, subject: &str) -> u64 {
    let pattern = settings.pattern.as_deref().unwrap_or_default();
    let scans = 1 + if pattern.matches('#').count() == 2 { words(subject).len() } else { 0 };
    (scans * (1 + pattern.len() / PATTERN_BYTES_PER_WORK_UNIT) + settings.conditions.len()) as u64
}

impl QueueModel {
    /// Routes a message to an existing topic.
    pub(super) fn route(&self, message: &Message, choice: &FilterChoice) -> Route {
        let (mut route, subject) = (Route::default(), subject_of(message));
        let (mut visited, mut unvisited) = (BTreeSet::from([&*message.to]), vec![&*message.to]);
        while let Some(topic) = unvisited.pop() {
            for it in self.topics.subscriptions_of(topic) {
                let Subscription { id, settings, replayed_to, .. } = it;
                let pattern = settings.pattern.as_deref();
                if pattern.is_none_or(|it| it.contains(['*', '#']) || it == subject) {
                    route.work += work_of_trying(settings, subject);
                }
                let is_undecided = settings.filter.as_ref().is_some_and(|it| {
                    topic != message.to
                        || choice.is_body_unreadable && it.scope == FilterScope::Body
                });
                let is_match = takes_subject(settings, subject)
                    && takes_headers(settings, &message.headers)
                    && (replayed_to.is_none() || self.has_contract())
                    && (settings.filter.is_none() || !is_undecided && choice.chosen.contains(id));
                let isolates = [topic, &message.to]
                    .iter()
                    .any(|it| self.topics.by_name[*it].isolates_subscribers);
                let takes = |queue: &QueueNumber| {
                    let is_skipped = isolates && self.check_share(*queue).is_err();
                    SUBSCRIBER_ISOLATED.hit_if(is_skipped);
                    !is_skipped
                };
                match &settings.target {
                    _ if !is_match => {}
                    Target::Topic(next) if self.target_exists(&settings.target) => {
                        unvisited.extend(visited.insert(next).then_some(&**next));
                    }
                    _ => match self.target_and_fallback(settings).find(takes) {
                        Some(queue) => route.copies.push((*id, queue)),
                        None => route.missed.push(*id),
                    },
                }
            }
        }
        route.copies.sort_unstable_by_key(|(id, queue)| (self.defers_copies(*id, *queue), *id));
        let mut reached = BTreeSet::new();
        route.copies.retain(|(_, queue)| reached.insert(*queue));
        route.copies.sort_unstable();
        route.missed.sort_unstable();
        let mut served =
            BTreeSet::from_iter(reached.iter().map(|it| self.queues[*it].name.as_str()));
        let is_kept = |id: &u64| {
            self.keeps_missed_copies(*id)
                && served.insert(self.topics.subscriptions[id].settings.target.name())
        };
        route.kept = route.missed.iter().copied().filter(is_kept).collect();
        let topics = visited.into_iter().map(|name| &self.topics.by_name[name]);
        route.retained = topics.filter(|it| it.settings.retains()).map(|it| it.queue).collect();
        route.work += (route.copies.len() + route.kept.len() + route.retained.len()) as u64;
        route
    }

    pub(super) fn keeps_missed_copies(&self, subscription: u64) -> bool {
        let target = &self.topics.subscriptions[&subscription].settings.target;
        self.has_safe_defaults() && matches!(target, Target::Queue(_))
    }

    /// The subscription's target if that is a queue that exists, or else its fallback if that exists.
    pub(super) fn queue_for_copies(&self, settings: &SubscriptionSettings) -> Option<QueueNumber> {
        self.target_and_fallback(settings).next()
    }

    fn target_and_fallback(
        &self,
        settings: &SubscriptionSettings,
    ) -> impl Iterator<Item = QueueNumber> {
        let target = if let Target::Queue(name) = &settings.target { Some(name) } else { None };
        target
            .into_iter()
            .chain(&settings.fallback)
            .filter_map(|name| self.numbers.get(name).copied())
    }
}
