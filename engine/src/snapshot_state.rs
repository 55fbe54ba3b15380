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
//! level 3) adds the stamp bounds after the agreement, version 4 (from level 4) the users, and version 5 the entry
//! since which senders are verified.
//! Next: `engine::snapshots`, which writes the sections in slices.

use crate::access::Access;
use crate::agreement::{Agreement, LEVEL_ACCESS, LEVEL_MAX, LEVEL_MIN, LEVEL_SENDERS, LEVEL_TIME};
use crate::api::Shortage;
use crate::encoding::encode;
use crate::ids::LogIndex;
use crate::state_machine::{RestoreError, read_value};
use crate::timekeeping::StampBounds;
use alloc::vec::Vec;

/// The size of the trailing length field.
const LENGTH_BYTES: usize = 8;
/// The version byte before the agreement, where builds of level 1 expect the version of the sessions.
const AGREEMENT_VERSION: u8 = 2;
/// Adds the stamp bounds.
const TIME_VERSION: u8 = 3;
/// Adds the users.
const ACCESS_VERSION: u8 = 4;
/// Adds the entry since which senders are verified.
const SENDERS_VERSION: u8 = 5;

/// The sections of a snapshot.
pub(crate) struct Parts<'a> {
    /// Whether space is short.
    pub(crate) shortage: Option<Shortage>,
    /// What the members agree on; `None` at level 1.
    pub(crate) agreement: Option<Agreement>,
    /// Bounds on the distance of stamps from true time.
    pub(crate) stamp_bounds: StampBounds,
    /// The users and their rights.
    pub(crate) access: Access,
    /// The entry since which senders are verified.
    pub(crate) verified_since: Option<LogIndex>,
    /// The serialised state machine.
    pub(crate) machine: &'a [u8],
    /// The serialised sessions.
    pub(crate) sessions: &'a [u8],
}

/// Takes the bytes of a snapshot apart.
pub(crate) fn split(mut bytes: &[u8]) -> Result<Parts<'_>, RestoreError> {
    let shortage = read_value(&mut bytes, "whether space is short")?;
    let damaged = RestoreError::Damaged { what: "the length of its sessions", at: bytes.len() };
    let (rest, len) = bytes.split_last_chunk::<LENGTH_BYTES>().ok_or(damaged)?;
    let len = usize::try_from(u64::from_le_bytes(*len)).unwrap_or(usize::MAX);
    let machine_len = rest.len().checked_sub(len).ok_or(damaged)?;
    let (machine, mut sessions) = rest.split_at(machine_len);
    let (mut agreement, mut stamp_bounds) = (None, StampBounds::default());
    let (mut access, mut verified_since) = (Access::default(), None);
    if let Some((&version @ AGREEMENT_VERSION..=SENDERS_VERSION, rest)) = sessions.split_first() {
        sessions = rest;
        let agreed: Agreement = read_value(&mut sessions, "what the members agree on")?;
        if agreed.level > LEVEL_MAX {
            let version = u8::try_from(agreed.level).unwrap_or(u8::MAX);
            return Err(RestoreError::Version { version });
        }
        agreement = Some(agreed);
        if version >= TIME_VERSION {
            stamp_bounds = read_value(&mut sessions, "how near to true time stamps are")?;
        }
        if version >= ACCESS_VERSION {
            access = read_value(&mut sessions, "users")?;
        }
        if version >= SENDERS_VERSION {
            verified_since = read_value(&mut sessions, "since when senders are known")?;
        }
    }
    Ok(Parts { shortage, agreement, stamp_bounds, access, verified_since, machine, sessions })
}

/// Encodes what stands between the state machine and the sessions, in the format of the agreed level.
pub(crate) fn encode_agreed(
    agreement: &Agreement,
    bounds: &StampBounds,
    access: &Access,
    verified_since: Option<LogIndex>,
) -> Vec<u8> {
    match agreement.level {
        LEVEL_MIN => Vec::new(),
        ..LEVEL_TIME => encode(&(AGREEMENT_VERSION, agreement)),
        LEVEL_TIME..LEVEL_ACCESS => encode(&(TIME_VERSION, agreement, bounds)),
        LEVEL_ACCESS..LEVEL_SENDERS => encode(&(ACCESS_VERSION, agreement, bounds, access)),
        _ => encode(&(SENDERS_VERSION, agreement, bounds, access, verified_since)),
    }
}
