//! A snapshot transfer sends at most 1.5 times the size of the snapshot.
//!
//! Counts the chunks that arrive, from the first byte on, within one term and one incarnation of the receiver, which
//! excludes bytes that were sent on a broken connection. Chunks of a snapshot that is abandoned for a newer one count
//! too.

use crate::checkers::oracle::{Rule, Violation};
use engine::ids::{LogIndex, NodeId, Term};
use std::collections::BTreeMap;

/// A piece of a snapshot that has arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReceivedSnapshotChunk {
    pub(super) from: NodeId,
    pub(super) term: Term,
    /// The incarnation number of the receiver's process.
    pub(super) life: u64,
    /// The last entry in the snapshot.
    pub(super) last: LogIndex,
    /// The size of the snapshot, in bytes.
    pub(super) size: u64,
    pub(super) offset: u64,
    pub(super) len: u64,
}

#[derive(Debug)]
struct Transfer {
    began_us: u64,
    latest: ReceivedSnapshotChunk,
    /// The size of the largest snapshot that this transfer started to send.
    size: u64,
    moved: u64,
    snapshots: u64,
    is_installed: bool,
}

/// The latest transfer to each node.
#[derive(Default, Debug)]
pub(super) struct Transfers(BTreeMap<NodeId, Transfer>);

impl Transfers {
    /// Counts a received chunk against its transfer's size limit. Returns whether the chunk begins a new transfer.
    pub(super) fn on_chunk_received(
        &mut self,
        at_us: u64,
        node: NodeId,
        chunk: ReceivedSnapshotChunk,
    ) -> Result<bool, Violation> {
        let goes_on = |it: &&mut Transfer| {
            (it.latest.term, it.latest.life) == (chunk.term, chunk.life)
                && (!it.is_installed || it.latest.last == chunk.last)
        };
        let Some(transfer) = self.0.get_mut(&node).filter(goes_on) else {
            let begins = chunk.offset == 0 && chunk.len > 0;
            if begins {
                let (began_us, latest, size, moved) = (at_us, chunk, chunk.size, chunk.len);
                let it =
                    Transfer { began_us, latest, size, moved, snapshots: 1, is_installed: false };
                self.0.insert(node, it);
            }
            return Ok(begins);
        };
        transfer.snapshots += u64::from(transfer.latest.last != chunk.last);
        (transfer.latest, transfer.size) = (chunk, transfer.size.max(chunk.size));
        transfer.moved += chunk.len;
        let Transfer { began_us, size, moved, snapshots, .. } = *transfer;
        if 2 * moved <= 3 * size {
            return Ok(false);
        }
        let explanation = format!(
            "node {node} got {moved} bytes from node {} for a snapshot of {size}, since {} ms and on a connection \
             that did not break; snapshots begun: {snapshots}, the latest at entry {}, now at offset {}",
            chunk.from,
            began_us / 1_000,
            chunk.last,
            chunk.offset
        );
        Err(Violation::new(Rule::TransferSize, at_us, explanation))
    }

    pub(super) fn installed(&mut self, node: NodeId) {
        if let Some(transfer) = self.0.get_mut(&node) {
            transfer.is_installed = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    /// A single chunk that holds a whole snapshot of 100 bytes.
    fn whole_snapshot_chunk(last: u64, life: u64) -> ReceivedSnapshotChunk {
        let (from, term, last) = (NodeId(1), Term(1), LogIndex(last));
        ReceivedSnapshotChunk { from, term, life, last, size: 100, offset: 0, len: 100 }
    }

    fn check_second_chunk(is_installed: bool, chunk: ReceivedSnapshotChunk) -> Result<bool, Rule> {
        let mut transfers = Transfers::default();
        assert_eq!(transfers.on_chunk_received(0, NODE, whole_snapshot_chunk(5, 1)), Ok(true));
        if is_installed {
            transfers.installed(NODE);
        }
        transfers.on_chunk_received(1, NODE, chunk).map_err(|violation| violation.rule)
    }

    #[test]
    fn a_snapshot_that_is_sent_twice_or_given_up_for_another_is_noticed() {
        assert_eq!(
            check_second_chunk(
                false,
                ReceivedSnapshotChunk { len: 50, ..whole_snapshot_chunk(5, 1) }
            ),
            Ok(false)
        );
        assert_eq!(
            check_second_chunk(
                false,
                ReceivedSnapshotChunk { len: 51, ..whole_snapshot_chunk(5, 1) }
            ),
            Err(Rule::TransferSize)
        );
        assert_eq!(check_second_chunk(true, whole_snapshot_chunk(5, 1)), Err(Rule::TransferSize));
        assert_eq!(check_second_chunk(false, whole_snapshot_chunk(9, 1)), Err(Rule::TransferSize));
    }

    #[test]
    fn a_restart_or_an_install_ends_a_transfer() {
        assert_eq!(check_second_chunk(false, whole_snapshot_chunk(5, 2)), Ok(true));
        assert_eq!(check_second_chunk(true, whole_snapshot_chunk(9, 1)), Ok(true));
    }
}
