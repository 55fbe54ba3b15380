//! Posthaste's server: [`engine::replica::Replica`] driven by tokio.
//!
//! Owns sockets, the disk thread, timers and the configuration; decides nothing about messages, terms or order, which
//! is all the engine's. The same [`run`] serves real clients and, with feature `sim`, runs inside the simulator: all
//! access to the environment goes through [`Ports`].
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
//! This crate has the command line and the [`settings`], and offers the rest from the crate `server`. Read that next.

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

#[cfg(not(feature = "sim"))]
pub mod cli;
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

    /// The stub needs no allocator of its own.
    #[doc(hidden)]
    #[macro_export]
    macro_rules! main_with_mimalloc {
        () => {
            use $crate::cli::main;
        };
    }
}
#[doc(hidden)]
pub mod definitions;
#[doc(hidden)]
pub mod launcher;
pub mod settings;

#[doc(inline)]
pub use server::{
    ClockPort, DataDirectory, DiskPort, FlowControlPort, MachinePorts, Monitor, NodeConfig,
    NodeError, NotReady, Observer, Ports, RunOptions, SetupError, Shutdown, WallClockReading,
    WriteCreditFuture, claims, clock, disk, run, run_machine, run_machine_with, run_with, security,
};

#[doc(hidden)]
pub use server::bootstrap;
