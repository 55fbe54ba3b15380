//! Shared fixtures of the integration tests in `tests/tests/`. Each suite's header says what it covers.
//!
//! | under test | alone | with peers that the test scripts | with real peers |
//! |---|---|---|---|
//! | the queue machine | `queues` | | |
//! | Raft, on a `raft_disk` | | `single_raft` | `group` |
//! | a replica, run by `engine::host` | `sole_voter` | `single_replica` | `cluster` |
//!
//! `messages` builds what peers send, and `commands` what clients send. `scenarios` runs the simulator.

pub mod cluster;
pub mod commands;
pub mod group;
pub mod messages;
pub mod queues;
pub mod raft_disk;
pub mod scenarios;
pub mod single_raft;
pub mod single_replica;
pub mod sole_voter;

/// How many of a sweep's seeds or a property's cases to run: all in an optimised build, and a tenth in a plain
/// `cargo test`. See docs/internals/testing.md#short-and-long-runs.
#[must_use]
pub const fn runs(all: u32) -> u32 {
    if cfg!(debug_assertions) { all.div_ceil(10) } else { all }
}
