//! What a follower has of the snapshot that it receives. Next: `install`, which handles the chunks.

use super::output::Output;
use super::snapshot::{Snapshot, SnapshotMeta, SnapshotWrite};
use crate::ids::Term;
use crate::record::checksum::RunningChecksum;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// The follower's side of transfers.
#[derive(Clone, Hash, Default, Debug)]
pub(super) struct Receiving {
    pub(super) incoming: Option<Incoming>,
    pub(super) sink: Sink,
    /// Whether too many chunks wait for the disk. They are not acknowledged meanwhile, which stops the leader.
    pub(super) is_disk_behind: bool,
    pub(super) state: State,
}

/// Where chunks go.
#[derive(Clone, Hash, Debug)]
pub(super) enum Sink {
    Memory(Vec<u8>),
    /// To the caller, who takes the writes after each message.
    File(Vec<SnapshotWrite>),
}

impl Default for Sink {
    fn default() -> Self {
        Self::Memory(Vec::new())
    }
}

/// Whether the caller has the state of the newest snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) enum State {
    #[default]
    Present,
    Restoring,
    /// The file could not be read back.
    Lost,
}

/// A partly received snapshot.
#[derive(Clone, Hash, Debug)]
pub(super) struct Incoming {
    /// As of the latest chunk: the base may differ between leaders.
    pub(super) meta: SnapshotMeta,
    pub(super) received: u64,
    pub(super) checksum: RunningChecksum,
    /// The term and the latest round of the chunks that are not acknowledged yet.
    pub(super) unanswered: Option<(Term, u64)>,
}

impl Receiving {
    /// Whether the state machine is usable, as a leader's must be.
    pub(super) fn has_state(&self) -> bool {
        self.state == State::Present
    }

    /// Takes a chunk if it is the next one. A chunk of another snapshot begins that one.
    pub(super) fn take(
        &mut self,
        meta: &SnapshotMeta,
        offset: u64,
        chunk: &Bytes,
    ) -> &mut Incoming {
        let identity = |meta: &SnapshotMeta| (meta.last, meta.bytes, meta.checksum);
        if self.incoming.as_ref().is_some_and(|it| identity(&it.meta) != identity(meta)) {
            self.abandon();
        }
        let incoming = self.incoming.get_or_insert_with(|| {
            if let Sink::File(writes) = &mut self.sink {
                writes.push(SnapshotWrite::Begin(Box::new(meta.clone())));
            }
            let checksum = RunningChecksum::default();
            Incoming { meta: meta.clone(), received: 0, checksum, unanswered: None }
        });
        incoming.meta.clone_from(meta);
        let len = chunk.len() as u64;
        if offset == incoming.received && (1..=meta.bytes - offset).contains(&len) {
            incoming.received += len;
            incoming.checksum.update(chunk);
            match &mut self.sink {
                Sink::Memory(bytes) => bytes.extend_from_slice(chunk),
                Sink::File(writes) => writes.push(SnapshotWrite::Append(chunk.clone())),
            }
        }
        incoming
    }

    pub(super) fn abandon(&mut self) {
        if self.incoming.take().is_some() {
            match &mut self.sink {
                Sink::Memory(bytes) => *bytes = Vec::new(),
                Sink::File(writes) => writes.push(SnapshotWrite::Abandon),
            }
        }
    }

    pub(super) fn finish(&mut self, meta: &SnapshotMeta, out: &mut Vec<Output>) {
        self.incoming = None;
        match &mut self.sink {
            Sink::Memory(bytes) => {
                let bytes = Bytes::from(core::mem::take(bytes));
                out.push(Output::Install(Box::new(Snapshot { meta: meta.clone(), bytes })));
            }
            Sink::File(writes) => {
                writes.push(SnapshotWrite::Finish { checksum: meta.checksum });
                self.state = State::Restoring;
            }
        }
    }
}
