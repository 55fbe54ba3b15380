//! The queues of the reference model, as simple as possible.
//!
//! Owns the expected reply to every command and read. Written from the documented behaviour, independently of
//! `engine::queue`, with which it shares only types: messages are in ordered maps by position, and nothing is linked or
//! cached. Optimised only where it stays simple: deadlines are sorted, queues have numbers and running counts, and ids
//! are in a hash table.
//! Next: `model` adds the sessions.

use crate::fixed_hash::FixedHash;
use engine::agreement::{
    Agreement, LEVEL_LASTING_ROOMS, LEVEL_MIN, LEVEL_SETTINGS, LEVEL_TIME, ReplicatedSettings,
};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, MessageId, Position};
use engine::limits::DELIVERY_BYTES_TARGET;
use engine::queue::{
    Browsed, Command, DROPS_PER_ENTRY_MAX, Delivered, Held, Message, Query, QueueInfo, Receipt,
    ReceiveMode, Reply, Retention, Sent,
};
use engine::state_machine::CommandContext;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

/// Name prefix of an ordered queue's waiting room. A listing shows waiting rooms only if it starts at or after
/// `BEFORE_ROOMS`.
pub(crate) const ROOM: &str = "\0sent at\0";
const BEFORE_ROOMS: &str = "\0sent at";

/// Who has a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Holder {
    Nobody,
    Receiver { token: LeaseToken, until: Hlc },
    Delay { until: Hlc },
}

impl Holder {
    fn until(self) -> Option<Hlc> {
        match self {
            Self::Nobody => None,
            Self::Receiver { until, .. } | Self::Delay { until } => Some(until),
        }
    }
}

/// A message's dedup key: its id and, if ids are per queue, the queue that it was sent to.
type Name = (MessageId, Option<QueueNumber>);

#[derive(Clone, Debug)]
struct Waiting {
    name: Name,
    receipt: Receipt,
    len: u32,
    attempts: u32,
    /// How many of `attempts` were made in earlier queues.
    attempts_before: u32,
    /// When it came to this queue.
    arrival: Hlc,
    holder: Holder,
}

/// An index into [`QueueModel::queues`].
type QueueNumber = usize;

/// A queue's message counts by holder.
#[derive(Clone, Copy, Default, Debug)]
struct Counts {
    available: u64,
    /// Total size of the available messages.
    bytes: u64,
    leased: u64,
    delayed: u64,
}

#[derive(Clone, Default, Debug)]
struct Queue {
    /// By place: a message's position or, for a dead letter, the place assigned when it was moved.
    messages: BTreeMap<Position, Waiting>,
    counts: Counts,
    sent_total: u64,
    dropped_total: u64,
    dead_lettered_total: u64,
    retention: Retention,
    /// Whether this is another queue's waiting room.
    is_room: bool,
}

impl Queue {
    fn available(&self) -> impl Iterator<Item = &Waiting> {
        self.messages.values().filter(|message| message.holder == Holder::Nobody)
    }

    /// Updates the counts for a message that `holder` gains (1) or loses (-1).
    fn count(&mut self, holder: Holder, len: u32, change: i64) {
        let Counts { available, bytes, leased, delayed } = &mut self.counts;
        let count = match holder {
            Holder::Nobody => {
                *bytes = bytes.wrapping_add_signed(change * i64::from(len));
                available
            }
            Holder::Receiver { .. } => leased,
            Holder::Delay { .. } => delayed,
        };
        *count = count.wrapping_add_signed(change);
    }

    fn insert(&mut self, place: Position, message: Waiting) {
        self.count(message.holder, message.len, 1);
        self.messages.insert(place, message);
    }

    fn remove(&mut self, place: Position) -> Waiting {
        let message = self.messages.remove(&place).expect("the caller found the message");
        self.count(message.holder, message.len, -1);
        message
    }

    /// Returns the previous holder.
    fn set_holder(&mut self, place: Position, holder: Holder) -> Holder {
        let message = self.messages.get_mut(&place).expect("the caller found the message");
        let (before, len) = (core::mem::replace(&mut message.holder, holder), message.len);
        self.count(before, len, -1);
        self.count(holder, len, 1);
        before
    }

    /// If a limit requires dropping the oldest available message: since when, and its place.
    fn excess(&self, now: Hlc) -> Option<(Hlc, Position)> {
        let mut available =
            self.messages.iter().filter(|(_, message)| message.holder == Holder::Nobody);
        let (place, first) = available.next()?;
        let Retention { max_age_millis, max_bytes, max_messages, .. } = self.retention;
        let Counts { available, bytes, .. } = self.counts;
        let is_over_limit = max_bytes.is_some_and(|max| bytes > max)
            || max_messages.is_some_and(|max| available > max);
        if is_over_limit {
            return Some((Hlc::ZERO, *place));
        }
        let since = first.arrival.after_millis(max_age_millis?);
        (since <= now).then_some((since, *place))
    }
}

#[derive(Clone, Copy, Debug)]
struct KnownId {
    receipt: Receipt,
    /// The queue that holds the message, or held it last.
    queue: QueueNumber,
    is_waiting: bool,
    is_in_window: bool,
}

/// The reference model of all queues.
#[derive(Clone, Debug)]
pub struct QueueModel {
    /// In order of creation; queues are never removed.
    queues: Vec<Queue>,
    numbers: BTreeMap<String, QueueNumber>,
    /// The queues that have limits.
    limited: Vec<QueueNumber>,
    /// Messages that this entry may still drop.
    drops_left: u32,
    /// Whether the same id in two queues is two messages.
    are_ids_per_queue: bool,
    /// The level that the members have agreed on.
    level: u16,
    /// The waiting room of each ordered queue.
    rooms: BTreeMap<QueueNumber, QueueNumber>,
    ids: HashMap<Name, KnownId, FixedHash>,
    window: VecDeque<(Hlc, Name)>,
    /// Limit on remembered ids of messages that have left their queues.
    gone_max: u64,
    deadlines: BTreeSet<(Hlc, Position, QueueNumber)>,
    /// The place of each dead letter, by its position.
    letters: BTreeMap<Position, Position>,
    /// The place of the next dead letter.
    place_next: Position,
    token_last: LeaseToken,
    window_millis: u64,
}

/// Bytes of a send command before its first message, and before each message.
const SEND_HEADER_BYTES: u32 = 2;
const MESSAGE_LENGTH_BYTES: u32 = 4;

/// The size of an encoded message: the id, then varints and length-prefixed strings and lists.
fn encoded_len(message: &Message) -> u32 {
    let number = |number: u64| match number {
        0..=250 => 1,
        251..=0xffff => 3,
        0x1_0000..=0xffff_ffff => 5,
        _ => 9,
    };
    let text = |len: usize| number(len as u64) + len;
    let Message { id, from, to, sent_at, headers, body } = message;
    let headers_len: usize =
        headers.iter().map(|(name, value)| text(name.len()) + text(value.len())).sum();
    let len = id.0.len()
        + text(from.len())
        + text(to.len())
        + number(sent_at.0)
        + number(headers.len() as u64)
        + headers_len
        + text(body.len());
    u32::try_from(len).expect("messages are short")
}

impl QueueModel {
    /// An empty model with this dedup window.
    #[must_use]
    pub fn new(window_millis: u64) -> Self {
        Self {
            queues: Vec::new(),
            numbers: BTreeMap::new(),
            limited: Vec::new(),
            drops_left: DROPS_PER_ENTRY_MAX,
            are_ids_per_queue: false,
            level: LEVEL_MIN,
            rooms: BTreeMap::new(),
            ids: HashMap::default(),
            window: VecDeque::new(),
            gone_max: u64::MAX,
            deadlines: BTreeSet::new(),
            letters: BTreeMap::new(),
            place_next: Position::default(),
            token_last: LeaseToken::ZERO,
            window_millis,
        }
    }

    /// Advances log time to `now` for the entry at `index`: expired leases and delays end, and ids leave the window.
    pub fn advance(&mut self, index: LogIndex, now: Hlc) {
        // Dead letters are placed after all messages of the previous entry.
        self.place_next = Position { index: LogIndex(index.0 - 1), offset: 1 << 31 };
        while let Some((_, position, queue)) =
            self.deadlines.first().copied().filter(|(until, ..)| *until <= now)
        {
            self.release(now, queue, position);
        }
        self.drops_left = DROPS_PER_ENTRY_MAX;
        self.drop_excess(now);
        while let Some((stamp, name)) = self.window.front().copied() {
            if stamp.after_millis(self.window_millis) >= now && !self.are_too_many_gone() {
                break;
            }
            self.window.pop_front();
            let known = self.ids.get_mut(&name).expect("ids in the window are known");
            known.is_in_window = false;
            if !known.is_waiting {
                self.ids.remove(&name);
            }
        }
    }

    fn are_too_many_gone(&self) -> bool {
        let known = self.ids.len() as u64;
        known > self.gone_max && known - self.waiting() > self.gone_max
    }

    /// Messages in all queues.
    fn waiting(&self) -> u64 {
        self.queues.iter().map(|queue| queue.messages.len() as u64).sum()
    }

    /// The members agree on a level and on settings, which hold from the next command on.
    pub fn agree(&mut self, agreement: &Agreement) {
        let ReplicatedSettings { dedup_window_millis, remembered_ids_max, .. } = agreement.settings;
        self.window_millis = dedup_window_millis;
        self.gone_max = remembered_ids_max;
        self.are_ids_per_queue = agreement.level >= LEVEL_SETTINGS;
        self.level = agreement.level;
        self.find_rooms();
    }

    /// Rebuilds `rooms`: a queue with the prefix `ROOM` is the waiting room of its dead-letter queue.
    fn find_rooms(&mut self) {
        let rooms = self.numbers.iter().filter_map(|(name, room)| {
            let Retention { max_age_millis, dead_letter, .. } = &self.queues[*room].retention;
            let (named, queue) = (name.strip_prefix(ROOM)?, dead_letter.as_ref()?);
            let counts = match self.level {
                ..LEVEL_TIME => false,
                LEVEL_TIME..LEVEL_LASTING_ROOMS => max_age_millis.is_some(),
                LEVEL_LASTING_ROOMS.. => named == queue,
            };
            counts.then(|| (self.numbers[queue], *room))
        });
        self.rooms = rooms.collect();
    }

    fn find_or_create(&mut self, name: &str) -> QueueNumber {
        if let Some(number) = self.numbers.get(name) {
            return *number;
        }
        self.numbers.insert(name.to_owned(), self.queues.len());
        self.queues.push(Queue { is_room: name.starts_with(ROOM), ..Queue::default() });
        self.queues.len() - 1
    }

    fn queue(&self, name: &str) -> Option<&Queue> {
        Some(&self.queues[*self.numbers.get(name)?])
    }

    /// The place in its queue of the message at `position`.
    fn place(&self, position: Position) -> Position {
        *self.letters.get(&position).unwrap_or(&position)
    }

    fn message(&self, queue: QueueNumber, position: Position) -> Option<&Waiting> {
        let message = self.queues[queue].messages.get(&self.place(position))?;
        (message.receipt.position == position).then_some(message)
    }

    /// Whether a message has reached its queue's delivery limit.
    fn is_spent(&self, queue: QueueNumber, position: Position) -> bool {
        let Some(max) = self.queues[queue].retention.max_deliveries else { return false };
        let message = self.message(queue, position).expect("the caller found the message");
        message.attempts - message.attempts_before >= max
    }

    /// Ends a lease or delay: the message becomes available, or at its delivery limit is dead-lettered or dropped.
    fn release(&mut self, now: Hlc, queue: QueueNumber, position: Position) {
        self.set_holder(queue, position, Holder::Nobody);
        if !self.is_spent(queue, position) {
            return;
        }
        let from = &mut self.queues[queue];
        let Some(dead_letter) = from.retention.dead_letter.clone() else {
            from.dropped_total += 1;
            return self.remove(queue, position);
        };
        from.dead_lettered_total += 1;
        let place = self.letters.insert(position, self.place_next).unwrap_or(position);
        let mut message = from.remove(place);
        if self.queues[queue].is_room {
            // Leaving a waiting room does not count as a delivery.
            message.attempts = 0;
        }
        message.attempts_before = message.attempts;
        message.arrival = now;
        let to = self.numbers[&dead_letter];
        let known = self.ids.get_mut(&message.name).expect("waiting messages' ids are known");
        known.queue = to;
        self.queues[to].sent_total += 1;
        self.queues[to].insert(self.place_next, message);
        self.place_next.offset += 1;
    }

    /// Drops the oldest available messages of queues that exceed their limits, most overdue first, up to the budget of
    /// one entry.
    fn drop_excess(&mut self, now: Hlc) {
        while self.drops_left > 0 {
            let limited = self.limited.iter();
            let excess =
                limited.filter_map(|queue| Some((self.queues[*queue].excess(now)?, *queue)));
            let Some(((_, place), queue)) = excess.min() else { return };
            let position = self.queues[queue].messages[&place].receipt.position;
            self.remove(queue, position);
            self.queues[queue].dropped_total += 1;
            self.drops_left -= 1;
        }
    }

    /// Applies a command and returns the expected reply.
    pub fn apply(&mut self, context: CommandContext, command: &Command) -> Reply {
        let reply = self.apply_one(context, command);
        self.drop_excess(context.log_time);
        reply
    }

    fn apply_one(&mut self, context: CommandContext, command: &Command) -> Reply {
        let now = context.log_time;
        match command {
            Command::Send { messages } => self.send(context, messages),
            Command::Receive { queue, max, mode } => self.receive(now, queue, *max, *mode),
            Command::Acknowledge { queue, held } => {
                self.settle(now, queue, held, |model, queue, held| {
                    model.remove(queue, held.position);
                })
            }
            Command::Nack { queue, held, delay_millis } => {
                self.place_next = Position { index: context.index, offset: context.offset };
                let until = now.after_millis(*delay_millis);
                self.settle(now, queue, held, |model, queue, held| {
                    if *delay_millis == 0 || model.is_spent(queue, held.position) {
                        model.release(now, queue, held.position);
                    } else {
                        model.set_holder(queue, held.position, Holder::Delay { until });
                    }
                })
            }
            Command::Extend { queue, held, lease_millis } => {
                let until = now.after_millis(*lease_millis);
                self.settle(now, queue, held, |model, queue, held| {
                    let holder = Holder::Receiver { token: held.token, until };
                    model.set_holder(queue, held.position, holder);
                })
            }
            Command::Delete { queue, ids } => {
                let queue = self.numbers.get(queue).copied();
                let mut delete = |id| match queue.and_then(|queue| self.find(queue, id)) {
                    Some(known) => {
                        self.remove(known.queue, known.receipt.position);
                        true
                    }
                    None => false,
                };
                Reply::Deleted(ids.iter().map(&mut delete).collect())
            }
            Command::Purge { queue } => {
                let Some(queue) = self.numbers.get(queue).copied() else { return Reply::Purged(0) };
                let both = self.rooms.get(&queue).copied().into_iter().chain([queue]);
                let purged = both.map(|queue| {
                    let messages = self.queues[queue].messages.values();
                    let positions: Vec<Position> = messages.map(|m| m.receipt.position).collect();
                    positions.iter().for_each(|position| self.remove(queue, *position));
                    positions.len() as u64
                });
                Reply::Purged(purged.collect::<Vec<u64>>().iter().sum())
            }
            Command::Configure { queue, retention } => {
                if let Some(dead_letter) = &retention.dead_letter {
                    self.find_or_create(dead_letter);
                }
                let queue = self.find_or_create(queue);
                self.limited.retain(|limited| *limited != queue);
                if *retention != Retention::default() {
                    self.limited.push(queue);
                }
                self.queues[queue].retention = retention.clone();
                self.find_rooms();
                Reply::Configured
            }
        }
    }

    fn send(&mut self, context: CommandContext, messages: &[Message]) -> Reply {
        let mut offset = context.offset + SEND_HEADER_BYTES;
        let mut send = |message| {
            offset += MESSAGE_LENGTH_BYTES;
            let len = encoded_len(message);
            let position = Position { index: context.index, offset };
            let receipt = Receipt { position, term: context.term, stamp: context.log_time };
            offset += len;
            self.send_one(message, receipt, len)
        };
        match messages {
            [message] => Reply::SentOne(send(message)),
            _ => Reply::SentMany(messages.iter().map(send).collect()),
        }
    }

    fn send_one(&mut self, message: &Message, receipt: Receipt, len: u32) -> Sent {
        if let Some(known) = self.repeated(message) {
            return Sent { receipt: known.receipt, duplicate: true };
        }
        let queue = self.find_or_create(&message.to);
        let name = (message.id, self.are_ids_per_queue.then_some(queue));
        let has_window = |room: &QueueNumber| self.queues[*room].retention.max_age_millis.is_some();
        let room = self.rooms.get(&queue).copied().filter(has_window);
        let known =
            KnownId { receipt, queue: room.unwrap_or(queue), is_waiting: true, is_in_window: true };
        self.ids.insert(name, known);
        self.window.push_back((receipt.stamp, name));
        let waiting = Waiting {
            name,
            receipt,
            len,
            attempts: 0,
            attempts_before: 0,
            arrival: receipt.stamp,
            holder: Holder::Nobody,
        };
        let at = room.unwrap_or(queue);
        self.queues[at].sent_total += 1;
        self.queues[at].insert(receipt.position, waiting);
        if room.is_some() {
            self.hold_in_room(at, &receipt, message.sent_at);
        }
        Sent { receipt, duplicate: false }
    }

    /// Delays a message for the ordering window, in which messages that were sent earlier may still arrive.
    fn hold_in_room(&mut self, room: QueueNumber, receipt: &Receipt, sent_at: Hlc) {
        let window = self.queues[room].retention.max_age_millis.expect("rooms have a window");
        let earliest = Hlc::from_millis(receipt.stamp.millis().saturating_sub(window));
        let until = sent_at.max(earliest).min(receipt.stamp).after_millis(window);
        let place = self.place(receipt.position);
        self.queues[room].messages.get_mut(&place).expect("it was just sent").attempts = 1;
        self.set_holder(room, receipt.position, Holder::Delay { until });
    }

    /// The earlier message of which `message` is a duplicate, if any.
    fn repeated(&self, message: &Message) -> Option<&KnownId> {
        let queue = self.numbers.get(&message.to).copied();
        let own = queue.and_then(|_| self.ids.get(&(message.id, queue)));
        own.or_else(|| {
            // The id was first sent while ids were global. Once they are per queue, this is a new message if the first
            // was clearly sent to another queue, where it still waits.
            let known = self.ids.get(&(message.id, None))?;
            let is_elsewhere = known.is_waiting
                && Some(known.queue) != queue
                && !self.letters.contains_key(&known.receipt.position);
            (!self.are_ids_per_queue || !is_elsewhere).then_some(known)
        })
    }

    /// The first message with this id in a queue, wherever it was sent to.
    fn find(&self, queue: QueueNumber, id: &MessageId) -> Option<KnownId> {
        let sent_to = (0..self.queues.len()).map(Some).chain([None]);
        let known = sent_to.filter_map(|sent_to| self.ids.get(&(*id, sent_to)));
        let room = self.rooms.get(&queue);
        let here = known.filter(|known| {
            known.is_waiting && (known.queue == queue || Some(&known.queue) == room)
        });
        here.min_by_key(|known| self.place(known.receipt.position)).copied()
    }

    fn receive(&mut self, now: Hlc, name: &str, max: u32, mode: ReceiveMode) -> Reply {
        let (mut token, mut until) = (LeaseToken::ZERO, Hlc::ZERO);
        let mut deliveries: Vec<Delivered> = Vec::new();
        let Some(queue) = self.numbers.get(name).copied() else {
            return Reply::Received { token, until, deliveries };
        };
        let most = self.queues[queue].counts.available.min(u64::from(max));
        deliveries.reserve(usize::try_from(most).expect("they are in memory"));
        let mut bytes = 0;
        for message in self.queues[queue].messages.values_mut() {
            if message.holder != Holder::Nobody {
                continue;
            }
            bytes += message.len as usize;
            let is_full = bytes > DELIVERY_BYTES_TARGET && !deliveries.is_empty();
            if is_full || deliveries.len() == max as usize {
                break;
            }
            message.attempts += 1;
            let (position, len) = (message.receipt.position, message.len);
            deliveries.push(Delivered { position, len, attempt: message.attempts });
        }
        match mode {
            ReceiveMode::Take => {
                deliveries.iter().for_each(|delivered| self.remove(queue, delivered.position));
            }
            ReceiveMode::Lease { millis } if !deliveries.is_empty() => {
                self.token_last = self.token_last.next();
                (token, until) = (self.token_last, now.after_millis(millis));
                for delivered in &deliveries {
                    self.set_holder(queue, delivered.position, Holder::Receiver { token, until });
                }
            }
            ReceiveMode::Lease { .. } => {}
        }
        Reply::Received { token, until, deliveries }
    }

    fn settle(
        &mut self,
        now: Hlc,
        queue: &str,
        held: &[Held],
        mut then: impl FnMut(&mut Self, QueueNumber, &Held),
    ) -> Reply {
        let queue = self.numbers.get(queue).copied();
        let settle = |held: &Held| {
            let Some(queue) = queue else { return false };
            let is_held = match self.message(queue, held.position).map(|message| message.holder) {
                Some(Holder::Receiver { token, until }) => token == held.token && until > now,
                Some(Holder::Nobody | Holder::Delay { .. }) | None => false,
            };
            if is_held {
                then(self, queue, held);
            }
            is_held
        };
        Reply::Settled(held.iter().map(settle).collect())
    }

    fn set_holder(&mut self, queue: QueueNumber, position: Position, holder: Holder) {
        let place = self.place(position);
        let before = self.queues[queue].set_holder(place, holder);
        if let Some(until) = before.until() {
            self.deadlines.remove(&(until, position, queue));
        }
        if let Some(until) = holder.until() {
            self.deadlines.insert((until, position, queue));
        }
    }

    fn remove(&mut self, queue: QueueNumber, position: Position) {
        let place = self.letters.remove(&position).unwrap_or(position);
        let message = self.queues[queue].remove(place);
        if let Some(until) = message.holder.until() {
            self.deadlines.remove(&(until, position, queue));
        }
        let known = self.ids.get_mut(&message.name).expect("waiting messages' ids are known");
        known.is_waiting = false;
        if !known.is_in_window {
            self.ids.remove(&message.name);
        }
    }

    /// The expected reply to a read.
    #[must_use]
    pub fn query(&self, query: &Query) -> Reply {
        match query {
            Query::Get { queue, id } => {
                let queue = self.numbers.get(queue);
                let found = queue.and_then(|queue| self.find(*queue, id)).map(|known| {
                    let place = self.place(known.receipt.position);
                    let queue = &self.queues[known.queue];
                    browsed(queue, place, &queue.messages[&place])
                });
                Reply::Got(found.map(Box::new))
            }
            Query::Browse { queue, after, max } => {
                let mut found = Vec::new();
                let mut bytes = 0;
                let Some(queue) = self.queue(queue) else { return Reply::Browsed(found) };
                for (place, message) in &queue.messages {
                    if Some(*place) <= *after {
                        continue;
                    }
                    bytes += message.len as usize;
                    let is_full = bytes > DELIVERY_BYTES_TARGET && !found.is_empty();
                    if is_full || found.len() == *max as usize {
                        break;
                    }
                    found.push(browsed(queue, *place, message));
                }
                Reply::Browsed(found)
            }
            Query::List { after, max } => {
                let shows_rooms = after.as_deref().is_some_and(|after| after >= BEFORE_ROOMS);
                let later = self.numbers.iter().filter(|(name, _)| Some(*name) > after.as_ref());
                let later = later.filter(|(name, _)| shows_rooms || !name.starts_with(ROOM));
                let info = |(name, number): (&String, &QueueNumber)| {
                    let room = self.rooms.get(number).map(|room| &self.queues[*room]);
                    let info = info(name, &self.queues[*number]);
                    QueueInfo {
                        delayed: info.delayed + room.map_or(0, |it| it.counts.delayed),
                        ..info
                    }
                };
                Reply::Queues(later.take(*max as usize).map(info).collect())
            }
            Query::Available { queue } => {
                let is_available = |queue: &Queue| queue.available().next().is_some();
                Reply::Available(self.queue(queue).is_some_and(is_available))
            }
        }
    }

    /// Names of the queues, in order.
    pub fn queue_names(&self) -> impl Iterator<Item = &str> {
        self.numbers.keys().map(String::as_str)
    }
}

fn browsed(queue: &Queue, place: Position, message: &Waiting) -> Browsed {
    Browsed {
        receipt: message.receipt,
        len: message.len,
        // The stay in a waiting room is no delivery.
        attempts: if queue.is_room { 0 } else { message.attempts },
        unavailable_until: message.holder.until(),
        place,
    }
}

fn info(name: &str, queue: &Queue) -> QueueInfo {
    let Counts { available, bytes, leased, delayed } = queue.counts;
    QueueInfo {
        name: name.to_owned(),
        available,
        leased,
        delayed,
        sent_total: queue.sent_total,
        bytes,
        dropped_total: queue.dropped_total,
        dead_lettered_total: queue.dead_lettered_total,
        retention: queue.retention.clone(),
    }
}

#[cfg(test)]
mod tests;
