//! Optional capabilities of the built-in state machines. Not a stable API.
//!
//! A machine implements the traits that it needs, and returns itself from the matching methods of [`StateMachine`].
//! The engine calls them through [`Capabilities`], which supplies the behaviour of a machine without them.

use super::{CommandContext, MachineName, RestoreError, StateMachine};
use crate::access::{Denied, Rights, User};
use crate::hlc::Hlc;
use crate::ids::{LogIndex, Term, UserId};
use crate::limits::usage::Usage;
use crate::limits::work::WorkAmount;
use crate::time::Micros;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use core::ops::Range;

/// A machine that splits steps which would take too long for one turn. `R` is its reply.
pub trait Incremental<R> {
    /// Returns the work metered since the last call, and resets the meter. It limits the length of a turn.
    fn take_work(&mut self) -> WorkAmount;

    /// For commands whose work is not proportional to their size: adds an estimate of it to the cost of the command's
    /// block. The leader keeps the cost of an entry near [`COMMAND_WORK_MAX`](crate::limits::COMMAND_WORK_MAX).
    ///
    /// # Errors
    /// The block costs too much with this command. The reply tells the caller to repeat it in parts.
    fn add_cost(&self, command: &[u8], block_cost: &mut u64) -> Result<(), R>;

    /// The work of that kind which the entry applied last has taken. It counts towards the next snapshot.
    fn entry_cost(&self) -> u64;

    /// Does a bounded part of the work of [`advance`](StateMachine::advance), and returns whether the rest is short.
    /// Changes nothing that a reply, a snapshot or a digest shows.
    fn prepare_advance(&mut self, log_time: Hlc) -> bool;

    /// Like [`apply`](StateMachine::apply), but may return `None` after a slice of the work. It is then called again
    /// with the same arguments, before any other command, query or snapshot.
    fn apply_part(&mut self, context: CommandContext, command: &[u8]) -> Option<R>;

    /// Frees some of the memory whose release earlier commands deferred, without visible change. Called in every turn.
    fn tidy(&mut self);

    /// Whether [`tidy`](Self::tidy) has nothing left to free. Only then does the engine begin a snapshot.
    fn is_tidy(&self) -> bool;
}

/// A machine that charges memory, disk space and elapsed time to its items, and knows whose they are.
pub trait Accounting<R> {
    /// Whether a command that [grows](StateMachine::grows) also removes data, and so may borrow from the disk reserve.
    fn frees(&self, command: &[u8]) -> bool;

    /// Reports how many bytes of state the sessions account for. Called for every entry, before its commands.
    fn note_sessions(&mut self, bytes: u64);

    /// Reports that clients may not have been served just before this entry: it is the first of a leader, or follows a
    /// stall or a step of log time. Called between `note_timeline` and `advance`.
    fn note_outage(&mut self, index: LogIndex, log_time: Hlc);

    /// Reports that this entry changes users or permissions, and so may lock clients out. Called after `advance`.
    fn note_access_change(&mut self) {}

    /// Reports whose commands are applied next.
    fn note_author(&mut self, _user: UserId) {}

    /// What would go on using rights of `user` that are not among `rights`.
    fn dependents(&self, _user: &User, _rights: &Rights) -> Vec<Dependent> {
        Vec::new()
    }

    /// Removes those of the [`dependents`](Self::dependents) whose creator is known. Called after `advance`.
    fn end_dependents(&mut self, _user: &User, _rights: &Rights) {}

    /// Takes out of a reply what a user with these rights may not see.
    fn redact(&self, _rights: &Rights, _reply: &mut R) {}

    /// Gives the bytes of state that a cached reply accounts for beyond its fixed weight, equally on all members.
    fn reply_weigher(&self) -> fn(&R) -> u64;

    /// Adds the machine's resource pools to a report. `sessions_bytes` is what the sessions add to the state.
    fn usage(&self, sessions_bytes: u64, usage: &mut Usage);
}

/// Something that keeps working with the rights of the user who created it, such as a subscription.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Dependent {
    /// What it is, for people.
    pub title: String,
    /// If not, the user may or may not have created it.
    pub is_creator_known: bool,
}

/// A machine for which the leader appends commands by itself. They have no session and no reply, and no client can send one.
pub trait LeaderCommands {
    /// The log time after which the next command is due.
    fn next_command_due(&self) -> Option<Hlc>;

    /// Encodes that command. It may depend on data that only this member has.
    fn write_command(&self, log_time: Hlc, out: &mut Vec<u8>);

    /// The bytes on disk that the machine keeps only while there is room.
    fn dispensable_bytes(&self) -> u64;

    /// Encodes the command that reduces them to `bytes_max`.
    fn write_trim_command(&self, bytes_max: u64, out: &mut Vec<u8>);

    /// Applies a command. Other entries may have changed the state since it was written.
    ///
    /// # Errors
    /// The command does not decode.
    fn apply_command(
        &mut self,
        context: CommandContext,
        command: &[u8],
    ) -> Result<(), RestoreError>;

    /// As [`StateMachine::bodies_of`].
    fn bodies_of_command(&self, command: &[u8]) -> Vec<Range<usize>>;
}

/// A machine whose commands can wait at the leader for an item, and then join the entry that brings it.
pub trait Offering<R> {
    /// If this command may wait: the query to watch, and the longest time that it may stay out of the log.
    fn watch_for(&self, command: &[u8], log_time: Micros) -> Option<(Vec<u8>, Option<Micros>)>;

    /// Appends the wake-up keys for which a valid command will probably bring an item. Returns the units of work done.
    fn foretell(&self, command: &[u8], keys: &mut Vec<u64>) -> u64;

    /// The command that undoes a waiting one whose reply nobody has seen; `None` if it had no effect.
    fn undo(&self, command: &[u8], reply: &R) -> Option<Vec<u8>>;
}

/// A machine that turns each call into a job for a worker on another thread. Its driver must run a turn whenever the
/// worker progresses.
///
/// One type stands for many machines, so that the engine is compiled once for all. The first four methods therefore
/// replace the items of [`StateMachine`] that have no `self`.
pub trait Detached<R> {
    /// Replaces [`NAME`](StateMachine::NAME).
    fn name(&self) -> MachineName;

    /// Replaces [`VERSION`](StateMachine::VERSION).
    fn version(&self) -> u8;

    /// Replaces [`permits`](StateMachine::permits).
    ///
    /// # Errors
    /// The user lacks a required permission.
    fn authorise_command(&self, user: &User, command: &[u8]) -> Result<(), Denied>;

    /// Replaces [`permits_query`](StateMachine::permits_query).
    ///
    /// # Errors
    /// The user lacks a required permission.
    fn authorise_query(&self, user: &User, query: &[u8]) -> Result<(), Denied>;

    /// Whether a later build may lack the code of earlier versions. The engine then compacts the log after each raise.
    fn is_migratable(&self) -> bool;

    /// Whether the present state can be migrated to `version`; `None` until the worker has tried that on a copy.
    /// It does so once `is_settled` says that no command is on its way, and the answer holds until the next.
    fn can_migrate(&mut self, version: u8, is_settled: bool, now: Micros) -> Option<bool>;

    /// Whether the worker has room for an entry of this term. [`advance`](StateMachine::advance) follows if it has.
    fn admit_entry(&mut self, term: Term) -> bool;

    /// Hands the jobs of this turn to the worker.
    fn submit(&mut self);

    /// Whether `reply` is not computed yet. The engine holds back its response, and all later ones.
    fn is_pending(&self, reply: &R) -> bool;

    /// Whether all commands so far have been applied.
    fn is_drained(&mut self) -> bool;

    /// Whether a call has made no progress, and cannot until the worker has.
    fn is_waiting(&self) -> bool;

    /// Does a step of the worker on this thread. Called only before the loop runs.
    fn wait(&mut self);

    /// A number that changes with each finished job; `None` if there is no job.
    fn progress(&self) -> Option<u64>;

    /// How long one job may take before the machine counts as stalled.
    fn stall_timeout(&self) -> Micros;

    /// If the worker is running a query, completes its reply with an error.
    fn abort_query(&mut self);

    /// Why the machine cannot go on, if it cannot. The engine then stops.
    fn failure(&self) -> Option<String>;

    /// Nobody waits for this wake-up key any more.
    fn unwatch(&mut self, key: u64);

    /// Begins a checksum of the state. Unlike its snapshot, that is equal on all members.
    fn begin_digest(&mut self);

    /// The checksum and the size of the state in bytes, once they are known.
    fn poll_digest(&mut self) -> Option<(u64, u64)>;

    /// Why the snapshot that has just ended could not be restored, if so. The engine then discards it.
    fn snapshot_error(&self) -> Option<String>;

    /// The size of a state in memory.
    fn state_bytes(&self) -> Option<u64>;
}

/// A machine that keeps its state across restarts, as of its last checkpoint.
pub trait Checkpointing {
    /// Makes the state durable, atomically with the engine's `mark`. Always called before a snapshot begins.
    fn checkpoint(&mut self, mark: Vec<u8>);

    /// The mark of the checkpoint that the machine was opened with; empty without one.
    fn take_checkpoint(&mut self) -> Vec<u8>;

    /// Empties the state that the machine was opened with, because the log does not continue it.
    fn discard_checkpoint(&mut self);
}

/// The problems of a [`Detached`] machine that do not stop its node.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct MachineHealth {
    /// Whether one job has exceeded the [stall timeout](Detached::stall_timeout).
    pub is_stalled: bool,
    /// Why the last snapshot was discarded, if it was.
    pub snapshot_error: Option<String>,
}

/// The methods above for any machine, with defaults.
pub trait Capabilities: StateMachine {
    #[inline]
    fn take_work(&mut self) -> WorkAmount {
        self.incremental_mut().map_or_else(WorkAmount::default, Incremental::take_work)
    }

    #[inline]
    fn add_cost(&self, command: &[u8], block_cost: &mut u64) -> Result<(), Self::Reply> {
        self.incremental().map_or(Ok(()), |it| it.add_cost(command, block_cost))
    }

    #[inline]
    fn entry_cost(&self) -> u64 {
        self.incremental().map_or(0, Incremental::entry_cost)
    }

    #[inline]
    fn prepare_advance(&mut self, log_time: Hlc) -> bool {
        self.incremental_mut().is_none_or(|it| it.prepare_advance(log_time))
    }

    #[inline]
    fn apply_part(&mut self, context: CommandContext, command: &[u8]) -> Option<Self::Reply> {
        match self.incremental_mut() {
            Some(machine) => machine.apply_part(context, command),
            None => Some(self.apply(context, command)),
        }
    }

    #[inline]
    fn tidy(&mut self) {
        self.incremental_mut().into_iter().for_each(Incremental::tidy);
    }

    #[inline]
    fn is_tidy(&self) -> bool {
        self.incremental().is_none_or(Incremental::is_tidy)
    }

    fn frees(&self, command: &[u8]) -> bool {
        self.accounting().is_some_and(|it| it.frees(command))
    }

    #[inline]
    fn note_sessions(&mut self, bytes: u64) {
        self.accounting_mut().into_iter().for_each(|it| it.note_sessions(bytes));
    }

    fn note_outage(&mut self, index: LogIndex, log_time: Hlc) {
        self.accounting_mut().into_iter().for_each(|it| it.note_outage(index, log_time));
    }

    fn note_access_change(&mut self) {
        self.accounting_mut().into_iter().for_each(|it| it.note_access_change());
    }

    fn reply_weigher(&self) -> fn(&Self::Reply) -> u64 {
        self.accounting().map_or(|_| 0, Accounting::reply_weigher)
    }

    fn usage(&self, sessions_bytes: u64, usage: &mut Usage) {
        self.accounting().into_iter().for_each(|it| it.usage(sessions_bytes, usage));
    }

    #[inline]
    fn version(&self) -> u8 {
        self.detached().map_or(Self::VERSION, Detached::version)
    }

    #[inline]
    fn authorise_command(&self, user: &User, command: &[u8]) -> Result<(), Denied> {
        match self.detached() {
            Some(machine) => machine.authorise_command(user, command),
            None => Self::permits(user, command),
        }
    }

    #[inline]
    fn authorise_query(&self, user: &User, query: &[u8]) -> Result<(), Denied> {
        match self.detached() {
            Some(machine) => machine.authorise_query(user, query),
            None => Self::permits_query(user, query),
        }
    }

    fn is_migratable(&self) -> bool {
        self.detached().is_some_and(Detached::is_migratable)
    }

    #[inline]
    fn is_waiting(&self) -> bool {
        self.detached().is_some_and(Detached::is_waiting)
    }
}

impl<S: StateMachine> Capabilities for S {}
