//! `posthaste send` and `publish`.
//!
//! Sends one message, from the command line, a file or standard input, or one message per line. Each line has its own
//! outcome, so that the user knows which lines to resend. Next: `input` for how input is read.

use super::failure::{EXIT_IO_ERROR, EXIT_PARTIAL_SUCCESS};
use super::input::{read_stdin_body, read_stdin_lines, read_whole};
use super::output::{Printer, format_timestamp};
use super::time::{annotate_error_bound, stamp_bounds};
use super::values::{millis, parse_duration, parse_header, parse_id};
use super::{Failure, Outcome};
use clap::Args;
use client::{
    Accepted, CallError, Client, ErrorKind, Handle, NewMessage, OperateError, Published, Queue,
    QueueError, Rejected, SUBJECT_HEADER, SendOptions, Settlement, Target, Topic,
};
use engine::ids::MessageId;
use engine::timekeeping::StampBounds;
use node::cli::schedule_forms::parse_date;
use queues::Sent;
use serde_json::json;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::Duration;

/// Maximum messages in flight.
const PENDING_MAX: usize = 1_024;

#[derive(Args, Debug)]
pub(super) struct SendArgs {
    /// Queue to send to; created on the first send
    queue: String,
    /// Make the message a job, whose record `posthaste job` can show, await and cancel
    #[arg(long)]
    track: bool,
    /// Like --track, and then `posthaste job wait` for up to this long: print the job's result instead of a receipt
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    message: MessageArgs,
}

#[derive(Args, Debug)]
pub(super) struct PublishArgs {
    /// Topic to publish to; it has to exist
    topic: String,
    /// Dot-separated routing key, like eu.de, for the --match of subscriptions
    #[arg(long)]
    subject: Option<String>,
    #[command(flatten)]
    message: MessageArgs,
}

#[derive(Args, Debug, Default)]
struct MessageArgs {
    /// Body of the message; `-` sends one message for each line of standard input, except empty lines at its end.
    /// Without it, all of standard input is one message; piped text loses the final newline that `echo` adds
    body: Option<String>,
    /// File to send as the body, byte for byte; `-` for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "body")]
    file: Option<PathBuf>,
    /// Id of the message, a UUID; sending the same id again has no effect
    #[arg(long, value_parser = parse_id)]
    id: Option<MessageId>,
    /// Name of the sender
    #[arg(long, default_value = "")]
    from: String,
    /// Header as key=value; may be given several times
    #[arg(long = "header", value_name = "KEY=VALUE", value_parser = parse_header)]
    headers: Vec<(String, String)>,
    /// Wait until the message's timestamp is in the past on every correct clock
    #[arg(long)]
    settled: bool,
    /// Deliver the message only after this long, like 30s or 10m; at most 14d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    delay: Option<Duration>,
    /// Deliver the message at this date, like 2027-01-31T09:00:00Z or 2027-01-31 (midnight UTC); at most 366 days ahead
    #[arg(long, value_name = "DATE", value_parser = parse_date, conflicts_with = "delay")]
    at: Option<u64>,
    /// Group within which messages are delivered in order; see `queue create --grouped`
    #[arg(long)]
    group: Option<String>,
    /// Whose message it is, such as a customer; a queue serves its tenants in turns. Not in a grouped queue
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Deduplication key: further sends with this key have no effect until --key-window has passed
    #[arg(long)]
    key: Option<String>,
    /// Deduplication window of the key, even after its message is removed; at most 14d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "5m", requires = "key")]
    key_window: Duration,
    /// Deliver it before messages of a lower priority, 0 to 255; not in a grouped queue
    #[arg(long, value_name = "N", default_value_t = 0)]
    priority: u8,
    /// Time to live, like 30s: the message is not delivered after that
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// Acknowledge this delivery in the same transaction, or do nothing if its lease is lost; may be given several
    /// times
    #[arg(long, value_name = "QUEUE:HANDLE", value_parser = parse_delivery)]
    ack: Vec<(String, Handle)>,
    #[arg(skip)]
    is_tracked: bool,
    #[arg(skip)]
    wait_for_job: Option<Duration>,
}

fn parse_delivery(text: &str) -> Result<(String, Handle), String> {
    let (queue, handle) =
        text.rsplit_once(':').ok_or("expected QUEUE:HANDLE, like orders:42.0.7")?;
    Ok((queue.to_owned(), handle.parse::<Handle>().map_err(|error| error.to_string())?))
}

/// What to send or publish, and where.
pub(super) struct Sending {
    to: Target,
    args: MessageArgs,
}

impl From<SendArgs> for Sending {
    fn from(SendArgs { queue, track, wait, mut message }: SendArgs) -> Self {
        (message.is_tracked, message.wait_for_job) = (track || wait.is_some(), wait);
        Self { to: Target::Queue(queue), args: message }
    }
}

impl From<PublishArgs> for Sending {
    fn from(PublishArgs { topic, subject, mut message }: PublishArgs) -> Self {
        message.headers.splice(..0, subject.map(|subject| (SUBJECT_HEADER.to_owned(), subject)));
        Self { to: Target::Topic(topic), args: message }
    }
}

impl Sending {
    /// A message without options.
    pub(super) fn plain(to: Target, from: &str, id: MessageId) -> Self {
        Self { to, args: MessageArgs { id: Some(id), from: from.to_owned(), ..Default::default() } }
    }

    pub(super) fn load(&self) -> Result<SendInput, Failure> {
        let subjects = self.args.headers.iter().filter(|(name, _)| name == SUBJECT_HEADER);
        if subjects.count() > 1 {
            return Err(Failure::Usage("the message has two subjects; give one".to_owned()));
        }
        self.args.load()
    }

    fn sender<'a>(&'a self, client: &'a Client) -> Sender<'a> {
        let (name, args) = (self.to.name(), &self.args);
        let topic = matches!(self.to, Target::Topic(_)).then(|| client.topic(name));
        Sender { client, queue: client.queue(name), topic, args }
    }
}

/// Publishes to `topic` if there is one, and else sends to `queue`.
struct Sender<'a> {
    client: &'a Client,
    queue: Queue,
    topic: Option<Topic>,
    args: &'a MessageArgs,
}

/// The input to send.
pub(super) enum SendInput {
    One(Vec<u8>),
    Lines,
}

impl MessageArgs {
    /// Reads the body of a single message, before connecting. Lines are read later.
    fn load(&self) -> Result<SendInput, Failure> {
        let stdin = io::stdin();
        match (&self.file, self.body.as_deref()) {
            (Some(file), _) if file == Path::new("-") => {
                Ok(SendInput::One(read_whole(stdin.lock())?))
            }
            (Some(file), _) => {
                let body = File::open(file).and_then(read_whole);
                let unreadable = |error| format!("cannot read {}: {error}", file.display());
                Ok(SendInput::One(body.map_err(|error| Failure::Input(unreadable(error)))?))
            }
            (None, Some("-")) if self.id.is_some() => {
                let usage = "--id cannot be used with `-`, which sends several messages";
                Err(Failure::Usage(usage.to_owned()))
            }
            (None, Some("-")) if self.key.is_some() => {
                let usage = "--key cannot be used with `-`, which sends several messages";
                Err(Failure::Usage(usage.to_owned()))
            }
            (None, Some("-")) if self.settled => {
                let usage = "--settled cannot be used with `-`, which sends several messages";
                Err(Failure::Usage(usage.to_owned()))
            }
            (None, Some("-")) if !self.ack.is_empty() => {
                let usage = "--ack cannot be used with `-`, which sends several messages";
                Err(Failure::Usage(usage.to_owned()))
            }
            (None, Some("-")) if self.wait_for_job.is_some() => {
                let usage = "--wait cannot be used with `-`, which sends several messages";
                Err(Failure::Usage(usage.to_owned()))
            }
            (None, Some("-")) => Ok(SendInput::Lines),
            (None, Some(body)) => Ok(SendInput::One(body.into())),
            (None, None) if stdin.is_terminal() => {
                let usage = "no message given; give a body, --file FILE, or `-` for one message per line of standard input";
                Err(Failure::Usage(usage.to_owned()))
            }
            (None, None) => Ok(SendInput::One(read_stdin_body()?)),
        }
    }

    fn message(&self, body: Vec<u8>) -> NewMessage {
        let message = NewMessage::default().from(&self.from).body(body);
        let message = NewMessage { headers: self.headers.clone(), ..message };
        self.tenant.iter().fold(message, NewMessage::tenant)
    }

    fn options(&self) -> SendOptions {
        let mut options = SendOptions::default();
        (options.priority, options.ttl_millis) = (self.priority, self.ttl.map(millis));
        (options.deliver_at_millis, options.track) = (self.at, self.is_tracked);
        if let Some(delay) = self.delay {
            options = options.delayed(millis(delay));
        }
        options.group.clone_from(&self.group);
        options.key = self.key.clone().map(|key| (key, millis(self.key_window)));
        options
    }
}

impl Sender<'_> {
    /// Queues a message for sending, after all earlier ones.
    async fn enqueue(&self, id: MessageId, body: Vec<u8>) -> Result<Pending<'_>, QueueError> {
        let (message, options) = (self.args.message(body).id(id), self.args.options());
        let counted =
            |all: Vec<Published>| (all[0].accepted, self.topic.as_ref().map(|_| all[0].copies));
        if !self.args.ack.is_empty() {
            let acks =
                self.args.ack.iter().fold(self.client.transaction(), |all, (queue, handle)| {
                    all.settle(queue, *handle, Settlement::Acknowledge)
                });
            let transaction = match &self.topic {
                Some(topic) => acks.publish_with(topic.name(), message, options),
                None => acks.send_with(self.queue.name(), message, options),
            };
            return Ok(Box::pin(async move { transaction.commit().await.map(counted) }));
        }
        if let Some(topic) = &self.topic {
            let pending = topic.enqueue(vec![(message, options)]).await?;
            return Ok(Box::pin(async move { pending.await.map(counted) }));
        }
        let pending = self.queue.enqueue(vec![(message, options)]).await?;
        Ok(Box::pin(async { Ok((pending.await?[0], None)) }))
    }
}

/// The outcome for one message; for a published one, with the number of its copies.
type Answer = Result<(Accepted, Option<u32>), QueueError>;
type Pending<'a> = Pin<Box<dyn Future<Output = Answer> + 'a>>;

fn failure(error: QueueError, id: MessageId) -> Failure {
    match error {
        QueueError::Call(error) => Failure::Send(error, id),
        other => other.into(),
    }
}

pub(super) async fn send(
    client: &Client,
    sending: Sending,
    load: SendInput,
    printer: Printer,
) -> Outcome {
    let body = match load {
        SendInput::One(body) => body,
        SendInput::Lines => return send_lines(client, &sending, printer).await,
    };
    let (sender, args) = (sending.sender(client), &sending.args);
    let id = args.id.unwrap_or_else(|| client.mint_id());
    let answer = async { sender.enqueue(id, body).await?.await };
    let (Accepted { id, sent }, copies) = answer.await.map_err(|error| failure(error, id))?;
    if args.settled {
        let passed = client.wait_until_past(&sent.receipt).await;
        passed
            .map_err(|error| match error {
                OperateError::Call(error) => Failure::Send(error, id),
                other => other.into(),
            })
            .map_err(Failure::of_later_step)?;
    }
    if let Some(time) = args.wait_for_job {
        let waited = super::job::wait(&sender.queue, id.into(), time, printer).await;
        // Most other exit codes would claim that nothing was sent.
        return waited.map_err(|failure| match failure {
            Failure::Job(_) | Failure::Io(_) => failure,
            Failure::Nothing(_) => Failure::InPart(format!(
                "message {id} is stored, and has no record: its key or id is that of an untracked message, or the \
                 queue's `keep_finished` or `keep_dropped` has ended the record"
            )),
            other => Failure::InPart(format!("job {id} is sent, but: {}", other.description())),
        });
    }
    let bounds = stamp_bounds(client).await;
    Ok(print(printer, id, None, (&sent, copies), bounds.as_ref())?)
}

/// Prints a receipt, with its input line number if any.
fn print(
    printer: Printer,
    id: MessageId,
    line: Option<u64>,
    (sent, copies): (&Sent, Option<u32>),
    bounds: Option<&StampBounds>,
) -> io::Result<()> {
    let (position, stamp) = (sent.receipt.position, sent.receipt.stamp);
    let mut value = json!({
        "id": id.to_string(),
        "position": position.to_string(),
        "term": sent.receipt.term.0,
        "stamp": stamp.0,
        // Repeat the timestamp as a string: it exceeds 2^53, above which some JSON parsers round numbers.
        "stamp_text": stamp.0.to_string(),
        "stored_at": format_timestamp(printer.utc(stamp)),
        "stored_at_millis": printer.utc(stamp).millis(),
        "duplicate": sent.duplicate,
    });
    if let Some(line) = line {
        value["line"] = json!(line);
    } else {
        annotate_error_bound(bounds, position.index, &mut value);
    }
    if let Some(copies) = copies {
        value["copies"] = json!(copies);
    }
    let note = match copies {
        _ if sent.duplicate => ", sent before".to_owned(),
        None => String::new(),
        Some(0) => ", and no queue got a copy".to_owned(),
        Some(1) => ", 1 copy".to_owned(),
        Some(copies) => format!(", {copies} copies"),
    };
    printer.print_result(&value, &format!("{id} stored at {position}{note}"))
}

async fn send_lines(client: &Client, sending: &Sending, printer: Printer) -> Outcome {
    let sender = sending.sender(client);
    let mut lines = read_stdin_lines();
    let mut tally = LineOutcomes { printer, ..LineOutcomes::default() };
    let progress = printer.progress(None);
    let mut pending: VecDeque<PendingLine<'_>> = VecDeque::new();
    let (mut number, mut ready) = (0, Vec::new());
    while !tally.is_over || !pending.is_empty() {
        let room = PENDING_MAX - pending.len();
        tokio::select! {
            biased;
            (number, id, answer) = await_oldest(&mut pending), if !pending.is_empty() => {
                tally.record_answer(number, id, answer);
                progress.inc(1);
            }
            count = lines.recv_many(&mut ready, room), if !tally.is_over && room > 0 => {
                tally.is_over = count == 0;
                for (line, id) in ready.drain(..).zip(client.mint_ids(count)) {
                    match line {
                        _ if tally.is_over => break,
                        Err(error) => tally.stop_reading(error),
                        Ok(body) => {
                            number += 1;
                            match sender.enqueue(id, body).await {
                                Ok(answer) => pending.push_back((number, id, answer)),
                                Err(error) => tally.record_answer(number, id, Err(error)),
                            }
                        }
                    }
                }
            }
        }
    }
    progress.finish_and_clear();
    tally.finish(number)
}

/// A line's number, its message id, and its pending result.
type PendingLine<'a> = (u64, MessageId, Pending<'a>);

/// Awaits the oldest result. Cancel-safe: the entry is removed only once it is answered.
async fn await_oldest(pending: &mut VecDeque<PendingLine<'_>>) -> (u64, MessageId, Answer) {
    let Some((number, id, answer)) = pending.front_mut() else {
        return std::future::pending().await;
    };
    let answered = (*number, *id, answer.await);
    pending.pop_front();
    answered
}

/// The outcomes of the lines so far.
#[derive(Default)]
struct LineOutcomes {
    printer: Printer,
    stored: u64,
    /// Numbers of the lines that were rejected or have an unknown outcome.
    missing: Vec<u64>,
    /// The error kind and exit code if no line is stored.
    failure: Option<(ErrorKind, u8)>,
    last_reason: Option<String>,
    input_error: Option<io::Error>,
    /// The error that stopped printing receipts. Sending continues: closed output does not mean that the remaining
    /// lines are unwanted.
    output_error: Option<io::Error>,
    /// Whether sending has ended, so that no further line is sent.
    is_over: bool,
    /// Sending stopped at a failure that would hit later lines too.
    is_cut: bool,
}

impl LineOutcomes {
    fn record_answer(&mut self, line: u64, id: MessageId, answer: Answer) {
        let error = match answer {
            Ok((Accepted { sent, .. }, copies)) => {
                self.stored += 1;
                if self.output_error.is_none() {
                    self.output_error =
                        print(self.printer, id, Some(line), (&sent, copies), None).err();
                }
                return;
            }
            Err(error) => error,
        };
        // An invalid or oversized line affects only itself; any other error would hit later lines too.
        let is_its_own = matches!(
            error,
            QueueError::Call(CallError::Rejected(Rejected::Invalid(_) | Rejected::TooLarge { .. }))
                | QueueError::BadValue(_)
        );
        self.is_over |= !is_its_own;
        self.is_cut |= !is_its_own;
        self.missing.push(line);
        let reason = error.to_string();
        let is_unknown = matches!(error, QueueError::Call(CallError::Unknown(_)));
        let failure = failure(error, id);
        let mut value = failure.to_json();
        value["line"] = json!(line);
        let is_same = self.last_reason.as_ref() == Some(&reason);
        // Many lines may fail for one reason. Print it once, but print every id that a retry may need.
        if !is_same {
            self.printer.print_error(&value, &format!("line {line}: {}", failure.to_text()));
        } else if is_unknown || self.printer.is_json() {
            self.printer
                .print_error(&value, &format!("line {line}: same error; resend with --id {id}"));
        }
        self.last_reason = Some(reason);
        // The exit code for an unknown outcome takes precedence: every other code promises that nothing was stored.
        if is_unknown || self.failure.is_none() {
            self.failure = Some((failure.kind(), failure.exit_code()));
        }
    }

    fn stop_reading(&mut self, error: io::Error) {
        self.is_over = true;
        self.input_error = Some(error);
    }

    /// The overall outcome, after `read` lines were sent or refused.
    fn finish(self, read: u64) -> Outcome {
        let Self { stored, mut missing, failure, input_error, output_error, is_cut, .. } = self;
        let input_code = input_error.as_ref().map(|_| (ErrorKind::Io, EXIT_IO_ERROR));
        let Some(failure) = failure.or(input_code) else {
            return output_error.map_or(Ok(()), |error| Err(error.into()));
        };
        let mut parts = Vec::new();
        if !missing.is_empty() {
            missing.sort_unstable();
            parts.push(match stored {
                0 => format!("none of {read} lines is confirmed as stored"),
                _ => format!(
                    "{stored} of {read} lines are stored, all but line {}",
                    format_number_ranges(&missing)
                ),
            });
        } else if read > 0 {
            parts.push(format!("lines 1 to {read} are stored"));
        }
        if is_cut {
            parts.push(format!("nothing after line {read} was sent"));
        }
        parts.extend(input_error.map(|error| format!("cannot read line {}: {error}", read + 1)));
        let (kind, exit_code) =
            if stored == 0 { failure } else { (ErrorKind::PartialFailure, EXIT_PARTIAL_SUCCESS) };
        Err(Failure::Items { kind, what: parts.join("; "), exit_code })
    }
}

/// Formats ascending numbers, as in `2, 5 to 9`.
fn format_number_ranges(numbers: &[u64]) -> String {
    let runs = numbers.chunk_by(|one, next| one + 1 == *next).map(|run| match run {
        [first, .., last] => format!("{first} to {last}"),
        _ => run[0].to_string(),
    });
    runs.collect::<Vec<String>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_a_row_are_told_as_ranges() {
        assert_eq!(format_number_ranges(&[2]), "2");
        assert_eq!(format_number_ranges(&[1, 2, 3, 5, 7, 8]), "1 to 3, 5, 7 to 8");
    }

    #[test]
    fn one_unknown_line_makes_the_outcome_unknown() {
        let unreached = Rejected::Deadline { timeout: Default::default(), trouble: String::new() };
        let mut tally = LineOutcomes::default();
        tally.record_answer(2, MessageId::default(), Err(QueueError::Call(unreached.into())));
        tally.record_answer(
            1,
            MessageId::default(),
            Err(QueueError::Call(client::Unknown::Closed.into())),
        );
        assert_eq!(tally.finish(2).map_err(|failure| failure.exit_code()), Err(3));
    }
}
