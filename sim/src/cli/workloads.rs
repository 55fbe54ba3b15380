//! The option `--workload`.

use super::{ScenarioSource, World};
use crate::scenario::{Scenario, WorkloadKind};
use clap::Args;

/// The workloads that a command draws its scenarios for.
#[derive(Args, Clone, Default, Debug)]
pub struct Workloads {
    /// What the clients do; several run side by side. `operations` by default.
    #[arg(long = "workload", value_enum, value_name = "NAME", value_delimiter = ',')]
    pub(super) chosen: Vec<WorkloadKind>,
}

impl Workloads {
    /// Generates the scenario of a seed.
    ///
    /// # Errors
    /// The workloads cannot run together, or not in this world.
    pub fn draw(&self, world: World, seed: u64) -> Result<Scenario, String> {
        world.draw_with(seed, &self.chosen)
    }

    pub(super) fn scenario(
        &self,
        source: &ScenarioSource,
        world: World,
    ) -> Result<Scenario, String> {
        match source {
            ScenarioSource::Seed(seed) => self.draw(world, *seed),
            ScenarioSource::File(_) if self.chosen.is_empty() => source.scenario(world),
            ScenarioSource::File(_) => Err(format!(
                "--workload is for seeds; {source} names its own in the field `workloads`"
            )),
        }
    }

    /// The arguments by which another command gets the same scenario.
    pub(super) fn arguments(&self, subject: &str) -> String {
        match Vec::from_iter(self.chosen.iter().map(ToString::to_string)).join(",") {
            names if names.is_empty() => subject.to_owned(),
            names => format!("{subject} --workload {names}"),
        }
    }
}
