//! A running node: sockets, the disk thread, timers and TLS around [`engine::replica::Replica`].
//!
//! Programs use this through the crate `node`, which adds the command line and the settings. The two are separate so
//! that only the code on the message path needs an optimising build. Items that `node` does not offer may change.
//!
//! Each layer imports only those below it. Read `driver` first: one loop that fits a screen.
//!
//! | layer | job |
//! |---|---|
//! | `bootstrap` | opens, founds, joins or restores a data directory |
//! | `driver` | the event loop |
//! | `net` | connections with clients and peers; HTTP is in the crate `gateway` |
//! | [`disk`] | the files, and the directory ids by which peers recognise each other |
//! | [`security`] | secrets, certificates and TLS |

#[cfg(all(feature = "sim", not(madsim)))]
compile_error!(
    "feature `sim` needs `--cfg madsim`, which .cargo/config.toml sets; build inside the workspace"
);

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

#[doc(hidden)]
pub mod bootstrap;
pub mod clock;
mod config;
#[doc(hidden)]
pub mod descriptors;
pub mod disk;
mod driver;
mod error;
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
mod net;
mod options;
#[doc(hidden)]
pub mod platform;
mod ports;
#[doc(hidden)]
pub mod published;
pub mod security;
pub mod task;
mod text;

#[cfg(not(feature = "sim"))]
pub mod runtime;

#[doc(inline)]
pub use bootstrap::{DataDirectory, SetupError};
pub use config::NodeConfig;
pub use disk::claims;
pub use driver::{run, run_machine, run_machine_with, run_with, spawn};
pub use error::NodeError;
pub use monitor::{Monitor, NotReady};
pub use net::{address_book, exposure, time_servers};
pub use options::RunOptions;
pub use ports::{
    ClockPort, DiskPort, FlowControlPort, MachinePorts, Observer, Ports, Shutdown,
    WallClockReading, WriteCreditFuture,
};
pub use text::{addresses, escape, program, quantities, shell, time_findings};

/// The error of a command: a readable message that names the remedy.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
