//! The environments in which a scenario can run.

/// Where scenarios run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
pub enum World {
    /// Engines in one event loop: fast, for sweeps.
    Lockstep,
    /// The real node and client on a simulated network; needs the feature `sim`.
    Madsim,
    /// As madsim, with each node's gateway and with HTTP clients; needs the feature `sim`.
    Gateway,
    /// Real processes of the real node, in real time; not in builds with the feature `sim`.
    Processes,
}

impl World {
    /// The value of `--world` that selects this environment.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Lockstep => "lockstep",
            Self::Madsim => "madsim",
            Self::Gateway => "gateway",
            Self::Processes => "processes",
        }
    }
}
