//! Which messages a command of the reference model would destroy, and whether its caller has consented. Since level 11.

use super::QueueModel;
use super::queue::{Queue, QueueNumber};
use engine::ids::LogIndex;
use queues::{
    Action, Consent, Operation, Overflow, QueueSettings, Refusal, TopicAction, TopicOperation,
};

/// The bit of `keep_dropped` among the settings that an update resets.
const KEEP_DROPPED_BIT: u32 = 1 << 5;

impl QueueModel {
    pub(super) fn check_consent(&self, operation: &Operation) -> Result<(), Refusal> {
        let Operation { action, queue: name, options, .. } = operation;
        let queue = self.numbers.get(name).map(|it| &self.queues[*it]);
        let victims = match action {
            Action::Purge => self.arrivals_with_dropped(name),
            Action::Delete if queue.is_some() => self.arrivals_with_dropped(name),
            Action::Create(new) | Action::Update(new)
                if queue.is_some() == matches!(action, Action::Update(_)) =>
            {
                let old = queue.and_then(|it| it.settings.keep_dropped_millis);
                let kept = old.filter(|_| options.resets & KEEP_DROPPED_BIT == 0);
                let is_shortened =
                    self.dropped.is_shortened(name, old, new.keep_dropped_millis.or(kept));
                let ends_some = queue.is_some()
                    || new
                        .keep_dropped_millis
                        .is_some_and(|millis| self.dropped.has_aged(name, millis, self.now));
                let keeps_nothing = new.keep_dropped_millis.or(kept) == Some(0);
                let live = queue.filter(|it| keeps_nothing && self.is_cut(it, new, options.resets));
                let live = live.into_iter().flat_map(|it| it.messages.values());
                let dropped = self.dropped.arrivals(name).filter(|_| is_shortened && ends_some);
                live.map(|it| it.arrived_in).chain(dropped).collect()
            }
            _ => Vec::new(),
        };
        self.refuse_beyond(options.consent, &victims)
    }

    pub(super) fn check_consent_on_topic(&self, it: &TopicOperation) -> Result<(), Refusal> {
        let retained = || self.arrivals(self.topics.by_name[&it.topic].queue).collect();
        let victims = match &it.action {
            TopicAction::Delete => retained(),
            TopicAction::Update(new) if !new.retains() => retained(),
            TopicAction::Seek { queue, purge: true, .. } => self.arrivals_with_dropped(queue),
            _ => Vec::new(),
        };
        self.refuse_beyond(it.consent, &victims)
    }

    /// Whether `new` has a limit that drops messages, is tighter than the queue's own, and is exceeded.
    fn is_cut(&self, queue: &Queue, new: &QueueSettings, resets: u32) -> bool {
        let (old, mut new) = (&queue.settings, new.clone());
        new.inherit_omitted_settings(old, resets);
        let messages = || queue.messages.values();
        let age = messages().next().map_or(0, |it| self.now.millis() - it.arrival.millis());
        let bytes = messages().map(|it| u64::from(it.len)).sum();
        let is_below = |held: u64, limit: fn(&QueueSettings) -> Option<u64>| {
            limit(&new).is_some_and(|new| new < held && limit(old).is_none_or(|old| new < old))
        };
        fn evicts(it: &QueueSettings) -> bool {
            it.overflow != Overflow::Reject
        }
        is_below(age, |it| it.retention.max_age_millis.filter(|_| it.expired_to.is_none()))
            || is_below(bytes, |it| it.retention.max_bytes.filter(|_| evicts(it)))
            || is_below(messages().len() as u64, |it| {
                it.retention.max_messages.filter(|_| evicts(it))
            })
    }

    /// The log entry that brought each message of a queue and its reorder buffer.
    fn arrivals(&self, queue: QueueNumber) -> impl Iterator<Item = LogIndex> {
        let both = self.rooms.get(&queue).copied().into_iter().chain([queue]);
        both.flat_map(|it| self.queues[it].messages.values()).map(|it| it.arrived_in)
    }

    fn arrivals_with_dropped(&self, name: &str) -> Vec<LogIndex> {
        let live = self.numbers.get(name).into_iter().flat_map(|it| self.arrivals(*it));
        live.chain(self.dropped.arrivals(name)).collect()
    }

    fn refuse_beyond(&self, consent: Option<Consent>, victims: &[LogIndex]) -> Result<(), Refusal> {
        let is_covered = |arrival: &LogIndex| match consent {
            Some(Consent::UpTo(seen)) => *arrival <= seen,
            Some(Consent::Until(end)) => self.now <= end,
            None => true,
        };
        if victims.iter().all(is_covered) {
            Ok(())
        } else {
            Err(Refusal::HoldsMessages { at: self.now })
        }
    }
}
