//! Times to live, dates and deduplication keys across outages and wrong clocks.

use super::*;
use engine::agreement::LEVEL_SAFE_DEFAULTS;
use engine::hlc::Hlc;
use queues::{
    Put, SeekTo, SubscriptionSettings, TopicAction, TopicOperation, Transaction, fixtures,
    order_by_sent_at,
};
use std::time::Duration;

const HOUR: u64 = 60 * MINUTE;

fn with_ttl(seconds: u64) -> SendOptions {
    SendOptions::default().ttl(Duration::from_secs(seconds))
}

fn taken(node: &mut SoleVoter, queue: &str) -> Vec<MessageId> {
    node.command(&take(queue, 99)).1.iter().map(|it| it.id).collect()
}

fn restored(node: &mut SoleVoter, seconds: u64) -> SoleVoter {
    let (file, mut disk, new) = (file_of(node), SimDisk::new(), identity(2, 2));
    restore(&mut disk, &new, reader(&file), |_| ()).unwrap();
    boot(disk, &new, LEVEL_MAX, wall(node) + seconds)
}

#[test]
fn a_hold_hides_expired_messages_until_the_operator_decides() {
    let ids = [1, 2, 3, 4].map(fixtures::message_id);
    for (is_restore, request) in
        [(false, TimeRequest::Keep), (false, TimeRequest::Release), (true, TimeRequest::Keep)]
    {
        let mut node = empty();
        send_with(&mut node, ids[0], with_ttl(MINUTE));
        send_with(&mut node, ids[1], with_ttl(HOUR + MINUTE).delayed(HOUR * 1_000 + 30_000));
        send_with(&mut node, ids[2], with_ttl(DAY));
        send_with(&mut node, ids[3], SendOptions::default());
        let mut node =
            if is_restore { restored(&mut node, HOUR) } else { restart_after(node, HOUR) };
        wait(&mut node, 2 * MINUTE);
        assert_eq!(taken(&mut node, "q"), ids[2..]);
        assert_eq!((messages(&node), is_held(&node)), (2, true));

        decide(&mut node, request);
        wait(&mut node, MINUTE - 5);
        let kept = if request == TimeRequest::Keep { &ids[..2] } else { &[] };
        assert_eq!((&taken(&mut node, "q")[..], messages(&node)), (kept, 0));
    }
}

#[test]
fn a_kept_message_lives_once_more_and_a_released_one_can_be_restored() {
    for request in [TimeRequest::Keep, TimeRequest::Release] {
        let mut node = empty();
        send_with(&mut node, fixtures::message_id(1), with_ttl(MINUTE));
        let mut node = restart_after(node, HOUR);
        take_snapshot(&mut node);
        let mut node = restart_after(node, 1);
        decide(&mut node, request);
        wait(&mut node, MINUTE + 1);
        assert_eq!(messages(&node), 0);
        let restore = Action::RestoreDropped { filter: Box::default(), places: vec![0; 8] };
        perform(&mut node, &Operation::new("q", restore));
        assert_eq!(taken(&mut node, "q").len(), 1);
    }
}

#[test]
fn a_message_that_expired_during_an_upgrade_is_hidden_too() {
    let (own, level) = (identity(1, 1), LEVEL_SAFE_DEFAULTS - 1);
    let mut node = boot(host::formatted(SimDisk::new(), &own), &own, level, START);
    send_with(&mut node, fixtures::message_id(1), with_ttl(MINUTE));
    sent(&mut node, "q", 2);
    let node = boot(node.host.disk, &own, level, START + HOUR);
    let mut node = restart_after(node, 1);
    assert_eq!(taken(&mut node, "q"), [fixtures::message_id(2)]);
}

#[test]
fn a_hold_spares_messages_that_reach_their_queue_after_the_jump() {
    let mut node = empty();
    let retention = Retention { max_age_millis: Some(1_000), ..Retention::default() };
    node.command(&Command::Configure { queue: "q".into(), retention });
    node.command(&order_by_sent_at("q", Some(MINUTE * 1_000)));
    let sent_at = Hlc::from_millis(wall(&node) * 1_000);
    let waiting = Message { sent_at, ..message("q", 1) };
    node.command(&Command::Send { messages: vec![waiting] });
    for late in [DAY, 5] {
        let mut node = restored(&mut node, late);
        sent(&mut node, "q", 2);
        wait(&mut node, 2 * MINUTE);
        assert!(is_held(&node));
        assert_eq!(taken(&mut node, "q"), [fixtures::message_id(1)], "restored after {late} s");
    }
}

/// Sends a message to `q`, and publishes one to `copies`, both for a date in seconds.
fn send_dated(node: &mut SoleVoter, date: u64) {
    let options = SendOptions::default().deliver_at(date * 1_000);
    send_with(node, fixtures::message_id(1), options.clone());
    perform(node, &Operation::new("copies", Action::Create(Box::default())));
    let settings = SubscriptionSettings::to_queue("copies").into();
    for action in [
        TopicAction::Create(Box::default()),
        TopicAction::Subscribe { settings, from: SeekTo::Now },
    ] {
        submit(node, |out| TopicOperation::new("t", action).encode_into(out));
    }
    let mut publish = Transaction::default();
    publish.put.push(Put::publish(message("t", 2), options));
    submit(node, |out| publish.encode_into(out));
}

fn assert_dated_come_at(node: &mut SoleVoter, date: u64) {
    let both = |node: &mut SoleVoter| ["q", "copies"].map(|queue| taken(node, queue).len());
    wait(node, date - wall(node) - 2);
    assert_eq!(both(node), [0; 2]);
    wait(node, 4);
    assert_eq!(both(node), [1; 2]);
}

#[test]
fn a_step_back_keeps_dates_and_delays() {
    let (date, mut node) = (START + 8 * MINUTE, restart(empty(), START + 5 * MINUTE));
    send_dated(&mut node, date);
    send_with(&mut node, fixtures::message_id(3), SendOptions::default().delayed(MINUTE * 1_000));
    set_wall_clock_back(&mut node, 5 * MINUTE);
    decide(&mut node, TimeRequest::Step);
    take_snapshot(&mut node);
    let mut node = restart_after(node, 1);
    wait(&mut node, MINUTE);
    assert_eq!(taken(&mut node, "q"), [fixtures::message_id(3)]);
    assert_dated_come_at(&mut node, date);
}

#[test]
fn a_date_stays_when_a_wrong_step_is_undone() {
    let (date, mut node) = (START + 3 * MINUTE, empty());
    set_wall_clock_back(&mut node, 2 * HOUR);
    decide(&mut node, TimeRequest::Step);
    send_dated(&mut node, date);
    node.host.now.wall = node.host.now.wall + Micros::from_secs(2 * HOUR);
    wait(&mut node, 5);
    decide(&mut node, TimeRequest::Step);
    assert_dated_come_at(&mut node, date);
}

fn is_key_known(node: &mut SoleVoter, number: u64, key: &str) -> bool {
    let options = SendOptions::default().keyed(key, 5 * MINUTE * 1_000);
    send_with(node, fixtures::message_id(number), options).duplicate
}

#[test]
fn a_deduplication_key_outlasts_an_outage_by_the_rest_of_its_window() {
    for jump in [12 * MINUTE, DAY] {
        let mut node = empty();
        is_key_known(&mut node, 1, "ended");
        wait(&mut node, 3 * MINUTE);
        is_key_known(&mut node, 2, "young");
        wait(&mut node, 3 * MINUTE);
        let mut node = restart_after(node, jump);
        assert!(!is_key_known(&mut node, 3, "ended"));
        wait(&mut node, 2 * MINUTE - 10);
        assert!(is_key_known(&mut node, 4, "young"));
        wait(&mut node, 30);
        assert!(!is_key_known(&mut node, 5, "young"));
        wait(&mut node, 3 * MINUTE);
        assert!(!is_key_known(&mut node, 6, "ended"), "a key from after the outage ends on time");
    }
}
