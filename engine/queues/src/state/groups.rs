//! Grouped queues: in order within a group, in parallel across groups.
//!
//! Owns the members of each group and the order of ready groups;
//! [`QueueSettings::grouped`](crate::QueueSettings) has the rule. The cost of a receive depends on the messages
//! that it delivers, not on the backlog. A *turn* is a group's rank among the ready groups. Both maps are derived: a
//! message's group, and the turn of a group's first message, are among its extras.
//!
//! A group is a keyed hash of its name. If two names collide, their messages are delivered in one order, which still
//! preserves the order within each group. A message in a grouped queue costs about 90 more bytes.

use crate::store::garbage::Garbage;
use crate::store::message::{MessageState, Slot};
use crate::store::messages::Messages;
use alloc::collections::BTreeMap;
use core::ops::Bound;
use engine::ids::Position;

/// The hash of a message's group, and the message's position in its queue.
pub(crate) type GroupMemberKey = (u64, Position);

/// The groups of one queue.
#[derive(PartialEq, Default, Debug)]
pub(crate) struct Groups {
    members: BTreeMap<GroupMemberKey, Slot>,
    /// The first message of each group that can be received from, keyed by the group's rank in delivery order.
    ready: BTreeMap<u64, Slot>,
    /// The number of groups that have messages.
    count: u64,
}

fn group_member_key(messages: &Messages, slot: Slot) -> GroupMemberKey {
    (messages.extras(slot).group, messages.queue_position(slot))
}

impl Groups {
    pub(crate) fn ready_count(&self) -> u64 {
        self.ready.len() as u64
    }

    /// The number of groups whose first message is leased or delayed.
    pub(crate) fn blocked_count(&self) -> u64 {
        self.count - self.ready_count()
    }

    fn insert_member(&mut self, member: GroupMemberKey, slot: Slot) {
        if self.members.insert(member, slot).is_none() {
            let mut group = self.members.range((member.0, Position::default())..);
            self.count += u64::from(group.nth(1).is_none_or(|((group, _), _)| *group != member.0));
        }
    }

    fn remove_member(&mut self, member: GroupMemberKey) {
        if self.members.remove(&member).is_some() {
            self.count -= u64::from(self.first(member.0).is_none());
        }
    }

    /// Adds a queue's next message while rebuilding the groups. Returns whether it is the first of a ready group;
    /// `None` if its stored rank (`turn`) contradicts that.
    pub(crate) fn add_restored_message(&mut self, messages: &Messages, slot: Slot) -> Option<bool> {
        let extras = messages.extras(slot);
        let is_available = messages[slot].state() == MessageState::Available;
        let is_ready = is_available && self.first(extras.group).is_none();
        if is_ready != (extras.turn != 0)
            || is_ready && self.ready.insert(extras.turn, slot).is_some()
        {
            return None;
        }
        self.insert_member((extras.group, messages.queue_position(slot)), slot);
        Some(is_ready)
    }

    /// Adds a message, trusting its stored rank among the ready groups. Returns whether it is the first of a ready
    /// group.
    pub(crate) fn add_with_stored_rank(&mut self, messages: &Messages, slot: Slot) -> bool {
        let extras = messages.extras(slot);
        self.insert_member((extras.group, messages.queue_position(slot)), slot);
        if extras.turn != 0 {
            self.ready.insert(extras.turn, slot);
        }
        extras.turn != 0
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.members);
        garbage.add(self.ready);
    }

    /// The next message of the same group.
    fn next_in_group(&self, member: GroupMemberKey) -> Option<Slot> {
        let mut later = self.members.range((Bound::Excluded(member), Bound::Unbounded));
        later.next().filter(|((group, _), _)| *group == member.0).map(|(_, slot)| *slot)
    }

    fn first(&self, group: u64) -> Option<Slot> {
        self.next_in_group((group, Position::default()))
    }

    /// The message after this one in its group.
    pub(crate) fn successor(&self, messages: &Messages, slot: Slot) -> Option<Slot> {
        self.next_in_group(group_member_key(messages, slot))
    }

    /// The queue position of the message before this one in its group.
    pub(crate) fn previous_member_position(
        &self,
        messages: &Messages,
        slot: Slot,
    ) -> Option<Position> {
        let member = group_member_key(messages, slot);
        let (&(group, place), _) = self.members.range(..member).next_back()?;
        (group == member.0).then_some(place)
    }

    /// The next message to deliver. `last` carries the group being delivered from one call to the next within a
    /// receive.
    #[inline(never)]
    pub(crate) fn next_to_deliver(
        &self,
        messages: &Messages,
        last: &mut Option<GroupMemberKey>,
    ) -> Option<Slot> {
        let next = last.and_then(|last| self.next_in_group(last));
        let next = next.filter(|next| messages[*next].state() == MessageState::Available);
        let next = next.or_else(|| self.ready.values().next().copied())?;
        *last = Some(group_member_key(messages, next));
        Some(next)
    }

    /// Adds a message to its group if `stays` is true, and otherwise removes it. If the message represented its group
    /// in the list of ready groups, removes it from that list and returns true.
    pub(crate) fn update_membership(
        &mut self,
        messages: &mut Messages,
        slot: Slot,
        stays: bool,
    ) -> bool {
        match stays {
            true => self.insert_member(group_member_key(messages, slot), slot),
            false => self.remove_member(group_member_key(messages, slot)),
        }
        let had_turn = self.ready.remove(&messages.extras(slot).turn).is_some();
        if had_turn {
            messages.change_extras(slot, |extras| extras.turn = 0);
        }
        had_turn
    }

    /// Appends a group to the ready groups, if its first message is available and it is not among them. Returns that
    /// message.
    pub(crate) fn enqueue_if_ready(
        &mut self,
        messages: &mut Messages,
        group: u64,
        turn_last: &mut u64,
    ) -> Option<Slot> {
        let first = self.first(group)?;
        if messages[first].state() != MessageState::Available || messages.extras(first).turn != 0 {
            return None;
        }
        *turn_last += 1;
        messages.change_extras(first, |extras| extras.turn = *turn_last);
        self.ready.insert(*turn_last, first);
        Some(first)
    }
}
