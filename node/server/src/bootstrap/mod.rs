//! The one way to a node's data directory, for `posthasted` and for embedded nodes: open it, found a cluster, join one,
//! or restore a backup. Each ends in a [`DataDirectory`], whose ports `driver` runs on.

mod directory;
mod error;
#[cfg(not(feature = "sim"))]
mod founding;
mod join;
mod restore;
#[cfg(not(feature = "sim"))]
mod roll_call;

pub use directory::{
    DataDirectory, GROUP, founder_identity, generate_cluster_id, identity_if_any, load_security,
    node_addresses, read_identity,
};
pub use error::SetupError;
#[cfg(not(feature = "sim"))]
pub use founding::{Founding, FoundingError};
pub use join::JoinRequest;
pub use restore::{Restore, term_before_restart};
#[cfg(not(feature = "sim"))]
pub use roll_call::DirectoryMismatchRefusal;
