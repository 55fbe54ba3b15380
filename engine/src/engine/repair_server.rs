//! Serves other members' repair requests, from memory or from the store.
//!
//! Owns the reads for them, one request per member at a time. A further request is dropped, and the member retries.
//! Next: `repair` for the other side.

use super::fetches::{FetchPurpose, take_consecutive_range};
use super::{Effect, Effects, Engine};
use crate::ids::{LogIndex, NodeId};
use crate::limits::bounds;
use crate::raft::{Body, Message};
use crate::record::Record;
use crate::state_machine::StateMachine;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The requests being served, by requesting member.
#[derive(Debug, Default)]
pub(super) struct RepairServer {
    under_way: BTreeMap<NodeId, RepairResponseBuilder>,
}

#[derive(Debug, Default)]
struct RepairResponseBuilder {
    indices: Vec<LogIndex>,
    /// How many of `indices` are handled.
    done: usize,
    records: Vec<Record>,
    bytes: usize,
    absent: Vec<LogIndex>,
}

impl RepairResponseBuilder {
    fn add_record(&mut self, record: Record) {
        self.bytes += record.bytes().len();
        self.records.push(record);
        self.done += 1;
    }

    fn mark_absent(&mut self, index: LogIndex) {
        self.absent.push(index);
        self.done += 1;
    }
}

impl<S: StateMachine> Engine<S> {
    /// Handles another member's request for records that it lacks.
    pub(super) fn on_records_request(
        &mut self,
        from: NodeId,
        indices: Vec<LogIndex>,
        effects: &mut Effects<S>,
    ) {
        if self.serving.under_way.contains_key(&from) {
            return;
        }
        self.continue_repair_response(
            from,
            RepairResponseBuilder { indices, ..RepairResponseBuilder::default() },
            effects,
        );
    }

    /// Collects cached records, then starts the next disk read or sends the answer.
    fn continue_repair_response(
        &mut self,
        to: NodeId,
        mut serving: RepairResponseBuilder,
        effects: &mut Effects<S>,
    ) {
        while let Some(index) = serving.indices.get(serving.done).copied() {
            // Stop when the message is full, or at an entry not known to be committed, which may still be replaced.
            let is_full = bounds::APPEND_BYTES_TARGET.is_reached_by(serving.bytes);
            if index > self.raft.commit_index() || is_full {
                break;
            }
            // The record may be stranded behind a hole, so it is not absent.
            if self.raft.is_healing() && index > self.raft.last_index() {
                break;
            }
            if self.repair.is_missing(index) {
                serving.mark_absent(index);
            } else if let Some(record) = self.record_in_memory(index) {
                serving.add_record(record.clone());
            } else {
                let mut rest = serving.indices[serving.done..].iter().peekable();
                let run = take_consecutive_range(&mut rest).expect("`index` is left");
                let bytes_max = bounds::APPEND_BYTES_TARGET.get() - serving.bytes;
                self.serving.under_way.insert(to, serving);
                return effects.push(self.fetches.begin_entries_fetch(
                    FetchPurpose::Member(to),
                    run,
                    bytes_max,
                ));
            }
        }
        self.send_repair_response(to, serving, effects);
    }

    /// Completes a read for `to`; `records` is empty if the store lacks the first entry.
    pub(super) fn on_fetched_for_member(
        &mut self,
        to: NodeId,
        records: Vec<Record>,
        effects: &mut Effects<S>,
    ) {
        let Some(mut serving) = self.serving.under_way.remove(&to) else { return };
        let done = serving.done;
        if records.is_empty() {
            serving.mark_absent(serving.indices[done]);
        }
        for record in records {
            let index = record.index();
            // The disk may still hold an entry that was replaced since.
            let is_committed = index <= self.raft.commit_index()
                && self.raft.term_at(index).is_none_or(|term| term == record.term());
            if is_committed && serving.indices.get(serving.done) == Some(&index) {
                serving.add_record(record);
            }
        }
        if serving.done == done {
            return self.send_repair_response(to, serving, effects);
        }
        self.continue_repair_response(to, serving, effects);
    }

    fn send_repair_response(
        &self,
        to: NodeId,
        serving: RepairResponseBuilder,
        effects: &mut Effects<S>,
    ) {
        let RepairResponseBuilder { records, absent, .. } = serving;
        let body = Body::Records { records, absent, applied: self.applied_index };
        effects.push(Effect::Send { to, message: Message { term: self.raft.term(), body } });
    }
}
