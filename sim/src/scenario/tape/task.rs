//! Tape (replay script) lines for queue operations and describe-queue requests; [`tape`](super) has the syntax.
//!
//! Such a line, called a task, does not refer to the results of a particular run. Next: `workload::tasks` draws tasks
//! and converts them to requests.

use super::ask::{Id, Limit, parse_millis_after};
use crate::support::line_parser::Words;
use core::fmt;
use queues::{Overflow, Precondition, SendOptions, Settlement};

/// A scripted client operation on one queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Task {
    pub(crate) queue: u64,
    pub(crate) guard: TaskPrecondition,
    pub(crate) call: TaskOptions,
    pub(crate) verb: TaskAction,
}

/// The options of a task's operation.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct TaskOptions {
    /// A number from which the call's idempotency id is derived. Equal numbers give equal ids, even at different
    /// clients.
    pub(crate) once: Option<u8>,
    /// Limits the operation to what existed at an earlier log index, given as a number of entries before the index in
    /// the client's newest send receipt.
    pub(crate) as_of: Option<u64>,
    pub(crate) is_detailed: bool,
}

/// The precondition of a scripted queue operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TaskPrecondition {
    None,
    Exists,
    /// The queue has the revision that the client saw last.
    Unchanged,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum TaskAction {
    Send(Vec<SendSpec>),
    Receive {
        max: u32,
        lease_ms: Option<u64>,
        watch_ms: Option<u64>,
    },
    /// Applies these settlements (acknowledge, release and so on) to the client's leases in the queue, one per lease,
    /// starting with the newest lease.
    Settle(Vec<Settlement>),
    /// Gives back the client's newest leases in the queue, with a reason of this length.
    Nack {
        count: usize,
        delay_ms: u64,
        reason_bytes: usize,
    },
    /// Like `Nack`.
    Reject {
        count: usize,
        reason_bytes: usize,
    },
    RedriveMessage {
        id: Id,
        to: Option<u64>,
    },
    /// These two also name the position in the client's receipt for the id.
    RedriveAt {
        id: Id,
        to: Option<u64>,
    },
    RemoveAt(Id),
    /// Restores this many dropped messages.
    Restore(usize),
    DiscardDropped,
    Touch,
    Purge,
    Create(Settings),
    Update(Settings),
    Delete,
    Redrive {
        to: Option<u64>,
        per_second: Option<u32>,
    },
    /// Cancels the redrive that the client saw last.
    Cancel,
    Describe,
}

/// A message with options.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SendSpec {
    pub(crate) id: Id,
    pub(crate) bytes: u64,
    /// Whether the message has more and longer headers than a plain send command allows.
    pub(crate) is_wide: bool,
    pub(crate) options: SendOptions,
}

const OVERFLOW_WORDS: [(&str, Overflow); 2] =
    [("reject-overflow", Overflow::Reject), ("drop-oldest", Overflow::DropOldest)];

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Settings {
    pub(crate) grouped: bool,
    pub(crate) paused: bool,
    pub(crate) unused_ms: Option<u64>,
    pub(crate) copy_delay_ms: Option<u64>,
    pub(crate) expired_to: Option<u64>,
    pub(crate) abandon_ms: Option<u64>,
    /// The first and the longest delay.
    pub(crate) backoff_ms: Option<(u64, u64)>,
    pub(crate) limit: Option<Limit>,
    /// Counts only beside `limit`.
    pub(crate) second_limit: Option<Limit>,
    pub(crate) share_bytes: Option<u64>,
    /// Whether an update without a quota removes the old one.
    pub(crate) resets_share: bool,
    pub(crate) keep_dropped_ms: Option<u64>,
    pub(crate) overflow: Overflow,
}

impl Task {
    /// Parses the rest of a tape line after the word `on`.
    pub(super) fn read(words: &mut Words<'_>) -> Result<Self, String> {
        let queue = words.number("q")?;
        let guard = TaskPrecondition::read(words);
        let call = TaskOptions {
            once: words.takes("once").then(|| words.number("")).transpose()?,
            as_of: words.takes("as-of").then(|| words.number("")).transpose()?,
            is_detailed: words.takes("detailed"),
        };
        let verb = match words.word("what is done")? {
            "send" => TaskAction::Send(parse_list(words, SendSpec::read)?),
            "receive" => TaskAction::Receive {
                max: words.number("")?,
                lease_ms: maybe_millis(words, "for")?,
                watch_ms: maybe_millis(words, "within")?,
            },
            "settle" => TaskAction::Settle(parse_list(words, read_settlement)?),
            "nack" => TaskAction::Nack {
                count: words.number("")?,
                delay_ms: parse_millis_after(words, "after")?,
                reason_bytes: words.expect("reason").and_then(|()| words.number(""))?,
            },
            "reject" => TaskAction::Reject {
                count: words.number("")?,
                reason_bytes: words.expect("reason").and_then(|()| words.number(""))?,
            },
            "redrive-message" => TaskAction::RedriveMessage {
                id: Id::read(words)?,
                to: words.takes("to").then(|| words.number("q")).transpose()?,
            },
            "redrive-at" => TaskAction::RedriveAt {
                id: Id::read(words)?,
                to: words.takes("to").then(|| words.number("q")).transpose()?,
            },
            "remove-at" => TaskAction::RemoveAt(Id::read(words)?),
            "restore" => TaskAction::Restore(words.number("")?),
            "discard-dropped" => TaskAction::DiscardDropped,
            "touch" => TaskAction::Touch,
            "purge" => TaskAction::Purge,
            "create" => TaskAction::Create(Settings::read(words)?),
            "update" => TaskAction::Update(Settings::read(words)?),
            "delete" => TaskAction::Delete,
            "redrive" => TaskAction::Redrive {
                to: words.takes("to").then(|| words.number("q")).transpose()?,
                per_second: words.takes("rate").then(|| words.number("")).transpose()?,
            },
            "cancel" => TaskAction::Cancel,
            "describe" => TaskAction::Describe,
            word => return Err(words.wrong(&format!("no client knows how to {word:?} a queue"))),
        };
        Ok(Self { queue, guard, call, verb })
    }
}

const PRECONDITION_KEYWORDS: [(&str, TaskPrecondition); 2] =
    [("if-exists", TaskPrecondition::Exists), ("if-unchanged", TaskPrecondition::Unchanged)];

impl TaskPrecondition {
    pub(super) fn read(words: &mut Words<'_>) -> Self {
        PRECONDITION_KEYWORDS
            .iter()
            .find(|(word, _)| words.takes(word))
            .map_or(Self::None, |it| it.1)
    }

    /// The precondition of a client that last saw this revision.
    pub(crate) const fn at_revision(self, revision: u64) -> Precondition {
        match self {
            Self::None => Precondition::None,
            Self::Exists => Precondition::Exists,
            Self::Unchanged => Precondition::Revision(revision),
        }
    }
}

/// The keyword with a space before it, if there is one.
impl fmt::Display for TaskPrecondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = PRECONDITION_KEYWORDS.iter().find(|(_, guard)| guard == self);
        found.map_or(Ok(()), |(word, _)| write!(f, " {word}"))
    }
}

pub(super) fn parse_list<T>(
    words: &mut Words<'_>,
    read: fn(&mut Words<'_>) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let mut all = vec![read(words)?];
    while words.takes("and") {
        all.push(read(words)?);
    }
    Ok(all)
}

fn maybe_millis(words: &mut Words<'_>, word: &str) -> Result<Option<u64>, String> {
    words.clone().takes(word).then(|| parse_millis_after(words, word)).transpose()
}

pub(super) fn read_settlement(words: &mut Words<'_>) -> Result<Settlement, String> {
    Ok(match words.word("a settlement")? {
        "acknowledge" => Settlement::Acknowledge,
        "release" => Settlement::Release { delay_millis: parse_millis_after(words, "after")? },
        "extend" => Settlement::Extend { lease_millis: parse_millis_after(words, "by")? },
        "reject" => Settlement::Reject,
        "return" => Settlement::Return,
        "remove" => Settlement::Remove,
        "hide" => Settlement::Hide { millis: parse_millis_after(words, "for")? },
        word => {
            let known = "acknowledge, release, reject, extend, return, remove or hide";
            return Err(words.wrong(&format!("{word:?} is not {known}")));
        }
    })
}

pub(super) fn settlement_text(settlement: &Settlement) -> String {
    match settlement {
        Settlement::Acknowledge => "acknowledge".to_owned(),
        Settlement::Release { delay_millis } => format!("release after {delay_millis} ms"),
        Settlement::Extend { lease_millis } => format!("extend by {lease_millis} ms"),
        Settlement::Reject => "reject".to_owned(),
        Settlement::Return => "return".to_owned(),
        Settlement::Remove => "remove".to_owned(),
        Settlement::Hide { millis } => format!("hide for {millis} ms"),
        other => unreachable!("no task has {other:?}"),
    }
}

impl SendSpec {
    pub(super) fn read(words: &mut Words<'_>) -> Result<Self, String> {
        let (id, bytes) = (Id::read(words)?, words.maybe_number());
        if bytes.is_some() {
            words.expect("bytes")?;
        }
        let is_wide = words.takes("wide");
        let mut options = SendOptions::default();
        options.delay_millis = maybe_millis(words, "after")?.unwrap_or(0);
        options.deliver_at_millis = maybe_millis(words, "at")?;
        if words.takes("group") {
            options = options.in_group(words.word("a group")?);
        }
        if words.takes("key") {
            options = options.keyed(words.word("a key")?, parse_millis_after(words, "for")?);
        }
        if words.takes("priority") {
            options.priority = words.number("")?;
        }
        options.ttl_millis = maybe_millis(words, "ttl")?;
        Ok(Self { id, bytes: bytes.unwrap_or(0), is_wide, options })
    }

    pub(super) fn text(&self) -> String {
        let Self { id, bytes, is_wide, options } = self;
        let size = text_if(*bytes > 0, format_args!(" {bytes} bytes"));
        format!("{id}{size}{}{}", text_if(*is_wide, format_args!(" wide")), options_text(options))
    }
}

/// Formats the send options that are set, each preceded by a space.
pub(crate) fn options_text(options: &SendOptions) -> String {
    let SendOptions { delay_millis, group, key, priority, ttl_millis, .. } = options;
    let mut text = text_if(*delay_millis > 0, format_args!(" after {delay_millis} ms"));
    text.extend(options.deliver_at_millis.map(|millis| format!(" at {millis} ms")));
    text.extend(group.as_ref().map(|group| format!(" group {group}")));
    text.extend(key.as_ref().map(|(key, millis)| format!(" key {key} for {millis} ms")));
    text += &text_if(*priority > 0, format_args!(" priority {priority}"));
    text.extend(ttl_millis.map(|millis| format!(" ttl {millis} ms")));
    text
}

pub(super) fn text_if(is_there: bool, text: fmt::Arguments<'_>) -> String {
    if is_there { text.to_string() } else { String::new() }
}

impl Settings {
    fn read(words: &mut Words<'_>) -> Result<Self, String> {
        Ok(Self {
            grouped: words.takes("grouped"),
            paused: words.takes("paused"),
            unused_ms: maybe_millis(words, "unused")?,
            copy_delay_ms: maybe_millis(words, "copy-delay")?,
            expired_to: words.takes("expired-to").then(|| words.number("q")).transpose()?,
            abandon_ms: maybe_millis(words, "abandon")?,
            backoff_ms: maybe_millis(words, "backoff")?
                .map(|first| parse_millis_after(words, "to").map(|max| (first, max)))
                .transpose()?,
            limit: words.takes("limit").then(|| Limit::read(words)).transpose()?,
            second_limit: words.takes("and").then(|| Limit::read(words)).transpose()?,
            share_bytes: words.takes("share").then(|| words.number("")).transpose()?,
            keep_dropped_ms: maybe_millis(words, "keep-dropped")?,
            overflow: OVERFLOW_WORDS
                .into_iter()
                .find_map(|(word, policy)| words.takes(word).then_some(policy))
                .unwrap_or_default(),
            resets_share: words.takes("no-share"),
        })
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.grouped { " grouped" } else { "" })?;
        f.write_str(if self.paused { " paused" } else { "" })?;
        self.unused_ms.map_or(Ok(()), |ms| write!(f, " unused {ms} ms"))?;
        self.copy_delay_ms.map_or(Ok(()), |ms| write!(f, " copy-delay {ms} ms"))?;
        self.expired_to.map_or(Ok(()), |to| write!(f, " expired-to q{to}"))?;
        self.abandon_ms.map_or(Ok(()), |ms| write!(f, " abandon {ms} ms"))?;
        self.backoff_ms
            .map_or(Ok(()), |(first, max)| write!(f, " backoff {first} ms to {max} ms"))?;
        self.limit.map_or(Ok(()), |limit| write!(f, " limit {limit}"))?;
        self.limit.and(self.second_limit).map_or(Ok(()), |limit| write!(f, " and {limit}"))?;
        self.share_bytes.map_or(Ok(()), |bytes| write!(f, " share {bytes}"))?;
        self.keep_dropped_ms.map_or(Ok(()), |ms| write!(f, " keep-dropped {ms} ms"))?;
        if let Some((word, _)) = OVERFLOW_WORDS.iter().find(|it| it.1 == self.overflow) {
            write!(f, " {word}")?;
        }
        f.write_str(if self.resets_share { " no-share" } else { "" })
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "q{}{} ", self.queue, self.guard)?;
        let TaskOptions { once, as_of, is_detailed } = self.call;
        once.map_or(Ok(()), |number| write!(f, "once {number} "))?;
        as_of.map_or(Ok(()), |back| write!(f, "as-of {back} "))?;
        f.write_str(if is_detailed { "detailed " } else { "" })?;
        let joined = |all: Vec<String>| all.join(" and ");
        match &self.verb {
            TaskAction::Send(all) => {
                write!(f, "send {}", joined(all.iter().map(SendSpec::text).collect()))
            }
            TaskAction::Receive { max, lease_ms, watch_ms } => {
                write!(f, "receive {max}")?;
                lease_ms.map_or(Ok(()), |ms| write!(f, " for {ms} ms"))?;
                watch_ms.map_or(Ok(()), |ms| write!(f, " within {ms} ms"))
            }
            TaskAction::Settle(all) => {
                write!(f, "settle {}", joined(all.iter().map(settlement_text).collect()))
            }
            TaskAction::Nack { count, delay_ms, reason_bytes } => {
                write!(f, "nack {count} after {delay_ms} ms reason {reason_bytes}")
            }
            TaskAction::Reject { count, reason_bytes } => {
                write!(f, "reject {count} reason {reason_bytes}")
            }
            TaskAction::RedriveMessage { id, to } => {
                write!(f, "redrive-message {id}")?;
                to.map_or(Ok(()), |to| write!(f, " to q{to}"))
            }
            TaskAction::RedriveAt { id, to } => {
                write!(f, "redrive-at {id}")?;
                to.map_or(Ok(()), |to| write!(f, " to q{to}"))
            }
            TaskAction::RemoveAt(id) => write!(f, "remove-at {id}"),
            TaskAction::Restore(count) => write!(f, "restore {count}"),
            TaskAction::DiscardDropped => f.write_str("discard-dropped"),
            TaskAction::Touch => f.write_str("touch"),
            TaskAction::Purge => f.write_str("purge"),
            TaskAction::Create(settings) => write!(f, "create{settings}"),
            TaskAction::Update(settings) => write!(f, "update{settings}"),
            TaskAction::Delete => f.write_str("delete"),
            TaskAction::Redrive { to, per_second } => {
                f.write_str("redrive")?;
                to.map_or(Ok(()), |to| write!(f, " to q{to}"))?;
                per_second.map_or(Ok(()), |rate| write!(f, " rate {rate}"))
            }
            TaskAction::Cancel => f.write_str("cancel"),
            TaskAction::Describe => f.write_str("describe"),
        }
    }
}
