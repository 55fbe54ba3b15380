//! `node bench`: a node's use of memory, disk and time, measured on a separate process.
//!
//! Owns a cluster in its own directory. `posthaste bench` measures a running cluster from the client side.
//! Next: `backlog` for memory and restarts, `space` for the disk, `native` and `sqs` for rates and processor time.

mod backlog;
mod native;
mod rig;
mod space;
mod sqs;
mod threads;

use super::children::Nodes;
use super::{Failure, runtime};
use clap::Subcommand;
use client::{Client, NewMessage, Options};
use engine::ids::NodeId;
use server::platform::read_kernel_file;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// The name of the queue that the benchmarks use.
const QUEUE: &str = "bench";
/// The number of messages sent per call.
const BATCH: usize = 256;
/// The number of sending clients.
const SENDERS: u64 = 4;

/// Measures a node process that it starts itself.
#[derive(Debug, Subcommand)]
pub(super) enum Bench {
    /// Build a backlog, and measure memory per message, disk use and restart time
    Backlog(backlog::Backlog),
    /// Send, receive and acknowledge through the client library and three nodes, and measure rates and latency
    Native(native::Native),
    /// Send, receive and acknowledge steadily, and compare disk use with the backlog's size
    Space(space::Space),
    /// Send, receive and delete through the SQS listeners of three nodes, and measure messages a second
    Sqs(sqs::Sqs),
}

/// Flags common to the benchmarks of one node.
#[derive(Debug, clap::Args)]
struct CommonBenchArgs {
    /// Where to keep the data directory; without it, the data is temporary and removed at the end.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Bytes in each body.
    #[arg(long, default_value_t = 1_024, value_parser = clap::value_parser!(u32).range(0..=524_288))]
    payload: u32,
    /// Print one JSON object a line.
    #[arg(long)]
    json: bool,
}

impl CommonBenchArgs {
    /// How many messages of this size fit into one call.
    fn messages_per_call(&self) -> usize {
        BATCH.min(4 * 1024 * 1024 / (self.payload as usize + 128)).max(1)
    }

    fn messages(&self, count: usize) -> Vec<NewMessage> {
        let body: Vec<u8> = (0..self.payload).map(|at| b'a' + (at % 26) as u8).collect();
        (0..count).map(|_| NewMessage::to(QUEUE).body(body.as_slice())).collect()
    }
}

impl Bench {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        if let Some(warning) = unoptimised_build_warning() {
            anstream::eprintln!("warning: {warning}");
        }
        let runtime = runtime()?;
        // Tasks share counters without locks, all on this thread.
        let tasks = tokio::task::LocalSet::new();
        tasks.block_on(&runtime, async {
            match self {
                Self::Backlog(backlog) => backlog.run().await,
                Self::Native(native) => native.run().await,
                Self::Space(space) => space.run().await,
                Self::Sqs(sqs) => sqs.run().await,
            }
        })
    }
}

/// What a benchmark has to say first if it was built without `--release`.
#[must_use]
pub fn unoptimised_build_warning() -> Option<&'static str> {
    cfg!(debug_assertions).then_some(
        "this is an unoptimised build, which is many times slower; to measure speed, build with \
         `cargo build --release`",
    )
}

/// The one node that is measured.
fn sole_member(nodes: &mut Nodes) -> &mut super::children::Member {
    nodes.member(NodeId(1))
}

async fn connect(nodes: &Nodes, timeout: Duration) -> Result<Client, Failure> {
    let options = Options {
        timeout,
        connect_timeout: timeout,
        cluster: Some(nodes.cluster),
        ..Options::default()
    };
    Ok(Client::connect(&nodes.addresses(), options).await?)
}

/// A field of the process's status, in bytes: `VmRSS` is its resident memory, `VmHWM` the peak.
fn memory_bytes(process: u32, key: &str) -> Result<u64, Failure> {
    let file = format!("/proc/{process}/status");
    let text =
        read_kernel_file(file.as_ref()).map_err(|error| format!("cannot read {file}: {error}"))?;
    let line = text.lines().find(|line| line.starts_with(key));
    let kilobytes = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    Ok(kilobytes.ok_or_else(|| format!("{file} has no field {key}"))? * 1024)
}

/// The total size of a data directory's files, skipping any that are deleted meanwhile.
fn disk_bytes(data: &Path) -> Result<u64, Failure> {
    let files =
        fs::read_dir(data).map_err(|error| format!("cannot list {}: {error}", data.display()))?;
    Ok(files.flatten().filter_map(|file| Some(file.metadata().ok()?.len())).sum())
}
