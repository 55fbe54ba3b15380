//! Names of messages, and the tape lines for messages that are lost, late or duplicated.
//!
//! Defines the text form of a message's name: `n1>n3 append 17` is the seventeenth append that node 1 sends to node 3.
//! A name says nothing of when or why a message was sent, and so survives changes of the code and of the scenario
//! around it. Next: `lockstep::network` decides which messages are lost or delayed.

use crate::support::line_parser::Words;
use core::fmt;
use core::str::FromStr;
use engine::raft::Body;

/// The sender or receiver of a network message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Address {
    /// A node.
    Node(u64),
    /// A client.
    Client(u64),
    /// The operator.
    Operator,
}

impl Address {
    /// A unique number for this address.
    const fn number(self) -> u64 {
        match self {
            Self::Node(node) => node << 2,
            Self::Client(client) => client << 2 | 1,
            Self::Operator => 2,
        }
    }

    fn read(text: &str) -> Option<Self> {
        if text == "op" {
            return Some(Self::Operator);
        }
        let node = text.strip_prefix('n').and_then(|number| number.parse().ok());
        let client = text.strip_prefix('c').and_then(|number| number.parse().ok());
        node.map(Self::Node).or(client.map(Self::Client))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "n{node}"),
            Self::Client(client) => write!(f, "c{client}"),
            Self::Operator => f.write_str("op"),
        }
    }
}

/// The kind of a message. The discriminants seed random streams, so never change or reuse one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// From a client or the operator to a node.
    Request = 1,
    /// A client closes its connection to a node.
    Goodbye = 2,
    /// From a node to a client or the operator.
    Answer = 3,
    /// [`Body::PreVoteRequest`]; this and all later kinds are messages between nodes.
    PreVote = 4,
    /// [`Body::PreVoteResponse`].
    PreVoted = 5,
    /// [`Body::VoteRequest`].
    Vote = 6,
    /// [`Body::VoteResponse`].
    Voted = 7,
    /// [`Body::Append`].
    Append = 8,
    /// [`Body::AppendResponse`].
    Appended = 9,
    /// [`Body::Snapshot`].
    Snapshot = 10,
    /// [`Body::SnapshotResponse`].
    Installed = 11,
    /// [`Body::TimeoutNow`].
    TimeoutNow = 12,
    /// [`Body::ReadRequest`].
    Read = 13,
    /// [`Body::ReadResponse`].
    MayRead = 14,
    /// [`Body::Removed`].
    Removed = 15,
    /// [`Body::RecordsRequest`].
    Fetch = 16,
    /// [`Body::Records`].
    Fetched = 17,
    /// [`Body::OlderCopy`].
    OlderCopy = 18,
    /// [`Body::Vouched`].
    Vouched = 19,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 19] = [
        Self::Request,
        Self::Goodbye,
        Self::Answer,
        Self::PreVote,
        Self::PreVoted,
        Self::Vote,
        Self::Voted,
        Self::Append,
        Self::Appended,
        Self::Snapshot,
        Self::Installed,
        Self::TimeoutNow,
        Self::Read,
        Self::MayRead,
        Self::Removed,
        Self::Fetch,
        Self::Fetched,
        Self::OlderCopy,
        Self::Vouched,
    ];

    /// The kind of a message between nodes.
    #[must_use]
    pub const fn of(body: &Body) -> Self {
        match body {
            Body::PreVoteRequest { .. } => Self::PreVote,
            Body::PreVoteResponse { .. } => Self::PreVoted,
            Body::VoteRequest { .. } => Self::Vote,
            Body::VoteResponse { .. } => Self::Voted,
            Body::Append { .. } => Self::Append,
            Body::AppendResponse { .. } => Self::Appended,
            Body::Snapshot { .. } => Self::Snapshot,
            Body::SnapshotResponse { .. } => Self::Installed,
            Body::TimeoutNow => Self::TimeoutNow,
            Body::ReadRequest { .. } => Self::Read,
            Body::ReadResponse { .. } => Self::MayRead,
            Body::Removed { .. } => Self::Removed,
            Body::RecordsRequest { .. } => Self::Fetch,
            Body::Records { .. } => Self::Fetched,
            Body::OlderCopy { .. } => Self::OlderCopy,
            Body::Vouched { .. } => Self::Vouched,
        }
    }

    /// The name of this kind of message in a tape (replay script).
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Goodbye => "goodbye",
            Self::Answer => "answer",
            Self::PreVote => "pre-vote",
            Self::PreVoted => "pre-voted",
            Self::Vote => "vote",
            Self::Voted => "voted",
            Self::Append => "append",
            Self::Appended => "appended",
            Self::Snapshot => "snapshot",
            Self::Installed => "installed",
            Self::TimeoutNow => "timeout-now",
            Self::Read => "read",
            Self::MayRead => "may-read",
            Self::Removed => "removed",
            Self::Fetch => "fetch",
            Self::Fetched => "fetched",
            Self::OlderCopy => "older-copy",
            Self::Vouched => "vouched",
        }
    }
}

/// Identifies a network message by its sender, receiver, kind and sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MessageName {
    /// The sender of the message.
    pub from: Address,
    /// The receiver of the message.
    pub to: Address,
    /// The kind of the message.
    pub kind: Kind,
    /// Its number among the messages of this kind on this link, from 1.
    pub ordinal: u64,
}

impl MessageName {
    fn read(words: &mut Words<'_>) -> Result<Self, String> {
        let way = words.word("a way")?;
        let ends = way
            .split_once('>')
            .and_then(|(from, to)| Some((Address::read(from)?, Address::read(to)?)));
        let (from, to) = ends.ok_or_else(|| words.wrong(&format!("{way:?} is no way")))?;
        let word = words.word("the kind of a message")?;
        let kind = Kind::ALL.into_iter().find(|kind| kind.word() == word);
        let kind = kind.ok_or_else(|| words.wrong(&format!("{word:?} is no kind of a message")))?;
        Ok(Self { from, to, kind, ordinal: words.number("")? })
    }

    /// The sender, receiver, kind and sequence number as integers, to seed
    /// [`Stream::decision`](crate::streams::Stream::decision).
    #[must_use]
    pub const fn numbers(&self) -> [u64; 4] {
        [self.from.number(), self.to.number(), self.kind as u64, self.ordinal]
    }
}

impl fmt::Display for MessageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}>{} {} {}", self.from, self.to, self.kind.word(), self.ordinal)
    }
}

/// The extra delays of a message and its duplicate, in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageDeliveryDelays {
    /// Extra delay of the original; `None` if it is lost.
    pub first: Option<u64>,
    /// Extra delay of the duplicate; `None` if there is none.
    pub copy: Option<u64>,
}

impl MessageDeliveryDelays {
    /// The message arrives once, without extra delay.
    pub const CALM: Self = Self { first: Some(0), copy: None };
}

/// `n1>n3 append 17 lost`: a fault of one message. It is `lost`, `late 300 us`, duplicated (`again`), or duplicated
/// with a delay (`again late 300 us`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageFate {
    /// The affected message.
    pub name: MessageName,
    /// Whether the message is lost, delayed or duplicated.
    pub fate: MessageDeliveryDelays,
}

impl fmt::Display for MessageFate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, fate: MessageDeliveryDelays { first, copy } } = self;
        write!(f, "{name}")?;
        // If only the duplicate arrives, print it as the original: the receiver cannot tell them apart.
        let (first, copy) = if first.is_none() { (copy, &None) } else { (first, copy) };
        match first {
            None => f.write_str(" lost")?,
            Some(0) => {}
            Some(late_us) => write!(f, " late {late_us} us")?,
        }
        match copy {
            None => Ok(()),
            Some(0) => f.write_str(" again"),
            Some(late_us) => write!(f, " again late {late_us} us"),
        }
    }
}

fn read_delay_us(words: &mut Words<'_>) -> Result<u64, String> {
    if !words.takes("late") {
        return Ok(0);
    }
    let late_us = words.number("")?;
    words.expect("us")?;
    Ok(late_us)
}

impl FromStr for MessageFate {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let mut words = Words::of(line);
        let name = MessageName::read(&mut words)?;
        let fate = if words.takes("lost") {
            MessageDeliveryDelays { first: None, copy: None }
        } else {
            let first = Some(read_delay_us(&mut words)?);
            let copy = if words.takes("again") { Some(read_delay_us(&mut words)?) } else { None };
            MessageDeliveryDelays { first, copy }
        };
        words.end()?;
        Ok(Self { name, fate })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_read_back_as_it_was_written() {
        for line in [
            "n1>n3 append 17 lost",
            "c0>n3 request 1 late 300 us",
            "n3>op answer 2 again",
            "n3>n2 voted 2 again late 5 us",
            "n3>n2 pre-vote 2 late 7 us again late 5 us",
        ] {
            assert_eq!(line.parse::<MessageFate>().map(|it| it.to_string()), Ok(line.to_owned()));
        }
        for kind in Kind::ALL {
            let line = format!("n1>n2 {} 1 lost", kind.word());
            assert_eq!(line.parse::<MessageFate>().map(|it| it.name.kind), Ok(kind));
        }
    }
}
