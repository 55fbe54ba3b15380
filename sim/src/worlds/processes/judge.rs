//! Checks a real-process run against all rules, using the committed log from the nodes' data directories and the client
//! history that the proxy recorded.
//!
//! The most up-to-date log serves as the committed log, because it has every committed entry (Raft §5.4.1). If the
//! cluster has converged, it is cut at the common applied index, and all other logs must match up to there. Otherwise
//! it may end in uncommitted entries, which is harmless: no client was answered from them.
//! Next: `crate::oracle` for the rules.

use super::nodes::Member;
use crate::checkers::oracle::committed::check_logs_match;
use crate::checkers::oracle::model::Model;
use crate::checkers::oracle::{Rule, Violation, check_history, nothing_lost, stamps};
use crate::checkers::outcome::Verdict;
use crate::history::{Action, CommittedEntry, CommittedLog, History, OperationId, Request};
use crate::scenario::Scenario;
use crate::worlds::real_nodes::verdict::{apply, look_up};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, NodeId};
use engine::record::Record;
use queues::{Query, Reply};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

/// The data collected from a run, which the oracles check.
#[derive(Clone, Debug)]
pub struct Evidence {
    /// The clients' requests and the nodes' responses.
    pub history: History,
    /// The committed log, read from the nodes' data directories.
    pub log: CommittedLog,
    /// The dedup window of all nodes.
    pub dedup_window_millis: u64,
    /// The session limit of all nodes.
    pub sessions_max: usize,
    /// Each node's replies to the final reads of its queues, made after it applied the last entry; empty if the cluster
    /// has not converged.
    pub answers: Vec<(NodeId, Vec<(Query, Reply)>)>,
    /// When the processes were killed, microseconds.
    pub at_us: u64,
}

/// Checks a run against all rules.
///
/// # Errors
/// The first rule that does not hold.
pub fn judge(evidence: &Evidence) -> Result<(), Violation> {
    let Evidence { history, log, dedup_window_millis, sessions_max, answers, at_us } = evidence;
    let model = check_history(history, Some(log), *dedup_window_millis, *sessions_max)?;
    let model = model.expect("there was a log");
    for (node, contents) in answers {
        nothing_lost::check(*at_us, *node, &model, |query| look_up(contents, query))?;
    }
    Ok(())
}

/// The client library may send a no-op (placeholder) under the session and sequence of an abandoned command. For each
/// such operation, records in the history which of the two took effect in the log. If neither did, the operation is
/// unchanged.
pub(super) fn resolve_placeholders(
    evidence: &mut Evidence,
    placeholders: &BTreeMap<OperationId, Vec<Request>>,
) {
    let mut model = Model::new(evidence.dedup_window_millis, evidence.sessions_max);
    // Stop at a malformed entry; `check_history` reports it as an integrity violation.
    let effects = evidence.log.entries().iter().map_while(|entry| apply(&mut model, entry).ok());
    let mut commands: BTreeMap<_, Request> =
        effects.flatten().map(|it| ((it.session, it.sequence), it.command)).collect();
    for (operation, others) in placeholders {
        let operation = &mut evidence.history.operations[*operation];
        let effective = operation.command.and_then(|name| commands.remove(&name));
        if let Some(command) = effective.filter(|command| others.contains(command)) {
            operation.action = Action::Command(command);
        }
    }
}

/// Reads the committed log from the nodes' disks and compares them, up to `settled` if the cluster has converged.
pub(super) fn committed_log(
    at_us: u64,
    members: &[Member],
    settled: Option<LogIndex>,
) -> Result<CommittedLog, Violation> {
    let mut logs = Vec::new();
    for member in members {
        let records = member.records();
        let records = records.map_err(|what| Violation::new(Rule::Recovery, at_us, what))?;
        logs.push((NodeId(member.node), records));
    }
    let up_to_date = |(_, records): &&(NodeId, Vec<Record>)| {
        records.last().map(|record| (record.term(), record.index()))
    };
    let Some((node, records)) = logs.iter().max_by_key(up_to_date) else {
        return Ok(CommittedLog::default());
    };
    let record_at = |records: &[Record], index: LogIndex| -> Option<Record> {
        records.get(usize::try_from(index.0.checked_sub(1)?).ok()?).cloned()
    };
    for (other, others) in logs.iter().filter(|(other, _)| other != node) {
        let range = 1..=records.len().max(others.len()) as u64;
        check_logs_match(at_us, (*node, *other), range, |index| {
            let term = |records: &[Record]| record_at(records, index).map(|record| record.term());
            (term(records), term(others))
        })?;
        for index in (1..=settled.map_or(0, |settled| settled.0)).map(LogIndex) {
            let content = |records: &[Record]| {
                let record = record_at(records, index)?;
                let payload = record.payload().to_vec();
                Some((record.index(), record.term(), record.hlc(), record.kind(), payload))
            };
            if content(records).is_none() || content(records) != content(others) {
                let what = format!(
                    "nodes {node} and {other} had applied entry {index}, and their disks differ \
                     in it: {:?} and {:?}",
                    record_at(records, index),
                    record_at(others, index)
                );
                return Err(Violation::new(Rule::CommittedStays, at_us, what));
            }
        }
    }
    let mut log = CommittedLog::default();
    let mut before = Hlc::ZERO;
    let is_settled = |record: &&Record| settled.is_none_or(|settled| record.index() <= settled);
    for record in records.iter().take_while(is_settled) {
        let (index, term, stamp) = (record.index(), record.term(), record.hlc());
        if index != log.last_index().next() {
            let what = format!("node {node} has entry {index} after {}", log.last_index());
            return Err(Violation::new(Rule::Recovery, at_us, what));
        }
        stamps::check_step(at_us, index, before, stamp)?;
        before = stamp;
        let len = u32::try_from(record.payload().len()).expect("payloads are bounded by 32 bits");
        let payload = record.payload_slice(0, len).expect("a payload contains itself");
        log.push(CommittedEntry { index, term, stamp, kind: record.kind(), payload });
    }
    Ok(log)
}

/// Writes the scenario, the verdict and the history as text files next to the data directories, for debugging.
pub(super) fn write_evidence(
    home: &Path,
    scenario: &Scenario,
    evidence: &Evidence,
    verdict: &Verdict,
) {
    let mut text = format!("{verdict}\n\n");
    for (number, operation) in evidence.history.operations.iter().enumerate() {
        // Writing to a string does not fail.
        let _ = writeln!(text, "{number}: {operation:?}");
    }
    let mut log = String::new();
    for entry in evidence.log.entries() {
        let _ = writeln!(log, "{entry:?}");
    }
    for (name, text) in
        [("history.txt", text), ("log.txt", log), ("scenario.toml", scenario.to_text())]
    {
        if let Err(error) = std::fs::write(home.join(name), text) {
            eprintln!("cannot write {name} to {}: {error}", home.display());
        }
    }
}
