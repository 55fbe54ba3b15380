//! Code shared by the two runners that use real nodes: `madsim` and `processes`.
//!
//! Owns the phases of a run (`course`), the clients (`clients`, which call through `library`) and the final checks
//! (`verdict`). Depends on neither runner. A build has only one of the two, because madsim replaces tokio.
//!
//! Two parts differ on purpose:
//!
//! - **The history.** `processes` reads it from the wire, where each command has its session and sequence. `madsim`
//!   records the calls of the client library and matches them with the log. That works for encrypted clusters, and it
//!   checks what the library tells its caller: on the wire, a command that is repeated in a new session looks like a
//!   second call. Matching needs the time at which each entry was first applied, which real processes do not reveal.
//! - **The relay.** The proxy of `processes` cuts links and leaves bytes intact, so that they can be decoded. madsim
//!   cuts links itself, and its relays fragment and corrupt streams.

pub(crate) mod clients;
pub(crate) mod course;
pub(crate) mod library;
pub(crate) mod operations;
pub(crate) mod pause;
pub(crate) mod topics;
pub(crate) mod verdict;

use std::sync::{Mutex, MutexGuard};

/// Locks state that tasks share. Never keep the guard across an await.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a run that panicked is not looked at again")
}

/// A node's index in a list of all nodes; node ids start at 1.
pub(crate) fn node_index(node: u64) -> usize {
    usize::try_from(node - 1).expect("nodes are few")
}
