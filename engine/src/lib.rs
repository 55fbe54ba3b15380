//! Posthaste's engine: Raft, its log, deduplication and a hybrid clock, for any deterministic state machine.
//!
//! Sans-IO: no clock, no entropy, no socket, no thread and no file. Time and seed are passed in, and all I/O is
//! returned as effects for the caller to perform. Start with [`manual`].
//!
//! | modules | job |
//! |---|---|
//! | [`raft`] | consensus |
//! | [`bare`] | consensus alone, for your own storage, transport and loop |
//! | [`storage`], [`record`] | the log, snapshots and backups |
//! | [`session`] | deduplication of retried commands |
//! | [`hlc`], [`timekeeping`] | the hybrid clock, and its error bounds |
//! | [`state_machine`] | what you implement |
//! | [`replica`], [`api`], [`wire`] | what you drive |
//!
//! Only the paths that the guides show are stable.
#![no_std]
#![doc(test(attr(deny(warnings))))]

extern crate alloc;
#[cfg(any(test, feature = "kit"))]
extern crate std;

pub mod access;
pub mod agreement;
pub mod api;
pub mod bare;
pub mod encoding;
pub mod engine;
pub mod hlc;
pub mod host;
pub mod ids;
pub mod limits;
pub mod manual;
#[doc(hidden)]
pub mod probes;
pub mod raft;
pub mod record;
pub mod replica;
pub mod session;
pub mod state_machine;
pub mod storage;
pub mod time;
pub mod timekeeping;
pub mod wire;

/// Compiles the loop in the guide to the bare core as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../docs/guide/raft-core.md")]
#[doc(test(attr(allow(dead_code))))]
struct RaftCoreGuideDoctests;
