//! Holds this node's memory budget, and logs when the cluster's memory pools fill up and drain.

use super::Driver;
use crate::driver::service::Service;
use crate::log;
use crate::net::responses::ResponseMemory;
use crate::ports::{ClockPort, DiskPort};
use crate::text::escape::Escaped;
use engine::limits::memory_budget::MemoryBudget;
use engine::limits::usage::{LimitReached, Pool};

/// This node's memory limit, and which memory pools it has logged as full.
#[derive(Default, Debug)]
pub(super) struct MemoryReportState {
    bytes: Option<u64>,
    /// The pools that were logged as full, and have been nearly full since.
    full: Vec<Pool>,
}

impl MemoryReportState {
    pub(super) fn budget(&self) -> MemoryBudget {
        MemoryBudget::of(self.bytes)
    }
}

impl<D: DiskPort, C: ClockPort, S: Service> Driver<D, C, S> {
    pub(super) fn set_memory(&mut self, bytes: Option<u64>) {
        self.memory.bytes = bytes;
        self.clients.responses = ResponseMemory::new(self.memory.budget()).into();
    }

    /// Called at every change of leader, and once per election timeout.
    pub(super) fn log_full_pools(&mut self) {
        let usage = self.replica.usage();
        // Two pools are not logged: a full session pool refuses no request, and the pool of waiting requests is full
        // only briefly.
        let is_lasting = |pool| !matches!(pool, Pool::Sessions | Pool::Requests);
        for pool in usage.pools.into_iter().filter(|it| is_lasting(it.pool)) {
            let was_full = self.memory.full.contains(&pool.pool);
            if pool.is_full() && !was_full {
                self.memory.full.push(pool.pool);
                let queue = usage.largest.clone().filter(|_| pool.pool == Pool::State);
                let full = LimitReached::new(pool, queue);
                log::warn!("calls are REFUSED: {}; {}", Escaped(&full), full.remedy());
            } else if was_full && !pool.is_nearly_full() {
                self.memory.full.retain(|other| *other != pool.pool);
                log::info!("capacity is available again: {pool}");
            }
        }
    }
}
