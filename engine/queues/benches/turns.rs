//! Measures a replica's longest event loop turn with N/10 and with N messages. It must not grow with the state.
//!
//! `cargo bench -p engine --bench turns -- [MESSAGES] [SCENARIO]...`; by default 5,000,000 messages and all scenarios.
//! Times are the thread's CPU time, and the least of `TURNS_REPEATS` runs (default 2) for each turn. `worst` is the
//! longest turn of any run, which also shows pauses that depend on wall-clock time. Fails if that takes over a sixth of
//! the election timeout, or if the longest turn of a kind of work more than doubles with the size.

mod rig;

use engine::limits::ELECTION_TIMEOUT_DEFAULT;
use rig::scenarios::{SCENARIOS, Scenario};
use rig::{Phase, Recorder};
use rustix::time::{ClockId, clock_gettime};
use std::ffi::c_long;
use std::process::ExitCode;
use std::time::Duration;

const TURN_DURATION_MAX: Duration = Duration::from_micros(ELECTION_TIMEOUT_DEFAULT.0 / 6);
/// Categories of work, each with the keywords that select its phases by name. Results are judged per category, because
/// cache effects dominate a single millisecond-long phase.
const PHASE_CATEGORIES: [(&str, &[&str]); 3] = [
    ("all purges and deletions", &["purge", "deletion"]),
    ("all snapshots", &["snapshots"]),
    ("all catching up", &["follower"]),
];

/// The allocator that the server uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Returns free memory to the system from a background thread, as the server does; see `node::cli::allocator`.
fn release_memory_in_background() {
    mimalloc::option_set(mimalloc::sys::mi_option_allow_thp, 0);
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, c_long::MAX);
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_immediate_size, c_long::MAX);
    std::thread::spawn(|| {
        loop {
            std::thread::sleep(Duration::from_secs(2));
            mimalloc::collect(true);
        }
    });
}

fn main() -> ExitCode {
    release_memory_in_background();
    let arguments: Vec<String> = std::env::args().skip(1).filter(|it| it != "--bench").collect();
    let size = arguments.first().and_then(|size| size.parse().ok());
    let names = &arguments[usize::from(size.is_some())..];
    let size: u64 = size.unwrap_or(5_000_000);
    println!(
        "{:<42} {:>12} {size:>12} {:>6} {:>10} {:>8}",
        "longest turn, by messages",
        size / 10,
        "ratio",
        "worst",
        "units"
    );
    let mut longest_of_kind = PHASE_CATEGORIES.map(|_| [Duration::ZERO; 3]);
    for scenario in SCENARIOS.iter().filter(|it| names.is_empty() || names.contains(&it.0.into())) {
        let (smalls, larges) = (measure(scenario, size / 10), measure(scenario, size));
        for ((small, _), (large, worst)) in smalls.iter().zip(larges) {
            let units = large.turns.iter().map(|it| it.1.units).max().unwrap_or_default();
            let times = [longest_turn(small), longest_turn(&large), worst];
            println!("{} {units:>8}", format_row(&large.name, times));
            for ((_, words), all) in PHASE_CATEGORIES.iter().zip(&mut longest_of_kind) {
                if words.iter().any(|word| large.name.contains(word)) {
                    *all = std::array::from_fn(|column| all[column].max(times[column]));
                }
            }
        }
    }
    let mut code = ExitCode::SUCCESS;
    println!();
    for ((kind, _), times @ [small, large, worst]) in PHASE_CATEGORIES.iter().zip(longest_of_kind) {
        let is_long = worst > TURN_DURATION_MAX || large > 2 * small;
        if !large.is_zero() {
            println!("{}{}", format_row(kind, times), if is_long { "  too long" } else { "" });
        }
        if is_long {
            code = ExitCode::FAILURE;
        }
    }
    code
}

fn format_row(name: &str, [small, large, worst]: [Duration; 3]) -> String {
    let ratio = large.div_duration_f64(small);
    format!("{name:<42} {small:>12.2?} {large:>12.2?} {ratio:>6.2} {worst:>10.2?}")
}

fn longest_turn(phase: &Phase) -> Duration {
    phase.turns.iter().map(|it| it.0).max().unwrap_or_default()
}

/// Runs a scenario repeatedly. Returns each phase with every turn's minimum time over the runs, and the phase's longest
/// turn in any run.
fn measure((_, run): &Scenario, size: u64) -> Vec<(Phase, Duration)> {
    let once = || {
        let mut recorder = Recorder::new(cpu_time);
        run(&mut recorder, size);
        recorder.phases
    };
    let repeats = std::env::var("TURNS_REPEATS").ok().and_then(|it| it.parse().ok());
    let with_worst = |phase| {
        let worst = longest_turn(&phase);
        (phase, worst)
    };
    let mut phases: Vec<_> = once().into_iter().map(with_worst).collect();
    // Runs are deterministic, so the n-th event loop turn does the same work in every run.
    for _ in 1..repeats.unwrap_or(2) {
        for ((least, worst), again) in phases.iter_mut().zip(once()) {
            *worst = longest_turn(&again).max(*worst);
            for (turn, again) in least.turns.iter_mut().zip(again.turns) {
                turn.0 = turn.0.min(again.0);
            }
        }
    }
    phases
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}
