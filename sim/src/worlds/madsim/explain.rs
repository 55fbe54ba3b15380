//! Checks that the committed log accounts for the result of every client library call.
//!
//! The library hides a command's session and sequence, but the log shows every command that took effect, and when. So
//! each such command is matched with a call that had the same content, was in flight at that time, and got the same
//! reply. A read reports the index at which it was answered. That must have been the last applied index at some moment
//! during the call; for a stale read it may be older. Matched calls go into a [`History`], which the oracles shared by
//! all runners check. Anything unexplained is itself a violation:
//!
//! - an answered command that is not in the log was lost or never executed;
//! - a read that does not match the state at its index was stale or returned false data;
//! - an effect without a call was applied twice, or despite a rejection (`oracle::replay` finds no sender for it).
//!
//! Uses only the calls and the log, never a node's state. Next: `matching` for the search, `oracle::check_history` for
//! the judgement.

use super::calls::{Call, CallResult, EffectiveCommand, without_lengths};
use super::matching::CallMatching;
use crate::checkers::oracle::model::Model;
use crate::checkers::oracle::{Rule, Violation};
use crate::history::{Action, CommittedLog, History, Operation, Outcome, Request, StaleRead};
use crate::support::difference;
use crate::trace::format;
use crate::worlds::real_nodes::library::receive_reply;
use crate::worlds::real_nodes::verdict::apply;
use engine::ids::LogIndex;
use queues::{Command, Query, Reply};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The result of replaying the log.
struct LogReplay {
    /// For each read, the last reply of the model that differs from the one it got.
    other_replies: BTreeMap<usize, Reply>,
    effects: Vec<EffectiveCommand>,
    /// The log index and the full reply of each correctly answered read, by call number.
    reads: BTreeMap<usize, (LogIndex, Reply)>,
}

/// Builds the history by matching `calls` with the log. `model` must be empty and have the same limits as the nodes.
///
/// # Errors
/// An answer that the log does not explain.
pub(super) fn build_history_from_log(
    calls: &[Call],
    log: &CommittedLog,
    applied_us: &[u64],
    model: Model,
) -> Result<History, Violation> {
    let explanation = replay(calls, log, applied_us, model)?;
    let matched = CallMatching::new(
        calls,
        &explanation.effects,
        &explanation.reads.keys().copied().collect(),
    );
    for (number, call) in calls.iter().enumerate().filter(|(_, call)| call.is_answered()) {
        let is_explained = match call.action {
            Action::Command(_) => {
                matched.effect_of(number).is_some() || explanation.reads.contains_key(&number)
            }
            Action::Query(_) | Action::StaleQuery(_) => explanation.reads.contains_key(&number),
        };
        if !is_explained {
            let expected =
                matched.unclaimed_reply_for(number).or(explanation.other_replies.get(&number));
            return Err(unexplained_call_violation(number, call, expected));
        }
    }
    Ok(write_history(calls, &explanation, &matched))
}

fn unexplained_call_violation(number: usize, call: &Call, expected: Option<&Reply>) -> Violation {
    let Call { client, action, invoked_us, returned_us, end, .. } = call;
    let (rule, why) = match action {
        Action::Command(_) => (Rule::NothingLost, "the log has no command with this reply then"),
        Action::Query(_) | Action::StaleQuery(_) => {
            (Rule::Linearizability, "this was not true there, or not new enough")
        }
    };
    let actual = end.reply().expect("the call was answered");
    let what = match expected {
        Some(expected) => difference::between_replies(expected, actual),
        None => format!("got {}, and {why}", format::reply(actual)),
    };
    let action = format::action(action);
    let what = format!(
        "call {number} of client {client}, `{action}` from {invoked_us} to {returned_us} us: {what}"
    );
    Violation::new(rule, *returned_us, what)
}

/// Replays the log on the model, and checks each read at its index.
fn replay(
    calls: &[Call],
    log: &CommittedLog,
    applied_us: &[u64],
    mut model: Model,
) -> Result<LogReplay, Violation> {
    let mut explanation =
        LogReplay { effects: Vec::new(), reads: BTreeMap::new(), other_replies: BTreeMap::new() };
    let reads = ReadsByIndex::new(calls, applied_us);
    reads.check(LogIndex::ZERO, &model, &mut explanation);
    for (entry, at_us) in log.entries().iter().zip(applied_us) {
        let malformed = |what| Violation::new(Rule::Integrity, *at_us, what);
        let effects = apply(&mut model, entry).map_err(malformed)?;
        explanation.effects.extend(effects.into_iter().map(|effect| EffectiveCommand {
            at_us: *at_us,
            index: entry.index,
            name: (effect.session, effect.sequence),
            command: effect.command,
            reply: effect.reply,
        }));
        reads.check(entry.index, &model, &mut explanation);
    }
    Ok(explanation)
}

/// Answered reads, by the index at which they were answered. A describe-queue call reports no index, so it is listed
/// under every index at which it may have been answered.
struct ReadsByIndex<'a>(BTreeMap<LogIndex, Vec<AnsweredRead<'a>>>);

/// The number of the call, its query and its reply.
type AnsweredRead<'a> = (usize, Cow<'a, Request>, &'a Reply);

impl<'a> ReadsByIndex<'a> {
    /// Collects the reads, omitting any whose index is impossible for the time of its call.
    fn new(calls: &'a [Call], applied_us: &[u64]) -> Self {
        let mut reads: BTreeMap<LogIndex, Vec<_>> = BTreeMap::new();
        for (number, call) in calls.iter().enumerate() {
            let Some(reply) = call.end.reply() else { continue };
            // A linearizable read must see every entry applied anywhere before the call. No read can see an entry that
            // was first applied after it returned.
            let applied_by = |us: u64| applied_us.partition_point(|at_us| *at_us <= us) as u64;
            let fresh = call.invoked_us.checked_sub(1).map_or(0, applied_by);
            let (query, reply, first) = match &call.action {
                Action::Query(query) => (Cow::Borrowed(query), reply, fresh),
                Action::StaleQuery(query) => (Cow::Borrowed(query), reply, 0),
                // A wait that ends without messages need not be in the log.
                Action::Command(Request::Command(Command::Receive { queue, .. }))
                    if call.is_waiting && *reply == receive_reply(&[]) =>
                {
                    let query = Query::Available { queue: queue.clone() };
                    (Cow::Owned(query.into()), &Reply::Available(false), fresh)
                }
                Action::Command(_) => continue,
            };
            let mut possible = first..=applied_by(call.returned_us);
            if let CallResult::Read { read, .. } = &call.end {
                possible = read.at.0.max(first)..=read.at.0.min(*possible.end());
            }
            for at in possible {
                reads.entry(LogIndex(at)).or_default().push((number, query.clone(), reply));
            }
        }
        Self(reads)
    }

    /// Compares the reads answered at `index` with the model's answers.
    fn check(&self, index: LogIndex, model: &Model, replay: &mut LogReplay) {
        for (number, query, reply) in self.0.get(&index).into_iter().flatten() {
            let expected = model.queues.read(query);
            if without_lengths(&expected) == **reply {
                replay.reads.entry(*number).or_insert((index, expected));
            } else {
                replay.other_replies.insert(*number, without_lengths(&expected));
            }
        }
    }
}

fn write_history(calls: &[Call], explanation: &LogReplay, matched: &CallMatching) -> History {
    let mut history = History::default();
    for (ordinal, client) in matched.background_effects() {
        let effect = &explanation.effects[ordinal];
        history.operations.push(Operation {
            client,
            command: Some(effect.name),
            action: Action::Command(effect.command.clone()),
            // No caller saw this command begin or end, so it is concurrent with all other operations.
            invoked_us: 0,
            returned_us: u64::MAX,
            outcome: Outcome::Unknown,
        });
    }
    for (number, call) in calls.iter().enumerate() {
        let mut operation = Operation {
            client: call.client,
            command: None,
            action: call.action.clone(),
            invoked_us: call.invoked_us,
            returned_us: call.latest_effect_us(),
            outcome: Outcome::Unknown,
        };
        if let Some(ordinal) = matched.effect_of(number) {
            let effect = &explanation.effects[ordinal];
            operation.command = Some(effect.name);
            operation.action = Action::Command(effect.command.clone());
            operation.outcome = outcome_of_call(call, effect.index, &effect.reply);
        } else if let Some((at, reply)) = explanation.reads.get(&number)
            && !call.is_waiting
        {
            operation.outcome = outcome_of_call(call, *at, reply);
            // Monotonicity cannot be checked if the answer may be from before or after a restart of the node.
            if let CallResult::Read { read, life } = &call.end
                && let (Some(log_time), Some(life)) = (read.log_time, *life)
            {
                let by = (read.node, life);
                let operation = history.operations.len();
                history.stale_reads.push(StaleRead { operation, by, log_time });
            }
        }
        history.operations.push(operation);
    }
    let History { operations, stale_reads, .. } = &mut history;
    stale_reads.sort_by_key(|read| operations[read.operation].returned_us);
    history
}

fn outcome_of_call(call: &Call, index: LogIndex, reply: &Reply) -> Outcome {
    if !call.is_answered() {
        return Outcome::Unknown;
    }
    Outcome::Replied { index, reply: reply.clone(), messages: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::Read;
    use engine::ids::{MessageId, NodeId};
    use queues::{Command, Query};

    fn explained(call: &Call) -> Result<History, Violation> {
        build_history_from_log(
            core::slice::from_ref(call),
            &CommittedLog::default(),
            &[],
            Model::new(1_000, 10),
        )
    }

    fn ended(action: Action, end: CallResult) -> Call {
        let mut call = Call::new(0, action, false, 10);
        call.record_result(20, end);
        call
    }

    #[test]
    fn an_answer_to_a_command_that_is_not_in_the_log_is_lost() {
        let purge = Action::Command(Command::Purge { queue: "q".to_owned() }.into());
        let answered = ended(purge.clone(), CallResult::Answered(Reply::Purged(0)));
        let violation = explained(&answered).expect_err("the log is empty");
        assert_eq!(violation.rule, Rule::NothingLost);
        assert!(explained(&ended(purge.clone(), CallResult::Unknown)).is_ok());
        assert!(explained(&ended(purge, CallResult::NoEffect("no".to_owned()))).is_ok());
    }

    fn read(action: Action, reply: Reply, at: u64) -> Call {
        let read = Read { value: reply, at: LogIndex(at), log_time: None, node: NodeId(1) };
        ended(action, CallResult::Read { read, life: None })
    }

    #[test]
    fn a_read_of_what_never_was_is_not_explained() {
        let get = Request::from(Query::Get { queue: "q".to_owned(), id: MessageId([1; 16]) });
        for get in [Action::Query(get.clone()), Action::StaleQuery(get)] {
            assert!(explained(&read(get.clone(), Reply::Got(None), 0)).is_ok());
            for (reply, at) in [(Reply::Available(true), 0), (Reply::Got(None), 1)] {
                let violation = explained(&read(get.clone(), reply, at));
                assert_eq!(violation.expect_err("the log is empty").rule, Rule::Linearizability);
            }
        }
    }

    #[test]
    fn only_a_read_for_which_any_state_will_do_may_be_older_than_its_call() {
        let list = Request::from(Query::List { after: None, max: 1 });
        let empty = Reply::Queues(Vec::new());
        // Entry 1 was applied somewhere before the call began, entry 2 while it was under way.
        let applied_us = [5, 15, 25];
        let is_seen = |action, at| {
            let call = read(action, empty.clone(), at);
            !ReadsByIndex::new(core::slice::from_ref(&call), &applied_us).0.is_empty()
        };
        let fresh = (0..=3).filter(|at| is_seen(Action::Query(list.clone()), *at));
        assert_eq!(fresh.collect::<Vec<_>>(), [1, 2]);
        let any = (0..=3).filter(|at| is_seen(Action::StaleQuery(list.clone()), *at));
        assert_eq!(any.collect::<Vec<_>>(), [0, 1, 2]);
    }
}
