//! The delivery contract in the simulator: whole applications, judged by the black-box checker.

use sim::contract::{Application, SCHEDULE_SEEDS, SEEDS, Workload};
use sim::lockstep;
use sim::scenario::Scenario;
use sim::sweep::{each_seed, find_failure};
use sim::trace::Trace;
use std::ops::Range;
use tests::runs;

fn seeds(count: u64) -> Range<u64> {
    SEEDS.start..SEEDS.start + count
}

fn schedule_seeds(count: u64) -> Range<u64> {
    SCHEDULE_SEEDS.start..SCHEDULE_SEEDS.start + count
}

#[test]
fn applications_get_what_was_promised() {
    each_seed(seeds(runs(60).into()), |seed| lockstep::run_scenario(&Scenario::from_seed(seed)));
}

#[test]
fn schedules_send_each_tick_once() {
    each_seed(schedule_seeds(runs(10).into()), |seed| {
        lockstep::run_scenario(&Scenario::from_seed(seed))
    });
    #[cfg(feature = "sim")]
    each_seed(schedule_seeds(runs(20).into()), |seed| {
        sim::madsim::run_scenario(&Scenario::from_seed(seed))
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_checker_rejects_level_8() {
    for application in
        [Application::Workers, Application::Pipeline, Application::Replay, Application::TimeLimits]
    {
        let uses_it = |seed: &u64| {
            Workload::of(&Scenario::from_seed(*seed)).applications.contains(&application)
        };
        let failure = seeds(60).filter(uses_it).find_map(|seed| {
            let scenario = Scenario::from_seed(seed);
            let workload = Workload {
                applications: vec![application],
                uses_level_9: false,
                ..Workload::of(&scenario)
            };
            find_failure(seed..seed + 1, |_| {
                lockstep::contract::run(&scenario, &workload, 8, Trace::hash_only())
            })
        });
        println!("{application:?}: {failure:?}");
        let expected =
            if application == Application::Pipeline { "progress" } else { "application" };
        assert_eq!(
            failure.and_then(|(_, verdict)| verdict.oracle()).as_deref(),
            Some(expected),
            "{application:?}"
        );
    }
}

#[test]
fn the_checker_imports_only_the_standard_library() {
    let of_ticks =
        include_str!("../../sim/src/contract/tick_checker.rs").split("mod tests").take(1);
    let source =
        String::from_iter(of_ticks.chain([include_str!("../../sim/src/contract/checker.rs")]));
    assert!(
        ["crate::", "super::", "engine::", "client::"].iter().all(|path| !source.contains(path))
    );
}

#[cfg(feature = "sim")]
#[test]
fn applications_get_what_was_promised_through_the_client_library() {
    each_seed(seeds(runs(10).into()), |seed| sim::madsim::run_scenario(&Scenario::from_seed(seed)));
}

#[cfg(feature = "sim")]
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn applications_use_every_route_that_changes_state() {
    let (sender, lines) = std::sync::mpsc::channel();
    let run = |seed| {
        let sender = sender.clone();
        let successes = move |line: &str| {
            line.split(" 20").skip(1).for_each(|it| drop(sender.send(it.to_owned())))
        };
        sim::madsim::gateway::run_traced(
            &Scenario::for_gateway(seed),
            Trace::readable(Box::new(successes)),
        )
    };
    each_seed(seeds(20), run);
    each_seed(schedule_seeds(8), run);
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
