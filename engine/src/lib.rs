//! Posthaste's engine: replication, the log store and the queues as one deterministic state machine.
//!
//! Sans-IO: no clock, no entropy, no socket, no thread and no file. Time and seed are passed in, and all I/O is
//! returned as effects for the caller to perform. Start with [`manual`].
#![no_std]
#![doc(test(attr(deny(warnings))))]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod access;
pub mod agreement;
pub mod api;
pub mod backup;
pub mod block;
#[doc(hidden)]
pub mod bound;
mod checksum;
mod damage;
mod disk_latency;
pub mod divergence;
mod encoding;
pub mod engine;
#[doc(hidden)]
pub mod fencing;
mod file_name;
pub mod hlc;
pub mod host;
pub mod ids;
pub mod limits;
pub mod manual;
#[doc(hidden)]
pub mod memory_budget;
#[doc(hidden)]
pub mod probes;
pub mod queue;
pub mod raft;
pub mod record;
pub mod replica;
mod restorer;
#[doc(hidden)]
pub mod salvage;
#[doc(hidden)]
pub mod sequence_id;
pub mod session;
mod snapshot_state;
pub mod state_machine;
pub mod storage;
pub mod time;
mod time_claim;
pub mod timekeeping;
pub mod usage;
pub mod wire;
#[doc(hidden)]
pub mod work;

/// Compiles the code examples in the embedding guide as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guide/state-machine.md")]
#[doc(test(attr(allow(dead_code))))]
struct EmbeddingGuideDoctests;
