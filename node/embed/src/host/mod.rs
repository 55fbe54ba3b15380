//! A typed machine as the engine's [`StateMachine`]. The user's code runs beside the loop, so it delays no heartbeat.
//!
//! Every call becomes a job, and returns at once; a reply is filled in later. Jobs run in order, so a query sees all
//! commands before it. The jobs of a turn are handed over together. Next: `link` for the hand-over, `worker` for the
//! jobs, and `engine::detached` for the engine's side.

pub(crate) mod backend;
mod build;
mod capabilities;
mod capture;
mod conversion;
pub(crate) mod fuzzing;
pub(crate) mod link;
mod migrating;
mod panic;
pub(crate) mod reply;
mod size;
#[cfg(test)]
mod tests;
mod watches;
pub(crate) mod worker;

pub(crate) use build::Build;

use crate::built_in::EntryContext;
use crate::codec;
use crate::context::CommandContext;
use crate::disk::StoreError;
use crate::error::Refusal;
use backend::Backend;
use engine::access::{Denied, User};
use engine::agreement::{Agreement, LEVEL_MIN};
use engine::hlc::Hlc;
use engine::ids::LogIndex;
use engine::state_machine::unstable::{Checkpointing, Detached};
use engine::state_machine::{self, RestoreError, RestoreProgress, StateMachine, WatchOutcome};
use engine::time::Micros;
use link::{Batch, Exchange, Link};
use reply::DeferredReply;
use std::cell::{Cell, RefCell};
use std::sync::{Arc, OnceLock};
use worker::{Job, Worker};

/// What a job is taken to weigh besides its bytes.
const JOB_BYTES: usize = 128;

/// The bounds of the work beside the loop, which the simulator lowers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// No further entry is applied while jobs of this weight wait.
    pub(crate) backlog_bytes: usize,
    /// The size of a piece of a snapshot. Commands run between two pieces.
    pub(crate) piece_bytes: usize,
    /// The worker pauses when the replies to queries that the loop has not sent reach this size.
    pub(crate) unsent_bytes: usize,
    pub(crate) stall_timeout: Micros,
}

impl Bounds {
    pub(crate) const DEFAULT: Self = Self {
        backlog_bytes: 1024 * 1024,
        piece_bytes: 128 * 1024,
        unsent_bytes: 4 * 1024 * 1024,
        stall_timeout: Micros::from_secs(5),
    };
}

/// The section of a snapshot that a restore expects next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RestoreStage {
    Version,
    Records,
    /// All is handed over.
    Finishing,
}

/// Any typed machine. It has no type parameter, because each would compile the engine and its drivers again.
pub(crate) struct Hosted {
    link: Arc<Link>,
    /// The jobs of this turn.
    batch: RefCell<Batch>,
    build: Build,
    bounds: Bounds,
    /// For the next entry.
    context: EntryContext,
    /// Whether the machine has yet to learn of a new version, with the next entry.
    has_new_version: bool,
    /// The version of the state after all jobs so far.
    state_version: u8,
    /// The last entry that has begun since the state was opened or restored.
    last_entry: Option<LogIndex>,
    /// On a leader: when the last trial of a migration began, and whether it has succeeded. A command voids it.
    trial: Option<(Micros, Arc<OnceLock<bool>>)>,
    next_trial_at: Micros,
    /// Whether the state was [ahead](Self::is_state_ahead) when the last snapshot began. An older build could not read it.
    is_snapshot_ahead: bool,
    /// As of this turn.
    state_bytes: Option<u64>,
    enforces_quota: bool,
    level: u16,
    mark: Vec<u8>,
    restore_stage: RestoreStage,
    last_watch: Cell<u64>,
    /// The worker's step during which a call has last found it busy.
    blocked_at: Option<u64>,
}

impl Hosted {
    pub(crate) fn new(
        backend: Box<dyn Backend>,
        build: Build,
        bounds: Bounds,
    ) -> Result<Self, StoreError> {
        Ok(Self {
            mark: backend.mark()?,
            link: Arc::new(Link::new(
                Worker::new(backend, bounds.piece_bytes),
                bounds.unsent_bytes,
            )),
            batch: RefCell::default(),
            build,
            bounds,
            context: EntryContext::default(),
            has_new_version: false,
            state_version: build.oldest_version(),
            last_entry: None,
            trial: None,
            next_trial_at: Micros::ZERO,
            is_snapshot_ahead: false,
            state_bytes: None,
            enforces_quota: false,
            level: LEVEL_MIN,
            restore_stage: RestoreStage::Version,
            last_watch: Cell::new(0),
            blocked_at: None,
        })
    }

    pub(crate) fn link(&self) -> Arc<Link> {
        self.link.clone()
    }

    /// Queues a job that changes nothing. The engine bounds their number.
    fn push_read(&self, job: Job) {
        self.batch.borrow_mut().jobs.push_back(job);
    }

    fn push_write(&mut self, job: Job, bytes: usize) {
        let batch = self.batch.get_mut();
        batch.jobs.push_back(job);
        batch.bytes += JOB_BYTES + bytes;
    }

    /// Whether the agreed version is one that this build has no code for. A new cluster passes through those without a
    /// command.
    fn is_state_ahead(&self) -> bool {
        self.state_version > self.context.version
    }

    /// Stops the node, because `what` needs the code of `version`.
    fn refuse_older(&self, what: &str, version: u8) {
        let why = format!(
            "{what} is of version {version}, and this build begins at version {}; run the last build that has the \
             migration, until the metric posthaste_is_migrating is 0 on all nodes",
            self.state_version.max(self.build.oldest_version())
        );
        self.link.exchange().failure.get_or_insert(why);
    }

    fn flush(&mut self) {
        if !self.batch.get_mut().jobs.is_empty() {
            self.link.submit(self.batch.take());
        }
    }

    /// Takes something from the worker. If it is not there, the loop waits for the worker's next step.
    fn poll<T>(&mut self, take: impl FnOnce(&mut Exchange) -> Option<T>) -> Option<T> {
        self.flush();
        let mut exchange = self.link.exchange();
        let taken = take(&mut exchange);
        if taken.is_none() {
            self.blocked_at = Some(exchange.steps);
        }
        taken
    }

    /// The next piece of a capture, and whether it is the last.
    fn take_piece(&mut self) -> Option<(Vec<u8>, bool)> {
        let taken = self.poll(|Exchange { capture, .. }| {
            Some((capture.pieces.pop_front()?, capture.end.is_some() && capture.pieces.is_empty()))
        });
        taken.inspect(|_| self.link.notify_worker())
    }

    /// Whether the jobs that wait weigh less than `bytes`.
    fn has_backlog_below(&mut self, bytes: usize) -> bool {
        let is_below = self.link.exchange().backlog_bytes + self.batch.get_mut().bytes < bytes;
        is_below || self.poll(|exchange| (exchange.backlog_bytes < bytes).then_some(())).is_some()
    }

    /// Hands over the whole records at the front of `bytes`, up to the snapshot's end, and returns their size.
    fn push_records(&mut self, bytes: &mut &[u8]) -> usize {
        let all = *bytes;
        let mut is_last = false;
        while !is_last
            && all.len() - bytes.len() < self.bounds.piece_bytes
            && let Some(record) = codec::take_frame(bytes)
        {
            is_last = record.is_empty();
        }
        let taken = all.len() - bytes.len();
        let records = all[..taken - if is_last { size_of::<u32>() } else { 0 }].to_vec();
        self.push_write(Job::Restore(records), taken);
        if is_last {
            self.push_write(Job::FinishRestore, 0);
            self.restore_stage = RestoreStage::Finishing;
        }
        self.flush();
        taken
    }
}

impl Drop for Hosted {
    fn drop(&mut self) {
        self.link.close();
    }
}

impl StateMachine for Hosted {
    type Reply = DeferredReply;

    fn detached(&self) -> Option<&dyn Detached<Self::Reply>> {
        Some(self)
    }

    fn detached_mut(&mut self) -> Option<&mut dyn Detached<Self::Reply>> {
        Some(self)
    }

    fn checkpointing(&self) -> Option<&dyn Checkpointing> {
        self.build.keeps_state.then_some(self)
    }

    fn checkpointing_mut(&mut self) -> Option<&mut dyn Checkpointing> {
        self.build.keeps_state.then_some(self)
    }

    fn agree(&mut self, index: LogIndex, agreement: &Agreement) {
        let (from, to) = (self.state_version, agreement.machine_version);
        // Otherwise the agreement is that of a snapshot or a checkpoint, whose state is already migrated.
        if self.last_entry == Some(index) {
            (from..to).for_each(|version| self.push_write(Job::Migrate(index, version + 1), 0));
        } else if to < from && index > LogIndex::ZERO && self.restore_stage == RestoreStage::Version
        {
            self.refuse_older("the store", to);
        }
        self.state_version = from.max(to);
        self.trial.take_if(|_| to > from);
        self.has_new_version |= self.context.version != agreement.machine_version;
        (self.context.version, self.context.state_bytes_max, self.level) =
            (agreement.machine_version, agreement.state.bytes_max, agreement.level);
        self.link.agreed_version.set(agreement.machine_version);
    }

    fn validate(&self, command: &[u8]) -> Result<(), Self::Reply> {
        let EntryContext { version, state_bytes_max: bytes_max, .. } = self.context;
        let refusal = match (self.build.check(command, version, self.level), self.state_bytes) {
            _ if self.is_state_ahead() && !command.is_empty() => {
                Refusal::Version { needed: self.state_version, agreed: version }
            }
            (Err(refusal), _) => refusal,
            (Ok(true), Some(bytes)) if bytes >= bytes_max && !self.enforces_quota => {
                Refusal::StateFull { bytes, bytes_max }
            }
            (Ok(_), _) => return Ok(()),
        };
        Err(DeferredReply::ready(codec::encode_refusal(refusal)))
    }

    fn grows(&self, command: &[u8]) -> bool {
        self.build.check(command, self.context.version, self.level) != Ok(false)
    }

    fn permits(_: &User, _: &[u8]) -> Result<(), Denied> {
        unreachable!("the engine calls `Detached::authorise_command`");
    }

    fn permits_query(_: &User, _: &[u8]) -> Result<(), Denied> {
        unreachable!("the engine calls `Detached::authorise_query`");
    }

    fn advance(&mut self, index: LogIndex, log_time: Hlc) {
        self.push_write(Job::Advance { index, now: log_time, context: self.context }, 0);
        (self.has_new_version, self.last_entry) = (false, Some(index));
    }

    fn next_deadline(&self) -> Option<Hlc> {
        if self.has_new_version {
            return Some(Hlc::ZERO);
        }
        let exchange = self.link.exchange();
        exchange.deadline.filter(|_| exchange.backlog_bytes + self.batch.borrow().bytes == 0)
    }

    fn apply(&mut self, at: state_machine::CommandContext, command: &[u8]) -> Self::Reply {
        if command.is_empty() {
            return DeferredReply::ready(Vec::new());
        }
        let context = CommandContext::new(at, self.context.version);
        if self.is_state_ahead() {
            self.refuse_older("a command", context.version);
        }
        self.trial = None;
        let reply = DeferredReply::pending();
        let commands = &mut self.batch.get_mut().commands;
        let place = commands.len()..commands.len() + command.len();
        commands.extend_from_slice(command);
        self.push_write(Job::Command(context, place, reply.0.clone()), command.len());
        reply
    }

    fn query(&self, query: &[u8]) -> Self::Reply {
        let reply = DeferredReply::pending();
        self.push_read(Job::Query(query.to_vec(), reply.0.clone()));
        reply
    }

    fn write_reply(reply: &Self::Reply, out: &mut Vec<u8>) {
        reply.with_bytes(|bytes| codec::write_frame(bytes, out));
    }

    fn read_reply(bytes: &mut &[u8]) -> Result<Self::Reply, RestoreError> {
        let reply = codec::take_frame(bytes)
            .ok_or(RestoreError::Damaged { what: "a reply is truncated", at: 0 })?;
        Ok(DeferredReply::ready(reply.to_vec()))
    }

    fn watch(&self, query: &[u8]) -> WatchOutcome {
        let key = self.last_watch.get() + 1;
        self.last_watch.set(key);
        self.push_read(Job::Watch(key, query.to_vec()));
        WatchOutcome::Wait(key)
    }

    fn take_woken(&mut self, keys: &mut Vec<u64>) {
        let mut exchange = self.link.exchange();
        keys.append(&mut exchange.woken);
        (self.state_bytes, self.enforces_quota) = (exchange.state_bytes, exchange.enforces_quota);
    }

    fn begin_snapshot(&mut self) {
        let number = self.link.exchange().capture.reset();
        self.is_snapshot_ahead = self.is_state_ahead();
        self.push_read(Job::Snapshot(number, self.state_version));
    }

    fn snapshot_piece(&mut self, _: usize, out: &mut Vec<u8>) -> bool {
        let Some((piece, is_last)) = self.take_piece() else { return false };
        out.extend(piece);
        is_last
    }

    fn begin_restore(&mut self) -> bool {
        self.flush();
        self.link.exchange().capture.reset();
        (self.restore_stage, self.blocked_at) = (RestoreStage::Version, None);
        self.last_entry = None;
        self.trial = None;
        true
    }

    fn restore_piece(
        &mut self,
        bytes: &mut &[u8],
        _: bool,
        _: usize,
    ) -> Result<RestoreProgress, RestoreError> {
        if self.failure().is_some() {
            return Err(RestoreError::Damaged {
                what: "the state machine failed to restore the snapshot",
                at: 0,
            });
        }
        let backlog_bytes = self.bounds.backlog_bytes;
        Ok(match (self.restore_stage, bytes.split_first()) {
            (RestoreStage::Finishing, _) if self.has_backlog_below(1) => RestoreProgress::Done,
            (RestoreStage::Finishing, _) => RestoreProgress::Paused,
            (_, None) => RestoreProgress::NeedsBytes,
            (RestoreStage::Version, Some((&version, _))) if version > self.build.version => {
                self.link.exchange().has_newer_snapshot = true;
                return Err(RestoreError::Version { version });
            }
            (RestoreStage::Version, Some((&version, rest))) => {
                // No build writes 0, so the snapshot's checksum will fail.
                self.state_version = version.max(1);
                if self.state_version < self.build.oldest_version() {
                    self.refuse_older("the snapshot", version);
                }
                self.push_write(Job::BeginRestore(self.state_version), 0);
                (*bytes, self.restore_stage) = (rest, RestoreStage::Records);
                RestoreProgress::Paused
            }
            (RestoreStage::Records, _)
                if self.has_backlog_below(backlog_bytes) && self.push_records(bytes) == 0 =>
            {
                RestoreProgress::NeedsBytes
            }
            (RestoreStage::Records, _) => RestoreProgress::Paused,
        })
    }

    fn snapshot(&self, _: &mut Vec<u8>) {
        unreachable!("a replica writes its snapshots in pieces");
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
        unreachable!("a replica restores its snapshots in pieces");
    }

    /// The state is with the worker, and the simulator compares it there.
    fn digest(&self) -> u64 {
        0
    }
}
