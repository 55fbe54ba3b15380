//! Publications, their copies, and the priorities, times to live and causes of failure of messages. The columns for them
//! are allocated only for chunks of messages that use them.
//!
//! A *publication* is in no queue and owns a body. A *copy* is in a queue, has a position of its own in the
//! publication's entry, and is not in the table of ids. Next: docs/internals/topics.md.

use super::{KeyAndPosition, Messages};
use crate::protocol::failure::FailureCause;
use crate::protocol::topic::{COPY_OFFSET_FIRST, Origin};
use crate::store::extension::{
    CopyOf, ENTRY_COPIES_END, Extension, Pending, Role, Sharing, Urgency,
};
use crate::store::job::Job;
use crate::store::key::MessageKey;
use crate::store::message::{DeadLetter, MessageState, NO_SLOT, QueueId, QueuedMessage, Slot};
use crate::store::slab::StateVersion;
use alloc::sync::Arc;
use engine::ids::Position;
use engine::limits::usage::weight;
use engine::state_machine::CommandContext;

impl Messages {
    /// Like [`insert`](Self::insert), for a publication, which needs no further step. Its entry gets a record of its
    /// own, because a run has no room for the offsets of copies.
    pub(crate) fn insert_publication(
        &mut self,
        context: CommandContext,
        offset: u32,
        len: u32,
        key: MessageKey,
    ) -> Slot {
        self.work.charge(1);
        let (entry, slot) = (self.entry_record_index(context), self.numbers.take());
        assert!(self.add_entry_reference(entry, len), "an entry is far shorter than 2 GiB");
        self.known.put(slot, KeyAndPosition { key, entry, offset });
        self.mark_queued(slot, QueuedMessage::newly_sent(QueueId::NONE, len, NO_SLOT));
        self.sharing.put(slot, Sharing::Publication { copies: 0 });
        slot
    }

    /// Takes the offset for the next copy of a publication; `None` if its entry has none left.
    pub(crate) fn take_copy_offset(&mut self, publication: Slot) -> Option<u32> {
        let entry = self.known[publication].entry;
        let count = match (self.copies_of_entry.find(entry), self.copies_of_freed_entry) {
            (Some(count @ 1..), _) => *count,
            (_, (index, count)) if index == self.entries[entry].index => count,
            _ => 0,
        };
        let count = Some(count).filter(|count| *count < ENTRY_COPIES_END)?;
        self.copies_of_entry.put(entry, count + 1);
        Some(COPY_OFFSET_FIRST + count)
    }

    pub(crate) fn restore_copies_of_entry(&mut self, publication: Slot, count: u32) {
        self.copies_of_entry.put(self.known[publication].entry, count);
    }

    /// Allocates an available copy that belongs to `queue`. The caller indexes it and links it there.
    pub(crate) fn insert_copy(
        &mut self,
        of: CopyOf,
        (offset, key): (u32, MessageKey),
        queue: QueueId,
        letter: DeadLetter,
    ) -> Slot {
        let (slot, entry) = (self.numbers.take(), self.known[of.publication].entry);
        self.entries[entry].known += 1;
        self.known.put(slot, KeyAndPosition { key, entry, offset });
        let mut message = QueuedMessage::newly_sent(queue, self[of.publication].len, NO_SLOT);
        message.set_in_dedup_window(false);
        self.mark_queued(slot, message);
        self.become_dead_letter(slot, queue, letter);
        self.add_to_copy_count(of.publication, 1);
        self.sharing.put(slot, Sharing::Copy(of));
        slot
    }

    /// Frees the slot of a copy that has left its queue. Returns whether it was the last of its publication.
    pub(crate) fn remove_copy(&mut self, slot: Slot, publication: Slot) -> bool {
        self.sharing.put(slot, Sharing::None);
        if self.subject(slot).is_some() {
            self.subjects.put(slot, None);
        }
        self.remove(slot);
        self.add_to_copy_count(publication, -1) == 0
    }

    /// Marks a publication without copies as gone. Returns whether its id is within the dedup window.
    pub(crate) fn mark_publication_removed(&mut self, slot: Slot) -> bool {
        assert!(self.sharing(slot) == Sharing::Publication { copies: 0 }, "no copy is left");
        self.sharing.put(slot, Sharing::None);
        self.mark_removed(slot).0.is_in_dedup_window()
    }

    fn add_to_copy_count(&mut self, publication: Slot, change: i32) -> u32 {
        let Sharing::Publication { copies } = self.sharing[publication] else {
            unreachable!("a copy refers to a publication")
        };
        let copies = copies.checked_add_signed(change).expect("copies are counted");
        self.sharing.put(publication, Sharing::Publication { copies });
        copies
    }

    #[inline]
    pub(crate) fn sharing(&self, slot: Slot) -> Sharing {
        self.sharing.find(slot).copied().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn is_publication(&self, slot: Slot) -> bool {
        matches!(self.sharing.find(slot), Some(Sharing::Publication { .. }))
    }

    #[inline]
    pub(crate) fn copy_of(&self, slot: Slot) -> Option<CopyOf> {
        self.copy_of_at(StateVersion::Now, slot)
    }

    #[inline]
    pub(crate) fn copy_of_at(&self, at: StateVersion, slot: Slot) -> Option<CopyOf> {
        match self.sharing.get_at_version(at, slot)? {
            Sharing::Copy(of) => Some(*of),
            Sharing::None | Sharing::Publication { .. } => None,
        }
    }

    pub(crate) fn origin(&self, slot: Slot) -> Option<Origin> {
        let CopyOf { publication, subscription, wrapped } = self.copy_of(slot)?;
        Some(Origin { position: self.position(publication), subscription, wrapped })
    }

    /// Where the body of a copy lies.
    #[cold]
    pub(super) fn shared_body_position(&self, slot: Slot) -> Option<Position> {
        let CopyOf { publication, .. } = self.copy_of(slot)?;
        self.moved_to(publication).or_else(|| Some(self.position(publication)))
    }

    /// The subject of a retained copy, if it has one.
    pub(crate) fn subject(&self, slot: Slot) -> Option<&Arc<str>> {
        self.subjects.find(slot)?.as_ref()
    }

    pub(crate) fn set_subject(&mut self, slot: Slot, subject: Arc<str>) {
        self.subjects.put(slot, Some(subject));
    }

    #[inline]
    pub(crate) fn urgency(&self, slot: Slot) -> Option<Urgency> {
        self.urgencies.find(slot).copied().filter(|it| *it != Urgency::default())
    }

    /// Sets the urgency of a message that is in no index of its queue.
    #[inline]
    pub(crate) fn set_urgency(&mut self, slot: Slot, urgency: Urgency) {
        if urgency != self.urgency(slot).unwrap_or_default() {
            self.urgencies.put(slot, urgency);
        }
    }

    pub(crate) fn failure_cause(&self, slot: Slot) -> Option<&FailureCause> {
        self.causes.find(slot)?.as_ref()
    }

    /// Sets why a message that is in no index of its queue became a dead letter.
    pub(crate) fn set_failure_cause(&mut self, slot: Slot, cause: Option<FailureCause>) {
        if cause.is_some() || self.failure_cause(slot).is_some() {
            self.causes.put(slot, cause);
        }
    }

    #[inline]
    pub(crate) fn pending(&self, slot: Slot) -> Option<&Pending> {
        self.pending.find(slot)?.as_deref()
    }

    /// Sets what is pending for a message that is in no index of its queue.
    #[inline]
    pub(crate) fn set_pending(&mut self, slot: Slot, pending: Option<Arc<Pending>>) {
        if pending.is_some() || self.pending(slot).is_some() {
            self.pending.put(slot, pending);
        }
    }

    /// False if the message is sure to have no [`Extension`].
    #[inline(always)]
    pub(crate) fn may_be_extended(&self, slot: Slot) -> bool {
        self.sharing.find(slot).is_some()
            || self.urgencies.find(slot).is_some()
            || self.causes.find(slot).is_some()
            || self.pending.find(slot).is_some()
            || self.jobs.find(slot).is_some()
            || self.tenancies.find(slot).is_some()
    }

    /// The bytes of state that a queued message's [`Extension`] accounts for.
    pub(crate) fn extension_bytes(&self, slot: Slot) -> u64 {
        let cause_bytes = |it: &FailureCause| {
            weight::FAILURE_OVERHEAD_BYTES + it.reason().map_or(0, str::len) as u64
        };
        let pending_bytes = |it: &Pending| match it {
            Pending::Copies { owed_to, .. } => {
                weight::PENDING_COPIES_OVERHEAD_BYTES
                    + owed_to.len() as u64 * weight::PENDING_COPY_BYTES
            }
            Pending::DeadLetter(cause, _) => cause_bytes(cause),
            Pending::Delay(_) | Pending::Snooze => weight::DROPPED_DELAY_BYTES,
        };
        self.copy_of(slot).map_or(0, |_| weight::COPY_EXTRA_BYTES)
            + self.urgency(slot).map_or(0, |_| weight::URGENCY_BYTES)
            + self.subject(slot).map_or(0, |it| weight::SUBJECT_OVERHEAD_BYTES + it.len() as u64)
            + self.failure_cause(slot).map_or(0, cause_bytes)
            + self.pending(slot).map_or(0, pending_bytes)
            + self.job(slot).map_or(0, Job::state_bytes)
            + self.tenant(slot).map_or(0, |it| weight::TENANCY_BYTES + it.len() as u64)
    }

    /// The extension of a message that is not gone, if it has one.
    pub(crate) fn extension_at(&self, at: StateVersion, slot: Slot) -> Option<Extension> {
        let (sharing, urgency) =
            (self.sharing.get_at_version(at, slot), self.urgencies.get_at_version(at, slot));
        let cause = self.causes.get_at_version(at, slot).cloned().flatten();
        let pending = self.pending.get_at_version(at, slot).cloned().flatten();
        let job = self.jobs.get_at_version(at, slot).cloned().flatten();
        let tenancy = self.tenancies.get_at_version(at, slot).cloned().flatten();
        if sharing.is_none()
            && urgency.is_none()
            && cause.is_none()
            && pending.is_none()
            && job.is_none()
            && tenancy.is_none()
        {
            return None;
        }
        let role = self.role_at(at, slot, sharing.copied().unwrap_or_default());
        let subject = self.subjects.get_at_version(at, slot).cloned().flatten();
        let extension = Extension {
            role,
            urgency: urgency.copied().unwrap_or_default(),
            subject,
            cause,
            pending,
            job,
            tenancy,
        };
        (extension != Extension::default()).then_some(extension)
    }

    fn role_at(&self, at: StateVersion, slot: Slot, sharing: Sharing) -> Role {
        match sharing {
            Sharing::None => Role::Plain,
            Sharing::Publication { .. } => {
                let entry =
                    self.known.get_at_version(at, slot).expect("the number was in use").entry;
                let count = self.copies_of_entry.get_at_version(at, entry);
                Role::Publication { copies_of_entry: *count.expect("a publication has a copy") }
            }
            Sharing::Copy(CopyOf { publication, subscription, wrapped }) => {
                let publication_offset = self.position_at(at, publication).offset;
                Role::Copy { publication_offset, subscription, wrapped }
            }
        }
    }

    /// Checks a publication that `copies` copies refer to.
    pub(crate) fn check_publication(&self, slot: Slot, copies: u32) {
        assert!(self.sharing(slot) == Sharing::Publication { copies }, "copies_are_counted");
        let is_unqueued =
            self.state(slot) == MessageState::Available && self[slot].queue == QueueId::NONE;
        assert!(is_unqueued, "a_publication_is_in_no_queue");
    }
}
