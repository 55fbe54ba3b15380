//! Client operations, with a text form for scripts.
//!
//! Operations do not refer to the results of a particular run: `acknowledge 2` applies to whichever leases the client
//! holds when it is executed. So a shortened script is still valid. Next: [`Generator`](crate::workload::Generator)
//! draws operations and converts them to requests.

use super::task::{Task, TaskAction};
use super::topic_task::TopicTask;
use crate::support::line_parser::Words;
use core::fmt;
use core::str::FromStr;
use engine::ids::MessageId;
use queues::sequence_id::SequenceId;
use queues::{Command, ReceiveMode, Retention};

/// The queue number of the reorder buffer of `q0`; the buffer of `qN` has this number plus N.
pub(crate) const REORDER_BUFFER_NUMBER_BASE: u64 = 1 << 63;

/// An operation of a client. Queues are numbered: `q0`, `q1`, ...
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientOperation {
    /// `send q0 m1.7 120 bytes and q1 m1.8`: messages, with their ids.
    Send(Vec<MessageToSend>),
    /// `lease q0 3 for 200 ms` receives messages with a lease; `take q0 3` receives and deletes them.
    Receive(Receive),
    /// `acknowledge 2`: acknowledges messages that the client holds from one queue.
    Acknowledge {
        /// The maximum number of messages.
        max: u32,
    },
    /// `nack 2 after 100 ms`: releases leased messages for redelivery after a delay.
    Nack {
        /// The maximum number of messages.
        max: u32,
        /// Milliseconds until the messages are available again.
        delay_ms: u64,
    },
    /// `extend 2 by 300 ms`: extends leases that the client holds.
    Extend {
        /// The maximum number of leases.
        max: u32,
        /// The new duration of the leases, in milliseconds.
        lease_ms: u64,
    },
    /// `delete q0 m1.7`.
    Delete {
        /// The queue's number.
        queue: u64,
        /// The message to delete.
        id: Id,
    },
    /// `purge q0`.
    Purge {
        /// The queue's number.
        queue: u64,
    },
    /// `limit q0 to 2 deliveries then q1`, or any other [`Limit`].
    Limit {
        /// The queue's number.
        queue: u64,
        /// Replaces the queue's previous limit.
        limit: Limit,
    },
    /// `get q0 m1.7`.
    Get {
        /// The queue's number.
        queue: u64,
        /// The message to look up.
        id: Id,
    },
    /// `browse q0 5`, or `browse-on q0 5` to start after the client's latest leased message.
    Browse {
        /// The queue's number.
        queue: u64,
        /// The maximum number of messages.
        max: u32,
        /// Whether to start after the client's latest leased message.
        is_further: bool,
    },
    /// `list`: lists all queues, page by page.
    List,
    /// `watch 200 ms then take q0 3`: waits until there is something to receive.
    Watch {
        /// The longest wait, in milliseconds.
        timeout_ms: u64,
        /// The receive that follows.
        then: Receive,
    },
    /// `leave`: the client replaces its session with a new one.
    Leave,
    /// `resume`: the client crashes, and resumes its session with all unanswered commands.
    Resume,
    /// A line that begins with `on`; see [`tape`](crate::scenario::tape).
    Queue(Task),
    /// A line that begins with `topic` or `transact`.
    Topic(TopicTask),
}

/// A message id, named after the client that generated it: `m1.7` is the seventh of client 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Id {
    /// The number of the client that generated the id.
    pub client: u64,
    /// The id's sequence number at that client, from 1.
    pub ordinal: u64,
}

/// The ordinals from this one on stand for sequence ids.
pub(crate) const SEQUENCE_ORDINAL_MIN: u64 = 2_000_000_000;
/// The number of ids that share a sequence.
const SEQUENCE_LEN: u64 = 32;
/// A sequence begins here, so that its ordinals wrap around.
const SEQUENCE_START: u16 = SequenceId::ORDINALS - 4;

impl Id {
    /// The id as it is sent to nodes.
    #[must_use]
    pub fn minted(self) -> MessageId {
        let Some(number) = self.ordinal.checked_sub(SEQUENCE_ORDINAL_MIN) else {
            return mint(self.client, self.ordinal);
        };
        // The fields avoid the fixed bits of a sequence id.
        let first =
            mint(self.client << 16, (number / SEQUENCE_LEN) << 28 | u64::from(SEQUENCE_START));
        SequenceId::from_random(first).plus((number % SEQUENCE_LEN) as usize).encode()
    }

    /// The inverse of [`minted`](Self::minted).
    pub(crate) fn of(id: MessageId) -> Self {
        let sequence = SequenceId::decode(id);
        let bits = u128::from_be_bytes(sequence.map_or(id, |it| it.prefix).0);
        let (client, ordinal) = ((bits >> 64) as u64, bits as u64);
        let Some(sequence) = sequence else { return Self { client, ordinal } };
        let steps = sequence.ordinal.wrapping_sub(SEQUENCE_START) % SequenceId::ORDINALS;
        let first = SEQUENCE_ORDINAL_MIN + (ordinal << 2 >> 30) * SEQUENCE_LEN;
        Self { client: client >> 16, ordinal: first + u64::from(steps) }
    }

    pub(super) fn read(words: &mut Words<'_>) -> Result<Self, String> {
        let word = words.word("a message's id")?;
        let parts = word.strip_prefix('m').and_then(|parts| parts.split_once('.'));
        let id = parts.and_then(|(client, ordinal)| {
            Some(Self { client: client.parse().ok()?, ordinal: ordinal.parse().ok()? })
        });
        id.ok_or_else(|| words.wrong(&format!("{word:?} is no id of a message, as m0.1 is")))
    }
}

/// The id of a client's `ordinal`th message.
#[must_use]
pub fn mint(client: u64, ordinal: u64) -> MessageId {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&client.to_be_bytes());
    id[8..].copy_from_slice(&ordinal.to_be_bytes());
    MessageId(id)
}

/// A message to be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageToSend {
    /// The number of the destination queue.
    pub queue: u64,
    /// The message's id, possibly a duplicate.
    pub id: Id,
    /// Length of its body.
    pub bytes: u64,
}

/// The parameters of a receive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Receive {
    /// The queue's number.
    pub queue: u64,
    /// The maximum number of messages.
    pub max: u32,
    /// The lease's duration in milliseconds; `None` to receive and delete at once.
    pub lease_ms: Option<u64>,
}

impl Receive {
    /// The command that is sent to nodes.
    #[must_use]
    pub fn command(self) -> Command {
        let mode = match self.lease_ms {
            Some(millis) => ReceiveMode::Lease { millis },
            None => ReceiveMode::Take,
        };
        Command::Receive { queue: queue_name(self.queue), max: self.max, mode }
    }

    fn read(words: &mut Words<'_>, is_lease: bool) -> Result<Self, String> {
        let (queue, max) = (words.number("q")?, words.number("")?);
        let lease_ms = if is_lease { Some(parse_millis_after(words, "for")?) } else { None };
        Ok(Self { queue, max, lease_ms })
    }
}

/// A retention limit of a queue. In a scenario a queue has at most one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    /// `2 deliveries then q1`: the delivery limit and the dead-letter queue. Without `then`, messages are dropped.
    Deliveries(u32, Option<u64>),
    /// `20 messages`: the maximum number of messages.
    Messages(u64),
    /// `5000 bytes`: the maximum total size of the queue's messages.
    Bytes(u64),
    /// `500 ms`: the maximum age of a message.
    Millis(u64),
}

impl Limit {
    /// The limit as it is sent to nodes.
    #[must_use]
    pub fn retention(self) -> Retention {
        self.added_to(Retention::default())
    }

    pub(crate) fn added_to(self, others: Retention) -> Retention {
        match self {
            Self::Deliveries(max, then) => {
                Retention { max_deliveries: Some(max), dead_letter: then.map(queue_name), ..others }
            }
            Self::Messages(max) => Retention { max_messages: Some(max), ..others },
            Self::Bytes(max) => Retention { max_bytes: Some(max), ..others },
            Self::Millis(max) => Retention { max_age_millis: Some(max), ..others },
        }
    }

    pub(super) fn read(words: &mut Words<'_>) -> Result<Self, String> {
        let max: u64 = words.number("")?;
        Ok(match words.word("what there is a limit of")? {
            "deliveries" => {
                let max = u32::try_from(max).map_err(|_| words.wrong("these are too many"))?;
                let then = if words.takes("then") { Some(words.number("q")?) } else { None };
                Self::Deliveries(max, then)
            }
            "messages" => Self::Messages(max),
            "bytes" => Self::Bytes(max),
            "ms" => Self::Millis(max),
            word => return Err(words.wrong(&format!("queues have no limit of {word:?}"))),
        })
    }
}

/// The name of a numbered queue.
#[must_use]
pub fn queue_name(queue: u64) -> String {
    format!("q{queue}")
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{}.{}", self.client, self.ordinal)
    }
}

impl fmt::Display for MessageToSend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "q{} {}", self.queue, self.id)?;
        if self.bytes > 0 { write!(f, " {} bytes", self.bytes) } else { Ok(()) }
    }
}

impl fmt::Display for Receive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { queue, max, lease_ms } = self;
        match lease_ms {
            Some(lease_ms) => write!(f, "lease q{queue} {max} for {lease_ms} ms"),
            None => write!(f, "take q{queue} {max}"),
        }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deliveries(max, None) => write!(f, "{max} deliveries"),
            Self::Deliveries(max, Some(then)) => write!(f, "{max} deliveries then q{then}"),
            Self::Messages(max) => write!(f, "{max} messages"),
            Self::Bytes(max) => write!(f, "{max} bytes"),
            Self::Millis(max) => write!(f, "{max} ms"),
        }
    }
}

impl fmt::Display for ClientOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Send(letters) => {
                let letters: Vec<String> = letters.iter().map(ToString::to_string).collect();
                write!(f, "send {}", letters.join(" and "))
            }
            Self::Receive(receive) => write!(f, "{receive}"),
            Self::Acknowledge { max } => write!(f, "acknowledge {max}"),
            Self::Nack { max, delay_ms } => write!(f, "nack {max} after {delay_ms} ms"),
            Self::Extend { max, lease_ms } => write!(f, "extend {max} by {lease_ms} ms"),
            Self::Delete { queue, id } => write!(f, "delete q{queue} {id}"),
            Self::Purge { queue } => write!(f, "purge q{queue}"),
            Self::Limit {
                queue: room @ REORDER_BUFFER_NUMBER_BASE..,
                limit: Limit::Millis(window_ms),
            } => {
                write!(f, "order q{} within {window_ms} ms", room - REORDER_BUFFER_NUMBER_BASE)
            }
            Self::Limit { queue, limit } => write!(f, "limit q{queue} to {limit}"),
            Self::Get { queue, id } => write!(f, "get q{queue} {id}"),
            Self::Browse { queue, max, is_further: false } => write!(f, "browse q{queue} {max}"),
            Self::Browse { queue, max, is_further: true } => write!(f, "browse-on q{queue} {max}"),
            Self::List => f.write_str("list"),
            Self::Watch { timeout_ms, then } => write!(f, "watch {timeout_ms} ms then {then}"),
            Self::Leave => f.write_str("leave"),
            Self::Resume => f.write_str("resume"),
            Self::Queue(task) => write!(f, "on {task}"),
            Self::Topic(task) => write!(f, "{task}"),
        }
    }
}

impl MessageToSend {
    fn read(words: &mut Words<'_>) -> Result<Self, String> {
        let (queue, id) = (words.number("q")?, Id::read(words)?);
        let bytes = words.maybe_number();
        if bytes.is_some() {
            words.expect("bytes")?;
        }
        Ok(Self { queue, id, bytes: bytes.unwrap_or(0) })
    }
}

pub(super) fn parse_millis_after(words: &mut Words<'_>, preposition: &str) -> Result<u64, String> {
    let millis = words.number_after(preposition)?;
    words.expect("ms")?;
    Ok(millis)
}

impl ClientOperation {
    /// `order q0 within 200 ms`: the queue delivers in the order of `sent_at`, or in log order if the window is 0 ms.
    /// As in the engine, the reordering window is stored as the age limit of the queue's reorder buffer.
    #[must_use]
    pub fn order(queue: u64, window_ms: u64) -> Self {
        Self::Limit { queue: REORDER_BUFFER_NUMBER_BASE | queue, limit: Limit::Millis(window_ms) }
    }

    pub(crate) fn is_read(&self) -> bool {
        match self {
            Self::Queue(task) => task.verb == TaskAction::Describe,
            Self::Topic(task) => task.is_read(),
            other => matches!(other, Self::Get { .. } | Self::Browse { .. } | Self::List),
        }
    }

    /// Parses one operation, and leaves the remaining words of the line.
    ///
    /// # Errors
    /// The words are not an operation.
    pub fn read(words: &mut Words<'_>) -> Result<Self, String> {
        if matches!(words.clone().word("what is asked")?, "topic" | "transact") {
            return Ok(Self::Topic(TopicTask::read(words)?));
        }
        Ok(match words.word("what is asked")? {
            "send" => {
                let mut letters = vec![MessageToSend::read(words)?];
                while words.takes("and") {
                    letters.push(MessageToSend::read(words)?);
                }
                Self::Send(letters)
            }
            "lease" => Self::Receive(Receive::read(words, true)?),
            "take" => Self::Receive(Receive::read(words, false)?),
            "acknowledge" => Self::Acknowledge { max: words.number("")? },
            "nack" => {
                Self::Nack { max: words.number("")?, delay_ms: parse_millis_after(words, "after")? }
            }
            "extend" => {
                Self::Extend { max: words.number("")?, lease_ms: parse_millis_after(words, "by")? }
            }
            "delete" => Self::Delete { queue: words.number("q")?, id: Id::read(words)? },
            "purge" => Self::Purge { queue: words.number("q")? },
            "limit" => {
                let queue = words.number("q")?;
                words.expect("to")?;
                Self::Limit { queue, limit: Limit::read(words)? }
            }
            "order" => Self::order(words.number("q")?, parse_millis_after(words, "within")?),
            "get" => Self::Get { queue: words.number("q")?, id: Id::read(words)? },
            word @ ("browse" | "browse-on") => Self::Browse {
                queue: words.number("q")?,
                max: words.number("")?,
                is_further: word == "browse-on",
            },
            "on" => Self::Queue(Task::read(words)?),
            "list" => Self::List,
            "watch" => {
                let timeout_ms = words.number("")?;
                words.expect("ms")?;
                words.expect("then")?;
                let is_lease = match words.word("what is received")? {
                    "lease" => true,
                    "take" => false,
                    word => return Err(words.wrong(&format!("{word:?} is no lease and no take"))),
                };
                Self::Watch { timeout_ms, then: Receive::read(words, is_lease)? }
            }
            "leave" => Self::Leave,
            "resume" => Self::Resume,
            word => return Err(words.wrong(&format!("no client knows how to {word:?}"))),
        })
    }
}

impl FromStr for ClientOperation {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let mut words = Words::of(line);
        let ask = Self::read(&mut words)?;
        words.end()?;
        Ok(ask)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_read_back_as_it_was_written() {
        for line in [
            "send q0 m1.7",
            "send q0 m1.7 120 bytes and q1 m1.8 and q0 m0.1 3 bytes",
            "lease q0 3 for 200 ms",
            "take q2 3",
            "acknowledge 2",
            "nack 2 after 100 ms",
            "extend 1 by 300 ms",
            "delete q0 m1.7",
            "purge q0",
            "limit q0 to 2 deliveries",
            "limit q0 to 2 deliveries then q1",
            "limit q0 to 20 messages",
            "limit q0 to 5000 bytes",
            "limit q0 to 500 ms",
            "order q1 within 200 ms",
            "get q0 m1.7",
            "browse q0 5",
            "browse-on q0 5",
            "list",
            "watch 200 ms then take q0 3",
            "watch 200 ms then lease q0 3 for 5 ms",
            "leave",
            "resume",
            "on q0 send m0.3 9 bytes wide after 5 ms group a key k for 50 ms and m0.4",
            "on q1 if-exists receive 3 for 200 ms within 50 ms",
            "on q1 settle acknowledge and release after 0 ms and extend by 9 ms",
            "on q0 if-unchanged update grouped paused unused 300 ms limit 2 deliveries then q1",
            "on q0 redrive to q1 rate 5",
            "on q0 send m0.3 priority 2 ttl 50 ms",
            "on q0 create copy-delay 5 ms expired-to q1 abandon 300 ms limit 500 ms",
            "topic t0 if-unchanged once 2 update limit 20 messages",
            "topic t0 subscribe q1 match a.# where class is paid and kind absent any since last 5 ms",
            "topic t0 change t1 filter paid fallback q2 wrapped outlives",
            "topic t0 seek q1 receipt purge",
            "topic t1 all-subscriptions",
            "transact once 1 settle acknowledge and return twice",
            "transact send q0 if-exists m0.1 9 bytes and t0 m0.2 priority 1 subject a.b class paid",
        ] {
            assert_eq!(
                line.parse::<ClientOperation>().map(|ask| ask.to_string()),
                Ok(line.to_owned())
            );
        }
    }

    #[test]
    fn what_is_no_operation_is_refused_with_its_line() {
        for line in [
            "",
            "sing",
            "send q0",
            "send m1.7 q0",
            "take q0",
            "lease q0 3",
            "list all",
            "on q0 sing",
            "topic t0 sing",
            "transact send m0.1",
        ] {
            let error = line.parse::<ClientOperation>().expect_err(line);
            assert!(error.starts_with(&format!("{line:?}: ")), "{error}");
        }
    }

    #[test]
    fn a_watch_is_followed_by_a_receive_and_nothing_else() {
        assert!("watch 200 ms then browse q0 3".parse::<ClientOperation>().is_err());
    }
}
