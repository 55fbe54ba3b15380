//! The simulated disk, and the corruption of its files.

pub mod damage;
pub mod disk;
pub(crate) mod flushes;
