//! A typed machine as a value. Code that takes a [`Build`] instead of a type parameter is compiled once, in this crate,
//! however many machines a program has.

use super::backend::{Backend, Encoded};
use super::panic::catch;
use crate::built_in::Hooks;
use crate::codec::legacy::committed_depth_max;
use crate::codec::{self, COMMITTED_DEPTH_MAX};
use crate::disk::{DiskMachine, StoreError};
use crate::error::Refusal;
use crate::replicable::Replicable;
use crate::storage::Storage;
use engine::access::User;
use engine::state_machine::MachineName;

/// Whether a user who is no administrator may make an encoded request.
pub(super) type Permits = fn(&User, &[u8]) -> bool;

/// What a node needs to know of a build of the machine.
#[derive(Clone, Copy)]
pub(crate) struct Build {
    pub(crate) name: &'static str,
    pub(crate) version: u8,
    pub(crate) keeps_state: bool,
    pub(crate) open: fn(Storage) -> Result<Box<dyn Backend>, StoreError>,
    /// Checks a command against the agreed version and feature level, and returns whether it grows the state.
    pub(super) validate: fn(&[u8], u8, u16) -> Result<bool, Refusal>,
    pub(crate) hooks: Option<Hooks>,
    pub(super) permits: Permits,
    pub(super) permits_query: Permits,
}

impl Build {
    pub(crate) fn of<M: Replicable>() -> Self {
        let validate = |command: &[u8], agreed, level| {
            if command.is_empty() {
                return Ok(false);
            }
            catch(|| {
                let decoded = codec::validate(command, agreed, M::Store::version_of)?;
                match M::HOOKS {
                    Some(hooks) => (hooks.check_applicable)(command, level),
                    // That was the decoder of all members.
                    None if committed_depth_max(level) == COMMITTED_DEPTH_MAX => Ok(()),
                    None => codec::check_applicable::<M::Command>(command, level),
                }
                .map_err(Refusal::Undecodable)?;
                Ok(M::Store::grows(&decoded))
            })
            .map_err(Refusal::Panicked)?
        };
        Self {
            name: M::Store::NAME,
            version: M::Store::VERSION,
            keeps_state: M::KEEPS_STATE,
            open: |storage| Ok(Box::new(Encoded::<M>(M::Store::open(storage)?))),
            validate,
            hooks: M::HOOKS,
            // What does not decode is refused later, with the reason.
            permits: |user, command| {
                codec::decode_command(command).map_or(true, |it| M::Store::permits(user, &it))
            },
            permits_query: |user, query| {
                codec::decode_query(query).map_or(true, |it| M::Store::permits_query(user, &it))
            },
        }
    }

    pub(crate) fn machine_name(&self) -> MachineName {
        MachineName::Named(self.name.to_owned())
    }
}
