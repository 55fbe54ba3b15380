//! Replays recorded logs: every reply, digest and snapshot must match the recording byte for byte.
//!
//! There is one recording for each feature level. Each begins at level 1, and uses every command, operation and query,
//! even at levels that do not support them yet. The file of a released level never changes: builds of one level
//! compare their snapshots, and would stop each other. `RECORD_LEVEL=N cargo test --test suites recordings::` records a
//! level that is not released yet.

mod draw;
mod replay;

use engine::agreement::{LEVEL_MAX, LEVEL_MIN};
use replay::{Player, SEPARATOR};
use sim::releases::RELEASES;

#[test]
fn every_level_answers_as_it_was_recorded() {
    for level in LEVEL_MIN..=LEVEL_MAX {
        let path = format!("tests/recordings/level-{level}.txt");
        if std::env::var("RECORD_LEVEL").is_ok_and(|wanted| wanted == level.to_string()) {
            assert!(RELEASES.iter().all(|it| it.level < level), "level {level} is released");
            std::fs::write(&path, draw::record(level, level.into())).expect("a writable file");
        }
        let mut player = Player::new();
        for (number, line) in
            (1..).zip(std::fs::read_to_string(&path).expect("a recording").lines())
        {
            let (step, recorded) = line.split_once(SEPARATOR).expect("a step and its answer");
            assert_eq!(player.play(step), recorded, "{path}:{number}");
        }
    }
}
