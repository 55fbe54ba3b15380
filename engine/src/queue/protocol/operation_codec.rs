//! The bytes of operations, inquiries and outcomes, and the bounds of their values.
//!
//! ```text
//!  operation   | tag 9 | version 1 | the operation in bincode, its action first |
//!  inquiry     | version 2 | the inquiry in bincode |
//!  outcome     Reply::Moved with the reply | 255 | the outcome in bincode | its details, if any |
//! ```
//!
//! An operation's options stand in the place of its precondition, under a tag that older builds refuse.
//! No encoded [`Reply`] begins with 255. The messages of a send are read in place. Decoding is total.

use super::codec::{
    COMMAND_VERSION, MessageView, SentView, check_count, check_lease, check_queue_name,
    check_retention, check_span,
};
use super::command::{Held, ReceiveMode};
use super::operation::{
    Action, CallId, CallOptions, Inquiry, Operation, Precondition, QueueSettings, SendOptions,
    Settlement,
};
use super::outcome::{Description, Detail, Outcome};
use super::reply::{Invalid, Reply};
use crate::encoding::{self, reader::Reader};
use crate::ids::{LeaseToken, LogIndex};
use crate::limits;
use crate::state_machine::{BodyRef, read_value};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

pub(in crate::queue) const TAG_OPERATION: u8 = 9;
const OPERATION: [u8; 2] = [TAG_OPERATION, COMMAND_VERSION];
/// How an operation with [`Action::Send`] begins.
const SEND: [u8; 3] = [TAG_OPERATION, COMMAND_VERSION, 0];
const INQUIRY: u8 = 2;
const OUTCOME: u8 = 255;

/// A precondition with options. The first three are encoded as the [`Precondition`]s are.
#[derive(Encode, Decode)]
enum Terms {
    None,
    Exists,
    Revision(u64),
    WithOptions(Precondition, Vec<Tagged>),
}

/// A field of [`CallOptions`] that is set.
#[derive(PartialEq, Encode, Decode)]
enum Tagged {
    Once(CallId),
    AsOf(LogIndex),
    Detailed,
    ClearsShare,
    /// The share of the action's settings, whose encoding is older.
    Share(u64),
}

impl CallOptions {
    fn tagged(self, share_bytes: Option<u64>) -> Vec<Tagged> {
        let Self { once, as_of, is_detailed, clears_share } = self;
        let share = [clears_share.then_some(Tagged::ClearsShare), share_bytes.map(Tagged::Share)];
        let detailed = is_detailed.then_some(Tagged::Detailed);
        let older = [once.map(Tagged::Once), as_of.map(Tagged::AsOf), detailed];
        older.into_iter().chain(share).flatten().collect()
    }
}

impl Action {
    fn share_bytes(&self) -> Option<u64> {
        let (Self::Create(settings) | Self::Update(settings)) = self else { return None };
        settings.share_bytes
    }
}

impl Terms {
    /// `None` unless the options are written as this build would write them, for an action that has options: a
    /// send, given as `None`, has none. Puts a share into the action's settings.
    fn split(self, action: Option<&mut Action>) -> Option<(Precondition, CallOptions)> {
        let mut options = CallOptions::default();
        let (precondition, all) = match self {
            Self::None => return Some((Precondition::None, options)),
            Self::Exists => return Some((Precondition::Exists, options)),
            Self::Revision(revision) => return Some((Precondition::Revision(revision), options)),
            Self::WithOptions(precondition, all) => (precondition, all),
        };
        let action = action?;
        for tagged in &all {
            match *tagged {
                Tagged::Once(call) => options.once = Some(call),
                Tagged::AsOf(index) => options.as_of = Some(index),
                Tagged::Detailed => options.is_detailed = true,
                Tagged::ClearsShare => options.clears_share = true,
                Tagged::Share(bytes) => match action {
                    Action::Create(it) | Action::Update(it) => it.share_bytes = Some(bytes),
                    _ => return None,
                },
            }
        }
        (!all.is_empty() && all == options.tagged(action.share_bytes()))
            .then_some((precondition, options))
    }
}

impl Encode for Operation {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { action, queue, precondition, options } = self;
        let tagged = options.tagged(action.share_bytes());
        let terms = match *precondition {
            it if !tagged.is_empty() => Terms::WithOptions(it, tagged),
            Precondition::None => Terms::None,
            Precondition::Exists => Terms::Exists,
            Precondition::Revision(revision) => Terms::Revision(revision),
        };
        (action, queue, terms).encode(encoder)
    }
}

impl<Context> Decode<Context> for Operation {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (mut action, queue, terms): (Action, _, Terms) = Decode::decode(decoder)?;
        let terms = terms.split(Some(&mut action).filter(|it| !matches!(it, Action::Send(_))));
        let (precondition, options) = terms.ok_or(DecodeError::Other("misplaced options"))?;
        Ok(Self { action, queue, precondition, options })
    }
}

bincode::impl_borrow_decode!(Operation);

// Without the share, which travels among an operation's options and a description's details.
impl Encode for QueueSettings {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { retention, grouped, paused, unused_millis_max, attributes, tags, .. } = self;
        (retention, grouped, paused, unused_millis_max, attributes, tags).encode(encoder)
    }
}

impl<Context> Decode<Context> for QueueSettings {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (retention, grouped, paused, unused_millis_max, attributes, tags) =
            Decode::decode(decoder)?;
        let share_bytes = None;
        Ok(Self { retention, grouped, paused, unused_millis_max, attributes, tags, share_bytes })
    }
}

bincode::impl_borrow_decode!(QueueSettings);

// Without the fields that clients of level 7 do not expect.
impl Encode for Description {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { info, settings, revision, created, modified, is_ready, redrives, .. } = self;
        (info, settings, revision, created, modified, is_ready, redrives).encode(encoder)
    }
}

impl<Context> Decode<Context> for Description {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (info, settings, revision, created, modified, is_ready, redrives) =
            Decode::decode(decoder)?;
        let redrive_skipped = Vec::new();
        Ok(Self {
            info,
            settings,
            revision,
            created,
            modified,
            is_ready,
            redrives,
            redrive_skipped,
            state_bytes: None,
        })
    }
}

bincode::impl_borrow_decode!(Description);

impl Operation {
    /// Appends the encoding of this operation: what goes into a block.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&OPERATION);
        encoding::encode_into(self, out);
    }

    /// Decodes an operation, whether or not its values are within their bounds.
    ///
    /// # Errors
    /// [`Invalid::Undecodable`], also for a [`Command`](crate::queue::Command).
    pub fn decode(bytes: &[u8]) -> Result<Self, Invalid> {
        let rest = bytes.strip_prefix(&OPERATION).ok_or(Invalid::Undecodable)?;
        encoding::decode("an operation", rest).map_err(|_| Invalid::Undecodable)
    }

    /// Decodes an operation that acts on a whole queue; `None` for a send, a receive, a settlement, a touch or other bytes.
    #[must_use]
    pub fn of_queue(bytes: &[u8]) -> Option<Self> {
        let operation = (!Self::is_send(bytes)).then(|| Self::decode(bytes).ok())??;
        let is_of_messages = matches!(
            operation.action,
            Action::Send(_) | Action::Receive { .. } | Action::Settle(_) | Action::Touch
        );
        (!is_of_messages).then_some(operation)
    }

    pub(in crate::queue) fn is_send(bytes: &[u8]) -> bool {
        bytes.starts_with(&SEND)
    }
}

impl Inquiry {
    /// The encoding of this inquiry: what goes into a request, in the place of a query.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encoding::encode(&(INQUIRY, self))
    }

    /// Decodes an inquiry; `None` for any other bytes.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        encoding::decode("an inquiry", bytes.strip_prefix(&[INQUIRY])?).ok()
    }
}

impl Outcome {
    /// The outcome that a reply carries, if any.
    #[must_use]
    pub fn of(reply: &Reply) -> Option<Self> {
        Self::with_details_of(reply).map(|(outcome, _)| outcome)
    }

    /// Like [`of`](Self::of), with the details that follow the outcome.
    #[doc(hidden)]
    #[must_use]
    pub fn with_details_of(reply: &Reply) -> Option<(Self, Vec<Detail>)> {
        let Reply::Moved { reply, .. } = reply else { return None };
        let mut rest = reply.strip_prefix(&[OUTCOME])?;
        let (outcome, mut details) = (read_value(&mut rest, "an outcome").ok()?, Vec::new());
        while !rest.is_empty() {
            details.push(read_value(&mut rest, "a detail").ok()?);
        }
        Some((outcome, details))
    }

    /// The reply that carries this outcome, as a client gets it.
    #[must_use]
    pub fn to_reply(&self) -> Reply {
        self.to_reply_with(&[])
    }

    /// Like [`to_reply`](Self::to_reply), with details.
    #[doc(hidden)]
    #[must_use]
    pub fn to_reply_with(&self, details: &[Detail]) -> Reply {
        let mut reply = self.wrapped_with(details);
        reply.forget_moved();
        reply
    }

    /// The reply that carries this outcome and says where its bodies were sent.
    pub(in crate::queue) fn wrapped(&self) -> Reply {
        self.wrapped_with(&[])
    }

    pub(in crate::queue) fn wrapped_with(&self, details: &[Detail]) -> Reply {
        let mut bodies = Vec::new();
        if let Self::Received { handouts, .. } = self {
            let delivered = handouts.iter().map(|handout| handout.delivered);
            bodies.extend(delivered.map(|it| BodyRef { position: it.position, len: it.len }));
        }
        let mut reply = vec![OUTCOME];
        encoding::encode_into(self, &mut reply);
        details.iter().for_each(|detail| encoding::encode_into(detail, &mut reply));
        Reply::Moved { bodies, reply }
    }

    /// Whether these bytes of a [`Reply::Moved`] are an outcome, and not another reply.
    pub(in crate::queue) fn is_in(wrapped: &[u8]) -> bool {
        wrapped.first() == Some(&OUTCOME)
    }
}

impl Reply {
    /// The last delivery, if this answers a receive that leased messages. Decodes no other outcome.
    #[must_use]
    pub fn last_lease(&self) -> Option<Held> {
        /// How [`Outcome::Received`] begins.
        const RECEIVED: [u8; 2] = [OUTCOME, 3];
        let held = if let Self::Received { token, deliveries, .. } = self {
            Held { position: deliveries.last()?.position, token: *token }
        } else if matches!(self, Self::Moved { reply, .. } if reply.starts_with(&RECEIVED))
            && let Outcome::Received { token, handouts, .. } = Outcome::of(self)?
        {
            Held { position: handouts.last()?.delivered.position, token }
        } else {
            return None;
        };
        (held.token != LeaseToken::ZERO).then_some(held)
    }
}

/// An operation whose messages stay where they are.
#[derive(Debug)]
pub(in crate::queue) struct OperationView<'a> {
    pub(in crate::queue) action: ActionView<'a>,
    pub(in crate::queue) queue: &'a str,
    pub(in crate::queue) precondition: Precondition,
    pub(in crate::queue) options: CallOptions,
}

#[derive(Debug)]
pub(in crate::queue) enum ActionView<'a> {
    Send(Vec<Sending<'a>>),
    /// Never a send.
    Other(Action),
}

/// One message of a send.
#[derive(Debug)]
pub(in crate::queue) struct Sending<'a> {
    pub(in crate::queue) sent: SentView<'a>,
    pub(in crate::queue) message: MessageView<'a>,
    pub(in crate::queue) options: SendOptions,
}

impl<'a> OperationView<'a> {
    /// Parses all of `bytes`; [`check`](Self::check) validates the values.
    pub(in crate::queue) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(bytes.strip_prefix(&OPERATION)?);
        let mut action = if let Some(rest) = bytes.strip_prefix(&SEND) {
            reader = Reader(rest);
            // Each message takes some bytes, so the input length bounds this loop, whatever the count.
            let each = (0..reader.number()?).map(|_| Sending::read(bytes, &mut reader));
            ActionView::Send(each.collect::<Option<_>>()?)
        } else {
            let action = read_value(&mut reader.0, "an action").ok();
            ActionView::Other(action.filter(|action| !matches!(action, Action::Send(_)))?)
        };
        let (queue, terms): (_, Terms) = encoding::decode("an operation", reader.0).ok()?;
        let (precondition, options) = terms.split(match &mut action {
            ActionView::Send(_) => None,
            ActionView::Other(action) => Some(action),
        })?;
        Some(Self { action, queue, precondition, options })
    }

    /// Whether builds before [`LEVEL_CALLS`](crate::agreement::LEVEL_CALLS) cannot decode it.
    pub(in crate::queue) fn needs_calls(&self) -> bool {
        let is_new = |(_, settlement): &(Held, Settlement)| {
            matches!(settlement, Settlement::Return | Settlement::Remove | Settlement::Hide { .. })
        };
        self.options != CallOptions::default()
            || matches!(self.action, ActionView::Other(Action::Touch))
            || matches!(&self.action, ActionView::Other(action) if action.share_bytes().is_some())
            || matches!(&self.action, ActionView::Other(Action::Settle(all)) if all.iter().any(is_new))
    }

    /// Whether every name, count, span and size is within its bounds.
    pub(in crate::queue) fn check(&self, body_bytes_max: u32) -> Result<(), Invalid> {
        check_queue_name(self.queue.as_bytes())?;
        match &self.action {
            ActionView::Send(all) => {
                check_count(all.len() as u64, limits::MESSAGES_PER_SEND_MAX)?;
                all.iter().try_for_each(|sending| sending.check(self.queue, body_bytes_max))
            }
            ActionView::Other(action) => check_action(self.queue, action),
        }
    }
}

impl<'a> Sending<'a> {
    fn read(command: &'a [u8], reader: &mut Reader<'a>) -> Option<Self> {
        let start = command.len() - reader.0.len();
        let message = MessageView::read(reader)?;
        let sent = SentView::new(command, start..command.len() - reader.0.len(), &message)?;
        Some(Self { sent, message, options: read_value(&mut reader.0, "options").ok()? })
    }

    fn check(&self, queue: &str, body_bytes_max: u32) -> Result<(), Invalid> {
        let Self { sent, message, options } = self;
        if message.to != queue.as_bytes() {
            return Err(Invalid::Undecodable);
        }
        message.check_with(true, body_bytes_max)?;
        check_at_most(message.headers.count, limits::OPERATION_HEADERS_MAX)?;
        check_at_most(sent.len as usize - message.body.len(), limits::OPERATION_HEADERS_BYTES_MAX)?;
        check_millis(options.delay_millis, 0, limits::DELAY_MILLIS_MAX)?;
        let check_text = |text: &String| check_count(text.len() as u64, limits::KEY_BYTES_MAX);
        options.group.iter().try_for_each(check_text)?;
        options.key.iter().try_for_each(|(key, window_millis)| {
            check_text(key)?;
            check_millis(*window_millis, 1, limits::DELAY_MILLIS_MAX)
        })
    }
}

fn check_action(queue: &str, action: &Action) -> Result<(), Invalid> {
    let check_messages = |count| check_count(count, limits::MESSAGES_PER_RECEIVE_MAX);
    match action {
        Action::Receive { max, mode } => {
            check_messages(u64::from(*max))?;
            match mode {
                ReceiveMode::Take => Ok(()),
                ReceiveMode::Lease { millis } => check_lease(*millis),
            }
        }
        Action::Settle(all) => {
            check_messages(all.len() as u64)?;
            all.iter().try_for_each(|(_, settlement)| match *settlement {
                Settlement::Acknowledge | Settlement::Return | Settlement::Remove => Ok(()),
                Settlement::Hide { millis } => check_span(millis),
                Settlement::Release { delay_millis } => check_span(delay_millis),
                Settlement::Extend { lease_millis } => check_lease(lease_millis),
            })
        }
        Action::Create(settings) | Action::Update(settings) => settings.check(queue),
        Action::StartRedrive { to, per_second } => {
            to.iter().try_for_each(|to| check_queue_name(to.as_bytes()))?;
            per_second.iter().try_for_each(|count| check_messages(u64::from(*count)))
        }
        Action::Send(_)
        | Action::Purge
        | Action::Delete
        | Action::CancelRedrive { .. }
        | Action::Touch => Ok(()),
    }
}

impl QueueSettings {
    pub(in crate::queue) fn check(&self, queue: &str) -> Result<(), Invalid> {
        check_retention(queue, &self.retention)?;
        if self.share_bytes == Some(0) {
            return Err(Invalid::Retention);
        }
        check_millis(self.unused_millis_max.unwrap_or(1), 1, limits::RETENTION_MILLIS_MAX)?;
        let pairs = self.attributes.iter().chain(&self.tags);
        let bytes = pairs.map(|(name, value)| name.len() + value.len()).sum();
        check_at_most(bytes, limits::QUEUE_LABELS_BYTES_MAX)
    }
}

fn check_at_most(count: usize, max: usize) -> Result<(), Invalid> {
    check_count(count.max(1) as u64, max)
}

fn check_millis(millis: u64, min: u64, max: u64) -> Result<(), Invalid> {
    if (min..=max).contains(&millis) { Ok(()) } else { Err(Invalid::Span { millis, max }) }
}
