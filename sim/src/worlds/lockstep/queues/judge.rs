//! Checks the answers of nodes against the reference model during the run.
//!
//! Owns the model, which applies each entry when the first node does. An answer to a block is checked when it reaches
//! its client, and a read when a node answers it. Reads of states that the model has already passed are checked by a
//! second model, which trails the slowest node. Reads of still older states, after a restart, are checked at the end of
//! the run.
//! Next: `oracle::replay` for what is compared.

use crate::checkers::oracle::model::Model;
use crate::checkers::oracle::replay::{Replay, State};
use crate::checkers::oracle::{self, Rule, Violation, precedence, stale_reads};
use crate::history::{
    Action, Answer, CommittedEntry, CommittedLog, History, Operation, OperationId,
};
use crate::scenario::EngineSettings;
use crate::trace::format;
use crate::worlds::lockstep::world::CheckResult;
use engine::ids::LogIndex;
use queues::Reply;
use std::collections::BTreeMap;

/// An answered read whose check is deferred, because the reference model is already past its log index.
#[derive(Debug)]
struct DeferredRead {
    read: OperationId,
    reply: Reply,
    at_us: u64,
}

/// Unchecked reads, ordered by the log index that they were answered at, then by the order of the answers.
type DeferredReads = BTreeMap<(LogIndex, u64), DeferredRead>;

/// Checks answers against the reference model while a run is in progress.
#[derive(Debug)]
pub(super) struct ModelOracle {
    replay: Replay,
    dedup_window_millis: u64,
    sessions_max: usize,
    /// When each entry was first applied by any node, microseconds.
    applied_us: Vec<u64>,
    /// How many of the history's answers have been checked.
    answers: usize,
    /// A second reference model, kept at or behind the slowest node's applied index, to check reads of older states.
    behind: State,
    /// Reads that were answered at an index that the model had already passed, and so are checked later.
    late_reads: DeferredReads,
    late_reads_total: u64,
}

impl ModelOracle {
    /// Creates the oracle with an empty reference model.
    pub(super) fn new(engine: &EngineSettings) -> Self {
        let (dedup_window_millis, sessions_max) = (engine.dedup_window_millis, engine.sessions_max);
        Self {
            replay: Replay::new(dedup_window_millis, sessions_max),
            behind: State::new(dedup_window_millis, sessions_max),
            dedup_window_millis,
            sessions_max,
            applied_us: Vec::new(),
            answers: 0,
            late_reads: DeferredReads::new(),
            late_reads_total: 0,
        }
    }

    pub(super) fn model(&self) -> &Model {
        self.replay.model()
    }

    /// Applies new entries, and checks new answers.
    ///
    /// # Errors
    /// As [`oracle::check_history`].
    pub(super) fn check_new_entries(
        &mut self,
        now_us: u64,
        history: &History,
        log: &CommittedLog,
    ) -> CheckResult {
        let answers = &history.answers[self.answers..];
        self.answers = history.answers.len();
        self.check_entries_up_to(now_us, history, log, log.last_index(), answers)
    }

    /// Applies the entries up to `last`, and checks `answers`.
    fn check_entries_up_to(
        &mut self,
        now_us: u64,
        history: &History,
        log: &CommittedLog,
        last: LogIndex,
        answers: &[Answer],
    ) -> CheckResult {
        self.applied_us.resize(usize::try_from(last.0).expect("it is in memory"), now_us);
        let followed = self.replay.follow_to(history, log, last);
        let mut answers = answers.iter();
        let judged = followed
            .and_then(|()| answers.try_for_each(|it| self.replay.check_answer(history, log, it)));
        judged.map_err(|violation| self.most_specific_violation(now_us, history, violation))
    }

    /// Prefers the violation of a specific rule, which explains more than a mismatch with the model.
    fn most_specific_violation(
        &self,
        now_us: u64,
        history: &History,
        violation: Violation,
    ) -> Violation {
        let narrower = oracle::check_client_visible_rules(history, self.dedup_window_millis).err();
        Violation { at_us: now_us, ..narrower.unwrap_or(violation) }
    }

    /// Checks a read of the state after entry `at`. Unless it is a stale read, it must include every entry that any
    /// node had applied when it was invoked.
    ///
    /// # Errors
    /// [`Rule::Linearizability`].
    pub(super) fn check_read(
        &mut self,
        now_us: u64,
        history: &History,
        read: OperationId,
        at: LogIndex,
        reply: &Reply,
    ) -> CheckResult {
        let operation = &history.operations[read];
        let is_before = |applied_us: &u64| *applied_us < operation.invoked_us;
        let applied = LogIndex(self.applied_us.partition_point(is_before) as u64);
        if at < applied && matches!(operation.action, Action::Query(_)) {
            let explanation = format!(
                "client {} reads the state after entry {at}, and {applied} was applied before it asked: {}",
                operation.client,
                format::action(&operation.action)
            );
            let violation = Violation::new(Rule::Linearizability, now_us, explanation);
            return Err(violation.about(history, [operation]));
        }
        if at == self.replay.last_index() {
            let judged = self.replay.state().check_read(history, read, reply, now_us);
            return judged
                .map_err(|violation| self.most_specific_violation(now_us, history, violation));
        }
        let late = DeferredRead { read, reply: reply.clone(), at_us: now_us };
        self.late_reads.insert((at, self.late_reads_total), late);
        self.late_reads_total += 1;
        Ok(())
    }

    /// Checks the deferred reads up to `slowest()`, the lowest applied index among running nodes. No node shows an
    /// earlier state again unless it restarts.
    ///
    /// # Errors
    /// [`Rule::Linearizability`].
    pub(super) fn check_reads_up_to_slowest(
        &mut self,
        history: &History,
        log: &CommittedLog,
        slowest: impl FnOnce() -> LogIndex,
    ) -> CheckResult {
        let is_due = |(index, _): &(LogIndex, u64)| *index >= self.behind.last_index();
        if !self.late_reads.keys().next_back().is_some_and(is_due) {
            return Ok(());
        }
        let (first, end) = (self.behind.last_index(), slowest().next());
        if first >= end {
            return Ok(());
        }
        let mut due = self.late_reads.split_off(&(first, 0));
        self.late_reads.append(&mut due.split_off(&(end, 0)));
        check_deferred_reads(&mut self.behind, &self.replay, history, log, &due)
    }

    /// Runs the checks that need the whole run.
    ///
    /// # Errors
    /// As [`oracle::check_history`].
    pub(super) fn finish(&self, history: &History, log: &CommittedLog) -> CheckResult<&Model> {
        oracle::check_client_guarantees_with(history, log.entries(), self.dedup_window_millis)?;
        stale_reads::check(history, log)?;
        let mut again = State::new(self.dedup_window_millis, self.sessions_max);
        check_deferred_reads(&mut again, &self.replay, history, log, &self.late_reads)?;
        self.replay.check_told(history)?;
        precedence::check(history, |id| self.replay.index_of(id))?;
        Ok(self.replay.model())
    }
}

/// Rechecks a finished run as if it were in progress: applies the log entry by entry, and checks the answers given at
/// each index. Sorts the answers by index.
///
/// # Errors
/// The first rule that does not hold.
pub fn judge_again(
    engine: &EngineSettings,
    history: &mut History,
    log: &CommittedLog,
) -> Result<(), Violation> {
    // Apply times are not recorded, so no entry counts as applied before a read was invoked.
    let now_us = u64::MAX;
    history.answers.sort_by_key(|answer| answer.index);
    let history = &*history;
    let is_read = |operation: &Operation| !matches!(operation.action, Action::Command(_));
    let reads = history.operations.iter().enumerate().filter(|(_, operation)| is_read(operation));
    let reads = reads.filter_map(|(id, operation)| Some((operation.reply()?.0, id)));
    let mut reads: Vec<(LogIndex, OperationId)> = reads.collect();
    reads.sort_unstable();
    let mut reads = reads.into_iter().peekable();
    let (mut judge, mut answers) = (ModelOracle::new(engine), &*history.answers);
    for CommittedEntry { index, .. } in log.entries() {
        let due = answers.iter().take_while(|answer| answer.index <= *index).count();
        let (due, later) = answers.split_at(due);
        answers = later;
        judge.check_entries_up_to(now_us, history, log, *index, due)?;
        while let Some((_, read)) = reads.next_if(|(at, _)| at <= index) {
            let (at, reply) = history.operations[read].reply().expect("it was answered");
            judge.check_read(now_us, history, read, at, reply)?;
        }
    }
    judge.finish(history, log).map(drop)
}

/// Advances the model `behind` to each read's index and checks the read. That model must not already be past the first
/// read's index.
fn check_deferred_reads(
    behind: &mut State,
    replay: &Replay,
    history: &History,
    log: &CommittedLog,
    reads: &DeferredReads,
) -> CheckResult {
    reads.iter().try_for_each(|((index, _), DeferredRead { read, reply, at_us })| {
        behind.follow_to(replay, history, log, *index)?;
        behind.check_read(history, *read, reply, *at_us)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Answer, CommittedEntry};
    use crate::scenario::Scenario;
    use crate::trace::Trace;
    use crate::worlds::lockstep::{Run, run_traced};
    use bytes::Bytes;
    use engine::hlc::Hlc;
    use engine::ids::{Sequence, SessionId, Term};
    use engine::record::EntryKind;
    use engine::session::block::BlockBuilder;
    use queues::{Command, Query};

    fn commit(log: &mut CommittedLog, block: &[u8]) {
        let index = log.last_index().next();
        let len = u32::try_from(block.len()).expect("small").to_le_bytes();
        log.push(CommittedEntry {
            index,
            term: Term(1),
            stamp: Hlc(index.0),
            kind: EntryKind::Commands,
            payload: Bytes::from([&len, block].concat()),
        });
    }

    /// Builds a small test run: a new session purges a queue that does not exist; then a client reads that queue.
    fn run() -> (ModelOracle, History, CommittedLog, Answer, OperationId) {
        let (mut history, mut log) = (History::default(), CommittedLog::default());
        commit(&mut log, &BlockBuilder::open_session());
        let purge = Command::Purge { queue: "q".to_owned() };
        let name = (SessionId(1), Sequence(1));
        let mut block = BlockBuilder::commands(name.0, name.1, name.1);
        block.push_with(|out| purge.encode_into(out));
        let block = Bytes::from(block.finish());
        commit(&mut log, &block);
        history.invoke(0, 1, Some(name), Action::Command(purge.into()));
        let query = Query::Available { queue: "q".to_owned() };
        let read = history.invoke(0, 1, None, Action::StaleQuery(query.into()));
        let results = vec![Ok(Reply::Purged(0))];
        let answer = Answer { at_us: 2, index: LogIndex(2), block, results };
        let mut judge = ModelOracle::new(&EngineSettings::default());
        judge.check_new_entries(2, &history, &log).expect("it was asked for");
        (judge, history, log, answer, read)
    }

    #[test]
    fn a_wrong_answer_ends_the_run_when_its_client_has_it() {
        let (mut judge, mut history, log, answer, _) = run();
        history.answers.push(answer.clone());
        assert_eq!(judge.check_new_entries(3, &history, &log), Ok(()));
        history.answers.push(Answer { results: vec![Ok(Reply::Purged(1))], ..answer });
        let violation = judge.check_new_entries(4, &history, &log).expect_err("nothing was there");
        assert_eq!((violation.rule, violation.at_us), (Rule::Linearizability, 4));
        assert_eq!(violation.about, [0]);
    }

    #[test]
    fn an_answer_to_a_block_that_its_entry_does_not_hold_ends_the_run() {
        let (mut judge, mut history, log, answer, _) = run();
        let mut other = BlockBuilder::commands(SessionId(1), Sequence(2), Sequence(1));
        other.push_with(|out| Command::Purge { queue: "q".to_owned() }.encode_into(out));
        history.answers.push(Answer { block: Bytes::from(other.finish()), ..answer });
        let violation =
            judge.check_new_entries(3, &history, &log).expect_err("only the first is there");
        assert_eq!(violation.rule, Rule::Linearizability);
    }

    #[test]
    fn a_read_is_judged_at_once_or_when_all_nodes_are_there_or_at_the_end() {
        let (mut judge, history, log, _, read) = run();
        let wrong = Reply::Available(true);
        assert!(judge.check_read(3, &history, read, LogIndex(2), &wrong).is_err());
        assert_eq!(judge.check_read(3, &history, read, LogIndex(1), &wrong), Ok(()));
        assert_eq!(judge.check_reads_up_to_slowest(&history, &log, || LogIndex(0)), Ok(()));
        let violation = judge.finish(&history, &log).expect_err("nothing was there either");
        assert_eq!((violation.rule, violation.at_us), (Rule::Linearizability, 3));
        assert_eq!(judge.check_reads_up_to_slowest(&history, &log, || LogIndex(1)), Err(violation));
    }

    #[test]
    fn a_read_of_a_node_that_went_back_is_judged_at_the_end() {
        let (mut judge, history, log, _, read) = run();
        let (right, wrong) = (Reply::Available(false), Reply::Available(true));
        assert_eq!(judge.check_read(3, &history, read, LogIndex(1), &right), Ok(()));
        assert_eq!(judge.check_reads_up_to_slowest(&history, &log, || LogIndex(2)), Ok(()));
        assert_eq!(judge.check_read(4, &history, read, LogIndex(0), &wrong), Ok(()));
        assert_eq!(judge.check_reads_up_to_slowest(&history, &log, || LogIndex(2)), Ok(()));
        assert!(judge.finish(&history, &log).is_err());
    }

    #[test]
    fn a_finished_run_is_judged_as_it_was() {
        let scenario = Scenario::from_seed(1);
        let Run { mut history, log, .. } = run_traced(&scenario, Trace::hash_only());
        let _lowered = scenario.apply_lowered_bounds();
        assert_eq!(judge_again(&scenario.engine, &mut history, &log), Ok(()));
        let answer = history.answers.iter_mut().rfind(|answer| !answer.results.is_empty());
        answer.expect("clients were answered").results.clear();
        assert!(judge_again(&scenario.engine, &mut history, &log).is_err());
    }

    #[test]
    fn a_read_sees_what_was_applied_before_it_was_asked_for() {
        let (mut judge, mut history, _, _, _) = run();
        let query = Query::Available { queue: "q".to_owned() };
        let mut ask = |at_us, action: fn(_) -> Action| {
            let read = history.invoke(0, at_us, None, action(query.clone().into()));
            judge.check_read(4, &history, read, LogIndex(1), &Reply::Available(false))
        };
        assert_eq!(ask(2, Action::Query), Ok(()), "applied at the same time");
        assert_eq!(ask(3, Action::StaleQuery), Ok(()));
        let violation = ask(3, Action::Query).expect_err("entry 2 was applied");
        assert_eq!(violation.rule, Rule::Linearizability);
    }
}
