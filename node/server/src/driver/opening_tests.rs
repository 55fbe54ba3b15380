//! Compares the reported progress with the bytes actually read.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use super::{RecoveryProgress, open};
use engine::api::{Response, Token};
use engine::engine::Config;
use engine::host::{self, Host, Session};
use engine::limits::Limits;
use engine::storage::disk::Disk;
use engine::time::{Micros, Now};
use queues::{Queues, fixtures};
use sim::disk::SimDisk;
use std::cell::Cell;
use std::time::Duration;

fn config() -> Config {
    let limits =
        Limits { segment_bytes_max: 200_000, snapshot_log_bytes: 1_000_000, ..Limits::default() };
    host::config(&host::founder(1, 1), &limits)
}

/// The disk of a node with 30,000 messages, most of them in a snapshot.
fn disk() -> SimDisk {
    let disk = host::formatted(SimDisk::new(), &host::founder(1, 1));
    let machine = Queues::new(&config().limits);
    let mut node = Host::open(config(), machine, Now::default(), disk).unwrap();
    node.wait(Micros::from_secs(1));
    let mut session = Session::from_response(&node.ask(Token(1), Session::open_request()).unwrap());
    for first in (0..30_000).step_by(100) {
        let send = fixtures::encode(&fixtures::send("q", first..first + 100, 100));
        let sent = node.ask(Token(1), session.request(&send));
        assert!(matches!(sent, Some(Response::Applied { .. })), "{sent:?}");
    }
    assert!(node.replica.status().snapshot_index.0 > 100, "{:?}", node.replica.status());
    node.disk
}

/// Opens the log and returns its progress reports, with a clock that advances by `step` at every reading.
fn progress_reports(disk: &mut SimDisk, step: Duration) -> Vec<RecoveryProgress> {
    let (elapsed, mut stages) = (Cell::new(Duration::ZERO), Vec::new());
    let clock = || {
        elapsed.set(elapsed.get() + step);
        elapsed.get()
    };
    let machine = Queues::new(&config().limits);
    let tell = |stage, _| stages.push(stage);
    open(config(), machine, Now::default(), disk, clock, tell).unwrap();
    stages
}

#[test]
fn opening_the_log_reports_progress_every_second() {
    let disk = disk();
    let stages = progress_reports(&mut disk.clone(), Duration::from_secs(1));
    let (mut read, mut restored) = (Vec::new(), Vec::new());
    for stage in stages {
        match stage {
            RecoveryProgress::Reading(done, total) => read.push((done, total)),
            RecoveryProgress::Restoring(done, total) => restored.push((done, total)),
        }
    }
    let files = disk.clone().list().unwrap();
    let log_bytes: u64 = files.iter().map(|(_, len)| len).sum();
    let end = read.last().unwrap().0;
    assert!(end < log_bytes * 2 / 3, "most is never read: {end} of {log_bytes}");
    for (done, total) in &read {
        assert!((end * 4 / 5..=end * 6 / 5).contains(total), "{done} of {total}, and it was {end}");
    }
    assert_eq!(read.last().unwrap().1, end, "then nothing is left");
    assert!(read.is_sorted_by_key(|(done, _)| *done));

    assert!(restored.len() >= 4, "{restored:?}");
    assert!(restored.is_sorted_by(|one, next| one.0 < next.0 && one.1 == next.1), "{restored:?}");
    assert_eq!(restored.last().map(|(done, total)| total - done), Some(0));
}

#[test]
fn opening_the_log_within_a_second_reports_no_progress() {
    let mut disk = disk();
    let looks = progress_reports(&mut disk.clone(), Duration::from_secs(1)).len() as u32;
    assert_eq!(progress_reports(&mut disk, Duration::from_millis(990) / looks), []);
}
