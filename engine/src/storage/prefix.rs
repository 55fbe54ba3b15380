//! The twelve bytes with which every layout in a data directory begins: checksum, magic and version.
//!
//! Owns the order of their checks. The version counts only if the checksum is right, so damage is never taken for the
//! data of a newer build. Next: `format` for the layouts.

use super::disk::FileName;
use super::error::StorageError;

pub(super) const PREFIX_BYTES: usize = 12;

/// Why a header cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeaderError {
    /// Damaged or torn: too short, or the checksum, magic or padding is wrong.
    Broken,
    /// Intact, but of a version that this build does not know.
    Version(u8),
}

/// The magic and the version of a layout.
#[derive(Clone, Copy)]
pub(super) struct Prefix(pub(super) [u8; 3], pub(super) u8);

impl Prefix {
    /// Fills in the prefix of `bytes`. `checksum` gets all that follows the checksum's own field.
    #[inline]
    pub(super) fn write(self, bytes: &mut [u8], checksum: impl FnOnce(&[u8]) -> u64) {
        bytes[8..11].copy_from_slice(&self.0);
        bytes[11] = self.1;
        let checksum = checksum(&bytes[8..]);
        bytes[..8].copy_from_slice(&checksum.to_le_bytes());
    }

    /// Verifies what [`write`](Self::write) filled in.
    #[inline]
    pub(super) fn check(
        self,
        bytes: &[u8],
        checksum: impl FnOnce(&[u8]) -> u64,
    ) -> Result<(), HeaderError> {
        // The magic is compared first because a search for the next flush tries every place.
        let has_magic = bytes.len() >= PREFIX_BYTES && bytes[8..11] == self.0;
        if !has_magic || u64_at(bytes, 0) != checksum(&bytes[8..]) {
            return Err(HeaderError::Broken);
        }
        if bytes[11] == self.1 { Ok(()) } else { Err(HeaderError::Version(bytes[11])) }
    }
}

/// What was decoded at `offset` of `file`; `None` if it is torn or damaged. An unknown version is an error.
pub(super) fn if_intact<T>(
    decoded: Result<T, HeaderError>,
    file: FileName,
    offset: u64,
) -> Result<Option<T>, StorageError> {
    if let Err(HeaderError::Version(version)) = decoded {
        return Err(StorageError::UnknownVersion { file, offset, version });
    }
    Ok(decoded.ok())
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
