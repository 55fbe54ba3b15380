//! The machine itself: applies commands to the queues and answers reads.
//!
//! Owns the parts and the moves between them: a message is in exactly one state of one queue, and
//! each state's bookkeeping is kept by the part that it belongs to. Reads no time but the stamps of
//! log entries, and no limit that may differ between nodes while it applies.
//! Next: `line` for order, `leases` for holds, `dead_letters` for the delivery limit, `dedup` and `keys` for ids,
//! `messages` for metadata, `snapshot` for serialisation.

use super::codec::{CommandView, Items, MessageView, Messages as SentMessages, SentView};
use super::command::{Command, Held, Query, ReceiveMode};
use super::dead_letters::place_before;
use super::dedup::{Dedup, HashedKey};
use super::keys::{Keys, Mask, PerQueue};
use super::leases::{Hold, Leases};
use super::line::{Line, watch_key};
use super::messages::{At, Messages, NO_LINE, SlotNo, State, Wait};
use super::order::{before_waiting_rooms, is_room};
use super::reply::{Browsed, Delivered, Invalid, QueueInfo, Receipt, Reply, Sent};
use super::retention::Excess;
use super::rights::{check_command, check_query};
use super::snapshot::SnapshotWriter;
use crate::access::{Denied, User};
use crate::agreement::{Agreement, LEVEL_MIN};
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, LogIndex, MessageId, Position};
use crate::limits::{self, Limits};
use crate::state_machine::{
    BodyChanges, BodyRef, CommandContext, RestoreError, StateMachine, Watched, read_value,
};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::{Bound, Range};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum number of leases and delays that expire per step of log time. If a million are due at once, their
/// messages return over several entries, and none can be settled meanwhile.
pub(super) const EXPIRIES_PER_ADVANCE_MAX: usize = 16_384;

/// The queues of a group: a [`StateMachine`] whose replies are [`Reply`].
///
/// A message costs 50 to 56 bytes while it is queued (plus 24 per log entry with messages), then 30 to 36 until its id
/// is forgotten; a lease costs about 130 more. While a snapshot is being written, state changed since it began is kept
/// twice.
#[derive(Debug)]
pub struct Queues {
    pub(super) messages: Messages,
    pub(super) dedup: Dedup,
    pub(super) keys: Keys,
    pub(super) leases: Leases,
    /// In the order of creation; a queue is never removed.
    pub(super) lines: Vec<Line>,
    /// Line numbers by the hash of the name.
    lines_by_key: HashTable<u32>,
    /// Caches the line of the latest send; lookups try it first.
    line_last: u32,
    pub(super) lines_by_name: BTreeMap<Box<str>, u32>,
    pub(super) excess: Excess,
    pub(super) token_last: LeaseToken,
    pub(super) message_count: u64,
    /// The place of the next dead letter. Set before any step that can produce one.
    pub(super) place_next: Position,
    /// Lines whose watchers are due to be woken.
    woken: Vec<u32>,
    /// The snapshot that is being written in pieces.
    pub(super) snapshot: Option<Box<SnapshotWriter>>,
    /// The level that the members have agreed on.
    pub(super) level: u16,
    /// Waiting rooms among the lines.
    rooms: u64,
    /// Only for validation: it may differ between nodes.
    pub(super) body_bytes_max: u32,
}

impl Queues {
    /// Creates a machine without queues.
    #[must_use]
    pub fn new(limits: &Limits) -> Self {
        let body_bytes_max = limits.body_bytes_max.min(limits::BODY_BYTES_MAX);
        let dedup = Dedup::new(limits.dedup_window_millis, limits.remembered_ids_max);
        Self::empty(dedup, None, body_bytes_max)
    }

    pub(super) fn empty(dedup: Dedup, per_queue: Option<PerQueue>, body_bytes_max: u32) -> Self {
        Self {
            messages: Messages::new(),
            dedup,
            keys: Keys::new(per_queue),
            leases: Leases::new(),
            lines: Vec::new(),
            lines_by_key: HashTable::new(),
            line_last: 0,
            lines_by_name: BTreeMap::new(),
            excess: Excess::new(),
            token_last: LeaseToken::ZERO,
            message_count: 0,
            place_next: Position::default(),
            woken: Vec::new(),
            snapshot: None,
            level: LEVEL_MIN,
            rooms: 0,
            body_bytes_max,
        }
    }

    /// Messages in all queues: available, leased and delayed.
    #[must_use]
    pub fn message_count(&self) -> u64 {
        self.message_count
    }

    /// Queues that exist.
    #[must_use]
    pub fn queue_count(&self) -> u64 {
        self.lines.len() as u64 - self.rooms
    }

    #[inline]
    pub(super) fn find_line(&self, name: &str) -> Option<u32> {
        // Receives and acknowledgements usually name the queue of the latest send.
        let last = self.lines.get(self.line_last as usize);
        if last.is_some_and(|line| *line.name == *name) {
            return Some(self.line_last);
        }
        let is_it = |line: &u32| *self.lines[*line as usize].name == *name;
        self.lines_by_key.find(watch_key(name), is_it).copied()
    }

    /// Finds or creates the target line of a send; `name` is UTF-8.
    #[inline]
    fn line_of_send(&mut self, name: &[u8]) -> u32 {
        // Sends come in runs to one queue.
        let last = self.lines.get(self.line_last as usize);
        if last.is_none_or(|line| line.name.as_bytes() != name) {
            let name = core::str::from_utf8(name).expect("parsing checked UTF-8");
            self.line_last = self.find_or_create_line(name);
        }
        self.line_last
    }

    pub(super) fn find_or_create_line(&mut self, name: &str) -> u32 {
        if let Some(line) = self.find_line(name) {
            return line;
        }
        let number = u32::try_from(self.lines.len()).expect("fewer than 2^32 queues");
        let line = Line::new(name, self.keys.mask(name));
        let lines = &self.lines;
        self.lines_by_key.insert_unique(line.key, number, |line| lines[*line as usize].key);
        self.lines_by_name.insert(name.into(), number);
        self.rooms += u64::from(is_room(name));
        self.lines.push(line);
        number
    }

    // Not inlined, so that the reply is built in place. A copy within `apply` would stall until all earlier stores had
    // reached the cache.
    #[inline(never)]
    fn execute(&mut self, context: CommandContext, command: &[u8]) -> Reply {
        // The absolute bound: nodes may be configured with different lower ones.
        let command = match Self::parse(command, limits::BODY_BYTES_MAX) {
            Ok(command) => command,
            Err(invalid) => return Reply::Invalid(invalid),
        };
        let now = context.log_time;
        match command {
            CommandView::Send(sent) => self.send(context, &sent),
            CommandView::Receive { queue, max, mode } => self.receive(now, queue, max, mode),
            CommandView::Acknowledge { queue, held } => {
                self.settle(now, queue, held, |queues, hold| {
                    queues.remove_withheld(hold.slot);
                })
            }
            CommandView::Nack { queue, held, delay_millis } => {
                let CommandContext { index, offset, .. } = context;
                self.place_next = Position { index, offset };
                self.settle(now, queue, held, |queues, hold| queues.nack(now, hold, delay_millis))
            }
            CommandView::Extend { queue, held, lease_millis } => {
                let until = now.after_millis(lease_millis);
                self.settle(now, queue, held, |queues, hold| {
                    queues.leases.insert(Hold { until, ..hold });
                })
            }
            CommandView::Delete { queue, ids } => self.delete(queue, ids),
            CommandView::Purge { queue } => self.purge(queue),
            CommandView::Configure { queue, retention } => self.configure(queue, retention),
        }
    }

    fn send(&mut self, context: CommandContext, sent: &SentMessages<'_>) -> Reply {
        // The usual send is read once.
        if sent.count == 1
            && let Some(sent) = sent.first()
        {
            return Reply::SentOne(self.send_one(context, sent));
        }
        let mut replies = Vec::with_capacity(sent.count);
        replies.extend(sent.iter().map(|sent| self.send_one(context, sent)));
        Reply::SentMany(replies)
    }

    fn send_one(&mut self, context: CommandContext, sent: SentView<'_>) -> Sent {
        if let Some(known) = self.find_repeated(&sent) {
            return Sent { receipt: self.messages.receipt(known), duplicate: true };
        }
        // While ids are global, a duplicate send must not create its queue.
        let line = self.keys.per_queue().is_some().then(|| self.line_of_send(sent.to));
        let mask = line.map_or(Mask::NONE, |line| self.lines[line as usize].mask);
        let key = mask.key(sent.id());
        let vacant = match self.dedup.entry(&self.messages, HashedKey::new(key)) {
            Entry::Vacant(vacant) => vacant,
            Entry::Occupied(known) => {
                return Sent { receipt: self.messages.receipt(*known.get()), duplicate: true };
            }
        };
        let fits = "a payload is far shorter than 4 GiB";
        let offset = context.offset.checked_add(sent.offset).expect(fits);
        let number = self.messages.insert(context, (offset, sent.len), key);
        vacant.insert(number);
        self.dedup.remember(number);
        let line = line.unwrap_or_else(|| self.line_of_send(sent.to));
        self.message_count += 1;
        let CommandContext { term, index, log_time: stamp, offset: _ } = context;
        if let Some(room) = self.open_room(line) {
            self.delay_in_room(stamp, number, room, sent.len, sent.sent_at);
        } else {
            self.lines[line as usize].push(&mut self.messages, number, line, sent.len);
            self.wake(line);
            self.schedule_drop(line);
        }
        let receipt = Receipt { position: Position { index, offset }, term, stamp };
        Sent { receipt, duplicate: false }
    }

    fn receive(&mut self, now: Hlc, queue: &str, max: u32, mode: ReceiveMode) -> Reply {
        let line = self.find_line(queue).unwrap_or(NO_LINE);
        let available = self.lines.get(line as usize).map_or(0, |line| line.available);
        let count = available.min(u64::from(max));
        if count == 0 {
            let (token, until) = (LeaseToken::ZERO, Hlc::ZERO);
            return Reply::Received { token, until, deliveries: Vec::new() };
        }
        let (token, until) = match mode {
            ReceiveMode::Take => (LeaseToken::ZERO, Hlc::ZERO),
            ReceiveMode::Lease { millis } => {
                self.token_last = self.token_last.next();
                (self.token_last, now.after_millis(millis))
            }
        };
        let mut deliveries = Vec::with_capacity(count as usize);
        let mut moved = Vec::new();
        let mut bytes = 0;
        while let Some(number) = self.lines[line as usize].first_available() {
            let wait = &self.messages[number];
            bytes += wait.len as usize;
            let is_full = bytes > limits::DELIVERY_BYTES_TARGET && !deliveries.is_empty();
            if is_full || deliveries.len() == max as usize {
                break;
            }
            if wait.is_moved() {
                let place = self.messages.moved_to(number);
                moved.extend(place.map(|place| (deliveries.len(), place)));
            }
            deliveries.push(self.deliver(line, number, mode, token, until));
        }
        let reply = Reply::Received { token, until, deliveries };
        if moved.is_empty() { reply } else { reply.with_moved(&moved) }
    }

    #[inline]
    fn deliver(
        &mut self,
        line: u32,
        number: SlotNo,
        mode: ReceiveMode,
        token: LeaseToken,
        until: Hlc,
    ) -> Delivered {
        // Withhold before counting the attempt: the count decides whether the message is fresh or returned.
        self.lines[line as usize].withhold(&self.messages, number);
        let before = if self.lines[line as usize].has_letters {
            self.messages.deliveries_before(number)
        } else {
            0
        };
        match mode {
            ReceiveMode::Take => {
                let (mut wait, position) = self.remove_withheld(number);
                wait.count_attempt();
                Delivered {
                    position,
                    len: wait.len,
                    attempt: before.saturating_add(wait.attempts()),
                }
            }
            ReceiveMode::Lease { .. } => {
                let position = self.messages.position(number);
                let wait = &mut self.messages[number];
                wait.count_attempt();
                let attempt = before.saturating_add(wait.attempts());
                let delivered = Delivered { position, len: wait.len, attempt };
                self.set_state(number, State::Leased);
                self.leases.insert(Hold { position, until, token, slot: number });
                delivered
            }
        }
    }

    /// Ends each lease that is current, unexpired and in `queue`, and passes it to `then`.
    fn settle(
        &mut self,
        now: Hlc,
        queue: &str,
        held: Items<'_, Held>,
        mut then: impl FnMut(&mut Self, Hold),
    ) -> Reply {
        let line = self.find_line(queue);
        let each = held.iter().map(|held| {
            let of_queue = |hold: &Hold| Some(self.messages[hold.slot].queue) == line;
            match self.leases.settle(held, now, of_queue) {
                Some(hold) => {
                    then(self, hold);
                    true
                }
                None => false,
            }
        });
        Reply::Settled(each.collect())
    }

    fn nack(&mut self, now: Hlc, hold: Hold, delay_millis: u64) {
        // A delay postpones the next delivery, so it does not apply after the last.
        if delay_millis == 0 || self.is_spent(hold.slot) {
            return self.end_delivery(now, hold.slot);
        }
        self.set_state(hold.slot, State::Delayed);
        let until = now.after_millis(delay_millis);
        self.leases.insert(Hold { until, token: LeaseToken::ZERO, ..hold });
    }

    fn delete(&mut self, queue: &str, ids: Items<'_, MessageId>) -> Reply {
        let line = self.find_line(queue);
        let each = ids.iter().map(|id| match self.find_in_line(line, id) {
            Some(number) => {
                self.remove_message(number);
                true
            }
            None => false,
        });
        Reply::Deleted(each.collect())
    }

    fn purge(&mut self, queue: &str) -> Reply {
        let Some(line) = self.find_line(queue) else { return Reply::Purged(0) };
        let room = self.lines[line as usize].room;
        Reply::Purged(self.empty_line(line) + room.map_or(0, |room| self.empty_line(room)))
    }

    fn empty_line(&mut self, line: u32) -> u64 {
        let count = self.lines[line as usize].len();
        // Detach the whole list at once: a purged queue often has millions of messages.
        let mut next_detached = self.lines[line as usize].detach_all();
        while let Some(number) = next_detached(&mut self.messages) {
            match self.messages[number].state() {
                State::Available => {}
                State::Leased | State::Delayed => self.end_hold(number),
                State::Gone => unreachable!("the message was in a queue"),
            }
            let (wait, _) = self.messages.on_gone(number);
            self.end(number, &wait);
        }
        count
    }

    /// Removes a message that is in a queue, whatever its state.
    pub(super) fn remove_message(&mut self, number: SlotNo) {
        match self.messages[number].state() {
            State::Available => {
                let line = self.messages[number].queue as usize;
                self.lines[line].withhold(&self.messages, number);
            }
            State::Leased | State::Delayed => self.end_hold(number),
            State::Gone => unreachable!("the message is in a queue"),
        }
        self.remove_withheld(number);
    }

    /// Ends the lease or delay of a message.
    fn end_hold(&mut self, number: SlotNo) {
        let hold = self.leases.remove(self.messages.position(number));
        assert!(hold.is_some(), "a leased or delayed message is held");
    }

    /// Removes a message that is hidden from receives and has no hold. Returns its last record and its position.
    // Inlined, like `on_gone` and `unlink`: three calls per message make taking 256 messages a sixth slower.
    #[inline(always)]
    pub(super) fn remove_withheld(&mut self, number: SlotNo) -> (Wait, Position) {
        let (wait, position) = self.messages.on_gone(number);
        let line = &mut self.lines[wait.queue as usize];
        match wait.state() {
            State::Available => {
                line.available -= 1;
                line.bytes -= u64::from(wait.len);
            }
            state => *line.count_mut(state) -= 1,
        }
        line.unlink(&mut self.messages, number, &wait);
        self.end(number, &wait);
        (wait, position)
    }

    /// Finishes the removal of a message; `wait` is its last record.
    fn end(&mut self, number: SlotNo, wait: &Wait) {
        self.message_count -= 1;
        self.unindex_letter(number, wait);
        if !wait.is_remembered() {
            self.forget(number);
        }
    }

    /// The number of removed messages whose ids are still remembered.
    fn gone(&self) -> u64 {
        self.messages.used() - self.message_count
    }

    /// Forgets up to `budget` expired or excess ids.
    fn forget_due(&mut self, log_time: Hlc, budget: u64) {
        for _ in 0..budget {
            let gone = self.gone();
            let next = self.dedup.forget_next(&mut self.messages, log_time, gone);
            let Some(number) = next else { break };
            if self.messages.state(number) == State::Gone {
                self.forget(number);
            }
        }
    }

    /// Frees a message that is neither queued nor remembered.
    fn forget(&mut self, number: SlotNo) {
        self.leave_plain(number);
        self.dedup.remove(&self.messages, number);
        self.messages.remove(number);
    }

    pub(super) fn set_state(&mut self, number: SlotNo, state: State) {
        let slot = &mut self.messages[number];
        let line = &mut self.lines[slot.queue as usize];
        *line.count_mut(slot.state()) -= 1;
        *line.count_mut(state) += 1;
        if slot.state() == State::Available {
            line.bytes -= u64::from(slot.len);
        }
        if state == State::Available {
            line.bytes += u64::from(slot.len);
        }
        slot.set_state(state);
    }

    /// Returns a message whose hold has ended to its old place.
    pub(super) fn make_available(&mut self, number: SlotNo) {
        self.set_state(number, State::Available);
        let line = self.messages[number].queue;
        self.lines[line as usize].put_back(&self.messages, number);
        self.wake(line);
        self.schedule_drop(line);
    }

    /// Notes that one more message is available.
    pub(super) fn wake(&mut self, line: u32) {
        let woken = &mut self.lines[line as usize].woken;
        if *woken == 0 {
            self.woken.push(line);
        }
        *woken += 1;
    }

    /// The receipt stamp of the message at `position`, if it is leased or delayed.
    #[must_use]
    pub fn stamp_of_held(&self, position: Position) -> Option<Hlc> {
        let hold = self.leases.find(position)?;
        Some(self.messages.receipt(hold.slot).stamp)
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

    fn browse(&self, queue: &str, after: Option<Position>, max: u32) -> Reply {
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

    fn get(&self, queue: &str, id: MessageId) -> Reply {
        let Some(number) = self.find_in_line(self.find_line(queue), id) else {
            return Reply::Got(None);
        };
        let moved = self.messages.moved_to(number).map(|place| (0, place));
        Reply::Got(Some(Box::new(self.browsed(number)))).with_moved(moved.as_slice())
    }

    /// The queued message that `body` encodes, if its body is currently stored at `position`.
    fn find_body(&self, position: Position, body: &[u8]) -> Option<SlotNo> {
        let MessageView { id, to, .. } = MessageView::parse(body).ok()?;
        let is_it = |number: &SlotNo| {
            let place = || self.messages.moved_to(*number);
            self.messages.wait_at(At::Now, *number).is_some()
                && place().unwrap_or_else(|| self.messages.position(*number)) == position
        };
        self.find_sent(core::str::from_utf8(to).ok()?, id).find(is_it)
    }

    fn list(&self, after: Option<&str>, max: u32) -> Reply {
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

    /// The number of available messages in a queue; 0 if there is no such queue.
    #[must_use]
    pub fn available(&self, queue: &str) -> u64 {
        self.find_line(queue).map_or(0, |line| self.lines[line as usize].available)
    }

    /// Parses and validates a command. All bounds except `body_bytes_max` are fixed, and the same on every node.
    fn parse(command: &[u8], body_bytes_max: u32) -> Result<CommandView<'_>, Invalid> {
        let command = CommandView::parse(command, body_bytes_max)?;
        command.check()?;
        Ok(command)
    }
}

impl StateMachine for Queues {
    type Reply = Reply;

    fn validate(&self, command: &[u8]) -> Result<(), Reply> {
        Self::parse(command, self.body_bytes_max).map(drop).map_err(Reply::Invalid)
    }

    fn grows(&self, command: &[u8]) -> bool {
        Command::is_send(command)
    }

    fn apply(&mut self, context: CommandContext, command: &[u8]) -> Reply {
        let reply = self.execute(context, command);
        self.drop_excess(context.log_time);
        reply
    }

    fn permits(user: &User, command: &[u8]) -> Result<(), Denied> {
        check_command(user, command)
    }

    fn permits_query(user: &User, query: &[u8]) -> Result<(), Denied> {
        check_query(user, query)
    }

    fn advance(&mut self, index: LogIndex, log_time: Hlc) {
        self.place_next = place_before(index);
        for _ in 0..EXPIRIES_PER_ADVANCE_MAX {
            let Some(hold) = self.leases.take_due(log_time) else { break };
            self.end_delivery(log_time, hold.slot);
        }
        self.excess.renew_budget();
        self.drop_excess(log_time);
        let budget = self.dedup.forget_budget(log_time, self.gone());
        if budget > 0 {
            self.forget_due(log_time, budget);
        }
    }

    fn agree(&mut self, index: LogIndex, agreement: &Agreement) {
        self.dedup.limit(&agreement.settings);
        self.raise_level(index, agreement);
        self.level = agreement.level;
        self.attach_rooms();
    }

    /// The next expiry of a lease or delay, or the next drop. In the past if more was due than one entry handles: the
    /// next entry continues. Forgetting ids needs no entry of its own.
    fn next_deadline(&self) -> Option<Hlc> {
        let (hold, excess) = (self.leases.next_deadline(), self.excess.next_deadline());
        [hold, excess].into_iter().flatten().min()
    }

    fn query(&self, query: &[u8]) -> Reply {
        match Query::decode(query) {
            Err(invalid) => Reply::Invalid(invalid),
            Ok(Query::Get { queue, id }) => self.get(&queue, id),
            Ok(Query::Browse { queue, after, max }) => self.browse(&queue, after, max),
            Ok(Query::List { after, max }) => self.list(after.as_deref(), max),
            Ok(Query::Available { queue }) => Reply::Available(self.available(&queue) > 0),
        }
    }

    fn bodies(reply: &Reply, bodies: &mut Vec<BodyRef>) {
        reply.bodies(bodies);
    }

    fn tell(reply: &mut Reply) {
        reply.forget_moved();
    }

    fn watch(&self, query: &[u8]) -> Watched {
        match Query::decode(query) {
            Ok(Query::Available { queue }) if self.available(&queue) > 0 => Watched::Ready,
            Ok(Query::Available { queue }) => Watched::Wait(watch_key(&queue)),
            Ok(Query::Get { .. } | Query::Browse { .. } | Query::List { .. }) | Err(_) => {
                Watched::Invalid
            }
        }
    }

    /// Hashes position and delivery count, so that a message that was delivered and returned counts as new.
    fn first_ready(&self, query: &[u8]) -> Option<u64> {
        let Ok(Query::Available { queue }) = Query::decode(query) else { return None };
        let number = self.lines[self.find_line(&queue)? as usize].first_available()?;
        let Position { index, offset } = self.messages.receipt(number).position;
        let deliveries = self.messages.deliveries(number);
        let numbers = [index.0, u64::from(offset), u64::from(deliveries)];
        Some(xxh3_64(&numbers.map(u64::to_le_bytes).concat()))
    }

    /// For a send, prefetches the id's bucket: a random access into a table of many megabytes.
    #[inline]
    fn foresee(&self, command: &[u8]) {
        if let Some((id, queue)) = Command::first_sent(command) {
            self.prefetch_send(id, queue);
        }
    }

    /// At most one key for each message that is available now, and for each request that can wait.
    fn take_woken(&mut self, keys: &mut Vec<u64>) {
        for line in self.woken.drain(..) {
            let line = &mut self.lines[line as usize];
            let woken = core::mem::take(&mut line.woken).min(line.available);
            let count = woken.min(limits::WAITING_REQUESTS_MAX as u64) as usize;
            keys.extend(core::iter::repeat_n(line.key, count));
        }
    }

    fn digest(&self) -> u64 {
        self.digest_state()
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        self.write_snapshot(out);
    }

    fn begin_snapshot(&mut self) {
        self.open_snapshot();
    }

    fn snapshot_piece(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        self.write_snapshot_piece(bytes_max, out)
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        self.read_snapshot(bytes, &mut |_| ())
    }

    fn restore_telling(
        &mut self,
        bytes: &[u8],
        tell: &mut dyn FnMut(usize),
    ) -> Result<(), RestoreError> {
        self.read_snapshot(bytes, tell)
    }

    fn take_body_changes(&mut self, changes: &mut BodyChanges) {
        self.messages.take_changes(changes);
    }

    fn live_entries(&self, entries: &mut Vec<LogIndex>) {
        let before = entries.len();
        entries.extend(self.messages.live_entries());
        entries[before..].sort_unstable();
    }

    fn weigh_entries(&self, at: usize, entries: &mut Vec<(LogIndex, u32)>) -> bool {
        let some = self.messages.weigh(at);
        some.map(|some| entries.extend(some)).is_some()
    }

    fn bodies_of(command: &[u8], bodies: &mut Vec<Range<usize>>) {
        if let Ok(CommandView::Send(sent)) = CommandView::parse(command, limits::BODY_BYTES_MAX) {
            let range =
                |sent: SentView<'_>| sent.offset as usize..(sent.offset + sent.len) as usize;
            bodies.extend(sent.iter().map(range));
        }
    }

    fn is_live(&self, position: Position, body: &[u8]) -> bool {
        self.find_body(position, body).is_some()
    }

    fn relocate(&mut self, from: Position, context: CommandContext, body: &[u8]) {
        if let Some(number) = self.find_body(from, body) {
            self.messages.relocate(number, context);
        }
    }

    fn write_reply(reply: &Reply, out: &mut Vec<u8>) {
        encoding::encode_into(reply, out);
    }

    fn read_reply(bytes: &mut &[u8]) -> Result<Reply, RestoreError> {
        read_value(bytes, "a remembered reply")
    }
}
