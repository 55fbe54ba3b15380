//! The longest turn of a real replica, at a tenth of a size and at that size. It must not grow with the state.
//!
//! `cargo bench -p engine --bench turns -- [MESSAGES] [SCENARIO]...`; by default 5,000,000 messages and all scenarios.
//! Times are the thread's CPU time, and the least of `TURNS_REPEATS` runs (default 2) for each turn. Fails if the longest
//! turn of a kind of work takes over a sixth of the election timeout, or more than doubles with the size.

mod rig;

use engine::limits::ELECTION_TIMEOUT_DEFAULT;
use rig::scenarios::{SCENARIOS, Scenario};
use rig::{Phase, Recorder};
use rustix::time::{ClockId, clock_gettime};
use std::process::ExitCode;
use std::time::Duration;

const GOAL: Duration = Duration::from_micros(ELECTION_TIMEOUT_DEFAULT.0 / 6);
/// The kinds of work, each with words of its phases. A single phase of a millisecond tells more of caches than of code.
const KINDS: [(&str, &[&str]); 3] = [
    ("all purges and deletions", &["purge", "deletion"]),
    ("all snapshots", &["snapshots"]),
    ("all catching up", &["follower"]),
];

/// As in the server.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).filter(|it| it != "--bench").collect();
    let size = arguments.first().and_then(|size| size.parse().ok());
    let names = &arguments[usize::from(size.is_some())..];
    let size: u64 = size.unwrap_or(5_000_000);
    println!(
        "{:<42} {:>12} {size:>12} {:>6} {:>8}",
        "longest turn, by messages",
        size / 10,
        "ratio",
        "units"
    );
    let mut longest_of_kind = KINDS.map(|_| [Duration::ZERO; 2]);
    for scenario in SCENARIOS.iter().filter(|it| names.is_empty() || names.contains(&it.0.into())) {
        for (small, large) in measure(scenario, size / 10).iter().zip(measure(scenario, size)) {
            let longest =
                |phase: &Phase| phase.turns.iter().map(|it| it.0).max().unwrap_or_default();
            let units = large.turns.iter().map(|it| it.1.units).max().unwrap_or_default();
            let times = [longest(small), longest(&large)];
            println!("{} {units:>8}", row(&large.name, times));
            for ((_, words), all) in KINDS.iter().zip(&mut longest_of_kind) {
                if words.iter().any(|word| large.name.contains(word)) {
                    *all = [all[0].max(times[0]), all[1].max(times[1])];
                }
            }
        }
    }
    let mut code = ExitCode::SUCCESS;
    println!();
    for ((kind, _), [small, large]) in KINDS.iter().zip(longest_of_kind) {
        let is_long = large > GOAL || large > 2 * small;
        if !large.is_zero() {
            println!("{}{}", row(kind, [small, large]), if is_long { "  too long" } else { "" });
        }
        if is_long {
            code = ExitCode::FAILURE;
        }
    }
    code
}

fn row(name: &str, [small, large]: [Duration; 2]) -> String {
    format!("{name:<42} {small:>12.2?} {large:>12.2?} {:>6.2}", large.div_duration_f64(small))
}

fn measure((_, run): &Scenario, size: u64) -> Vec<Phase> {
    let once = || {
        let mut recorder = Recorder::new(cpu_time);
        run(&mut recorder, size);
        recorder.phases
    };
    let repeats = std::env::var("TURNS_REPEATS").ok().and_then(|it| it.parse().ok());
    let mut least = once();
    // Runs are deterministic, so their turns correspond.
    for _ in 1..repeats.unwrap_or(2) {
        let again = once().into_iter().flat_map(|phase| phase.turns);
        for (turn, again) in least.iter_mut().flat_map(|phase| &mut phase.turns).zip(again) {
            turn.0 = turn.0.min(again.0);
        }
    }
    least
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}
