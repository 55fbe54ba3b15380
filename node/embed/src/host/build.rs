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
use std::any::Any;
use std::iter::successors;

/// Whether a user who is no administrator may make an encoded request.
pub(super) type Permits = fn(&User, &[u8]) -> bool;

/// What a node needs of a [`Migration`](crate::Migration).
#[derive(Clone, Copy)]
pub(super) struct Conversion {
    pub(super) older: fn() -> Build,
    /// Takes the state out of the older type's store.
    pub(super) convert: fn(&mut dyn Any) -> Box<dyn Backend>,
}

/// What a node needs to know of a build of the machine.
#[derive(Clone, Copy)]
pub(crate) struct Build {
    pub(crate) name: &'static str,
    pub(crate) version: u8,
    pub(super) version_min: u8,
    pub(super) conversion: Option<Conversion>,
    pub(crate) keeps_state: bool,
    /// Opens this type alone, without the older ones.
    pub(super) open_type: fn(Storage) -> Result<Box<dyn Backend>, StoreError>,
    /// Checks a command against the agreed version and feature level, and returns whether it grows the state.
    validate: fn(&[u8], u8, u16) -> Result<bool, Refusal>,
    pub(crate) hooks: Option<Hooks>,
    pub(super) permits: Permits,
    pub(super) permits_query: Permits,
}

impl Build {
    pub(crate) fn of<M: Replicable>() -> Self {
        const {
            let (version, version_min) = (M::Store::VERSION, M::Store::VERSION_MIN);
            assert!(1 <= version_min && version_min <= version, "VERSION_MIN is from 1 to VERSION");
        }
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
            version_min: M::Store::VERSION_MIN,
            conversion: M::UNTYPED_MIGRATION
                .map(|it| *it.conversion.downcast_ref().expect("`from_older` has made it")),
            keeps_state: M::KEEPS_STATE,
            open_type: |storage| Ok(Box::new(Encoded::<M>(M::Store::open(storage)?))),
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

    /// The types that run from `version` on, the newest first.
    pub(super) fn types_since(self, version: u8) -> impl Iterator<Item = Self> {
        successors(Some(self), move |it| {
            it.conversion.filter(|_| version < it.version_min).map(|it| (it.older)())
        })
    }

    /// The type that runs at `version`, or else the oldest.
    pub(super) fn at(self, version: u8) -> Self {
        self.types_since(version).last().unwrap_or(self)
    }

    /// The first version that this build has the code for.
    pub(crate) fn oldest_version(self) -> u8 {
        self.at(1).version_min
    }

    /// Checks a command, and returns whether it grows the state. A migration may be committed before the command, so
    /// every type from the agreed version on has to decode it.
    pub(super) fn check(self, command: &[u8], agreed: u8, level: u16) -> Result<bool, Refusal> {
        self.types_since(agreed).try_fold(false, |_, it| (it.validate)(command, agreed, level))
    }

    pub(crate) fn machine_name(&self) -> MachineName {
        MachineName::Named(self.name.to_owned())
    }
}
