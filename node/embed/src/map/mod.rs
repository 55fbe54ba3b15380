//! A replicated ordered map with transactions, watches, leases and locks.
//!
//! `protocol` and `transaction` have the messages. On the nodes, `machine` hands them to `store`, which uses `history`
//! and `watch_index`. In the clients, `calls`, `changes` and `lease` send them, and `keeper` renews each lease.

mod calls;
mod changes;
mod history;
mod keeper;
mod key_type;
mod keys;
mod lease;
mod machine;
mod permissions;
mod polled_lock;
mod protocol;
mod store;
mod transaction;
mod untyped;
mod watch_index;

pub use changes::ChangeStream;
pub(crate) use key_type::declare_key_type;
pub use keys::prefix;
pub use lease::{Lease, Lock};
pub use machine::ReplicatedMap;
pub use protocol::{
    Change, Entry, LeaseId, LeaseInfo, LeaseKind, MapCommand, MapQuery, MapReply, Page,
};
pub use transaction::{Condition, Operation, Transaction, TransactionOutcome};
