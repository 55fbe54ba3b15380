//! Adds a fault to a scenario without changing the run before it.
//!
//! Workloads adapt to all faults of their scenario, also to future ones. [`Fault::PinWorkload`] keeps them as they were.
//! Checkers ignore it, and go by the real faults. Next: `playground`, whose actions are such faults.

use super::{Fault, Scenario, TimedFault};
use serde::{Deserialize, Serialize};

/// For how long the applications keep their pace while faults last.
const BUSY_MS: u64 = 3_000;

/// Everything that workloads derive from a scenario's faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FaultOutlook {
    /// From this time on the applications pause longer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) quiet_from_ms: Option<u64>,
    pub(crate) has_clock_faults: bool,
    pub(crate) has_only_restart_faults: bool,
}

impl Scenario {
    pub(crate) fn fault_outlook(&self) -> FaultOutlook {
        self.pinned_outlook().unwrap_or_else(|| FaultOutlook {
            quiet_from_ms: self.steady_periods().last().map(|it| it.span_ms.start + BUSY_MS),
            has_clock_faults: self.has_clock_faults(),
            has_only_restart_faults: self.has_only_restart_faults(),
        })
    }

    fn pinned_outlook(&self) -> Option<FaultOutlook> {
        self.faults.iter().find_map(|timed| match timed.fault {
            Fault::PinWorkload { outlook } => Some(outlook),
            _ => None,
        })
    }

    /// Inserts a fault after the others of its time. The scenario must be [valid](Self::check).
    pub(crate) fn add_unforeseen(&mut self, timed: TimedFault) {
        if self.pinned_outlook().is_none() {
            let fault = Fault::PinWorkload { outlook: self.fault_outlook() };
            // A file keeps its workloads apart, and puts them first when it is read.
            let is_workload = |it: &&TimedFault| matches!(it.fault, Fault::Workload { .. });
            let at = self.faults.iter().take_while(is_workload).count();
            self.faults.insert(at, TimedFault { at_ms: 0, fault });
        }
        let earlier = self.faults.iter().rposition(|it| it.at_ms <= timed.at_ms);
        self.faults.insert(earlier.map_or(0, |at| at + 1), timed);
    }
}
