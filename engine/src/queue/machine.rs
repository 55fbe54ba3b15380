//! The machine itself: its state, and the entry points of [`StateMachine`].
//!
//! Owns the parts and the moves between them: a message is in exactly one state of one queue, and
//! each state's bookkeeping is kept by the part that it belongs to. Reads no time but the stamps of
//! log entries, and no limit that may differ between nodes while it applies.
//! Next: `execute` for commands, `query` for reads, `line` for order, `leases` for holds, `dead_letters` for the
//! delivery limit, `dedup` and `keys` for ids, `messages` for metadata, `snapshot` for serialisation.

use super::accounts::Accounts;
use super::admit::Bounds;
use super::as_of::{Deletions, Pausing};
use super::calls::Calls;
use super::catalog::Catalog;
use super::dead_letters::place_before;
use super::dedup::Dedup;
use super::expiring::Expiring;
use super::garbage::Garbage;
use super::keys::{Keys, PerQueue};
use super::leases::Leases;
use super::line::{Lines, watch_key};
use super::messages::{Messages, SlotNo, State, Wait};
use super::protocol::codec::{CommandView, SentView};
use super::protocol::command::{Command, Query};
use super::protocol::operation::Inquiry;
use super::protocol::operation_codec::{ActionView, OperationView, TAG_OPERATION};
use super::protocol::reply::Reply;
use super::purge::Detached;
use super::restoring::Restoring;
use super::retention::Excess;
use super::rights::{check_command, check_query};
use super::send_keys::{KeyOwners, KeyRecord};
use super::snapshot::{LineHeads, SnapshotWriter};
use crate::access::{Denied, User};
use crate::agreement::{Agreement, LEVEL_CALLS, LEVEL_MIN, LEVEL_OPERATIONS};
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, LogIndex, Position};
use crate::limits::bounds::{
    EXPIRIES_PER_ADVANCE_MAX, FORGET_PER_ADVANCE_MIN, FREED_PER_STEP_MAX, MESSAGES_IN_CACHE_MAX,
};
use crate::limits::{self, Limits};
use crate::state_machine::{
    BodyChanges, BodyRef, CommandContext, RestoreError, RestoreProgress, StateMachine, Watched,
    read_value,
};
use crate::timekeeping::Timeline;
use crate::usage::Usage;
use crate::work::Work;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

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
    pub(super) lines: Lines,
    pub(super) lines_by_name: BTreeMap<Arc<str>, u32>,
    pub(super) catalog: Catalog,
    pub(super) send_keys: Expiring<KeyRecord>,
    pub(super) key_owners: KeyOwners,
    pub(super) accounts: Accounts,
    pub(super) bounds: Bounds,
    /// The last scope of keys; see `send_keys`.
    pub(super) key_scope_last: u64,
    pub(super) calls: Calls,
    pub(super) deletions: Deletions,
    pub(super) detached: Detached,
    pub(super) garbage: Garbage,
    pub(super) pausing: Pausing,
    /// The messages that a paused purge has removed.
    pub(super) purged_so_far: u64,
    /// The last turn that a group got; see `groups`.
    pub(super) turn_last: u64,
    /// The stamp of the entry that is being applied.
    pub(super) now: Hlc,
    /// Replicated by the engine, so no part of a snapshot or digest.
    pub(super) timeline: Timeline,
    /// The index of that entry.
    pub(super) index: LogIndex,
    pub(super) excess: Excess,
    pub(super) token_last: LeaseToken,
    pub(super) message_count: u64,
    /// The place of the next dead letter. Set before any step that can produce one.
    pub(super) place_next: Position,
    /// Lines whose watchers are due to be woken.
    pub(super) woken: Vec<u32>,
    /// What is copied ahead for the next snapshot.
    pub(super) line_heads: LineHeads,
    /// The snapshot that is being written in pieces.
    pub(super) snapshot: Option<Box<SnapshotWriter>>,
    /// The snapshot that is being restored in pieces. All else is empty meanwhile.
    pub(super) restoring: Option<Box<Restoring>>,
    /// The level that the members have agreed on.
    pub(super) level: u16,
    /// Whether the members have agreed on operations. Unlike `level`, a snapshot restores it.
    pub(super) has_operations: bool,
    /// Likewise for the level of calls.
    pub(super) has_calls: bool,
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
            catalog: Catalog::default(),
            send_keys: Expiring::new(),
            key_owners: KeyOwners::default(),
            accounts: Accounts::default(),
            bounds: Bounds::NONE,
            key_scope_last: 0,
            calls: Calls::new(),
            deletions: Deletions::at(LogIndex::ZERO),
            detached: Detached::default(),
            garbage: Garbage::default(),
            pausing: Pausing::Forbidden,
            purged_so_far: 0,
            turn_last: 0,
            now: Hlc::ZERO,
            timeline: Timeline::default(),
            index: LogIndex::ZERO,
            lines_by_name: BTreeMap::new(),
            excess: Excess::new(),
            token_last: LeaseToken::ZERO,
            message_count: 0,
            place_next: Position::default(),
            woken: Vec::new(),
            line_heads: LineHeads::default(),
            snapshot: None,
            restoring: None,
            level: LEVEL_MIN,
            has_operations: false,
            has_calls: false,
            body_bytes_max,
        }
    }

    /// Messages in all queues: available, leased and delayed.
    #[must_use]
    pub fn message_count(&self) -> u64 {
        self.message_count
    }

    /// Removes a message that is in a queue, whatever its state.
    pub(super) fn remove_message(&mut self, number: SlotNo) {
        self.withhold(number);
        self.remove_withheld(number);
    }

    /// Hides an available message from receives, or ends the hold of any other. The caller changes its state next.
    pub(super) fn withhold(&mut self, number: SlotNo) {
        match self.messages[number].state() {
            State::Available => {
                let line = self.messages[number].queue as usize;
                self.lines[line].withhold(&self.messages, number);
            }
            State::Leased | State::Delayed => self.end_hold(number),
            State::Gone => unreachable!("the message is in a queue"),
        }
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
        self.leave_group(number);
        let (wait, position) = self.messages.on_gone(number);
        let line = &mut self.lines[wait.queue as usize];
        line.unlink(&mut self.messages, number, &wait);
        self.accounts.mark(wait.queue);
        self.message_count -= 1;
        self.release_slot(number, &wait);
        (wait, position)
    }

    /// Finishes the removal of a message; `wait` is its last record.
    pub(super) fn release_slot(&mut self, number: SlotNo, wait: &Wait) {
        self.unindex_letter(number, wait);
        if !wait.is_remembered() {
            self.forget(number);
        }
    }

    /// The number of removed messages whose ids are still remembered.
    pub(super) fn gone(&self) -> u64 {
        self.messages.used() - self.message_count - self.detached.past_window
    }

    /// Forgets up to `budget` expired or excess ids.
    fn forget_due(&mut self, log_time: Hlc, budget: u64) {
        for _ in 0..budget {
            let gone = self.gone();
            let next = self.dedup.forget_next(&mut self.messages, log_time, gone);
            let Some(number) = next else { return };
            self.messages.work.charge_rationed(1, 1);
            if self.messages.state(number) == State::Gone {
                self.forget(number);
            } else if self.is_detached(number) {
                self.detached.past_window += 1;
            } else {
                self.lines[self.messages[number].queue as usize].past_window += 1;
            }
        }
        FORGET_PER_ADVANCE_MIN.note_if(true);
    }

    /// Frees a message that is neither queued nor remembered.
    fn forget(&mut self, number: SlotNo) {
        self.leave_plain(number);
        self.dedup.remove(&mut self.messages, number);
    }

    pub(super) fn set_state(&mut self, number: SlotNo, state: State) {
        self.messages.work.charge(1);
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
        let line = slot.queue;
        self.accounts.mark(line);
        self.update_group(line, number);
    }

    /// Returns a message whose hold has ended to its old place.
    pub(super) fn make_available(&mut self, number: SlotNo) {
        if self.has_calls {
            self.age_after_hold(number);
            self.lines[self.messages[number].queue as usize].history.returned += 1;
        }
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
        if command.first() == Some(&TAG_OPERATION) {
            // The log decides whether the level allows it: a new leader may not have applied the agreement yet.
            return Self::parse_operation(command, self.body_bytes_max)
                .map(drop)
                .map_err(Reply::Invalid);
        }
        Self::parse(command, self.body_bytes_max).map(drop).map_err(Reply::Invalid)
    }

    fn grows(&self, command: &[u8]) -> bool {
        Command::is_send(command)
    }

    fn apply(&mut self, context: CommandContext, command: &[u8]) -> Reply {
        (self.index, self.now) = (context.index, context.log_time);
        let reply = self.execute(context, command);
        if self.pausing != Pausing::Paused {
            self.drop_excess(context.log_time);
        }
        self.weigh_marked();
        self.free_tombstones();
        reply
    }

    fn note_sessions(&mut self, bytes: u64) {
        self.accounts.sessions_bytes = bytes;
    }

    fn usage(&self, sessions_bytes: u64, usage: &mut Usage) {
        self.report_usage(sessions_bytes, usage);
    }

    #[inline]
    fn apply_part(&mut self, context: CommandContext, command: &[u8]) -> Option<Reply> {
        self.pausing = Pausing::Allowed;
        let reply = self.apply(context, command);
        let pausing = core::mem::replace(&mut self.pausing, Pausing::Forbidden);
        (pausing != Pausing::Paused).then_some(reply)
    }

    #[inline]
    fn take_work(&mut self) -> Work {
        let Work { units, allowed } = self.messages.work.take();
        let weight = if MESSAGES_IN_CACHE_MAX.is_exceeded_by(self.messages.used()) { 2 } else { 1 };
        Work { units: weight * units, allowed: weight * allowed }
    }

    fn prepare_advance(&mut self, log_time: Hlc) -> bool {
        self.free_obstacles(log_time) && self.correct_stale(log_time)
    }

    fn tidy(&mut self) {
        if !self.is_tidy() {
            self.free_detached(FREED_PER_STEP_MAX.get());
            self.free_unreferenced();
        }
    }

    #[inline]
    fn is_tidy(&self) -> bool {
        self.detached.is_empty() && self.garbage.is_empty() && !self.ends_with_free_line()
    }

    fn permits(user: &User, command: &[u8]) -> Result<(), Denied> {
        check_command(user, command)
    }

    fn permits_query(user: &User, query: &[u8]) -> Result<(), Denied> {
        check_query(user, query)
    }

    fn advance(&mut self, index: LogIndex, log_time: Hlc) {
        (self.index, self.now) = (index, log_time);
        self.place_next = place_before(index);
        if !self.is_tidy() {
            while !self.free_obstacles(log_time) {}
            // For callers that never tidy.
            self.free_detached(FREED_PER_STEP_MAX.get().div_ceil(16));
        }
        let mut expiries = 0;
        while !EXPIRIES_PER_ADVANCE_MAX.is_reached_by(expiries) {
            let Some(hold) = self.leases.take_due(log_time) else { break };
            self.expire(hold);
            expiries += 1;
        }
        self.messages.work.allow(expiries.min(EXPIRIES_PER_ADVANCE_MAX.get()) as u64);
        if self.catalog.next_deadline(&self.timeline).is_some_and(|at| at <= log_time) {
            self.continue_redrive();
            self.end_unused();
        }
        self.excess.renew_budget();
        self.drop_excess(log_time);
        self.forget_keys();
        self.weigh_marked();
        self.free_tombstones();
        self.calls.done.forget_ended(self.retry_time(), &self.messages.work, drop);
        self.calls.receives.forget_ended(log_time, &self.messages.work, drop);
        let budget = self.dedup.forget_budget(self.retry_time(), self.gone());
        if budget > 0 {
            self.forget_due(self.retry_time(), budget);
        }
    }

    fn note_timeline(&mut self, timeline: &Timeline) {
        self.timeline = *timeline;
    }

    fn is_holding_back(&self, part: usize) -> Option<bool> {
        self.search_held_back(part)
    }

    fn agree(&mut self, index: LogIndex, agreement: &Agreement) {
        self.dedup.limit(agreement);
        self.bounds = Bounds::of(agreement);
        self.raise_level(index, agreement);
        let level_before = core::mem::replace(&mut self.level, agreement.level);
        self.has_operations |= agreement.level >= LEVEL_OPERATIONS;
        if agreement.level >= LEVEL_CALLS && !self.has_calls {
            self.begin_calls(index);
        }
        self.attach_rooms(level_before);
    }

    /// The next expiry of a hold or a queue, drop, or move. In the past if more was due than one entry handles: the
    /// next entry continues. Ids, keys and calls get entries of their own only if there are many.
    fn next_deadline(&self) -> Option<Hlc> {
        let (hold, excess) = (self.leases.next_deadline(), self.excess.next_deadline());
        let excess = excess.filter(|at| !self.timeline.holds_back(*at));
        let [ids, done] = [self.dedup.deadline(&self.messages), self.calls.done.deadline()]
            .map(|at| Some(self.timeline.retry_deadline(at?, self.dedup.window_millis())));
        let forgetting = [ids, self.keys_deadline(), done, self.calls.receives.deadline()];
        let forgetting = forgetting.into_iter().flatten().min().filter(|_| self.has_calls);
        [hold, excess, self.catalog.next_deadline(&self.timeline), forgetting]
            .into_iter()
            .flatten()
            .min()
    }

    fn query(&self, query: &[u8]) -> Reply {
        if let Some(inquiry) = Inquiry::decode(query).filter(|_| self.has_operations) {
            return self.inquire(inquiry);
        }
        match Query::decode(query) {
            Err(invalid) => Reply::Invalid(invalid),
            Ok(Query::Get { queue, id }) => self.get(&queue, id),
            Ok(Query::Browse { queue, after, max }) => self.browse(&queue, after, max),
            Ok(Query::List { after, max }) => self.list(after.as_deref(), max),
            Ok(Query::Available { queue }) => Reply::Available(self.ready_line(&queue).is_some()),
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
            Ok(Query::Available { queue }) if self.ready_line(&queue).is_some() => Watched::Ready,
            Ok(Query::Available { queue }) => Watched::Wait(watch_key(&queue)),
            Ok(Query::Get { .. } | Query::Browse { .. } | Query::List { .. }) | Err(_) => {
                Watched::Invalid
            }
        }
    }

    /// Hashes position and delivery count, so that a message that was delivered and returned counts as new.
    fn first_ready(&self, query: &[u8]) -> Option<u64> {
        let Ok(Query::Available { queue }) = Query::decode(query) else { return None };
        let number = self.next_to_deliver(self.ready_line(&queue)?, &mut None)?;
        let Position { index, offset } = self.messages.receipt(number).position;
        let deliveries = self.messages.deliveries(number);
        let numbers = [index.0, u64::from(offset), u64::from(deliveries)];
        Some(xxh3_64(&numbers.map(u64::to_le_bytes).concat()))
    }

    fn foresee(&self, command: &[u8]) {
        self.foresee_all(&[command]);
    }

    fn foresee_all(&self, commands: &[&[u8]]) {
        self.prefetch_sends(commands.iter().filter_map(|command| Command::first_sent(command)));
    }

    /// At most one key for each message that is available now, and for each request that can wait.
    fn take_woken(&mut self, keys: &mut Vec<u64>) {
        for line in self.woken.drain(..) {
            let line = &mut self.lines[line as usize];
            let woken = core::mem::take(&mut line.woken).min(line.ready_count());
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

    fn prepare_snapshot(&mut self, bytes_max: usize) -> bool {
        self.copy_line_heads(bytes_max)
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

    fn begin_restore(&mut self) -> bool {
        self.open_restore();
        true
    }

    fn restore_piece(
        &mut self,
        bytes: &mut &[u8],
        is_end: bool,
        steps_max: usize,
    ) -> Result<RestoreProgress, RestoreError> {
        self.read_snapshot_piece(bytes, is_end, steps_max)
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
        let range = |sent: SentView<'_>| sent.offset as usize..(sent.offset + sent.len) as usize;
        if let Ok(CommandView::Send(sent)) = CommandView::parse(command, limits::BODY_BYTES_MAX) {
            bodies.extend(sent.iter().map(range));
        } else if let Some(ActionView::Send(all)) =
            OperationView::parse(command).map(|it| it.action)
        {
            bodies.extend(all.iter().map(|sending| range(sending.sent)));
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
