//! Replays recordings: every reply, digest and snapshot must match byte for byte.
//!
//! `level-N.txt` drives the queues alone. There is one for each feature level. Each begins at level 1, and uses every
//! command, operation and query, even at levels that do not support them yet. `log-N.txt` drives a whole engine through
//! outages and clock jumps, and ends with the raise to level 10. There is one for each level that a release had.
//! Files that end in `b` are from other seeds, and reach old rules that the first ones miss. Those that end in `c`
//! have directed cases for the rest, each after a line that begins with `#`.
//!
//! The files of a released level never change: builds of one level compare their snapshots, and would stop each other.
//! `RECORD_LEVEL=N cargo test --test suites recordings::` records both files of a level that is not released yet.

mod draw;
mod log;
mod replay;

use engine::agreement::{LEVEL_MAX, LEVEL_MIN};
use replay::{Player, SEPARATOR};
use sim::releases::RELEASES;
use std::fmt::Display;

fn released_level_max() -> u16 {
    RELEASES.iter().map(|it| it.level).max().expect("there is a release")
}

fn replay(path: &str, mut play: impl FnMut(&str) -> String) {
    let text = std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{path}: {error}"));
    for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.starts_with('#')) {
        let (step, recorded) = line.split_once(SEPARATOR).expect("a step and its answer");
        assert_eq!(play(step), recorded, "{path}:{number}: {step:.200}");
    }
}

fn replay_queues(name: impl Display) {
    let mut player = Player::new();
    replay(&format!("tests/recordings/level-{name}.txt"), |step| player.play(step));
}

fn replay_log(name: impl Display) {
    let mut follower = log::Follower::new();
    replay(&format!("tests/recordings/log-{name}.txt"), |step| follower.play(step));
}

#[test]
fn the_queues_of_released_levels_answer_as_recorded() {
    (LEVEL_MIN..=released_level_max()).for_each(replay_queues);
    ["8b", "8c", "9b", "9c", "10c"].into_iter().for_each(replay_queues);
}

#[test]
fn the_logs_of_released_levels_apply_as_recorded() {
    RELEASES.iter().for_each(|release| replay_log(release.level));
    replay_log("8b");
}

#[test]
fn unreleased_levels_answer_as_recorded() {
    let wanted = std::env::var("RECORD_LEVEL").ok().map(|it| it.parse::<u16>().expect("a level"));
    let unreleased = released_level_max() + 1..=LEVEL_MAX;
    if let Some(level) = wanted {
        assert!(unreleased.contains(&level), "level {level} is released, or does not exist");
        let files = [("level", draw::record(level, level.into())), ("log", log::record(level))];
        for (name, text) in files {
            std::fs::write(format!("tests/recordings/{name}-{level}.txt"), text)
                .expect("a writable file");
        }
    }
    for level in unreleased {
        replay_queues(level);
        replay_log(level);
    }
}
