//! `node bench backlog`: the cost of messages that nobody receives.
//!
//! Memory per message is the growth of resident memory after the first tenth of the messages, divided by the remaining
//! messages; this leaves out the node's caches. The restart follows a `kill -9`.

use super::super::children::Nodes;
use super::super::{BOLD_STYLE, Failure};
use super::{CommonBenchArgs, SENDERS, connect, disk_bytes, memory_bytes, sole_member};
use crate::settings::Size;
use indicatif::{ProgressBar, ProgressStyle};
use server::platform::limit_address_space;
use std::cell::Cell;
use std::fs;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Timeout for calls and for the node's start: recovering ten million messages may take this long.
const NODE_TIMEOUT: Duration = Duration::from_secs(600);

/// Sends messages that nobody receives, measures memory and disk, kills the node and measures how long it
/// takes to serve again.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Backlog {
    #[command(flatten)]
    shared: CommonBenchArgs,
    /// How many messages. Ten million of 1 KiB take 11 GiB of disk and some minutes.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1_000..=100_000_000))]
    messages: u64,
    /// Limit on the node's address space, such as 2GiB; the node dies if it needs more.
    #[arg(long, value_name = "SIZE")]
    memory_max: Option<Size>,
}

/// Memory use counts as stable after this many samples without a decrease, half a second apart.
const STABLE_SAMPLES: u32 = 6;

/// What was measured, in the order in which it is printed.
#[derive(serde::Serialize)]
struct Report {
    messages: u64,
    payload: u32,
    send_s: f64,
    /// Resident memory after the last send and snapshot. The next two fields are its peak, and the memory per message.
    resident_bytes: u64,
    resident_bytes_max: u64,
    bytes_per_message: f64,
    disk_bytes: u64,
    disk_bytes_per_message: f64,
    /// Milliseconds from the start of the process until its log was open; `serving_ms` is until it answered a client.
    opened_ms: Option<u64>,
    serving_ms: u64,
    /// Resident memory after the restart.
    restarted_resident_bytes: u64,
    restarted_bytes_per_message: f64,
    memory_max: Option<u64>,
}

impl Backlog {
    pub(super) async fn run(self) -> Result<ExitCode, Failure> {
        let mut nodes = Nodes::prepare(self.shared.data.clone(), 1, None)?;
        let idle_bytes = self.start_and_measure_memory(&mut nodes).await?;
        let (send_s, tenth_bytes) = self.fill(&mut nodes).await?;
        let process = sole_member(&mut nodes).process_id().ok_or("the node has exited")?;
        let resident_bytes = stable_resident_bytes(process).await?;
        let resident_bytes_max = memory_bytes(process, "VmHWM:")?;
        let disk_bytes = disk_bytes(&sole_member(&mut nodes).data)?;

        sole_member(&mut nodes).kill();
        let began = Instant::now();
        self.start_and_measure_memory(&mut nodes).await?;
        let client = connect(&nodes, NODE_TIMEOUT).await?;
        let waiting: u64 = client.list().await?.iter().map(|queue| queue.available).sum();
        let serving_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        if waiting < self.messages {
            return Err(format!(
                "{waiting} messages remain after the restart, but {} were sent",
                self.messages
            )
            .into());
        }
        let process = sole_member(&mut nodes).process_id().ok_or("the node has exited")?;
        let restarted_resident_bytes = stable_resident_bytes(process).await?;
        let of_each = |bytes: u64, count: u64| (bytes as f64 / count as f64 * 10.0).round() / 10.0;
        let report = Report {
            messages: self.messages,
            payload: self.shared.payload,
            send_s,
            resident_bytes,
            resident_bytes_max,
            bytes_per_message: of_each(
                resident_bytes.saturating_sub(tenth_bytes),
                self.messages - self.messages / 10,
            ),
            disk_bytes,
            disk_bytes_per_message: of_each(disk_bytes, self.messages),
            opened_ms: recovery_duration_ms(&mut nodes),
            serving_ms,
            restarted_resident_bytes,
            restarted_bytes_per_message: of_each(
                restarted_resident_bytes.saturating_sub(idle_bytes),
                self.messages,
            ),
            memory_max: self.memory_max.map(|size| size.0),
        };
        self.print(&report)?;
        nodes.stop_all();
        Ok(ExitCode::SUCCESS)
    }

    /// Starts the node, and returns its resident memory once it leads.
    async fn start_and_measure_memory(&self, nodes: &mut Nodes) -> Result<u64, Failure> {
        nodes.start_all()?;
        let process = sole_member(nodes).process_id().ok_or("the node has exited")?;
        if let Some(size) = self.memory_max {
            limit_address_space(process, size.0)
                .map_err(|error| format!("cannot limit the node's memory: {error}"))?;
        }
        let deadline = Instant::now() + NODE_TIMEOUT;
        loop {
            match nodes.wait_for_leader().await {
                Ok((client, _)) => {
                    client.close(Duration::from_secs(1)).await;
                    return memory_bytes(process, "VmRSS:");
                }
                // The node is still recovering a long log.
                Err(_)
                    if sole_member(nodes).process_id().is_some() && Instant::now() < deadline => {}
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Sends all messages. Returns the seconds taken, and the resident memory after the first tenth.
    async fn fill(&self, nodes: &mut Nodes) -> Result<(f64, u64), Failure> {
        let process = sole_member(nodes).process_id().ok_or("the node has exited")?;
        let style = "{bar:40} {human_pos}/{human_len} messages, {per_sec}, {eta} left";
        let style = ProgressStyle::with_template(style)?;
        let bar = ProgressBar::new(self.messages).with_style(style);
        let began = Instant::now();
        let left = Rc::new(Cell::new(self.messages));
        let tenth = Rc::new(Cell::new(None));
        let mut senders = tokio::task::JoinSet::new();
        for _ in 0..SENDERS {
            let client = connect(nodes, Duration::from_secs(60)).await?;
            let (left, tenth, bar) = (Rc::clone(&left), Rc::clone(&tenth), bar.clone());
            let (batch, tenth_left) =
                (self.shared.messages_per_call(), self.messages - self.messages / 10);
            let messages = self.shared.messages(batch);
            senders.spawn_local(async move {
                while left.get() > 0 {
                    let count = left.get().min(batch as u64);
                    left.set(left.get() - count);
                    let some = messages[..usize::try_from(count)?].to_vec();
                    client.send_many(some).await?;
                    bar.inc(count);
                    if left.get() <= tenth_left && tenth.get().is_none() {
                        tenth.set(Some(memory_bytes(process, "VmRSS:")?));
                    }
                }
                client.close(Duration::from_secs(1)).await;
                Ok::<(), Failure>(())
            });
        }
        while let Some(ended) = senders.join_next().await {
            if let Err(error) = ended? {
                let words = nodes.describe_unexpected_exit().unwrap_or_default();
                return Err(format!("{error}; {words}").into());
            }
        }
        bar.finish_and_clear();
        let seconds = (began.elapsed().as_secs_f64() * 10.0).round() / 10.0;
        Ok((seconds, tenth.get().unwrap_or_default()))
    }

    fn print(&self, report: &Report) -> Result<(), Failure> {
        if self.shared.json {
            say!("{}", serde_json::to_string(report)?);
            return Ok(());
        }
        let mib = |bytes: u64| bytes >> 20;
        let Report { messages, payload, send_s, bytes_per_message, .. } = report;
        say!(
            "{BOLD_STYLE}{messages} messages of {payload} bytes wait{BOLD_STYLE:#}, sent in {send_s} s"
        );
        say!(
            "  memory   {BOLD_STYLE}{bytes_per_message} bytes a message{BOLD_STYLE:#}; {} MiB in all, {} MiB at most",
            mib(report.resident_bytes),
            mib(report.resident_bytes_max)
        );
        say!(
            "  disk     {} MiB, {} bytes a message",
            mib(report.disk_bytes),
            report.disk_bytes_per_message
        );
        let opened =
            report.opened_ms.map_or_else(String::new, |ms| format!("log open after {ms} ms, "));
        say!(
            "  restart  {opened}{BOLD_STYLE}serving after {} ms{BOLD_STYLE:#}; {} MiB in all, {} bytes a message",
            report.serving_ms,
            mib(report.restarted_resident_bytes),
            report.restarted_bytes_per_message
        );
        Ok(())
    }
}

/// Resident memory once it stops falling: snapshots and the allocator take a while to release memory.
async fn stable_resident_bytes(process: u32) -> Result<u64, Failure> {
    let mut least = memory_bytes(process, "VmRSS:")?;
    let mut looks_left = STABLE_SAMPLES;
    while looks_left > 0 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let now = memory_bytes(process, "VmRSS:")?;
        looks_left = if now < least { STABLE_SAMPLES } else { looks_left - 1 };
        least = least.min(now);
    }
    Ok(least)
}

/// How long the last recovery took, according to the node's log.
fn recovery_duration_ms(nodes: &mut Nodes) -> Option<u64> {
    let log = fs::read_to_string(sole_member(nodes).log_path()).ok()?;
    let (_, after) = log.rsplit_once("opened_in_ms=")?;
    after.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}
