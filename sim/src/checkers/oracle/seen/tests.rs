//! Each rule on operations rejects a history in which the queues did something other than what a client asked for.

use crate::checkers::oracle::check_client_guarantees;
use crate::checkers::oracle::queues::QueueModel;
use crate::fixtures::replied;
use crate::history::{Action, History};
use crate::scenario::Workload;
use crate::workloads::workload::Generator;
use engine::agreement::Agreement;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Sequence, SessionId, Term};
use engine::limits::Limits;
use engine::state_machine::CommandContext;

/// Runs a script of operations on one queue, 10 ms apart. For a line `asked => done` the client requests `asked`; if
/// `is_faulty`, the queue performs `done` instead.
fn check_script(script: &str, is_faulty: bool) -> Result<(), String> {
    let (mut history, mut model) = (History::default(), QueueModel::new(1_000));
    let mut generator = Generator::new(1, 0, &Workload::default());
    model.agree(&Agreement::newest(&Limits::default()));
    for (step, line) in (1..).zip(script.split("; ")) {
        let [asked, done] =
            <[&str; 2]>::from(line.split_once(" => ").unwrap_or((line, line))).map(|task| {
                generator.plan(&format!("on q0 {task}").parse().expect(task)).expect(task).request
            });
        let (index, log_time) = (LogIndex(step), Hlc::from_millis(10 * step));
        model.advance(index, log_time);
        let context = CommandContext { term: Term(1), index, log_time, offset: 0 };
        let reply = model.apply(context, if is_faulty { &done } else { &asked });
        generator.observe(&asked, &reply);
        let name = Some((SessionId(1), Sequence(step)));
        let id = history.invoke(0, 10 * step, name, Action::Command(asked));
        history.conclude(id, 10 * step + 1, replied(step, reply));
    }
    check_client_guarantees(&history, 1_000).map_err(|violation| violation.explanation)
}

#[track_caller]
fn assert_breaks_rule(rule: &str, script: &str) {
    assert_eq!(check_script(script, false), Ok(()));
    let explanation = check_script(script, true).expect_err(script);
    assert!(explanation.contains(rule), "{explanation}");
}

#[test]
fn a_message_that_overtakes_one_of_its_group_is_noticed() {
    let second = "send m0.2 group a => send m0.2 group b";
    assert_breaks_rule(
        "order within a group",
        &format!("create grouped; send m0.1 after 25 ms group a; {second}; receive 1; receive 1"),
    );
    assert_breaks_rule(
        "order within a group",
        &format!(
            "create grouped; send m0.1 group a; {second}; receive 1 for 99 ms; receive 1; settle acknowledge"
        ),
    );
}

#[test]
fn the_order_of_messages_that_were_sent_after_the_removal_of_expired_to_is_checked() {
    let overtaken = "send m0.1 => send m0.1 after 25 ms; send m0.2; receive 1; receive 1";
    assert_breaks_rule(
        "order within a group",
        &format!("create expired-to q1; update; {overtaken}"),
    );
}

#[test]
fn a_second_holder_after_a_late_extension_is_noticed() {
    assert_breaks_rule(
        "one holder at a time",
        "send m0.1; receive 1 for 1 ms; settle extend by 99 ms => settle extend by 1 ms; receive 1 for 5 ms",
    );
}

#[test]
fn a_delivery_after_a_late_acknowledgement_is_noticed() {
    assert_breaks_rule(
        "had removed it",
        "send m0.1; receive 1 for 1 ms; settle acknowledge => settle extend by 1 ms; receive 1 for 5 ms",
    );
}

#[test]
fn a_key_that_lasts_too_long_or_too_briefly_is_noticed() {
    let (long, brief, again) =
        ("send m0.1 key k for 99 ms", "send m0.1 key k for 5 ms", "send m0.2 key k for 5 ms");
    assert_breaks_rule("nothing lost by a key", &format!("{brief} => {long}; send m0.9; {again}"));
    assert_breaks_rule("nothing lost by a key", &format!("{long}; purge => update; {again}"));
    assert_breaks_rule("once for a key", &format!("{long} => {brief}; {again}"));
}

#[test]
fn a_delivery_during_a_delay_or_a_pause_is_noticed() {
    assert_breaks_rule(
        "nothing before its delay",
        "send m0.1 after 11 ms => send m0.1; receive 1; receive 1",
    );
    assert_breaks_rule(
        "nothing from a paused queue",
        "create paused => create; send m0.1; receive 1; update; receive 1",
    );
}
