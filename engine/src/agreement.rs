//! What the members agree on besides the membership: their common level, and the settings that affect the replicated
//! state.
//!
//! A *level* is one version number for the protocol, the log format and the state. A build supports every level up to
//! its own, so nodes of two releases work in one cluster; a new level's features are used once the cluster has agreed
//! on it. The leader raises the level with a log entry when every member, including learners, is reachable and has
//! announced that level. There is no way back: older builds refuse that entry.
//!
//! | level | what it adds |
//! |---|---|
//! | 1 | the first release; each node uses its own settings |
//! | 2 | the settings are in the log; message ids are per queue; greetings carry the members' addresses |
//! | 3 | members exchange time claims, and the log records the error bounds of its stamps |
//! | 4 | the log has users with rights, and sessions belong to them |
//! | 5 | the state records from which entry senders are verified |
//! | 6 | a queue keeps its reorder buffer after it has returned to log order |
//! | 7 | operations on queues: delays, groups, keys, late settlement, settings, deletion, redrive |
//! | 8 | calls that are safe to repeat or to arrive late; returned deliveries; the sources of dead letters; watches can be taken back; a bound on the state, shares, and transient ids; holds after a leap of time; page checksums in long records; the name and version of a custom state machine; members compare their states |
//! | 9 | the delivery contract; schedules, delivery dates and rejections; topics that isolate their subscribers; permissions on keys |
//! | 10 | members repair their logs from each other without a leader; dropped messages are kept |
//! | 11 | safe defaults: destructive commands have conditions; missed copies are kept; outages break no deadline |
//!
//! Owns the values. Next: `crate::engine::agreement` for when the level is raised, `wire::operator` for the related
//! requests.

use crate::encoding::{self, WireError};
use crate::ids::{LogIndex, NodeId};
use crate::limits::{self, Limits};
use crate::record::EntryKind;
use crate::record::control::Control;
use alloc::vec::Vec;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use core::ops::RangeInclusive;

/// The feature level at which every log begins.
pub const LEVEL_MIN: u16 = 1;
/// The lowest feature level at which a node serves clients. Below it, a node only applies entries, and a leader first
/// raises the level.
pub const LEVEL_SERVED_MIN: u16 = 10;
/// The highest cluster level (protocol and format version) that this build supports.
pub const LEVEL_MAX: u16 = 11;

/// The first cluster level (feature version) with replicated settings and per-queue message ids.
pub const LEVEL_SETTINGS: u16 = 2;
/// The first cluster level at which members exchange their estimates of the current time.
pub const LEVEL_WITH_TIME_EXCHANGE: u16 = 3;

/// The first cluster level (feature version) with user accounts; see [`access`](crate::access).
pub const LEVEL_USER_ACCOUNTS: u16 = 4;

/// The first cluster level (feature version) that records [`VerifiedSenders`](crate::access::VerifiedSenders).
pub const LEVEL_VERIFIED_SENDERS: u16 = 5;

/// From this cluster level on, purge, delete, get and list also see the messages left in a queue's reorder buffer after
/// ordering by send time was turned off; see `order_by_sent_at`.
pub const LEVEL_LEFTOVER_REORDER_BUFFERS: u16 = 6;

/// The first cluster level that supports `Operation` commands.
pub const LEVEL_OPERATIONS: u16 = 7;
/// The first cluster level at which an operation is safe to repeat or to arrive late: it can carry a call id, and the
/// last log position that it may affect.
pub const LEVEL_IDEMPOTENT_CALLS: u16 = 8;
/// The first cluster level (feature version) that records jumps of log time, in a
/// [`Timeline`](crate::timekeeping::Timeline).
pub const LEVEL_TIMELINE: u16 = 8;
/// The first cluster level (feature version) at which long log records have a checksum for each page; see
/// [`record`](crate::record).
pub const LEVEL_PAGE_CHECKSUMS: u16 = 8;
/// The first cluster level with the name and version of a custom state machine.
pub const LEVEL_MACHINE_VERSIONS: u16 = 8;
/// The first cluster level at which members compare their states; see [`divergence`](crate::state_machine::divergence).
pub const LEVEL_STATE_CHECKS: u16 = 8;
/// The first cluster level at which the queues keep all of the delivery contract; see docs/guide/delivery.md.
pub const LEVEL_DELIVERY_CONTRACT: u16 = 9;
/// The first cluster level at which dropped messages are kept; see docs/guide/dropped.md.
pub const LEVEL_DROPPED_MESSAGES: u16 = 10;
/// Two builds of this level repair their logs from each other, whatever the cluster has agreed on.
pub(crate) const LEVEL_LOG_REPAIR: u16 = 10;
/// The feature level of release 0.2.0.
pub const LEVEL_SAFE_DEFAULTS: u16 = 11;

/// Settings that affect the behaviour of the replicated state machine, and so must be equal on every member.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct ReplicatedSettings {
    /// The deduplication window: for how long, in log time, repeated message ids and retried commands are recognised.
    pub dedup_window_millis: u64,
    /// The maximum number of sessions; beyond it the least recently active one expires.
    pub sessions_max: u64,
    /// The maximum number of message ids kept for deduplication after their messages have left their queues.
    pub remembered_ids_max: u64,
}

impl ReplicatedSettings {
    /// Extracts the replicated settings from a node's configured limits.
    #[must_use]
    pub fn of(limits: &Limits) -> Self {
        Self {
            dedup_window_millis: limits.dedup_window_millis,
            sessions_max: limits.sessions_max as u64,
            remembered_ids_max: limits.remembered_ids_max,
        }
    }

    /// Overrides a node's configured limits with these settings.
    pub fn apply(&self, limits: &mut Limits) {
        limits.dedup_window_millis = self.dedup_window_millis;
        limits.sessions_max = usize::try_from(self.sessions_max).unwrap_or(usize::MAX);
        limits.remembered_ids_max = self.remembered_ids_max;
    }

    /// These settings with `change` applied.
    ///
    /// # Errors
    /// A value is outside its range.
    pub fn changed(&self, change: &SettingsChange) -> Result<Self, OutOfRange> {
        let checked = |setting: &str, new: Option<u64>, old, range: RangeInclusive<u64>| match new {
            Some(value) if !range.contains(&value) => {
                let (min, max) = range.into_inner();
                Err(OutOfRange { setting: setting.into(), value, min, max })
            }
            _ => Ok(new.unwrap_or(old)),
        };
        let (new, old) = (change.dedup_window_millis, self.dedup_window_millis);
        let dedup_window_millis =
            checked("dedup_window_millis", new, old, DEDUP_WINDOW_MILLIS_RANGE)?;
        let (new, old) = (change.sessions_max, self.sessions_max);
        let sessions_max = checked("sessions_max", new, old, SESSIONS_MAX_RANGE)?;
        let (new, old) = (change.remembered_ids_max, self.remembered_ids_max);
        let remembered_ids_max = checked("remembered_ids_max", new, old, REMEMBERED_IDS_MAX_RANGE)?;
        Ok(Self { dedup_window_millis, sessions_max, remembered_ids_max })
    }
}

const DEDUP_WINDOW_MILLIS_RANGE: RangeInclusive<u64> = 1_000..=7 * 24 * 60 * 60 * 1_000;
const SESSIONS_MAX_RANGE: RangeInclusive<u64> = 1..=limits::SESSIONS_MAX as u64;
const REMEMBERED_IDS_MAX_RANGE: RangeInclusive<u64> = 1..=u32::MAX as u64;

/// New values for some of the [`ReplicatedSettings`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct SettingsChange {
    /// See [`ReplicatedSettings::dedup_window_millis`].
    pub dedup_window_millis: Option<u64>,
    /// See [`ReplicatedSettings::sessions_max`].
    pub sessions_max: Option<u64>,
    /// See [`ReplicatedSettings::remembered_ids_max`].
    pub remembered_ids_max: Option<u64>,
}

/// A setting cannot have this value.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Encode, Decode, thiserror::Error)]
#[error("{setting} is {value}, but it must be from {min} to {max}")]
#[non_exhaustive]
pub struct OutOfRange {
    /// The name of the setting.
    pub setting: alloc::string::String,
    /// The rejected value.
    pub value: u64,
    /// The smallest value allowed.
    pub min: u64,
    /// The greatest value allowed.
    pub max: u64,
}

/// The limit on the size of the replicated state; see [`usage`](crate::limits::usage).
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct StateSizeLimit {
    /// Once the state has this many bytes, commands that would add to it are refused.
    pub bytes_max: u64,
    /// Whether an operator has set this limit. Otherwise it is derived from the members' memory.
    pub is_set: bool,
}

impl StateSizeLimit {
    /// No limit on the state's size, as on cluster levels below [`LEVEL_IDEMPOTENT_CALLS`].
    const UNLIMITED: Self = Self { bytes_max: u64::MAX, is_set: false };
}

/// The cluster level and the replicated settings, as of one log entry.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub struct Agreement {
    /// The cluster level: the protocol and format version that all members support.
    pub level: u16,
    /// The index of the log entry that upgraded the cluster to its current level; 0 at level 1.
    pub since: LogIndex,
    /// The replicated settings. At level 1 they come from this node's local configuration instead.
    pub settings: ReplicatedSettings,
    /// A random secret shared by the members, from which each queue derives the mask that makes message ids specific to
    /// that queue.
    pub id_secret: u64,
    /// The limit on the size of the state. It is not sent in an [`AgreementStatus`]; clients read it from the
    /// [`Usage`](crate::limits::usage::Usage) report.
    #[doc(hidden)]
    pub state: StateSizeLimit,
    /// The [version](crate::state_machine::StateMachine::VERSION) of the state machine that all members have. It begins
    /// at 1 and only rises. It is not sent in an [`AgreementStatus`].
    pub machine_version: u8,
}

/// The fields of an [`Agreement`] that are encoded at every cluster level. Clients receive only these.
type AgreementBaseFields = (u16, LogIndex, ReplicatedSettings, u64);

impl Agreement {
    fn base_fields(&self) -> AgreementBaseFields {
        (self.level, self.since, self.settings, self.id_secret)
    }

    fn from_base_fields((level, since, settings, id_secret): AgreementBaseFields) -> Self {
        Self {
            level,
            since,
            settings,
            id_secret,
            state: StateSizeLimit::UNLIMITED,
            machine_version: 1,
        }
    }
}

impl Encode for Agreement {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.base_fields().encode(encoder)?;
        let has_bound = (LEVEL_IDEMPOTENT_CALLS..=LEVEL_MAX).contains(&self.level);
        if has_bound { (self.state, self.machine_version).encode(encoder) } else { Ok(()) }
    }
}

impl<Context> Decode<Context> for Agreement {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let mut agreement = Self::from_base_fields(Decode::decode(decoder)?);
        // Above `LEVEL_MAX` the remaining fields have an unknown format. Skip them: the caller rejects such a level
        // anyway.
        if (LEVEL_IDEMPOTENT_CALLS..=LEVEL_MAX).contains(&agreement.level) {
            (agreement.state, agreement.machine_version) = Decode::decode(decoder)?;
        }
        Ok(agreement)
    }
}

bincode::impl_borrow_decode!(Agreement);

impl Agreement {
    /// For tests of state machines: this build's highest cluster level, with the settings in `limits`, as in a new
    /// cluster.
    #[must_use]
    pub fn newest(limits: &Limits) -> Self {
        let settings = ReplicatedSettings::of(limits);
        let state =
            StateSizeLimit { bytes_max: limits::bounds::STATE_BYTES_MAX.get(), is_set: false };
        Self {
            level: LEVEL_MAX,
            since: LogIndex(1),
            settings,
            id_secret: 200,
            state,
            machine_version: 1,
        }
    }

    /// Encodes the cluster level and settings as the payload of a log entry.
    pub(crate) fn write(&self, payload: &mut Vec<u8>) {
        payload.push(Control::Agreement.tag());
        encoding::encode_into(self, payload);
    }

    /// Decodes the cluster level and settings from a log entry; `None` if the entry is of another type.
    ///
    /// # Errors
    /// The payload is damaged, or was written by a newer build.
    pub fn read(kind: EntryKind, payload: &[u8]) -> Result<Option<Self>, WireError> {
        Control::Agreement.read(kind, "an agreement", payload)
    }

    /// The initial value for a new cluster: cluster level 1, with this node's locally configured settings.
    pub fn of_release(limits: &Limits) -> Self {
        Self::from_base_fields((LEVEL_MIN, LogIndex::ZERO, ReplicatedSettings::of(limits), 0))
    }
}

/// A member, and the highest cluster level that its build supports.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct MemberLevel {
    /// The member's id.
    pub node: NodeId,
    /// The highest cluster level that the member announced in its latest handshake; `None` if it has never connected.
    pub level: Option<u16>,
    /// Whether the leader currently considers the member reachable.
    pub is_there: bool,
}

/// The cluster level, the replicated settings and each member's supported level, as one member reports them to
/// operators.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct AgreementStatus {
    /// The current cluster level and replicated settings.
    pub agreement: Agreement,
    /// The highest cluster level that the responding member supports.
    pub level_max: u16,
    /// The highest cluster level that each member supports. Only the leader knows which members are reachable.
    pub members: Vec<MemberLevel>,
}

impl Encode for AgreementStatus {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.agreement.base_fields(), self.level_max, &self.members).encode(encoder)
    }
}

impl<Context> Decode<Context> for AgreementStatus {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (released, level_max, members) = Decode::decode(decoder)?;
        Ok(Self { agreement: Agreement::from_base_fields(released), level_max, members })
    }
}

bincode::impl_borrow_decode!(AgreementStatus);

impl AgreementStatus {
    /// The members that prevent an upgrade to the next cluster level, because they are unreachable or run too old a
    /// build.
    pub fn holding_back(&self) -> impl Iterator<Item = &MemberLevel> {
        let next = self.agreement.level + 1;
        let may_rise = self.level_max >= next;
        let is_in_the_way = move |member: &&MemberLevel| {
            may_rise && (!member.is_there || member.level.is_none_or(|level| level < next))
        };
        self.members.iter().filter(is_in_the_way)
    }
}
