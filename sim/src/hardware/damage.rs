//! Corruption of data on disk: bit rot, misdirected writes, and files that vanish.
//!
//! Owns choosing a place in a machine's files and damaging it. Never decides whether that is allowed;
//! the [damage budget](crate::damage_budget) does. The kinds of damage are the ones observed in practice
//! (Bairavasundaram et al., "An Analysis of Data Corruption in the Storage Stack", FAST 2008).

use crate::hardware::disk::{SECTOR_BYTES, SimDisk};
use crate::support::streams::Stream;
use bytes::Bytes;
use engine::storage::disk::{Disk, DiskOp, FileName};
use engine::storage::format::{FLUSH_ALIGNMENT, FLUSH_HEADER_BYTES, FlushHeader, Owner, Place};
use engine::storage::{Identity, Inspection};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The size of a page that corruption zeroes, in bytes.
const PAGE_BYTES: u64 = 4_096;

/// A kind of corruption of stored data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Decay {
    /// A bit of a segment flips.
    Bit,
    /// A page of a segment, possibly its partial last one, reads as zeros.
    Page,
    /// A segment is truncated.
    Truncation,
    /// A bit of a snapshot flips.
    SnapshotBit,
    /// A page of a snapshot reads as zeros.
    SnapshotPage,
    /// A snapshot is truncated.
    SnapshotTruncation,
    /// A segment or snapshot file disappears.
    File,
    /// Sectors of any file except the identity file become unreadable, until they are rewritten or the machine is
    /// repaired.
    Sectors,
    /// A bit of a segment's index flips.
    IndexBit,
    /// A bit of the identity file flips.
    IdentityBit,
    /// A bit of the vote file flips.
    VoteBit,
    /// A bit of a recent entry flips, but not in the last write, where it would look torn. No seed draws this kind.
    EntryBit,
}

impl Decay {
    /// The kinds that damage the log or snapshots without causing an I/O error.
    pub const SILENT: [Self; 7] = [
        Self::Bit,
        Self::Page,
        Self::Truncation,
        Self::SnapshotBit,
        Self::SnapshotPage,
        Self::SnapshotTruncation,
        Self::File,
    ];
    /// The other kinds that seeds draw.
    pub const OTHERS: [Self; 4] = [Self::Sectors, Self::IndexBit, Self::IdentityBit, Self::VoteBit];

    /// The name used in scenario files.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Bit => "bit",
            Self::Page => "page",
            Self::Truncation => "truncation",
            Self::SnapshotBit => "snapshot_bit",
            Self::SnapshotPage => "snapshot_page",
            Self::SnapshotTruncation => "snapshot_truncation",
            Self::File => "file",
            Self::Sectors => "sectors",
            Self::IndexBit => "index_bit",
            Self::IdentityBit => "identity_bit",
            Self::VoteBit => "vote_bit",
            Self::EntryBit => "entry_bit",
        }
    }

    fn can_damage(self, file: FileName) -> bool {
        let is_segment = matches!(file, FileName::Segment(_));
        let is_snapshot = matches!(file, FileName::Snapshot(_));
        match self {
            Self::Bit | Self::EntryBit | Self::Page | Self::Truncation => is_segment,
            Self::SnapshotBit | Self::SnapshotPage | Self::SnapshotTruncation => is_snapshot,
            Self::File => is_segment || is_snapshot,
            Self::Sectors => file != FileName::Identity,
            Self::IndexBit => matches!(file, FileName::Index(_)),
            Self::IdentityBit => file == FileName::Identity,
            Self::VoteBit => file == FileName::Vote,
        }
    }
}

/// The cause of damage to stored data: corruption in place, or a misdirected write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DamageCause {
    /// The bytes are corrupted in place.
    Decay(Decay),
    /// A write that was meant for another place overwrites the bytes.
    Misdirect,
}

impl DamageCause {
    fn can_damage(self, file: FileName) -> bool {
        match self {
            Self::Decay(how) => how.can_damage(file),
            Self::Misdirect => matches!(file, FileName::Segment(_)),
        }
    }

    /// The name and the maximum of this damage's extra parameter (a bit number or a sector count), if it has one.
    #[must_use]
    pub const fn detail(self) -> Option<(&'static str, u64)> {
        match self {
            Self::Decay(
                Decay::Bit
                | Decay::EntryBit
                | Decay::SnapshotBit
                | Decay::IndexBit
                | Decay::IdentityBit
                | Decay::VoteBit,
            ) => Some(("bit", 7)),
            Self::Decay(Decay::Sectors) => Some(("sectors", 1 << 20)),
            Self::Decay(
                Decay::Page
                | Decay::Truncation
                | Decay::SnapshotPage
                | Decay::SnapshotTruncation
                | Decay::File,
            )
            | Self::Misdirect => None,
        }
    }
}

/// The names of the kinds of file.
pub const FILE_KINDS: [&str; 7] =
    ["identity", "identity.tmp", "vote", "segment", "index", "snapshot", "snapshot.tmp"];

fn kind_of(file: FileName) -> &'static str {
    let ordinal = match file {
        FileName::Identity => 0,
        FileName::IdentityTemporary => 1,
        FileName::Vote => 2,
        FileName::Segment(_) | FileName::Spare(_) => 3,
        FileName::Index(_) => 4,
        FileName::Snapshot(_) => 5,
        FileName::SnapshotTemporary => 6,
    };
    FILE_KINDS[ordinal]
}

/// A place to damage. The file is identified by counting back from the newest of its kind, which stays valid when older
/// files are deleted or files of other kinds appear.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DamageLocation {
    /// The kind of file, one of [`FILE_KINDS`].
    pub kind: &'static str,
    /// How many files of this kind are newer.
    pub newer: u64,
    /// The byte offset; 0 if the whole file vanishes.
    pub at: u64,
    /// The bit number or the sector count (see [`DamageCause::detail`]); otherwise 0.
    pub detail: u64,
}

/// Spare segments are left out: nothing reads them.
pub(crate) fn files_in_use(disk: &mut SimDisk) -> Vec<(FileName, u64)> {
    let mut files = disk.list().expect("a simulated directory can be listed");
    files.retain(|(file, _)| !matches!(file, FileName::Spare(_)));
    files
}

/// The records of the newest flush that has any and is followed by another, in the newest segment with such a flush.
fn recent_records(disk: &mut SimDisk) -> Option<(FileName, Range<u64>)> {
    let Identity { cluster, group, node, .. } =
        Inspection::of(&mut disk.clone()).ok()?.identity.ok()?;
    let owner = Owner::new(cluster, group, node);
    let mut files = files_in_use(disk);
    files.sort_unstable();
    files.into_iter().rev().find_map(|(file, _)| {
        let (FileName::Segment(segment), Some(bytes)) = (file, disk.contents(file)) else {
            return None;
        };
        let flushes = (0..bytes.len()).step_by(FLUSH_ALIGNMENT).rev().filter_map(|start| {
            let place = Place { segment, offset: start as u64 };
            let header = FlushHeader::decode(&owner, place, &bytes[start..]).ok()?;
            let first = (start + FLUSH_HEADER_BYTES) as u64;
            Some(first..first + u64::from(header.records_bytes))
        });
        Some((file, flushes.skip(1).find(|records| !records.is_empty())?))
    })
}

impl DamageLocation {
    /// Picks a random file and offset that `harm` can damage; `None` if there is no suitable file.
    pub fn draw(disk: &mut SimDisk, harm: DamageCause, stream: &mut Stream) -> Option<Self> {
        let all = files_in_use(disk);
        let can_be_struck = |(file, len): &&(FileName, u64)| harm.can_damage(*file) && *len > 0;
        let files: Vec<&(FileName, u64)> = all.iter().filter(can_be_struck).collect();
        if files.is_empty() {
            return None;
        }
        let (file, bytes) = if harm == DamageCause::Decay(Decay::EntryBit) {
            recent_records(disk)?
        } else {
            let (file, len) = *files[stream.below(files.len())];
            (file, 0..len)
        };
        let at = stream.between(bytes.start, bytes.end - 1);
        let detail = match harm.detail() {
            Some(("bit", _)) => stream.below(8) as u64,
            Some(_) => stream.pick(&[1, 8, 64]),
            None => 0,
        };
        let kind = kind_of(file);
        let is_newer = |(other, _): &&(FileName, u64)| kind_of(*other) == kind && *other > file;
        let newer = all.iter().filter(is_newer).count() as u64;
        let at = if harm == DamageCause::Decay(Decay::File) { 0 } else { at };
        Some(Self { kind, newer, at, detail })
    }

    /// The file and its length, if it exists and contains the offset.
    fn find_target_file(&self, disk: &mut SimDisk, harm: DamageCause) -> Option<(FileName, u64)> {
        let mut files = files_in_use(disk);
        files.retain(|(file, _)| kind_of(*file) == self.kind && harm.can_damage(*file));
        files.sort_unstable();
        let found = files.into_iter().rev().nth(usize::try_from(self.newer).ok()?);
        found.filter(|(_, len)| self.at < *len)
    }

    /// Corrupts the data at this location and returns a description; `None` if the file or offset does not exist.
    pub fn decay(&self, disk: &mut SimDisk, how: Decay) -> Option<String> {
        let (file, len) = self.find_target_file(disk, DamageCause::Decay(how))?;
        let Self { at, detail, .. } = *self;
        match how {
            Decay::Bit
            | Decay::EntryBit
            | Decay::SnapshotBit
            | Decay::IndexBit
            | Decay::IdentityBit
            | Decay::VoteBit => {
                let bit = u32::try_from(detail).expect("a byte has eight bits");
                assert!(disk.flip_bit(file, at, bit), "within the file");
                Some(format!("bit {bit} of byte {at} of {file} ({len} bytes) flips"))
            }
            Decay::Page | Decay::SnapshotPage => {
                let first = at / PAGE_BYTES * PAGE_BYTES;
                let end = (first + PAGE_BYTES).min(len);
                disk.overwrite_at_rest(file, first, &vec![0; (end - first) as usize]);
                Some(format!("bytes {first} to {end} of {file} ({len} bytes) become zeros"))
            }
            Decay::Truncation | Decay::SnapshotTruncation => {
                disk.truncate_at_rest(file, at);
                Some(format!("{file} is truncated from {len} to {at} bytes"))
            }
            Decay::File => {
                disk.lose_file(file);
                Some(format!("{file} ({len} bytes) is deleted"))
            }
            Decay::Sectors => {
                let first = at / SECTOR_BYTES * SECTOR_BYTES;
                let end = (first + SECTOR_BYTES * detail.max(1)).min(len);
                assert!(disk.make_unreadable(file, first, end - first), "within the file");
                Some(format!("bytes {first} to {end} of {file} ({len} bytes) cannot be read"))
            }
        }
    }

    /// Redirects a write to this location, and returns a description. The intended range is filled with zeros.
    pub fn misdirect(&self, disk: &mut SimDisk, op: &DiskOp) -> Option<String> {
        let DiskOp::Write { file, offset, parts } = op else { return None };
        let (victim, victim_len) = self.find_target_file(disk, DamageCause::Misdirect)?;
        let (at, written) = (self.at, parts.concat());
        // The file grows as if the write had succeeded, but gets none of the data.
        let hole = vec![0; written.len()];
        let grown = DiskOp::Write { file: *file, offset: *offset, parts: vec![Bytes::from(hole)] };
        // If the disk is full the write fails, and no misdirected write is injected.
        disk.perform(&grown).ok()?;
        disk.miss_write(*file);
        let end = (at as usize + written.len()).min(victim_len as usize);
        disk.overwrite_at_rest(victim, at, &written[..end - at as usize]);
        Some(format!(
            "{} bytes meant for {file} at {offset} land in {victim} at {at}",
            written.len()
        ))
    }
}

/// Corrupts a random location on the disk and returns a description; `None` if there is no suitable file.
pub fn decay(disk: &mut SimDisk, how: Decay, stream: &mut Stream) -> Option<String> {
    DamageLocation::draw(disk, DamageCause::Decay(how), stream)?.decay(disk, how)
}

/// Redirects a write to a random offset in a segment, and returns a description.
pub fn misdirect(disk: &mut SimDisk, op: &DiskOp, stream: &mut Stream) -> Option<String> {
    if !matches!(op, DiskOp::Write { .. }) {
        return None;
    }
    DamageLocation::draw(disk, DamageCause::Misdirect, stream)?.misdirect(disk, op)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use super::*;

    fn disk() -> SimDisk {
        let mut disk = SimDisk::new();
        disk.set_contents(FileName::Identity, vec![1; 40]);
        disk.set_contents(FileName::Segment(1), vec![1; 10_000]);
        disk.set_contents(FileName::Segment(2), vec![1; 5_000]);
        disk.set_contents(FileName::Index(1), vec![1; 700]);
        disk.set_contents(FileName::Snapshot(engine::ids::LogIndex(7)), vec![1; 6_000]);
        disk
    }

    fn files(disk: &mut SimDisk) -> Vec<Vec<u8>> {
        let files = disk.list().unwrap();
        files.iter().map(|(file, _)| disk.contents(*file).unwrap().to_vec()).collect()
    }

    #[test]
    fn what_decays_without_a_sound_changes_one_file_and_never_the_identity() {
        for how in Decay::SILENT {
            for seed in 0..50 {
                let (mut before, mut after) = (disk(), disk());
                let said = decay(&mut after, how, &mut Stream::new(seed, "decay"));
                assert!(said.is_some(), "{how:?}");
                assert_eq!(after.contents(FileName::Identity).unwrap(), [1; 40]);
                let (old, new) = (files(&mut before), files(&mut after));
                let kept = new.iter().filter(|bytes| old.contains(bytes)).count();
                assert_eq!(kept, 4, "{how:?}: {said:?}");
            }
        }
    }

    #[test]
    fn a_spot_is_the_same_whichever_other_files_there_are() {
        let spot = DamageLocation { kind: "segment", newer: 1, at: 1_200, detail: 3 };
        let mut more = disk();
        more.lose_file(FileName::Identity);
        more.set_contents(FileName::Segment(0), vec![1; 3_000]);
        more.set_contents(FileName::Index(2), vec![1; 700]);
        for mut disk in [disk(), more] {
            spot.decay(&mut disk, Decay::Bit).unwrap();
            assert_eq!(disk.contents(FileName::Segment(1)).unwrap()[1_200], 1 ^ 1 << 3);
        }
        let beyond = [DamageLocation { newer: 2, ..spot }, DamageLocation { at: 10_000, ..spot }];
        assert!(beyond.iter().all(|spot| spot.decay(&mut disk(), Decay::Bit).is_none()));
    }

    #[test]
    fn of_bad_sectors_a_read_fails_until_the_disk_is_mended() {
        for seed in 0..50 {
            let mut disk = disk();
            decay(&mut disk, Decay::Sectors, &mut Stream::new(seed, "decay")).unwrap();
            let reads = |disk: &mut SimDisk| {
                let files = disk.list().unwrap();
                let read = |(file, len): &(FileName, u64)| {
                    disk.perform(&DiskOp::Read { file: *file, offset: 0, len: *len as usize })
                };
                files.iter().map(read).filter(Result::is_ok).count()
            };
            assert_eq!(reads(&mut disk), 4, "one of five files has them");
            disk.mend();
            assert_eq!(reads(&mut disk), 5);
        }
    }

    #[test]
    fn a_misdirected_write_strikes_another_place_and_leaves_its_own_alone() {
        let op = DiskOp::Write {
            file: FileName::Segment(2),
            offset: 5_000,
            parts: vec![Bytes::from(vec![9; 100])],
        };
        for seed in 0..50 {
            let mut disk = disk();
            misdirect(&mut disk, &op, &mut Stream::new(seed, "misdirect")).unwrap();
            assert_eq!(disk.contents(FileName::Segment(2)).unwrap()[5_000..], [0; 100]);
            let nines: usize = files(&mut disk).iter().flatten().filter(|byte| **byte == 9).count();
            assert!((1..=100).contains(&nines), "{nines}");
        }
    }
}
