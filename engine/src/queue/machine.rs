//! The machine itself: its state, and the entry points of [`StateMachine`].
//!
//! Owns the parts and the moves between them: a message is in exactly one state of one queue, and
//! each state's bookkeeping is kept by the part that it belongs to. Reads no time but the stamps of
//! log entries, and no limit that may differ between nodes while it applies.
//! Next: `execute` for commands, `query` for reads, `line` for order, `leases` for holds, `dead_letters` for the
//! delivery limit, `dedup` and `keys` for ids, `messages` for metadata, `snapshot` for serialisation.

use super::codec::{CommandView, SentView};
use super::command::{Command, Query};
use super::dead_letters::place_before;
use super::dedup::Dedup;
use super::keys::{Keys, PerQueue};
use super::leases::Leases;
use super::line::{Line, watch_key};
use super::messages::{Messages, SlotNo, State, Wait};
use super::order::is_room;
use super::reply::Reply;
use super::retention::Excess;
use super::rights::{check_command, check_query};
use super::snapshot::SnapshotWriter;
use crate::access::{Denied, User};
use crate::agreement::{Agreement, LEVEL_MIN};
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, LogIndex, Position};
use crate::limits::{self, Limits};
use crate::state_machine::{
    BodyChanges, BodyRef, CommandContext, RestoreError, StateMachine, Watched, read_value,
};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;
use hashbrown::HashTable;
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
    pub(super) fn line_of_send(&mut self, name: &[u8]) -> u32 {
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
    pub(super) fn end_hold(&mut self, number: SlotNo) {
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
    pub(super) fn end(&mut self, number: SlotNo, wait: &Wait) {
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
