//! Decides how a runner injects a fault: itself, as simpler faults, by an approximation, or not at all.
//!
//! Next: each runner's `faults`, which has the primitive actions.

use crate::scenario::{Fault, follow_time_server};

/// What runs a scenario.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(dead_code, reason = "a build has at most one of the runners of real nodes")]
pub(crate) enum Runner {
    /// The lockstep world with the queues.
    Lockstep,
    /// The lockstep world with a user's state machine.
    StateMachine,
    /// The madsim and gateway worlds.
    Madsim,
    Processes,
}

/// Faults, each with its delay in milliseconds. Those without one are injected before anything else happens.
pub(crate) type Steps = Vec<(u64, Fault)>;

#[derive(PartialEq, Debug)]
pub(crate) enum Injection {
    /// The runner has an action for it.
    Primitive,
    Composite(Steps),
    /// The text completes "approximated by".
    Approximated(&'static str, Steps),
    Skipped,
}

impl Injection {
    /// The fault as a line of a trace.
    pub(crate) fn describe(&self, fault: &Fault) -> String {
        match self {
            Self::Primitive | Self::Composite(_) => fault.to_string(),
            Self::Approximated(how, _) => format!("{fault}; approximated by {how}"),
            Self::Skipped => format!("skipped, because it cannot be injected here: {fault}"),
        }
    }

    pub(crate) fn into_steps(self) -> Steps {
        match self {
            Self::Composite(steps) | Self::Approximated(_, steps) => steps,
            Self::Primitive | Self::Skipped => Vec::new(),
        }
    }
}

impl Runner {
    /// `leader` is the node that leads the highest term now.
    pub(crate) fn resolve(self, fault: &Fault, machines: u64, leader: Option<u64>) -> Injection {
        use Injection::{Approximated, Composite};
        use Runner::{Lockstep, Madsim, Processes, StateMachine};
        let on_all =
            |fault: fn(u64) -> Fault| (1..=machines).map(|node| (0, fault(node))).collect();
        match (self, fault) {
            _ if self.skips(fault) => Injection::Skipped,
            (_, &Fault::StrikeLeader { blow, for_ms }) => {
                Composite(leader.map_or(Vec::new(), |leader| blow.against(leader, for_ms)))
            }
            (_, Fault::TimeServer { nodes, by_ms, slew_ppm }) => {
                Composite(follow_time_server(nodes, *by_ms, *slew_ppm))
            }
            (Processes, Fault::CrashAll) => {
                Approximated("SIGKILL", on_all(|node| Fault::Kill { node }))
            }
            (Madsim, Fault::CrashAll) => Composite(on_all(|node| Fault::Crash { node })),
            (Processes, &Fault::Crash { node })
            | (Lockstep | StateMachine | Processes, &Fault::Stop { node }) => {
                Approximated("SIGKILL", vec![(0, Fault::Kill { node })])
            }
            (Processes, &Fault::CrashAtWrite { node, for_ms, .. }) => Approximated(
                "SIGKILL at any time",
                vec![(0, Fault::Kill { node }), (for_ms, Fault::Restart { node })],
            ),
            (Madsim, &Fault::CrashAtWrite { node, for_ms, .. }) => Approximated(
                "a power failure now, which may also interrupt a write",
                vec![(0, Fault::Crash { node }), (for_ms, Fault::Restart { node })],
            ),
            (Madsim | Processes, Fault::Ambush { .. }) => {
                let isolation = leader.map(|leader| (0, Fault::Partition { group: vec![leader] }));
                let steps = [(0, Fault::Heal)].into_iter().chain(isolation).collect();
                Approximated("cutting off whoever leads at that time", steps)
            }
            (Madsim, &Fault::TurnSlow { node, by_us: 0 }) => {
                Composite(vec![(0, Fault::Resume { node })])
            }
            (Madsim, &Fault::TurnSlow { node, by_us }) => Approximated(
                "one pause",
                vec![(0, Fault::Pause { node }), (by_us.div_ceil(1_000), Fault::Resume { node })],
            ),
            _ => Injection::Primitive,
        }
    }

    const fn skips(self, fault: &Fault) -> bool {
        let is_of_engine = matches!(
            fault,
            Fault::WrongTime { .. }
                | Fault::Outage { .. }
                | Fault::DecideOnTime { .. }
                | Fault::DiskRot { .. }
                | Fault::CorruptLastWrite { .. }
                | Fault::DiskMisdirect { .. }
                | Fault::DiskLies { .. }
                | Fault::DiskVanish { .. }
        );
        let needs_simulation = matches!(
            fault,
            Fault::TurnSlow { .. }
                | Fault::TimeServer { .. }
                | Fault::ClockJump { .. }
                | Fault::ClockRate { .. }
                | Fault::ClockFreeze { .. }
                | Fault::DiskSlow { .. }
                | Fault::SlowIo { .. }
                | Fault::DiskError { .. }
                | Fault::DiskFull { .. }
        );
        match (self, fault) {
            (_, Fault::Send) => !matches!(self, Self::Lockstep),
            (_, Fault::VolumeLoss { .. } | Fault::VolumeReturn { .. }) => {
                !matches!(self, Self::Madsim)
            }
            (Self::Lockstep | Self::Madsim, _) => false,
            (Self::StateMachine, _) => is_of_engine || matches!(fault, Fault::Ambush { .. }),
            (Self::Processes, _) => is_of_engine || needs_simulation,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::dense;
    use crate::scenario::{Scenario, TimedFault, World};
    use crate::trace::Trace;
    use std::collections::BTreeMap;

    /// One fault of each kind, from generated scenarios.
    fn faults() -> BTreeMap<String, Fault> {
        let scenarios = (0..300).chain(dense::SEEDS.take(100)).map(Scenario::from_seed);
        let faults = scenarios.flat_map(|it| it.faults).map(|timed| timed.fault);
        let faults = faults
            .filter(|it| !it.is_whole_run_setting() && it.nodes().iter().all(|node| *node <= 3));
        faults
            .chain([
                Fault::Stop { node: 1 },
                Fault::Rejoin { node: 1 },
                Fault::Chain { nodes: vec![1, 2, 3] },
            ])
            .map(|it| (it.name(), it))
            .collect()
    }

    #[test]
    fn the_reference_lists_every_fault() {
        let page = std::fs::read_to_string("../docs/reference/sim.md").expect("the page");
        for name in faults().into_keys() {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }

    #[test]
    fn every_step_of_a_fault_ends_in_a_primitive_one_or_is_skipped_with_it() {
        let faults = faults();
        assert_eq!(faults.len(), 40, "{:?}", faults.keys());
        for runner in [Runner::Lockstep, Runner::StateMachine, Runner::Madsim, Runner::Processes] {
            let mut steps = Vec::from_iter(
                faults.values().flat_map(|it| runner.resolve(it, 3, Some(1)).into_steps()),
            );
            while let Some((_, step)) = steps.pop() {
                let injection = runner.resolve(&step, 3, Some(1));
                assert_ne!(injection, Injection::Skipped, "{runner:?}: {step}");
                steps.extend(injection.into_steps());
            }
        }
    }

    #[test]
    #[cfg_attr(debug_assertions, ignore = "long")]
    fn each_simulated_world_injects_every_fault_under_both_kinds_of_workload() {
        for (world, runner) in
            [(World::Lockstep, Runner::Lockstep), (World::Madsim, Runner::Madsim)]
        {
            let Ok(run) = world.traced() else { continue };
            for (fault, workload) in
                faults().into_values().flat_map(|it| [(it.clone(), "operations"), (it, "liveness")])
            {
                let text = format!(
                    "seed = 1\nworkloads = ['{workload}']\nnodes = 3\nfaults_ms = 1100\nhealing_ms = 60000\nworkload.clients = 0"
                );
                let mut scenario = Scenario::parse(&text).expect("a scenario");
                let expected = runner.resolve(&fault, 3, Some(1)).describe(&fault);
                scenario.faults.push(TimedFault { at_ms: 1_000, fault });
                let (sender, lines) = std::sync::mpsc::channel();
                let trace =
                    Trace::readable(Box::new(move |line| drop(sender.send(line.to_owned()))));
                let verdict = run(&scenario, trace).verdict;
                assert!(verdict.is_ok(), "{world:?}, {workload}, {expected}: {verdict}");
                assert!(
                    !expected.starts_with("skipped")
                        && lines.try_iter().any(|it| it.ends_with(&expected)),
                    "{expected}"
                );
            }
        }
    }
}
