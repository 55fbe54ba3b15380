//! Corruption that is aimed at the end of a log, where it can look like a torn write.

use engine::ids::NodeId;
use engine::storage::disk::FileName;
use engine::storage::format::FLUSH_HEADER_BYTES;

use crate::checkers::oracle::corruption::last_flush;
use crate::hardware::damage::files_in_use;
use crate::hardware::disk::{SECTOR_BYTES, SimDisk};

/// A bit to flip, or a sector to blank, in the last flush of a log.
#[derive(Debug)]
pub(crate) struct LastWriteDamage {
    file: FileName,
    offset: u64,
    blanks_sector: bool,
    has_records: bool,
}

impl LastWriteDamage {
    /// Finds the place of a [`Fault::CorruptLastWrite`](crate::scenario::Fault::CorruptLastWrite), if it exists.
    pub(crate) fn locate(
        disk: &mut SimDisk,
        node: u64,
        byte: u64,
        blanks_sector: bool,
    ) -> Option<Self> {
        let number =
            |(file, _)| if let FileName::Segment(number) = file { Some(number) } else { None };
        let segment = files_in_use(disk).into_iter().filter_map(number).max()?;
        let file = FileName::Segment(segment);
        let bytes = disk.contents(file)?;
        let (start, header) = last_flush(NodeId(node), segment, &bytes)?;
        let offset = start + byte % (FLUSH_HEADER_BYTES as u64 + u64::from(header.records_bytes));
        let has_records = header.record_count > 0;
        (offset < bytes.len() as u64).then_some(Self { file, offset, blanks_sector, has_records })
    }

    /// A sector may reach into earlier flushes.
    pub(crate) fn may_hit_records(&self) -> bool {
        self.has_records || self.blanks_sector
    }

    /// Corrupts the disk, and returns a description.
    pub(crate) fn apply(&self, disk: &mut SimDisk) -> String {
        let Self { file, offset, .. } = *self;
        if self.blanks_sector {
            disk.overwrite_at_rest(
                file,
                offset - offset % SECTOR_BYTES,
                &[0; SECTOR_BYTES as usize],
            );
            return format!(
                "the sector with byte {offset} of {file}, in its last write, becomes zeros"
            );
        }
        disk.flip_bit(file, offset, 0);
        format!("a bit of byte {offset} of {file}, in its last write, flips")
    }
}
