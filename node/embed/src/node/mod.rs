//! A node within the user's program. `builder` collects its `settings`, and returns what is in `running`. `real` gives it
//! a directory and threads, or `simulated` the ports of a simulated host; both then run `lifecycle`.

mod builder;
mod error;
mod lifecycle;
#[cfg(not(feature = "sim"))]
mod real;
mod running;
mod settings;
#[cfg(feature = "sim")]
mod simulated;

pub use builder::{Builder, replicate};
pub use error::{NodeFailure, StartError};
pub use running::Node;
