//! The kit passes correct drivers, and finds the mistakes of the others.

use crate::driver::Node;
use crate::mutants::{self, Leisurely, Mutant};
use crate::unwrapped::{self, Unwrapped};
use engine::bare::kit::{self, Check, Failure};
use engine::bare::ports::Driver;

const SEEDS: u64 = 2_000;

fn first_failure<D: Driver>() -> Failure {
    let failure = kit::check::<D>(0..SEEDS).expect_err("the mistake is found");
    println!("{failure}");
    failure
}

#[test]
fn the_guides_driver_passes() -> Result<(), Failure> {
    let report = kit::check::<Node>(0..SEEDS)?;
    println!("{report:?}");
    assert!(report.commands.min(report.reads) > 50 * SEEDS, "{report:?}");
    assert!(report.elections.min(report.crashes).min(report.restores) > 3 * SEEDS, "{report:?}");
    assert!(report.memberships > SEEDS, "{report:?}");
    Ok(())
}

#[test]
fn a_driver_with_late_writes_and_partial_polls_passes() -> Result<(), Failure> {
    let report = kit::check::<Leisurely>(0..SEEDS / 2)?;
    assert!(report.commands > 10 * SEEDS, "{report:?}");
    Ok(())
}

#[test]
fn a_correct_driver_of_unwrapped_raft_passes() -> Result<(), Failure> {
    let report = kit::check::<Unwrapped<{ unwrapped::CORRECT }>>(0..SEEDS / 10)?;
    assert!(report.commands > SEEDS, "{report:?}");
    Ok(())
}

#[test]
fn each_missing_sync_is_found() {
    for failure in [
        first_failure::<Mutant<{ mutants::NO_LOG_SYNC }>>(),
        first_failure::<Mutant<{ mutants::NO_SYNC_BEFORE_RENAME }>>(),
        first_failure::<Mutant<{ mutants::NO_DIRECTORY_SYNC }>>(),
    ] {
        assert!(failure.seed < 100 && failure.to_string().contains("loses power"), "{failure}");
    }
}

#[test]
fn a_driver_that_goes_on_after_an_error_of_its_disk_is_found() {
    for failure in [
        first_failure::<Mutant<{ mutants::RETRIED_SYNC }>>(),
        first_failure::<Mutant<{ mutants::IGNORED_READ_ERROR }>>(),
    ] {
        assert!(failure.events.iter().any(|it| it.1.contains("goes on after")), "{failure}");
    }
}

#[test]
fn a_request_that_is_never_answered_is_found() {
    let failure = first_failure::<Mutant<{ mutants::SILENT_FAILURES }>>();
    assert!(failure.detail.contains("has not answered request"), "{failure}");
}

#[test]
fn the_guide_shows_a_real_failure() {
    let failure = first_failure::<Mutant<{ mutants::NO_SYNC_BEFORE_RENAME }>>();
    assert!(include_str!("../../../docs/guide/raft-core.md").contains(&failure.to_string()));
}

#[test]
fn a_fixed_seed_is_found_by_a_stale_read() {
    let failure = first_failure::<Unwrapped<{ unwrapped::FIXED_SEED }>>();
    assert_eq!(failure.check, Check::LinearizableReads);
}

#[test]
fn a_snapshot_that_is_saved_without_its_log_reset_is_found_by_a_stuck_follower() {
    let failure = first_failure::<Unwrapped<{ unwrapped::EARLY_SNAPSHOT }>>();
    assert_eq!(failure.check, Check::Convergence);
    assert_eq!(kit::check::<Unwrapped<{ unwrapped::CORRECT }>>([failure.seed]).err(), None);
}

#[test]
fn a_panic_is_reported_with_its_seed() {
    let failure = kit::check::<Mutant<{ mutants::PANIC }>>([7]).expect_err("it panics").to_string();
    assert!(failure.starts_with("seed 7 fails the check \"no errors\""), "{failure}");
    assert!(failure.contains("panics: cannot sync raft.log"), "{failure}");
}

#[test]
fn a_seed_repeats_its_run() {
    type Unsynced = Mutant<{ mutants::NO_DIRECTORY_SYNC }>;
    let failure = first_failure::<Unsynced>();
    assert_eq!(kit::check::<Unsynced>([failure.seed]), Err(failure));
    assert_eq!(kit::check::<Node>(0..10), kit::check::<Node>(0..10));
    assert_ne!(kit::check::<Node>(0..10), kit::check::<Node>(10..20));
}
