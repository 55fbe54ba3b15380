//! A leader that stalls for more than a second has had an outage, however the stall relates to the queues' deadlines.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::leaps::{boot_with, wait};
use engine::agreement::LEVEL_MAX;
use engine::api::{Request, Token};
use engine::host::{self, Cluster, Host, MemoryDisk, Session};
use engine::ids::NodeId;
use engine::limits::Limits;
use engine::replica::driver::Input;
use engine::state_machine::StateMachine;
use engine::storage::disk::Lane;
use engine::time::Micros;
use queues::{
    Action, Command, Inquiry, Operation, Outcome, QueueSettings, Queues, ReceiveMode, Retention,
    Target, fixtures,
};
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
    node.command(&fixtures::send("q", 0..10, 10));
    node
}

/// Submits `request`, and holds back the disk jobs of `lane` for `millis`.
fn hang(node: &mut SoleVoter, lane: Lane, request: Request, millis: u64) {
    let mut held = Vec::new();
    let mut input = Some(Input::Request { token: Token(7), who: None, request });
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
    node.session.request(&fixtures::encode(&Command::Receive { queue: "q".into(), max: 1, mode }))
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
fn a_grace_period_follows_a_silent_quorum_that_does_not_depose_its_idle_leader() {
    let limits = Limits::default();
    let mut nodes = Cluster::new((1..=2).map(|node| {
        let identity = host::founder(node, 2);
        let mut config = host::config(&identity, &limits);
        config.election_timeout = Micros::from_secs(20);
        let disk = host::formatted(MemoryDisk::default(), &identity);
        let mut host =
            Host::open(config, Queues::new(&limits), host::clocks(Micros::ZERO), disk).unwrap();
        (1..=2).for_each(|it| host.replica.note_level(NodeId(it), LEVEL_MAX));
        host
    }));
    nodes.run_until("the level", |it| it.replicas().all(|it| it.agreement().level == LEVEL_MAX));
    let mut session = Session::from_response(&nodes.ask_leader(&Session::open_request()));
    let retention =
        Retention { max_age_millis: Some(MAX_AGE_SECONDS * 1_000), ..Retention::default() };
    for command in
        [Command::Configure { queue: "q".into(), retention }, fixtures::send("q", 0..10, 10)]
    {
        nodes.ask_leader(&session.request(&fixtures::encode(&command)));
    }
    let leader = nodes.elect();
    let messages_after = |nodes: &mut Cluster<Queues>, seconds| {
        let end = nodes.elapsed() + Micros::from_secs(seconds);
        nodes.run_until("time to pass", |it| it.elapsed() >= end);
        nodes.host(leader).replica.machine().message_count()
    };
    nodes.cut_off.insert(NodeId(3 - leader.0));
    messages_after(&mut nodes, MAX_AGE_SECONDS + 3);
    nodes.cut_off.clear();
    assert_eq!(messages_after(&mut nodes, MAX_AGE_SECONDS - 1), 10);
    assert_eq!(messages_after(&mut nodes, 4), 0);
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

/// Freezes the node for 1.5 s after every `period` seconds. Returns after how many seconds `is_over`.
fn stall_until(node: &mut SoleVoter, period: u64, is_over: impl Fn(&SoleVoter) -> bool) -> u64 {
    let start = node.host.now.monotonic;
    let elapsed = |node: &SoleVoter| node.host.now.monotonic.since(start).as_millis() / 1_000;
    for second in 1.. {
        if is_over(node) || elapsed(node) > 2 * 60 * 60 {
            break;
        }
        wait(node, 1);
        if second % period == 0 {
            freeze(node, 1_500);
        }
    }
    elapsed(node)
}

#[test]
fn repeated_stalls_postpone_an_age_limit_by_one_grace_period_of_uptime() {
    for (max_age, period, expected) in [(6, 4, 12..=18), (16 * 60, 12 * 60, 31 * 60..=34 * 60)] {
        let mut node = loaded();
        let retention = Retention { max_age_millis: Some(max_age * 1_000), ..Retention::default() };
        node.command(&Command::Configure { queue: "q".into(), retention });
        let seconds = stall_until(&mut node, period, |node| messages(node) == 0);
        assert!(expected.contains(&seconds), "{seconds} s for a limit of {max_age} s");
    }
}

#[test]
fn repeated_stalls_postpone_the_end_of_an_abandoned_queue_likewise() {
    let (mut node, mut settings, mut bytes) = (loaded(), QueueSettings::default(), Vec::new());
    settings.abandon_after_millis = Some(6_000);
    Operation::new("idle", Action::Create(settings.into())).encode_into(&mut bytes);
    let request = node.session.request(&bytes);
    node.ask(request);
    let seconds = stall_until(&mut node, 4, |it| it.host.replica.machine().queue_count() == 1);
    assert!((12..=18).contains(&seconds), "{seconds} s");
}

#[test]
fn stalls_without_a_break_postpone_an_age_limit_by_an_hour() {
    let mut node = loaded();
    for seconds in (10..=2 * 60 * 60).step_by(10) {
        freeze(&mut node, 10_000);
        assert_eq!(messages(&node) == 0, seconds >= 60 * 60 + MAX_AGE_SECONDS, "at {seconds} s");
    }
}

#[test]
fn a_postponed_age_limit_is_listed_as_overdue() {
    let mut node = loaded();
    let overdue = |node: &SoleVoter| {
        let reply = node.host.replica.machine().query(&Inquiry::Overdue.encode());
        let Some(Outcome::Overdue(all)) = Outcome::of(&reply) else { panic!("{reply:?}") };
        Vec::from_iter(all.into_iter().map(|(target, millis)| (target, (millis + 500) / 1_000)))
    };
    freeze(&mut node, 5_000);
    assert_eq!(overdue(&node), []);
    wait(&mut node, 3);
    // An idle leader's last entry may be a second old.
    node.command(&fixtures::send("other", 10..11, 10));
    assert_eq!(overdue(&node), [(Target::Queue("q".into()), 2)]);
    wait(&mut node, 4);
    assert_eq!(overdue(&node), []);
}
