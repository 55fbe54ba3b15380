//! Measures Posthaste and other brokers side by side. See docs/internals/benchmarking.md.
//!
//! Each sample starts a `cluster` of one of the `systems`, and runs one of the `workloads` on it.

mod cluster;
mod counters;
mod floor;
mod jitter;
mod plot;
mod sample;
mod systems;
mod table;
mod workloads;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Parser, value_parser};
use cluster::Cluster;
use sample::{Metrics, Sample};
use std::path::PathBuf;
use std::time::Duration;
use systems::Subject;
use tokio::signal::unix::{SignalKind, signal};
use workloads::{Shape, Workload};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long a sample may take beyond its measured time, including the start of its cluster.
const OVERTIME_MAX: Duration = Duration::from_secs(300);

/// Measures Posthaste and other brokers side by side. Prints each sample as a line of JSON, and a table on standard error.
#[derive(Parser)]
enum Command {
    /// Measure confirmed sends, with a fixed number in flight
    Send {
        /// Connections, and sends in flight on each
        #[arg(long, value_delimiter = ',', default_value = "1x1,16x1,256x1,1x64,1x1024,16x64")]
        shapes: Vec<Shape>,
        /// Measured time of a sample
        #[arg(long = "for", default_value = "2s", value_parser = parse_duration)]
        duration: Duration,
        #[command(flatten)]
        comparison: Comparison,
    },
    /// Measure how fast one consumer receives and acknowledges a backlog
    Receive {
        /// Messages in the backlog
        #[arg(long, default_value_t = 200_000, value_parser = value_parser!(u64).range(1..=10_000_000))]
        messages: u64,
        #[command(flatten)]
        comparison: Comparison,
    },
    /// Measure the latency from a send to a waiting consumer, at fixed arrival rates
    Delivery {
        /// Messages a second
        #[arg(long, value_delimiter = ',', default_value = "100,1000,10000,30000", value_parser = value_parser!(u64).range(1..=1_000_000))]
        rates: Vec<u64>,
        /// Consumers, each with a connection of its own
        #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..=64))]
        consumers: u16,
        /// Measured time of a sample
        #[arg(long = "for", default_value = "1m", value_parser = parse_duration)]
        duration: Duration,
        #[command(flatten)]
        comparison: Comparison,
    },
    /// Measure the rate and the memory with a producer and four consumers together at full speed
    Sustained {
        /// Measured time of a sample
        #[arg(long = "for", default_value = "30m", value_parser = parse_duration)]
        duration: Duration,
        #[command(flatten)]
        comparison: Comparison,
    },
    /// Kill the leader, and measure the longest gap between confirmed sends
    Failover(Comparison),
    /// Measure a follower's catch-up with a backlog, and a restart of all nodes
    #[command(mut_arg("systems", |it| it.default_value("posthaste")))]
    Recovery {
        /// Messages in the backlog
        #[arg(long, value_delimiter = ',', default_value = "1000000,10000000", value_parser = value_parser!(u64).range(1..=10_000_000))]
        messages: Vec<u64>,
        #[command(flatten)]
        comparison: Comparison,
    },
    /// Measure this machine's synced writes, disk bandwidth and loopback round trips
    Floor(Setup),
    /// Print the medians and ranges of saved samples as Markdown
    Table { samples: PathBuf },
    /// Print an SVG plot of latency against throughput, from saved samples of `delivery`
    Plot { samples: PathBuf },
}

#[derive(Args)]
struct Setup {
    /// Samples of each system under each load
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=1_000))]
    passes: u32,
    /// A directory on the disk to measure; the temporary data goes below it
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

#[derive(Args)]
struct Comparison {
    /// Any of posthaste, nats, nats-sync, rabbitmq, valkey and etcd; NAME=PROGRAM uses a server that is not in PATH
    #[arg(long, value_delimiter = ',', default_value = "posthaste,nats")]
    systems: Vec<Subject>,
    /// Bytes of a message body
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u32).range(8..=1_000_000))]
    payload: u32,
    #[command(flatten)]
    setup: Setup,
}

fn parse_duration(text: &str) -> Result<Duration> {
    let duration = humantime::parse_duration(text)?;
    ensure!((1..=3_600).contains(&duration.as_secs()), "expected 1s to 1h");
    Ok(duration)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    // Dropping the run stops its servers and removes their data.
    tokio::select! {
        result = run(Command::parse()) => result,
        _ = interrupt.recv() => bail!("interrupted"),
        _ = terminate.recv() => bail!("terminated"),
    }
}

async fn run(command: Command) -> Result<()> {
    match command {
        Command::Send { shapes, duration, comparison } => {
            comparison
                .run(shapes.into_iter().map(|shape| Workload::Send { shape, duration }))
                .await?;
        }
        Command::Receive { messages, comparison } => {
            comparison.run([Workload::Receive { messages }]).await?
        }
        Command::Delivery { rates, consumers, duration, comparison } => {
            comparison
                .run(rates.into_iter().map(|rate| Workload::Delivery { rate, consumers, duration }))
                .await?;
        }
        Command::Sustained { duration, comparison } => {
            comparison.run([Workload::Sustained { duration }]).await?
        }
        Command::Failover(comparison) => comparison.run([Workload::Failover]).await?,
        Command::Recovery { messages, comparison } => {
            comparison
                .run(messages.into_iter().map(|messages| Workload::Recovery { messages }))
                .await?
        }
        Command::Floor(Setup { passes, dir }) => {
            let mut samples = Vec::new();
            for pass in 1..=passes {
                for (load, metrics) in floor::measure(&dir)? {
                    samples.push(
                        Sample { load: load.into(), system: "this machine".into(), pass, metrics }
                            .print()?,
                    );
                }
                tokio::task::yield_now().await;
            }
            eprint!("{}", table::render(&samples));
        }
        Command::Table { samples } => print!("{}", table::render(&Sample::read_all(&samples)?)),
        Command::Plot { samples } => print!("{}", plot::render(&Sample::read_all(&samples)?)?),
    }
    Ok(())
}

impl Comparison {
    async fn run(&self, workloads: impl IntoIterator<Item = Workload>) -> Result<()> {
        let (workloads, mut subjects, mut samples) =
            (Vec::from_iter(workloads), Vec::new(), Vec::new());
        for subject in &self.systems {
            workloads.iter().try_for_each(|it| it.check_support(subject.kind))?;
            let label = subject.label()?;
            ensure!(
                subjects.iter().all(|(_, other)| *other != label),
                "--systems names {label} twice"
            );
            subjects.push((subject, label));
        }
        for pass in 1..=self.setup.passes {
            for workload in &workloads {
                for (subject, system) in &subjects {
                    let load = format!("{workload}, {} bytes", self.payload);
                    eprintln!("pass {pass} of {}: {system}: {load}", self.setup.passes);
                    let metrics = self.measure(subject, *workload).await?;
                    samples.push(Sample { load, system: system.clone(), pass, metrics }.print()?);
                }
            }
            // So that a drift in the machine's speed favours no system.
            subjects.reverse();
        }
        eprint!("{}", table::render(&samples));
        Ok(())
    }

    async fn measure(&self, subject: &Subject, workload: Workload) -> Result<Metrics> {
        let mut cluster = Cluster::new(&self.setup.dir)?;
        let limit = workload.duration() + OVERTIME_MAX;
        let sample = async {
            let system = subject.start(&mut cluster).await?;
            cluster.sync_disk()?;
            workload.run(&*system, &mut cluster, self.payload as usize).await
        };
        let result =
            tokio::task::LocalSet::new().run_until(tokio::time::timeout(limit, sample)).await;
        let result = result.with_context(|| format!("no result after {limit:?}")).and_then(|it| it);
        result.inspect_err(|_| cluster.print_log_tails())
    }
}
