//! Grouped queues: in order within a group, in parallel across groups.
//!
//! Owns the members of each group and the line of ready groups; [`QueueSettings::grouped`](super::QueueSettings) has the
//! rule. A receive costs what it delivers, however much waits. Both maps are derived: a message's group, and the turn
//! of a group's first message, are among its extras. Next: `extras`.
//!
//! A group is a keyed hash of its name. If two names collide, their messages are delivered in one order, which keeps
//! the order of each. A message in a grouped queue costs about 90 more bytes.

use super::garbage::Garbage;
use super::line::Line;
use super::machine::Queues;
use super::messages::{Messages, SlotNo, State};
use crate::ids::Position;
use alloc::collections::BTreeMap;
use core::ops::Bound;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A message's group and place.
pub(super) type Member = (u64, Position);

/// The groups of one queue.
#[derive(PartialEq, Default, Debug)]
pub(super) struct Groups {
    members: BTreeMap<Member, SlotNo>,
    /// The first message of each ready group, by its turn.
    ready: BTreeMap<u64, SlotNo>,
}

impl Groups {
    pub(super) fn ready_count(&self) -> u64 {
        self.ready.len() as u64
    }

    /// Adds a queue's next message, and returns whether it is the first of a ready group; `None` if its turn disagrees.
    pub(super) fn derive_next(&mut self, messages: &Messages, number: SlotNo) -> Option<bool> {
        let extras = messages.extras(number);
        let is_available = messages[number].state() == State::Available;
        let is_ready = is_available && self.first(extras.group).is_none();
        if is_ready != (extras.turn != 0)
            || is_ready && self.ready.insert(extras.turn, number).is_some()
        {
            return None;
        }
        self.members.insert((extras.group, messages.place(number)), number);
        Some(is_ready)
    }

    /// Adds a message as it is. Returns whether it has a turn.
    pub(super) fn add_with_turn(&mut self, messages: &Messages, number: SlotNo) -> bool {
        let extras = messages.extras(number);
        self.members.insert((extras.group, messages.place(number)), number);
        if extras.turn != 0 {
            self.ready.insert(extras.turn, number);
        }
        extras.turn != 0
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.members);
        garbage.add(self.ready);
    }

    /// The next message of the same group.
    fn after(&self, member: Member) -> Option<SlotNo> {
        let mut later = self.members.range((Bound::Excluded(member), Bound::Unbounded));
        later.next().filter(|((group, _), _)| *group == member.0).map(|(_, number)| *number)
    }

    fn first(&self, group: u64) -> Option<SlotNo> {
        self.after((group, Position::default()))
    }
}

impl Queues {
    /// Names the group of a message that was just sent, before it joins.
    pub(super) fn name_group(&mut self, number: SlotNo, name: &str) {
        let group = xxh3_64_with_seed(name.as_bytes(), self.keys.secret());
        self.messages.change_extras(number, |extras| extras.group = group);
    }

    fn member(&self, number: SlotNo) -> Member {
        (self.messages.extras(number).group, self.messages.place(number))
    }

    /// The message after this one in its group, if its queue is grouped.
    pub(super) fn next_in_group(&self, number: SlotNo) -> Option<SlotNo> {
        self.lines[self.messages[number].queue as usize].groups.as_ref()?.after(self.member(number))
    }

    /// The place of the message before this one in its group, if its queue is grouped.
    pub(super) fn place_before_in_group(&self, number: SlotNo) -> Option<Position> {
        let groups = self.lines[self.messages[number].queue as usize].groups.as_ref()?;
        let member = self.member(number);
        let (&(group, place), _) = groups.members.range(..member).next_back()?;
        (group == member.0).then_some(place)
    }

    /// The next message that a receive gets. `last` begins as `None`, and tracks the group that the receive is taking.
    #[inline]
    pub(super) fn next_to_deliver(&self, line: u32, last: &mut Option<Member>) -> Option<SlotNo> {
        let line = &self.lines[line as usize];
        match &line.groups {
            None => line.first_available(),
            Some(groups) => self.next_of_groups(groups, last),
        }
    }

    #[inline(never)]
    fn next_of_groups(&self, groups: &Groups, last: &mut Option<Member>) -> Option<SlotNo> {
        let next = last.and_then(|last| groups.after(last));
        let next = next.filter(|next| self.messages[*next].state() == State::Available);
        let next = next.or_else(|| groups.ready.values().next().copied())?;
        *last = Some(self.member(next));
        Some(next)
    }

    /// Notes that a message has entered `line`, or changed its state there.
    #[inline]
    pub(super) fn update_group(&mut self, line: u32, number: SlotNo) {
        if self.lines[line as usize].groups.is_some() {
            self.regroup(line, number, true);
        }
    }

    /// Notes that a message is about to leave its queue.
    #[inline]
    pub(super) fn leave_group(&mut self, number: SlotNo) {
        let line = self.messages[number].queue;
        if self.lines[line as usize].groups.is_some() {
            self.hand_on_age(number);
            self.regroup(line, number, false);
        }
    }

    /// Takes a message's turn away, and gives one to the first of its group if that is available and has none.
    #[inline(never)]
    fn regroup(&mut self, line: u32, number: SlotNo, stays: bool) {
        let member = self.member(number);
        let Self { messages, lines, turn_last, .. } = self;
        let Line { groups, aging, .. } = &mut *lines[line as usize];
        let groups = groups.as_mut().expect("the queue is grouped");
        match stays {
            true => groups.members.insert(member, number),
            false => groups.members.remove(&member),
        };
        if groups.ready.remove(&messages.extras(number).turn).is_some() {
            messages.change_extras(number, |extras| extras.turn = 0);
            aging.remove(&messages.birth(number));
        }
        if let Some(first) = groups.first(member.0)
            && messages[first].state() == State::Available
            && messages.extras(first).turn == 0
        {
            *turn_last += 1;
            messages.change_extras(first, |extras| extras.turn = *turn_last);
            groups.ready.insert(*turn_last, first);
            aging.insert(messages.birth(first), first);
            self.wake(line);
            if self.has_calls {
                self.schedule_drop(line);
            }
        }
    }

    /// Derives the groups of a grouped queue from its messages; `None` unless exactly the ready groups have turns.
    pub(super) fn derive_groups(&self, line: u32) -> Option<Groups> {
        let mut groups = Groups::default();
        for number in self.lines[line as usize].after(&self.messages, None) {
            groups.derive_next(&self.messages, number)?;
        }
        Some(groups)
    }
}
