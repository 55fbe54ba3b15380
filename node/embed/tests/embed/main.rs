//! Typed machines: alone, on the simulator, and on real nodes.
#![allow(clippy::unwrap_used, reason = "a test may fail")]

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

#[cfg(not(feature = "sim"))]
mod admission;
#[cfg(target_os = "linux")]
mod code_size;
#[cfg(not(feature = "sim"))]
mod disasters;
#[cfg(not(feature = "sim"))]
mod generated;
#[cfg(feature = "sim")]
mod history;
#[cfg(not(feature = "sim"))]
mod hosts;
#[cfg(not(feature = "sim"))]
mod isolation;
mod ledger;
#[cfg(not(feature = "sim"))]
mod locks;
#[cfg(not(feature = "sim"))]
mod map;
#[cfg(not(feature = "sim"))]
mod migrations;
#[cfg(not(feature = "sim"))]
mod nodes;
#[cfg(not(feature = "sim"))]
mod operating;
#[cfg(not(feature = "sim"))]
mod safety;
#[cfg(not(feature = "sim"))]
mod serde_types;
// The simulator is the same with both runtimes, and its seeds need to run once.
#[cfg(feature = "sim")]
mod planted;
#[cfg(not(feature = "sim"))]
mod processes;
#[cfg(feature = "sim")]
mod services;
#[cfg(feature = "sim")]
mod simulated;
#[cfg(feature = "sim")]
mod simulated_migrations;
#[path = "../../examples/disk_store/store.rs"]
mod store;
#[cfg(feature = "sim")]
mod stories;
#[cfg(all(target_os = "linux", target_env = "gnu", not(feature = "sim")))]
mod system_clock;
mod values;

use embed::{CommandContext, Machine};
use engine::access::User;
use serde::{Deserialize, Serialize};

/// A sum, as build `V` has it. Version 2 adds `Double`.
#[derive(Default, Debug, Serialize, Deserialize)]
struct Sum<const V: u8>(u64);

#[derive(Debug, Serialize, Deserialize)]
enum Change {
    Add(u64),
    Double,
}

impl<const V: u8> Machine for Sum<V> {
    const NAME: &str = "sum";
    const VERSION: u8 = V;
    type Command = Change;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, _: CommandContext, change: Change) -> u64 {
        self.0 = self.0.wrapping_add(if let Change::Add(more) = change { more } else { self.0 });
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }

    fn version_of(change: &Change) -> u8 {
        if matches!(change, Change::Double) { 2 } else { 1 }
    }

    fn permits(_: &User, change: &Change) -> bool {
        matches!(change, Change::Add(1))
    }
}
