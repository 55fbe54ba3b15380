//! Estimates the events of a run from its scenario, so that a search can avoid long ones.

use super::Scenario;

impl Scenario {
    /// About how many events the fault phase has in the lockstep world. Large bodies count as further events.
    pub(crate) fn estimated_events(&self) -> u64 {
        let (workload, machines) = (&self.workload, self.machines());
        let requests = workload.clients * self.healed_us() / workload.pause_us.max(1);
        let heartbeats = (machines - 1) * self.faults_ms / self.engine.heartbeat_interval_ms.max(1);
        requests * (3 + 4 * machines + workload.body_bytes_max / 2_000) + 5 * heartbeats
    }
}
