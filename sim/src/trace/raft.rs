//! The Raft trace: what the nodes do, as calls of the actions in `sim/spec`. See docs/internals/specification.md.
//!
//! Each line is a JSON array of an action's name and its arguments. It is derived from the inputs, outputs and visible
//! state of each replica, and judges nothing. Next: `node` for the translation, `values` for the arguments.

mod node;
mod values;

pub(crate) use node::NodeTracer;

use super::LineSink;
use crate::scenario::Scenario;
use engine::ids::NodeId;
use serde_json::json;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use values::Configs;

/// The trace that all nodes of a run write to.
#[derive(Clone)]
pub(crate) struct RaftTrace(Arc<Mutex<Shared>>);

struct Shared {
    lines: LineSink,
    configs: Configs,
    /// The specification has no leases, so reads and their rounds are left out.
    has_read_leases: bool,
}

impl fmt::Debug for RaftTrace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftTrace").finish_non_exhaustive()
    }
}

impl RaftTrace {
    /// Starts with the line that creates the scenario's nodes.
    pub(crate) fn new(scenario: &Scenario, mut lines: LineSink) -> Self {
        let [all, founders] = [scenario.machines(), scenario.nodes]
            .map(|last| Vec::from_iter((1..=last).map(NodeId)));
        lines(&json!(["initWith", values::set(&all), values::set(&founders)]).to_string());
        let has_read_leases = scenario.engine.lease_drift_ppm.is_some();
        Self(Arc::new(Mutex::new(Shared {
            lines,
            configs: Configs::new(founders),
            has_read_leases,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
