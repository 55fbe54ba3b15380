//! Replays the committed log on the reference model, and checks the answers to clients against it.
//!
//! Together with `precedence`, this checks linearizability in linear time: replies and reads must match the model at
//! the log index that they report. Also finds commands that nobody sent, answers from entries that do not exist, and
//! sessions that were never opened. A [`Replay`] applies entries one by one during a run, or all afterwards
//! ([`replay`]). It keeps the expected replies to commands, but no past states: a read can be checked only while its
//! entry is the latest.

use super::asked::SentCommands;
use super::conservation::Ledger;
use super::model::{BlockReply, CommandReply, EffectiveCommand, Model, ReplyNumber};
use super::queues::QueueModel;
use super::{Rule, Violation, pools};
use crate::history::{
    Action, Answer, CommittedEntry, CommittedLog, History, Operation, OperationId, Outcome,
};
use crate::support::difference;
use crate::trace::format;
use core::ops::Range;
use engine::ids::{LogIndex, Sequence, SessionId};
use engine::record::EntryKind;
use engine::session::block::{BLOCK_HEADER_BYTES, Block, LENGTH_BYTES};
use engine::state_machine::CommandContext;
use queues::Reply;
use std::collections::{BTreeMap, BTreeSet};

/// Where and how a command took effect.
#[derive(Clone, Copy, Debug)]
struct AppliedCommand {
    index: LogIndex,
    /// The expected reply to the command and to any retry of it.
    reply: ReplyNumber,
}

/// The blocks (batches of commands) in an entry's payload, with their offsets; `None` for a block that does not parse.
pub(crate) fn blocks(payload: &[u8]) -> impl Iterator<Item = Option<(usize, &[u8], Block<'_>)>> {
    let mut at = 0;
    core::iter::from_fn(move || {
        if at >= payload.len() {
            return None;
        }
        let block = (|| {
            let len = payload.get(at..at + LENGTH_BYTES)?.try_into().ok()?;
            let start = at + LENGTH_BYTES;
            let bytes = payload.get(start..start + u32::from_le_bytes(len) as usize)?;
            Some((start, bytes, Block::parse(bytes).ok()?))
        })();
        at = block.as_ref().map_or(payload.len(), |(start, bytes, _)| start + bytes.len());
        Some(block)
    })
}

/// The expected reply to a block (a client's batch of commands).
#[derive(Clone, Debug)]
struct ExpectedAnswer {
    /// Where the block is in its entry's payload.
    block: Range<usize>,
    /// The block's range in `Model::results`.
    results: Range<usize>,
    /// Whether all commands of the block took effect in this entry. They were then already compared with the commands
    /// that the client sent, so only the block's header remains to be compared.
    is_known: bool,
}

/// The reference model after applying a prefix of the log. To check reads of older states, a second `State` can lag
/// behind a [`Replay`] that has already checked the entries.
#[derive(Clone, Debug)]
pub struct State {
    model: Model,
    last: LogIndex,
}

impl State {
    /// The state before the first entry. The limits must match those of the engines.
    #[must_use]
    pub fn new(dedup_window_millis: u64, sessions_max: usize) -> Self {
        Self { model: Model::new(dedup_window_millis, sessions_max), last: LogIndex::ZERO }
    }

    /// Applies the next entry. Calls `apply` for each command that takes effect, and `on_block` with each block's range
    /// in the payload, the number of its commands that took effect, and its expected reply.
    fn apply_entry(
        &mut self,
        entry: &CommittedEntry,
        mut apply: impl FnMut(&mut QueueModel, EffectiveCommand<'_>) -> Result<Reply, Violation>,
        mut on_block: impl FnMut(Range<usize>, usize, BlockReply),
    ) -> Result<(), Violation> {
        self.last = entry.index;
        self.model.advance(entry);
        if entry.kind != EntryKind::Commands {
            return Ok(());
        }
        for block in blocks(&entry.payload) {
            let Some((start, bytes, block)) = block else {
                let explanation = format!("entry {} holds what is no block", entry.index);
                return Err(Violation::new(Rule::Integrity, 0, explanation));
            };
            let context = CommandContext {
                term: entry.term,
                index: entry.index,
                log_time: entry.stamp,
                offset: u32::try_from(start).expect("payloads are bounded"),
            };
            let mut took_effect = 0;
            let reply = self.model.walk_block(context, &block, |queues, effective| {
                took_effect += 1;
                apply(queues, effective)
            })?;
            on_block(start..start + bytes.len(), took_effect, reply);
        }
        Ok(())
    }

    /// The index of the last applied entry.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.last
    }

    /// Applies the entries up to `last`, which `replay` must already have applied.
    ///
    /// # Errors
    /// Only errors that `replay` has already reported.
    pub fn follow_to(
        &mut self,
        replay: &Replay,
        history: &History,
        log: &CommittedLog,
        last: LogIndex,
    ) -> Result<(), Violation> {
        while self.last < last {
            let entry = log.entry(self.last.next()).expect("`last` is in the log");
            let apply = |queues: &mut QueueModel, effective: EffectiveCommand<'_>| {
                let command = history.command(replay.took_effect[effective.reply]);
                Ok(queues.apply_logged(effective.context, command, effective.bytes))
            };
            self.apply_entry(entry, apply, |_, _, _| ())?;
        }
        Ok(())
    }

    /// Checks the answer to a read of the state after the latest entry.
    ///
    /// # Errors
    /// [`Rule::Linearizability`].
    pub fn check_read(
        &self,
        history: &History,
        read: OperationId,
        reply: &Reply,
        at_us: u64,
    ) -> Result<(), Violation> {
        let operation = &history.operations[read];
        let (Action::Query(query) | Action::StaleQuery(query)) = &operation.action else {
            return Ok(());
        };
        let expected = self.model.queues.read(query);
        if *reply == expected {
            return Ok(());
        }
        let explanation = format!(
            "client {}, `{}` after entry {}: {}",
            operation.client,
            format::request(query),
            self.last,
            difference::between_replies(&expected, reply)
        );
        Err(violation(at_us, explanation).about(history, [operation]))
    }
}

/// The model after a prefix of the log, with the expected answers to clients.
#[derive(Clone, Debug)]
pub struct Replay {
    state: State,
    asked: SentCommands,
    ledger: Ledger,
    /// What each operation of the history did, if it took effect.
    effects: Vec<Option<AppliedCommand>>,
    /// The operations that took effect, in log order and so indexed by reply number.
    took_effect: Vec<OperationId>,
    given: Vec<ExpectedAnswer>,
    /// For each log entry, the index in `given` of the expected reply to its first batch of commands.
    given_before: Vec<usize>,
    opened: BTreeSet<SessionId>,
}

/// Replays `log` and checks all replies in `history` against it.
///
/// # Errors
/// [`Rule::Linearizability`], [`Rule::ExactlyOnce`] or [`Rule::NothingLost`] with what was replied
/// and what should have been.
pub fn replay(
    history: &History,
    log: &CommittedLog,
    dedup_window_millis: u64,
    sessions_max: usize,
) -> Result<Replay, Violation> {
    let mut replay = Replay::new(dedup_window_millis, sessions_max);
    replay.check_reads(history, log, 0..history.operations.len())?;
    replay.follow(history, log)?;
    for answer in &history.answers {
        replay.check_answer(history, log, answer)?;
    }
    replay.check_told(history)?;
    Ok(replay)
}

fn violation(at_us: u64, explanation: String) -> Violation {
    Violation::new(Rule::Linearizability, at_us, explanation)
}

impl Replay {
    /// A replay before the first entry. The limits must match those of the engines.
    #[must_use]
    pub fn new(dedup_window_millis: u64, sessions_max: usize) -> Self {
        let mut state = State::new(dedup_window_millis, sessions_max);
        state.model.queues.take_journal();
        Self {
            state,
            ledger: Ledger::default(),
            asked: SentCommands::new(),
            effects: Vec::new(),
            took_effect: Vec::new(),
            given: Vec::new(),
            given_before: Vec::new(),
            opened: BTreeSet::new(),
        }
    }

    /// The state after the latest entry, for checking reads.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The model after the latest entry.
    #[must_use]
    pub fn model(&self) -> &Model {
        &self.state.model
    }

    /// Consumes the replay and returns its model.
    #[must_use]
    pub fn into_model(self) -> Model {
        self.state.model
    }

    /// The index of the last applied entry.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.state.last
    }

    /// The entry in which an operation took effect, if it did.
    #[must_use]
    pub fn index_of(&self, operation: OperationId) -> Option<LogIndex> {
        Some(self.effects.get(operation)?.as_ref()?.index)
    }

    /// Applies the entries committed since the last call.
    ///
    /// # Errors
    /// An entry holds a malformed block, or a command that nobody sent or that has already taken effect, or a message
    /// is removed without a valid reason.
    pub fn follow(&mut self, history: &History, log: &CommittedLog) -> Result<(), Violation> {
        self.follow_to(history, log, log.last_index())
    }

    /// Like [`follow`](Self::follow), but stops at `last`, which must be in the log.
    ///
    /// # Errors
    /// As [`follow`](Self::follow).
    pub fn follow_to(
        &mut self,
        history: &History,
        log: &CommittedLog,
        last: LogIndex,
    ) -> Result<(), Violation> {
        while self.last_index() < last {
            let entry = log.entry(self.last_index().next()).expect("`last` is in the log");
            self.apply(history, entry)?;
        }
        Ok(())
    }

    /// Checks the answered reads among `operations`, advancing to the entry of each. The replay must not yet be past
    /// any of those entries.
    ///
    /// # Errors
    /// [`Rule::Linearizability`] or [`Rule::NothingLost`], and as [`follow`](Self::follow).
    pub fn check_reads(
        &mut self,
        history: &History,
        log: &CommittedLog,
        operations: impl Iterator<Item = OperationId>,
    ) -> Result<(), Violation> {
        let answered = |id| {
            let operation: &Operation = &history.operations[id];
            let (index, reply) = operation.reply().filter(|_| operation.command.is_none())?;
            Some((index, id, reply))
        };
        let mut reads: Vec<_> = operations.filter_map(answered).collect();
        reads.sort_unstable_by_key(|(index, id, _)| (*index, *id));
        for (index, id, reply) in reads {
            let (operation, last) = (&history.operations[id], log.last_index());
            if index > last {
                let explanation =
                    format!("a client read the state after entry {index}; the log ends at {last}");
                let violation =
                    Violation::new(Rule::NothingLost, operation.returned_us, explanation);
                return Err(violation.about(history, [operation]));
            }
            self.follow_to(history, log, index)?;
            self.state.check_read(history, id, reply, operation.returned_us)?;
        }
        Ok(())
    }

    fn apply(&mut self, history: &History, entry: &CommittedEntry) -> Result<(), Violation> {
        self.asked.index_new_commands(history);
        self.effects.resize(history.operations.len(), None);
        self.state.model.reserve(history.operations.len());
        self.given_before.push(self.given.len());
        let Self { state, asked, ledger, effects, took_effect, given, opened, .. } = self;
        ledger.begin_entry(entry.index, entry.stamp);
        let apply = |queues: &mut QueueModel, effective: EffectiveCommand<'_>| {
            let EffectiveCommand { name, context, bytes, reply } = effective;
            let (id, command) = asked.find_and_verify_command(history, entry.index, name, bytes)?;
            took_effect.push(id);
            match effects[id].replace(AppliedCommand { index: entry.index, reply }) {
                None => {
                    ledger.record_changes(queues, None)?;
                    let reply = queues.apply_logged(context, command, bytes);
                    ledger.record_changes(queues, Some((command, &reply))).map(|()| reply)
                }
                Some(before) => Err(took_effect_twice(history, id, [before.index, entry.index])),
            }
        };
        state.apply_entry(entry, apply, |block, took_effect, reply| match reply {
            BlockReply::Opened(session) => drop(opened.insert(session)),
            BlockReply::Closed => {}
            BlockReply::Results(results) => {
                let is_known = took_effect == results.len();
                given.push(ExpectedAnswer { block, results, is_known });
            }
        })?;
        ledger.end_entry(&mut state.model.queues)
    }

    /// Checks the reply to a block (batch of commands): the log entry that it names must contain the block, and
    /// applying that entry must give the same results.
    ///
    /// # Errors
    /// [`Rule::NothingLost`] or [`Rule::Linearizability`].
    pub fn check_answer(
        &self,
        history: &History,
        log: &CommittedLog,
        answer: &Answer,
    ) -> Result<(), Violation> {
        let index = answer.index;
        let Some(entry) = log.entry(index).filter(|_| index <= self.last_index()) else {
            let last = self.last_index();
            let explanation =
                format!("a client was answered from entry {index}; the log ends at {last}");
            let violation = Violation::new(Rule::NothingLost, answer.at_us, explanation);
            return Err(violation.about(history, self.answered_operations(history, answer)));
        };
        let ordinal = usize::try_from(index.0).expect("there is such an entry");
        let end = self.given_before.get(ordinal).copied().unwrap_or(self.given.len());
        let given = &self.given[self.given_before[ordinal - 1]..end];
        // A block that arrived twice may be in the entry twice; either copy may match.
        if given.iter().any(|given| self.matches_expected(given, &entry.payload, answer)) {
            return Ok(());
        }
        let broken =
            given.iter().find_map(|given| self.pool_violation(given, &entry.payload, answer));
        if let Some((rule, explanation)) = broken {
            let violation = Violation::new(rule, answer.at_us, explanation);
            return Err(violation.about(history, self.answered_operations(history, answer)));
        }
        let same_block = given.iter().find(|it| entry.payload[it.block.clone()] == *answer.block);
        let explanation = same_block
            .and_then(|it| self.first_wrong_result(history, it, answer))
            .unwrap_or_else(|| {
                format!(
                    "a client got {} results from entry {index}, which holds no such block",
                    answer.results.len()
                )
            });
        Err(violation(answer.at_us, explanation)
            .about(history, self.answered_operations(history, answer)))
    }

    fn first_wrong_result(
        &self,
        history: &History,
        given: &ExpectedAnswer,
        answer: &Answer,
    ) -> Option<String> {
        let expected = self.model().results()[given.results.clone()].iter();
        let expected = expected.map(|it| it.map(|reply| self.model().reply(reply).clone()));
        let mut all = expected.zip(&answer.results).zip(self.answered_operations(history, answer));
        let (results, operation) = all.find(|((expected, actual), _)| expected != *actual)?;
        let difference = match results {
            (Ok(expected), Ok(actual)) => difference::between_replies(&expected, actual),
            (expected, actual) => difference::between(&expected, actual),
        };
        let (client, request) = (operation.client, format::action(&operation.action));
        Some(format!("client {client}, `{request}` in entry {}: {difference}", answer.index))
    }

    fn pool_violation(
        &self,
        given: &ExpectedAnswer,
        payload: &[u8],
        answer: &Answer,
    ) -> Option<(Rule, String)> {
        let results = &self.state.model.results()[given.results.clone()];
        let mut both = answer.results.iter().zip(results);
        (payload[given.block.clone()] == *answer.block).then_some(())?;
        both.find_map(|(told, given)| {
            pools::violation_if_not_refused(
                told.as_ref().ok()?,
                self.state.model.reply(given.ok()?),
            )
        })
    }

    fn matches_expected(&self, given: &ExpectedAnswer, payload: &[u8], answer: &Answer) -> bool {
        let results = &self.state.model.results()[given.results.clone()];
        let is_equal = |(told, given): (&Result<Reply, _>, &CommandReply)| match (told, given) {
            (Ok(told), Ok(given)) => told == self.state.model.reply(*given),
            (Err(told), Err(given)) => told == given,
            (Ok(_), Err(_)) | (Err(_), Ok(_)) => false,
        };
        let (found, asked) = (&payload[given.block.clone()], &*answer.block);
        let compared = if given.is_known { BLOCK_HEADER_BYTES } else { found.len() };
        found.len() == asked.len()
            && found[..compared] == asked[..compared]
            && answer.results.len() == results.len()
            && answer.results.iter().zip(results).all(is_equal)
    }

    /// The operations in the history whose commands were in the batch that this answer replies to.
    fn answered_operations<'h>(
        &self,
        history: &'h History,
        answer: &Answer,
    ) -> impl Iterator<Item = &'h Operation> {
        let block = Block::parse(&answer.block).ok();
        let names = block.into_iter().flat_map(|block| {
            let sequences = (block.first_sequence.0..).take(block.len());
            sequences.map(move |sequence| (block.session, Sequence(sequence)))
        });
        names.filter_map(|name| Some(&history.operations[self.asked.operation(name)?]))
    }

    /// Checks the outcomes that clients recorded: every answered command must have taken effect with exactly that
    /// reply, and every session must have been opened for exactly one client.
    ///
    /// # Errors
    /// As [`replay`].
    pub fn check_told(&self, history: &History) -> Result<(), Violation> {
        for (id, operation) in history.operations.iter().enumerate() {
            let (Some(command), Outcome::Replied { index, reply, .. }) =
                (operation.command, &operation.outcome)
            else {
                continue;
            };
            let (session, sequence) = command;
            match self.effects.get(id).and_then(Option::as_ref) {
                None => {
                    return Err(Violation::new(
                        Rule::NothingLost,
                        operation.returned_us,
                        format!(
                            "command {sequence} of session {session} was answered from entry \
                             {index} and is not in the log: {}",
                            format::action(&operation.action)
                        ),
                    )
                    .about(history, [operation]));
                }
                Some(effect)
                    if self.state.model.reply(effect.reply) != reply || effect.index > *index =>
                {
                    return Err(violation(
                        operation.returned_us,
                        format!(
                            "`{}` took effect at entry {} and was answered from entry {index}: {}",
                            format::action(&operation.action),
                            effect.index,
                            difference::between_replies(self.model().reply(effect.reply), reply)
                        ),
                    )
                    .about(history, [operation]));
                }
                Some(_) => {}
            }
        }
        self.check_sessions(history)
    }

    fn check_sessions(&self, history: &History) -> Result<(), Violation> {
        let mut told = BTreeMap::new();
        for opened in &history.sessions {
            let (session, client) = (opened.session, opened.client);
            if !self.opened.contains(&session) {
                let explanation = format!(
                    "client {client} was given session {session}, which the log never opened"
                );
                return Err(Violation::new(Rule::NothingLost, opened.at_us, explanation));
            }
            if let Some(other) = told.insert(session, client) {
                let explanation =
                    format!("clients {other} and {client} were both given session {session}");
                return Err(Violation::new(Rule::ExactlyOnce, opened.at_us, explanation));
            }
        }
        Ok(())
    }
}

fn took_effect_twice(history: &History, id: OperationId, entries: [LogIndex; 2]) -> Violation {
    let operation = &history.operations[id];
    let [first, second] = entries;
    let explanation = format!(
        "command {:?} of client {} took effect at entries {first} and {second}",
        operation.command, operation.client
    );
    Violation::new(Rule::ExactlyOnce, operation.invoked_us, explanation).about(history, [operation])
}
