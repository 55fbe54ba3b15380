//! A large jump of the clock destroys no data, and can be undone. Tested on one node, whose wall clock is the cluster
//! time.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod deadlines;
mod retries;

use crate::backup::{file_of, reader};
use engine::agreement::{LEVEL_MAX, LEVEL_OPERATIONS};
use engine::api::{Ask, Response, Token};
use engine::host::{self, Host, Session};
use engine::ids::MessageId;
use engine::limits::Limits;
use engine::replica::driver::Input;
use engine::storage::Identity;
use engine::storage::backup::restore;
use engine::time::{Micros, Now};
use engine::timekeeping::TimeRequest;
use proptest::prelude::*;
use queues::{
    Action, Command, Message, Operation, Outcome, QueueSettings, Queues, ReceiveMode, Reply,
    Retention, SendOptions, Sent, fixtures,
};
use sim::disk::SimDisk;
use tests::commands::{applied, send, take};
use tests::queues::message;
use tests::sole_voter::{SoleVoter, identity, small_limits};

const MINUTE: u64 = 60;
const DAY: u64 = 24 * 60 * MINUTE;
/// The age limit of the queue. Like all times in this file, it is in seconds.
const MAX_AGE: u64 = 2 * MINUTE;
const START: u64 = 1_767_225_600;

/// Starts a node with timekeeping set up as in a real server, and lets it elect itself.
pub(crate) fn boot(disk: SimDisk, identity: &Identity, level: u16, wall: u64) -> SoleVoter {
    boot_with(small_limits(), disk, identity, level, wall)
}

pub(crate) fn boot_with(
    limits: Limits,
    disk: SimDisk,
    identity: &Identity,
    level: u16,
    wall: u64,
) -> SoleVoter {
    let now = Now { wall: Micros::from_secs(wall), ..Now::default() };
    let mut host =
        Host::open(host::config(identity, &limits), Queues::new(&limits), now, disk).unwrap();
    host.replica.note_level(identity.node, level);
    host.replica.note_steady(now, now.monotonic);
    let mut node = SoleVoter { host, session: Session::default(), reads: 0 };
    wait(&mut node, 1);
    wait(&mut node, 1);
    node.open_session();
    node
}

pub(crate) fn restart(node: SoleVoter, wall: u64) -> SoleVoter {
    boot(node.host.disk, &identity(1, 1), LEVEL_MAX, wall)
}

pub(crate) fn wait(node: &mut SoleVoter, seconds: u64) {
    (0..seconds).for_each(|_| node.host.wait(Micros::from_secs(1)));
}

/// A node with ten messages, in a queue with a maximum message age and a limit of one delivery.
fn loaded(level: u16) -> SoleVoter {
    let identity = identity(1, 1);
    let mut node = boot(host::formatted(SimDisk::new(), &identity), &identity, level, START);
    let max_age_millis = Some(MAX_AGE * 1_000);
    let retention = Retention { max_age_millis, max_deliveries: Some(1), ..Retention::default() };
    node.command(&Command::Configure { queue: "q".into(), retention });
    node.command(&fixtures::send("q", 0..10, 10));
    node
}

pub(crate) fn decide(node: &mut SoleVoter, request: TimeRequest) {
    node.host.replica.ask(node.host.now, Token(2), &Ask::Time(request)).unwrap();
    node.host.run(Input::Turn);
    assert!(matches!(node.host.take_response(Token(2)), Some(Response::Changed { .. })));
}

fn messages(node: &SoleVoter) -> u64 {
    node.host.replica.machine().message_count()
}

fn is_held(node: &SoleVoter) -> bool {
    node.host.replica.timeline().hold().is_some()
}

fn sent(node: &mut SoleVoter, queue: &str, number: u64) -> Sent {
    let (Reply::SentOne(sent), _) = node.command(&send(queue, number, 10)) else { panic!() };
    sent
}

fn empty() -> SoleVoter {
    let identity = identity(1, 1);
    boot(host::formatted(SimDisk::new(), &identity), &identity, LEVEL_MAX, START)
}

fn wall(node: &SoleVoter) -> u64 {
    node.host.now.wall.as_millis() / 1_000
}

fn restart_after(node: SoleVoter, seconds: u64) -> SoleVoter {
    let wall = wall(&node) + seconds;
    restart(node, wall)
}

fn set_wall_clock_back(node: &mut SoleVoter, seconds: u64) {
    node.host.now.wall = node.host.now.wall - Micros::from_secs(seconds);
    wait(node, 5);
}

/// Fills the log until a snapshot has all that was applied before.
fn take_snapshot(node: &mut SoleVoter) {
    let applied = node.host.replica.applied_index();
    while node.host.replica.status().snapshot_index < applied {
        node.command(&take("nowhere", 1));
    }
}

fn submit(node: &mut SoleVoter, encode: impl FnOnce(&mut Vec<u8>)) -> Outcome {
    let mut bytes = Vec::new();
    encode(&mut bytes);
    let request = node.session.request(&bytes);
    Outcome::of(&applied(node.ask(request)).0).unwrap()
}

fn perform(node: &mut SoleVoter, operation: &Operation) -> Outcome {
    submit(node, |out| operation.encode_into(out))
}

fn send_with(node: &mut SoleVoter, id: MessageId, options: SendOptions) -> Sent {
    let send = Action::Send(vec![(Message { id, ..message("q", 0) }, options)]);
    let Outcome::Sent(all) = perform(node, &Operation::new("q", send)) else { panic!() };
    all[0].sent
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn a_backup_that_is_restored_late_loses_nothing_until_the_operator_decides(
        level in LEVEL_OPERATIONS..=LEVEL_MAX,
        late in prop_oneof![MAX_AGE..10 * MINUTE, DAY..4_000 * DAY],
        is_released: bool,
    ) {
        let (file, mut disk, new) = (file_of(&mut loaded(level)), SimDisk::new(), identity(2, 2));
        restore(&mut disk, &new, reader(&file), |_| ()).unwrap();
        let mut node = boot(disk, &new, LEVEL_MAX, START + late);
        wait(&mut node, MAX_AGE / 2);
        prop_assert_eq!((messages(&node), is_held(&node)), (10, true));
        decide(&mut node, if is_released { TimeRequest::Release } else { TimeRequest::Keep });
        prop_assert_eq!((messages(&node), is_held(&node)), (if is_released { 0 } else { 10 }, false));
        wait(&mut node, MAX_AGE / 2 + 1);
        prop_assert_eq!(messages(&node), 0);
    }
}

#[test]
fn a_restart_at_a_wrong_time_spares_messages_last_deliveries_ids_and_unused_queues() {
    let mut node = loaded(LEVEL_MAX);
    node.command(&take("q", 1));
    let mode = ReceiveMode::Lease { millis: 30_000 };
    node.command(&Command::Receive { queue: "q".into(), max: 1, mode });
    let mut settings = QueueSettings::default();
    settings.unused_millis_max = Some(MINUTE * 1_000);
    let create = Operation::new("unused", Action::Create(Box::new(settings)));
    perform(&mut node, &create);

    let mut node = restart(node, START + 30 * DAY);
    assert!(sent(&mut node, "q", 0).duplicate, "it was taken, and its sender may not know");
    wait(&mut node, 2 * MAX_AGE);
    assert_eq!((messages(&node), node.host.replica.machine().queue_count()), (9, 2));

    // After a clock jump, expiry by age is suspended. That suspension survives a snapshot and a restart.
    for number in 0..100 {
        sent(&mut node, "other", number);
    }
    assert!(node.host.replica.status().snapshot_index.0 > 50);
    let mut node = restart(node, START + 30 * DAY + 5 * MINUTE);
    assert_eq!((messages(&node), is_held(&node)), (109, true));
    decide(&mut node, TimeRequest::Release);
    assert_eq!((messages(&node), node.host.replica.machine().queue_count()), (100, 2));
}

#[test]
fn dropped_messages_outlast_a_clock_jump_without_an_operator() {
    let mut node = loaded(LEVEL_MAX);
    wait(&mut node, MAX_AGE + 1);
    let mut node = restart(node, START + 30 * DAY);
    wait(&mut node, MINUTE);
    assert_eq!(
        (node.host.replica.machine().dropped_status().unwrap().kept, is_held(&node)),
        (10, false)
    );
}

#[test]
fn a_step_back_gives_stamps_that_rise_and_tell_true_time() {
    let mut node = restart(loaded(LEVEL_MAX), START + 30 * DAY);
    let wrong = sent(&mut node, "q", 10).receipt.stamp;
    let mut node = restart(node, START + MINUTE);
    let ahead =
        |node: &SoleVoter| node.host.replica.timeline_status(node.host.now).log_ahead_micros;
    assert!(ahead(&node) > Some(Micros::from_secs(29 * DAY).0.cast_signed()));
    decide(&mut node, TimeRequest::Step);
    assert_eq!((ahead(&node), is_held(&node), messages(&node)), (Some(0), false, 11));

    let mut node = restart(node, START + MINUTE + 10);
    wait(&mut node, 5);
    let right = sent(&mut node, "q", 11).receipt.stamp;
    let timeline = *node.host.replica.timeline();
    assert!(wrong < right);
    assert!(timeline.utc(right).millis().abs_diff(node.host.now.wall.as_millis()) <= 2);
    assert!(timeline.utc(wrong).millis() / 1_000 <= START + MINUTE + 2);
    wait(&mut node, MAX_AGE - 1);
    assert_eq!(messages(&node), 1, "the older ones have had their time since the last outage");
    wait(&mut node, 2);
    assert_eq!(messages(&node), 0);
}

#[test]
fn a_step_forward_is_a_leap_like_any_other() {
    let mut node = loaded(LEVEL_MAX);
    node.host.now.wall = node.host.now.wall + Micros::from_secs(DAY);
    wait(&mut node, 1);
    decide(&mut node, TimeRequest::Step);
    let stamp = sent(&mut node, "q", 10).receipt.stamp;
    assert!(stamp.millis().abs_diff(node.host.now.wall.as_millis()) <= 2);
    assert_eq!((messages(&node), is_held(&node)), (11, true));
}

#[test]
fn a_hold_ends_by_itself_when_it_protects_nothing() {
    let mut node = restart(loaded(LEVEL_MAX), START + DAY);
    node.command(&take("q", 9));
    sent(&mut node, "q", 10);
    wait(&mut node, 5);
    assert!(is_held(&node));
    node.command(&take("q", 1));
    wait(&mut node, 5);
    assert_eq!((messages(&node), is_held(&node)), (1, false));
}

#[test]
fn a_short_outage_of_a_cluster_that_was_long_idle_is_no_leap() {
    let mut node = loaded(LEVEL_MAX);
    wait(&mut node, 60 * MINUTE);
    let node = restart(node, START + 65 * MINUTE);
    assert_eq!(node.host.replica.timeline().leap(), None);
}

#[test]
fn a_hold_spares_only_the_messages_from_before_it() {
    let mut node = restart(loaded(LEVEL_MAX), START + DAY);
    sent(&mut node, "q", 10);
    wait(&mut node, MAX_AGE + 1);
    assert_eq!((messages(&node), is_held(&node)), (10, true));
}

#[test]
fn a_hold_also_spares_a_message_whose_age_restarts_during_it() {
    let mut node = restart(loaded(LEVEL_MAX), START + DAY);
    let retention = Retention { max_age_millis: Some(MAX_AGE * 1_000), ..Retention::default() };
    node.command(&Command::Configure { queue: "q".into(), retention });
    sent(&mut node, "q", 10);
    let mode = ReceiveMode::Lease { millis: 1_000 };
    node.command(&Command::Receive { queue: "q".into(), max: 11, mode });
    wait(&mut node, 2 * MAX_AGE);
    assert_eq!((messages(&node), is_held(&node)), (10, true));
    decide(&mut node, TimeRequest::Release);
    wait(&mut node, 1);
    assert_eq!(messages(&node), 0);
}

#[test]
fn a_leader_that_was_frozen_charges_that_to_no_message() {
    let mut node = loaded(LEVEL_MAX);
    node.command(&Command::Receive {
        queue: "q".into(),
        max: 1,
        mode: ReceiveMode::Lease { millis: 30_000 },
    });
    let (now, span) = (&mut node.host.now, Micros::from_secs(2 * MAX_AGE));
    (now.wall, now.monotonic) = (now.wall + span, now.monotonic + span);
    wait(&mut node, MAX_AGE / 2);
    assert_eq!(messages(&node), 10);
    wait(&mut node, MAX_AGE);
    assert_eq!(messages(&node), 0);
}
