//! `posthaste receive`.
//!
//! Leases only as many messages as the reader of standard output consumes. A pipe buffers thousands of messages, and
//! its reader may be slow or gone: only messages that were read are acknowledged, and the rest are given back. Next:
//! `outlet` for how reading is detected, `settle` for ack, nack and extend.

use super::details::Details;
use super::metadata::Metadata;
use super::outlet::StdoutMonitor;
use super::output::{Printer, format_message, format_timestamp, message_json};
use super::settle::check_all_leases_held;
use super::tenant::describe_held_back;
use super::values::parse_duration;
use super::{Failure, Outcome};
use clap::Args;
use client::compact::{CompactCalls, ReceiveOptions};
use client::{Client, Delivery, Description, Handle, Settlement};
use engine::limits;
use node::cli::quoted;
use node::settings::Span;
use queues::ReceiveMode;
use serde_json::{Value, json};
use std::io::{self, Write};
use std::pin::pin;
use std::time::Duration;

/// How long each receive call waits with `--follow`.
const FOLLOW_LONG_POLL_TIMEOUT: Duration = Duration::from_secs(30);
/// A reader that has not drained the pipe within this time is slow, or reads only after this program exits.
const FAST_READER_TIMEOUT: Duration = Duration::from_millis(100);
/// Minimum interval between lease extensions for unread messages.
const LEASE_EXTEND_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The batch size grows with the number of messages that the pipe's reader has promptly consumed, divided by this
/// value. So only a small fraction is in flight when the reader exits.
const BATCH_GROWTH_DIVISOR: usize = 16;
const PREFETCH_DEFAULT: u16 = 64;

#[derive(Args, Debug)]
pub(super) struct ReceiveArgs {
    /// Queue to receive from
    queue: String,
    /// Maximum number of messages [default: 1; with --follow: unlimited]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    max: Option<u32>,
    /// Keep receiving until --max is reached or until interrupted
    #[arg(long)]
    follow: bool,
    /// Lease each message for this long; it is redelivered unless it is acknowledged in time
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    lease: Duration,
    /// Remove the messages at once instead of leasing them; any that cannot be printed are lost
    #[arg(long, conflicts_with_all = ["lease", "ack"])]
    take: bool,
    /// Acknowledge each message once it is printed, and read if the output is a pipe
    #[arg(long)]
    ack: bool,
    /// Wait this long for a message if there is none
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration, conflicts_with = "follow")]
    wait: Duration,
    /// With --follow, hold at most this many messages at once. For a pipe, start with one and grow if the reader is
    /// fast
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = PREFETCH_DEFAULT,
        requires = "follow",
        value_parser = clap::value_parser!(u16).range(1..=limits::MESSAGES_PER_RECEIVE_MAX as i64)
    )]
    prefetch: u16,
    /// Print only the bodies, byte for byte; with --max or --follow, a newline after each
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    /// Whether text output has time, sender and body, and no handle or id, wherever it goes.
    #[arg(skip)]
    is_brief: bool,
}

impl ReceiveArgs {
    /// The `receive` of the shell, which acknowledges what it has shown.
    pub(super) fn for_shell(queue: String, max: u32, wait: Duration) -> Self {
        Self {
            queue,
            max: Some(max),
            follow: false,
            lease: Duration::from_millis(limits::LEASE_MILLIS_DEFAULT),
            take: false,
            ack: true,
            wait,
            prefetch: PREFETCH_DEFAULT,
            raw: false,
            is_brief: true,
        }
    }

    fn mode(&self) -> ReceiveMode {
        if self.take {
            return ReceiveMode::Take;
        }
        ReceiveMode::Lease { millis: u64::try_from(self.lease.as_millis()).unwrap_or(u64::MAX) }
    }

    fn message_limit(&self) -> usize {
        match self.max {
            Some(max) => usize::try_from(max).unwrap_or(usize::MAX),
            None if self.follow => usize::MAX,
            None => 1,
        }
    }
}

pub(super) async fn receive(client: &Client, args: ReceiveArgs, printer: Printer) -> Outcome {
    printer.check_raw(args.raw)?;
    let (total, mode) = (args.message_limit(), args.mode());
    let mut relay = DeliveryPrinter::new(client, &args, printer);
    let mut received = 0;
    while received < total {
        // Without `--follow`, wait for the first message only.
        let wait = match (args.follow, received) {
            (true, _) => FOLLOW_LONG_POLL_TIMEOUT,
            (false, 0) => args.wait,
            (false, _) => Duration::ZERO,
        };
        let batch = if args.follow { relay.batch_size() } else { limits::MESSAGES_PER_RECEIVE_MAX };
        let options = ReceiveOptions { max: batch.min(total - received), mode, wait };
        let deliveries = client
            .queue(&args.queue)
            .receive_compact(options)
            .await
            .map_err(|it| Failure::of_step(it, received > 0))?;
        relay.print_and_settle(&deliveries).await.map_err(Failure::of_later_step)?;
        received += deliveries.len();
        if deliveries.is_empty() && !args.follow {
            break;
        }
        if relay.outlet.is_closed_by_reader() {
            return Ok(());
        }
    }
    if received == 0 {
        let why = why_nothing_is_delivered(client, &args.queue).await.unwrap_or_default();
        return Err(Failure::Nothing(format!("no message is available in `{}`{why}", args.queue)));
    }
    Ok(())
}

/// Explains why a queue delivers nothing although it may have messages: a pause, a limit, or blocked groups.
async fn why_nothing_is_delivered(client: &Client, queue: &str) -> Option<String> {
    let Description { info, settings, is_ready, .. } = client.queue(queue).describe().await.ok()?;
    if settings.paused {
        return Some(": it is paused; run `posthaste queue resume`".to_owned());
    }
    if let Ok(Some(held)) = client.queue(queue).held_back().await {
        return Some(format!(": {} are held back by {}", held.messages, describe_held_back(held)));
    }
    let count = info.available;
    (count > 0 && !is_ready && settings.grouped)
        .then(|| format!(": {count} are blocked by leased or delayed messages of their groups"))
}

/// Passes messages from the queue to the reader of standard output.
struct DeliveryPrinter<'a> {
    client: &'a Client,
    args: &'a ReceiveArgs,
    printer: Printer,
    outlet: StdoutMonitor,
    /// How many consecutive messages the reader has read without delay.
    taken: usize,
    /// Whether the pipe's reader has consumed any output, which shows that it does not wait for this program to exit.
    has_reader: bool,
    /// Whether the pipe's reader is assumed to read only after this program exits; its progress is then not tracked.
    is_reader_late: bool,
    has_told_of_lease: bool,
    metadata: Metadata,
    details: Details,
}

impl<'a> DeliveryPrinter<'a> {
    fn new(client: &'a Client, args: &'a ReceiveArgs, printer: Printer) -> Self {
        let outlet = StdoutMonitor::new();
        Self {
            client,
            args,
            printer,
            outlet,
            taken: 0,
            has_reader: false,
            is_reader_late: false,
            has_told_of_lease: false,
            metadata: Metadata::default(),
            details: Details::default(),
        }
    }

    /// How many messages to print before checking that they were read.
    fn batch_size(&self) -> usize {
        let max = usize::from(self.args.prefetch);
        if !self.outlet.is_pipe() || self.is_reader_late {
            return max;
        }
        (self.taken / BATCH_GROWTH_DIVISOR).clamp(1, max)
    }

    /// Prints messages, acknowledges them with `--ack`, and returns unread ones to the queue.
    async fn print_and_settle(&mut self, deliveries: &[Delivery]) -> Outcome {
        // Only JSON output shows the metadata, which costs requests to the leader.
        if self.printer.is_json() && !deliveries.is_empty() {
            self.metadata = Metadata::fetch_with_timestamps(self.client, deliveries).await;
            let held = deliveries
                .iter()
                .filter(|_| !self.args.take)
                .map(|it| (it.message.id, it.handle.0.position));
            // The messages are printed even if this read fails.
            self.details =
                Details::fetch(self.client, &self.args.queue, &Vec::from_iter(held), self.printer)
                    .await
                    .unwrap_or_default();
        }
        let mut rest = deliveries;
        while !rest.is_empty() {
            let (portion, later) = rest.split_at(self.batch_size().min(rest.len()));
            let (read, printed) = self.print(rest, portion.len()).await;
            self.acknowledge(&portion[..read]).await?;
            if let Err(error) = printed {
                self.give_back(&rest[read..]).await;
                return Err(error.into());
            }
            rest = later;
        }
        Ok(())
    }

    /// Prints the first `count` of the messages in `held`, and returns how many the reader has taken.
    ///
    /// A reader such as `head` empties the pipe and may exit without using what it read. So the last message is
    /// written by itself: a reader that comes back for it has used all before.
    async fn print(&mut self, held: &[Delivery], count: usize) -> (usize, io::Result<()>) {
        let (most, last) = held[..count].split_at(count - 1);
        let mut read = 0;
        for piece in [most, last].into_iter().filter(|it| !it.is_empty()) {
            let texts: Vec<Vec<u8>> = piece.iter().map(|delivery| self.text(delivery)).collect();
            let lens: Vec<usize> = texts.iter().map(Vec::len).collect();
            let (written, mut printed) = self.extending_leases_during(held, write(texts)).await;
            if written > 0 {
                self.note_redelivery(piece[0].handle);
            }
            if printed.is_ok() {
                printed = self.wait_for_reader(held, piece.len()).await;
            }
            if printed.is_err() {
                read += count_fully_read(&lens[..written], self.outlet.unread_bytes());
                let is_unsure = self.args.ack && self.outlet.is_pipe() && most.len() > 1;
                return (if is_unsure { 0 } else { read }, printed);
            }
            read += written;
        }
        (read, Ok(()))
    }

    /// Waits until the `count` messages of the last write are read, and extends the leases of `held` meanwhile.
    async fn wait_for_reader(&mut self, held: &[Delivery], count: usize) -> io::Result<()> {
        if !self.outlet.is_pipe() || self.is_reader_late {
            return Ok(());
        }
        if let Ok(drained) = tokio::time::timeout(FAST_READER_TIMEOUT, self.outlet.drained()).await
        {
            self.taken += count;
            self.has_reader = true;
            return drained;
        }
        self.taken = 0;
        // If this command ends without being interrupted, the pipe's reader may be waiting for it to exit before
        // reading anything.
        let may_be_late = !self.has_reader && (!self.args.follow || self.args.max.is_some());
        self.is_reader_late = !self.args.ack && (may_be_late || !self.args.follow);
        if self.is_reader_late {
            return Ok(());
        }
        let patience = if may_be_late { self.args.lease } else { Duration::MAX };
        let drained = self.extending_leases_during(held, self.outlet.drained());
        tokio::time::timeout(patience, drained).await.map_err(|_| {
            let what = format!(
                "nothing has read the pipe for {}, so the messages stay in the queue; read it while this command \
                 runs, or write to a file",
                Span::from(patience)
            );
            io::Error::new(io::ErrorKind::TimedOut, what)
        })??;
        self.has_reader = true;
        Ok(())
    }

    /// Awaits a future that may take long, and extends the leases of `held` meanwhile.
    async fn extending_leases_during<T>(
        &self,
        held: &[Delivery],
        work: impl Future<Output = T>,
    ) -> T {
        let (handles, lease) = (handles(held), self.args.lease);
        let mut work = pin!(work);
        loop {
            if let Ok(done) =
                tokio::time::timeout((lease / 3).max(LEASE_EXTEND_INTERVAL_MIN), &mut work).await
            {
                return done;
            }
            if !self.args.take {
                // If extending fails, the leases expire, and other receivers get the unread messages.
                let _held = self.client.queue(&self.args.queue).extend(&handles, lease).await;
            }
        }
    }

    async fn acknowledge(&self, read: &[Delivery]) -> Outcome {
        if !self.args.ack || read.is_empty() {
            return Ok(());
        }
        let handles = handles(read);
        check_all_leases_held(&handles, &self.client.queue(&self.args.queue).ack(&handles).await?)
    }

    async fn give_back(&self, unread: &[Delivery]) {
        if self.args.take || unread.is_empty() {
            return;
        }
        let returns = Vec::from_iter(unread.iter().map(|it| (it.handle, Settlement::Return)));
        // If this fails, the leases expire anyway.
        let _held = self.client.queue(&self.args.queue).settle(&returns).await;
    }

    fn text(&self, delivery: &Delivery) -> Vec<u8> {
        let Delivery { handle, message, attempt, leased_until } = delivery;
        if self.args.raw {
            let mut bytes = message.body.clone();
            if self.args.message_limit() > 1 {
                bytes.push(b'\n');
            }
            return bytes;
        }
        if self.args.is_brief && !self.printer.is_json() {
            return (format_message(message) + "\n").into();
        }
        let mut value = message_json(message, handle.0.position, Some(&self.args.queue));
        value["position"] = json!(handle.0.position.to_string());
        self.metadata.annotate(self.printer, handle.0.position, &mut value);
        self.details.add_to_json(handle.0.position, &mut value);
        value["attempt"] = json!(attempt);
        value["attempts"] = json!(attempt);
        // With `--take` the message has left the queue, so it has no handle.
        let mut name = "-".to_owned();
        if !self.args.take {
            name = handle.to_string();
            value["handle"] = json!(name);
            let leased_until = self.printer.utc(*leased_until);
            value["leased_until"] = json!(format_timestamp(leased_until));
            value["leased_until_millis"] = json!(leased_until.millis());
        }
        self.printer.format_delivery(&value, &name, message)
    }

    /// Notes once, in text output, that an unacknowledged message will be redelivered.
    fn note_redelivery(&mut self, handle: Handle) {
        let is_settled = self.args.take || self.args.ack;
        if is_settled
            || self.printer.is_json()
            || std::mem::replace(&mut self.has_told_of_lease, true)
        {
            return;
        }
        let (lease, queue) = (Span::from(self.args.lease), quoted(&self.args.queue));
        let text = format!(
            "leased for {lease}, then redelivered; `posthaste ack {queue} {handle}` removes it, and --ack or --take \
             do so immediately"
        );
        self.printer.print_note(&Value::Null, &text);
    }
}

/// Writes texts in order and returns how many were written. Uses its own thread: a slow reader blocks the writer, and
/// leases must be extended meanwhile.
async fn write(texts: Vec<Vec<u8>>) -> (usize, io::Result<()>) {
    let work = move || {
        let mut out = io::stdout().lock();
        for (at, text) in texts.iter().enumerate() {
            if let Err(error) = out.write_all(text).and_then(|()| out.flush()) {
                return (at, Err(error));
            }
        }
        (texts.len(), Ok(()))
    };
    tokio::task::spawn_blocking(work).await.expect("writing does not panic")
}

fn handles(deliveries: &[Delivery]) -> Vec<Handle> {
    deliveries.iter().map(|delivery| delivery.handle).collect()
}

/// How many messages were read completely, given the size of each and the number of unread bytes.
fn count_fully_read(printed: &[usize], mut unread: usize) -> usize {
    let mut read = printed.len();
    while unread > 0 && read > 0 {
        read -= 1;
        unread = unread.saturating_sub(printed[read]);
    }
    read
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_read_when_all_of_its_bytes_are() {
        for (unread, read) in [(0, 3), (1, 2), (30, 2), (31, 1), (51, 0), (60, 0), (1_000, 0)] {
            assert_eq!(count_fully_read(&[10, 20, 30], unread), read, "{unread}");
        }
    }
}
