//! Makes a [`Migration`] from its two types. Next: `migrating`, which uses it.

use super::backend::{Backend, Encoded};
use super::build::{Build, Conversion};
use crate::codec::{self, fingerprint::Fingerprint};
use crate::machine::Machine;
use crate::migration::{Migration, UntypedMigration};
use crate::replicable::{InMemory, Replicable};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::marker::PhantomData;
use std::mem::take;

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
        let first_version = |command: &[u8]| match is_kept::<Old::Command, M::Command>(command) {
            true => Old::UNTYPED_MIGRATION.map_or(1, |it| (it.first_version)(command)),
            false => M::VERSION_MIN,
        };
        let conversion =
            const { &Conversion { older: Build::of::<Old>, convert: convert::<Old, M> } };
        Self { untyped: UntypedMigration { first_version, conversion }, machine: PhantomData }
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

fn convert<Old: Machine, M: Machine + From<Old>>(store: &mut dyn Any) -> Box<dyn Backend> {
    let store = store.downcast_mut::<InMemory<Old>>().expect("the older type runs");
    let old = take(&mut store.state);
    // So a new cluster begins alike with the old code and without it.
    let hash = |state| Fingerprint::of(state).ok().map(|it| it.hash);
    let is_default = hash(&old).is_some_and(|it| Some(it) == hash(&store.state));
    let state = if is_default { M::default() } else { M::from(old) };
    Box::new(Encoded::<M>(InMemory::new(state)))
}
