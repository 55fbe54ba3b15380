//! Runs the user's code, one job at a time and in the order of the log. Knows nothing of threads; `link` does.

use super::backend::Backend;
use super::capture::{Capture, Captured};
use super::panic::catch;
use super::reply::{LargeReplies, Slot};
use super::size::StateSize;
use super::watches::Watches;
use crate::built_in::EntryContext;
use crate::codec;
use crate::context::CommandContext;
use crate::disk::StoreError;
use crate::error::{LocalError, Refusal};
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use std::any::Any;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// A store commits after restoring this many bytes, so that its transaction stays small.
const RESTORED_BYTES_PER_CHECKPOINT: usize = 16 * 1024 * 1024;

/// Gets the commands that are applied.
pub(crate) trait Follower: Send {
    /// Returns false to get no more.
    fn on_applied(&mut self, at: CommandContext, command: &[u8], reply: &[u8]) -> bool;
    fn is_closed(&self) -> bool;
    /// The state is replaced. Returns false to get no more.
    fn on_replaced(&mut self, why: LocalError) -> bool;
}

/// Looks at the store, and may follow it from there on.
pub(crate) type Look =
    Box<dyn FnOnce(Result<&dyn Any, LocalError>) -> Option<Box<dyn Follower>> + Send>;

pub(crate) enum Job {
    Advance {
        index: LogIndex,
        now: Hlc,
        context: EntryContext,
    },
    /// With its place among the commands of its batch.
    Command(CommandContext, Range<usize>, Arc<Slot>),
    /// To this version, from the one before.
    Migrate(LogIndex, u8),
    /// Converts a copy of the state, and tells whether that works.
    TryMigration(Arc<OnceLock<bool>>),
    Query(Vec<u8>, Arc<Slot>),
    Watch(u64, Vec<u8>),
    Unwatch(u64),
    Look(Look),
    Checkpoint(Vec<u8>),
    /// Begins the snapshot with this number, whose first byte is the version.
    Snapshot(u64, u8),
    Digest(u64),
    /// Leaves the empty state of this version.
    Clear(u8),
    /// Of a snapshot of this version.
    BeginRestore(u8),
    /// Framed records of a snapshot.
    Restore(Vec<u8>),
    FinishRestore,
}

#[cfg(feature = "sim")]
impl Job {
    fn step(&self) -> Option<crate::audit::Step> {
        let (term, index, command, time) = if let Self::Advance { index, now, context } = self {
            (context.term, *index, None, *now)
        } else if let Self::Command(at, ..) = self {
            (at.term, at.index, Some(at.offset), at.log_time)
        } else {
            return None;
        };
        Some(crate::audit::Step { term, index, command, log_millis: time.millis() })
    }
}

pub(crate) struct Worker {
    backend: Box<dyn Backend>,
    piece_bytes: usize,
    index: Option<LogIndex>,
    /// The capture in progress, with its number.
    capture: Option<(u64, Capture)>,
    /// During a restore: its bytes since the last checkpoint.
    restoring: Option<usize>,
    watches: Watches,
    size: StateSize,
    large_replies: LargeReplies,
    /// The size of the replies to the queries of this step.
    pub(super) answered_bytes: usize,
    pub(super) followers: Vec<Box<dyn Follower>>,
    /// While an older type runs: the state as the newest, from a local read until the next entry.
    converted: Option<Result<Box<dyn Backend>, LocalError>>,
}

impl Worker {
    /// A worker that writes snapshots in pieces of about `piece_bytes`.
    pub(crate) fn new(backend: Box<dyn Backend>, piece_bytes: usize) -> Self {
        let (watches, size, large_replies, followers) = Default::default();
        Self {
            backend,
            piece_bytes,
            index: None,
            capture: None,
            restoring: None,
            watches,
            size,
            large_replies,
            answered_bytes: 0,
            followers,
            converted: None,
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

    pub(super) fn run(&mut self, job: Job, commands: &[u8]) -> Result<(), StoreError> {
        #[cfg(feature = "sim")]
        let step = job.step();
        if matches!(job, Job::Advance { .. } | Job::Command(..) | Job::Migrate(..)) {
            self.converted = None;
        }
        match job {
            Job::Advance { index, now, context } => {
                self.index = Some(index);
                self.watches.changes += 1;
                self.size.begin_entry(now, context.state_bytes_max);
                self.large_replies.begin_entry(context.state_bytes_max);
                self.backend.advance(index, now, context)?;
            }
            Job::Command(at, place, slot) => {
                let command = &commands[place];
                let reply = self.backend.apply(at, command, self.large_replies.next_bytes_max())?;
                self.watches.changes += 1;
                self.size.growth += command.len() as u64;
                if !self.followers.is_empty() && !codec::is_refusal(&reply) {
                    self.followers.retain_mut(|follower| follower.on_applied(at, command, &reply));
                }
                self.large_replies.add(&slot, reply.len());
                slot.fill(reply);
            }
            Job::Migrate(index, version) => {
                self.watches.changes += 1;
                if self.backend.migrate(index, version)? {
                    self.size.expire();
                    self.followers.retain_mut(|it| it.on_replaced(LocalError::Migrated));
                }
            }
            Job::TryMigration(result) => {
                tracing::info!(
                    "trying the migration on a copy of the state; commands and queries wait"
                );
                let tried =
                    catch(|| self.try_migration()).unwrap_or_else(|panic| Err(panic.into()));
                if let Err(error) = &tried {
                    tracing::error!(
                        "the members keep the old version, because the migration would fail: {error}"
                    );
                }
                result.get_or_init(|| tried.is_ok());
            }
            Job::Query(query, slot) => {
                // A query changes nothing, so a panic concerns its caller alone.
                let reply = catch(|| self.backend.query(&query))
                    .unwrap_or_else(|panic| Ok(codec::encode_refusal(Refusal::Panicked(panic))))?;
                self.answered_bytes += reply.len();
                slot.fill(reply);
            }
            Job::Watch(id, _) if self.restoring.is_some() => self.watches.ended.push(id),
            Job::Watch(id, watch) => self.watches.add(&mut *self.backend, id, watch)?,
            Job::Unwatch(id) => self.watches.remove(&mut *self.backend, id),
            Job::Look(look) => {
                if let Some(follower) = look(self.newest_store()) {
                    self.followers.retain(|it| !it.is_closed());
                    self.followers.push(follower);
                }
            }
            Job::Checkpoint(mark) => self.backend.checkpoint(&mark)?,
            Job::Snapshot(number, version) => {
                self.capture = Some((
                    number,
                    Capture::snapshot(&mut *self.backend, version, self.piece_bytes),
                ));
            }
            Job::Digest(number) => {
                self.capture = Some((number, Capture::digest(&mut *self.backend)?))
            }
            Job::Clear(version) => self.clear(version)?,
            Job::BeginRestore(version) => {
                self.restoring = Some(0);
                self.followers.retain_mut(|it| it.on_replaced(LocalError::Restoring));
                self.clear(version)?;
            }
            Job::Restore(records) => self.restore(&records)?,
            Job::FinishRestore => {
                self.backend.finish_restore()?;
                self.backend.checkpoint(&[])?;
                self.restoring = None;
            }
        }
        #[cfg(feature = "sim")]
        if let Some((step, built_in)) = step.zip(self.backend.built_in()) {
            built_in.audit(step, &self.watches.indexed_ids());
        }
        Ok(())
    }

    /// Converts a copy of the state, and checks that the result can be stored.
    fn try_migration(&self) -> Result<(), StoreError> {
        let Some(copy) = self.backend.converted_copy()? else { return Ok(()) };
        drop(copy.snapshot(true)?);
        let bytes_of = |it: &dyn Backend| it.in_memory().map_or(0, |it| it.fingerprint().bytes);
        let (bytes, bytes_max) = (bytes_of(&*copy), self.size.bytes_max);
        if bytes >= bytes_max && bytes > bytes_of(&*self.backend) {
            return Err(format!(
                "the state would grow to {bytes} bytes, and state_bytes_max is {bytes_max}; raise that with \
                 `posthaste settings set`"
            )
            .into());
        }
        Ok(())
    }

    /// The store as the type that the program knows.
    fn newest_store(&mut self) -> Result<&dyn Any, LocalError> {
        if self.restoring.is_some() {
            return Err(LocalError::Restoring);
        }
        if self.converted.is_none() {
            // The node goes on, since it can still be rolled back.
            let copy = catch(|| self.backend.converted_copy()).unwrap_or_else(|it| Err(it.into()));
            self.converted = copy.transpose().map(|copy| {
                copy.map_err(|error| {
                    tracing::error!("the state cannot be converted for a local read: {error}");
                    LocalError::Unconvertible
                })
            });
        }
        let backend = self.converted.as_ref().map_or(Ok(&self.backend), |it| it.as_ref());
        backend.map(|it| it.store()).map_err(|error| *error)
    }

    fn clear(&mut self, version: u8) -> Result<(), StoreError> {
        (self.capture, self.size, self.converted) = Default::default();
        self.watches.end_all();
        // The mark goes first, so that no crash leaves it beside another state.
        self.backend.checkpoint(&[])?;
        self.backend.clear(version)?;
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

    pub(super) fn take_ended_watches(&mut self, is_idle: bool) -> Result<Vec<u64>, StoreError> {
        self.watches.take_ended(&mut *self.backend, is_idle)
    }

    pub(super) fn state_bytes(&mut self) -> Option<u64> {
        self.backend.in_memory().map(|state| self.size.estimate(state))
    }

    pub(super) fn enforces_quota(&mut self) -> bool {
        self.backend.built_in().is_some_and(|it| it.enforces_quota())
    }

    pub(super) fn next_deadline(&self) -> Result<Option<Hlc>, StoreError> {
        if self.restoring.is_some() {
            return Ok(None);
        }
        Ok(self.backend.next_deadline()?.into_iter().chain(self.size.deadline()).min())
    }

    pub(super) fn capture_number(&self) -> Option<u64> {
        self.capture.as_ref().map(|(number, _)| *number)
    }

    pub(super) fn continue_capture(
        &mut self,
        piece: &mut Vec<u8>,
    ) -> Result<Option<Captured>, StoreError> {
        let Some((_, capture)) = &mut self.capture else { return Ok(None) };
        Ok(capture
            .advance(&mut *self.backend, self.piece_bytes, piece)?
            .inspect(|_| self.capture = None))
    }
}
