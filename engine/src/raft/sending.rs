//! One snapshot on its way to one follower: which chunk is next, and which were lost.
//!
//! Silence proves nothing, as a chunk may take long on a slow link. After a silence the leader sends a *probe*, an
//! empty chunk in a new round, which queues behind the others. Only the chunks that the follower still lacks when it
//! answers that round are sent again. So nothing crosses a live connection twice.
//!
//! Pure bookkeeping; sends nothing. Next: `replicate`, which does.

use super::snapshot::SnapshotMeta;
use crate::limits::Limits;
use crate::time::Micros;
use alloc::boxed::Box;

/// A snapshot transfer. Chunks are pipelined, within a window of bytes.
#[derive(Clone, Hash, Debug)]
pub(super) struct Sending {
    pub(super) meta: Box<SnapshotMeta>,
    /// When this snapshot was chosen.
    pub(super) chosen_at: Micros,
    /// Bytes acknowledged.
    pub(super) acked: u64,
    /// Bytes sent.
    pub(super) sent: u64,
    /// The offset of the chunk being read from the disk.
    pub(super) reading: Option<u64>,
    /// When the follower last made progress, or was probed.
    pub(super) moved_at: Micros,
    /// Whether a chunk was sent.
    pub(super) has_begun: bool,
    /// The oldest probe that is not answered.
    probe: Option<Probe>,
}

#[derive(Clone, Copy, Hash, Debug)]
struct Probe {
    round: u64,
    /// Bytes sent before it.
    sent: u64,
}

impl Sending {
    pub(super) fn new(meta: SnapshotMeta, now: Micros) -> Self {
        Self {
            meta: Box::new(meta),
            chosen_at: now,
            acked: 0,
            sent: 0,
            reading: None,
            moved_at: now,
            has_begun: false,
            probe: None,
        }
    }

    /// Offset and length of the next chunk to read, if the window has room.
    pub(super) fn next_chunk(&self, limits: &Limits) -> Option<(u64, usize)> {
        let in_flight = self.sent.saturating_sub(self.acked);
        let is_done = self.sent >= self.meta.bytes && self.has_begun;
        if self.reading.is_some() || is_done || in_flight >= limits.inflight_bytes_max as u64 {
            return None;
        }
        let len = (self.meta.bytes - self.sent).min(limits.snapshot_chunk_bytes_max as u64);
        Some((self.sent, usize::try_from(len).expect("a chunk fits in memory")))
    }

    /// The follower lacked everything from `next_offset` on when a chunk of `round` had arrived.
    pub(super) fn on_response(&mut self, round: u64, next_offset: u64, now: Micros) {
        let heard = next_offset.min(self.meta.bytes);
        if heard > self.acked {
            self.acked = heard;
            self.sent = self.sent.max(heard);
            self.moved_at = now;
        }
        // The offset is below `acked` if the follower has restarted.
        if self.probe.take_if(|probe| probe.round <= round).is_some_and(|probe| heard < probe.sent)
        {
            (self.acked, self.sent, self.moved_at) = (heard, heard, now);
        }
    }

    /// Whether a probe is due, after `span` without progress. If so, the caller sends it in the new round `round`.
    pub(super) fn probe_after(&mut self, span: Micros, round: u64, now: Micros) -> bool {
        let is_due = self.has_begun && now.since(self.moved_at) >= span;
        if is_due {
            self.probe.get_or_insert(Probe { round, sent: self.sent });
            self.moved_at = now;
        }
        is_due
    }
}
