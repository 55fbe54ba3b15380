//! Reads what a node makes durable from its disk jobs, and not from what the node believes.

use engine::raft::LogPosition;
use engine::record::Record;
use engine::storage::disk::{DiskOp, FileName, Job, JobDone, JobId};
use engine::storage::format::{FlushHeader, Owner, Place};

#[derive(Debug)]
pub(crate) struct Flush {
    pub(crate) header: FlushHeader,
    /// The last entry that it adds to the log.
    pub(crate) written: Option<LogPosition>,
    file: FileName,
    /// The last job that syncs its file.
    synced_by: Option<JobId>,
}

/// The flushes of one process that are not durable yet.
#[derive(Default, Debug)]
pub(crate) struct Flushes(Vec<Flush>);

impl Flushes {
    pub(crate) fn on_submitted(&mut self, owner: &Owner, job: &Job) {
        for op in &job.ops {
            match *op {
                DiskOp::Write { file: file @ FileName::Segment(segment), offset, ref parts } => {
                    let place = Place { segment, offset };
                    let header =
                        parts.first().and_then(|it| FlushHeader::decode(owner, place, it).ok());
                    let Some(header) = header else { continue };
                    let entries =
                        &parts[1..=(header.record_count - header.archived_count) as usize];
                    let written = entries.last().and_then(|it| Record::peek_entry(it));
                    let written = written.map(|(index, term)| LogPosition { term, index });
                    self.0.push(Flush { header, written, file, synced_by: None });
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

    /// The flushes that a job has made durable. A failed job is repeated from its failed operation on.
    pub(crate) fn on_done(&mut self, done: &JobDone) -> impl Iterator<Item = Flush> {
        let job = Some(done.id);
        let is_unsynced = |it: &&mut Flush| {
            it.synced_by == job && done.rest.contains(&DiskOp::Sync { file: it.file })
        };
        self.0.iter_mut().filter(is_unsynced).for_each(|it| it.synced_by = None);
        self.0.extract_if(.., move |it| it.synced_by == job)
    }
}
