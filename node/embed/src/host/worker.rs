//! Runs the user's code, one job at a time and in the order of the log. Knows nothing of threads; `link` does.

use super::backend::Backend;
use super::reply::Slot;
use crate::codec;
use crate::disk::{Records, StoreError};
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use engine::state_machine::CommandContext;
use std::any::Any;
use std::collections::BTreeMap;

/// A store commits after restoring this many bytes, so that its transaction stays small.
const RESTORED_BYTES_PER_CHECKPOINT: usize = 16 * 1024 * 1024;

/// Why a node's own state cannot be read or followed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LocalError {
    /// A snapshot replaces the state.
    #[error("a snapshot is replacing this node's state; read it again in a moment")]
    Restoring,
    /// The feed's reader has fallen too far behind.
    #[error("the feed was read too slowly, and has ended; follow the state again")]
    Lagged,
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
}

/// Gets the commands that are applied.
pub(crate) trait Follower: Send {
    /// Returns false to get no more.
    fn on_applied(&mut self, at: CommandContext, command: &[u8], reply: &[u8]) -> bool;
    /// A snapshot replaces the state, so there are no more.
    fn on_restore(&mut self);
}

/// Looks at the store, and may follow it from there on.
pub(crate) type Look =
    Box<dyn FnOnce(Result<&dyn Any, LocalError>) -> Option<Box<dyn Follower>> + Send>;

pub(crate) enum Job {
    Advance(LogIndex, Hlc),
    Command(CommandContext, Vec<u8>, Slot),
    Query(Vec<u8>, Slot),
    Watch(u64, Vec<u8>),
    Unwatch(u64),
    Look(Look),
    Checkpoint(Vec<u8>),
    /// Begins the snapshot with this number, whose first byte is the version.
    Snapshot(u64, u8),
    Clear,
    BeginRestore,
    /// Framed records of a snapshot.
    Restore(Vec<u8>),
    FinishRestore,
}

struct OpenSnapshot {
    number: u64,
    /// What precedes the next record.
    head: Vec<u8>,
    records: Records<Vec<u8>>,
}

pub(crate) struct Worker {
    backend: Box<dyn Backend>,
    piece_bytes: usize,
    index: Option<LogIndex>,
    snapshot: Option<OpenSnapshot>,
    /// During a restore: its bytes since the last checkpoint.
    restoring: Option<usize>,
    watches: BTreeMap<u64, Vec<u8>>,
    ended_watches: Vec<u64>,
    /// How often the state may have changed since all watches were checked.
    changes: usize,
    followers: Vec<Box<dyn Follower>>,
}

impl Worker {
    /// A worker that writes snapshots in pieces of about `piece_bytes`.
    pub(crate) fn new(backend: Box<dyn Backend>, piece_bytes: usize) -> Self {
        let (watches, ended_watches, followers) = Default::default();
        Self {
            backend,
            piece_bytes,
            index: None,
            snapshot: None,
            restoring: None,
            watches,
            ended_watches,
            changes: 0,
            followers,
        }
    }

    /// Where the worker is, for the message of a failure.
    pub(super) fn position(&self) -> String {
        match (self.restoring, self.index) {
            (Some(_), _) => "while it restored a snapshot".to_owned(),
            (None, Some(index)) => format!("at entry {index}"),
            (None, None) => "at its start".to_owned(),
        }
    }

    pub(super) fn run(&mut self, job: Job) -> Result<(), StoreError> {
        match job {
            Job::Advance(index, now) => {
                (self.index, self.changes) = (Some(index), self.changes + 1);
                self.backend.advance(index, now)?;
            }
            Job::Command(at, command, slot) => {
                let reply = self.backend.apply(at, &command)?;
                self.changes += 1;
                self.followers.retain_mut(|follower| follower.on_applied(at, &command, &reply));
                fill(&slot, reply);
            }
            Job::Query(query, slot) => fill(&slot, self.backend.query(&query)?),
            Job::Watch(key, watch) => self.check_watch(key, watch)?,
            Job::Unwatch(key) => _ = self.watches.remove(&key),
            Job::Look(look) => {
                let store =
                    self.restoring.map_or(Ok(self.backend.store()), |_| Err(LocalError::Restoring));
                self.followers.extend(look(store));
            }
            Job::Checkpoint(mark) => self.backend.checkpoint(&mark)?,
            Job::Snapshot(number, version) => {
                self.snapshot = Some(OpenSnapshot {
                    number,
                    head: vec![version],
                    records: self.backend.snapshot()?,
                });
            }
            Job::Clear => self.clear()?,
            Job::BeginRestore => {
                self.restoring = Some(0);
                self.followers.drain(..).for_each(|mut follower| follower.on_restore());
                self.clear()?;
            }
            Job::Restore(records) => self.restore(&records)?,
            Job::FinishRestore => {
                self.backend.finish_restore()?;
                self.backend.checkpoint(&[])?;
                self.restoring = None;
            }
        }
        Ok(())
    }

    fn clear(&mut self) -> Result<(), StoreError> {
        self.snapshot = None;
        // The mark goes first, so that no crash leaves it beside another state.
        self.backend.checkpoint(&[])?;
        self.backend.clear()?;
        self.backend.checkpoint(&[])
    }

    fn restore(&mut self, mut records: &[u8]) -> Result<(), StoreError> {
        let bytes = self.restoring.unwrap_or_default() + records.len();
        while let Some(record) = codec::take_frame(&mut records) {
            self.backend.restore(record)?;
        }
        self.restoring = Some(bytes % RESTORED_BYTES_PER_CHECKPOINT);
        if bytes < RESTORED_BYTES_PER_CHECKPOINT { Ok(()) } else { self.backend.checkpoint(&[]) }
    }

    fn check_watch(&mut self, key: u64, watch: Vec<u8>) -> Result<(), StoreError> {
        if self.restoring.is_none()
            && codec::is_known_to_watcher(&watch, &self.backend.query(&watch)?)
        {
            self.watches.insert(key, watch);
        } else {
            self.ended_watches.push(key);
        }
        Ok(())
    }

    /// The watches whose queries have another reply now. Unless the worker `is_idle`, it runs no more of their queries
    /// than commands.
    pub(super) fn take_ended_watches(&mut self, is_idle: bool) -> Result<Vec<u64>, StoreError> {
        if self.changes > 0 && (is_idle || self.changes >= self.watches.len()) {
            self.changes = 0;
            std::mem::take(&mut self.watches)
                .into_iter()
                .try_for_each(|(key, watch)| self.check_watch(key, watch))?;
        }
        Ok(std::mem::take(&mut self.ended_watches))
    }

    pub(super) fn next_deadline(&self) -> Result<Option<Hlc>, StoreError> {
        if self.restoring.is_some() { Ok(None) } else { self.backend.next_deadline() }
    }

    /// The number of the snapshot that has more pieces.
    pub(super) fn snapshot_number(&self) -> Option<u64> {
        self.snapshot.as_ref().map(|snapshot| snapshot.number)
    }

    pub(super) fn snapshot_piece(&mut self) -> Result<Vec<u8>, StoreError> {
        let Some(snapshot) = &mut self.snapshot else { return Ok(Vec::new()) };
        let mut piece = std::mem::take(&mut snapshot.head);
        while piece.len() < self.piece_bytes {
            let Some(record) = snapshot.records.next() else {
                codec::write_frame(&[], &mut piece);
                self.snapshot = None;
                break;
            };
            codec::write_frame(&record?, &mut piece);
        }
        Ok(piece)
    }
}

fn fill(slot: &Slot, reply: Vec<u8>) {
    slot.set(reply).expect("a job runs once");
}
