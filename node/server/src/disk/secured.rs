//! Remembers that a data directory was secured, so that losing the file `secret` does not open it to everybody.

use super::claims::MetadataStore;
use std::io::{self, ErrorKind};
use std::path::Path;

const SECRET_FILE: &str = "secret";
const MARKER_FILE: &str = "secured";
/// Release 0.1.3 wrote no marker, but `admin.pass` at every start.
const EVIDENCE: [&str; 3] = [SECRET_FILE, MARKER_FILE, "admin.pass"];

/// A secured directory lacks its secret.
#[derive(Debug, thiserror::Error)]
#[error("{data} belongs to a secured cluster, but its file `secret` is missing")]
pub struct LostSecret {
    data: String,
}

/// Whether the directory has ever had a secret. A file that cannot be examined counts as evidence.
#[must_use]
pub fn was_secured(data: &Path) -> bool {
    EVIDENCE.iter().any(|name| !is_missing(data.join(name).symlink_metadata()))
}

/// Checks that a directory which was secured still has its secret.
///
/// # Errors
/// It has not.
pub fn check_has_secret(data: &Path) -> Result<(), LostSecret> {
    if was_secured(data) && is_missing(data.join(SECRET_FILE).metadata()) {
        return Err(LostSecret { data: data.display().to_string() });
    }
    Ok(())
}

/// Records that the directory is secured.
///
/// # Errors
/// The marker cannot be written.
pub fn mark(data: &Path) -> io::Result<()> {
    if data.join(MARKER_FILE).exists() {
        return Ok(());
    }
    let text = b"This directory opens only with its cluster's secret.\n";
    MetadataStore::from(data).write(MARKER_FILE, text.to_vec())
}

fn is_missing<T>(found: io::Result<T>) -> bool {
    found.is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
}
