//! Where a node's metadata files are: in its data directory, or in the memory of a simulation.

use crate::locked::Locked;
use crate::platform::ownership::chown_to_directory_owner;
use engine::raft::Claim;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Small files that are replaced atomically and durably. Clones refer to the same files.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub enum MetadataStore {
    Directory(PathBuf),
    /// `id` takes the place of the system's entropy.
    Simulated {
        id: Claim,
        files: Arc<Locked<BTreeMap<&'static str, Vec<u8>>>>,
    },
}

impl From<&Path> for MetadataStore {
    fn from(data: &Path) -> Self {
        Self::Directory(data.to_owned())
    }
}

impl MetadataStore {
    pub(super) fn path_of(&self, name: &str) -> String {
        match self {
            Self::Directory(data) => data.join(name).display().to_string(),
            Self::Simulated { .. } => name.to_owned(),
        }
    }

    pub(super) fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        match self {
            Self::Directory(data) => fs::read(data.join(name)),
            Self::Simulated { files, .. } => {
                files.lock().get(name).cloned().ok_or(ErrorKind::NotFound.into())
            }
        }
    }

    pub(in crate::disk) fn write(&self, name: &'static str, bytes: Vec<u8>) -> io::Result<()> {
        match self {
            Self::Directory(data) => {
                let temporary = data.join(format!("{name}.tmp"));
                let mut file = File::create(&temporary)?;
                chown_to_directory_owner(&temporary);
                file.write_all(&bytes)?;
                file.sync_all()?;
                fs::rename(&temporary, data.join(name))?;
                File::open(data)?.sync_all()?;
            }
            Self::Simulated { files, .. } => drop(files.lock().insert(name, bytes)),
        }
        Ok(())
    }

    pub(super) fn remove(&self, names: &[&str]) -> io::Result<()> {
        match self {
            Self::Directory(data) => {
                for name in names {
                    match fs::remove_file(data.join(name)) {
                        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                        Ok(()) | Err(_) => {}
                    }
                }
                File::open(data)?.sync_all()?;
            }
            Self::Simulated { files, .. } => files.lock().retain(|name, _| !names.contains(name)),
        }
        Ok(())
    }

    pub(super) fn generate_id(&self) -> io::Result<Claim> {
        if let Self::Simulated { id, .. } = self {
            return Ok(*id);
        }
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(io::Error::other)?;
        Ok(Claim(id))
    }
}
