//! The workloads by name.

use core::fmt;
use serde::{Deserialize, Serialize};

/// What the clients of a run do. Those from `Contract` to `Liveness` are *applications*, which the delivery contract judges.
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum WorkloadKind {
    /// Random requests, each compared with a reference model.
    Operations,
    /// Every HTTP route, and every action of SQS and SNS.
    Tour,
    /// A random selection of the applications below.
    Contract,
    /// A random graph of queues, topics, workers and schedules, with an operator who changes it.
    Generated,
    /// Workers that fail, reject, stall and requeue, and an operator who redrives their dead letters.
    Workers,
    /// Three transactional stages, which begin when the cluster is full.
    Pipeline,
    /// Subscribers that replay and seek while messages are published.
    Replay,
    /// A subscriber with an idle timeout, and a queue with an age limit, delays and times to live.
    TimeLimits,
    /// An operator who changes and removes things beside a subscriber that has to get everything.
    Housekeeping,
    /// An operator who purges, deletes and limits while producers go on, and whose commands arrive again later.
    Cleanup,
    /// Dates, deduplication keys, times to live and an age limit, through stalls, long outages and wrong clocks.
    Deadlines,
    /// Nodes that start with a definitions file, and an operator who applies newer ones.
    Definitions,
    /// Schedules that are replaced, paused and deleted.
    Schedules,
    /// Jobs that are awaited, cancelled and brought back, and workers that store their results.
    Jobs,
    /// Tenants under limits, workers that snooze, and an operator who pauses and wakes.
    Tenants,
    /// Producers and consumers that have to make progress while faults last.
    Liveness,
    /// Embedded nodes and clients that read, write and watch a replicated map.
    Map,
    /// Embedded nodes that compete for a lock in a replicated map.
    Locks,
    /// A producer and a consumer, on nodes that all have one start command, and whose volumes are lost and return.
    Volumes,
    /// Producers on two such clusters, and an operator who copies, swaps, reinstalls and restores them.
    Disasters,
}

impl WorkloadKind {
    pub(crate) const fn is_application(self) -> bool {
        !matches!(self, Self::Operations | Self::Tour)
            && !self.is_embedded()
            && !self.is_supervised()
    }

    /// Whether its nodes begin with empty volumes and one start command.
    pub(crate) const fn is_supervised(self) -> bool {
        matches!(self, Self::Volumes | Self::Disasters)
    }

    pub(crate) const fn is_embedded(self) -> bool {
        matches!(self, Self::Map | Self::Locks)
    }
}

impl fmt::Display for WorkloadKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
