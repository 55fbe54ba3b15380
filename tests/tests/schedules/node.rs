//! Schedules on one whole node: backups, compaction, full disks and wrong clocks.

use super::*;
use crate::backup::{check_bytes, file_of, reader};
use crate::leaps::{boot, boot_with, decide, restart, wait};
use engine::agreement::LEVEL_MAX;
use engine::host;
use engine::storage::backup::restore;
use engine::time::Micros;
use engine::timekeeping::TimeRequest;
use sim::disk::SimDisk;
use tests::commands::{applied, take};
use tests::sole_voter::{SoleVoter, identity, small_limits};

const RESERVE_BYTES: u64 = 200_000;

fn seconds_after_start(millis: u64) -> u64 {
    (START + millis) / 1_000
}

fn started(settings: ScheduleSettings) -> SoleVoter {
    let own = identity(1, 1);
    let limits = Limits { slack_bytes: 4_096, reserve_bytes: RESERVE_BYTES, ..small_limits() };
    let mut node = boot_with(
        limits,
        host::formatted(SimDisk::new(), &own),
        &own,
        LEVEL_MAX,
        seconds_after_start(0),
    );
    let request = node.session.request(&encoded(set(settings)));
    applied(node.ask(request));
    node
}

fn ticks_after(node: &mut SoleVoter, millis: u64) -> String {
    wait(node, millis / 1_000);
    Vec::from_iter(node.command(&take("q", 99)).1.iter().map(tick_of)).join(" ")
}

#[test]
fn a_backup_has_the_schedule_and_its_messages() {
    let mut node = started(minutely(|it| it.catch_up_millis = 2 * MINUTE));
    wait(&mut node, 120);
    let (file, mut disk, new) = (file_of(&mut node), SimDisk::new(), identity(2, 2));
    restore(&mut disk, &new, reader(&file), |_| ()).unwrap();
    let mut node = boot(disk, &new, LEVEL_MAX, seconds_after_start(HOUR + MINUTE / 2));
    assert_eq!(ticks_after(&mut node, MINUTE), "00:01 00:02 00:59 01:00 01:01");
}

#[test]
fn after_a_wrong_clock_is_corrected_ticks_resume_and_none_is_repeated() {
    let node = started(minutely(|it| it.catch_up_millis = 0));
    let mut node = restart(node, seconds_after_start(4 * MINUTE + 10_000));
    assert_eq!(ticks_after(&mut node, MINUTE), "00:04 00:05");
    node.host.now.wall = node.host.now.wall - Micros::from_millis(4 * MINUTE);
    wait(&mut node, 5);
    decide(&mut node, TimeRequest::Step);
    assert_eq!(ticks_after(&mut node, 6 * MINUTE), "00:02 00:03 00:06 00:07");
}

#[test]
fn messages_of_ticks_are_relocated_and_survive_a_restart() {
    let mut node = started(minutely(|it| it.body = b"kept".into()));
    // Its ticks share their log entries with those that are kept.
    let mut other = Vec::new();
    Operation::new("other", set(minutely(|it| it.body = vec![0; 1_500]))).encode_into(&mut other);
    let request = node.session.request(&other);
    applied(node.ask(request));
    for _ in 0..59 {
        wait(&mut node, 60);
        assert_eq!(node.command(&take("other", 9)).1.len(), 1);
    }
    let records = check_bytes(&file_of(&mut node)).unwrap().records;
    assert!(records < 40, "{records} records: nothing was relocated");
    let mut node = restart(node, seconds_after_start(59 * MINUTE + 10_000));
    let taken = node.command(&take("q", 99)).1;
    assert_eq!(
        Vec::from_iter(taken.iter().map(|it| (tick_of(it), &it.body[..]))),
        Vec::from_iter((1..60).map(|minute| (format!("00:{minute:02}"), &b"kept"[..])))
    );
}

#[test]
fn ticks_wait_while_the_disk_is_full() {
    let mut node = started(minutely(|it| it.catch_up_millis = HOUR));
    node.host.disk.set_room(Some(RESERVE_BYTES - 1_000));
    assert_eq!(ticks_after(&mut node, 2 * MINUTE), "");
    node.host.disk.set_room(Some(100 * RESERVE_BYTES));
    assert_eq!(ticks_after(&mut node, MINUTE), "00:01 00:02 00:03");
}
