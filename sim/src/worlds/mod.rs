//! The worlds that run a scenario, and what they share: the fault `injector`, the `damage_budget` and `slow_io`.

pub mod damage_budget;
mod injector;
pub mod lockstep;
#[cfg(feature = "sim")]
pub mod madsim;
#[cfg(all(feature = "processes", not(feature = "sim")))]
pub mod processes;
#[cfg(any(feature = "sim", feature = "processes"))]
mod real_nodes;
mod slow_io;

use crate::checkers::outcome::Outcome;
use crate::scenario::{Scenario, World};
use crate::support::bounds;
use crate::trace::Trace;
use engine::limits::bound::BoundDeclaration;
use std::path::Path;

impl World {
    /// The size and work limits that a multi-seed run in this environment is expected to hit. They are the limits
    /// declared in code that no simpler environment runs.
    pub(crate) const fn bounds_to_cover(self) -> &'static [BoundDeclaration] {
        match self {
            Self::Lockstep => bounds::OF_ENGINE,
            Self::Madsim => bounds::OF_NETWORK,
            Self::Gateway => bounds::OF_GATEWAY,
            Self::Processes => &[],
        }
    }

    /// The Cargo flags needed to build this environment.
    #[must_use]
    pub const fn build_flags(self) -> &'static str {
        match self {
            Self::Lockstep | Self::Processes => "",
            Self::Madsim | Self::Gateway => " --features sim",
        }
    }

    /// The command that replays a seed or a scenario file in this environment.
    #[must_use]
    pub fn replay_command(self, subject: &str) -> String {
        self.command_line("replay", subject)
    }

    /// The command that shrinks a failing seed or scenario file in this environment.
    #[must_use]
    pub fn shrink_command(self, subject: &str) -> String {
        self.command_line("shrink", subject)
    }

    fn command_line(self, verb: &str, subject: &str) -> String {
        let (flags, world) = (self.build_flags(), self.name());
        // A simulator that `sim mutants` has built names itself: Cargo would run one without the mutant.
        let program = option_env!("SIM_SCRATCH_BUILD")
            .and_then(|_| std::env::args().next())
            .unwrap_or_else(|| format!("cargo run --release{flags} --bin sim --"));
        format!("{program} {verb} {subject} --world {world}")
    }

    /// The function that runs a scenario in this environment.
    ///
    /// # Errors
    /// The environment is not compiled into this build, or uses real processes.
    pub fn runner(self) -> Result<fn(&Scenario) -> Outcome, String> {
        self.traced()?;
        Ok(match self {
            #[cfg(feature = "sim")]
            Self::Madsim => madsim::run_scenario,
            #[cfg(feature = "sim")]
            Self::Gateway => madsim::gateway::run_scenario,
            _ => lockstep::run_scenario,
        })
    }

    /// Like [`runner`](Self::runner), but the run writes to a given trace.
    ///
    /// # Errors
    /// As [`runner`](Self::runner).
    pub fn traced(self) -> Result<fn(&Scenario, Trace) -> Outcome, String> {
        match self {
            Self::Lockstep => Ok(|scenario, trace| lockstep::run_traced(scenario, trace).outcome),
            #[cfg(feature = "sim")]
            Self::Madsim => Ok(|scenario, trace| madsim::run_traced(scenario, trace).outcome),
            #[cfg(feature = "sim")]
            Self::Gateway => Ok(madsim::gateway::run_traced),
            #[cfg(not(feature = "sim"))]
            Self::Madsim | Self::Gateway => Err(format!(
                "this build has no {} world; run it with `cargo run --release --features sim --bin sim -- ...`",
                self.name()
            )),
            Self::Processes => Err("runs on real processes take their own course and cannot be \
                                    replayed; run it with `sim run --world processes`, or replay \
                                    it in another world"
                .to_owned()),
        }
    }
}

/// Whether this program can run the workloads of embedded nodes.
pub(crate) fn has_embedded_runner() -> bool {
    #[cfg(feature = "sim")]
    return madsim::EMBEDDED_RUNNER.get().is_some();
    #[cfg(not(feature = "sim"))]
    false
}

pub(crate) fn read_scenario(file: &Path, world: World) -> Result<Scenario, String> {
    let name = file.display();
    let text =
        std::fs::read_to_string(file).map_err(|error| format!("cannot read {name}: {error}"))?;
    Scenario::parse_for(&text, world).map_err(|error| format!("{name}: {error}"))
}
