//! A retry is recognised after every outage, and what is remembered for that is still forgotten.

use super::*;
use engine::api::AskError;
use queues::{CallId, CallOptions, Refusal, fixtures};

const WINDOW: u64 = 10 * MINUTE;

/// Waits while other sends keep the log busy.
fn work(node: &mut SoleVoter, minutes: u64) {
    for _ in 0..minutes {
        wait(node, MINUTE);
        node.command(&take("other", 1));
    }
}

#[test]
fn no_outage_counts_towards_the_window_of_an_id_a_call_or_a_session() {
    for jump in [3 * MINUTE, 12 * MINUTE, DAY] {
        let mut node = empty();
        let mut once = CallOptions::default();
        once.once = Some(CallId([7; 16]));
        let purge = Operation::new("q", Action::Purge).with(once);
        let ordinary = fixtures::message_id(1);
        let in_range =
            queues::sequence_id::SequenceId::from_random(fixtures::message_id(2)).encode();
        let send_both = |node: &mut SoleVoter| {
            [ordinary, in_range].map(|id| send_with(node, id, SendOptions::default()).duplicate)
        };
        send_both(&mut node);
        assert_eq!(perform(&mut node, &purge), Outcome::Removed(2));
        let request = node.session.request(&fixtures::encode(&send("q", 3, 10)));
        let first = applied(node.ask(request.clone()));

        let mut node = restart_after(node, jump);
        work(&mut node, WINDOW / MINUTE - 1);
        assert_eq!(send_both(&mut node), [true; 2], "after {jump} s");
        assert_eq!(perform(&mut node, &purge), Outcome::Refused(Refusal::Repeated { result: 2 }));
        assert_eq!(applied(node.ask(request)), first);
        work(&mut node, 2);
        assert_eq!(send_both(&mut node), [false; 2], "after {jump} s and a window");
    }
}

#[test]
fn an_old_id_gets_a_whole_window_after_a_long_outage() {
    let mut node = empty();
    sent(&mut node, "other", 0);
    work(&mut node, 9);
    let mut node = restart_after(node, 12 * MINUTE);
    work(&mut node, 9);
    assert!(sent(&mut node, "other", 0).duplicate);
}

#[test]
fn repeated_outages_keep_no_id_beyond_its_uptime() {
    for jump in [5, 12 * MINUTE, DAY] {
        // Its messages keep a hold from ending.
        let mut node = loaded(LEVEL_MAX);
        sent(&mut node, "other", 0);
        for _ in 0..4 {
            work(&mut node, 3);
            node = restart_after(node, jump);
        }
        assert!(!sent(&mut node, "other", 0).duplicate, "with outages of {jump} s");
    }
}

fn ask(node: &mut SoleVoter, request: TimeRequest) -> Result<(), AskError> {
    node.host.replica.ask(node.host.now, Token(2), &Ask::Time(request))?;
    node.host.run(Input::Turn);
    assert!(matches!(node.host.take_response(Token(2)), Some(Response::Changed { .. })));
    Ok(())
}

#[test]
fn a_retried_step_corrects_the_clock_once() {
    let mut node = empty();
    let step = TimeRequest::Step.once(7, node.host.replica.timeline());
    set_wall_clock_back(&mut node, 10 * MINUTE);
    ask(&mut node, step).unwrap();
    let offset = node.host.replica.timeline().ahead_millis();
    assert!(offset.abs_diff(10 * MINUTE * 1_000) < 1_000, "{offset}");

    take_snapshot(&mut node);
    let mut node = restart_after(node, 1);
    set_wall_clock_back(&mut node, 10 * MINUTE);
    ask(&mut node, step).unwrap();
    assert_eq!(node.host.replica.timeline().ahead_millis(), offset);
}

#[test]
fn a_late_release_does_not_end_a_later_hold() {
    let node = loaded(LEVEL_MAX);
    let release = TimeRequest::Release.once(7, node.host.replica.timeline());
    let mut node = restart_after(node, DAY);
    let error = ask(&mut node, release).unwrap_err();
    assert!(error.to_string().contains("log time has jumped"), "{error}");
    assert_eq!((messages(&node), is_held(&node)), (10, true));
}
