//! Replicates a state machine that is written with plain types. Programs use this as `posthaste::machine`.
//!
//! Implement [`Machine`], or take a [`ReplicatedMap`] or a [`ReplicatedList`]. Each process of the service starts a
//! node with `replicate`, and other processes connect a [`Handle`]. [`Typed`] is the adapter to the engine's
//! [`StateMachine`](engine::state_machine::StateMachine), for the simulator or for a loop of your own.

mod handle;
mod list;
mod machine;
mod map;
#[cfg(not(feature = "sim"))]
mod node;
mod typed;

pub use engine::state_machine::CommandContext;
pub use handle::{Error, Handle};
pub use list::{ListCommand, ListQuery, ListReply, ReplicatedList};
pub use machine::{Data, Machine};
pub use map::{Entry, MapCommand, MapQuery, MapReply, ReplicatedMap};
#[cfg(not(feature = "sim"))]
pub use node::{Builder, Node, StartError, replicate};
pub use server::security::Secret;
pub use typed::{Refusal, Typed, TypedReply};

/// Compiles the examples of the page on embedding as doctests.
#[cfg(all(doctest, not(feature = "sim")))]
#[doc = include_str!("../../../docs/guide/embedding.md")]
#[doc(test(attr(allow(dead_code))))]
struct Guide;
