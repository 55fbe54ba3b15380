//! A busy member writes a snapshot in slices with pauses between them, and asks to be woken for each.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use engine::host::Host;
use engine::limits::Limits;
use engine::replica::driver::Input;
use engine::time::Micros;
use queues::fixtures;
use tests::sole_voter::SoleVoter;

#[test]
fn a_paused_snapshot_goes_on_when_nothing_else_wakes_the_member() {
    let limits = Limits { snapshot_log_bytes: 1 << 20, ..Limits::default() };
    // Slow timers, so that no heartbeat stands in for the snapshot's own deadline.
    let mut node = SoleVoter::with_heartbeat_interval(&limits, Micros::from_secs(10));
    node.host.checks_invariants = false;
    // No time passes meanwhile, so a snapshot of more than a few slices cannot end.
    for first in (0..100_000).step_by(1_000) {
        node.command(&fixtures::send("q", first..first + 1_000, 0));
    }

    let mut node = node.host;
    let newest = |node: &Host<_, _>| node.replica.raft().snapshot().map(|it| it.last.index);
    let (before, began) = (newest(&node), node.now.monotonic);
    let mut first_pause = None;
    while newest(&node) == before {
        let pause = node.replica.next_deadline().unwrap().since(node.now.monotonic);
        first_pause.get_or_insert(pause);
        node.advance(pause);
        node.run(Input::Turn);
        let elapsed = node.now.monotonic.since(began);
        assert!(elapsed <= Micros::from_millis(50), "the snapshot goes on after {elapsed:?}");
    }
    assert!(first_pause > Some(Micros::ZERO), "the snapshot was paused");
}
