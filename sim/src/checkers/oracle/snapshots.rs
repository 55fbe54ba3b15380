//! Snapshots: their metadata matches the committed log, and snapshots of one state are byte-identical on all nodes.
//!
//! The state inside is checked by `digests`, after a node has installed it.

use super::committed::CommitTracker;
use super::{Rule, Violation};
use engine::ids::{LogIndex, NodeId};
use engine::raft::SnapshotMeta;
use std::collections::{BTreeMap, BTreeSet};

/// The snapshots seen so far.
#[derive(Clone, Default, Debug)]
pub struct Snapshots {
    /// By last index: the metadata sent most recently, and its sender.
    seen: BTreeMap<LogIndex, (SnapshotMeta, NodeId)>,
    /// Those that a later member has sent without the initial membership. Others may pass them on.
    without_members: BTreeSet<LogIndex>,
}

impl Snapshots {
    /// Checks the metadata of a snapshot chunk that a node sends.
    ///
    /// # Errors
    /// [`Rule::Snapshots`].
    pub fn saw(
        &mut self,
        at_us: u64,
        node: NodeId,
        meta: &SnapshotMeta,
        committed: &CommitTracker,
    ) -> Result<(), Violation> {
        let violation = |what: String| {
            let explanation = format!("node {node} sends {meta:?}: {what}");
            Err(Violation::new(Rule::Snapshots, at_us, explanation))
        };
        let last = meta.last.index;
        match self.seen.get(&last) {
            Some((known, _)) if known == meta => return Ok(()),
            Some((known, other))
                if (known.bytes, known.checksum) != (meta.bytes, meta.checksum) =>
            {
                return violation(format!("that of node {other} has other bytes: {known:?}"));
            }
            Some(_) | None => drop(self.seen.insert(last, (meta.clone(), node))),
        }
        let Some(entry) = committed.log().entry(last) else {
            return violation("its last entry is not committed".to_owned());
        };
        if (entry.term, entry.stamp) != (meta.last.term, meta.stamp) {
            return violation(format!("committed is term {}, stamp {}", entry.term, entry.stamp));
        }
        let (made_at, membership) = committed.memberships().at(last);
        // Only an initial member knows the initial membership without a snapshot.
        let is_unknown = made_at == LogIndex::ZERO && meta.membership == Default::default();
        if is_unknown && !membership.contains(node) {
            self.without_members.insert(last);
        }
        if (made_at, membership) != (meta.membership.0, &meta.membership.1)
            && !(is_unknown && self.without_members.contains(&last))
        {
            return violation(format!("the membership is {membership:?} since entry {made_at}"));
        }
        if meta.base.index > last {
            return violation("its log begins after its end".to_owned());
        }
        for index in (meta.base.index.0.max(1)..=last.0).map(LogIndex) {
            let told = meta.term_at(index);
            let term = committed.log().entry(index).map(|entry| entry.term);
            if told != term {
                return violation(format!("entry {index} has term {term:?}, not {told:?}"));
            }
        }
        Ok(())
    }

    /// The number of distinct snapshots seen.
    #[must_use]
    pub fn count(&self) -> usize {
        self.seen.len()
    }
}
