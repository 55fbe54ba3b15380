//! Shared fixtures of the integration tests in `tests/tests/`: Raft members whose every message, flush and timeout the
//! test controls. Each suite's header says what it covers.
//!
//! `group` is several members with a network between them; `solo` is one member that gets its messages directly, and
//! `front` the same inside an engine; `messages` and `image` build their inputs. `lone` is a complete single node, and
//! `cluster` several nodes with their disks. `scenarios` runs simulator scenarios that must pass.

pub mod cluster;
pub mod front;
pub mod group;
pub mod image;
pub mod lone;
pub mod messages;
pub mod scenarios;
pub mod solo;
