//! The log entries of a bare core: a leader's first entry, a membership, or commands.
//!
//! Owns the payload of commands, in which each follows its length as a little-endian `u32`. Next: `record` for the header
//! and checksum around it.

use crate::hlc::Hlc;
use crate::ids::LogIndex;
use crate::raft::Membership;
use crate::record::{EntryKind, Record};
use alloc::vec::Vec;

/// The bytes before each command.
pub(super) const LENGTH_BYTES: usize = size_of::<u32>();

/// Raft needs timestamps that rise along the log, and a bare core has no wall clock.
pub(super) fn timestamp(index: LogIndex) -> Hlc {
    Hlc(index.0)
}

#[inline]
pub(super) fn push_command(payload: &mut Vec<u8>, command: &[u8]) {
    let len = u32::try_from(command.len()).expect("longer commands are refused");
    payload.extend_from_slice(&len.to_le_bytes());
    payload.extend_from_slice(command);
}

/// The first command of a payload, and the rest.
#[inline]
pub(super) fn split_command(payload: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = payload.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}

/// Whether a core may have written this record.
pub(super) fn is_sound(record: &Record) -> bool {
    let mut payload = record.payload();
    match record.kind() {
        EntryKind::Noop => payload.is_empty(),
        EntryKind::Membership => Membership::decode(payload).is_ok(),
        EntryKind::Commands => {
            while let Some((_, rest)) = split_command(payload) {
                payload = rest;
            }
            payload.is_empty() && !record.payload().is_empty()
        }
        EntryKind::Tick | EntryKind::Control | EntryKind::Relocation => false,
    }
}
