//! Small parts that know nothing of a run: random streams, tables of the product's bounds and releases, and text.

pub(crate) mod bounds;
pub(crate) mod difference;
pub(crate) mod fixed_hash;
pub mod line_parser;
#[cfg(feature = "cli")]
pub(crate) mod progress;
#[doc(hidden)]
pub mod releases;
pub mod streams;
pub(crate) mod terminal;
pub(crate) mod thin;
pub(crate) mod wire;

#[cfg(feature = "sim")]
pub(crate) use madsim_tokio as runtime;
#[cfg(all(feature = "processes", not(feature = "sim")))]
pub(crate) use tokio as runtime;
