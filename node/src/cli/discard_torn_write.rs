//! `node discard-torn-write`: lets a node vote again when the voters that it waits for are lost.

use std::path::PathBuf;
use std::process::ExitCode;

use engine::storage::Store;

use super::Failure;
use crate::DiskPort;
use crate::disk::FileDisk;

/// Discard a stopped node's torn or corrupt last write, so that a leader can be elected without it.
///
/// Use it only if the node's log asks for it, and the node that it waits for has permanently lost its data. A write
/// that a crash has torn was never acknowledged, and nothing is lost. If the disk has corrupted it instead, its
/// messages may be lost.
#[derive(Debug, clap::Args)]
pub(super) struct DiscardTornWrite {
    /// The data directory.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
}

impl DiscardTornWrite {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        let was_torn = Store::discard_torn_write(FileDisk::open(&self.data)?.recovery())
            .map_err(|error| format!("cannot use {}: {error}", self.data.display()))?;
        if was_torn {
            say!("The last write is discarded. Start the node, and then replace the lost one.");
        } else {
            say!("This node has no torn write to discard.");
        }
        Ok(ExitCode::SUCCESS)
    }
}
