//! The delivery contract in the simulator: whole applications, judged by the black-box checker.

use sim::contract::Workload;
use sim::lockstep;
use sim::outcome::{Outcome, Verdict};
use sim::scenario::WorkloadKind::{
    self, Cleanup, Contract, Deadlines, Generated, Jobs, Liveness, Pipeline, Replay, Schedules,
    TimeLimits, Workers,
};
use sim::scenario::{Fault, Scenario, TimedFault, World};

use tests::runs;
use tests::scenarios::{read_scenarios, run_well};

fn draw(world: World, seed: u64, workloads: &[WorkloadKind]) -> Scenario {
    world.draw_with(seed, workloads).expect("they run in this world")
}

/// Runs the first seeds.
fn sweep_with(
    world: World,
    count: u32,
    workloads: &[WorkloadKind],
    run: impl Fn(&Scenario) -> Outcome,
) {
    for seed in 0..count.into() {
        run_well(&draw(world, seed, workloads), world, &run, |outcome| &outcome.verdict);
    }
}

fn sweep(world: World, count: u32, workload: WorkloadKind) {
    sweep_with(world, runs(count), &[workload], world.runner().expect("it is in this build"));
}

#[test]
fn applications_get_what_was_promised() {
    sweep(World::Lockstep, 30, Contract);
    #[cfg(feature = "sim")]
    sweep(World::Madsim, 10, Contract);
}

#[test]
fn generated_applications_get_what_was_promised() {
    sweep(World::Lockstep, 40, Generated);
}

#[test]
fn applications_go_on_with_a_restored_backup() {
    let restored = (0..12).map(|seed| {
        let outcome = lockstep::run_scenario(&draw(World::Lockstep, seed, &[Generated]));
        assert!(outcome.verdict.is_ok(), "seed {seed}: {}", outcome.verdict);
        outcome.counts.scrutiny.restored
    });
    assert!(restored.sum::<u64>() > 0);
}

#[test]
fn a_late_command_destroys_nothing_newer() {
    sweep(World::Lockstep, 20, Cleanup);
}

#[test]
fn deadlines_hold_through_stalls_outages_and_wrong_clocks() {
    sweep(World::Lockstep, 20, Deadlines);
}

#[test]
fn records_agree_with_what_became_of_their_jobs() {
    sweep(World::Lockstep, 20, Jobs);
    #[cfg(feature = "sim")]
    [World::Madsim, World::Gateway].into_iter().for_each(|world| sweep(world, 10, Jobs));
}

#[test]
fn a_healthy_majority_makes_progress_while_faults_last() {
    sweep(World::Lockstep, 10, Liveness);
}

#[test]
fn schedules_send_each_tick_once() {
    sweep(World::Lockstep, 10, Schedules);
    #[cfg(feature = "sim")]
    sweep(World::Madsim, 20, Schedules);
}

/// Runs applications that use nothing of level 10, on builds of this level.
fn run_at_level(mut scenario: Scenario, level: u16) -> Verdict {
    let builds = (1..=scenario.machines()).map(|node| Fault::OldBuild { node, level, starts: 100 });
    scenario.faults.retain(|it| !matches!(it.fault, Fault::OldBuild { .. }));
    scenario.faults.splice(..0, builds.map(|fault| TimedFault { at_ms: 0, fault }));
    let workload =
        Workload { uses_level_9: level >= 9, uses_level_10: false, ..Workload::of(&scenario) };
    lockstep::run_applications(&scenario, workload).verdict
}

/// Each file is named after its finding.
#[test]
fn the_losses_of_level_9_are_found_there_and_fixed_since() {
    let mut wrong = Vec::new();
    for (file, scenario) in read_scenarios("level_9_losses") {
        let finding = format!("{}: ", file.file_stem().expect("a name").display());
        let [old, new] = [9, 10].map(|level| run_at_level(scenario.clone(), level));
        if !old.to_string().contains(&finding) || !new.is_ok() {
            wrong.push(format!("{file:?}: {old}, and then {new}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_checker_rejects_level_8() {
    for application in [Workers, Pipeline, Replay, TimeLimits] {
        let expected = if application == Pipeline { "progress" } else { "application" };
        let is_rejected = (0..30).any(|seed| {
            let verdict = run_at_level(draw(World::Lockstep, seed, &[application]), 8);
            println!("{application}, seed {seed}: {verdict}");
            verdict.oracle().as_deref() == Some(expected)
        });
        assert!(is_rejected, "no run of {application} violates `{expected}`");
    }
}

#[test]
fn the_checker_imports_only_the_standard_library() {
    let folder = std::path::Path::new("../sim/src/workloads/contract");
    let parts = std::fs::read_dir(folder.join("checker"))
        .expect("a folder")
        .flatten()
        .map(|it| (it.path(), "super::super"));
    for (file, above) in parts.chain(
        ["checker.rs", "job_checker.rs", "tick_checker.rs"].map(|it| (folder.join(it), "super::")),
    ) {
        let source = std::fs::read_to_string(&file).expect("text");
        let code = source.split("mod tests {").next().unwrap_or_default();
        assert!(
            ["crate::", above, "engine::", "client::"].iter().all(|path| !code.contains(path)),
            "{file:?}"
        );
    }
}

#[cfg(feature = "sim")]
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn applications_use_every_route_that_changes_state() {
    let (sender, lines) = std::sync::mpsc::channel();
    let run = |scenario: &Scenario| {
        let sender = sender.clone();
        let successes = move |line: &str| {
            line.split(" 20").skip(1).for_each(|it| drop(sender.send(it.to_owned())))
        };
        sim::madsim::gateway::run_traced(scenario, sim::trace::Trace::readable(Box::new(successes)))
    };
    sweep_with(World::Gateway, 8, &[Workers, Replay, WorkloadKind::Housekeeping], run);
    sweep_with(World::Gateway, 8, &[Generated, Schedules], run);
    sweep_with(World::Gateway, 4, &[Jobs, WorkloadKind::Tenants], run);
    let document: serde_json::Value =
        serde_json::from_str(include_str!("../../node/gateway/src/rest/openapi.json"))
            .expect("JSON");
    let paths = document["paths"].as_object().expect("paths").iter();
    let routes = paths.flat_map(|(path, it)| {
        ["post", "put", "patch", "delete"]
            .into_iter()
            .filter(|method| it.get(method).is_some())
            .map(|method| (method, path.as_str()))
    });
    // The last one is that of the move tasks.
    let mut unused = Vec::from_iter(routes.chain([("post", "/")]));
    for line in lines.try_iter() {
        let [_, method, path, ..] = Vec::from_iter(line.split([' ', '?']))[..] else { continue };
        let fits = |template: &str| {
            template.matches('/').count() == path.matches('/').count()
                && template
                    .split('/')
                    .zip(path.split('/'))
                    .all(|(wanted, it)| wanted == it || wanted.starts_with('{'))
        };
        unused.retain(|it| !(method.eq_ignore_ascii_case(it.0) && fits(it.1)));
    }
    assert_eq!(unused, []);
}
