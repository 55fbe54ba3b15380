//! A leader that stalls for more than a second has had an outage, however the stall relates to the queues' deadlines.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::leaps::{boot_with, wait};
use engine::agreement::LEVEL_MAX;
use engine::api::{Request, Token};
use engine::host;
use engine::limits::Limits;
use engine::queue::{Command, ReceiveMode, Retention};
use engine::replica::Input;
use engine::storage::disk::Lane;
use engine::time::Micros;
use sim::disk::SimDisk;
use tests::sole_voter::{SoleVoter, identity};

const MAX_AGE_SECONDS: u64 = 6;
const STEP_MILLIS: u64 = 100;
/// Stalls that end before the age limit, just after it, and long after it.
const STALLS_MILLIS: [u64; 4] = [1_500, 5_800, 6_500, 20_000];

/// A node with ten messages that have an age limit, and whose bodies are only on its disk.
fn loaded() -> SoleVoter {
    let (identity, mut limits) = (identity(1, 1), Limits::default());
    limits.log_cache_bytes_max = 0;
    let disk = host::formatted(SimDisk::new(), &identity);
    let mut node = boot_with(limits, disk, &identity, LEVEL_MAX, 1_767_225_600);
    let retention =
        Retention { max_age_millis: Some(MAX_AGE_SECONDS * 1_000), ..Retention::default() };
    node.command(&Command::Configure { queue: "q".into(), retention });
    node.command(&host::send("q", 0..10, 10));
    node
}

/// Submits `request`, and holds back the disk jobs of `lane` for `millis`.
fn hang(node: &mut SoleVoter, lane: Lane, request: Request, millis: u64) {
    let mut held = Vec::new();
    let mut input = Some(Input::Client { token: Token(7), request });
    for _ in 0..millis / STEP_MILLIS {
        node.host.run_with(input.take().unwrap_or(Input::Turn), |host| {
            held.extend(host.jobs.extract_if(.., |job| job.lane == lane));
        });
        node.host.advance(Micros::from_millis(STEP_MILLIS));
    }
    assert!(node.host.take_response(Token(7)).is_none(), "the request waits for the disk");
    node.host.jobs.append(&mut held);
    node.host.run(Input::Turn);
}

fn receive(node: &mut SoleVoter) -> Request {
    let mode = ReceiveMode::Lease { millis: 500 };
    node.session.request(&host::encode(&Command::Receive { queue: "q".into(), max: 1, mode }))
}

fn freeze(node: &mut SoleVoter, millis: u64) {
    let (now, span) = (&mut node.host.now, Micros::from_millis(millis));
    (now.wall, now.monotonic) = (now.wall + span, now.monotonic + span);
    node.host.run(Input::Turn);
}

fn messages(node: &SoleVoter) -> u64 {
    node.host.replica.machine().message_count()
}

fn assert_grace_period_follows(stall: impl Fn(&mut SoleVoter, u64)) {
    for millis in STALLS_MILLIS {
        let mut node = loaded();
        stall(&mut node, millis);
        wait(&mut node, MAX_AGE_SECONDS - 1);
        assert_eq!(messages(&node), 10, "after a stall of {millis} ms");
        wait(&mut node, 3);
        assert_eq!(messages(&node), 0, "after a stall of {millis} ms and the grace period");
    }
}

#[test]
fn a_grace_period_follows_a_freeze() {
    assert_grace_period_follows(freeze);
}

#[test]
fn a_grace_period_follows_a_hanging_write() {
    assert_grace_period_follows(|node, millis| {
        let request = receive(node);
        hang(node, Lane::Write, request, millis);
    });
}

#[test]
fn a_grace_period_follows_a_hanging_read() {
    assert_grace_period_follows(|node, millis| {
        let request = receive(node);
        hang(node, Lane::Read, request, millis);
    });
}

#[test]
fn delays_of_less_than_a_second_are_no_outage() {
    let mut node = loaded();
    freeze(&mut node, 900);
    for lane in [Lane::Read, Lane::Write] {
        let request = receive(&mut node);
        hang(&mut node, lane, request, 900);
        node.host.take_response(Token(7)).unwrap();
    }
    wait(&mut node, MAX_AGE_SECONDS - 2);
    assert_eq!(messages(&node), 0);
}
