//! Encodes and decodes operations and inquiries. The messages of a send are read in place. Decoding never panics,
//! whatever the input.
//!
//! ```text
//!  operation   | tag 9 | version 1 | the operation in bincode, its action first |
//!  inquiry     | version 2 or 3 | the inquiry in bincode |
//! ```
//!
//! An operation's options are encoded in the precondition's field, under a tag that older builds refuse.

use super::consent::Consent;
use super::inquiry::Inquiry;
use super::invalid::Invalid;
use super::operation::{
    Action, CallId, CallOptions, Operation, Precondition, SendOptions, Settlement,
};
use super::outcome::Description;
use super::request::{
    CallParameters, LeaseSettlements, MessageWithOptions, Request, RequestKind, SendMessages,
};
use super::settings::{Overflow, Setting};
use alloc::vec::Vec;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use engine::agreement::{
    LEVEL_DELIVERY_CONTRACT, LEVEL_DROPPED_MESSAGES, LEVEL_IDEMPOTENT_CALLS, LEVEL_OPERATIONS,
    LEVEL_SAFE_DEFAULTS,
};
use engine::encoding;
use engine::encoding::reader::Reader;
use engine::ids::LogIndex;
use engine::state_machine::read_value;

pub(crate) const TAG_OPERATION: u8 = 9;
const OPERATION_PREFIX: [u8; 2] = [TAG_OPERATION, 1];
/// The first bytes of an encoded operation with [`Action::Send`].
const SEND_PREFIX: [u8; 3] = [TAG_OPERATION, 1, 0];
/// The variant tag of [`Action::Schedule`].
const SCHEDULE_TAG: u8 = 15;
const INQUIRY_VERSION: u8 = 2;
/// Without it, nodes of 0.1.3 omit from some answers what level 10 has added.
const INQUIRY_VERSION_OF_LEVEL_10: u8 = 3;

/// The encoding of a precondition and options. The first three variants encode exactly like those of [`Precondition`].
#[derive(Encode, Decode)]
enum EncodedCallParameters {
    None,
    Exists,
    Revision(u64),
    WithOptions(Precondition, Vec<TaggedOption>),
}

/// One field of [`CallOptions`] with a non-default value, as it is encoded.
#[derive(PartialEq, Encode, Decode)]
enum TaggedOption {
    Once(CallId),
    AsOf(LogIndex),
    Detailed,
    Resets(u32),
    /// A tagged queue setting of a create or update action.
    Setting(Setting),
    /// The priority of the message with this ordinal in a send.
    Priority(u32, u8),
    /// The time to live of the message with this ordinal in a send.
    TimeToLive(u32, u64),
    /// The delivery date of the message with this ordinal in a send.
    DeliverAt(u32, u64),
    Consent(Consent),
    /// The message with this ordinal in a send is a job.
    Track(u32),
}

impl TaggedOption {
    /// The options of a send's messages that their positional encoding omits.
    fn of_messages<'a>(all: impl Iterator<Item = &'a SendOptions>) -> impl Iterator<Item = Self> {
        (0..).zip(all).flat_map(|(at, options)| {
            let priority = (options.priority > 0).then_some(Self::Priority(at, options.priority));
            let ttl = options.ttl_millis.map(|it| Self::TimeToLive(at, it));
            priority
                .into_iter()
                .chain(ttl)
                .chain(options.deliver_at_millis.map(|it| Self::DeliverAt(at, it)))
                .chain(options.track.then_some(Self::Track(at)))
        })
    }
}

impl CallOptions {
    fn to_tagged_options(self, action: &Action) -> Vec<TaggedOption> {
        let Self { once, as_of, is_detailed, resets, consent } = self;
        let mut all = Vec::new();
        all.extend(once.map(TaggedOption::Once));
        all.extend(as_of.map(TaggedOption::AsOf));
        all.extend(is_detailed.then_some(TaggedOption::Detailed));
        all.extend((resets != 0).then_some(TaggedOption::Resets(resets)));
        all.extend(consent.map(TaggedOption::Consent));
        if let Action::Create(settings) | Action::Update(settings) = action {
            let tagged = settings.non_default_tagged_settings();
            all.extend(tagged.into_iter().map(TaggedOption::Setting));
        } else if let Action::Send(messages) = action {
            all.extend(TaggedOption::of_messages(messages.iter().map(|(_, options)| options)));
        }
        all
    }
}

impl EncodedCallParameters {
    fn split(self) -> Option<(Precondition, Vec<TaggedOption>)> {
        match self {
            Self::None => Some((Precondition::None, Vec::new())),
            Self::Exists => Some((Precondition::Exists, Vec::new())),
            Self::Revision(revision) => Some((Precondition::Revision(revision), Vec::new())),
            Self::WithOptions(precondition, all) => {
                (!all.is_empty()).then_some((precondition, all))
            }
        }
    }

    /// The precondition of a send. Puts the tagged options of its messages into `messages`. Returns `None` if there are
    /// other options, or they are not canonically encoded.
    fn into_precondition_of_send<M>(
        self,
        messages: &mut [M],
        options_of: fn(&mut M) -> &mut SendOptions,
    ) -> Option<Precondition> {
        let (precondition, all) = self.split()?;
        for tagged in &all {
            match *tagged {
                TaggedOption::Priority(at, priority) => {
                    options_of(messages.get_mut(at as usize)?).priority = priority;
                }
                TaggedOption::TimeToLive(at, millis) => {
                    options_of(messages.get_mut(at as usize)?).ttl_millis = Some(millis);
                }
                TaggedOption::DeliverAt(at, millis) => {
                    options_of(messages.get_mut(at as usize)?).deliver_at_millis = Some(millis);
                }
                TaggedOption::Track(at) => options_of(messages.get_mut(at as usize)?).track = true,
                _ => return None,
            }
        }
        let canonical = TaggedOption::of_messages(messages.iter_mut().map(|it| &*options_of(it)));
        (all.is_empty() || canonical.eq(all)).then_some(precondition)
    }

    /// Splits into precondition and options. Returns `None` if the options are not canonically encoded, or do not
    /// belong to the action. Puts tagged settings and the options of messages into the action.
    fn into_precondition_and_options(
        self,
        action: &mut Action,
    ) -> Option<(Precondition, CallOptions)> {
        let mut options = CallOptions::default();
        if let Action::Send(all) = action {
            return Some((self.into_precondition_of_send(all, |it| &mut it.1)?, options));
        }
        let (precondition, all) = self.split()?;
        for tagged in &all {
            match *tagged {
                TaggedOption::Once(call) => options.once = Some(call),
                TaggedOption::AsOf(index) => options.as_of = Some(index),
                TaggedOption::Detailed => options.is_detailed = true,
                TaggedOption::Resets(tags) => options.resets = tags & Setting::ALL,
                TaggedOption::Consent(consent) => options.consent = Some(consent),
                TaggedOption::Setting(ref setting) => match action {
                    Action::Create(it) | Action::Update(it) => it.set(setting.clone()),
                    _ => return None,
                },
                TaggedOption::Priority(..)
                | TaggedOption::TimeToLive(..)
                | TaggedOption::DeliverAt(..)
                | TaggedOption::Track(_) => return None,
            }
        }
        (all.is_empty() || all == options.to_tagged_options(action))
            .then_some((precondition, options))
    }
}

impl Encode for Operation {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { action, queue, precondition, options } = self;
        let tagged = options.to_tagged_options(action);
        let terms = match *precondition {
            it if !tagged.is_empty() => EncodedCallParameters::WithOptions(it, tagged),
            Precondition::None => EncodedCallParameters::None,
            Precondition::Exists => EncodedCallParameters::Exists,
            Precondition::Revision(revision) => EncodedCallParameters::Revision(revision),
        };
        (action, queue, terms).encode(encoder)
    }
}

impl<Context> Decode<Context> for Operation {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (mut action, queue, terms): (Action, _, EncodedCallParameters) =
            Decode::decode(decoder)?;
        let terms = terms.into_precondition_and_options(&mut action);
        let (precondition, options) = terms.ok_or(DecodeError::Other("misplaced options"))?;
        Ok(Self { action, queue, precondition, options })
    }
}

bincode::impl_borrow_decode!(Operation);

// The encoding omits the options added after cluster level 7, which are encoded separately by tag.
impl Encode for SendOptions {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.delay_millis, &self.group, &self.key).encode(encoder)
    }
}

impl<Context> Decode<Context> for SendOptions {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (delay_millis, group, key) = Decode::decode(decoder)?;
        Ok(Self { delay_millis, group, key, ..Self::default() })
    }
}

bincode::impl_borrow_decode!(SendOptions);

// The encoding omits the fields added after cluster level 7, which older clients cannot decode.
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
    /// Appends this operation's encoding, as it is stored in a block of commands.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&OPERATION_PREFIX);
        encoding::encode_into(self, out);
    }

    /// Decodes an operation. Does not check its values against their limits.
    ///
    /// # Errors
    /// [`Invalid::Undecodable`], also for a [`Command`](crate::Command).
    pub fn decode(bytes: &[u8]) -> Result<Self, Invalid> {
        let rest = bytes.strip_prefix(&OPERATION_PREFIX).ok_or(Invalid::Undecodable)?;
        encoding::decode("an operation", rest).map_err(|_| Invalid::Undecodable)
    }

    /// Decodes an operation that acts on a whole queue; `None` for a send, a receive, a settlement, a touch or other
    /// bytes.
    #[must_use]
    pub fn of_queue(bytes: &[u8]) -> Option<Self> {
        let operation = (!Self::is_send(bytes)).then(|| Self::decode(bytes).ok())??;
        let is_of_messages = matches!(
            operation.action,
            Action::Send(_)
                | Action::Receive { .. }
                | Action::ReceiveAs { .. }
                | Action::Note(..)
                | Action::Settle(_)
                | Action::Nack { .. }
                | Action::Reject { .. }
                | Action::Touch
        );
        (!is_of_messages).then_some(operation)
    }

    /// From 251 on, the byte begins a longer spelling of any tag.
    #[inline]
    pub(crate) fn may_be_of_schedule(bytes: &[u8]) -> bool {
        matches!(bytes, [TAG_OPERATION, _, SCHEDULE_TAG | 251.., ..])
    }

    pub(crate) fn is_send(bytes: &[u8]) -> bool {
        bytes.starts_with(&SEND_PREFIX)
    }
}

impl Inquiry {
    /// Encodes this inquiry as the payload of a request, where it takes the place of a query.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encoding::encode(&(self.version(), self))
    }

    pub(crate) fn version(&self) -> u8 {
        let has_grown = matches!(
            self,
            Self::DescribeInDetail { .. }
                | Self::Schedules { .. }
                | Self::Schedule { .. }
                | Self::BlockedSchedules
        );
        if has_grown { INQUIRY_VERSION_OF_LEVEL_10 } else { INQUIRY_VERSION }
    }

    /// Decodes an inquiry; `None` for any other bytes.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let [INQUIRY_VERSION | INQUIRY_VERSION_OF_LEVEL_10, rest @ ..] = bytes else { return None };
        encoding::decode("an inquiry", rest).ok()
    }
}

/// Decodes an operation. Does not check its values against their limits.
pub(crate) fn decode(bytes: &[u8]) -> Option<Request<'_>> {
    if let Some(rest) = bytes.strip_prefix(&SEND_PREFIX) {
        return decode_send(bytes, Reader(rest));
    }
    let mut rest = bytes.strip_prefix(&OPERATION_PREFIX)?;
    let mut action: Action = read_value(&mut rest, "an action").ok()?;
    let (queue, terms): (_, EncodedCallParameters) = encoding::decode("an operation", rest).ok()?;
    let has_tags = matches!(terms, EncodedCallParameters::WithOptions(..));
    let (precondition, options) = terms.into_precondition_and_options(&mut action)?;
    let level = required_cluster_level(&action).max(
        if options.consent.is_some() || options.resets & Setting::SINCE_LEVEL_11 != 0 {
            LEVEL_SAFE_DEFAULTS
        } else if options.resets & Setting::SINCE_LEVEL_10 != 0 {
            LEVEL_DROPPED_MESSAGES
        } else if has_tags {
            LEVEL_IDEMPOTENT_CALLS
        } else {
            LEVEL_OPERATIONS
        },
    );
    let verb = match action {
        // Sends that begin with `SEND_PREFIX` were handled above, so this one has a non-canonical variant tag.
        Action::Send(_) => return None,
        Action::Receive { max, mode } => {
            RequestKind::Receive { max, mode, notes_first_delivery: true }
        }
        Action::Settle(all) => {
            RequestKind::Settle { leases: LeaseSettlements::Each(all), counts_late: true }
        }
        Action::Purge => RequestKind::Purge,
        Action::Create(settings) => RequestKind::Create(settings),
        Action::Update(settings) => RequestKind::Update(settings),
        Action::Delete => RequestKind::Delete,
        Action::StartRedrive { to, per_second } => RequestKind::StartRedrive { to, per_second },
        Action::CancelRedrive { id } => RequestKind::CancelRedrive { id },
        Action::Touch => RequestKind::Touch,
        Action::RestoreDropped { filter, places } => {
            RequestKind::RestoreDropped { filter, max: places.len() }
        }
        Action::DiscardDropped(filter) => RequestKind::DiscardDropped(filter),
        Action::Nack { leases, delay_millis, reason } => {
            RequestKind::Fail { leases, settlement: Settlement::Release { delay_millis }, reason }
        }
        Action::Reject { leases, reason } => {
            RequestKind::Fail { leases, settlement: Settlement::Reject, reason }
        }
        Action::Schedule { name, action } => RequestKind::Schedule { name, action },
        Action::RedriveMessage { id, to } => RequestKind::RedriveMessage { id, position: None, to },
        Action::RedriveAt { id, position, to } => {
            RequestKind::RedriveMessage { id, position: Some(position), to }
        }
        Action::RemoveAt { id, position } => RequestKind::RemoveAt { id, position },
        Action::ReceiveAs { max, mode, worker } => RequestKind::ReceiveAs { max, mode, worker },
        Action::Note(lease, note) => RequestKind::Note(lease, note.into()),
        Action::Cancel(job) => RequestKind::Cancel(job.into()),
        Action::LimitTenant(name, limits) => RequestKind::LimitTenant(name.into(), limits.into()),
        Action::EndSnooze(tenant) => RequestKind::EndSnooze(tenant.map(Into::into)),
    };
    Some(Request { level, queue, terms: Some(CallParameters { precondition, options }), verb })
}

fn decode_send<'a>(command: &'a [u8], mut reader: Reader<'a>) -> Option<Request<'a>> {
    // Each message takes some bytes, so the input length bounds this loop, whatever the count.
    let each = (0..reader.varint()?).map(|_| MessageWithOptions::read(command, &mut reader));
    let mut all: Vec<_> = each.collect::<Option<_>>()?;
    let (queue, terms): (_, EncodedCallParameters) =
        encoding::decode("an operation", reader.0).ok()?;
    let has_tags = matches!(terms, EncodedCallParameters::WithOptions(..));
    let precondition = terms.into_precondition_of_send(&mut all, |it| &mut it.options)?;
    let level = match has_tags {
        true if all.iter().any(|it| it.options.track) => LEVEL_SAFE_DEFAULTS,
        true if all.iter().any(|it| it.options.deliver_at_millis.is_some()) => {
            LEVEL_DELIVERY_CONTRACT
        }
        true => LEVEL_IDEMPOTENT_CALLS,
        false => LEVEL_OPERATIONS,
    };
    let terms = Some(CallParameters { precondition, options: CallOptions::default() });
    let verb = RequestKind::Send { messages: SendMessages::WithOptions(all), is_transient: false };
    Some(Request { level, queue, terms, verb })
}

/// The lowest cluster level that supports an action.
fn required_cluster_level(action: &Action) -> u16 {
    let is_new = |it: Settlement| {
        matches!(it, Settlement::Return | Settlement::Remove | Settlement::Hide { .. })
    };
    match action {
        Action::Schedule { action, .. }
            if action.settings().is_some_and(|it| it.needs_level_11()) =>
        {
            LEVEL_SAFE_DEFAULTS
        }
        Action::Touch | Action::Nack { .. } | Action::RedriveMessage { .. } => {
            LEVEL_IDEMPOTENT_CALLS
        }
        Action::Settle(all) if all.iter().any(|it| it.1.needs_level_11()) => LEVEL_SAFE_DEFAULTS,
        Action::Settle(all) if all.iter().any(|it| it.1 == Settlement::Reject) => {
            LEVEL_DELIVERY_CONTRACT
        }
        Action::Settle(all) if all.iter().any(|(_, settlement)| is_new(*settlement)) => {
            LEVEL_IDEMPOTENT_CALLS
        }
        Action::RedriveAt { .. }
        | Action::RemoveAt { .. }
        | Action::Reject { .. }
        | Action::Schedule { .. } => LEVEL_DELIVERY_CONTRACT,
        Action::ReceiveAs { .. }
        | Action::Note(..)
        | Action::Cancel(_)
        | Action::LimitTenant(..)
        | Action::EndSnooze(_) => LEVEL_SAFE_DEFAULTS,
        Action::RestoreDropped { filter, .. } | Action::DiscardDropped(filter) => {
            if filter.needs_level_11() { LEVEL_SAFE_DEFAULTS } else { LEVEL_DROPPED_MESSAGES }
        }
        Action::Create(it) | Action::Update(it)
            if it.overflow == Overflow::DropOldest
                || it.non_default_settings_mask() & Setting::SINCE_LEVEL_11 != 0 =>
        {
            LEVEL_SAFE_DEFAULTS
        }
        Action::Create(it) | Action::Update(it)
            if it.non_default_settings_mask() & Setting::SINCE_LEVEL_10 != 0 =>
        {
            LEVEL_DROPPED_MESSAGES
        }
        _ => LEVEL_OPERATIONS,
    }
}
