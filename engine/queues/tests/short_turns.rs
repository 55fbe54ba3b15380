//! The work in one turn of a node's event loop does not grow with the size of its state. Runs the scenarios of the
//! benchmark `turns`, counting units of work instead of time.

#[path = "../benches/rig/mod.rs"]
mod rig;

use rig::Recorder;
use rig::scenarios::SCENARIOS;
use std::time::Duration;

/// Far above the work budget of one event loop turn, so that the test fails if all messages are handled in one turn.
const MESSAGES: u64 = 120_000;

fn assert_turns_within_budget(scenario: &str, messages: u64) {
    assert_turns_below(MESSAGES, scenario, messages);
}

fn assert_turns_below(units_max: u64, scenario: &str, messages: u64) {
    let (_, run) = SCENARIOS.iter().find(|it| it.0 == scenario).expect("there is such a scenario");
    let mut recorder = Recorder::new(|| Duration::ZERO);
    run(&mut recorder, messages);
    for phase in recorder.phases {
        assert!(!phase.turns.is_empty(), "{}: no turn", phase.name);
        for (_, work) in phase.turns {
            assert!(work.units <= work.units_max(), "{}: {work:?}", phase.name);
            assert!(work.units < units_max, "{}: {work:?}", phase.name);
        }
    }
}

#[test]
fn plain_messages_are_purged_and_deleted_in_short_turns() {
    assert_turns_within_budget("plain", MESSAGES);
}

#[test]
fn delayed_messages_are_purged_and_deleted_in_short_turns() {
    assert_turns_within_budget("delayed", MESSAGES);
}

#[test]
fn grouped_messages_are_purged_and_deleted_in_short_turns() {
    assert_turns_within_budget("grouped", MESSAGES);
}

#[test]
fn a_log_of_many_entries_is_truncated_in_short_turns() {
    assert_turns_within_budget("entries", 10 * MESSAGES);
}

#[test]
fn many_queues_are_created_and_deleted_in_short_turns() {
    assert_turns_within_budget("queues", 5 * MESSAGES);
}

#[test]
fn many_sessions_are_searched_and_expire_in_short_turns() {
    assert_turns_within_budget("sessions", 5 * MESSAGES);
}

#[test]
fn a_receive_jumps_over_delayed_messages() {
    assert_turns_within_budget("gap", MESSAGES);
}

#[test]
fn a_follower_applies_expensive_blocks_and_ticks_in_short_turns() {
    assert_turns_within_budget("log", MESSAGES);
}

/// A copy counts when it is routed and again when it is made, and a turn may have begun with other work.
#[test]
fn the_largest_publish_takes_one_bounded_turn_and_costs_no_election() {
    assert_turns_below(3 * engine::limits::COMMAND_WORK_MAX, "topics", 2 * MESSAGES);
}

#[test]
fn retained_messages_are_replayed_and_expire_in_short_turns() {
    assert_turns_within_budget("expiry", MESSAGES);
}
