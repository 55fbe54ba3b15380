//! Runs the recovery target on random inputs, without coverage guidance: `random SEED RUNS`.
//!
//! A seed gives the same inputs on every machine and at any speed, so results are reproducible. Long random inputs
//! reach states that a coverage-guided run misses. A failing input is saved in `fuzz/artifacts/recovery/`, for
//! `fuzz/smoke FILE recovery`.

use std::path::Path;

/// Marsaglia's xorshift64: the only requirement is that equal seeds give equal runs.
fn next(state: &mut u64) -> u64 {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    *state
}

/// Generates a fuzz input: a mix of small numbers, which select enum variants, and runs of arbitrary bytes.
fn random_input(state: &mut u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let len = 20 + next(state) as usize % 900;
    while bytes.len() < len {
        let drawn = next(state);
        if drawn.is_multiple_of(3) {
            bytes.push((drawn >> 8) as u8 % 8);
        } else {
            bytes.extend_from_slice(&drawn.to_le_bytes()[..(drawn >> 60) as usize % 8]);
        }
    }
    bytes
}

fn main() {
    let mut arguments = std::env::args().skip(1).map(|argument| argument.parse::<u64>());
    let (Some(Ok(seed)), Some(Ok(runs)), None) =
        (arguments.next(), arguments.next(), arguments.next())
    else {
        eprintln!("usage: random SEED RUNS; seed 0 is no seed");
        std::process::exit(2);
    };
    let mut state = seed.max(1);
    for run in 0..runs {
        let bytes = random_input(&mut state);
        if std::panic::catch_unwind(|| fuzz::recovery::run(&bytes)).is_err() {
            let folder = Path::new("fuzz/artifacts/recovery");
            let file = folder.join(format!("random-{seed}-{run}"));
            let written =
                std::fs::create_dir_all(folder).and_then(|()| std::fs::write(&file, bytes));
            written.expect("the folder can be written");
            eprintln!(
                "run {run} of seed {seed} failed; repeat with: fuzz/smoke {} recovery",
                file.display()
            );
            std::process::exit(1);
        }
    }
    println!("{runs} runs of seed {seed}, none failing");
}
