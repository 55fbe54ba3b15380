//! Runs committed entries through sessions and state machine, in order, each once.
//!
//! Next: `session` decides whether a command takes effect, `fetches` sends what replies refer to.

use super::lookahead::Lookahead;
use super::{Effect, Effects, Engine, Event, respond_all};
use crate::access::Decided;
use crate::agreement::Agreement;
use crate::api::{CommandError, Response, Token};
use crate::block::{self, Block, BlockKind};
use crate::ids::LogIndex;
use crate::record::{EntryKind, Record};
use crate::session::Verdict;
use crate::state_machine::{CommandContext, StateMachine};
use crate::timekeeping::StampBound;
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

/// Why an entry cannot be applied. A leader appends only valid entries, so a newer build wrote it.
pub(super) type Unappliable = Box<dyn core::error::Error>;

impl<S: StateMachine> Engine<S> {
    /// Applies cached committed entries within this turn's budget, and fetches the next entry if it is not cached.
    #[inline]
    pub(super) fn apply_committed(&mut self, effects: &mut Effects<S>) {
        // Most inputs commit nothing.
        if self.has_unapplied() || self.has_applied || !self.reads.confirmed.is_empty() {
            self.apply_and_answer(effects);
        }
    }

    fn apply_and_answer(&mut self, effects: &mut Effects<S>) {
        while self.may_apply() && self.apply_budget_bytes > 0 && self.failure.is_none() {
            let next = self.applied_index.next();
            let Some(record) = self.raft.cached(next).cloned() else {
                self.fetch_to_apply(next, effects);
                break;
            };
            self.apply_record(&record, effects);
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

    /// Whether an entry may be applied now. To bound memory, applying pauses while too many bytes of answers wait for
    /// the disk: each entry may add more.
    fn may_apply(&self) -> bool {
        let has_room = self.bodies.waiting_bytes() < self.limits.waiting_bytes_max as u64;
        self.has_unapplied() && has_room
    }

    /// Whether the next entry to apply is cached and waits only for a turn.
    pub(super) fn can_apply_more(&self) -> bool {
        self.may_apply() && self.raft.cached(self.applied_index.next()).is_some()
    }

    /// Applies the next entry. If that is impossible, the engine stops permanently.
    pub(super) fn apply_record(&mut self, record: &Record, effects: &mut Effects<S>) {
        assert_eq!(record.index(), self.applied_index.next());
        self.apply_budget_bytes = self.apply_budget_bytes.saturating_sub(record.bytes().len());
        let (index, term, hlc) = (record.index(), record.term(), record.hlc());
        self.machine.advance(index, hlc);
        self.sessions.advance(hlc);
        let applied = match record.kind() {
            EntryKind::Noop | EntryKind::Tick | EntryKind::Membership => Ok(()),
            EntryKind::Commands => self.apply_blocks(record, effects),
            EntryKind::Space => self.apply_space(record, effects),
            EntryKind::Relocation => self.apply_relocation(record),
        };
        if let Err(error) = applied {
            // Skipping the entry would make the members diverge.
            let reason = format!("entry {index} cannot be applied: {error}; upgrade this node");
            return self.fail(reason, effects);
        }
        self.applied_index = index;
        self.applied_stamp = hlc;
        self.has_applied = true;
        self.snapshots.on_applied(record.bytes().len());
        effects.push(Effect::Event(Event::Applied { index, term, hlc }));
    }

    /// Applies an entry of kind `Space`: a stamp bound, a change to the users, an agreement or a shortage.
    #[cold]
    fn apply_space(
        &mut self,
        record: &Record,
        effects: &mut Effects<S>,
    ) -> Result<(), Unappliable> {
        let (kind, index, payload) = (record.kind(), record.index(), record.payload());
        if let Some(bound) = StampBound::read(kind, index, payload)? {
            self.stamping.bounds.push(bound);
        } else if let Some(decided) = Decided::read(kind, payload)? {
            self.apply_access(index, decided);
            self.answer_agreed(index, effects);
        } else if let Some(agreed) = Agreement::read(kind, payload)? {
            self.check_spoken(agreed.level)?;
            self.take_agreement(index, agreed);
            self.answer_agreed(index, effects);
        } else {
            effects.push(Effect::Event(self.apply_shortage(payload)?));
        }
        Ok(())
    }

    fn apply_blocks(
        &mut self,
        record: &Record,
        effects: &mut Effects<S>,
    ) -> Result<(), Unappliable> {
        let (index, term, log_time) = (record.index(), record.term(), record.hlc());
        let waiting = self.proposals.take_entry(index);
        let mut lookahead = Lookahead::new(block::commands_in_payload(record.payload()));
        for (at, block) in block::in_payload(record.payload()).enumerate() {
            let (start, block) = block?;
            let token = (at < waiting).then(|| self.proposals.take_token());
            let response = match block.kind {
                BlockKind::OpenSession => {
                    Response::SessionOpened(self.sessions.open_of(block.owner(), log_time))
                }
                BlockKind::CloseSession => {
                    self.sessions.close(block.session);
                    Response::SessionClosed
                }
                BlockKind::Commands => {
                    let offset = u32::try_from(start).expect("bounded by the record");
                    let start = CommandContext { term, index, log_time, offset };
                    let results =
                        self.apply_commands(start, &block, token.is_some(), &mut lookahead);
                    self.respond_applied(token, index, results, effects);
                    continue;
                }
            };
            respond_all(token, &response, effects);
        }
        Ok(())
    }

    /// Applies the commands of the block at `start`. The results are collected only if somebody waits for them.
    fn apply_commands<'a>(
        &mut self,
        start: CommandContext,
        block: &Block<'_>,
        is_wanted: bool,
        lookahead: &mut Lookahead<impl Iterator<Item = &'a [u8]>>,
    ) -> Vec<Result<S::Reply, CommandError>> {
        let mut results = Vec::with_capacity(if is_wanted { block.len() } else { 0 });
        let session = self.sessions.touch(block.session, block.acked_below, start.log_time);
        let Some(session) = session else {
            (0..block.len()).for_each(|_| lookahead.before_command(&self.machine));
            let expired = || Err(CommandError::SessionExpired);
            results.resize_with(if is_wanted { block.len() } else { 0 }, expired);
            return results;
        };
        let mut sequence = block.first_sequence;
        for (offset, command) in block.commands() {
            lookahead.before_command(&self.machine);
            let result = match session.check(sequence) {
                Verdict::Apply => {
                    let offset = start.offset + u32::try_from(offset).expect("within a block");
                    let reply = self.machine.apply(CommandContext { offset, ..start }, command);
                    session.record(sequence, reply.clone());
                    Ok(reply)
                }
                Verdict::Replay(reply) => Ok(reply),
                Verdict::Refuse(error) => Err(error),
            };
            if is_wanted {
                results.push(result);
            }
            sequence = sequence.next();
        }
        results
    }

    fn respond_applied(
        &mut self,
        token: Option<Token>,
        index: LogIndex,
        mut results: Vec<Result<S::Reply, CommandError>>,
        effects: &mut Effects<S>,
    ) {
        let Some(token) = token else { return };
        let mut wanted = Vec::new();
        for reply in results.iter().flatten() {
            S::bodies(reply, &mut wanted);
        }
        if !wanted.is_empty() {
            results.iter_mut().flatten().for_each(S::tell);
        }
        let response = Response::Applied { index, results, bodies: Vec::new() };
        self.respond_with_bodies(token, response, wanted, effects);
    }
}
