//! The trait of a machine that keeps its state in a store of its own.

use crate::context::CommandContext;
use crate::machine::Data;
use crate::storage::Storage;
use engine::access::User;
use engine::hlc::Hlc;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::marker::PhantomData;

/// An error of a machine's store. It stops the node, and no other.
pub type StoreError = Box<dyn std::error::Error + Send + Sync>;

/// The records of a snapshot.
pub type Records<R> = Box<dyn Iterator<Item = Result<R, StoreError>> + Send>;

/// Names a [`DiskMachine`] where a [`Machine`](crate::Machine) could stand, as in `replicate::<OnDisk<Ledger>>(data)`.
#[derive(Debug)]
pub struct OnDisk<D>(PhantomData<fn() -> D>);

/// A deterministic state machine whose state is on disk. What it shares with [`Machine`](crate::Machine) has the same
/// meaning.
///
/// It needs a store with atomic commits, and commits only in [`checkpoint`](Self::checkpoint). After a crash or a drop
/// it must open as of its last checkpoint, and the node applies what came later.
#[allow(unused_variables, reason = "the defaults ignore their arguments")]
pub trait DiskMachine: Sized + Send + 'static {
    /// See [`Machine::NAME`](crate::Machine::NAME).
    const NAME: &'static str;
    /// See [`Machine::VERSION`](crate::Machine::VERSION).
    const VERSION: u8 = 1;
    /// The version of an empty store, and the first whose records and commands this build reads. A node that meets an
    /// earlier one stops.
    const VERSION_MIN: u8 = 1;

    /// What changes the state.
    type Command: Serialize + DeserializeOwned;
    /// What reads the state.
    type Query: Serialize + DeserializeOwned;
    /// The answer to both.
    type Reply: Data;
    /// A part of a snapshot, such as a key with its value.
    type Record: Serialize + DeserializeOwned + 'static;

    /// Opens the store, or makes an empty one.
    fn open(storage: Storage) -> Result<Self, StoreError>;

    /// Applies a command. An error is a failure of this node's store; what is wrong with a command is a reply.
    fn apply(
        &mut self,
        at: CommandContext,
        command: Self::Command,
    ) -> Result<Self::Reply, StoreError>;

    /// Answers a query from all that was applied, committed to the store or not.
    fn query(&self, query: Self::Query) -> Result<Self::Reply, StoreError>;

    /// Makes all changes durable, in one transaction with `mark`, which says how far the log is applied. Called about
    /// once a second.
    fn checkpoint(&mut self, mark: &[u8]) -> Result<(), StoreError>;

    /// The mark of the last checkpoint; empty if there was none.
    fn mark(&self) -> Result<Vec<u8>, StoreError>;

    /// The whole state without the mark, in an order that depends only on the state. Called right after a checkpoint,
    /// and read while commands go on, so it needs a view of its own, such as a read transaction.
    fn snapshot(&self) -> Result<Records<Self::Record>, StoreError>;

    /// Removes the whole state.
    fn clear(&mut self) -> Result<(), StoreError>;

    /// Adds the next record of a snapshot. [`clear`](Self::clear) is called before the first.
    fn restore(&mut self, record: Self::Record) -> Result<(), StoreError>;

    /// Called after the last record of a snapshot.
    fn finish_restore(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Converts the store from the version before `version`. Called once for each, on every node at the same entry. Until
    /// then the store and its records must keep the form that the earlier build reads.
    fn migrate(&mut self, version: u8) -> Result<(), StoreError> {
        Ok(())
    }

    /// See [`Machine::version_of`](crate::Machine::version_of).
    fn version_of(command: &Self::Command) -> u8 {
        1
    }

    /// See [`Machine::grows`](crate::Machine::grows).
    fn grows(command: &Self::Command) -> bool {
        true
    }

    /// See [`Machine::advance`](crate::Machine::advance).
    fn advance(&mut self, now: Hlc) -> Result<(), StoreError> {
        Ok(())
    }

    /// See [`Machine::next_deadline`](crate::Machine::next_deadline).
    fn next_deadline(&self) -> Result<Option<Hlc>, StoreError> {
        Ok(None)
    }

    /// See [`Machine::permits`](crate::Machine::permits).
    fn permits(user: &User, command: &Self::Command) -> bool {
        false
    }

    /// See [`Machine::permits_query`](crate::Machine::permits_query).
    fn permits_query(user: &User, query: &Self::Query) -> bool {
        false
    }
}
