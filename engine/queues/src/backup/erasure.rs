//! Erases removed messages from the records of a backup.
//!
//! A record is a batch: beside the bodies that the state refers to, it may have consumed and deleted messages, and other
//! commands with reasons or the bodies of schedules. Those bytes are zeroed in place, so every position stays valid and
//! the file's format is unchanged. Next: `backup` for which records a backup has.

use crate::Queues;
use alloc::vec::Vec;
use engine::engine::relocation::parse_relocated_bodies;
use engine::ids::Position;
use engine::record::control::Control;
use engine::record::{EntryKind, Record, RecordBuilder};
use engine::session::block;
use engine::storage::backup::Header;

/// The bodies that a backup keeps: those of queued, retained and dropped messages.
#[derive(Debug)]
pub struct LiveBodies {
    /// Ascending.
    positions: Vec<Position>,
}

impl LiveBodies {
    pub(super) fn of(queues: &Queues) -> Self {
        let mut positions = Vec::from_iter(queues.body_positions());
        positions.sort_unstable();
        positions.dedup();
        Self { positions }
    }

    /// The record as it goes into the backup that `header` describes.
    #[must_use]
    pub fn erase_others(&self, header: &Header, record: Record) -> Record {
        let (payload, erased) = (record.payload(), self.parts_to_erase(&record));
        if erased.is_empty() {
            return record;
        }
        let mut builder =
            RecordBuilder::with_capacity(record.bytes().len()).paged(record.is_paged());
        let bytes = builder.payload_mut();
        let start = bytes.len();
        bytes.extend_from_slice(payload);
        for part in erased {
            bytes[start + offset_in(payload, part)..][..part.len()].fill(0);
        }
        let (index, term, hlc) = (record.index(), record.term(), record.hlc());
        builder.seal(header.record_seed(), header.group, index, term, hlc, record.kind())
    }

    fn parts_to_erase<'a>(&self, record: &'a Record) -> Vec<&'a [u8]> {
        let (index, payload) = (record.index(), record.payload());
        let live = &self.positions[self.positions.partition_point(|it| it.index < index)..];
        let live = &live[..live.partition_point(|it| it.index == index)];
        let has_live_body = |part: &[u8]| {
            let start = offset_in(payload, part);
            let next = live.get(live.partition_point(|it| (it.offset as usize) < start));
            next.is_some_and(|it| (it.offset as usize) < start + part.len())
        };
        let mut erased = Vec::new();
        let add_command = |command: &'a [u8]| match has_live_body(command) {
            true => Queues::contents_of_removed(command, has_live_body, &mut erased),
            false => erased.push(command),
        };
        match (record.kind(), payload) {
            (EntryKind::Commands, _) => block::commands_in_payload(payload).for_each(add_command),
            (EntryKind::Control, [tag, command @ ..]) if *tag == Control::LeaderCommand.tag() => {
                Queues::sends_of_leader_command(command).for_each(add_command);
            }
            (EntryKind::Relocation, _) => {
                let bodies = parse_relocated_bodies(payload).into_iter().flatten();
                erased.extend(bodies.map(|it| it.body).filter(|body| !has_live_body(body)));
            }
            (EntryKind::Control | EntryKind::Noop | EntryKind::Tick | EntryKind::Membership, _) => {
            }
        }
        erased
    }
}

/// Where `part`, a slice of `whole`, begins in it.
fn offset_in(whole: &[u8], part: &[u8]) -> usize {
    part.as_ptr().addr() - whole.as_ptr().addr()
}
