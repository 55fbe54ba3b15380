//! Runs a checked-in simulator scenario on real node processes and checks the simulator's rules. Then tampers with the
//! recorded evidence, to show that the rules can fail.
//!
//! Runs in real time, and makes no assertions about timing.

use engine::ids::LogIndex;
use queues::{Command, Query, Reply};
use sim::history::{Action, CommittedLog, Operation, Outcome, Request};
use sim::oracle::Rule;
use sim::processes::{Evidence, judge, run_scenario};
use sim::scenario::Scenario;
use std::path::Path;
use std::sync::LazyLock;

/// The recording of one scenario run, which all tests share because a run takes seconds.
static EVIDENCE: LazyLock<Evidence> = LazyLock::new(|| {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../sim/scenarios/processes.toml");
    let scenario = Scenario::parse(&std::fs::read_to_string(file).unwrap()).unwrap();
    let report = run_scenario(&scenario, Path::new(env!("CARGO_BIN_EXE_posthasted"))).unwrap();
    let (verdict, kept) = (&report.outcome.verdict, &report.kept);
    assert!(verdict.is_ok(), "{verdict}; everything is kept in {kept:?}");
    assert_eq!(report.skipped.keys().collect::<Vec<_>>(), ["clock_jump"]);
    assert!(report.outcome.counts.lives >= 6, "all nodes were killed and came back");
    report.evidence.unwrap()
});

/// Lets the closure `doctor` tamper with the recorded run, and returns the rule that the checker then reports as
/// violated.
fn rule_violated_after_tampering(doctor: impl FnOnce(&mut Evidence)) -> Rule {
    let mut evidence = EVIDENCE.clone();
    doctor(&mut evidence);
    judge(&evidence).expect_err("the evidence is doctored").rule
}

/// Whether the operation is a receive that returned a message.
fn is_delivery(operation: &&mut Operation) -> bool {
    matches!(operation.reply(), Some((_, Reply::Received { deliveries, .. })) if !deliveries.is_empty())
}

#[test]
fn a_scenario_with_every_fault_supported_on_real_processes_breaks_no_rule() {
    let Evidence { history, log, answers, .. } = &*EVIDENCE;
    let is_send = |it: &&Operation| matches!(it.action.compact(), Some(Command::Send { .. }));
    let answered = history.operations.iter().filter(|it| it.reply().is_some());
    assert!(answered.filter(is_send).count() > 10, "clients were served");
    assert!(log.last_index() > LogIndex(10));
    assert_eq!(answers.len(), 3, "each node said what is in its queues");
}

#[test]
fn clients_replay_exactly_the_recorded_operations() {
    let text = "seed = 1\nnodes = 3\nfaults_ms = 5\nhealing_ms = 20000\n[workload]\nclients = 2\n\
                [tape]\noperations = [\"0.001 c0 send q0 m0.1 9 bytes\", \"0.002 c0 lease q0 1 for 900 ms\", \
                \"0.003 c1 list from n2\", \"0.004 c0 acknowledge 1\", \"0.004 c1 nack 1 after 0 ms\"]\n\
                messages = [\"n1>n2 vote 1 lost\"]\ndeeds = [\"0.001 transfer n2\"]\n";
    let scenario = Scenario::parse(text).unwrap();
    let report = run_scenario(&scenario, Path::new(env!("CARGO_BIN_EXE_posthasted"))).unwrap();
    assert!(report.outcome.verdict.is_ok(), "{}; see {:?}", report.outcome.verdict, report.kept);
    assert_eq!(report.skipped.keys().collect::<Vec<_>>(), ["tape.deeds", "tape.messages"]);
    assert_eq!(report.replaced.len(), 1, "{:?}", report.replaced);
    let operations = report.evidence.unwrap().history.operations;
    let of = |client| operations.iter().filter(move |it| it.client == client).map(|it| &it.action);
    let asked: Vec<_> = of(0).map(Action::compact).collect();
    assert!(
        matches!(
            asked[..],
            [
                Some(Command::Send { .. }),
                Some(Command::Receive { .. }),
                Some(Command::Acknowledge { .. }),
            ]
        ),
        "{asked:?}"
    );
    // The read is retried until there is a leader; the nack is skipped, as the client holds no message.
    let is_read =
        |action: &Action| matches!(action, Action::Query(Request::Query(Query::List { .. })));
    assert!(of(1).count() > 0 && of(1).all(is_read), "{:?}", of(1).collect::<Vec<_>>());
}

#[test]
fn an_acknowledged_entry_that_is_missing_from_the_disks_is_reported_as_a_loss() {
    let rule = rule_violated_after_tampering(|evidence| {
        let answered = evidence.history.answers.iter().map(|answer| answer.index);
        let last = answered.max().unwrap();
        let mut log = CommittedLog::default();
        let kept = evidence.log.entries().iter().take_while(|entry| entry.index < last);
        kept.for_each(|entry| log.push(entry.clone()));
        evidence.log = log;
    });
    assert_eq!(rule, Rule::NothingLost);
}

#[test]
fn a_delivery_that_contradicts_the_log_breaks_linearizability() {
    let rule = rule_violated_after_tampering(|evidence| {
        evidence.history.answers.clear();
        let operation = evidence.history.operations.iter_mut().find(is_delivery).unwrap();
        let Outcome::Replied { reply: Reply::Received { deliveries, .. }, .. } =
            &mut operation.outcome
        else {
            unreachable!("`is_delivery` matched this operation")
        };
        deliveries[0].attempt += 1;
    });
    assert_eq!(rule, Rule::Linearizability);
}

#[test]
fn a_command_that_nobody_sent_is_noticed_in_the_log() {
    let rule = rule_violated_after_tampering(|evidence| {
        let operations = &mut evidence.history.operations;
        let effective =
            operations.iter().position(|it| it.command.is_some() && it.reply().is_some());
        operations[effective.unwrap()].command = None;
    });
    assert_eq!(rule, Rule::Linearizability);
}

#[test]
fn a_final_queue_state_that_differs_is_reported_as_a_loss() {
    let rule = rule_violated_after_tampering(|evidence| {
        let (_, questions) = evidence.answers.last_mut().unwrap();
        questions.retain(|(_, reply)| !matches!(reply, Reply::Queues(_)));
    });
    assert_eq!(rule, Rule::NothingLost);
}
