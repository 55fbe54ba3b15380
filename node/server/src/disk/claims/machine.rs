//! Binds a data directory to a state machine: another would replay the log as its own commands, and vote.

use super::files::{ClaimError, MACHINE, NodeDirectory};
use super::{DirectoryIdRegistry, or_default_with_warning};
use crate::log;
use engine::state_machine::MachineName;
use engine::storage::Identity;
use std::path::Path;

/// A data directory belongs to another state machine.
#[derive(Debug, thiserror::Error)]
#[error(
    "the data directory belongs to {found}, and this program replicates {own}; start it with its own program. If \
     that name was recorded by mistake, delete {file}"
)]
pub struct OtherMachine {
    found: MachineName,
    own: MachineName,
    file: String,
}

/// The state machine that a directory names, unless that is the queues.
#[must_use]
pub fn custom_machine_of(data: &Path, identity: &Identity) -> Option<MachineName> {
    let machine = NodeDirectory::for_directory(data, identity).read_machine().ok().flatten();
    machine.filter(|machine| *machine != MachineName::Queues)
}

/// Names the state machine of a new directory.
///
/// # Errors
/// The name cannot be written.
pub fn set_machine(
    data: &Path,
    identity: &Identity,
    machine: &MachineName,
) -> Result<(), ClaimError> {
    NodeDirectory::for_directory(data, identity).write_machine(machine)
}

impl DirectoryIdRegistry {
    /// Checks that the directory may be opened with the state machine `own`. Writes nothing.
    #[doc(hidden)]
    pub fn check_machine(&self, own: &MachineName) -> Result<(), OtherMachine> {
        let Some((_, home)) = &self.own else { return Ok(()) };
        match or_default_with_warning(home.read_machine()) {
            Some(found) if !own.accepts(&found) => {
                Err(OtherMachine { found, own: own.clone(), file: home.path_of(MACHINE) })
            }
            _ => Ok(()),
        }
    }

    /// Names the state machine that has opened the directory.
    pub(crate) fn record_machine(&self, own: &MachineName) {
        let Some((_, home)) = &self.own else { return };
        if home.read_machine().ok().flatten().as_ref() != Some(own)
            && let Err(error) = home.write_machine(own)
        {
            log::warn!("cannot save the name of the state machine: {error}");
        }
    }
}
