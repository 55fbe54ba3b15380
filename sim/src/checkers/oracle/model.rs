//! The reference model: client sessions and the queues that they use, both as simple as possible.
//!
//! Owns the outcome of a block (a client's batch of commands): which of its commands take effect, and the expected
//! reply to each. Written independently of `engine::session`. Each reply is stored once and referred to by number.
//! Next: `queues` applies the commands, `replay` feeds in the log.

use super::queues::QueueModel;
use crate::history::{CommittedEntry, Request};
use core::ops::Range;
use engine::agreement::{Agreement, ReplicatedSettings};
use engine::api::CommandError;
use engine::hlc::Hlc;
use engine::ids::{Sequence, SessionId};
use engine::limits::bounds::SESSION_WINDOW;
use engine::record::EntryKind;
use engine::session::block::{Block, BlockKind};
use engine::state_machine::CommandContext;
use queues::{Reply, TrimDropped};
use std::collections::{BTreeMap, VecDeque};

/// The first byte of a control entry with a leader's command.
const TAG_LEADER_COMMAND: u8 = 7;

/// Identifies a command by its session and sequence.
pub type CommandKey = (SessionId, Sequence);

/// The number of a reply. Commands that take effect, and their replies, are numbered from 0.
pub type ReplyNumber = usize;

#[derive(Clone, Debug)]
struct SessionModel {
    active_at: Hlc,
    /// Orders sessions by their last activity, using a counter that rises with every block.
    active_ordinal: u64,
    expected: Sequence,
    /// The stored replies to this session's latest commands: consecutive sequence numbers, up to but excluding
    /// `expected`.
    replies: VecDeque<ReplyNumber>,
}

impl SessionModel {
    /// Forgets the replies to commands before `sequence`.
    fn forget_replies_below(&mut self, sequence: Sequence) {
        while self.expected.0 - (self.replies.len() as u64) < sequence.0
            && self.replies.pop_front().is_some()
        {}
    }

    /// The stored reply to an already applied command; `None` if it is no longer stored.
    fn reply(&self, sequence: Sequence) -> Option<ReplyNumber> {
        let from_the_end = usize::try_from(self.expected.0 - sequence.0).ok()?;
        self.replies.get(self.replies.len().checked_sub(from_the_end)?).copied()
    }

    fn remember_reply(&mut self, reply: ReplyNumber) {
        self.expected = self.expected.next();
        self.replies.push_back(reply);
        if self.replies.len() > SESSION_WINDOW.get() {
            self.replies.pop_front();
        }
    }
}

/// What a command did when it took effect.
#[derive(Clone, PartialEq, Debug)]
pub struct Effect {
    /// The session that sent the command.
    pub session: SessionId,
    /// The command's number in that session.
    pub sequence: Sequence,
    /// The decoded command.
    pub command: Request,
    /// The expected reply.
    pub reply: Reply,
}

/// The reference model of the replicated state: queues and client sessions.
#[derive(Clone, Debug)]
pub struct Model {
    /// The state of all queues.
    pub queues: QueueModel,
    sessions: BTreeMap<SessionId, SessionModel>,
    /// A lower bound on `active_at` of all sessions.
    active_since: Hlc,
    session_last: SessionId,
    sessions_max: usize,
    idle_millis_max: u64,
    ordinal: u64,
    replies: Vec<Reply>,
    results: Vec<CommandReply>,
}

/// The expected result of one command of a block.
pub type CommandReply = Result<ReplyNumber, CommandError>;

/// A command that takes effect.
#[derive(Clone, Copy, Debug)]
pub struct EffectiveCommand<'a> {
    /// The command's session and sequence.
    pub name: CommandKey,
    /// The command's log entry, and its offset in that entry.
    pub context: CommandContext,
    /// The encoded command.
    pub bytes: &'a [u8],
    /// The index under which the model will store this command's reply.
    pub reply: ReplyNumber,
}

/// The expected reply to a block (a client's batch of commands).
#[derive(Clone, PartialEq, Debug)]
pub enum BlockReply {
    /// The session is open.
    Opened(SessionId),
    /// The session is closed.
    Closed,
    /// One result per command, as a range of [`Model::results`].
    Results(Range<usize>),
}

impl Model {
    /// An empty model. The limits must match those of the engines.
    #[must_use]
    pub fn new(dedup_window_millis: u64, sessions_max: usize) -> Self {
        Self {
            queues: QueueModel::new(dedup_window_millis),
            sessions: BTreeMap::new(),
            active_since: Hlc::ZERO,
            session_last: SessionId::ZERO,
            sessions_max: sessions_max.max(1),
            idle_millis_max: dedup_window_millis,
            ordinal: 0,
            replies: Vec::new(),
            results: Vec::new(),
        }
    }

    /// Starts applying a log entry: advances time to its timestamp, and applies any feature level and settings in it.
    pub fn advance(&mut self, entry: &CommittedEntry) {
        self.queues.track_time_jumps(entry);
        self.queues.advance(entry.index, entry.stamp);
        self.queues.track_access_changes(entry);
        self.expire_idle_sessions(self.queues.dedup_expiry_time());
        let replies = self.sessions.values().map(|session| session.replies.len()).sum();
        self.queues.note_sessions(self.sessions.len(), replies);
        let cached = self.sessions.values().flat_map(|session| &session.replies);
        self.queues.note_large_replies(cached.map(|it| self.replies[*it].large_bytes()).sum());
        if let (EntryKind::Control, [TAG_LEADER_COMMAND, command @ ..]) =
            (entry.kind, &entry.payload[..])
            && let Some(TrimDropped(bytes_max)) = TrimDropped::decode(command)
        {
            self.queues.trim_dropped(bytes_max);
        }
        if let Some(agreement) = entry.agreement() {
            self.agree(&agreement);
        }
    }

    /// Applies the feature level and the settings that the members have agreed on.
    pub fn agree(&mut self, agreement: &Agreement) {
        self.queues.agree(agreement);
        let ReplicatedSettings { dedup_window_millis, sessions_max, .. } = agreement.settings;
        self.idle_millis_max = dedup_window_millis;
        self.sessions_max = usize::try_from(sessions_max).expect("it is bounded").max(1);
        while self.sessions.len() > self.sessions_max {
            self.evict_least_recent_session();
        }
    }

    /// Ends the sessions that have been idle for too long.
    fn expire_idle_sessions(&mut self, now: Hlc) {
        let idle_millis_max = self.idle_millis_max;
        if self.active_since.after_millis(idle_millis_max) >= now {
            return;
        }
        self.sessions.retain(|_, session| session.active_at.after_millis(idle_millis_max) >= now);
        let active = self.sessions.values().map(|session| session.active_at);
        self.active_since = active.min().unwrap_or(now);
    }

    /// Reserves capacity for the replies to this many commands in total.
    pub fn reserve(&mut self, commands: usize) {
        self.replies.reserve(commands.saturating_sub(self.replies.len()));
        self.results.reserve(commands.saturating_sub(self.results.len()));
    }

    /// The expected reply to a command that took effect.
    #[must_use]
    pub fn reply(&self, number: ReplyNumber) -> &Reply {
        &self.replies[number]
    }

    /// The expected results of the commands of all blocks, in order.
    pub fn results(&self) -> &[CommandReply] {
        &self.results
    }

    /// Applies a block, and appends the commands that took effect to `effects`. `context` locates its first byte.
    ///
    /// # Errors
    /// A command does not decode. Simulated clients never send such a command.
    pub fn apply_block(
        &mut self,
        context: CommandContext,
        block: &Block<'_>,
        effects: &mut Vec<Effect>,
    ) -> Result<BlockReply, queues::Invalid> {
        self.walk_block(context, block, |queues, effective| {
            let (session, sequence) = effective.name;
            let command = Request::decode_write(effective.bytes)?;
            let reply = queues.apply_logged(effective.context, &command, effective.bytes);
            effects.push(Effect { session, sequence, command, reply: reply.clone() });
            Ok(reply)
        })
    }

    /// Applies a block, leaving decoding to the caller: `apply` is called for each command that takes effect, and
    /// applies it to the queues.
    ///
    /// # Errors
    /// The first error of `apply`.
    pub fn walk_block<E>(
        &mut self,
        context: CommandContext,
        block: &Block<'_>,
        apply: impl FnMut(&mut QueueModel, EffectiveCommand<'_>) -> Result<Reply, E>,
    ) -> Result<BlockReply, E> {
        self.ordinal += 1;
        match block.kind {
            BlockKind::OpenSession => Ok(BlockReply::Opened(self.open(context.log_time))),
            BlockKind::CloseSession => {
                self.sessions.remove(&block.session);
                Ok(BlockReply::Closed)
            }
            BlockKind::Commands => self.apply_commands_with(context, block, apply),
        }
    }

    fn evict_least_recent_session(&mut self) {
        let idlest = self.sessions.iter().min_by_key(|(_, session)| session.active_ordinal);
        let idlest = *idlest.expect("there is at least one session").0;
        self.sessions.remove(&idlest);
    }

    fn open(&mut self, now: Hlc) -> SessionId {
        if self.sessions.len() >= self.sessions_max {
            self.evict_least_recent_session();
        }
        let floor = if self.queues.has_safe_defaults() { now.millis() } else { 0 };
        self.session_last = SessionId(floor.max(self.session_last.0 + 1));
        let session = SessionModel {
            active_at: now,
            active_ordinal: self.ordinal,
            expected: Sequence(1),
            replies: VecDeque::new(),
        };
        self.sessions.insert(self.session_last, session);
        self.session_last
    }

    fn apply_commands_with<E>(
        &mut self,
        context: CommandContext,
        block: &Block<'_>,
        mut apply: impl FnMut(&mut QueueModel, EffectiveCommand<'_>) -> Result<Reply, E>,
    ) -> Result<BlockReply, E> {
        let id = block.session;
        let first = self.results.len();
        let Some(session) = self.sessions.get_mut(&id) else {
            self.results.resize(first + block.len(), Err(CommandError::SessionExpired));
            return Ok(BlockReply::Results(first..self.results.len()));
        };
        session.active_at = context.log_time;
        session.active_ordinal = self.ordinal;
        session.forget_replies_below(block.acked_below);
        let mut sequence = block.first_sequence;
        for (offset, bytes) in block.commands() {
            let expected = session.expected;
            self.results.push(if sequence < expected {
                session.reply(sequence).ok_or(CommandError::ReplyForgotten)
            } else if sequence > expected {
                Err(CommandError::SequenceGap { expected })
            } else {
                let offset = context.offset + u32::try_from(offset).expect("blocks are short");
                let context = CommandContext { offset, ..context };
                let reply = self.replies.len();
                let effective = EffectiveCommand { name: (id, sequence), context, bytes, reply };
                self.replies.push(apply(&mut self.queues, effective)?);
                session.remember_reply(reply);
                Ok(reply)
            });
            sequence = sequence.next();
        }
        Ok(BlockReply::Results(first..self.results.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::agreement::LEVEL_SETTINGS;
    use engine::ids::{LogIndex, Term};
    use engine::limits::Limits;
    use engine::record::EntryKind;
    use engine::wire;

    #[test]
    fn the_settings_of_an_agreement_hold_from_its_entry_on() {
        let mut model = Model::new(1_000, 10);
        let sessions = [1, 2, 3].map(|at| model.open(Hlc::from_millis(at)));
        let limits = Limits { sessions_max: 2, dedup_window_millis: 10, ..Limits::default() };
        let mut payload = vec![2];
        let parts = (LEVEL_SETTINGS, LogIndex(1), ReplicatedSettings::of(&limits), 7_u64);
        wire::encode_into(&parts, &mut payload);
        let entry = |index, millis, kind, payload: &[u8]| CommittedEntry {
            index: LogIndex(index),
            term: Term(1),
            stamp: Hlc::from_millis(millis),
            kind,
            payload: payload.to_vec().into(),
        };
        model.advance(&entry(1, 4, EntryKind::Control, &payload));
        assert!(model.sessions.keys().eq(&sessions[1..]), "the idlest has no room");
        model.advance(&entry(2, 13, EntryKind::Tick, &[]));
        assert!(model.sessions.keys().eq(&sessions[2..]), "one was idle for too long");
    }
}
