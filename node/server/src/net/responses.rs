//! The memory of the responses that a node's clients have not read yet.
//!
//! Next: `outbound` charges it, `clients` decides whose response is put off and who is disconnected.

use engine::engine::ResponseBudget;
use engine::limits::bounds::network::RESPONSE_BYTES_MAX;
use engine::limits::memory_budget::MemoryBudget;
use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Debug)]
pub(crate) struct ResponseMemory {
    used: AtomicUsize,
    max: usize,
}

impl ResponseMemory {
    pub(crate) fn new(budget: MemoryBudget) -> Self {
        Self {
            used: AtomicUsize::new(0),
            max: RESPONSE_BYTES_MAX.get().min(budget.response_bytes()),
        }
    }

    pub(crate) fn charge(&self, bytes: usize) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(crate) fn budget(&self) -> ResponseBudget {
        let used = self.used.load(Ordering::Relaxed);
        RESPONSE_BYTES_MAX.note(used);
        ResponseBudget { used: used as u64, max: self.max as u64 }
    }
}
