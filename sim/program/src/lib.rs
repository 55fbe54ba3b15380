//! The parts of the program `sim` that need the crate `embed`. That depends on the library `sim`, so they cannot be there.

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

#[cfg(feature = "map")]
#[doc(hidden)]
pub mod embedded;
