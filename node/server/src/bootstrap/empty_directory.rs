//! A locked data directory that holds no node yet. Next: `first_start`, which decides what it becomes.

use super::decision::Plan;
use super::directory::{DataDirectory, format, storage_error};
use super::error::SetupError;
use super::first_start::FirstStart;
use crate::disk::FileDisk;
use crate::ports::DiskPort;
use engine::storage::disk::Disk;
use engine::storage::{Identity, StorageError, Store};
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub struct EmptyDirectory {
    data: PathBuf,
    disk: FileDisk,
}

impl EmptyDirectory {
    /// Creates and locks the directory. One with the remains of a node is refused before any member is replaced.
    pub fn open(data: &Path, plan: Plan) -> Result<(Self, FirstStart), SetupError> {
        let mut disk = FileDisk::create(data).map_err(SetupError::Directory)?;
        let first_start = FirstStart::new(plan, data.into())?;
        let files = disk.recovery().list().map_err(|error| storage_error(data, error.into()))?;
        if let Some((file, _)) =
            files.into_iter().find(|(file, len)| !Store::is_left_by_format(*file, *len))
        {
            return Err(storage_error(data, StorageError::NotEmpty { file }));
        }
        Ok((Self { data: data.to_owned(), disk }, first_start))
    }

    /// Writes the identity and an empty log.
    pub fn initialise(self, identity: Identity) -> Result<DataDirectory, SetupError> {
        let Self { data, mut disk } = self;
        format(&mut disk, &data, &identity)?;
        let (Identity { cluster, node, .. }, path) = (&identity, data.display());
        let step = if identity.is_founder() { "bootstrap" } else { "join" };
        tracing::info!(target: "node::cli::founding", "{step} complete: created node {node} of cluster {cluster} in {path}");
        DataDirectory::open_with_identity(&data, disk, identity)
    }

    /// The locked disk, for a restore.
    #[must_use]
    pub fn into_disk(self) -> FileDisk {
        self.disk
    }
}
