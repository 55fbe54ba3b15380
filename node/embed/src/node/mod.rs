//! A node within the user's program, on real sockets and files. `builder` starts it, and `running` is what it returns.

mod builder;
mod running;

pub use builder::{Builder, StartError, replicate};
pub use running::Node;
