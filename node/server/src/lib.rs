//! A running node: sockets, the disk thread, timers and TLS around [`engine::replica::Replica`].
//!
//! Programs use this through the crate `node`, which adds the command line and the settings. The two are separate so
//! that only the code on the message path needs an optimising build. Items that `node` does not offer may change.
//!
//! Read `driver` first: one loop that fits a screen. Then `listener` and `dialer` for incoming and outgoing
//! connections, `edge` for the threads that they run on, [`claims`] for how peers recognise each other, `connection`
//! and `outbound` for reading and writing, `clients` and `peers` for the state of either side, and [`disk`] for the
//! files. HTTP is in the crate `gateway`.

#[cfg(all(feature = "sim", not(madsim)))]
compile_error!(
    "feature `sim` needs `--cfg madsim`, which .cargo/config.toml sets; build inside the workspace"
);

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

pub mod address_book;
pub mod claims;
mod clients;
pub mod clock;
mod compat;
mod config;
mod connection;
#[doc(hidden)]
pub mod descriptors;
mod dialer;
pub mod directory;
pub mod disk;
mod driver;
mod edge;
mod error;
#[doc(hidden)]
pub mod escape;
mod handshake_slots;
mod levels;
mod listener;
#[doc(hidden)]
pub mod locked;
mod log;
#[doc(hidden)]
pub mod log_limit;
#[doc(hidden)]
pub mod memory;
#[doc(hidden)]
pub mod metrics;
#[doc(hidden)]
pub mod monitor;
mod opening;
mod options;
mod outbound;
mod ownership;
mod peers;
#[doc(hidden)]
pub mod platform;
mod ports;
pub mod program;
mod proposal_room;
pub mod quantities;
mod resolver;
mod responses;
pub mod security;
mod service;
pub mod shell;
pub mod task;
#[doc(hidden)]
pub mod time_findings;
pub mod time_servers;
mod window;

// These modules are left out of simulator builds.
#[cfg(not(feature = "sim"))]
pub mod roll_call;
#[cfg(not(feature = "sim"))]
pub mod runtime;

pub use config::NodeConfig;
pub use directory::{DataDirectory, SetupError};
pub use driver::{run, run_machine, run_machine_with, run_with, spawn};
pub use error::NodeError;
pub use monitor::{Monitor, NotReady};
pub use options::RunOptions;
#[doc(hidden)]
pub use ports::Wall;
#[doc(hidden)]
pub use ports::WindowPort;
pub use ports::{
    ClockPort, DiskPort, FlowControlPort, MachinePorts, Observer, Ports, Shutdown,
    WallClockReading, WriteCreditFuture,
};

// `WriteCreditFuture` was called `Room` in earlier releases.
#[doc(hidden)]
pub use WriteCreditFuture as Room;

/// The error of a command: a readable message that names the remedy.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
