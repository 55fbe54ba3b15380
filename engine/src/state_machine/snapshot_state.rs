//! The layout of the state in a snapshot.
//!
//! ```text
//!  +----------+----------------+---------------+-----------+-----+
//!  | shortage | state machine  | 2 | agreement | sessions  |  n  |
//!  |  bincode |                |   |  bincode  |           | u64 |
//!  +----------+----------------+---------------+-----------+-----+
//!                              |<------- n bytes --------->|
//! ```
//!
//! Little-endian. Level 1 has neither the version byte 2 nor the agreement: sessions begin with a 1. Version 3 (from
//! level 3) adds the stamp bounds after the agreement, version 4 (from level 4) the users, version 5 the entry since
//! which senders are verified, version 6 (from level 8) the timeline, and version 7 (from level 11) its
//! supplement. Next: `engine::snapshots`, which writes the
//! sections in slices, and `restorer`, which reads them in slices.

use crate::access::Access;
use crate::agreement::{
    Agreement, LEVEL_MAX, LEVEL_MIN, LEVEL_SAFE_DEFAULTS, LEVEL_TIMELINE, LEVEL_USER_ACCOUNTS,
    LEVEL_VERIFIED_SENDERS, LEVEL_WITH_TIME_EXCHANGE,
};
use crate::api::Shortage;
use crate::encoding::encode;
use crate::ids::LogIndex;
use crate::limits::Limits;
use crate::state_machine::{RestoreError, read_value};
use crate::timekeeping::{StampBounds, Supplement, Timeline};
use alloc::vec::Vec;
use bytes::Bytes;

/// The size of the trailing length field.
pub(crate) const LENGTH_BYTES: usize = 8;
/// How the `RestoreError::Damaged` message names the snapshot's trailing length field when that field is invalid.
pub(crate) const LENGTH_FIELD_DESCRIPTION: &str = "the length of its sessions";
/// The snapshot format version that adds the cluster level and replicated settings. Level 1 builds read this byte as an
/// unknown version of the sessions section, and so reject the snapshot.
const VERSION_WITH_AGREEMENT: u8 = 2;
/// The snapshot format version that adds the error bounds of timestamps.
const VERSION_WITH_TIME_BOUNDS: u8 = 3;
/// The snapshot format version that adds the users.
const VERSION_WITH_USERS: u8 = 4;
/// The snapshot format version that adds the index from which senders are verified.
const VERSION_WITH_VERIFIED_SENDERS: u8 = 5;
/// The snapshot format version that adds the record of log time jumps.
const VERSION_WITH_TIMELINE: u8 = 6;
/// The snapshot format version that adds the record of downtime.
const VERSION_WITH_DOWNTIME: u8 = 7;

/// The sections of a snapshot.
pub struct SnapshotSections<'a> {
    /// The cluster's shortage of disk space, if any.
    pub(crate) shortage: Option<Shortage>,
    /// The serialised state machine.
    pub machine: &'a [u8],
    /// The cluster-wide state.
    pub agreed: AgreementSection,
    /// The serialised sessions.
    pub sessions: &'a [u8],
}

/// The section of a snapshot between the state machine and the sessions.
#[derive(Default, Debug)]
pub struct AgreementSection {
    /// The cluster level and the replicated settings; `None` at level 1.
    pub(crate) agreement: Option<Agreement>,
    /// The logged error bounds of entry timestamps.
    pub stamp_bounds: StampBounds,
    /// The record of log time jumps, with any resulting pause of expiry and the offset from UTC.
    pub timeline: Timeline,
    /// The users and their rights.
    pub access: Access,
    /// The log index from which the senders of messages are authenticated.
    pub verified_since: Option<LogIndex>,
}

impl AgreementSection {
    /// The cluster level and settings in the snapshot. A level 1 snapshot stores none, so they are then derived from
    /// this node's configured limits, `own`.
    pub fn agreement_or_initial(&self, own: &Limits) -> Agreement {
        self.agreement.unwrap_or_else(|| Agreement::of_release(own))
    }

    /// Checks that the members have agreed on no newer version of the state machine than `own`.
    pub(crate) fn check_machine_version(&self, own: u8) -> Result<(), RestoreError> {
        let newer = self.agreement.map(|it| it.machine_version).filter(|agreed| *agreed > own);
        newer.map_or(Ok(()), |version| Err(RestoreError::Version { version }))
    }

    /// A node's configured limits, overridden by the snapshot's replicated settings.
    pub fn limits(&self, own: &Limits) -> Limits {
        let mut limits = own.clone();
        self.agreement_or_initial(own).settings.apply(&mut limits);
        limits
    }
}

/// Splits the bytes of a snapshot into its sections.
pub fn split_sections(mut bytes: &[u8]) -> Result<SnapshotSections<'_>, RestoreError> {
    let shortage = read_shortage(&mut bytes)?;
    let damaged = RestoreError::Damaged { what: LENGTH_FIELD_DESCRIPTION, at: bytes.len() };
    let (rest, len) = bytes.split_last_chunk::<LENGTH_BYTES>().ok_or(damaged)?;
    let len = usize::try_from(u64::from_le_bytes(*len)).unwrap_or(usize::MAX);
    let machine_len = rest.len().checked_sub(len).ok_or(damaged)?;
    let (machine, mut sessions) = rest.split_at(machine_len);
    let agreed = read_agreed(&mut sessions)?;
    Ok(SnapshotSections { shortage, machine, agreed, sessions })
}

/// The agreed version of the machine in a file of `bytes` that ends with a snapshot's state, and of which `read(offset, len)` returns a part.
pub(crate) fn read_machine_version(
    bytes: u64,
    mut read: impl FnMut(u64, usize) -> Option<Bytes>,
) -> Option<u8> {
    let end = bytes.checked_sub(LENGTH_BYTES as u64)?;
    let len = u64::from_le_bytes(*read(end, LENGTH_BYTES)?.first_chunk()?);
    // bincode's varints take at most twice the memory of their values.
    let section = read(end.checked_sub(len)?, (1 + 2 * size_of::<Agreement>()).min(len as usize))?;
    let (VERSION_WITH_AGREEMENT.., mut rest) = section.split_first()? else { return Some(1) };
    read_value(&mut rest, "the agreement").ok().map(|it: Agreement| it.machine_version)
}

/// Decodes the snapshot's first section, the disk space shortage, and advances `bytes` past it.
pub(crate) fn read_shortage(bytes: &mut &[u8]) -> Result<Option<Shortage>, RestoreError> {
    read_value(bytes, "the disk space status")
}

/// Decodes the section with the cluster-wide state (level, settings, users and time), and advances `bytes` past it.
pub(crate) fn read_agreed(bytes: &mut &[u8]) -> Result<AgreementSection, RestoreError> {
    let mut agreed = AgreementSection::default();
    let empty = RestoreError::Damaged { what: "its version", at: 0 };
    if let (&version @ VERSION_WITH_AGREEMENT..=VERSION_WITH_DOWNTIME, rest) =
        bytes.split_first().ok_or(empty)?
    {
        *bytes = rest;
        let agreement: Agreement = read_value(bytes, "the cluster-wide settings")?;
        if agreement.level > LEVEL_MAX {
            let version = u8::try_from(agreement.level).unwrap_or(u8::MAX);
            return Err(RestoreError::Version { version });
        }
        agreed.agreement = Some(agreement);
        if version >= VERSION_WITH_TIME_BOUNDS {
            agreed.stamp_bounds = read_value(bytes, "the error bounds of timestamps")?;
        }
        if version >= VERSION_WITH_USERS {
            agreed.access = read_value(bytes, "users")?;
        }
        if version >= VERSION_WITH_VERIFIED_SENDERS {
            agreed.verified_since = read_value(bytes, "the range of verified senders")?;
        }
        if version >= VERSION_WITH_TIMELINE {
            agreed.timeline = read_value(bytes, "clock jumps")?;
        }
        if version >= VERSION_WITH_DOWNTIME {
            let supplement: Supplement = read_value(bytes, "outages")?;
            agreed.timeline.restore_supplement(supplement);
        }
    }
    Ok(agreed)
}

/// Encodes the section between the state machine and the sessions, in the format of the current cluster level.
pub fn encode_agreement_section(
    agreement: &Agreement,
    (bounds, timeline): (&StampBounds, &Timeline),
    access: &Access,
    verified_since: Option<LogIndex>,
) -> Vec<u8> {
    match agreement.level {
        LEVEL_MIN => Vec::new(),
        ..LEVEL_WITH_TIME_EXCHANGE => encode(&(VERSION_WITH_AGREEMENT, agreement)),
        LEVEL_WITH_TIME_EXCHANGE..LEVEL_USER_ACCOUNTS => {
            encode(&(VERSION_WITH_TIME_BOUNDS, agreement, bounds))
        }
        LEVEL_USER_ACCOUNTS..LEVEL_VERIFIED_SENDERS => {
            encode(&(VERSION_WITH_USERS, agreement, bounds, access))
        }
        LEVEL_VERIFIED_SENDERS..LEVEL_TIMELINE => {
            encode(&(VERSION_WITH_VERIFIED_SENDERS, agreement, bounds, access, verified_since))
        }
        LEVEL_TIMELINE..LEVEL_SAFE_DEFAULTS => {
            encode(&(VERSION_WITH_TIMELINE, agreement, bounds, access, verified_since, timeline))
        }
        _ => {
            let timeline = (timeline, timeline.supplement());
            encode(&(VERSION_WITH_DOWNTIME, agreement, bounds, access, verified_since, timeline))
        }
    }
}
