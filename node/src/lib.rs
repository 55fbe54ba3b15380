//! Posthaste's server: [`engine::replica::Replica`] driven by tokio.
//!
//! Owns sockets, the disk thread, timers and the configuration; decides nothing about messages, terms
//! or order, which is all the engine's. The same [`run`] serves real clients and, with feature `sim`,
//! runs inside the simulator: whatever touches the world comes in through [`Ports`].
//!
//! Programs embed a node to replicate a state machine of their own, with [`run_machine`]:
//!
//! ```no_run
//! # use engine::state_machine::StateMachine;
//! # use std::{error::Error, path::Path};
//! use engine::ids::NodeId;
//! use node::{DataDirectory, Shutdown};
//!
//! # async fn first_start<Theatre: StateMachine<Reply: Send> + Default + Send + 'static>(
//! #     data: &Path, node: NodeId, founders: Vec<(NodeId, String)>, shutdown: Shutdown,
//! # ) -> Result<(), Box<dyn Error>> {
//! // At the first start. `founders` are all nodes, each with its `host:port`.
//! let directory = DataDirectory::init(data, "theatre", node, founders)?;
//! let (config, ports) = directory.into_ports(shutdown)?;
//! node::run_machine(config, ports, Theatre::default()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Later starts use [`DataDirectory::open`], and an added node uses [`DataDirectory::join`]. Clients connect with
//! [`client::MachineClient`]; see `examples/map_service`.
//!
//! Read `driver` first: one loop that fits a screen. Then `listener` and `dialer` for incoming and outgoing
//! connections, `claims` for how peers recognise each other, `connection` and `outbound` for reading and writing,
//! `clients` and `peers` for the state of either side, and [`disk`] for the files.

#[cfg(all(feature = "sim", not(madsim)))]
compile_error!(
    "feature `sim` needs `--cfg madsim`, which .cargo/config.toml sets; build inside the workspace"
);

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

pub mod claims;
#[cfg(not(feature = "sim"))]
pub mod cli;
mod handshake_slots;
/// A stub of the command line, for simulator builds.
#[cfg(feature = "sim")]
pub mod cli {
    /// Says that this build cannot serve.
    pub fn main() -> std::process::ExitCode {
        use std::io::Write;
        // If this write fails, the exit code still reports the failure.
        let _ = writeln!(
            std::io::stderr(),
            "this program was built with feature `sim`, for the simulator, and cannot serve; build it \
             without that feature"
        );
        std::process::ExitCode::FAILURE
    }
}
mod address_book;
mod clients;
pub mod clock;
mod config;
mod connection;
mod descriptors;
mod dialer;
mod directory;
pub mod disk;
mod driver;
mod error;
mod levels;
mod listener;
mod log_limit;
mod opening;
mod options;
mod outbound;
mod peers;
mod ports;
mod program;
mod read_ahead;
mod resolver;
pub mod security;
mod service;
pub mod settings;
mod task;
mod time_servers;
mod window;

pub use config::NodeConfig;
pub use directory::{DataDirectory, SetupError};
pub use driver::{run, run_machine, run_machine_with, run_with};
pub use error::NodeError;
pub use options::RunOptions;
pub use ports::{
    ClockPort, DiskPort, MachinePorts, Observer, Ports, Room, Shutdown, Wall, WindowPort,
};
