//! Transactions over several keys.

use super::protocol::{Entry, LeaseId};
use serde::{Deserialize, Serialize};

/// Conditions and operations that take effect in one step; see [`Handle::commit`](crate::Handle::commit).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[must_use = "commit it"]
#[non_exhaustive]
pub struct Transaction<K, V> {
    /// What must hold.
    pub when: Vec<Condition<K>>,
    /// What is done, in order, if all conditions hold.
    pub then: Vec<Operation<K, V>>,
    /// What is done if one does not.
    pub otherwise: Vec<Operation<K, V>>,
}

/// A condition of a [`Transaction`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Condition<K> {
    /// The key has an entry.
    Exists(K),
    /// The key has no entry.
    Absent(K),
    /// The key's entry has this revision.
    Revision(K, u64),
    /// The lease has not ended, or the lock is still held.
    Held(LeaseId<K>),
}

/// A step of a [`Transaction`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Operation<K, V> {
    /// Reads an entry, as the earlier steps have left it.
    Get(K),
    /// Sets a value.
    Put(K, V),
    /// Sets a value that is removed when the lease ends.
    PutLeased(K, V, LeaseId<K>),
    /// Removes an entry, if there is one.
    Remove(K),
}

/// What a [`Transaction`] has done.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TransactionOutcome<V> {
    /// Whether all conditions held.
    pub succeeded: bool,
    /// The map's revision afterwards, which all its writes have.
    pub revision: u64,
    /// The result of each [`Operation::Get`] that was run.
    pub entries: Vec<Option<Entry<V>>>,
}

impl<K, V> Default for Transaction<K, V> {
    fn default() -> Self {
        Self { when: Vec::new(), then: Vec::new(), otherwise: Vec::new() }
    }
}

impl<K, V> Transaction<K, V> {
    /// A transaction that does nothing yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a condition.
    pub fn when(mut self, condition: Condition<K>) -> Self {
        self.when.push(condition);
        self
    }

    /// Adds a step for the case that all conditions hold.
    pub fn then(mut self, operation: Operation<K, V>) -> Self {
        self.then.push(operation);
        self
    }

    /// Adds a step for the case that a condition does not hold.
    pub fn otherwise(mut self, operation: Operation<K, V>) -> Self {
        self.otherwise.push(operation);
        self
    }

    pub(super) fn operations(&self) -> impl Iterator<Item = &Operation<K, V>> {
        self.then.iter().chain(&self.otherwise)
    }
}
