//! `posthaste bench`: how fast a running cluster is, as one of its clients sees it.
//!
//! Every message is acknowledged by a quorum, and latencies are those of single messages from the
//! call to the answer, waiting included.

use super::output::Printer;
use super::{Failure, GlobalArgs, Outcome};
use clap::{Args, Subcommand};
use client::compact::{CompactCalls, QueuedSend, ReceiveOptions};
use client::{CallError, Client, Handle, NewMessage, Options, QueueError, Rejected, Unknown};
use engine::limits;
use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use serde::Serialize;
use serde_json::Value;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The largest latency that is recorded; longer ones are clamped to it.
const LATENCY_MICROS_MAX: u64 = 600_000_000;
/// Messages per update of the progress bar.
const PROGRESS_STEP: usize = 1_024;

#[derive(Subcommand, Debug)]
pub(super) enum BenchCommand {
    /// Send messages
    Send(SendBench),
    /// Receive and acknowledge previously sent messages, a window at a time
    Receive(ReceiveBench),
}

#[derive(Args, Debug)]
pub(super) struct SendBench {
    #[command(flatten)]
    load: LoadArgs,
    /// Size of each body, like 256 or 4k
    #[arg(long, default_value_t = 256, value_parser = |it: &str| super::values::parse_size(it).map(|it| it as usize))]
    payload: usize,
}

#[derive(Args, Debug)]
pub(super) struct ReceiveBench {
    #[command(flatten)]
    load: LoadArgs,
}

#[derive(Args, Clone, Debug)]
struct LoadArgs {
    /// Total number of messages
    #[arg(long, default_value_t = 100_000)]
    messages: usize,
    /// Connections, each with a session of its own
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1_024))]
    connections: u16,
    /// Messages in flight per connection
    #[arg(long, default_value_t = 1_024, value_parser = clap::value_parser!(u16).range(1..=4_096))]
    window: u16,
    /// Queues, over which the messages are spread
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=4_096))]
    queues: u16,
    /// First part of the queues' names
    #[arg(long, default_value = "bench")]
    prefix: String,
}

impl LoadArgs {
    fn queue_name(&self, number: usize) -> String {
        format!("{}-{}", self.prefix, number % usize::from(self.queues))
    }

    /// The number of messages that the connection with index `at` sends or receives.
    fn messages_for_connection(&self, at: usize) -> usize {
        let connections = usize::from(self.connections);
        self.messages / connections + usize::from(at < self.messages % connections)
    }

    async fn connect(&self, shared: &GlobalArgs) -> Result<Vec<Client>, Failure> {
        let mut clients = Vec::new();
        for _ in 0..self.connections {
            let options = Options { window: usize::from(self.window), ..Options::default() };
            clients.push(shared.connect(options).await?);
        }
        Ok(clients)
    }
}

/// The benchmark's results; the fields are printed in this order.
#[derive(Serialize, Debug)]
struct Report {
    op: &'static str,
    payload: usize,
    connections: u16,
    window: u16,
    messages: u64,
    msgs_per_s: u64,
    p50_us: u64,
    p99_us: u64,
    p999_us: u64,
    errors: u64,
}

const COLUMNS: [&str; 10] = [
    "op",
    "payload",
    "connections",
    "window",
    "messages",
    "msgs_per_s",
    "p50_us",
    "p99_us",
    "p999_us",
    "errors",
];

impl Report {
    fn cells(&self) -> Vec<String> {
        let Self { payload, connections, window, messages, msgs_per_s, .. } = self;
        let Self { p50_us, p99_us, p999_us, errors, .. } = self;
        let head = [self.op.to_owned(), payload.to_string(), connections.to_string()];
        let tail =
            [u64::from(*window), *messages, *msgs_per_s, *p50_us, *p99_us, *p999_us, *errors];
        head.into_iter().chain(tail.map(|number| number.to_string())).collect()
    }
}

/// The latencies and counters of one connection, or their totals over all connections.
struct BenchStats {
    latencies: Histogram<u64>,
    payload_bytes: usize,
    errors: u64,
    last_error: Option<QueueError>,
    /// A call has timed out, so further calls would only time out too.
    is_stuck: bool,
}

impl BenchStats {
    fn new() -> Self {
        let latencies = Histogram::new_with_max(LATENCY_MICROS_MAX, 3);
        let latencies = latencies.expect("bounds that the histogram takes");
        Self { latencies, payload_bytes: 0, errors: 0, last_error: None, is_stuck: false }
    }

    fn record(&mut self, latency: Duration, count: usize) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.latencies.saturating_record_n(micros, count as u64);
    }

    fn fail(&mut self, error: impl Into<QueueError>, count: usize) {
        let error = error.into();
        self.errors += count as u64;
        self.is_stuck |= matches!(
            error,
            QueueError::Call(
                CallError::Rejected(Rejected::Deadline { .. })
                    | CallError::Unknown(Unknown::Deadline { .. })
            )
        );
        self.last_error = Some(error);
    }

    fn add(&mut self, other: Self) {
        self.latencies.add(&other.latencies).expect("equal bounds");
        self.payload_bytes = self.payload_bytes.max(other.payload_bytes);
        self.errors += other.errors;
        self.last_error = other.last_error.or(self.last_error.take());
    }
}

pub(super) async fn run(shared: &GlobalArgs, command: BenchCommand, printer: Printer) -> Outcome {
    printer.print_warnings(node::cli::unoptimised_build_warning().map(str::to_owned));
    match command {
        BenchCommand::Send(SendBench { load, payload }) => {
            let clients = load.connect(shared).await?;
            let bar = printer.progress(Some(load.messages as u64));
            let work = |at: usize, client: Client| {
                send(client, load.clone(), load.messages_for_connection(at), payload, bar.clone())
            };
            let (tally, elapsed) = measure(clients, work).await;
            bar.finish_and_clear();
            if !tally.latencies.is_empty() {
                report_remaining_queues_and_messages(&load, tally.latencies.len(), printer);
            }
            print_report("send", &load, tally, elapsed, printer)
        }
        BenchCommand::Receive(ReceiveBench { load }) => {
            let clients = load.connect(shared).await?;
            check_enough_messages(&clients[0], &load).await?;
            let bar = printer.progress(Some(load.messages as u64));
            let work = |at: usize, client: Client| {
                receive(client, load.clone(), at, load.messages_for_connection(at), bar.clone())
            };
            let (tally, elapsed) = measure(clients, work).await;
            bar.finish_and_clear();
            report_remaining_queues_and_messages(&load, 0, printer);
            print_report("receive", &load, tally, elapsed, printer)
        }
    }
}

/// Reports what the benchmark leaves behind: its queues, and sent messages for `bench receive`.
fn report_remaining_queues_and_messages(load: &LoadArgs, messages: u64, printer: Printer) {
    if printer.is_json() {
        return;
    }
    let LoadArgs { prefix, queues, .. } = load;
    let names = match queues - 1 {
        0 => format!("queue {prefix}-0"),
        last => format!("queues {prefix}-0 to {prefix}-{last}"),
    };
    let text = if messages == 0 {
        format!("the received messages were removed; remaining: {names}")
    } else {
        format!(
            "remaining: {messages} messages in {names}; `posthaste bench receive` or `posthaste purge` removes them"
        )
    };
    printer.print_note(&Value::Null, &text);
}

/// Runs one task for each connection, all starting at the same moment.
async fn measure<F: Future<Output = BenchStats> + Send + 'static>(
    clients: Vec<Client>,
    work: impl Fn(usize, Client) -> F,
) -> (BenchStats, Duration) {
    // A warm-up call opens each client's session, so that opening it is not measured.
    for client in &clients {
        let _opened = client.queue(".bench-warm-up").purge().await;
    }
    let start = Instant::now();
    let mut tasks = tokio::task::JoinSet::new();
    for (at, client) in clients.into_iter().enumerate() {
        tasks.spawn(work(at, client));
    }
    let mut total = BenchStats::new();
    while let Some(tally) = tasks.join_next().await {
        total.add(tally.expect("a task that neither panics nor is cancelled"));
    }
    (total, start.elapsed())
}

fn print_report(
    op: &'static str,
    load: &LoadArgs,
    tally: BenchStats,
    elapsed: Duration,
    printer: Printer,
) -> Outcome {
    let messages = tally.latencies.len();
    let quantile = |quantile| tally.latencies.value_at_quantile(quantile);
    let report = Report {
        op,
        payload: tally.payload_bytes,
        connections: load.connections,
        window: load.window,
        messages,
        msgs_per_s: (messages as f64 / elapsed.as_secs_f64().max(1e-6)).round() as u64,
        p50_us: quantile(0.5),
        p99_us: quantile(0.99),
        p999_us: quantile(0.999),
        errors: tally.errors,
    };
    printer.record(&report, &COLUMNS, report.cells())?;
    tally.last_error.map_or(Ok(()), |error| Err(error.into()))
}

async fn send(
    client: Client,
    load: LoadArgs,
    count: usize,
    payload: usize,
    bar: ProgressBar,
) -> BenchStats {
    let mut tally = BenchStats { payload_bytes: payload, ..BenchStats::new() };
    let body: Vec<u8> = (0..payload).map(|at| b'a' + (at % 26) as u8).collect();
    let queues: Vec<_> =
        (0..usize::from(load.queues)).map(|at| client.queue(load.queue_name(at))).collect();
    let mut pending: VecDeque<(Instant, QueuedSend)> = VecDeque::new();
    for number in 0..count {
        if pending.len() >= usize::from(load.window) {
            await_oldest_send(&mut pending, &mut tally).await;
        }
        if tally.is_stuck {
            break;
        }
        let message = NewMessage::default().body(body.as_slice());
        let start = Instant::now();
        match queues[number % queues.len()].enqueue_compact(message).await {
            Ok(answer) => pending.push_back((start, answer)),
            Err(error) => tally.fail(error, 1),
        }
        if number % PROGRESS_STEP == PROGRESS_STEP - 1 {
            bar.inc(PROGRESS_STEP as u64);
        }
    }
    while !pending.is_empty() {
        await_oldest_send(&mut pending, &mut tally).await;
    }
    tally
}

async fn await_oldest_send(pending: &mut VecDeque<(Instant, QueuedSend)>, tally: &mut BenchStats) {
    let Some((start, answer)) = pending.pop_front() else { return };
    match answer.await {
        Ok(_) => tally.record(start.elapsed(), 1),
        Err(error) => tally.fail(error, 1),
    }
}

/// Checks that enough messages are available for the receive benchmark.
async fn check_enough_messages(client: &Client, load: &LoadArgs) -> Outcome {
    let wanted: Vec<String> = (0..usize::from(load.queues)).map(|at| load.queue_name(at)).collect();
    let queues = client.list().await?;
    let there: u64 = queues
        .iter()
        .filter(|queue| wanted.contains(&queue.name))
        .map(|queue| queue.available)
        .sum();
    if there < load.messages as u64 {
        let what = format!(
            "{there} messages are available in {} queues named `{}-N`, {} are wanted; run `posthaste bench send --messages {}` with the same --queues and --prefix first",
            load.queues, load.prefix, load.messages, load.messages
        );
        return Err(Failure::Nothing(what));
    }
    Ok(())
}

async fn receive(
    client: Client,
    load: LoadArgs,
    at: usize,
    count: usize,
    bar: ProgressBar,
) -> BenchStats {
    let mut tally = BenchStats::new();
    let window = usize::from(load.window).min(limits::MESSAGES_PER_RECEIVE_MAX);
    let (mut received, mut turn, mut empty_turns) = (0, at, 0);
    let mut unacked: Option<(String, Vec<Handle>, Instant)> = None;
    while !tally.is_stuck && received < count || unacked.is_some() {
        let queue = load.queue_name(turn);
        turn += 1;
        let options =
            ReceiveOptions { max: window.min(count - received).max(1), ..Default::default() };
        let start = Instant::now();
        // Acknowledge the previous batch while receiving the next one.
        let acknowledge = acknowledge(&client, unacked.take(), &mut tally);
        let next = async {
            if received < count {
                client.queue(&queue).receive_compact(options).await
            } else {
                Ok(Vec::new())
            }
        };
        let ((), next) = tokio::join!(acknowledge, next);
        let deliveries = match next {
            Ok(deliveries) => deliveries,
            Err(error) => {
                tally.fail(error, 1);
                return tally;
            }
        };
        empty_turns = if deliveries.is_empty() { empty_turns + 1 } else { 0 };
        if let Some(first) = deliveries.first() {
            tally.payload_bytes = tally.payload_bytes.max(first.message.body.len());
            received += deliveries.len();
            bar.inc(deliveries.len() as u64);
            let handles = deliveries.iter().map(|delivery| delivery.handle).collect();
            unacked = Some((queue, handles, start));
        } else if empty_turns > usize::from(load.queues) {
            // Other connections took the remaining messages.
            return tally;
        }
    }
    tally
}

async fn acknowledge(
    client: &Client,
    unacked: Option<(String, Vec<Handle>, Instant)>,
    tally: &mut BenchStats,
) {
    let Some((queue, handles, start)) = unacked else { return };
    match client.queue(&queue).ack(&handles).await {
        Ok(held) => {
            let acked = held.iter().filter(|held| **held).count();
            tally.record(start.elapsed(), acked);
            tally.errors += (held.len() - acked) as u64;
        }
        Err(error) => tally.fail(error, handles.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_columns_and_the_fields_of_the_report_are_the_same() {
        let report = Report {
            op: "send",
            payload: 1,
            connections: 2,
            window: 3,
            messages: 4,
            msgs_per_s: 5,
            p50_us: 6,
            p99_us: 7,
            p999_us: 8,
            errors: 9,
        };
        let json = serde_json::to_string(&report).expect("plain fields");
        let pairs = COLUMNS.iter().zip(report.cells()).enumerate().map(|(at, (name, cell))| {
            if at == 0 { format!("\"{name}\":\"{cell}\"") } else { format!("\"{name}\":{cell}") }
        });
        assert_eq!(json, format!("{{{}}}", pairs.collect::<Vec<_>>().join(",")));
    }

    #[test]
    fn the_shares_of_all_connections_are_all_messages() {
        let load =
            LoadArgs { messages: 10, connections: 4, window: 1, queues: 1, prefix: String::new() };
        let shares: Vec<usize> = (0..4).map(|at| load.messages_for_connection(at)).collect();
        assert_eq!(shares, [3, 3, 2, 2]);
    }
}
