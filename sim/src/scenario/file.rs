//! A scenario as a file.

use super::tape::Tape;
use super::{
    Admin, DiskSettings, EngineSettings, EventLoopScheduling, Fault, Network, Scenario,
    ScenarioError, TcpFaultSettings, TimedFault, Workload, WorkloadKind, World, check_range,
    seed_ranges,
};
use serde::{Deserialize, Serialize};

/// The fields of [`Scenario`], and its workloads, which it keeps among its whole-run settings.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ScenarioFile {
    seed: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    workloads: Vec<WorkloadKind>,
    nodes: u64,
    #[serde(default)]
    spares: u64,
    faults_ms: u64,
    healing_ms: u64,
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    guards: bool,
    #[serde(default)]
    engine: EngineSettings,
    #[serde(default)]
    workload: Workload,
    #[serde(default)]
    admin: Admin,
    #[serde(default)]
    network: Network,
    #[serde(default, rename = "tcp", alias = "streams")]
    streams: TcpFaultSettings,
    #[serde(default)]
    disk: DiskSettings,
    #[serde(default, rename = "event_loop", alias = "turns")]
    turns: EventLoopScheduling,
    #[serde(default)]
    faults: Vec<TimedFault>,
    #[serde(default, rename = "script", alias = "tape", skip_serializing_if = "Option::is_none")]
    tape: Option<Tape>,
}

macro_rules! convert {
    ($from:ident into $to:ident { $($rest:tt)* }) => {
        convert!($from $to [seed nodes spares faults_ms healing_ms guards engine workload admin network streams disk turns faults tape] $($rest)*)
    };
    ($from:ident $to:ident [$($field:ident)*] $($rest:tt)*) => {
        $to { $($field: $from.$field,)* $($rest)* }
    };
}

impl From<Scenario> for ScenarioFile {
    fn from(mut scenario: Scenario) -> Self {
        let mut workloads = scenario.workloads();
        let implied = seed_ranges::workload_of_seed(World::Gateway, scenario.seed);
        workloads.retain(|it| [*it, implied] != [WorkloadKind::Operations; 2]);
        scenario.faults.retain(|timed| !matches!(timed.fault, Fault::Workload { .. }));
        convert!(scenario into ScenarioFile { workloads })
    }
}

impl ScenarioFile {
    fn into_scenario(mut self, world: World) -> Scenario {
        if self.workloads.is_empty() {
            self.workloads.push(seed_ranges::workload_of_seed(world, self.seed));
        }
        let (workloads, file) = (world.resolve_workloads(self.seed, &self.workloads), self);
        convert!(file into Scenario {}).with_workloads(&workloads)
    }
}

/// Without a world, a file gets the workloads of the one that runs them all.
impl From<ScenarioFile> for Scenario {
    fn from(file: ScenarioFile) -> Self {
        file.into_scenario(World::Gateway)
    }
}

impl Scenario {
    /// Reads a scenario file.
    ///
    /// # Errors
    /// The text is not a valid scenario, or a value is outside its range.
    pub fn parse(text: &str) -> Result<Self, ScenarioError> {
        let scenario: Self = toml::from_str(text)?;
        scenario.check()?;
        Ok(scenario)
    }

    /// Reads a scenario file, and checks that it can run in `world`.
    pub(crate) fn parse_for(text: &str, world: World) -> Result<Self, String> {
        let file: ScenarioFile =
            toml::from_str(text).map_err(|error| ScenarioError::from(error).to_string())?;
        world.check_workloads(&file.workloads)?;
        let mut scenario = file.into_scenario(world);
        scenario.check().and_then(|()| scenario.check_for(world)).map_err(|it| it.to_string())?;
        // It fills the cluster first, which would take gigabytes.
        let is_limited = scenario.lowered_bounds().any(|(name, _)| name == "STATE_BYTES_MAX");
        if scenario.runs(WorkloadKind::Pipeline) && !is_limited {
            scenario.lower_bound_to("STATE_BYTES_MAX", 48 << 10);
        }
        if scenario.tape.is_some() && matches!(world, World::Madsim | World::Gateway) {
            return Err(format!("the {} world cannot follow a `[script]`", world.name()));
        }
        Ok(scenario)
    }

    /// Checks what its workloads and its world need, and every generated scenario has.
    fn check_for(&self, world: World) -> Result<(), ScenarioError> {
        if self.runs(WorkloadKind::Disasters) {
            check_range("nodes", self.nodes, 6..=6, "6 for `disasters`, three at each site")?;
            check_range("spares", self.spares, 0..=0, "0 for `disasters`")?;
        }
        if self.workloads().into_iter().any(WorkloadKind::is_supervised) {
            let range = "0, because this workload has an operator of its own";
            check_range("admin.pause_ms", self.admin.pause_ms, 0..=0, range)?;
        }
        for ms in self.faults.iter().map(|it| it.fault.longest_shift_ms()) {
            check_range("the time span of a fault", ms, 0..=10u64.pow(13), "at most 10^13 ms")?;
        }
        let (least_ms, range) = match world {
            World::Madsim | World::Gateway => {
                (5, "at least 5 here, where each timer takes a millisecond")
            }
            World::Lockstep | World::Processes => (1, "at least 1"),
        };
        check_range(
            "engine.heartbeat_interval_ms",
            self.engine.heartbeat_interval_ms,
            least_ms..,
            range,
        )
    }

    /// Writes a scenario file, which [`parse`](Self::parse) reads back to the same value.
    ///
    /// # Panics
    /// If the seed is above 2^63 - 1, which the format cannot hold.
    #[must_use]
    pub fn to_text(&self) -> String {
        toml::to_string_pretty(self).expect("numbers, names and lists of tables fit the format")
    }

    /// Writes a scenario file without the settings that have their default value.
    ///
    /// # Panics
    /// As [`to_text`](Self::to_text).
    #[must_use]
    pub fn to_short_text(&self) -> String {
        let table = |it: &Self| toml::Table::try_from(it).expect("as in `to_text`");
        let essentials = ["seed", "nodes", "faults_ms", "healing_ms"];
        let least = essentials.map(|key| format!("{key} = 1\n")).concat();
        let mut usual = table(&Self::parse(&least).expect("nothing else is needed"));
        usual.retain(|key, _| !essentials.contains(&key));
        let mut own = table(self);
        remove_defaults(&mut own, &usual);
        toml::to_string_pretty(&own).expect("as in `to_text`")
    }
}

/// Removes from `own` the values that equal those in `usual`.
fn remove_defaults(own: &mut toml::Table, usual: &toml::Table) {
    own.retain(|key, value| match (value, usual.get(key)) {
        (toml::Value::Table(own), Some(toml::Value::Table(usual))) => {
            remove_defaults(own, usual);
            !own.is_empty()
        }
        (value, usual) => Some(&*value) != usual,
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    const ESSENTIALS: &str = "nodes = 3\nfaults_ms = 1000\nhealing_ms = 5000\n";

    fn parse(world: World, text: &str) -> Result<Scenario, String> {
        Scenario::parse_for(&format!("{ESSENTIALS}{text}"), world)
    }

    #[test]
    fn workloads_survive_being_written_and_read_whatever_the_seed() {
        use WorkloadKind::{Contract, Operations, Tour};
        for seed in [0, 4_000_000_000, 6_000_000_000].into_iter().flat_map(|it| it..it + 10) {
            for workload in [Operations, Tour, Contract] {
                let scenario = World::Gateway.draw_with(seed, &[workload]).expect("it runs there");
                assert_eq!(Scenario::parse(&scenario.to_short_text()).expect("valid"), scenario);
            }
        }
    }

    #[test]
    fn a_released_file_keeps_its_meaning() {
        let workloads =
            |world, seed: u64| parse(world, &format!("seed = {seed}")).expect("valid").workloads();
        assert_eq!(workloads(World::Madsim, 4_000_000_004), [WorkloadKind::Pipeline]);
        assert_eq!(workloads(World::Madsim, 4_800_000_000), [WorkloadKind::Schedules]);
        assert_eq!(workloads(World::Gateway, 6_000_000_000), [WorkloadKind::Tour]);
        assert_eq!(workloads(World::Madsim, 6_000_000_000), [WorkloadKind::Operations]);
        let [old, new] = [
            "turns.delay_us_max = 1\ntape.deeds = ['0.1 transfer n2']\n\
             faults = [{ at_ms = 1, fault = 'strike_leader', blow = 'deafen', for_ms = 2 }]",
            "event_loop.delay_us_max = 1\nscript.operator_actions = ['0.1 transfer n2']\n\
             faults = [{ at_ms = 1, fault = 'leader_fault', kind = 'drop_inbound', for_ms = 2 }]",
        ]
        .map(|text| parse(World::Lockstep, &format!("seed = 1\n{text}")).expect("valid"));
        assert_eq!(old, new);
    }

    #[test]
    fn a_file_is_refused_by_a_world_that_cannot_run_its_workload() {
        let error = parse(World::Lockstep, "seed = 1\nworkloads = ['tour']").expect_err("no HTTP");
        assert!(error.contains("`tour` cannot be combined with the lockstep world"), "{error}");
        assert!(error.ends_with("use --world gateway"), "{error}");
    }

    #[test]
    fn settings_that_a_workload_or_world_cannot_run_are_refused_by_name() {
        let bound = |name| {
            format!("faults = [{{ at_ms = 0, fault = 'lower_bound', name = '{name}', value = 0 }}]")
        };
        for (text, cause) in [
            ("workloads = ['disasters']", "nodes is 3; it must be 6"),
            ("workloads = ['volumes']\nadmin.pause_ms = 400", "admin.pause_ms is 400"),
            ("engine.heartbeat_interval_ms = 1", "heartbeat_interval_ms is 1"),
            ("engine.election_timeout_ms = 0", "election_timeout_ms is 0"),
            ("engine.heartbeat_interval_ms = 5000", "must be above engine.heartbeat_interval_ms"),
            ("faults = [{ at_ms = 0, fault = 'heal', node = 1 }]", "unknown field `node`"),
            ("faults = [{ at_ms = 0, fault = 'crash_all', for_ms = 1 }]", "unknown field `for_ms`"),
            ("faults = [{ at_ms = 0, fault = 'outage', for_ms = 9_000_000_000_000_000 }]", "10^13"),
            (&bound("DROPS_MAX"), "no bound is named DROPS_MAX"),
            (&bound("MOVES_PER_ENTRY_MAX"), "MOVES_PER_ENTRY_MAX is 0; it must be 1 to 4096"),
        ] {
            let error = parse(World::Madsim, &format!("seed = 1\n{text}")).expect_err(text);
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn a_pipeline_gets_a_cluster_that_it_can_fill() {
        let scenario = parse(World::Lockstep, "seed = 1\nworkloads = ['pipeline']").expect("valid");
        assert!(scenario.lowered_bounds().eq([("STATE_BYTES_MAX", 48 << 10)]));
    }
}
