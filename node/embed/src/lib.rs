//! Replicates a state machine that is written with plain types. Programs use this as `posthaste::machine`.
//!
//! Implement [`Machine`], or [`DiskMachine`] for a state that does not fit in memory, or take a [`ReplicatedMap`] or a
//! [`ReplicatedList`]. Each process of the service starts a node with `replicate`, and other processes connect a
//! [`Handle`]. With the feature `simulator`, `simulate` tests the machine on clusters with faults.
//!
//! ```no_run
//! use posthaste::machine::{CommandContext, Machine, replicate};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Counter(u64);
//!
//! impl Machine for Counter {
//!     const NAME: &str = "counter";
//!     type Command = u64;
//!     type Query = ();
//!     type Reply = u64;
//!
//!     fn apply(&mut self, _: CommandContext, amount: u64) -> u64 {
//!         self.0 = self.0.saturating_add(amount);
//!         self.0
//!     }
//!
//!     fn query(&self, (): ()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let members = ["127.0.0.1:7401".to_owned()];
//! let counter = replicate::<Counter>("data").founder(1, &members).start().await?;
//! counter.command(5).await?;
//! println!("{}", counter.query(()).await?);
//! # Ok(())
//! # }
//! ```
//!
//! To follow a command, read `handle`, `codec`, `host` and `host::worker`.

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod audit;
mod backup;
mod built_in;
mod codec;
mod context;
mod disk;
mod error;
mod feed;
mod handle;
mod host;
mod list;
mod machine;
mod map;
mod migration;
mod node;
mod replicable;
mod resumable;
#[cfg(feature = "simulator")]
mod simulation;
#[cfg_attr(feature = "sim", allow(dead_code, reason = "there is no real node"))]
mod storage;
mod watch;

pub use context::CommandContext;
pub use disk::{DiskMachine, OnDisk, Records, StoreError};
pub use engine::access::User;
pub use engine::hlc::Hlc;
pub use error::{DecodeError, Error, LocalError, MapError, Refusal};
pub use feed::{Committed, Feed};
pub use handle::Handle;
#[doc(hidden)]
pub use host::fuzzing::apply_and_restore;
pub use list::{ListCommand, ListQuery, ListReply, ReplicatedList};
pub use machine::{Data, Machine};
pub use map::{
    Change, ChangeStream, Condition, Entry, Lease, LeaseId, LeaseInfo, LeaseKind, Lock, MapCommand,
    MapQuery, MapReply, Operation, Page, ReplicatedMap, Transaction, TransactionOutcome, prefix,
};
pub use migration::Migration;
pub use node::{Builder, Node, NodeFailure, StartError, replicate};
pub use replicable::Replicable;
pub use server::security::Secret;
pub use server::{Monitor, NodeError, NotReady};
#[cfg(feature = "simulator")]
pub use simulation::{Caller, Failure, Model, Simulated, Simulation, simulate};
pub use storage::{Storage, StoreFile};
pub use watch::Watch;

/// Compiles the examples of the page on embedding as doctests.
#[cfg(all(doctest, not(feature = "sim")))]
#[doc = include_str!("../../../docs/guide/embedding.md")]
#[doc(test(attr(allow(dead_code))))]
struct Guide;

#[cfg(all(doctest, not(feature = "sim")))]
#[doc = include_str!("../../../docs/guide/map.md")]
#[doc(test(attr(allow(dead_code))))]
struct MapGuide;

#[cfg(all(doctest, feature = "sim"))]
#[doc = include_str!("../../../docs/guide/test-your-service.md")]
struct ServiceGuide;
