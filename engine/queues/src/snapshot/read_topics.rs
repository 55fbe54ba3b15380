//! Reads and checks the parts of a snapshot that belong to topics: their counters and subscriptions, publications and
//! copies.

use super::format::{COUNTER_MAX, STAMP_MAX};
use super::previous_message::PreviousMessage;
use crate::legacy::Legacy;
use crate::protocol::failure::FailureCause;
use crate::protocol::message::Receipt;
use crate::protocol::settings::{QueueSettings, Retention};
use crate::protocol::topic::{COPY_OFFSET_FIRST, is_copy};
use crate::state::State;
use crate::state::meta::QueueMeta;
use crate::state::subscribers::{Subscriber, TopicCounters};
use crate::state::subscriptions::is_possible;
use crate::store::extension::{
    CopyOf, ENTRY_COPIES_END, Extension, Pending, Role, Sharing, Urgency,
};
use crate::store::key::MessageKey;
use crate::store::message::{DeadLetter, QueueId, Slot};
use engine::ids::Position;
use engine::limits;
use engine::state_machine::{CommandContext, RestoreError, SnapshotReader};

/// The counters of a topic, unless it is deleted. Checks that it has no setting that only queues have.
pub(super) fn read_counters(
    reader: &mut SnapshotReader<'_>,
    meta: &QueueMeta,
    retention: &Retention,
) -> Result<Option<TopicCounters>, RestoreError> {
    let has_only_labels = meta.settings.as_deref().is_none_or(|it| {
        *it == QueueSettings {
            attributes: it.attributes.clone(),
            tags: it.tags.clone(),
            ..QueueSettings::default()
        }
    });
    let has_deliveries = retention.max_deliveries.is_some() || retention.dead_letter.is_some();
    reader.check(
        has_only_labels && meta.redrives.is_empty() && !has_deliveries,
        "a topic has a queue's settings",
    )?;
    if meta.is_deleted {
        return Ok(None);
    }
    let counters: TopicCounters = reader.value("a topic's counters")?;
    let greatest = counters.published_total.max(counters.copies_total).max(counters.missed_total);
    reader.check(greatest <= COUNTER_MAX, "a topic counter is out of range")?;
    Ok(Some(counters))
}

pub(super) fn read_extension(
    legacy: Legacy,
    reader: &mut SnapshotReader<'_>,
) -> Result<Extension, RestoreError> {
    let extension = Extension::read(legacy, reader)?;
    let Extension { role, urgency, subject, cause, pending, job, tenancy } = &extension;
    let is_urgency_possible = |urgency: &Urgency| match urgency.ttl_millis {
        0 => *urgency == Urgency { priority: urgency.priority, ..Urgency::default() },
        millis => {
            millis <= limits::RETENTION_MILLIS_MAX
                && (1..=STAMP_MAX).contains(&urgency.expires_at.0)
        }
    };
    let is_subject_possible = subject.as_ref().is_none_or(|it| {
        (1..=limits::SUBJECT_BYTES_MAX).contains(&it.len()) && matches!(role, Role::Copy { .. })
    });
    let is_bare = !matches!(role, Role::Publication { .. })
        || *urgency == Urgency::default()
            && pending.is_none()
            && job.is_none()
            && tenancy.is_none();
    let is_fit = |cause: &FailureCause| {
        cause.reason().is_none_or(|it| (1..=limits::REASON_BYTES_MAX).contains(&it.len()))
    };
    let is_pending_possible = pending.as_deref().is_none_or(|it| match it {
        Pending::Copies { owed_to, .. } => owed_to.len() <= limits::REPLAYS_MAX,
        Pending::DeadLetter(cause, urgency) => is_fit(cause) && is_urgency_possible(urgency),
        Pending::Delay(_) | Pending::Snooze => true,
    });
    let is_possible = cause.iter().all(is_fit)
        && is_pending_possible
        && is_urgency_possible(urgency)
        && is_subject_possible
        && is_bare
        && extension != Extension::default();
    reader.check(is_possible, "a message has inconsistent optional fields")?;
    Ok(extension)
}

impl State {
    pub(super) fn restore_publication(
        &mut self,
        reader: &SnapshotReader<'_>,
        key: MessageKey,
        copies_of_entry: u32,
        last: &mut PreviousMessage,
    ) -> Result<Slot, RestoreError> {
        last.check_message_range(reader)?;
        let Receipt { position: position @ Position { index, offset }, term, stamp: log_time } =
            last.receipt;
        let entry = &mut last.publications;
        let is_counted = copies_of_entry <= ENTRY_COPIES_END
            && (entry.slots.is_empty() || copies_of_entry == entry.copies_of_entry);
        let is_placed = !is_copy(position) && !self.queues.id_scope().predates_per_queue_ids(index);
        reader.check(is_counted && is_placed, "a publication does not match its log entry")?;
        let context = CommandContext { term, index, log_time, offset };
        let slot = self.messages.insert_publication(context, offset, last.len, key);
        self.messages.restore_copies_of_entry(slot, copies_of_entry);
        if last.is_remembered {
            self.dedup.add_to_window(slot);
        } else {
            self.messages[slot].set_in_dedup_window(false);
            self.unremembered_publications += 1;
        }
        entry.slots.push((offset, slot));
        (entry.without_copies, entry.copies_of_entry) = (entry.without_copies + 1, copies_of_entry);
        Ok(slot)
    }

    /// `letter` is `None` if the message's other fields are not those of a copy.
    pub(super) fn restore_copy(
        &mut self,
        reader: &SnapshotReader<'_>,
        key: MessageKey,
        extension: &Extension,
        letter: Option<DeadLetter>,
        last: &mut PreviousMessage,
    ) -> Result<Slot, RestoreError> {
        let damaged = || reader.damaged("a copy does not match its publication");
        let (Role::Copy { publication_offset, subscription, wrapped }, Some(letter)) =
            (extension.role, letter)
        else {
            return Err(damaged());
        };
        let (entry, offset) = (&mut last.publications, last.receipt.position.offset);
        let at = entry
            .slots
            .binary_search_by_key(&publication_offset, |it| it.0)
            .map_err(|_| damaged())?;
        let publication = entry.slots[at].1;
        let is_counted =
            offset.checked_sub(COPY_OFFSET_FIRST).is_some_and(|it| it < entry.copies_of_entry);
        if !is_counted || self.messages[publication].len != last.len {
            return Err(damaged());
        }
        let is_first = self.messages.sharing(publication) == Sharing::Publication { copies: 0 };
        entry.without_copies -= usize::from(is_first);
        let of = CopyOf { publication, subscription, wrapped };
        let slot = self.messages.insert_copy(of, (offset, key), last.queue, letter);
        extension
            .subject
            .iter()
            .for_each(|subject| self.messages.set_subject(slot, subject.clone()));
        Ok(slot)
    }

    /// Reads one subscription. All queues must have been restored. Changes nothing if it fails.
    pub(super) fn read_subscription(
        &mut self,
        reader: &mut SnapshotReader<'_>,
    ) -> Result<(), RestoreError> {
        let (ordinal, id): (u32, u64) = reader.value("a subscription")?;
        let subscriber = Subscriber::read(self.legacy, reader)?;
        let topic = QueueId(ordinal);
        let is_new = (1..=self.queues.serial_last).contains(&id)
            && !self.subscriptions.topic_of.contains_key(&id);
        let is_valid = self
            .queues
            .get(topic)
            .is_some_and(|it| it.is_topic() && subscriber.settings.check(&it.name).is_ok())
            && subscriber.copies_total.max(subscriber.missed_total).max(subscriber.replay.owed)
                <= COUNTER_MAX;
        reader.check(
            is_new && is_valid && is_possible(&self.queues, topic, &subscriber),
            "invalid subscription",
        )?;
        self.subscriptions.insert(&mut self.queues, topic, id, subscriber);
        self.accounts.update(&mut self.queues, &self.send_keys);
        Ok(())
    }
}
