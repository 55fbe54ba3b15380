//! How a machine takes over from the type of an earlier version. Next: `host::migrating`, which runs both in turn.

use crate::codec::{self, fingerprint::Fingerprint};
use crate::disk::DiskMachine;
use crate::error::Error;
use crate::host::Build;
use crate::host::backend::{Backend, Encoded};
use crate::machine::Machine;
use crate::replicable::{InMemory, Replicable};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::marker::PhantomData;
use std::mem::take;

/// The change from an older type of a machine to `M`; see [`Machine::MIGRATION`].
///
/// A node runs the older type, with its commands, queries and snapshots, until all members have the newer. At that entry
/// of the log every node converts its state with `From`, which must be deterministic. A state that is still
/// the older type's `Default` becomes `M`'s.
#[derive(Debug)]
pub struct Migration<M> {
    pub(crate) conversion: Conversion,
    machine: PhantomData<fn() -> M>,
}

/// A [`Migration`] without its types.
#[derive(Clone, Copy, Debug)]
pub struct Conversion {
    pub(crate) older: fn() -> Build,
    /// The first version whose type keeps all of an encoded command.
    first_version: fn(&[u8]) -> u8,
    /// Takes the state out of the older type's store.
    pub(crate) convert: fn(&mut dyn Any) -> Box<dyn Backend>,
}

impl<M: Machine> Migration<M> {
    /// From `Old`, whose [`VERSION`](Machine::VERSION) is the one before `M`'s [`VERSION_MIN`](Machine::VERSION_MIN). It
    /// may have a migration of its own.
    #[must_use]
    pub const fn from_older<Old: Machine>() -> Self
    where
        M: From<Old>,
    {
        assert!(
            Old::VERSION + 1 == M::VERSION_MIN,
            "set VERSION_MIN to the older type's VERSION plus one"
        );
        assert!(Old::BUILT_IN_HOOKS.is_none(), "a map or a list cannot be migrated");
        let convert = |store: &mut dyn Any| -> Box<dyn Backend> {
            let store = store.downcast_mut::<InMemory<Old>>().expect("the older type runs");
            let old = take(&mut store.state);
            // So a new cluster begins alike with the old code and without it.
            let hash = |state| Fingerprint::of(state).ok().map(|it| it.hash);
            let is_default = hash(&old).is_some_and(|it| Some(it) == hash(&store.state));
            let state = if is_default { M::default() } else { M::from(old) };
            Box::new(Encoded::<M>(InMemory::new(state)))
        };
        let first_version = |command: &[u8]| match is_kept::<Old::Command, M::Command>(command) {
            true => Old::CONVERSION.map_or(1, |it| (it.first_version)(command)),
            false => M::VERSION_MIN,
        };
        let conversion = Conversion { older: Build::of::<Old>, first_version, convert };
        Self { conversion, machine: PhantomData }
    }
}

/// Whether an encoded command means the same as `New` after it has passed through `Old`.
fn is_kept<Old, New>(command: &[u8]) -> bool
where
    Old: Serialize + DeserializeOwned,
    New: Serialize + DeserializeOwned,
{
    let hash = |it: New| Fingerprint::of(&it).ok().map(|it| it.hash);
    let passed =
        codec::decode_command::<Old>(command).ok().and_then(|it| codec::transcode(&it).ok());
    passed.and_then(hash) == codec::decode_command(command).ok().and_then(hash)
}

/// Encodes a command with the version that it needs. One that an older type would cut short needs the migration, whatever
/// `version_of` says.
pub(crate) fn encode_command<M: Replicable>(command: &M::Command) -> Result<Vec<u8>, Error> {
    let mut bytes = codec::encode_command(M::Store::version_of(command), command)?;
    bytes[0] = bytes[0].max(M::CONVERSION.map_or(0, |it| (it.first_version)(&bytes)));
    Ok(bytes)
}
