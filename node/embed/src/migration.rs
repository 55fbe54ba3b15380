//! How a machine takes over from the type of an earlier version. Next: `host::conversion`, which makes one, and
//! `host::migrating`, which runs both types in turn.

use std::any::Any;
use std::marker::PhantomData;

/// The change from an older type of a machine to `M`; see [`Machine::MIGRATION`](crate::Machine::MIGRATION).
///
/// A node runs the older type, with its commands, queries and snapshots, until all members have the newer. At that entry
/// of the log every node converts its state with `From`, which must be deterministic. A state that is still
/// the older type's `Default` becomes `M`'s.
#[derive(Debug)]
pub struct Migration<M> {
    pub(crate) untyped: UntypedMigration,
    pub(crate) machine: PhantomData<fn() -> M>,
}

/// A [`Migration`] without its types.
#[derive(Clone, Copy, Debug)]
pub struct UntypedMigration {
    /// The first version whose type keeps all of an encoded command.
    pub(crate) first_version: fn(&[u8]) -> u8,
    /// The host's `Conversion`, which the machines' traits do not depend on.
    pub(crate) conversion: &'static (dyn Any + Send + Sync),
}
