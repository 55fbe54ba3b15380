//! Where a machine on disk keeps its state: a directory of a real node, or a file that the simulator can crash.

use std::fmt::Debug;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The place that a node gives to its [`DiskMachine`](crate::DiskMachine).
#[derive(Debug)]
pub struct Storage(pub(crate) Place);

#[derive(Debug)]
pub(crate) enum Place {
    Directory(PathBuf),
    #[cfg(feature = "simulator")]
    Simulated(StoreFile),
}

impl Storage {
    /// For a machine in memory, which never opens it.
    pub(crate) fn unused() -> Self {
        Self(Place::Directory(PathBuf::new()))
    }

    /// One file, empty at first. A store that uses nothing else also runs in the simulator.
    ///
    /// # Errors
    /// It cannot be opened.
    pub fn file(&self) -> io::Result<StoreFile> {
        match &self.0 {
            Place::Directory(directory) => Ok(StoreFile(Arc::new(open(&directory.join("store"))?))),
            #[cfg(feature = "simulator")]
            Place::Simulated(file) => Ok(file.clone()),
        }
    }

    /// A directory, for a store that opens its own files.
    ///
    /// # Errors
    /// The node is simulated.
    pub fn directory(&self) -> io::Result<&Path> {
        match &self.0 {
            Place::Directory(directory) => Ok(directory),
            #[cfg(feature = "simulator")]
            Place::Simulated(_) => {
                Err(io::Error::other("a simulated node has no directory; use `Storage::file`"))
            }
        }
    }
}

/// Makes the directory, and locks it while the result lives. Waits for the machine of a node that was just dropped.
pub(crate) fn lock(directory: &Path) -> io::Result<File> {
    fs::create_dir_all(directory)?;
    let file = open(&directory.join("node.lock"))?;
    file.lock()?;
    Ok(file)
}

fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).open(path)
}

/// A file with positioned I/O. What was not [synced](Self::sync) may be lost, in part, when the power fails. Its methods
/// fail as those of [`File`] do.
#[derive(Clone, Debug)]
pub struct StoreFile(pub(crate) Arc<dyn FileIo>);

impl StoreFile {
    /// The length in bytes.
    pub fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    /// Cuts the file, or extends it with zeros.
    pub fn set_size(&self, bytes: u64) -> io::Result<()> {
        self.0.set_size(bytes)
    }

    /// Fills all of `out`.
    pub fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out)
    }

    /// Writes all of `bytes`.
    pub fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write(offset, bytes)
    }

    /// Makes all writes and the length durable.
    pub fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
}

/// The port beneath a [`StoreFile`].
pub(crate) trait FileIo: Debug + Send + Sync {
    fn size(&self) -> io::Result<u64>;
    fn set_size(&self, bytes: u64) -> io::Result<()>;
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
}

impl FileIo for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn set_size(&self, bytes: u64) -> io::Result<()> {
        self.set_len(bytes)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(out, offset)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}
