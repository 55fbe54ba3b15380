//! A locked data directory that holds no node yet. Next: `first_start`, which decides what it becomes.

use super::decision::{InitialState, Plan};
use super::directory::{DataDirectory, format, storage_error};
use super::error::SetupError;
use super::first_start::FirstStart;
use crate::disk::FileDisk;
use crate::ports::DiskPort;
use engine::ids::ClusterId;
use engine::storage::disk::{Disk, FileName};
use engine::storage::{Identity, Store};
use std::path::{Path, PathBuf};

const COPY_FOLDER_PREFIX: &str = "before-restore-";

/// Where the files of a node of the cluster `old` are kept during and after a restore.
#[must_use]
pub fn copy_folder(data: &Path, old: ClusterId) -> PathBuf {
    data.join(format!("{COPY_FOLDER_PREFIX}{old}"))
}

/// The clusters from which `data` has such a folder, the last changed one first.
#[must_use]
pub fn kept_copies(data: &Path) -> Vec<ClusterId> {
    let copies = std::fs::read_dir(data).into_iter().flatten().flatten().filter_map(|entry| {
        let name = entry.file_name();
        let id = uuid::Uuid::parse_str(name.to_str()?.strip_prefix(COPY_FOLDER_PREFIX)?).ok()?;
        let has_node = entry.path().join(FileName::Identity.to_string()).exists();
        let changed = entry.metadata().and_then(|it| it.modified()).ok();
        has_node.then_some((changed, ClusterId(id.into_bytes())))
    });
    let copies = std::collections::BTreeSet::from_iter(copies);
    copies.into_iter().rev().map(|(_, cluster)| cluster).collect()
}

/// Fails if a directory that holds no node has the copy of one, whose restore was abandoned.
pub fn check_has_no_copy(data: &Path) -> Result<(), SetupError> {
    let has_node = data.join(FileName::Identity.to_string()).exists();
    match kept_copies(data).first().filter(|_| !has_node) {
        Some(&cluster) => Err(SetupError::Unrestored {
            folder: copy_folder(data, cluster).display().to_string(),
            cluster,
        }),
        None => Ok(()),
    }
}

#[derive(Debug)]
pub struct EmptyDirectory {
    data: PathBuf,
    disk: FileDisk,
}

impl EmptyDirectory {
    /// Creates and locks the directory. One with the remains of a node is refused before any member is replaced.
    pub fn open(data: &Path, mut plan: Plan) -> Result<(Self, FirstStart), SetupError> {
        let mut disk = FileDisk::create(data).map_err(SetupError::Directory)?;
        if let (InitialState::Empty, [old, ..]) = (plan.initial, &kept_copies(data)[..]) {
            plan.initial = InitialState::Unrestored(*old);
        }
        let first_start = FirstStart::new(plan, data.into())?;
        let files = disk.recovery().list().map_err(|error| storage_error(data, error.into()))?;
        if let Some((file, _)) =
            files.into_iter().find(|(file, len)| !Store::is_left_by_format(*file, *len))
        {
            return Err(SetupError::IdentityLost {
                file: data.join(file.to_string()).display().to_string(),
            });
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
