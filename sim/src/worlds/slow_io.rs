//! Disk operations that are slow or hang, in every simulated world.

use crate::scenario::IoKind;
use engine::storage::disk::{DiskOp, Lane};

/// The [`SlowIo`](crate::scenario::Fault::SlowIo) faults of one disk.
#[derive(Default, Debug)]
pub(crate) struct SlowIo {
    faults: Vec<Delay>,
    /// A node has one thread for reading, so a slow read delays all later ones.
    reader_free_us: u64,
}

#[derive(Debug)]
struct Delay {
    io: IoKind,
    delay_us: u64,
    until_us: u64,
}

impl SlowIo {
    /// Adds a fault that ends at `until_us`, also for the operations that wait then.
    pub(crate) fn add(&mut self, io: IoKind, delay_ms: u64, until_us: u64) {
        self.faults.push(Delay { io, delay_us: delay_ms.saturating_mul(1_000), until_us });
    }

    /// The extra latency of an operation that is submitted at `at_us`.
    pub(crate) fn delay_us(&mut self, at_us: u64, lane: Lane, op: &DiskOp) -> u64 {
        let begins_us = if lane == Lane::Read { at_us.max(self.reader_free_us) } else { at_us };
        let faults = self.faults.iter().filter(|it| it.io == IoKind::of(op));
        let ends = faults.map(|it| begins_us.saturating_add(it.delay_us).min(it.until_us));
        let ends_us = ends.fold(begins_us, u64::max);
        if lane == Lane::Read && ends_us > at_us {
            self.reader_free_us = ends_us;
        }
        ends_us - at_us
    }
}

impl IoKind {
    const fn of(op: &DiskOp) -> Self {
        match op {
            DiskOp::Read { .. } => Self::Read,
            DiskOp::Write { .. } => Self::Write,
            DiskOp::Sync { .. } | DiskOp::SyncDirectory => Self::Sync,
            DiskOp::Truncate { .. }
            | DiskOp::Rename { .. }
            | DiskOp::Delete { .. }
            | DiskOp::Space => Self::Metadata,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::storage::disk::FileName;

    #[test]
    fn only_one_kind_is_slow_and_only_until_the_fault_ends() {
        let mut disk = SlowIo::default();
        disk.add(IoKind::Sync, 80, 100_000);
        let syncs = [0, 50_000, 200_000];
        let delays = syncs.map(|at_us| disk.delay_us(at_us, Lane::Write, &DiskOp::SyncDirectory));
        assert_eq!(delays, [80_000, 50_000, 0]);
        assert_eq!(disk.delay_us(0, Lane::Read, &DiskOp::Space), 0);
    }

    #[test]
    fn reads_wait_for_each_other() {
        let mut disk = SlowIo::default();
        disk.add(IoKind::Read, 10, u64::MAX);
        let read = DiskOp::Read { file: FileName::Vote, offset: 0, len: 1 };
        let delays = [&read, &read, &DiskOp::Space].map(|op| disk.delay_us(0, Lane::Read, op));
        assert_eq!(delays, [10_000, 20_000, 20_000]);
    }
}
