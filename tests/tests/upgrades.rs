//! Simulated rolling upgrades from the last release, under faults.

use engine::agreement::{LEVEL_MAX, LEVEL_MIN};
use sim::history::CommittedLog;
use sim::releases::{PREVIOUS_LEVEL, RELEASES, UPGRADE_SEEDS};
use sim::scenario::Scenario;
use tests::scenarios::run_lockstep;

/// The levels that a cluster went through.
fn levels(log: &CommittedLog) -> Vec<u16> {
    let agreed = log.entries().iter().filter_map(|entry| Some(entry.agreement()?.level));
    [LEVEL_MIN].into_iter().chain(agreed).collect()
}

/// Runs seeds, which all must pass, until four have gone from the last release's level to the newest.
fn assert_upgrades_complete(run: impl Fn(&Scenario) -> CommittedLog) {
    let runs = UPGRADE_SEEDS.take(40).map(|seed| levels(&run(&Scenario::from_seed(seed))));
    let complete = runs.filter(|it| it.contains(&PREVIOUS_LEVEL) && it.ends_with(&[LEVEL_MAX]));
    assert_eq!(complete.take(4).count(), 4);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_last_release_is_upgraded_in_the_lockstep_world() {
    assert_upgrades_complete(|scenario| run_lockstep(scenario).log);
}

#[test]
#[cfg(feature = "sim")]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_last_release_is_upgraded_in_the_madsim_world() {
    let run =
        |scenario: &Scenario| sim::madsim::run_traced(scenario, sim::trace::Trace::hash_only());
    assert_upgrades_complete(|scenario| {
        tests::scenarios::run_well(scenario, sim::cli::World::Madsim, run, |run| {
            &run.outcome.verdict
        })
        .log
    });
}

#[test]
fn the_release_notes_list_the_tested_releases_and_this_version_once() {
    let rows = include_str!("../../docs/reference/releases.md").lines().filter_map(|line| {
        let [_, version, commit, level, _] = line.split('|').map(str::trim).collect::<Vec<_>>()[..]
        else {
            return None;
        };
        Some((version, commit, level.parse::<u16>().ok()?))
    });
    let (current, released): (Vec<_>, Vec<_>) =
        rows.partition(|row| row.0 == env!("CARGO_PKG_VERSION"));
    assert!(matches!(current[..], [(_, _, LEVEL_MAX)]), "{current:?}");
    assert_eq!(
        Vec::from_iter(released.iter().rev().map(|(_, commit, level)| (*commit, *level))),
        Vec::from_iter(RELEASES.iter().map(|release| (release.commit, release.level)))
    );
}
