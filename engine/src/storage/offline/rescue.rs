//! Rescue: makes a new one-node cluster from one member's directory, after a quorum was lost.
//!
//! Owns the reading of the log, the archive and the newest snapshot. Never writes to the source, and never decides that
//! a quorum is lost: the operator does. Every record's checksum is bound to its cluster, so the new cluster rejects the
//! old members' records, and one cluster id never has two histories. Next: `new_cluster`, the writer.

use super::new_cluster::LogWriter;
use super::read_only::ReadOnly;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, NodeId, Term};
use crate::raft::{HardState, LogPosition, Membership, Recovered, Snapshot};
use crate::record::Record;
use crate::storage::disk::{Disk, DiskError, JobId};
use crate::storage::error::StorageError;
use crate::storage::identity::Identity;
use crate::storage::recovery::Load;
use crate::storage::store::Store;
use alloc::string::String;
use alloc::vec::Vec;

/// Bytes that are read and written at a time.
const PIECE_BYTES: usize = 8 * 1024 * 1024;

/// Why a lost cluster cannot be rescued from a directory.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RescueError {
    /// One of the directories cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The node was still receiving the log from a leader.
    #[error(
        "this node was still catching up: its snapshot ends at entry {snapshot}, but its log at entry {last}, so \
         messages would be lost; choose another member's directory"
    )]
    Unfinished {
        /// The last entry in the snapshot.
        snapshot: LogIndex,
        /// The last entry in the log.
        last: LogIndex,
    },
    /// The node lacks an entry.
    #[error(
        "log entry {index} is missing on this node, and would be lost; choose another member's directory"
    )]
    Missing {
        /// The index of the missing entry.
        index: LogIndex,
    },
    /// Damage has shortened the node's log.
    #[error(
        "the log is corrupt after entry {last}, but had reached entry {vouched}, so messages would be lost; choose \
         another member's directory"
    )]
    Damaged {
        /// The last entry before the damage.
        last: LogIndex,
        /// The last entry that the node may have acknowledged.
        vouched: LogIndex,
    },
}

impl From<DiskError> for RescueError {
    fn from(error: DiskError) -> Self {
        Self::Storage(error.into())
    }
}

/// A summary of a directory, by which the operator chooses the member to rescue from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Findings {
    /// The directory's owner.
    pub identity: Identity,
    /// Term, vote and known commit index.
    pub hard_state: HardState,
    /// The last entry: among several members, take the one with the greatest.
    pub last: LogPosition,
    /// The last entry's stamp; that of the snapshot if it is later.
    pub last_stamp: Hlc,
    /// The entry before the log's first.
    pub base: LogIndex,
    /// The last entry in the newest snapshot; 0 without one.
    pub snapshot: LogIndex,
    /// The newest membership that the node has seen.
    pub membership: Membership,
}

impl Findings {
    /// The node's address in the newest membership, or else in its identity.
    #[must_use]
    pub fn address(&self) -> String {
        let own = self.membership.member(self.identity.node);
        own.map_or_else(|| self.identity.address.clone(), |member| member.address.clone())
    }
}

/// One member's directory, opened without writing to it.
#[derive(Debug)]
pub struct Rescue<'a, D: Disk> {
    disk: ReadOnly<'a, D>,
    store: Store,
    recovered: Recovered,
    findings: Findings,
}

impl<'a, D: Disk> Rescue<'a, D> {
    /// Reads a directory: its log, with every check of an ordinary start. A torn tail is left out.
    ///
    /// # Errors
    /// The same as [`Store::open`].
    pub fn open(disk: &'a mut D) -> Result<Self, StorageError> {
        let mut disk = ReadOnly(disk);
        let identity = Store::read_identity(&mut disk)?;
        let (store, recovered) = disk.open(&identity, Load::Whole)?;
        let meta = recovered.snapshot.as_ref().map(|snapshot| &snapshot.meta);
        let in_log = recovered.memberships.last().map(|(_, membership)| membership.clone());
        let membership = in_log
            .or_else(|| meta.map(|meta| meta.membership.1.clone()))
            .filter(|it| !it.members().is_empty())
            .unwrap_or_else(|| Membership::founding(identity.members.clone()));
        let term = recovered.term_runs.last().map_or(Term::ZERO, |(_, term)| *term);
        let findings = Findings {
            identity,
            hard_state: recovered.hard_state,
            last: LogPosition { term, index: recovered.last_index },
            last_stamp: meta.map_or(Hlc::ZERO, |meta| meta.stamp).max(recovered.last_stamp),
            base: recovered.base.index,
            snapshot: meta.map_or(LogIndex::ZERO, |meta| meta.last.index),
            membership,
        };
        Ok(Self { disk, store, recovered, findings })
    }

    /// The summary of the directory.
    #[must_use]
    pub fn findings(&self) -> &Findings {
        &self.findings
    }

    /// The newest intact snapshot, from which the new node restores its state.
    #[must_use]
    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.recovered.snapshot.as_ref()
    }

    /// Limits the copy of the archive to `live`, the entries that the [`snapshot`](Self::snapshot) refers to, so that
    /// damage to any other does not stop it. Returns the live entries that the archive lacks: they are damaged, or were
    /// released after the snapshot.
    ///
    /// # Panics
    /// If `live` is not in ascending order.
    pub fn keep_only(&mut self, live: &[LogIndex]) -> Vec<LogIndex> {
        let mut missing = self.store.settle(live);
        missing.retain(|index| *index <= self.findings.base);
        missing
    }

    /// The id of the new cluster's only member: higher than every id that the old cluster is known to have used.
    #[must_use]
    pub fn next_node(&self) -> NodeId {
        self.findings.membership.node_last().max(self.findings.identity.node).next()
    }

    /// Copies everything to an empty directory under a new identity, and appends an entry that makes the new node the
    /// only member. The progress callback `tell` gets the last index copied.
    ///
    /// The identity is written last, so that no node starts from an interrupted copy.
    ///
    /// # Errors
    /// [`RescueError::Unfinished`]; [`RescueError::Missing`]; [`RescueError::Damaged`]; [`StorageError::NotEmpty`];
    /// [`StorageError::Unreadable`]; a disk failed.
    ///
    /// # Panics
    /// If the new identity has the old cluster's id.
    pub fn copy(
        &mut self,
        target: &mut impl Disk,
        identity: &Identity,
        mut tell: impl FnMut(LogIndex),
    ) -> Result<(), RescueError> {
        assert_ne!(identity.cluster, self.findings.identity.cluster, "the cluster id must be new");
        self.check_complete()?;
        let last = self.findings.last.index;
        let mut copy = LogWriter::begin(target, identity, self.findings.hard_state)?;
        match &self.recovered.snapshot {
            // Where the old log does not begin with the first entry, the new one begins with the snapshot.
            Some(snapshot) if self.recovered.base.index > LogIndex::ZERO => {
                copy.write_snapshot(snapshot.clone(), self.recovered.base)?;
                self.copy_archive(&mut copy, &mut tell)?;
            }
            Some(_) | None => {}
        }
        let mut next = self.recovered.base.index.next();
        while next <= last {
            let records = self.read(next, last.next())?;
            next = records.last().map_or(last, Record::index).next();
            copy.write(&records)?;
            tell(next.previous());
        }
        let term = self.findings.hard_state.term.max(self.findings.last.term);
        let last = LogPosition { term, index: last };
        copy.finish(self.recovered.snapshot.clone(), last, self.findings.last_stamp)?;
        Ok(())
    }

    /// Checks that the log reaches its snapshot and all that the node has acknowledged.
    #[doc(hidden)]
    pub fn check_complete(&self) -> Result<(), RescueError> {
        let (snapshot, last) = (self.findings.snapshot, self.findings.last.index);
        if snapshot > last {
            return Err(RescueError::Unfinished { snapshot, last });
        }
        if self.recovered.vouched > LogPosition::default() {
            return Err(RescueError::Damaged { last, vouched: self.recovered.vouched.index });
        }
        Ok(())
    }

    /// The last entry that the node has had or acknowledged, even if its log now ends earlier.
    #[doc(hidden)]
    pub fn reached(&self) -> LogPosition {
        let snapshot = self.snapshot().map(|it| it.meta.last).unwrap_or_default();
        self.findings.last.max(snapshot).max(self.recovered.vouched)
    }

    /// The first known entry of each term.
    #[doc(hidden)]
    #[must_use]
    pub fn terms(&self) -> Vec<LogPosition> {
        let earlier = self.snapshot().into_iter().flat_map(|it| &it.meta.term_runs);
        let runs = earlier.chain(&self.recovered.term_runs);
        let mut terms = Vec::from_iter(runs.map(|&(index, term)| LogPosition { term, index }));
        terms.sort_unstable();
        terms.dedup_by_key(|it| it.term);
        terms
    }

    /// The last entry that is known to be committed.
    #[doc(hidden)]
    #[must_use]
    pub fn committed(&self) -> LogPosition {
        let Findings { hard_state, last, snapshot, .. } = &self.findings;
        let index = hard_state.commit.min(last.index).max(*snapshot);
        let run = self.terms().into_iter().rfind(|it| it.index <= index);
        run.map(|it| LogPosition { index, ..it }).unwrap_or_default()
    }

    /// Reads all that [`copy`](Self::copy) would, and fails if that would.
    #[doc(hidden)]
    pub fn verify(&mut self) -> Result<(), RescueError> {
        self.check_complete()?;
        for index in Vec::from_iter(self.store.archived()) {
            self.read(index, index.next())?;
        }
        let (mut next, last) = (self.recovered.base.index.next(), self.findings.last.index);
        while next <= last {
            next = self.read(next, last.next())?.last().map_or(last, Record::index).next();
        }
        Ok(())
    }

    /// Lets the new cluster begin after this term.
    #[doc(hidden)]
    pub fn raise_term(&mut self, term: Term) {
        self.findings.hard_state.term = self.findings.hard_state.term.max(term);
    }

    /// Copies the archived entries: dead ones too, unless `keep_only` has dropped them.
    fn copy_archive<T: Disk>(
        &mut self,
        copy: &mut LogWriter<'_, T>,
        tell: &mut impl FnMut(LogIndex),
    ) -> Result<(), RescueError> {
        let archived: Vec<LogIndex> = self.store.archived().collect();
        let (mut records, mut bytes) = (Vec::new(), 0);
        for index in archived {
            let read = self.read(index, index.next())?;
            bytes += read.iter().map(|record| record.bytes().len()).sum::<usize>();
            records.extend(read);
            if bytes >= PIECE_BYTES {
                copy.archive(&core::mem::take(&mut records))?;
                bytes = 0;
                tell(index);
            }
        }
        copy.archive(&records)?;
        Ok(())
    }

    fn read(&mut self, first: LogIndex, end: LogIndex) -> Result<Vec<Record>, RescueError> {
        let plan = self.store.plan_read(first, end, PIECE_BYTES, JobId(1));
        let (job, plan) = plan.ok_or(RescueError::Missing { index: first })?;
        let reads = job.perform(&mut self.disk).result?;
        Ok(plan.decode(self.store.record_seed(), &reads)?)
    }
}
