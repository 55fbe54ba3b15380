//! Creates the directory of a new cluster of one node from a backup.

use super::directory::{DataDirectory, clear_directory_ids, successor_cluster_id};
use crate::Failure;
use crate::disk::FileDisk;
use crate::disk::claims::set_machine;
use crate::ports::DiskPort;
use crate::security::Secret;
use bytes::Bytes;
use engine::ids::Term;
use engine::ids::fencing::{EpochError, fenced_term_before, term_before};
use engine::storage::Identity;
use engine::storage::backup::{Header, restore_after_term, restored_node};
use engine::time::Micros;
use queues::backup::State;
use std::io;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// Where and how to restore a backup.
#[derive(Debug)]
pub struct Restore<'a> {
    pub data: &'a Path,
    pub address: &'a str,
    pub secret: Option<&'a Secret>,
    pub fencing_epoch: Option<u16>,
}

impl Restore<'_> {
    /// Restores a backup that has been [checked](queues::backup::check_with_state). `read(n)` returns its next `n`
    /// bytes, and `on_progress` gets the position.
    pub fn write(
        self,
        (header, state): (&Header, &State),
        read: impl FnMut(usize) -> io::Result<Bytes>,
        on_progress: impl FnMut(u64),
    ) -> Result<DataDirectory, Failure> {
        let Self { data, address, secret, fencing_epoch } = self;
        let is_custom = state.custom_machine().is_some();
        let term = term_before_restart(fencing_epoch, header.meta.last.term, is_custom)?;
        let node = restored_node(header);
        let members = vec![(node, address.to_owned())];
        let identity = Identity::founder(
            successor_cluster_id(header.cluster, &members)?,
            header.group,
            node,
            members,
        );
        let mut disk = FileDisk::create(data)?;
        // The secret comes before the node, so that no interruption leaves one that is unsecured.
        secret.map_or(Ok(()), |secret| secret.keep(data))?;
        clear_directory_ids(data)?;
        state.custom_machine().map_or(Ok(()), |machine| set_machine(data, &identity, machine))?;
        restore_after_term(disk.recovery(), &identity, term, read, on_progress).map_err(
            |error| {
                format!(
                    "the restore to {} is incomplete: {error}; delete that directory",
                    data.display()
                )
            },
        )?;
        Ok(DataDirectory::open_with_identity(data, disk, identity)?)
    }
}

/// The term after which a new cluster begins with data of the term `last`. Only a custom state machine issues fencing
/// tokens. For one, this blocks until the next second, so that no earlier restore has got the same term.
pub fn term_before_restart(
    epoch: Option<u16>,
    last: Term,
    is_custom_machine: bool,
) -> Result<Term, EpochError> {
    if !is_custom_machine {
        return term_before(epoch, last);
    }
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let next_second = now.as_secs() + 1;
    std::thread::sleep(Duration::from_secs(next_second) - now);
    fenced_term_before(epoch, last, Micros::from_secs(next_second))
}
