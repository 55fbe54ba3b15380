//! Answers a request for the entries of a given log: from memory, the store, or the stranded records.
//!
//! Reads for one request of each node at a time. A further request is dropped, and the node retries.

use crate::ids::{LogIndex, LogPosition, NodeId};
use crate::limits::bounds;
use crate::probes;
use crate::raft::LogOutline;
use crate::record::Record;
use crate::replica::driver::Output;
use crate::replica::reads::{PendingRead, RepairRead};
use crate::replica::{Effects, Replica};
use crate::state_machine::StateMachine;
use crate::storage::disk::{Job, JobId};
use crate::storage::{Origin, ReadPlan};
use crate::time::Now;
use crate::wire::peer::{LogRepairBody, LogRepairMessage};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

impl<S: StateMachine> Replica<S> {
    pub(super) fn serve_entries(
        &mut self,
        now: Now,
        to: NodeId,
        mut log: LogOutline,
        (first, count): (LogIndex, u32),
        effects: &mut Effects<S>,
    ) {
        if self.reads.values().any(|it| matches!(it, PendingRead::LogRepair(it) if it.to == to)) {
            return;
        }
        self.complete_outline(&mut log);
        let count = bounds::APPEND_RECORDS_MAX.get().min(count as usize) as u64;
        let range = first..LogIndex(first.0.saturating_add(count)).min(log.last().index.next());
        let stored = self.plan_stored_read(&log, range.clone());
        let is_stranded = stored.is_none();
        let bytes_max = bounds::APPEND_BYTES_TARGET.get();
        let Some((plan, origin)) =
            stored.or_else(|| self.store.stranded.plan_read(&log, range, bytes_max))
        else {
            let cached = Vec::from_iter(self.cached_record(first).cloned());
            return self.send_entries(now, to, &log.excerpt(first), cached, effects);
        };
        probes::STRANDED_READ.hit_if(is_stranded);
        let id = self.next_job();
        effects.push(Output::Disk(Job::read(id, [plan.op()])));
        self.reads
            .insert(id, PendingRead::LogRepair(RepairRead { to, log, plan, origin, is_stranded }));
    }

    fn plan_stored_read(
        &self,
        log: &LogOutline,
        range: Range<LogIndex>,
    ) -> Option<(ReadPlan, Origin)> {
        let (raft, index) = (self.raft(), range.start);
        let base = raft.base().index;
        let (end, origin) = match raft.term_at(index).filter(|_| index > base) {
            Some(term) if log.contains(LogPosition { term, index }) => {
                (range.end, Origin::Log(term))
            }
            // Until a reset is durable, the store may have entries of the replaced log there.
            None if base <= raft.durable_index() => (range.end.min(base.next()), Origin::Archive),
            Some(_) | None => return None,
        };
        let (_, plan) =
            self.store.plan_read(index, end, bounds::APPEND_BYTES_TARGET.get(), JobId(0))?;
        Some((plan, origin))
    }

    /// `reads` is empty if the disk could not return the bytes, or the file is gone.
    pub(in crate::replica) fn on_repair_read(
        &mut self,
        now: Now,
        read: RepairRead,
        reads: &[Bytes],
        effects: &mut Effects<S>,
    ) {
        let RepairRead { to, mut log, plan, origin, is_stranded } = read;
        let first = plan.first();
        if reads.is_empty() && plan.half().is_some() {
            return self.serve_entries(now, to, log, (first, 1), effects);
        }
        let (records, unreadable) =
            plan.decode_whole(self.engine.checksum_seed(), reads, |_| false);
        match unreadable {
            Some(index) if is_stranded => self.store.stranded.remove(index),
            Some(index)
                if self.store.keeps(plan.file()) && self.store.mark_unreadable(&plan, index) =>
            {
                self.on_damaged(&[index], effects);
            }
            Some(_) | None => {}
        }
        if origin == Origin::Archive {
            let mut committed = self.raft().outline();
            committed.truncate_after(self.raft().commit_index());
            for record in &records {
                committed.insert(LogPosition { term: record.term(), index: record.index() });
                committed.note_committed(record.index());
            }
            log.learn_from(&committed);
        }
        self.send_entries(now, to, &log.excerpt(first), records, effects);
    }

    fn send_entries(
        &mut self,
        now: Now,
        to: NodeId,
        log: &LogOutline,
        records: Vec<Record>,
        effects: &mut Effects<S>,
    ) {
        let is_of_log =
            |it: &Record| log.contains(LogPosition { term: it.term(), index: it.index() });
        let records = records.into_iter().take_while(is_of_log).collect();
        let body = LogRepairBody::Response(records, self.raft().own_voters());
        self.send_log_repair(now, to, LogRepairMessage { log: log.clone(), body }, effects);
    }
}
