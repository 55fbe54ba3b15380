//! Refuses a command that would destroy messages beyond its [`Consent`]. Changes nothing. Since level 11.

use super::settle::queue_position_before_entry;
use crate::protocol::consent::Consent;
use crate::protocol::outcome::Refusal;
use crate::protocol::request::{Request, RequestKind};
use crate::protocol::settings::QueueSettings;
use crate::protocol::topic::TopicAction;
use crate::state::State;
use crate::store::message::QueueId;
use engine::ids::LogIndex;

impl State {
    pub(super) fn check_consent_on_queue(
        &self,
        request: &Request<'_>,
        resets: u32,
        consent: Consent,
    ) -> Result<(), Refusal> {
        let (name, queue) = (request.queue, self.queues.find(request.queue));
        match (&request.verb, queue) {
            (RequestKind::Purge, _) | (RequestKind::Delete, Some(_)) => {
                self.check_consent(self.holders_of(name), consent)
            }
            (RequestKind::Create(new), None) | (RequestKind::Update(new), Some(_)) => {
                let mut new = new.clone();
                let old = queue.and_then(|it| self.queues[it].meta.settings.as_deref());
                old.into_iter().for_each(|old| new.inherit_omitted_settings(old, resets));
                let default = self.dropped.default_keep_millis();
                let is_shortened = |list: &QueueId| {
                    let after = self.retention_after_update(*list, new.keep_dropped_millis);
                    let (after, list) = (after.unwrap_or(default), &self.queues[*list]);
                    // Otherwise a copy that has just missed a queue would keep it from being created again.
                    let is_over =
                        |it| self.messages.enqueued_at(it).after_millis(after) <= self.now;
                    after < list.meta.keep_dropped_millis().unwrap_or(default)
                        && (queue.is_some() || list.first().is_some_and(is_over))
                };
                let keeps_nothing = new.keep_dropped_millis.unwrap_or(default) == 0;
                let live = queue.filter(|it| keeps_nothing && self.exceeds_new_limit(*it, &new));
                let dropped = self.queues.find_dropped_queue(name).filter(is_shortened);
                self.check_consent(live.into_iter().chain(dropped), consent)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_consent_on_topic(
        &self,
        topic: Option<QueueId>,
        action: &TopicAction,
        consent: Consent,
    ) -> Result<(), Refusal> {
        match action {
            TopicAction::Delete => self.check_consent(topic, consent),
            TopicAction::Update(new) if !new.retains() => self.check_consent(topic, consent),
            TopicAction::Seek { queue, purge: true, .. } => {
                self.check_consent(self.holders_of(queue), consent)
            }
            _ => Ok(()),
        }
    }

    /// Whether `new` lowers a limit that drops messages to less than the queue holds.
    fn exceeds_new_limit(&self, queue: QueueId, new: &QueueSettings) -> bool {
        let queue = &self.queues[queue];
        let Some(first) = queue.first() else { return false };
        let age_millis =
            self.now.millis().saturating_sub(self.messages.enqueued_at(first).millis());
        let held = [age_millis, queue.held_bytes, queue.len()];
        let mut old = queue.meta.settings.as_deref().cloned().unwrap_or_default();
        old.retention = queue.retention().clone();
        let [old, new] = [&old, new].map(QueueSettings::dropping_limits);
        (0..held.len()).any(|at| new[at] < held[at].min(old[at]))
    }

    /// The queue of this name, its reorder buffer and its dropped queue, as far as they exist.
    fn holders_of(&self, name: &str) -> impl Iterator<Item = QueueId> {
        let live = self.queues.find(name).map(|it| self.queues.queue_and_reorder_buffer(it));
        live.into_iter().flatten().chain(self.queues.find_dropped_queue(name))
    }

    fn check_consent(
        &self,
        emptied: impl IntoIterator<Item = QueueId>,
        consent: Consent,
    ) -> Result<(), Refusal> {
        let seen = match consent {
            Consent::Until(end) if self.now <= end => return Ok(()),
            Consent::Until(_) => LogIndex::ZERO,
            Consent::UpTo(index) => index.min(self.index),
        };
        let end = queue_position_before_entry(seen.next());
        let mut newest = emptied.into_iter().filter_map(|it| self.queues[it].last());
        match newest.any(|slot| self.messages.queue_position(slot) >= end) {
            true => Err(Refusal::HoldsMessages { at: self.now }),
            false => Ok(()),
        }
    }
}
