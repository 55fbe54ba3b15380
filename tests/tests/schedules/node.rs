//! Schedules on one whole node: backups and wrong clocks.

use super::*;
use crate::backup::{file_of, reader};
use crate::leaps::{boot, decide, restart, wait};
use engine::agreement::LEVEL_MAX;
use engine::host;
use engine::storage::restore;
use engine::time::Micros;
use engine::timekeeping::TimeRequest;
use sim::disk::SimDisk;
use tests::commands::{applied, take};
use tests::sole_voter::{SoleVoter, identity};

fn seconds_after_start(millis: u64) -> u64 {
    (START + millis) / 1_000
}

fn started(settings: ScheduleSettings) -> SoleVoter {
    let own = identity(1, 1);
    let mut node =
        boot(host::formatted(SimDisk::new(), &own), &own, LEVEL_MAX, seconds_after_start(0));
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
