//! Runs seeds: one after another or many at once, each guarded against panics.
//!
//! Owns the thread pool, sharding across machines, and the seed loop of users' tests. Each seed runs on one thread;
//! results are reported in seed order. Next: `cli::run` prints them.

use crate::checkers::outcome::{Outcome, Verdict};
use crate::scenario::Scenario;
use crate::trace::Trace;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Once, mpsc};

/// The environment variable that names the one seed that [`each_seed`] is to run.
pub const SEED_VARIABLE: &str = "POSTHASTE_SEED";

thread_local! {
    static IS_GUARDED: Cell<bool> = const { Cell::new(false) };
    static PANIC: RefCell<String> = const { RefCell::new(String::new()) };
    /// Whether runs started by a user's test print their trace.
    static PRINTS_TRACE: Cell<bool> = const { Cell::new(false) };
}

/// Calls `run` and catches any panic, which is returned as an error instead of being printed.
///
/// # Errors
/// The panic's message and location.
pub fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if IS_GUARDED.get() {
                PANIC.set(info.to_string());
            } else {
                previous(info);
            }
        }));
    });
    let was_guarded = IS_GUARDED.replace(true);
    // `AssertUnwindSafe` is sound: all state of a run that panicked is discarded.
    let result = catch_unwind(AssertUnwindSafe(run));
    IS_GUARDED.set(was_guarded);
    result.map_err(|_| PANIC.take())
}

/// Runs a scenario with the runner `world`; a panic becomes [`Verdict::Crash`].
#[must_use]
pub fn run_guarded(scenario: &Scenario, world: fn(&Scenario) -> Outcome) -> Outcome {
    outcome_catching_panic(scenario.seed, || world(scenario))
}

/// Like [`run_guarded`], but takes a closure; `seed` labels the outcome if it panics.
pub(crate) fn outcome_catching_panic(seed: u64, run: impl FnOnce() -> Outcome) -> Outcome {
    catch_panic(run).unwrap_or_else(|message| Outcome::crashed(seed, message))
}

/// One machine's share of a multi-seed run: every n-th seed, which balances the load even if later seeds are slower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shard {
    /// The shard's number, from 1 to `of`.
    number: u64,
    /// Total number of shards.
    of: u64,
}

impl Shard {
    /// The shard that has all seeds.
    pub const WHOLE: Self = Self { number: 1, of: 1 };
}

impl FromStr for Shard {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('/');
        let parts = parts.and_then(|(number, of)| Some((number.parse().ok()?, of.parse().ok()?)));
        match parts {
            Some((number, of)) if 1 <= number && number <= of => Ok(Self { number, of }),
            _ => Err(format!("{text:?} is not a shard; write the second of four as 2/4")),
        }
    }
}

/// The seeds of a sweep.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seeds {
    /// The seeds of all shards together.
    pub range: Range<u64>,
    /// This machine's share of the range.
    pub shard: Shard,
}

impl Seeds {
    /// The shard's seed with this index, from 0; `None` past the end.
    #[must_use]
    pub fn at(&self, ordinal: u64) -> Option<u64> {
        let after_start = ordinal.checked_mul(self.shard.of)?.checked_add(self.shard.number - 1)?;
        let seed = self.range.start.checked_add(after_start)?;
        (seed < self.range.end).then_some(seed)
    }

    /// The number of seeds in the shard.
    #[must_use]
    pub fn count(&self) -> u64 {
        let all = self.range.end.saturating_sub(self.range.start);
        (all + self.shard.of - self.shard.number) / self.shard.of
    }
}

/// Runs `seeds` on `jobs` threads (at least one) and hands each outcome to `report` in the order of the
/// seeds. Stops early once `report` returns false.
pub fn sweep(
    seeds: &Seeds,
    jobs: usize,
    run: &(dyn Fn(u64) -> Outcome + Sync),
    mut report: impl FnMut(Outcome) -> bool,
) {
    if jobs <= 1 {
        // The iterator is lazy, so each seed is reported before the next one starts.
        let seeds = (0..).map_while(|ordinal| seeds.at(ordinal));
        let mut outcomes = seeds.map(run);
        while outcomes.next().is_some_and(&mut report) {}
        return;
    }
    let next = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    let (sender, outcomes) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            let (sender, next, is_over) = (sender.clone(), &next, &is_over);
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let ordinal = next.fetch_add(1, Ordering::Relaxed);
                    let Some(seed) = seeds.at(ordinal) else { break };
                    if sender.send((ordinal, run(seed))).is_err() {
                        break;
                    }
                }
            });
        }
        drop(sender);
        let mut waiting = BTreeMap::new();
        let mut due = 0;
        for (ordinal, outcome) in outcomes {
            waiting.insert(ordinal, outcome);
            while let Some(outcome) = waiting.remove(&due) {
                due += 1;
                if !report(outcome) {
                    is_over.store(true, Ordering::Relaxed);
                    return;
                }
            }
        }
    });
}

/// The trace for a run of a user's test. It is printed only when a failing seed from [`SEED_VARIABLE`] is rerun.
pub(crate) fn trace_for_user_test() -> Trace {
    if PRINTS_TRACE.get() {
        Trace::readable(Box::new(|line| println!("{line}")))
    } else {
        Trace::hash_only()
    }
}

/// Calls `run` for each seed, or only for the seed in [`SEED_VARIABLE`] if that is set. The first seed runs twice to
/// check determinism. If the seed from the variable fails, it is rerun with its trace printed.
///
/// # Panics
/// At the first failure, with the command that reproduces it; or if two runs of a seed differ.
pub fn each_seed(seeds: Range<u64>, run: impl Fn(u64) -> Outcome) {
    run_seeds(seeds, named_lineage().map(|it| it[0]), run);
}

/// The seed in [`SEED_VARIABLE`], if that is set, and the mutations that a search has added after dots.
pub(crate) fn named_lineage() -> Option<Vec<u64>> {
    let text = std::env::var(SEED_VARIABLE).ok()?;
    let numbers = text.split('.').map(str::parse).collect::<Result<_, _>>();
    Some(numbers.unwrap_or_else(|_| panic!("{SEED_VARIABLE} is {text:?}, and no number")))
}

fn run_seeds(seeds: Range<u64>, named: Option<u64>, run: impl Fn(u64) -> Outcome) {
    let is_named = named.is_some();
    let seeds = named.map_or(seeds, |seed| seed..seed + 1);
    let first = seeds.start;
    for seed in seeds {
        let outcome = run(seed);
        let verdict = &outcome.verdict;
        if !verdict.is_ok() && is_named {
            PRINTS_TRACE.set(true);
            let again = run(seed);
            PRINTS_TRACE.set(false);
            assert_equal(seed, &outcome, &again);
            panic!("seed {seed}: {verdict}; what happened is printed above");
        }
        assert!(
            verdict.is_ok(),
            "seed {seed}: {verdict}; to see what happened: {SEED_VARIABLE}={seed} cargo test ..."
        );
        if seed == first {
            assert_equal(seed, &outcome, &run(seed));
        }
    }
}

fn assert_equal(seed: u64, first: &Outcome, second: &Outcome) {
    assert_eq!(
        (first.trace_hash, &first.verdict),
        (second.trace_hash, &second.verdict),
        "seed {seed} ran differently the second time: something depends on the system's clock or entropy, on \
         threads, or on the order of a hash map"
    );
}

/// The first failing seed and its verdict, for tests that plant a bug.
pub fn find_failure(seeds: Range<u64>, run: impl Fn(u64) -> Outcome) -> Option<(u64, Verdict)> {
    seeds.map(|seed| (seed, run(seed).verdict)).find(|(_, verdict)| !verdict.is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn world(scenario: &Scenario) -> Outcome {
        assert!(scenario.seed != 3, "seed 3 is unlucky");
        let verdict = Verdict::Ok;
        Outcome { trace_hash: 1, ..Outcome::from_verdict(scenario.seed, verdict) }
    }

    #[test]
    fn outcomes_come_in_the_order_of_seeds_and_a_panic_is_one_of_them() {
        let mut outcomes = Vec::new();
        let seeds = Seeds { range: 0..6, shard: Shard::WHOLE };
        let run = |seed| run_guarded(&Scenario::from_seed(seed), world);
        sweep(&seeds, 3, &run, |outcome| {
            outcomes.push(outcome);
            true
        });
        let seeds: Vec<u64> = outcomes.iter().map(|outcome| outcome.seed).collect();
        assert_eq!(seeds, [0, 1, 2, 3, 4, 5]);
        let Verdict::Crash { message } = &outcomes[3].verdict else { panic!("{outcomes:?}") };
        assert!(message.contains("seed 3 is unlucky") && message.contains("sweep.rs"), "{message}");
        assert!(outcomes[4].verdict.is_ok());
    }

    #[test]
    fn a_failure_that_is_asked_for_by_name_runs_again_and_is_told() {
        let is_told = RefCell::new(Vec::new());
        let unlucky = |seed| {
            is_told.borrow_mut().push((seed, trace_for_user_test().is_read()));
            run_guarded(&Scenario::from_seed(seed), world)
        };
        let message = catch_panic(|| run_seeds(2..9, None, unlucky)).expect_err("seed 3 fails");
        assert!(message.contains("POSTHASTE_SEED=3 cargo test"), "{message}");
        assert_eq!(is_told.take(), [(2, false), (2, false), (3, false)]);
        let message = catch_panic(|| run_seeds(2..9, Some(3), unlucky)).expect_err("seed 3 fails");
        assert!(message.contains("seed 3 is unlucky") && message.contains("above"), "{message}");
        assert_eq!(is_told.take(), [(3, false), (3, true)]);
    }

    #[test]
    fn shards_together_are_exactly_the_range() {
        for (range, of) in [(0..10, 1), (0..10, 3), (7..9, 5), (5..5, 2), (90..191, 4)] {
            let mut all = Vec::new();
            for number in 1..=of {
                let shard = format!("{number}/{of}").parse().expect("a shard");
                let seeds = Seeds { range: range.clone(), shard };
                let mine: Vec<u64> = (0..).map_while(|ordinal| seeds.at(ordinal)).collect();
                assert_eq!(mine.len() as u64, seeds.count(), "{seeds:?}");
                all.extend(mine);
            }
            all.sort_unstable();
            assert_eq!(all, range.collect::<Vec<u64>>());
        }
        for text in ["", "1", "0/2", "3/2", "1/0", "a/b"] {
            assert!(text.parse::<Shard>().is_err(), "{text:?}");
        }
    }
}
