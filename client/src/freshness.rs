//! Read consistency levels, and query results that report how fresh they are. Next: `reader` for the queries.

use engine::hlc::Hlc;
use engine::ids::{LogIndex, NodeId};
use engine::wire::client::Call;

/// Which node answers a read, and how fresh the answer is.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub enum ReadFrom {
    /// The leader. The read sees everything acknowledged before it began.
    #[default]
    Leader,
    /// Any node, after it gets a read index from the leader. As fresh as a read from the leader, with less load on the
    /// leader.
    Anywhere,
    /// Any node, at once, from its applied state, however old. Works without a leader.
    Stale,
}

/// A query's result, and the point in the log that it reflects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Read<T> {
    /// The result of the query.
    pub value: T,
    /// The index of the last entry that the result reflects.
    pub at: LogIndex,
    /// For a stale read, the timestamp of the log entry at `at`. On a busy cluster it shows the age of the result.
    pub log_time: Option<Hlc>,
    /// The node that answered.
    pub node: NodeId,
}

impl ReadFrom {
    pub(crate) fn call(self) -> Call {
        match self {
            Self::Leader => Call::Query,
            Self::Anywhere => Call::QueryHere,
            Self::Stale => Call::QueryStale,
        }
    }
}
