//! Back-pressure for proposals: a connection is not read further while too many bytes of blocks await their answers. A
//! block holds the commands of one client call.
//!
//! The engine refuses blocks beyond its limit on uncommitted bytes, and a refused block has to be sent again. So the
//! blocks of all connections share a budget below that limit, and those that do not fit wait in arrival order. Small
//! blocks have a budget of their own, and so wait only for the large ones that are already in the log. Next:
//! `listener`, which reserves from the budget, and `clients`, which holds the reservation until the answer.

use crate::memory::pool::MemoryReservation;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The minimum byte budget of each size class of proposals, small and large, so that a few slow answers do not block
/// all clients.
const BUDGET_BYTES_MIN: usize = 64 * 1024;
/// A block of commands counts as large if it exceeds the byte budget divided by this number. By default that threshold
/// is 64 KiB.
const LARGE_BLOCK_DIVISOR: usize = 256;

/// The byte budget for the unanswered command blocks of all clients.
#[derive(Debug)]
pub(crate) struct ProposalBudget {
    small: Arc<Semaphore>,
    large: Arc<Semaphore>,
    /// The capacity in bytes of each of the semaphores `small` and `large`.
    bytes_max: usize,
}

/// A reservation from the budget, returned on drop.
#[derive(Debug, Default)]
pub(crate) struct ProposalReservation {
    permit: Option<OwnedSemaphorePermit>,
    /// The memory of a block that the budget [undercounts](ProposalBudget::undercounts).
    pub(crate) upload: Option<MemoryReservation>,
}

impl ProposalBudget {
    /// Small and large blocks each get a quarter of the engine's limit on uncommitted bytes. By default this equals the
    /// bytes that may be in flight to one follower.
    pub(crate) fn new(uncommitted_bytes_max: usize) -> Self {
        let bytes_max = (uncommitted_bytes_max / 4).clamp(BUDGET_BYTES_MIN, 1 << 28);
        let room = || Arc::new(Semaphore::new(bytes_max));
        Self { small: room(), large: room(), bytes_max }
    }

    /// Reserves `bytes` if they fit and no block of the same size class waits.
    pub(crate) fn try_take(&self, bytes: usize) -> Option<ProposalReservation> {
        let (room, permits) = self.semaphore_and_permits(bytes);
        room.try_acquire_many_owned(permits)
            .ok()
            .map(|permit| ProposalReservation { permit: Some(permit), upload: None })
    }

    /// Whether a block is larger than any reservation.
    pub(crate) fn undercounts(&self, bytes: usize) -> bool {
        bytes > self.bytes_max / 2
    }

    /// Waits until `bytes` can be reserved from the budget.
    pub(crate) async fn reserve(&self, bytes: usize) -> ProposalReservation {
        let (room, permits) = self.semaphore_and_permits(bytes);
        ProposalReservation { permit: room.acquire_many_owned(permits).await.ok(), upload: None }
    }

    /// Selects the semaphore for a command block of `bytes`, and the number of permits to take. That is at most half of
    /// the budget, so that two of the largest blocks can be in flight.
    fn semaphore_and_permits(&self, bytes: usize) -> (Arc<Semaphore>, u32) {
        let room =
            if bytes <= self.bytes_max / LARGE_BLOCK_DIVISOR { &self.small } else { &self.large };
        (room.clone(), bytes.min(self.bytes_max / 2) as u32)
    }
}

impl ProposalReservation {
    /// Splits off the part of this reservation that covers one block of `bytes`.
    pub(crate) fn split(&mut self, bytes: usize) -> Self {
        let permit = self.permit.as_mut().and_then(|all| all.split(bytes.min(all.num_permits())));
        Self { permit, upload: self.upload.take() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Waker};

    const MIB: usize = 1 << 20;

    #[test]
    fn large_blocks_wait_in_turn_and_small_ones_pass_them() {
        let (room, cx) = (ProposalBudget::new(64 * MIB), &mut Context::from_waker(Waker::noop()));
        let mut all = [8 * MIB, 17 * MIB].map(|bytes| room.try_take(bytes).expect("two overlap"));
        let mut first = pin!(room.reserve(2 * MIB));
        assert!(first.as_mut().poll(cx).is_pending());
        assert!(room.try_take(64 << 10).is_some(), "it is small");
        drop(all[0].split(MIB));
        assert!(room.try_take(MIB).is_none(), "it has come later");
        drop(all[0].split(MIB));
        assert!(first.poll(cx).is_ready());
    }
}
