//! The one way to a node's data directory, for `posthasted` and for embedded nodes: open it, bootstrap a cluster, join
//! one, or restore it. Each ends in a [`DataDirectory`], whose ports `driver` runs on.
//!
//! A node with an empty directory and a member list chooses by itself. `decision` has the rules, `first_start` applies
//! them, and `roll_call` talks to the other members.

mod copy;
mod decision;
mod directory;
mod empty_directory;
mod error;
mod first_start;
mod join;
mod restore;
mod roll_call;

pub use copy::{ExaminedCopy, Offer, check_bodies, keep_live_entries};
pub use decision::{ClusterSelector, InitialState, Plan, name_id};
pub use directory::{
    DataDirectory, GROUP, founder_identity, generate_cluster_id, identity_if_any, load_security,
    node_addresses, read_identity, successor_cluster_id,
};
pub use empty_directory::{EmptyDirectory, check_has_no_copy, copy_folder, kept_copies};
pub use error::SetupError;
pub use first_start::{Admission, FirstStart};
pub use join::JoinRequest;
pub use restore::{Restore, term_before_restart};
