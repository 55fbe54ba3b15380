//! The conservation rule accepts correct queues, and rejects queues that remove a message without a valid reason.

use super::Ledger;
use crate::checkers::oracle::queues::QueueModel;
use crate::scenario::Workload;
use crate::workloads::workload::Generator;
use engine::agreement::{Agreement, LEVEL_IDEMPOTENT_CALLS, LEVEL_OPERATIONS};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Term};
use engine::limits::Limits;
use engine::state_machine::CommandContext;

/// Runs a script of queue operations, 10 ms apart, on a model at feature level `level`, and checks it against the
/// guarantees of the newest level. A line `asked => done` simulates a bug: the client requests `asked`, but the model
/// performs `done`.
fn check_script(level: u16, script: &str) -> Result<(), String> {
    let (mut model, mut ledger) = (QueueModel::new(1_000), Ledger::default());
    let mut generator = Generator::new(1, 0, &Workload::default());
    let mut agreement = Agreement::newest(&Limits::default());
    agreement.level = level;
    model.agree(&agreement);
    model.take_journal();
    ledger.level_supports_idempotent_calls = true;
    (1..)
        .zip(script.split("; "))
        .try_for_each(|(step, line)| {
            let tasks = <[&str; 2]>::from(line.split_once(" => ").unwrap_or((line, line)));
            let [asked, done] = tasks.map(|task| {
                let is_whole = task.starts_with("topic") || task.starts_with("transact");
                let line = if is_whole { task.to_owned() } else { format!("on q0 {task}") };
                generator.plan(&line.parse().expect(task)).expect(task).request
            });
            let (index, log_time) = (LogIndex(step), Hlc::from_millis(10 * step));
            ledger.begin_entry(index, log_time);
            model.advance(index, log_time);
            ledger.record_changes(&mut model, None)?;
            let reply =
                model.apply(CommandContext { term: Term(1), index, log_time, offset: 0 }, &done);
            generator.observe(&asked, &reply);
            ledger.record_changes(&mut model, Some((&asked, &reply)))?;
            ledger.end_entry(&mut model)
        })
        .map_err(|violation| violation.explanation)
}

#[test]
fn the_losses_of_the_level_before_are_noticed() {
    let wait = "cancel; cancel; cancel; cancel";
    for (script, why) in [
        ("create limit 15 ms; send m0.1 after 30 ms", "before anybody"),
        ("create limit 15 ms; send m0.1 after 10 ms", "only from"),
        (
            "create limit 35 ms; send m0.1; receive 1 for 99 ms; settle release after 30 ms",
            "before anybody",
        ),
        ("create limit 15 ms; send m0.1; receive 1 for 30 ms", "its first receiver"),
        ("create paused limit 15 ms; send m0.1", "before anybody"),
        ("create grouped limit 15 ms; send m0.1; receive 1 for 99 ms; send m0.2", "before anybody"),
        ("create limit 1 messages; send m0.1 after 30 ms; send m0.2", "to make room"),
    ] {
        let script = format!("{script}; {wait}");
        let explanation = check_script(LEVEL_OPERATIONS, &script).expect_err(&script);
        assert!(explanation.contains(why), "{script}: {explanation}");
        assert_eq!(check_script(LEVEL_IDEMPOTENT_CALLS, &script), Ok(()), "{script}");
    }
}

#[test]
fn a_removal_that_nobody_asked_for_is_noticed() {
    for script in [
        "send m0.1; cancel => purge",
        "send m0.1; receive 1 for 99 ms => receive 1",
        "send m0.1; receive 1 for 99 ms; settle release after 0 ms => settle acknowledge",
        "send m0.1; send m0.2; as-of 1 purge => purge",
        "topic t0 subscribe q0; transact send t0 m0.1; topic t0 seek q0 now => topic t0 seek q0 now purge",
        "send m0.1; receive 1 for 99 ms; transact settle return => transact settle acknowledge",
    ] {
        let explanation = check_script(LEVEL_IDEMPOTENT_CALLS, script).expect_err(script);
        assert!(explanation.contains("left \"q0\""), "{script}: {explanation}");
    }
}

#[test]
fn a_transaction_that_does_half_of_its_work_is_noticed() {
    let start = "send m0.1; receive 1 for 99 ms";
    let whole = "transact settle acknowledge send q1 m0.2";
    assert_eq!(check_script(LEVEL_IDEMPOTENT_CALLS, &format!("{start}; {whole}")), Ok(()));
    let script = format!("{start}; {whole} => transact send q1 m0.2");
    let explanation = check_script(LEVEL_IDEMPOTENT_CALLS, &script).expect_err("the input stays");
    assert!(explanation.contains("was settled, and has not changed"), "{explanation}");
    let script = "transact send t9 m0.1 => send m0.1";
    let explanation =
        check_script(LEVEL_IDEMPOTENT_CALLS, script).expect_err("nothing was committed");
    assert!(explanation.contains("a transaction that was refused"), "{explanation}");
}
