//! Reads of the queues, which change nothing. Next: `keys` for how a message is found by its id.

use super::line::Line;
use super::machine::Queues;
use super::messages::{SlotNo, State};
use super::order::{before_waiting_rooms, is_room};
use super::protocol::codec::MessageView;
use super::protocol::command::Retention;
use super::protocol::operation::{Inquiry, QueueSettings};
use super::protocol::outcome::{Description, Detail, Lease, Outcome, Refusal};
use super::protocol::reply::{Browsed, Invalid, QueueInfo, Reply};
use crate::hlc::Hlc;
use crate::ids::{MessageId, Position};
use crate::limits::{self, bounds};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A queue at a glance, without an allocation; see [`Queues::summaries`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the same as in `QueueInfo` and `QueueSettings`, field by field")]
pub struct Summary<'a> {
    pub name: &'a str,
    pub available: u64,
    pub leased: u64,
    pub delayed: u64,
    pub sent_total: u64,
    pub bytes: u64,
    pub dropped_total: u64,
    pub dead_lettered_total: u64,
    pub retention: &'a Retention,
    pub grouped: bool,
    pub paused: bool,
    /// When the oldest available message came to the queue.
    pub oldest: Option<Hlc>,
}

impl Summary<'_> {
    fn info(&self) -> QueueInfo {
        QueueInfo {
            name: self.name.into(),
            available: self.available,
            leased: self.leased,
            delayed: self.delayed,
            sent_total: self.sent_total,
            bytes: self.bytes,
            dropped_total: self.dropped_total,
            dead_lettered_total: self.dead_lettered_total,
            retention: self.retention.clone(),
        }
    }
}

impl Queues {
    /// The queues whose names are greater than `after`, in the order of their names.
    pub fn summaries(&self, after: Option<&str>) -> impl Iterator<Item = Summary<'_>> {
        self.lines_after(after, false).map(|line| self.summary(line))
    }

    fn lines_after(&self, after: Option<&str>, with_rooms: bool) -> impl Iterator<Item = &Line> {
        self.catalog.listed_after(after, with_rooms).map(|line| {
            self.messages.work.charge(1);
            &*self.lines[line as usize]
        })
    }

    fn summary<'a>(&self, line: &'a Line) -> Summary<'a> {
        let waiting = line.room.map_or(0, |room| self.lines[room as usize].delayed);
        Summary {
            name: &line.name,
            available: line.available,
            leased: line.leased,
            delayed: line.delayed + waiting,
            sent_total: line.sent_total,
            bytes: line.bytes,
            dropped_total: line.dropped_total,
            dead_lettered_total: line.dead_lettered_total,
            retention: line.retention(),
            grouped: line.life.is_grouped(),
            paused: line.life.is_paused(),
            oldest: line.first_available().map(|number| self.messages.arrival(number)),
        }
    }

    pub(super) fn inquire(&self, inquiry: Inquiry) -> Reply {
        match inquiry {
            Inquiry::Describe { queue } => self.describe(&queue).wrapped(),
            Inquiry::DescribeInDetail { .. } if !self.has_calls => {
                Reply::Invalid(Invalid::Undecodable)
            }
            Inquiry::DescribeInDetail { queue } => {
                let line = self.find_queue(&queue).map(|line| &self.lines[line as usize]);
                let skipped = line.into_iter().flat_map(|line| &line.history.skipped);
                let mut details: Vec<_> = skipped.cloned().map(Detail::Skipped).collect();
                let usage = self.state_bytes_of(&queue).filter(|_| !is_room(&queue));
                details
                    .extend(usage.map(|(bytes, share_bytes)| Detail::Usage { bytes, share_bytes }));
                self.describe(&queue).wrapped_with(&details)
            }
            Inquiry::Leases { queue, positions } => {
                let line = self.find_line(&queue);
                let asked = positions.into_iter().take(limits::MESSAGES_PER_RECEIVE_MAX);
                Outcome::Leases(asked.map(|position| self.lease(line?, position)).collect())
                    .wrapped()
            }
        }
    }

    fn lease(&self, line: u32, position: Position) -> Option<Lease> {
        let hold = self.leases.find(position)?;
        let wait = &self.messages[hold.slot];
        let is_leased = self.is_in(hold.slot, Some(line)) && wait.state() == State::Leased;
        is_leased.then_some(Lease { token: hold.token, until: hold.until })
    }

    fn describe(&self, queue: &str) -> Outcome {
        let Some(line) = self.find_queue(queue).filter(|_| !is_room(queue)) else {
            return Outcome::Refused(Refusal::NoQueue);
        };
        let line = &self.lines[line as usize];
        let settings = line.life.settings.as_deref().cloned().unwrap_or_default();
        Outcome::Described(Box::new(Description {
            info: self.summary(line).info(),
            settings: QueueSettings { retention: line.retention().clone(), ..settings },
            revision: line.life.revision,
            created: line.life.created,
            modified: line.life.modified,
            is_ready: line.ready_count() > 0,
            redrives: line.life.redrives.clone(),
            redrive_skipped: Vec::new(),
            state_bytes: None,
        }))
    }

    /// The line of a queue from which a receive would get a message now.
    pub(super) fn ready_line(&self, queue: &str) -> Option<u32> {
        self.find_line(queue).filter(|line| self.lines[*line as usize].ready_count() > 0)
    }

    /// The number of available messages in a queue; 0 if there is no such queue.
    #[must_use]
    pub fn available(&self, queue: &str) -> u64 {
        self.find_line(queue).map_or(0, |line| self.lines[line as usize].available)
    }

    /// The receipt stamp of the message at `position`, if it is leased or delayed.
    #[must_use]
    pub fn stamp_of_held(&self, position: Position) -> Option<Hlc> {
        let hold = self.leases.find(position).filter(|hold| !self.is_detached(hold.slot))?;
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
            self.messages.work.allow(1);
            bytes += self.messages[number].len as usize;
            if bounds::DELIVERY_BYTES_TARGET.is_exceeded_by(bytes) && !found.is_empty() {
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
        let lines = self.lines_after(after, shows_rooms).take(max as usize);
        let infos: Vec<_> = lines.map(|line| self.summary(line).info()).collect();
        self.messages.work.allow(infos.len() as u64);
        Reply::Queues(infos)
    }

    /// The queued message that `body` encodes, if its body is currently stored at `position`.
    pub(super) fn find_body(&self, position: Position, body: &[u8]) -> Option<SlotNo> {
        let MessageView { id, to, .. } = MessageView::parse(body).ok()?;
        let is_it = |number: &SlotNo| {
            let place = || self.messages.moved_to(*number);
            self.queued(*number).is_some()
                && place().unwrap_or_else(|| self.messages.position(*number)) == position
        };
        self.find_sent(core::str::from_utf8(to).ok()?, id).find(is_it)
    }
}
