//! The trait that users implement.

use crate::built_in::{BuiltIn, Hooks};
use crate::context::CommandContext;
use crate::migration::Migration;
use engine::access::User;
use engine::hlc::Hlc;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

/// A value that can be a reply, a key or an item. Every type with these traits is one.
pub trait Data: Serialize + DeserializeOwned + Clone + PartialEq + Debug + Send + 'static {}

impl<T: Serialize + DeserializeOwned + Clone + PartialEq + Debug + Send + 'static> Data for T {}

/// A deterministic state machine: equal commands in equal order give equal states and replies on every node.
///
/// It begins as its [`Default`], and its serialised form is its snapshot. Its methods may read only their arguments: no
/// clock, no entropy, no order of a hash map. They run on a thread of the node, one at a time, so a slow one delays
/// other calls, and costs no election. A panic in a query fails that query; one in `apply` or `advance` stops the node.
#[allow(unused_variables, reason = "the defaults ignore their arguments")]
pub trait Machine: Default + Serialize + DeserializeOwned + Send + 'static {
    /// A name of 1 to 64 bytes that never changes. Nodes, clients and data directories of other machines are refused.
    const NAME: &'static str;
    /// The version of this build, from 1. Raise it with every new command, and every new field of one or of the state; see
    /// [`version_of`](Self::version_of).
    const VERSION: u8 = 1;
    /// The first version whose state and commands this type reads. A node that meets an earlier one, and has no
    /// [`MIGRATION`](Self::MIGRATION), stops.
    const VERSION_MIN: u8 = 1;
    /// The type that runs until the members agree on [`VERSION_MIN`](Self::VERSION_MIN).
    const MIGRATION: Option<Migration<Self>> = None;

    /// What changes the state.
    type Command: Serialize + DeserializeOwned;
    /// What reads the state.
    type Query: Serialize + DeserializeOwned;
    /// The answer to both. Nodes remember the replies to commands, to answer retries, so those should be small.
    type Reply: Data;

    /// Applies a command, on every node. `at.log_time` is the only clock that it may use.
    fn apply(&mut self, at: CommandContext, command: Self::Command) -> Self::Reply;

    /// Answers a query.
    fn query(&self, query: Self::Query) -> Self::Reply;

    /// The first [`VERSION`](Self::VERSION) that knows all of this command. It is refused until every member has that.
    fn version_of(command: &Self::Command) -> u8 {
        1
    }

    /// Whether a command may enlarge the state. Those that do are refused while memory or disks are full.
    fn grows(command: &Self::Command) -> bool {
        true
    }

    /// Expires what is due at `now`. Called for every entry of the log, before its commands.
    fn advance(&mut self, now: Hlc) {}

    /// When [`advance`](Self::advance) would next change anything. It is called then even without traffic.
    fn next_deadline(&self) -> Option<Hlc> {
        None
    }

    /// Whether a user of a secured cluster who is no administrator may send this command.
    fn permits(user: &User, command: &Self::Command) -> bool {
        false
    }

    /// Whether a user of a secured cluster who is no administrator may ask this query.
    fn permits_query(user: &User, query: &Self::Query) -> bool {
        false
    }

    #[doc(hidden)]
    const BUILT_IN_HOOKS: Option<Hooks> = None;

    #[doc(hidden)]
    fn built_in(&self) -> Option<&dyn BuiltIn> {
        None
    }

    #[doc(hidden)]
    fn built_in_mut(&mut self) -> Option<&mut dyn BuiltIn> {
        None
    }
}
