//! The settings of a queue: their fields, valid ranges and encoding.
//!
//! The settings that existed at cluster level 7 are encoded by position. Each later one is a tagged [`Setting`],
//! encoded separately in requests, descriptions and snapshots. An update keeps the tagged settings that it omits, so an
//! older client cannot erase a setting that it does not know.

use super::failure::Backoff;
use super::invalid::{
    BadValue, Invalid, check_at_most, check_count, check_millis, check_queue_name,
};
use super::rate::Rate;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use core::ops::RangeInclusive;
use engine::limits;

/// The values that SQS allows.
const SEND_DELAY_SECONDS: RangeInclusive<u64> = 0..=900;

/// The limits of a queue. Age, byte and message limits apply to available messages: the excess is dropped, oldest
/// first, unless a size limit rejects sends instead; see [`Overflow`]. A leased or delayed message is neither counted nor dropped until it returns to its old place, and since
/// level 10 its return evicts nothing. The ids of dropped messages are remembered.
///
/// A message that returns after its last allowed delivery (by a nack with any delay, or because its lease expired)
/// moves to the end of the dead-letter queue. It keeps its id and receipt; for that queue's limits, its deliveries and
/// age count from the move. Without a dead-letter queue it is dropped.
///
/// No fields can be added; the [module](crate) says how to add a setting.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
pub struct Retention {
    /// A message is dropped this long after it could first have been received, in log time; 1 ms to 100 years. Below
    /// cluster level 8, the time counts from its arrival in the queue.
    pub max_age_millis: Option<u64>,
    /// The limit on the total encoded size, at least 1. [`Overflow`] says what happens there.
    pub max_bytes: Option<u64>,
    /// The limit on the number of messages, at least 1. [`Overflow`] says what happens there.
    pub max_messages: Option<u64>,
    /// The maximum number of deliveries of a message, at least 1.
    pub max_deliveries: Option<u32>,
    /// The queue that gets a message after its last delivery; created if it does not exist.
    pub dead_letter: Option<String>,
}

pub(crate) fn check_retention(queue: &str, retention: &Retention) -> Result<(), Invalid> {
    let Retention { max_age_millis, max_bytes, max_messages, .. } = *retention;
    let Retention { max_deliveries, dead_letter, .. } = retention;
    if [max_age_millis, max_bytes, max_messages, max_deliveries.map(u64::from)].contains(&Some(0)) {
        return Err(Invalid::Retention);
    }
    if let Some(dead_letter) = dead_letter {
        check_queue_name(dead_letter.as_bytes())?;
        if dead_letter == queue {
            return Err(Invalid::OwnDeadLetters);
        }
        if max_deliveries.is_none() {
            return Err(Invalid::DeadLettersUnlimited);
        }
    }
    let (millis, max) = (max_age_millis.unwrap_or(0), limits::RETENTION_MILLIS_MAX);
    if millis <= max { Ok(()) } else { Err(Invalid::Span { millis, max }) }
}

/// All settings of a queue.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct QueueSettings {
    /// The limits, which [`Command::Configure`](crate::Command::Configure) sets too.
    pub retention: Retention,
    /// Whether messages are delivered by groups: in order within a group, in parallel across groups. Messages without a
    /// group form one group together. Can change only while the queue is empty.
    ///
    /// A group is *ready* while its first message is available. Whenever a group becomes ready or gets a new available
    /// first message, it moves to the end of the ready groups. A receive takes the first ready group's messages up to
    /// one that is leased or delayed, then those of the next group.
    pub grouped: bool,
    /// Whether delivery is paused: receives return nothing. Sends, settlements, redrives and all limits except the age
    /// limit still apply.
    pub paused: bool,
    /// The queue is deleted this long (1 ms to 100 years) after its last stored send, receive, settlement or change of
    /// settings. Instead of a deletion, the timer restarts (for at least a second) if the queue then has messages, is
    /// paused, is named as a dead-letter queue or by a running redrive, or has a schedule or dead letters elsewhere. A
    /// watch does not count as activity, so a waiting client sends a touch operation before the timer ends. Below level 8 only
    /// messages prevent the deletion, and neither settlements nor waiting count as activity.
    pub unused_millis_max: Option<u64>,
    /// Metadata stored for gateways, such as the one for SQS. At most 64 KiB together with the tags. The engine reads only
    /// `DelaySeconds`; see [`send_delay_millis`](Self::send_delay_millis).
    pub attributes: BTreeMap<String, String>,
    /// User-defined labels; the engine never interprets them.
    pub tags: BTreeMap<String, String>,
    /// The queue's quota, at least 1: sends are refused while its messages, deduplication keys and settings use this
    /// many [bytes of state](engine::limits::usage). Unlike the retention limits it drops nothing. Since level 8; from level 9 on,
    /// dead letters, redrives and replays wait for room.
    pub share_bytes: Option<u64>,
    /// The delay of a copy from a topic whose message has none of its own, at most 14 days. Since level 8, like all
    /// below.
    pub copy_delay_millis: u64,
    /// The queue that gets what the age limit or a time to live removes, as a dead letter. It is created when needed.
    pub expired_to: Option<String>,
    /// The queue is deleted, with its messages and subscriptions, once nobody has received from it, waited at it or
    /// settled for this long: 1 ms to 100 years. The timer restarts while it has leases, or is in use as for
    /// [`unused_millis_max`](Self::unused_millis_max). While it has messages that are not due yet, it only drops the
    /// available ones.
    pub abandon_after_millis: Option<u64>,
    /// Delays a message that comes back because its lease ran out, or by a nack that names no delay.
    pub backoff: Option<Backoff>,
    /// How long dropped messages can be restored, up to 100 years: 0 keeps none, and `None` is the cluster's default.
    /// Since level 10, like all below.
    pub keep_dropped_millis: Option<u64>,
    /// What a new message does at [`Retention::max_messages`] or [`Retention::max_bytes`].
    pub overflow: Overflow,
    /// How long the records of completed jobs are kept, up to 100 years. Above 0, every new message is a job. `None` is
    /// 24 hours, or the retention of dropped messages if that is shorter. Since level 11.
    pub keep_finished_millis: Option<u64>,
    /// The most leases at once, at least 1. Like the other limits on deliveries, it only delays messages. Since level
    /// 11, like all below.
    pub concurrency: Option<u32>,
    /// The most deliveries in a time, repeated ones too.
    pub rate: Option<Rate>,
    /// Like [`concurrency`](Self::concurrency), for each tenant without a limit of its own. Not for a grouped queue.
    pub tenant_concurrency: Option<u32>,
    /// Like [`rate`](Self::rate), for each tenant without a rate of its own. Not for a grouped queue.
    pub tenant_rate: Option<Rate>,
}

/// What happens when a message is sent to a queue that is at its size limit.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum Overflow {
    /// The oldest available messages are dropped.
    DropOldest,
    /// The send is rejected, and nothing is dropped. Leased messages count too, and the last accepted batch may exceed
    /// the limit.
    Reject,
    /// No policy is named. A client keeps that of a queue which has one, and otherwise stores `Reject` with the first size
    /// limit. A limit that is stored without a policy, as by releases up to 0.1.3, drops the oldest messages.
    #[default]
    Unset,
}

macro_rules! tagged_settings {
    ($($tag:literal: $variant:ident($field:ident: $type:ty),)*) => {
        /// A field of [`QueueSettings`] that was added after cluster level 7, with its value. It is encoded under a
        /// numeric tag (a *tagged setting*); a build refuses a tag that it does not know.
        #[doc(hidden)]
        #[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
        #[non_exhaustive]
        pub enum Setting {
            $($variant($type),)*
        }

        impl Setting {
            /// A mask with the bit of every setting's tag.
            pub(crate) const ALL: u32 = 0 $(| 1 << $tag)*;
        }

        #[doc(hidden)]
        impl QueueSettings {
            /// The settings that are encoded by tag (see [`Setting`]) and have a non-default value.
            #[must_use]
            pub fn non_default_tagged_settings(&self) -> Vec<Setting> {
                let is_set = |tag: u32| self.non_default_settings_mask() >> tag & 1 == 1;
                [$(is_set($tag).then(|| Setting::$variant(self.$field.clone())),)*].into_iter().flatten().collect()
            }

            /// A bit mask of the [`Setting`]s that have a non-default value; each setting's tag is its bit number.
            #[must_use]
            pub fn non_default_settings_mask(&self) -> u32 {
                0 $(| u32::from(self.$field != <$type>::default()) << $tag)*
            }

            pub fn set(&mut self, setting: Setting) {
                match setting {
                    $(Setting::$variant(value) => self.$field = value,)*
                }
            }

            /// Copies from `old` each tagged setting that is at its default in `self`, unless its bit is set in
            /// `resets`.
            pub fn inherit_omitted_settings(&mut self, old: &Self, resets: u32) {
                let named = self.non_default_settings_mask() | resets;
                $(if named >> $tag & 1 == 0 {
                    self.$field.clone_from(&old.$field);
                })*
            }
        }
    };
}

// A setting's tag is its index in this list, so append new settings at the end.
tagged_settings! {
    0: ShareBytes(share_bytes: Option<u64>),
    1: CopyDelay(copy_delay_millis: u64),
    2: ExpiredTo(expired_to: Option<String>),
    3: AbandonAfter(abandon_after_millis: Option<u64>),
    4: Backoff(backoff: Option<Backoff>),
    5: KeepDropped(keep_dropped_millis: Option<u64>),
    6: Overflow(overflow: Overflow),
    7: KeepFinished(keep_finished_millis: Option<u64>),
    8: Concurrency(concurrency: Option<u32>),
    9: Rate(rate: Option<Rate>),
    10: TenantConcurrency(tenant_concurrency: Option<u32>),
    11: TenantRate(tenant_rate: Option<Rate>),
}

impl Setting {
    /// The bits of the tags that need level 10.
    pub(crate) const SINCE_LEVEL_10: u32 = Self::ALL >> 5 << 5;
    pub(crate) const SINCE_LEVEL_11: u32 = Self::ALL >> 7 << 7;
}

impl Retention {
    /// Whether it limits the number or the total size of the messages.
    #[must_use]
    pub fn has_size_limit(&self) -> bool {
        self.max_messages.or(self.max_bytes).is_some()
    }
}

impl QueueSettings {
    /// The delay of a send that has neither a delay nor a date, which SQS sets as `DelaySeconds`. Since level 11.
    #[must_use]
    pub fn send_delay_millis(&self) -> u64 {
        let seconds = self.attributes.get("DelaySeconds").and_then(|it| it.parse::<u64>().ok());
        seconds.filter(|it| SEND_DELAY_SECONDS.contains(it)).map_or(0, |it| it * 1_000)
    }

    /// The limits of age, bytes and messages beyond which messages are dropped, rather than refused or moved.
    /// `u64::MAX` is no limit.
    #[doc(hidden)]
    #[must_use]
    pub fn dropping_limits(&self) -> [u64; 3] {
        let Retention { max_age_millis, max_bytes, max_messages, .. } = self.retention;
        let [max_bytes, max_messages] =
            [max_bytes, max_messages].map(|it| it.filter(|_| self.overflow != Overflow::Reject));
        [max_age_millis.filter(|_| self.expired_to.is_none()), max_bytes, max_messages]
            .map(|it| it.unwrap_or(u64::MAX))
    }

    /// Explains a limit on deliveries that the cluster would refuse with a terser reply.
    #[doc(hidden)]
    pub fn check_delivery_limits(&self) -> Result<(), BadValue> {
        if [self.concurrency, self.tenant_concurrency].contains(&Some(0)) {
            let problem = "it must be at least 1; unset it for no limit, or pause the queue";
            return Err(BadValue::new("invalid concurrency limit", problem));
        }
        Ok(())
    }

    #[doc(hidden)]
    #[must_use]
    pub fn limits_tenants_of_groups(&self) -> bool {
        self.grouped && (self.tenant_concurrency.is_some() || self.tenant_rate.is_some())
    }

    pub(crate) fn check(&self, queue: &str) -> Result<(), Invalid> {
        check_retention(queue, &self.retention)?;
        if self.share_bytes == Some(0) {
            return Err(Invalid::Retention);
        }
        for millis in [self.unused_millis_max, self.abandon_after_millis] {
            check_millis(millis.unwrap_or(1), 1, limits::RETENTION_MILLIS_MAX)?;
        }
        check_millis(self.copy_delay_millis, 0, limits::DELAY_MILLIS_MAX)?;
        self.backoff.map_or(Ok(()), Backoff::check)?;
        for millis in [self.keep_dropped_millis, self.keep_finished_millis] {
            check_millis(millis.unwrap_or(0), 0, limits::RETENTION_MILLIS_MAX)?;
        }
        for leases in [self.concurrency, self.tenant_concurrency].into_iter().flatten() {
            check_count(leases.into(), u32::MAX as usize)?;
        }
        [self.rate, self.tenant_rate].into_iter().flatten().try_for_each(Rate::check)?;
        self.expired_to.iter().try_for_each(|name| check_queue_name(name.as_bytes()))?;
        if self.expired_to.as_deref() == Some(queue) {
            return Err(Invalid::OwnDeadLetters);
        }
        let pairs = self.attributes.iter().chain(&self.tags);
        let bytes = pairs.map(|(name, value)| name.len() + value.len()).sum();
        check_at_most(bytes, limits::QUEUE_LABELS_BYTES_MAX)
    }
}

// The encoding omits the settings added after cluster level 7, which are encoded separately by tag.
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
        Ok(Self {
            retention,
            grouped,
            paused,
            unused_millis_max,
            attributes,
            tags,
            ..Self::default()
        })
    }
}

bincode::impl_borrow_decode!(QueueSettings);
