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
//! ```
//! use engine::api::Response;
//! use engine::host::{self, Cluster, Session};
//! use engine::limits::Limits;
//! use engine::queue::Queues;
//!
//! let limits = Limits::default();
//! let mut cluster = Cluster::in_memory(3, &limits, || Queues::new(&limits));
//! let mut session = Session::from_response(&cluster.ask_leader(&Session::open_request()));
//!
//! let old_leader = cluster.elect();
//! cluster.cut_off.insert(old_leader);
//! let request = session.request(&host::encode(&host::send("orders", 0..5, 100)));
//! assert!(matches!(cluster.ask_leader(&request), Response::Applied { .. }));
//!
//! let leader = cluster.elect();
//! assert_eq!(cluster.host(leader).replica.machine().message_count(), 5);
//! ```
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
pub use requests::{Session, encode, message, message_id, send};
pub use single::{Host, Packet};
