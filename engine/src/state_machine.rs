//! The interface between consensus and the application: a deterministic state machine.
//!
//! The engine orders commands, deduplicates them per session, and passes them to the machine on every member in the
//! same order. Implement [`StateMachine`] to replicate your own:
//!
//! ```
//! use engine::state_machine::{CommandContext, RestoreError, SnapshotReader, StateMachine};
//! use engine::state_machine::read_value;
//!
//! /// A sum; a command is one byte to add.
//! #[derive(Default)]
//! struct Sum(u64);
//!
//! impl StateMachine for Sum {
//!     type Reply = u64;
//!
//!     fn validate(&self, command: &[u8]) -> Result<(), u64> {
//!         if command.len() == 1 { Ok(()) } else { Err(self.0) }
//!     }
//!
//!     fn apply(&mut self, _: CommandContext, command: &[u8]) -> u64 {
//!         self.0 += command.first().map_or(0, |byte| u64::from(*byte));
//!         self.0
//!     }
//!
//!     fn query(&self, _: &[u8]) -> u64 {
//!         self.0
//!     }
//!
//!     fn snapshot(&self, out: &mut Vec<u8>) {
//!         out.push(1);
//!         engine::wire::encode_into(&self.0, out);
//!     }
//!
//!     fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
//!         let mut reader = SnapshotReader::new(bytes, 1)?;
//!         self.0 = reader.number(u64::MAX, "the sum")?;
//!         reader.finish()
//!     }
//!
//!     fn write_reply(reply: &u64, out: &mut Vec<u8>) {
//!         engine::wire::encode_into(reply, out);
//!     }
//!
//!     fn read_reply(bytes: &mut &[u8]) -> Result<u64, RestoreError> {
//!         read_value(bytes, "a sum")
//!     }
//! }
//!
//! let mut sum = Sum::default();
//! # use engine::{hlc::Hlc, ids::{LogIndex, Term}};
//! # let context =
//! #     CommandContext { term: Term(1), index: LogIndex(1), log_time: Hlc(1), offset: 0 };
//! assert_eq!(sum.apply(context, &[7]), 7);
//! let mut bytes = Vec::new();
//! sum.snapshot(&mut bytes);
//! let mut other = Sum(99);
//! other.restore(&bytes)?;
//! assert_eq!(other.digest(), sum.digest());
//! # Ok::<(), RestoreError>(())
//! ```
//!
//! # What must hold
//!
//! - **Only the arguments count.** No clock, randomness, environment, memory address or hash iteration order: two
//!   members that get the same calls must be in the same state.
//! - **Every method is total.** A command passed [`validate`](StateMachine::validate) on the leader that proposed it,
//!   but perhaps in another version of the program. Always reply; never panic.
//! - **Released behaviour never changes.** The log is replayed after a restart, and each command must have its original
//!   effect. New behaviour needs a new command, or a version in its first byte.
//!
//! # Order of calls
//!
//! [`validate`](StateMachine::validate) on the leader, before a command enters the log. For every
//! committed entry, on every member: [`advance`](StateMachine::advance) with its index and stamp, then
//! [`apply`](StateMachine::apply) for each of its commands except retries, which get the remembered reply.
//! [`query`](StateMachine::query) on the member that was asked, once its state is confirmed to be recent enough.
//! [`snapshot`](StateMachine::snapshot) between entries; [`restore`](StateMachine::restore) at startup or on a member
//! that is far behind. All calls come from one thread.
//!
//! # What most machines can leave out
//!
//! - *Upgrades*: `NAME` keeps other programs out. `VERSION` and `agree` tell when every member knows a new command.
//! - *Time*: `advance` and `next_deadline` are for machines in which something expires. With `note_timeline` and
//!   `is_holding_back` a wrong clock destroys nothing.
//! - *Bodies*: a reply may refer to parts of log entries instead of holding copies. `bodies` lists the parts, and the
//!   engine reads them and sends them along. `take_body_changes` and `live_entries` list the entries that the store
//!   must keep for later replies. Implement all three or none.
//! - *Relocation*: one live body keeps its whole entry. With `weigh_entries`, `bodies_of`, `is_live`, `relocate` and
//!   `tell` the engine collects the last live bodies of old entries in new ones. Implement all five or none.
//! - *Size*: with `begin_snapshot`, `snapshot_piece`, `begin_restore` and `restore_piece` a large state is written and
//!   read a slice at a time, so that it is never whole in memory as bytes and its member goes on answering.
//! - *Space*: `grows` identifies the commands to refuse while disks are full.
//! - *Users*: `permits` and `permits_query` are for machines with access control.
//! - *Watches*: `watch` and `take_woken` let a caller wait until an item is available; with `first_ready` the engine
//!   detects hung callers sooner.
//!
//! Next: `node::run_machine` to run your machine on real nodes; `engine` for the caller of this trait; `queue` for a
//! large machine; `examples/` for two small ones, a map and a list, driven by three members in one thread;
//! `sim::state_machine` to test yours against these rules on a cluster with faults.

pub mod divergence;
mod name;
mod restore;
pub mod snapshot_state;
#[doc(hidden)]
pub mod unstable;

pub use name::MachineName;
pub use restore::{RestoreError, RestoreProgress, SnapshotReader, read_value};

use crate::access::{Denied, User};
use crate::agreement::Agreement;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, Position, Term};
use crate::timekeeping::Timeline;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use core::fmt::Debug;
use core::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

/// A deterministic state machine: equal sequences of calls give equal states and replies on every
/// node. It may read nothing but its arguments: no clock, no entropy, no iteration order of hashes.
///
/// The first seven methods are all that a machine needs. The others have defaults, and follow in sections.
// The optional methods are not split into separate traits: that would break every program that overrides one of them.
#[allow(unused_variables, reason = "the defaults ignore their arguments")]
pub trait StateMachine {
    /// The reply to a command or a query. Sessions remember replies, so it should be small and refer to bodies instead
    /// of holding them.
    type Reply: Clone + PartialEq + Debug;

    /// A name of 1 to 64 bytes that never changes. Nodes, clients and data directories of other machines are refused.
    const NAME: Option<&'static str> = None;

    /// The version of this build of the machine, from 1. Once all members have it, the cluster agrees on it: see
    /// [`Agreement::machine_version`]. Refuse newer commands in [`validate`](Self::validate) until then, and newer
    /// snapshots in [`restore`](Self::restore).
    const VERSION: u8 = 1;

    /// Checks a command before it enters the log; a refused command is never proposed.
    ///
    /// # Errors
    /// The reply that tells the caller what is wrong.
    fn validate(&self, command: &[u8]) -> Result<(), Self::Reply>;

    /// Applies a command. Must not panic: a command that [`validate`](Self::validate) would refuse (another version of
    /// this code may have accepted it) gets an error reply.
    fn apply(&mut self, context: CommandContext, command: &[u8]) -> Self::Reply;

    /// Answers a read without changing anything. Must not panic, whatever the query.
    fn query(&self, query: &[u8]) -> Self::Reply;

    /// Appends the whole state, starting with a version byte. Called between
    /// entries. Equal states give equal bytes on every node, whatever their histories: no order of
    /// hashes, no slot numbers, nothing that a restart or a [`restore`](Self::restore) changes.
    fn snapshot(&self, out: &mut Vec<u8>);

    /// Replaces the whole state, so that this machine behaves like the one that wrote the snapshot. Wakes no watchers.
    /// Must not panic: any input gives a state or an error, and lengths must be checked against the remaining bytes.
    /// [`SnapshotReader`] helps with that.
    ///
    /// # Errors
    /// The bytes are invalid. The machine must not be used afterwards.
    fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError>;

    /// Appends a reply that a session remembers. Its format is covered by the version that
    /// [`snapshot`](Self::snapshot) writes.
    fn write_reply(reply: &Self::Reply, out: &mut Vec<u8>);

    /// Reads a reply off the front of `bytes`. Must not panic, whatever the input.
    ///
    /// # Errors
    /// The bytes are invalid; the error's offset is relative to `bytes`.
    fn read_reply(bytes: &mut &[u8]) -> Result<Self::Reply, RestoreError>;

    // ---- Optional, for any machine: time, settings, space, users and watches.

    /// Advances the machine's clock to `log_time`, the timestamp of the entry at `index`, and expires what is due.
    /// Called once for every entry, before its commands, with increasing timestamps.
    fn advance(&mut self, index: LogIndex, log_time: Hlc) {}

    /// The log time at which [`advance`](Self::advance) would next change anything. The leader adds
    /// an entry by then even without traffic.
    fn next_deadline(&self) -> Option<Hlc> {
        None
    }

    /// Reports that log time is about to make a large jump, or that the pause of expiry or the offset from UTC has
    /// changed. Called before that entry's [`advance`](Self::advance), and after a [`restore`](Self::restore), so a
    /// snapshot need not keep the timeline. A machine should postpone irreversible expiry while
    /// [`Timeline::holds_back`] returns true.
    fn note_timeline(&mut self, timeline: &Timeline) {}

    /// After a large jump of log time, expiry is paused and the leader scans the state in numbered parts. Returns
    /// whether `part` has an item from before the jump that only the pause keeps from expiring; `None` past the last
    /// part. Checking a part should take microseconds. The leader resumes expiry once no part has such an item.
    fn is_holding_back(&self, part: usize) -> Option<bool> {
        None
    }

    /// Notifies the machine that a new cluster level or new settings take effect at entry `index`, the same point on
    /// every member. Also called before the first entry, and after a [`restore`](Self::restore) with the snapshot's
    /// last index.
    fn agree(&mut self, index: LogIndex, agreement: &Agreement) {}

    /// Whether a command adds stored data, in the state or in retained log entries. Such commands are refused while
    /// disks are short of space, so this must be false for commands that free space. Depends only on the command.
    fn grows(&self, command: &[u8]) -> bool {
        false
    }

    /// Checks that a user of a secured cluster may issue this command. Called on the leader before the command enters
    /// the log, never when it is applied. By default only administrators may.
    ///
    /// # Errors
    /// The user lacks a required right.
    fn permits(user: &User, command: &[u8]) -> Result<(), Denied> {
        user.check_administer()
    }

    /// Checks that a user may run this query. Called when the query is answered, with the rights at that time.
    /// By default only administrators may.
    ///
    /// # Errors
    /// The user lacks a required right.
    fn permits_query(user: &User, query: &[u8]) -> Result<(), Denied> {
        user.check_administer()
    }

    /// Starts a long poll: returns whether an item that matches `query` is available now, or else the wake-up key to
    /// wait for.
    fn watch(&self, query: &[u8]) -> WatchOutcome {
        WatchOutcome::Invalid
    }

    /// Appends the wake-up keys (see [`watch`](Self::watch)) for which items became available since the last call, once
    /// per item.
    fn take_woken(&mut self, keys: &mut Vec<u64>) {}

    /// Identifies the first available item that matches `query`, by a number that changes only when the item is taken.
    /// If the number stays the same, the woken long polls have not taken the item, so the engine wakes further ones.
    /// `None` if there is no item, or the machine cannot identify it.
    fn first_ready(&self, query: &[u8]) -> Option<u64> {
        None
    }

    // ---- Optional, for a large state.

    /// A checksum of the whole state: equal on two nodes that have applied the same entries. May be
    /// slow; tests and simulations compare it.
    fn digest(&self) -> u64 {
        let mut bytes = Vec::new();
        self.snapshot(&mut bytes);
        xxh3_64(&bytes)
    }

    /// Begins an incremental [`snapshot`](Self::snapshot) of the current state, written in pieces while commands
    /// continue to be applied. Abandons any unfinished snapshot.
    fn begin_snapshot(&mut self) {}

    /// Appends about `bytes_max` bytes of the incremental snapshot, and returns true after the last piece. The pieces
    /// together must equal what `snapshot` would have written at the beginning. The first piece is requested before the
    /// state changes, so a small machine can write everything then, as the default does.
    fn snapshot_piece(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        self.snapshot(out);
        true
    }

    /// Like [`restore`](Self::restore), with a progress callback: call `tell` periodically with the number of bytes
    /// restored so far. A machine with a small state can keep the default.
    ///
    /// # Errors
    /// Those of [`restore`](Self::restore).
    fn restore_telling(
        &mut self,
        bytes: &[u8],
        tell: &mut dyn FnMut(usize),
    ) -> Result<(), RestoreError> {
        self.restore(bytes)
    }

    /// Begins a [`restore`](Self::restore) in pieces and abandons any unfinished one, or returns false if this machine
    /// is restored only at once. Its snapshot is then whole in memory, and the member does nothing else meanwhile.
    ///
    /// Until the last piece no entry is applied and no query answered, but a driver may still look at the machine.
    fn begin_restore(&mut self) -> bool {
        false
    }

    /// Continues the restore that [`begin_restore`](Self::begin_restore) began, for about `steps_max` steps and at
    /// least one. A step frees a small part of the old state or reads a small part of the new, and takes about a
    /// microsecond. `bytes` starts at the first byte that no earlier call consumed. It may be damaged, and may extend
    /// beyond the machine's snapshot, which therefore has to mark its own end. `is_end` says that no more bytes will
    /// come.
    ///
    /// # Errors
    /// Those of [`restore`](Self::restore).
    fn restore_piece(
        &mut self,
        bytes: &mut &[u8],
        is_end: bool,
        steps_max: usize,
    ) -> Result<RestoreProgress, RestoreError> {
        Err(RestoreError::Damaged {
            what: "this state machine does not support incremental restores",
            at: 0,
        })
    }

    /// A prefetch hint: this command is about to be applied. A machine whose state exceeds the CPU caches can touch the
    /// memory that it will need. Called for several commands in a row, so that the cache misses overlap. Changes
    /// nothing.
    fn foresee(&self, command: &[u8]) {}

    /// Calls [`foresee`](Self::foresee) for each of the next commands. An override can overlap more cache misses by
    /// first computing all addresses, and then touching them in one tight loop.
    fn foresee_all(&self, commands: &[&[u8]]) {
        commands.iter().for_each(|command| self.foresee(command));
    }

    // ---- Unstable capabilities: a machine that has one returns itself.

    #[doc(hidden)]
    fn incremental(&self) -> Option<&dyn unstable::Incremental<Self::Reply>> {
        None
    }

    #[doc(hidden)]
    fn incremental_mut(&mut self) -> Option<&mut dyn unstable::Incremental<Self::Reply>> {
        None
    }

    #[doc(hidden)]
    fn accounting(&self) -> Option<&dyn unstable::Accounting<Self::Reply>> {
        None
    }

    #[doc(hidden)]
    fn accounting_mut(&mut self) -> Option<&mut dyn unstable::Accounting<Self::Reply>> {
        None
    }

    #[doc(hidden)]
    fn leader_commands(&self) -> Option<&dyn unstable::LeaderCommands> {
        None
    }

    #[doc(hidden)]
    fn leader_commands_mut(&mut self) -> Option<&mut dyn unstable::LeaderCommands> {
        None
    }

    #[doc(hidden)]
    fn offering(&self) -> Option<&dyn unstable::Offering<Self::Reply>> {
        None
    }

    #[doc(hidden)]
    fn detached(&self) -> Option<&dyn unstable::Detached<Self::Reply>> {
        None
    }

    #[doc(hidden)]
    fn detached_mut(&mut self) -> Option<&mut dyn unstable::Detached<Self::Reply>> {
        None
    }

    #[doc(hidden)]
    fn checkpointing(&self) -> Option<&dyn unstable::Checkpointing> {
        None
    }

    #[doc(hidden)]
    fn checkpointing_mut(&mut self) -> Option<&mut dyn unstable::Checkpointing> {
        None
    }

    // ---- Only for machines that leave bodies in the log, as the queues do.

    /// Appends the message bodies (slices of log entries) that must be sent along with `reply`, in order. Implement it
    /// together with [`live_entries`](Self::live_entries) and [`take_body_changes`](Self::take_body_changes).
    fn bodies(reply: &Self::Reply, bodies: &mut Vec<BodyRef>) {}

    /// Appends the log entries that were added to or removed from [`live_entries`](Self::live_entries) since the last
    /// call; an entry that was both added and removed may be omitted. Called periodically, between entries. The engine
    /// itself tracks the bodies of past replies.
    fn take_body_changes(&mut self, changes: &mut BodyChanges) {}

    /// Appends all entries with a body that a later reply may refer to, ascending and without duplicates. Called after
    /// a [`restore`](Self::restore), which must leave no pending body changes.
    fn live_entries(&self, entries: &mut Vec<LogIndex>) {}

    /// Appends part number `at` of the [`live_entries`](Self::live_entries): about a thousand entries in any order,
    /// each with the size of its live bodies. Returns false if `at` is past the last part.
    fn weigh_entries(&self, at: usize, entries: &mut Vec<(LogIndex, u32)>) -> bool {
        false
    }

    /// Appends the byte ranges within an encoded command that may contain message bodies, in order.
    fn bodies_of(command: &[u8], bodies: &mut Vec<Range<usize>>) {}

    /// Whether a later reply may refer to `body`, which is stored at `position`.
    fn is_live(&self, position: Position, body: &[u8]) -> bool {
        false
    }

    /// Notifies the machine that compaction copied the message body at `from` to the log position in `context`. Later
    /// replies must refer to the copy. Changes nothing else, and does nothing if the body at `from` is not live.
    fn relocate(&mut self, from: Position, context: CommandContext, body: &[u8]) {}

    /// Strips internal data, such as the positions of relocated bodies, from a reply before it is sent. Called after
    /// [`bodies`](Self::bodies).
    fn tell(reply: &mut Self::Reply) {}
}

/// A command's position and time in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommandContext {
    /// Term of the entry.
    pub term: Term,
    /// Index of the entry.
    pub index: LogIndex,
    /// The entry's timestamp, which is the only clock that a state machine may use.
    pub log_time: Hlc,
    /// The command's byte offset in the entry's payload.
    pub offset: u32,
}

/// The result of starting a watch (a long poll).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatchOutcome {
    /// An item is already available.
    Ready,
    /// No item is available yet. The watcher is woken when [`StateMachine::take_woken`] yields this key.
    Wait(u64),
    /// Like `Wait`, for an event that no watcher uses up: the key wakes all its watchers at once.
    WaitForBroadcast(u64),
    /// The watch is malformed. It is answered as ready, so that the caller's next call gets the error.
    Invalid,
}

/// A part of an entry's payload that a reply refers to instead of holding a copy.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
pub struct BodyRef {
    /// The log entry that contains the body, and the body's offset within its payload.
    pub position: Position,
    /// The length in bytes.
    pub len: u32,
}

/// The entries that became live or dead since the last [`StateMachine::take_body_changes`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct BodyChanges {
    /// Log entries that became live: they contain a message body that future replies may refer to.
    pub begun: Vec<LogIndex>,
    /// Log entries that became garbage: no future reply will refer to them.
    pub ended: Vec<LogIndex>,
}
