//! [`Queues`] as a [`StateMachine`]: decodes a command or query, hands it to `verbs`, and encodes the answer.

mod erasure;
mod inquiries;
pub(super) mod leases;
mod offers;
pub(super) mod salvage;
mod ticks;

use super::protocol::calendar::{TimeZoneData, bundled_time_zone};
use super::protocol::command::{Command, Query, Reply};
use super::protocol::dropped::{DroppedStatus, KeepDropped};
use super::protocol::inquiry::Inquiry;
use super::protocol::invalid::{BadValue, Invalid};
use super::protocol::outcome::{Outcome, Refusal};
use super::protocol::request::{Request, RequestKind, SendMessages};
use super::protocol::response::Page;
use super::protocol::topic::{TopicInfo, TopicOperation};
use super::protocol::transaction::{PutView, TransactionView};
use super::protocol::{self, command_codec, outcome_codec, reorder};
use super::snapshot::{self, Snapshots};
use super::state::dedup::Dedup;
use super::state::queue::watch_key;
use super::state::{CommandPauseState, State};
use super::store::key::IdScope;
use super::verbs::read::Summary;
use super::verbs::rights::{check_command, check_query, redaction};
use super::{Settlement, Transaction};
use crate::protocol::accounting::{Loss, LossCause, QueueFlow, TopicRouting};
use crate::protocol::definitions::{DefinitionsRecord, PartsRecord};
use crate::protocol::operation::Operation;
use crate::protocol::topic::TopicAction;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;
use engine::access::{Denied, Rights, User};
use engine::agreement::{
    Agreement, LEVEL_DELIVERY_CONTRACT, LEVEL_DROPPED_MESSAGES, LEVEL_IDEMPOTENT_CALLS,
    LEVEL_OPERATIONS, LEVEL_SAFE_DEFAULTS,
};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position, UserId};
use engine::limits::Limits;
use engine::limits::bounds::{
    COMMAND_WORK_MAX, FREED_PER_STEP_MAX, MESSAGES_IN_CACHE_MAX, RESTORE_STEPS_PER_TURN,
};
use engine::limits::usage::Usage;
use engine::limits::work::WorkAmount;
use engine::state_machine::unstable::{
    Accounting, Dependent, Incremental, LeaderCommands, Offering,
};
use engine::state_machine::{
    BodyChanges, BodyRef, CommandContext, RestoreError, RestoreProgress, SnapshotReader,
    StateMachine, WatchOutcome, read_value,
};
use engine::timekeeping::Timeline;
use engine::{encoding, limits};
use xxhash_rust::xxh3::xxh3_64;

/// The queues of a Raft group: a [`StateMachine`] whose replies are [`Reply`].
///
/// A message costs 50 to 56 bytes while it is queued (plus 24 per log entry with messages), then 30 to 36 until its id
/// is forgotten; a lease costs about 130 more. While a snapshot is being written, state changed since it began is kept
/// twice.
#[derive(Debug)]
pub struct Queues {
    pub(super) state: State,
    snapshots: Snapshots,
    /// This node's configured limit on body size. Used only for validation, because it may differ between nodes.
    body_bytes_max: u32,
    /// Never used while an entry is applied, for the same reason.
    time_zones: TimeZoneData,
}

impl Queues {
    /// Creates a machine without queues.
    #[must_use]
    pub fn new(limits: &Limits) -> Self {
        let dedup = Dedup::new(limits.dedup_window_millis, limits.remembered_ids_max);
        Self {
            state: State::new(dedup, IdScope::default()),
            snapshots: Snapshots::default(),
            body_bytes_max: limits.body_bytes_max.min(limits::BODY_BYTES_MAX),
            time_zones: bundled_time_zone,
        }
    }

    /// Messages in all queues (available, leased and delayed), and those that topics retain.
    #[must_use]
    pub fn message_count(&self) -> u64 {
        self.state.message_count
    }

    /// Queues that exist.
    #[must_use]
    pub fn queue_count(&self) -> u64 {
        self.state.queues.visible_queue_count()
    }

    /// The queues whose names are greater than `after`, in the order of their names.
    pub fn summaries(&self, after: Option<&str>) -> impl Iterator<Item = Summary<'_>> {
        self.state.summaries(after, false)
    }

    /// Topics that exist.
    #[must_use]
    pub fn topic_count(&self) -> u64 {
        self.state.queues.topic_count()
    }

    /// The topics whose names are greater than `after`, in the order of their names.
    pub fn topics(&self, after: Option<&str>) -> impl Iterator<Item = TopicInfo> {
        self.state.topic_infos(after)
    }

    /// The most messages that a queue holds which subscribes to this topic. Looks at each subscription.
    #[doc(hidden)]
    #[must_use]
    pub fn fullest_queue_len(&self, topic: &str) -> u64 {
        let fullest =
            self.state.queues.find_topic(topic).and_then(|it| self.state.fullest_queue(it));
        fullest.map_or(0, |(_, len)| len)
    }

    /// The number of available messages in a queue; 0 if there is no such queue.
    #[must_use]
    pub fn available(&self, queue: &str) -> u64 {
        self.state.queues.find(queue).map_or(0, |queue| self.state.queues[queue].available)
    }

    /// The bytes of replicated state that a queue uses, and its quota if it has one. `None` if there is no such queue.
    #[must_use]
    pub fn state_bytes_of(&self, queue: &str) -> Option<(u64, Option<u64>)> {
        let State { queues, accounts, .. } = &self.state;
        queues
            .find(queue)
            .map(|queue| (accounts.bytes_of(queues, queue), queues[queue].meta.quota_bytes()))
    }

    /// The balance of a queue; `None` if there is no such queue, or below cluster level 9.
    #[doc(hidden)]
    #[must_use]
    pub fn flow(&self, queue: &str) -> Option<QueueFlow> {
        self.state
            .queues
            .find(queue)
            .filter(|_| self.state.legacy.has_level(LEVEL_DELIVERY_CONTRACT))
            .map(|it| self.state.flow(it))
    }

    #[doc(hidden)]
    #[must_use]
    pub fn routing(&self, topic: &str) -> Option<TopicRouting> {
        self.state.queues.find_topic(topic).map(|it| self.state.queues[it].routing)
    }

    /// The messages that the cluster has ever lost, for each cause.
    #[doc(hidden)]
    pub fn loss_totals(&self) -> impl Iterator<Item = (LossCause, u64)> {
        self.state.losses.totals()
    }

    #[doc(hidden)]
    pub fn recent_losses(&self) -> impl Iterator<Item = &Loss> {
        self.state.losses.recent()
    }

    /// The dropped messages of the cluster; `None` below cluster level 10.
    #[doc(hidden)]
    #[must_use]
    pub fn dropped_status(&self) -> Option<DroppedStatus> {
        self.state.legacy.has_level(LEVEL_DROPPED_MESSAGES).then(|| self.state.dropped_status())
    }

    /// Whether a part of the latest definitions file could not be applied.
    #[doc(hidden)]
    #[must_use]
    pub fn has_unapplied_definitions(&self) -> bool {
        self.state.definitions.files.problem.is_some()
    }

    /// The timestamp in the receipt of the message at `position`, if it is leased or delayed.
    #[must_use]
    pub fn stamp_of_held(&self, position: Position) -> Option<Hlc> {
        let hold =
            self.state.leases.find(position).filter(|hold| !self.state.is_detached(hold.slot))?;
        Some(self.state.messages.stamp(hold.slot))
    }

    /// Checks every named invariant; tests and simulations call it after each step.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub fn check_invariants(&self) {
        self.state.check_invariants();
    }

    /// See [`State::expiring_queue_count`].
    pub(crate) fn expiring_queue_count(&self) -> usize {
        self.state.expiring_queue_count()
    }

    // Not inlined, so that the reply is built in place. Copying the reply within `apply` would stall the CPU until all
    // earlier stores had reached the cache.
    #[inline(never)]
    fn execute(&mut self, context: CommandContext, command: &[u8]) -> Reply {
        // Use the hard limit on body size: the configured limits may differ between nodes.
        let mut request = protocol::decode(command, limits::BODY_BYTES_MAX);
        // A request that needs a higher cluster level gets the reply that older builds give: undecodable.
        let Some(request) = request.as_mut().filter(|it| self.state.legacy.has_level(it.level))
        else {
            return self.execute_across_queues(context, command);
        };
        if let Err(invalid) = request.check(limits::BODY_BYTES_MAX) {
            return Reply::Invalid(invalid);
        }
        if request.level >= LEVEL_DELIVERY_CONTRACT
            && let Err(reply) = self.prepare(&mut request.verb)
        {
            return reply;
        }
        match (self.state.execute(context, request), &request.terms) {
            (Ok(response), None) => command_codec::reply(response),
            (Ok(response), Some(terms)) => {
                outcome_codec::response_to_reply(response, terms.options.is_detailed)
            }
            (Err(refused), _) => outcome_codec::refusal(refused),
        }
    }

    /// Checks a schedule, and turns delivery dates into delays.
    #[cold]
    fn prepare(&self, verb: &mut RequestKind<'_>) -> Result<(), Reply> {
        let utc = self.state.timeline.utc(self.state.now);
        match verb {
            RequestKind::Schedule { name, action } => action.check(name).map_err(bad_value),
            RequestKind::Send { messages: SendMessages::WithOptions(all), .. } => all
                .iter_mut()
                .try_for_each(|it| it.resolve_date(utc))
                .map_err(|it| outcome_codec::refusal(it.into())),
            _ => Ok(()),
        }
    }

    /// Applies a command that is not addressed to one queue. Any other command is undecodable.
    #[inline(never)]
    fn execute_across_queues(&mut self, context: CommandContext, command: &[u8]) -> Reply {
        let position = Position { index: context.index, offset: context.offset };
        let outcome = match decode_across_queues(command, limits::BODY_BYTES_MAX) {
            _ if !self.state.legacy.has_level(LEVEL_IDEMPOTENT_CALLS) => {
                return Reply::Invalid(Invalid::Undecodable);
            }
            Ok(
                AcrossQueues::Definitions(_)
                | AcrossQueues::Topic(TopicOperation { action: TopicAction::Isolate(_), .. }),
            ) if !self.state.legacy.has_level(LEVEL_DELIVERY_CONTRACT) => {
                return Reply::Invalid(Invalid::Undecodable);
            }
            _ if !self.state.legacy.has_level(LEVEL_DROPPED_MESSAGES)
                && (KeepDropped::decode(command).is_some()
                    || PartsRecord::decode(command).is_some()) =>
            {
                return Reply::Invalid(Invalid::Undecodable);
            }
            _ if !self.state.legacy.has_level(LEVEL_SAFE_DEFAULTS) && needs_level_11(command) => {
                return Reply::Invalid(Invalid::Undecodable);
            }
            Err(reply) => return reply,
            Ok(AcrossQueues::KeepDropped(KeepDropped(millis), as_of)) => {
                self.state.set_default_retention(millis, as_of).map(|()| Outcome::Done)
            }
            Ok(AcrossQueues::Parts(record)) => {
                self.state.record_parts(&record);
                Ok(Outcome::Done)
            }
            Ok(AcrossQueues::Definitions(record)) => {
                self.state.definitions.files.add(record);
                Ok(Outcome::Done)
            }
            Ok(AcrossQueues::Transaction(it))
                if !self.state.legacy.has_level(LEVEL_DELIVERY_CONTRACT) && it.needs_level_9()
                    || !self.state.legacy.has_level(LEVEL_DROPPED_MESSAGES)
                        && it.put.iter().any(PutView::is_body_unreadable) =>
            {
                return Reply::Invalid(Invalid::Undecodable);
            }
            Ok(AcrossQueues::Transaction(mut transaction)) => {
                let utc = self.state.timeline.utc(self.state.now);
                for (ordinal, put) in (0..).zip(&mut transaction.put) {
                    if let Err(refusal) = put.sending.resolve_date(utc) {
                        return Outcome::PutRefused { ordinal, refusal }.wrap_in_reply();
                    }
                }
                self.state.transact(context, &transaction)
            }
            Ok(AcrossQueues::Topic(operation)) => self.state.execute_on_topic(position, &operation),
        };
        outcome.map_or_else(outcome_codec::refusal, |outcome| outcome.wrap_in_reply())
    }
}

/// A command that is not addressed to one queue.
enum AcrossQueues<'a> {
    Transaction(TransactionView<'a>),
    Topic(TopicOperation),
    Definitions(DefinitionsRecord),
    KeepDropped(KeepDropped, Option<LogIndex>),
    Parts(PartsRecord),
}

/// Decodes and checks such a command. The error is the reply that says what is wrong.
fn decode_across_queues(command: &[u8], body_bytes_max: u32) -> Result<AcrossQueues<'_>, Reply> {
    if let Some((it, as_of)) = KeepDropped::decode_with_index(command) {
        return it.check().map(|()| AcrossQueues::KeepDropped(it, as_of)).map_err(Reply::Invalid);
    }
    let checked = match TransactionView::decode(command) {
        Some(it) => it.check(body_bytes_max).map(|()| AcrossQueues::Transaction(it)),
        None => match (DefinitionsRecord::decode(command), PartsRecord::decode(command)) {
            (Some(record), _) => record.check().map(|()| AcrossQueues::Definitions(record)),
            (_, Some(record)) => record.check().map(|()| AcrossQueues::Parts(record)),
            (None, None) => {
                let operation = TopicOperation::decode(command).map_err(Reply::Invalid)?;
                operation.check().map(|()| AcrossQueues::Topic(operation))
            }
        },
    };
    checked.map_err(bad_value)
}

fn needs_level_11(command: &[u8]) -> bool {
    KeepDropped::decode_with_index(command).is_some_and(|(_, as_of)| as_of.is_some())
        || TopicOperation::decode(command).is_ok_and(|it| it.consent.is_some())
        || TransactionView::decode(command).is_some_and(|it| it.needs_level_11())
}

fn bad_value(bad: BadValue) -> Reply {
    Outcome::BadValue(bad.into()).wrap_in_reply()
}

impl StateMachine for Queues {
    type Reply = Reply;

    /// Does not check the cluster level, which is checked when the command is applied: a new leader may not have
    /// applied the entry that raised the level yet.
    fn validate(&self, command: &[u8]) -> Result<(), Reply> {
        match &protocol::decode(command, self.body_bytes_max) {
            Some(request) => {
                request.check(self.body_bytes_max).map_err(Reply::Invalid)?;
                let RequestKind::Schedule { name, action } = &request.verb else { return Ok(()) };
                action
                    .check(name)
                    .and_then(|()| {
                        self.state.with_calendars(self.time_zones, |it| action.check_calendar(it))
                    })
                    .map_err(bad_value)
            }
            None => decode_across_queues(command, self.body_bytes_max).map(drop),
        }
    }

    fn apply(&mut self, context: CommandContext, command: &[u8]) -> Reply {
        (self.state.index, self.state.now) = (context.index, context.log_time);
        let reply = self.execute(context, command);
        self.state.finish_request();
        reply
    }

    fn grows(&self, command: &[u8]) -> bool {
        Command::is_send(command)
    }

    #[inline]
    fn incremental(&self) -> Option<&dyn Incremental<Reply>> {
        Some(self)
    }

    #[inline]
    fn incremental_mut(&mut self) -> Option<&mut dyn Incremental<Reply>> {
        Some(self)
    }

    #[inline]
    fn accounting(&self) -> Option<&dyn Accounting<Reply>> {
        Some(self)
    }

    #[inline]
    fn accounting_mut(&mut self) -> Option<&mut dyn Accounting<Reply>> {
        Some(self)
    }

    #[inline]
    fn leader_commands(&self) -> Option<&dyn LeaderCommands> {
        Some(self)
    }

    fn leader_commands_mut(&mut self) -> Option<&mut dyn LeaderCommands> {
        Some(self)
    }

    #[inline]
    fn offering(&self) -> Option<&dyn Offering<Reply>> {
        Some(self)
    }

    fn permits(user: &User, command: &[u8]) -> Result<(), Denied> {
        check_command(user, command)
    }

    fn permits_query(user: &User, query: &[u8]) -> Result<(), Denied> {
        check_query(user, query)
    }

    fn note_timeline(&mut self, timeline: &Timeline) {
        self.state.note_timeline(timeline);
    }

    fn advance(&mut self, index: LogIndex, log_time: Hlc) {
        self.state.advance(index, log_time);
    }

    fn next_deadline(&self) -> Option<Hlc> {
        self.state.next_deadline()
    }

    fn is_holding_back(&self, part: usize) -> Option<bool> {
        self.state.is_postponing_expiry(part)
    }

    fn agree(&mut self, index: LogIndex, agreement: &Agreement) {
        self.state.apply_agreement(index, agreement);
    }

    fn query(&self, query: &[u8]) -> Reply {
        if let Some(inquiry) =
            Inquiry::decode(query).filter(|_| self.state.legacy.has_level(LEVEL_OPERATIONS))
        {
            return self
                .answer_inquiry(&inquiry)
                .unwrap_or_else(|it| outcome_codec::refusal(it.into()));
        }
        match Query::decode(query) {
            Err(invalid) => Reply::Invalid(invalid),
            Ok(Query::Get { queue, id }) => {
                let Page { mut messages, relocated } = self.state.get(&queue, id);
                Reply::Got(messages.pop().map(Box::new)).with_relocated_bodies(&relocated)
            }
            Ok(Query::Browse { queue, after, max }) => {
                let Page { messages, relocated } =
                    self.state.browse(self.state.queues.find(&queue), after, max);
                Reply::Browsed(messages).with_relocated_bodies(&relocated)
            }
            Ok(Query::List { after, max }) => {
                let after = after.as_deref();
                Reply::Queues(self.state.list(after, reorder::listing_includes_buffers(after), max))
            }
            Ok(Query::Available { queue }) => {
                Reply::Available(self.state.find_ready(&queue).is_some())
            }
        }
    }

    fn bodies(reply: &Reply, bodies: &mut Vec<BodyRef>) {
        reply.bodies(bodies);
    }

    fn tell(reply: &mut Reply) {
        reply.strip_relocated();
    }

    fn watch(&self, query: &[u8]) -> WatchOutcome {
        match Query::decode(query) {
            Ok(Query::Available { queue }) if self.state.find_ready(&queue).is_some() => {
                WatchOutcome::Ready
            }
            Ok(Query::Available { queue }) => WatchOutcome::Wait(watch_key(&queue)),
            Ok(Query::Get { .. } | Query::Browse { .. } | Query::List { .. }) => {
                WatchOutcome::Invalid
            }
            Err(_) => self.watch_inquiry(query),
        }
    }

    /// Identifies the next message to deliver by a hash of its position and delivery count, so that a message that was
    /// delivered and became available again counts as new.
    fn first_ready(&self, query: &[u8]) -> Option<u64> {
        let Ok(Query::Available { queue }) = Query::decode(query) else { return None };
        let slot = self.state.queues[self.state.find_ready(&queue)?].next_to_deliver(
            &self.state.messages,
            &mut None,
            self.state.now,
        )?;
        let Position { index, offset } = self.state.messages.receipt(slot).position;
        let deliveries = self.state.messages.deliveries(slot);
        let numbers = [index.0, u64::from(offset), u64::from(deliveries)];
        Some(xxh3_64(&numbers.map(u64::to_le_bytes).concat()))
    }

    fn foresee(&self, command: &[u8]) {
        self.foresee_all(&[command]);
    }

    fn foresee_all(&self, commands: &[&[u8]]) {
        self.state.prefetch_sends(
            commands.iter().filter_map(|command| Command::first_message_id_and_queue(command)),
        );
    }

    fn take_body_changes(&mut self, changes: &mut BodyChanges) {
        self.state.messages.take_body_changes(changes);
    }

    fn live_entries(&self, entries: &mut Vec<LogIndex>) {
        let before = entries.len();
        entries.extend(self.state.messages.live_entries());
        entries[before..].sort_unstable();
    }

    fn weigh_entries(&self, at: usize, entries: &mut Vec<(LogIndex, u32)>) -> bool {
        let some = self.state.messages.live_bytes_by_entry(at);
        some.map(|some| entries.extend(some)).is_some()
    }

    fn is_live(&self, position: Position, body: &[u8]) -> bool {
        self.state.find_body(position, body).is_some()
    }

    fn relocate(&mut self, from: Position, context: CommandContext, body: &[u8]) {
        if let Some(slot) = self.state.find_body(from, body) {
            self.state.messages.relocate(slot, context);
        }
    }

    fn write_reply(reply: &Reply, out: &mut Vec<u8>) {
        encoding::encode_into(reply, out);
    }

    fn read_reply(bytes: &mut &[u8]) -> Result<Reply, RestoreError> {
        read_value(bytes, "a remembered reply")
    }

    fn bodies_of(command: &[u8], bodies: &mut Vec<Range<usize>>) {
        if let Some(Request { verb: RequestKind::Send { messages, .. }, .. }) =
            protocol::decode(command, limits::BODY_BYTES_MAX)
        {
            bodies.extend(messages.iter().map(|(sent, _)| sent.span()));
        } else if let Some(transaction) = TransactionView::decode(command) {
            bodies.extend(transaction.messages().map(|put| put.sending.sent.span()));
        }
    }

    fn take_woken(&mut self, keys: &mut Vec<u64>) {
        self.state.queues.take_woken_keys(keys);
        self.state.messages.take_job_wake_ups(keys);
    }

    fn digest(&self) -> u64 {
        self.state.digest()
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        snapshot::write(&self.state, out);
    }

    fn begin_snapshot(&mut self) {
        self.snapshots.begin(&mut self.state);
    }

    fn snapshot_piece(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        self.snapshots.write_piece(&mut self.state, bytes_max, out)
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        self.restore_telling(bytes, &mut |_| ())
    }

    fn restore_telling(
        &mut self,
        bytes: &[u8],
        on_progress: &mut dyn FnMut(usize),
    ) -> Result<(), RestoreError> {
        self.begin_restore();
        let (mut rest, steps) = (bytes, RESTORE_STEPS_PER_TURN.get());
        while self.restore_piece(&mut rest, true, steps)? != RestoreProgress::Done {
            on_progress(bytes.len() - rest.len());
        }
        SnapshotReader::at_offset(rest, bytes.len() - rest.len()).finish()
    }

    fn begin_restore(&mut self) -> bool {
        self.snapshots.begin_restore(&mut self.state);
        true
    }

    fn restore_piece(
        &mut self,
        bytes: &mut &[u8],
        is_end: bool,
        steps_max: usize,
    ) -> Result<RestoreProgress, RestoreError> {
        self.snapshots.restore_piece(&mut self.state, bytes, is_end, steps_max)
    }
}

impl Incremental<Reply> for Queues {
    #[inline]
    fn take_work(&mut self) -> WorkAmount {
        let WorkAmount { units, allowed } = self.state.messages.work.take_work();
        let weight = if MESSAGES_IN_CACHE_MAX.is_exceeded_by(self.state.messages.used_slot_count())
        {
            2
        } else {
            1
        };
        WorkAmount { units: weight * units, allowed: weight * allowed }
    }

    #[inline]
    fn add_cost(&self, command: &[u8], block_cost: &mut u64) -> Result<(), Reply> {
        *block_cost += if Transaction::is_send(command) {
            TransactionView::decode(command).map_or(0, |it| self.state.work_max(&it))
        } else if Operation::may_be_of_schedule(command) {
            // Its validation searches a calendar.
            COMMAND_WORK_MAX.get().div_ceil(limits::SCHEDULES_PER_BATCH_MAX as u64)
        } else {
            return Ok(());
        };
        match COMMAND_WORK_MAX.is_exceeded_by(*block_cost) {
            true => Err(Outcome::Refused(Refusal::Busy).wrap_in_reply()),
            false => Ok(()),
        }
    }

    fn entry_cost(&self) -> u64 {
        self.state.entry_work
    }

    fn prepare_advance(&mut self, log_time: Hlc) -> bool {
        self.state.clean_up_before_advance(log_time)
    }

    #[inline]
    fn apply_part(&mut self, context: CommandContext, command: &[u8]) -> Option<Reply> {
        self.state.pausing = CommandPauseState::Allowed;
        let reply = self.apply(context, command);
        let pausing = core::mem::replace(&mut self.state.pausing, CommandPauseState::Forbidden);
        (pausing != CommandPauseState::Paused).then_some(reply)
    }

    fn tidy(&mut self) {
        if !self.state.is_cleanup_done() {
            self.state.free_detached(FREED_PER_STEP_MAX.get());
            self.state.queues.shrink(&self.state.messages.work);
        }
    }

    #[inline]
    fn is_tidy(&self) -> bool {
        self.state.is_cleanup_done()
    }
}

impl Accounting<Reply> for Queues {
    fn frees(&self, command: &[u8]) -> bool {
        // A job can complete without its result.
        Transaction::decode(command).is_ok_and(|it| {
            it.results.is_empty()
                && it.settle.iter().any(|(.., how)| *how == Settlement::Acknowledge)
        })
    }

    fn note_sessions(&mut self, bytes: u64) {
        self.state.accounts.sessions_bytes = bytes;
    }

    fn note_access_change(&mut self) {
        self.state.note_access_change();
    }

    fn note_author(&mut self, user: UserId) {
        self.state.author = user;
    }

    fn dependents(&self, user: &User, rights: &Rights) -> Vec<Dependent> {
        self.state.dependents(user, rights)
    }

    fn end_dependents(&mut self, user: &User, rights: &Rights) {
        self.state.end_dependents(user, rights);
    }

    fn redact(&self, rights: &Rights, reply: &mut Reply) {
        redaction::redact(rights, reply);
    }

    fn note_outage(&mut self, index: LogIndex, log_time: Hlc) {
        self.state.note_outage(index, log_time);
    }

    fn usage(&self, sessions_bytes: u64, usage: &mut Usage) {
        self.state.report_usage(sessions_bytes, usage);
    }

    fn reply_weigher(&self) -> fn(&Reply) -> u64 {
        Reply::large_bytes
    }
}
