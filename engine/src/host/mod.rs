//! Runs replicas in one thread, without sockets, files or real time: for tests, benchmarks and examples.
//!
//! | type | what it runs |
//! |---|---|
//! | [`Feeder`] | a state machine alone, without a log |
//! | [`Host`] | one replica, with its disk and its clocks |
//! | [`Cluster`] | several hosts, and the network between them |
//!
//! Nothing happens unless the caller asks for it, so every run can be repeated. Disk jobs and messages wait in public
//! fields, where a test may delay, reorder or drop them.
//!
//! Next: [`replica`](crate::replica) for the rules that every driver follows.

mod cluster;
mod defaults;
mod disk;
mod feeder;
mod requests;
mod single;

pub use cluster::Cluster;
pub use defaults::{CLUSTER, GROUP, HEALTHY_FOLLOWER_STATUS, clocks, config, founder};
pub use disk::{MemoryDisk, formatted};
pub use feeder::Feeder;
pub use requests::Session;
pub use single::{Host, Packet};
