//! Reads of the queues, which change nothing. Next: `keys` for how a message is found by its id.

use super::codec::MessageView;
use super::machine::Queues;
use super::messages::{At, SlotNo};
use super::order::{before_waiting_rooms, is_room};
use super::reply::{Browsed, QueueInfo, Reply};
use crate::hlc::Hlc;
use crate::ids::{MessageId, Position};
use crate::limits;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Bound;

impl Queues {
    /// The number of available messages in a queue; 0 if there is no such queue.
    #[must_use]
    pub fn available(&self, queue: &str) -> u64 {
        self.find_line(queue).map_or(0, |line| self.lines[line as usize].available)
    }

    /// The receipt stamp of the message at `position`, if it is leased or delayed.
    #[must_use]
    pub fn stamp_of_held(&self, position: Position) -> Option<Hlc> {
        let hold = self.leases.find(position)?;
        Some(self.messages.receipt(hold.slot).stamp)
    }

    pub(super) fn get(&self, queue: &str, id: MessageId) -> Reply {
        let Some(number) = self.find_in_line(self.find_line(queue), id) else {
            return Reply::Got(None);
        };
        let moved = self.messages.moved_to(number).map(|place| (0, place));
        Reply::Got(Some(Box::new(self.browsed(number)))).with_moved(moved.as_slice())
    }

    pub(super) fn browse(&self, queue: &str, after: Option<Position>, max: u32) -> Reply {
        let Some(line) = self.find_line(queue) else { return Reply::Browsed(Vec::new()) };
        let (mut found, mut moved) = (Vec::new(), Vec::new());
        let mut bytes = 0;
        for number in self.lines[line as usize].after(&self.messages, after).take(max as usize) {
            bytes += self.messages[number].len as usize;
            if bytes > limits::DELIVERY_BYTES_TARGET && !found.is_empty() {
                break;
            }
            moved.extend(self.messages.moved_to(number).map(|place| (found.len(), place)));
            found.push(self.browsed(number));
        }
        Reply::Browsed(found).with_moved(&moved)
    }

    fn browsed(&self, number: SlotNo) -> Browsed {
        let (slot, receipt) = (&self.messages[number], self.messages.receipt(number));
        let hold = self.leases.find(receipt.position);
        // The stay in a waiting room does not count as a delivery.
        let waits = is_room(&self.lines[slot.queue as usize].name);
        Browsed {
            receipt,
            len: slot.len,
            attempts: if waits { 0 } else { self.messages.deliveries(number) },
            unavailable_until: hold.map(|hold| hold.until),
            place: self.messages.place(number),
        }
    }

    pub(super) fn list(&self, after: Option<&str>, max: u32) -> Reply {
        // Waiting rooms are listed only if `after` is at or past the start of their names.
        let shows_rooms = after.is_some_and(|after| *after >= *before_waiting_rooms());
        let after = after.map_or(Bound::Unbounded, Bound::Excluded);
        let names = self.lines_by_name.range::<str, _>((after, Bound::Unbounded));
        let names = names.filter(|(name, _)| shows_rooms || !is_room(name));
        let info = |line: &u32| {
            let line = &self.lines[*line as usize];
            let waiting = line.room.map_or(0, |room| self.lines[room as usize].delayed);
            QueueInfo {
                name: (*line.name).into(),
                available: line.available,
                leased: line.leased,
                delayed: line.delayed + waiting,
                sent_total: line.sent_total,
                bytes: line.bytes,
                dropped_total: line.dropped_total,
                dead_lettered_total: line.dead_lettered_total,
                retention: line.retention().clone(),
            }
        };
        Reply::Queues(names.take(max as usize).map(|(_, line)| info(line)).collect())
    }

    /// The queued message that `body` encodes, if its body is currently stored at `position`.
    pub(super) fn find_body(&self, position: Position, body: &[u8]) -> Option<SlotNo> {
        let MessageView { id, to, .. } = MessageView::parse(body).ok()?;
        let is_it = |number: &SlotNo| {
            let place = || self.messages.moved_to(*number);
            self.messages.wait_at(At::Now, *number).is_some()
                && place().unwrap_or_else(|| self.messages.position(*number)) == position
        };
        self.find_sent(core::str::from_utf8(to).ok()?, id).find(is_it)
    }
}
