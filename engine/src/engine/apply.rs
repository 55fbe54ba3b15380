//! Applies committed entries to the sessions and the state machine, in order and exactly once.
//!
//! An expensive entry is paused between two steps and resumed in the next turn of the event loop. No query and no
//! snapshot sees the state meanwhile.
//!
//! Next: `turn` has the work budgets, `session` decides whether a command takes effect, `fetches` sends what replies
//! refer to. `salvage::replay` applies entries too, and must follow any change here.

use super::lookahead::Lookahead;
use super::{Effect, Effects, Engine, Event, apply_leader_command};
use crate::access::ResolvedAccessChange;
use crate::agreement::Agreement;
use crate::api::{CommandError, Response, Token};
use crate::ids::Sequence;
use crate::limits::work::{BYTES_PER_UNIT, WorkAmount};
use crate::record::control::Control;
use crate::record::{EntryKind, Record};
use crate::session::block::{Block, BlockKind};
use crate::session::{Verdict, block};
use crate::state_machine::unstable::Capabilities;
use crate::state_machine::{CommandContext, StateMachine};
use crate::timekeeping::{StampBound, TimeChange};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;

/// A unit of `Incremental::entry_cost` takes a restart about as long as this many bytes of log, and so brings the next
/// snapshot as much nearer.
const LOG_BYTES_PER_COST: usize = 16;

/// Why an entry cannot be applied. A leader appends only valid entries, so such an entry must come from a newer build.
pub(super) type ApplyError = Box<dyn core::error::Error>;

/// The progress of applying entries, kept from one turn to the next.
#[derive(Debug)]
pub(super) struct ApplyState<R> {
    /// Entries that were read from the disk but not applied yet, because the turn's work budget ran out.
    pub(super) fetched: VecDeque<Record>,
    /// A partly applied entry and its progress, if it was too expensive to finish in one turn.
    paused: Option<(Record, EntryProgress<R>)>,
    /// The responses to the client requests (blocks) in one entry, without their message bodies. They are sent once the
    /// entry is fully applied, and before the next entry begins.
    responses: VecDeque<Response<R>>,
}

/// The position within a partly applied entry.
#[derive(Debug)]
struct EntryProgress<R> {
    is_advanced: bool,
    /// The number of fully applied blocks; `commands` counts all applied commands.
    blocks: usize,
    commands: usize,
    /// For a partly applied block whose session is already marked active: the number of applied commands, and their
    /// results.
    begun: Option<(usize, CommandResults<R>)>,
}

type CommandResults<R> = Vec<Result<R, CommandError>>;

impl<R> Default for ApplyState<R> {
    fn default() -> Self {
        Self { fetched: VecDeque::new(), paused: None, responses: VecDeque::new() }
    }
}

impl<R> ApplyState<R> {
    /// Whether responses are unsent, because their entry is not fully applied or the turn's work budget is spent.
    pub(super) fn has_responses(&self) -> bool {
        !self.responses.is_empty()
    }

    /// Drops all progress, because a snapshot replaces the state.
    pub(super) fn abandon(&mut self) {
        *self = Self::default();
    }
}

impl<S: StateMachine> Engine<S> {
    /// Applies committed entries within this turn's work budget, and fetches the next entry if it is not in memory.
    #[inline]
    pub(super) fn apply_committed(&mut self, effects: &mut Effects<S>) {
        // Fast path: after most inputs there is nothing to apply or to answer.
        if self.has_unapplied()
            || self.has_applied
            || self.applying.has_responses()
            || self.reads.has_answerable_queries()
        {
            self.apply_and_answer(effects);
        }
    }

    fn apply_and_answer(&mut self, effects: &mut Effects<S>) {
        self.collect_state_machine_work();
        if self.is_entry_partly_applied() && !self.turn.applying.has_spent_twice_budget() {
            let (record, progress) = self.applying.paused.take().expect("an entry is paused");
            self.apply_record(record, progress, effects);
            self.turn.has_resumed = true;
        } else if self.is_between_entries() && self.applying.has_responses() {
            self.send_responses(effects);
            self.turn.has_resumed = true;
        }
        // Responses remain unsent only if the turn's work budget is spent, so this loop never starts an entry before
        // they are sent.
        while self.may_apply() && self.turn.may_begin_entry() && self.is_between_entries() {
            let Some(record) = self.next_record().cloned() else {
                self.applying.fetched.clear();
                self.fetch_for_apply(self.applied_index.next(), effects);
                break;
            };
            self.turn.applied_bytes += record.bytes().len();
            self.charge_bounded_work((record.bytes().len() / BYTES_PER_UNIT) as u64);
            self.apply_to_timeline(&record);
            let progress =
                EntryProgress { is_advanced: false, blocks: 0, commands: 0, begun: None };
            self.apply_record(record, progress, effects);
        }
        if self.failure.is_some() {
            return;
        }
        self.answer_ready_queries(effects);
        if core::mem::take(&mut self.has_applied) {
            self.wake_watchers(effects);
        }
    }

    /// Whether committed entries wait to be applied.
    pub(super) fn has_unapplied(&self) -> bool {
        self.applied_index < self.raft.commit_index()
    }

    /// The entry that is applied in part, if any.
    pub(super) fn partly_applied_entry(&self) -> Option<&Record> {
        self.applying.paused.as_ref().map(|(record, _)| record)
    }

    /// Whether the entry after the applied index is applied in part.
    pub(crate) fn is_entry_partly_applied(&self) -> bool {
        self.applying.paused.is_some()
    }

    /// Whether the state is exactly as of the applied index: no entry is partly applied, and no snapshot is being
    /// installed.
    pub(crate) fn is_between_entries(&self) -> bool {
        !self.is_entry_partly_applied() && !self.is_installing() && self.failure.is_none()
    }

    /// Whether a snapshot may begin.
    pub(super) fn may_begin_snapshot(&self) -> bool {
        self.is_between_entries() && self.machine.is_tidy()
    }

    /// Whether an entry may be applied now. To bound memory, applying pauses while the responses that wait for disk
    /// reads are too large in total, because each entry may add more.
    fn may_apply(&self) -> bool {
        let has_room = self.bodies.waiting_bytes() < self.limits.waiting_bytes_max as u64;
        let is_paused = self.snapshots.is_preparing || self.checks.is_due;
        self.has_unapplied() && has_room && !self.is_installing() && !is_paused
    }

    /// Whether more can be applied right away, so that the next turn should not wait for an input.
    pub(super) fn can_apply_more(&self) -> bool {
        // If the next entry is not in memory, a turn with work budget left can start reading it from the disk.
        let next = self.applied_index.next();
        let is_at_hand = || self.next_record().is_some() || self.may_fetch_for_apply(next);
        self.is_entry_partly_applied()
            || self.applying.has_responses()
            || self.may_apply() && is_at_hand()
    }

    /// The entry after the applied index, if it is in memory.
    fn next_record(&self) -> Option<&Record> {
        let next = self.applied_index.next();
        self.raft.cached(next).or_else(|| {
            let fetched = &self.applying.fetched;
            let at = next.0.checked_sub(fetched.front()?.index().0)?;
            // Check the term: the store may return a truncated entry whose replacement is not yet on disk.
            let is_it =
                |it: &&Record| it.index() == next && self.raft.term_at(next) == Some(it.term());
            fetched.get(usize::try_from(at).ok()?).filter(is_it)
        })
    }

    /// Expires the sessions, and the items of the state machine, that are due at this entry's stamp. Returns false if
    /// the turn's work budget ran out.
    fn advance_time_to_entry(&mut self, record: &Record) -> bool {
        let (index, hlc) = (record.index(), record.hlc());
        let window_millis = self.agreement().settings.dedup_window_millis;
        let retry_time = self.timeline().retry_time(hlc, window_millis);
        while let Some(replies) = self.sessions.expire_one(retry_time) {
            self.turn.applying.add(WorkAmount::from_bounded_units(replies as u64));
            if self.turn.applying.has_spent_twice_budget() {
                return false;
            }
        }
        while !self.machine.prepare_advance(hlc) {
            self.turn.applying.add(self.machine.take_work());
            if self.turn.applying.has_spent_twice_budget() {
                return false;
            }
        }
        if self.machine.detached_mut().is_some_and(|it| !it.admit_entry(record.term())) {
            return false;
        }
        self.machine.advance(index, hlc);
        self.machine.note_sessions(self.sessions.state_bytes());
        self.turn.applying.add(self.machine.take_work());
        true
    }

    /// Applies the next entry, or pauses within it. If it cannot be applied, the engine stops permanently.
    fn apply_record(
        &mut self,
        record: Record,
        mut progress: EntryProgress<S::Reply>,
        effects: &mut Effects<S>,
    ) {
        assert_eq!(record.index(), self.applied_index.next());
        let (index, term, hlc) = (record.index(), record.term(), record.hlc());
        self.has_applied = true;
        progress.is_advanced = progress.is_advanced || self.advance_time_to_entry(&record);
        let is_done = match record.kind() {
            _ if !progress.is_advanced => Ok(false),
            EntryKind::Noop | EntryKind::Tick | EntryKind::Membership => Ok(true),
            EntryKind::Commands => self.apply_blocks(&record, &mut progress),
            EntryKind::Control if self.must_defer_leader_command(&record) => Ok(false),
            EntryKind::Control => self.apply_control(&record, effects).map(|()| true),
            EntryKind::Relocation => self.apply_relocation(&record).map(|()| true),
        };
        match is_done {
            Ok(true) => {}
            Ok(false) => return self.applying.paused = Some((record, progress)),
            Err(error) => {
                // Skipping the entry would make the members diverge.
                let reason = format!("entry {index} cannot be applied: {error}; upgrade this node");
                return self.fail_without_disk_fault(reason, effects);
            }
        }
        self.schedule_state_check(hlc);
        self.applied_index = index;
        self.applied_stamp = hlc;
        if self.applying.fetched.back().is_some_and(|last| last.index() <= index) {
            self.applying.fetched.clear();
        }
        self.send_responses(effects);
        self.snapshots.on_applied(
            record.bytes().len() + self.machine.entry_cost() as usize * LOG_BYTES_PER_COST,
        );
        self.checkpoints.applied_bytes += record.bytes().len() as u64;
        effects.push(Effect::Event(Event::Applied { index, term, hlc }));
    }

    /// Like a client's command, a leader's does not begin once the turn's work budget is spent.
    #[cold]
    fn must_defer_leader_command(&self, record: &Record) -> bool {
        matches!(Control::from_payload(record.payload()), Some(Control::LeaderCommand))
            && self.turn.applying.has_spent_twice_budget()
    }

    /// Applies a control entry: one that changes cluster-wide state, such as settings, users or the timeline.
    #[cold]
    fn apply_control(
        &mut self,
        record: &Record,
        effects: &mut Effects<S>,
    ) -> Result<(), ApplyError> {
        let (kind, index, payload) = (record.kind(), record.index(), record.payload());
        match Control::from_payload(payload) {
            Some(Control::StampBound) => {
                StampBound::read(kind, index, payload)?
                    .into_iter()
                    .for_each(|it| self.stamping.bounds.push(it));
                return Ok(());
            }
            Some(Control::LeaderCommand) => {
                let context = CommandContext {
                    term: record.term(),
                    index,
                    log_time: record.hlc(),
                    offset: 0,
                };
                let applied = apply_leader_command(&mut self.machine, context, payload);
                self.turn.applying.add(self.machine.take_work());
                return applied;
            }
            Some(Control::Users) => ResolvedAccessChange::read(kind, payload)?
                .into_iter()
                .for_each(|it| self.apply_access_change(index, it)),
            Some(Control::Agreement) => {
                let agreed = Agreement::read(kind, payload)?.expect("the tag is its own");
                self.check_agreement_supported(&agreed)?;
                if agreed.machine_version > self.agreement().machine_version
                    && self.machine.is_migratable()
                {
                    self.snapshots.migrated_at = index;
                }
                self.apply_level_and_settings(index, agreed);
            }
            // Only checks that the change decodes: `apply_to_timeline` has already applied it.
            Some(Control::TimeChange) => drop(TimeChange::read(kind, payload)?),
            Some(Control::Shortage) | None => {
                effects.push(Effect::Event(self.apply_space_shortage(payload)?));
                return Ok(());
            }
        }
        self.answer_control_request(index, effects);
        Ok(())
    }

    /// Applies the entry's remaining blocks. Returns false if the turn's work budget ran out.
    fn apply_blocks(
        &mut self,
        record: &Record,
        progress: &mut EntryProgress<S::Reply>,
    ) -> Result<bool, ApplyError> {
        let (index, term, log_time) = (record.index(), record.term(), record.hlc());
        let upcoming = block::commands_in_payload(record.payload()).skip(progress.commands);
        let mut lookahead = Lookahead::new(upcoming);
        for block in block::in_payload(record.payload()).skip(progress.blocks) {
            let (start, block) = block?;
            if self.turn.applying.has_spent_twice_budget() {
                return Ok(false);
            }
            let response = match block.kind {
                BlockKind::OpenSession => {
                    let level = self.agreement().level;
                    Response::SessionOpened(self.sessions.open_of(block.owner(), log_time, level))
                }
                BlockKind::CloseSession => {
                    self.sessions.close(block.session);
                    Response::SessionClosed
                }
                BlockKind::Commands => {
                    if !self.offers.is_empty() && progress.begun.is_none() {
                        self.note_applying(&block);
                    }
                    let offset = u32::try_from(start).expect("bounded by the record");
                    let start = CommandContext { term, index, log_time, offset };
                    let results = self.apply_commands(start, &block, progress, &mut lookahead);
                    let Some(results) = results else { return Ok(false) };
                    Response::Applied { index, results, bodies: Vec::new() }
                }
            };
            progress.blocks += 1;
            self.turn.applying.add(WorkAmount::default());
            if self.proposals.is_awaited(index) {
                self.applying.responses.push_back(response);
            }
        }
        Ok(true)
    }

    /// Applies the commands of the block at `start`; `None` if the turn's work budget ran out. The results are
    /// collected only if a client waits for them.
    fn apply_commands<'a>(
        &mut self,
        start: CommandContext,
        block: &Block<'_>,
        progress: &mut EntryProgress<S::Reply>,
        lookahead: &mut Lookahead<impl Iterator<Item = &'a [u8]>>,
    ) -> Option<CommandResults<S::Reply>> {
        let is_wanted = self.proposals.is_awaited(start.index);
        let wanted = if is_wanted { block.len() } else { 0 };
        let session = match progress.begun {
            None => self.sessions.touch(block.session, block.acked_below, start.log_time),
            Some(_) => self.sessions.session_mut(block.session),
        };
        let (mut done, mut results) =
            progress.begun.take().unwrap_or_else(|| (0, Vec::with_capacity(wanted)));
        let Some(session) = session else {
            (0..block.len()).for_each(|_| lookahead.before_command(&self.machine));
            progress.commands += block.len();
            self.turn.applying.add(WorkAmount::from_bounded_units(block.len() as u64));
            results.resize_with(wanted, || Err(CommandError::SessionExpired));
            return Some(results);
        };
        self.machine.accounting_mut().into_iter().for_each(|it| it.note_author(session.owner()));
        for (offset, command) in block.commands().skip(done) {
            lookahead.before_command(&self.machine);
            let sequence = Sequence(block.first_sequence.0 + done as u64);
            let offset = start.offset + u32::try_from(offset).expect("within a block");
            let result = loop {
                if self.turn.applying.has_spent_twice_budget() {
                    progress.begun = Some((done, results));
                    return None;
                }
                let result = match session.check(sequence) {
                    Verdict::Apply => self
                        .machine
                        .apply_part(CommandContext { offset, ..start }, command)
                        .inspect(|reply| session.record(sequence, reply.clone()))
                        .map(Ok),
                    Verdict::Replay(reply) => Some(Ok(reply)),
                    Verdict::Refuse(error) => Some(Err(error)),
                };
                self.turn.applying.add(self.machine.take_work());
                if let Some(result) = result {
                    break result;
                }
            };
            if is_wanted {
                results.push(result);
            }
            done += 1;
            progress.commands += 1;
        }
        self.sessions.update_reply_total();
        Some(results)
    }

    /// Sends the responses to the client requests (blocks) in the last applied entry, until the turn's work budget is
    /// spent.
    fn send_responses(&mut self, effects: &mut Effects<S>) {
        while !self.turn.applying.has_spent_twice_budget()
            && let Some(response) = self.applying.responses.pop_front()
        {
            // A deposed leader has no request token left: it has already answered its clients with `Response::Unknown`.
            let Some(token) = self.proposals.take_token(self.applied_index) else {
                return self.applying.responses.clear();
            };
            if let Some(token) = token {
                self.respond_to_block(token, response, effects);
            }
        }
    }

    #[inline]
    pub(super) fn respond_to_block(
        &mut self,
        token: Token,
        mut response: Response<S::Reply>,
        effects: &mut Effects<S>,
    ) {
        let mut wanted = Vec::new();
        if let Response::Applied { results, .. } = &mut response {
            results.iter().flatten().for_each(|reply| S::bodies(reply, &mut wanted));
            if !wanted.is_empty() {
                results.iter_mut().flatten().for_each(S::tell);
            }
        }
        self.turn.applying.add(WorkAmount::from_bounded_units(wanted.len() as u64));
        self.respond_with_bodies(token, response, wanted, effects);
    }
}
