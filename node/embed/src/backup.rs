//! Backups to a file, for a program without the command line. Next: `client::backup`, which pulls them.

use crate::handle::Handle;
use crate::replicable::Replicable;
use client::admin::BackupError;
use engine::ids::LogIndex;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use tempfile::NamedTempFile;

impl<M: Replicable> Handle<M> {
    /// Writes all that was answered so far to a new file, which appears once it is complete, and returns its last entry.
    /// The members are tried in turn, the leader last. Needs the right to administer.
    ///
    /// # Errors
    /// The file is there already or cannot be written, or no member gives the backup.
    pub async fn backup(&self, file: impl AsRef<Path>) -> Result<LogIndex, BackupError> {
        let file = file.as_ref();
        if file.exists() {
            let what = format!("{} already exists; choose another name", file.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, what).into());
        }
        let directory =
            file.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut members = self.client().admin().nodes().nodes;
        members.sort_by_key(|member| (!member.connected, member.leader));
        let mut last_error =
            io::Error::other("the client has not discovered any cluster member").into();
        for member in members {
            let mut partial = NamedTempFile::new_in(directory)?;
            match self
                .client()
                .admin()
                .backup(member.node, |bytes| partial.write_all(bytes), drop)
                .await
            {
                Ok(header) => {
                    partial.as_file().sync_all()?;
                    partial.persist_noclobber(file).map_err(io::Error::from)?;
                    File::open(directory)?.sync_all()?;
                    return Ok(header.meta.last.index);
                }
                Err(error @ BackupError::Write(_)) => return Err(error),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }
}
