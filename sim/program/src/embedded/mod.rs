//! The workloads `map` and `locks`: whole embedded nodes under madsim. Every other seed begins with a rolling upgrade of the
//! engine and of the values.

pub mod clients;
pub mod history;
#[cfg(feature = "sim")]
mod locks;
#[cfg(feature = "sim")]
pub mod map;
#[cfg(feature = "sim")]
mod members;
#[cfg(feature = "sim")]
mod service;

#[cfg(feature = "sim")]
#[must_use]
pub fn run(scenario: &sim::scenario::Scenario, trace: sim::trace::Trace) -> sim::outcome::Outcome {
    match scenario.workloads()[0] {
        sim::scenario::WorkloadKind::Locks => locks::run(scenario, trace),
        _ => map::run(scenario, client::ReadFrom::Anywhere, trace),
    }
}
