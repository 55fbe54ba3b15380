//! Reads what a node makes durable from its disk jobs, and not from what the node believes.

use super::values::position;
use crate::scenario::{CLUSTER, GROUP};
use engine::ids::NodeId;
use engine::raft::LogPosition;
use engine::record::Record;
use engine::storage::disk::{DiskOp, FileName, Job, JobId};
use engine::storage::format::{FlushHeader, Owner, Place};
use serde_json::{Value, json};

#[derive(Debug)]
struct Flush {
    file: FileName,
    /// The last job that syncs its file.
    synced_by: Option<JobId>,
    call: Value,
}

/// The flushes of one process that are not durable yet.
#[derive(Default, Debug)]
pub(super) struct Flushes(Vec<Flush>);

impl Flushes {
    pub(super) fn on_submitted(&mut self, node: NodeId, job: &Job) {
        for op in &job.ops {
            match *op {
                DiskOp::Write { file: file @ FileName::Segment(segment), offset, ref parts } => {
                    let (owner, place) =
                        (Owner::new(CLUSTER, GROUP, node), Place { segment, offset });
                    let header =
                        parts.first().and_then(|it| FlushHeader::decode(&owner, place, it).ok());
                    let Some(header) = header else { continue };
                    let entries =
                        &parts[1..=(header.record_count - header.archived_count) as usize];
                    let written = entries.last().and_then(|it| Record::peek_entry(it));
                    let written = Vec::from_iter(
                        written.map(|(index, term)| position(LogPosition { term, index })),
                    );
                    let (term, vote) = (
                        header.hard_state.term.0,
                        header.hard_state.voted_for.map_or(0, |it| it.0),
                    );
                    let call = json!([
                        "flush",
                        node.0,
                        term,
                        vote,
                        header.entries.end().previous().0,
                        written
                    ]);
                    self.0.push(Flush { file, synced_by: None, call });
                }
                DiskOp::Sync { file } => {
                    let unsynced =
                        self.0.iter_mut().filter(|it| it.file == file && it.synced_by.is_none());
                    unsynced.for_each(|it| it.synced_by = Some(job.id));
                }
                _ => {}
            }
        }
    }

    /// A failed job is repeated from its failed operation on.
    pub(super) fn on_failed(&mut self, job: JobId, rest: &[DiskOp]) {
        let is_unsynced = |it: &&mut Flush| {
            it.synced_by == Some(job) && rest.contains(&DiskOp::Sync { file: it.file })
        };
        self.0.iter_mut().filter(is_unsynced).for_each(|it| it.synced_by = None);
    }

    /// The calls for the flushes that this job has made durable.
    pub(super) fn on_ended(&mut self, job: JobId) -> impl Iterator<Item = Value> {
        self.0.extract_if(.., move |it| it.synced_by == Some(job)).map(|it| it.call)
    }
}
