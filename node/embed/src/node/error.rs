//! Why a node has not started, or has stopped.

use crate::disk::StoreError;
use client::ConnectError;
use server::claims::OtherMachine;
use server::security::SecretError;
use server::{NodeError, SetupError};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// Why a node has stopped without being asked to: the message of its [`NodeError`], for any number of observers.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct NodeFailure(pub(super) String);

/// Why a node has not started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The directory cannot be made or opened.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// The directory for the secret cannot be made.
    #[error("cannot make {}: {error}", data.display())]
    Directory {
        /// The data directory.
        data: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The secret cannot be kept, or is not the directory's.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// A secret was given for a node that was made without one.
    #[error("{} belongs to an unsecured cluster; start it without a secret, or see `posthasted secure --help`", .0.display())]
    NotSecured(PathBuf),
    /// No member answers.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The cluster replicates another machine.
    #[error(transparent)]
    Cluster(#[from] crate::Error),
    /// The election timeout is out of range.
    #[error("the election timeout is {0:?}; give one from 10 ms to 60 s")]
    ElectionTimeout(Duration),
    /// Another setting is invalid.
    #[error("invalid {name}: {reason}")]
    #[non_exhaustive]
    Setting {
        /// The builder's method.
        name: &'static str,
        /// The value, and what is valid.
        reason: String,
    },
    /// The system gives no thread or runtime.
    #[error("cannot start a thread of the node: {0}")]
    Thread(io::Error),
    /// The simulator cannot run this node.
    #[error(
        "with the feature `sim`, a node starts only within `Simulation::service`, and as an initial member"
    )]
    NotSimulated,
    /// The directory belongs to another machine.
    #[error(transparent)]
    OtherMachine(#[from] OtherMachine),
    /// The backup cannot be restored.
    #[error("cannot restore {}: {error}", backup.display())]
    Backup {
        /// The file of the backup.
        backup: PathBuf,
        /// What is wrong.
        error: StoreError,
    },
    /// The machine's store cannot be opened.
    #[error(
        "cannot open the store in {}: {error}; if it is corrupt, delete that directory, and the node will rebuild it",
        directory.display()
    )]
    Store {
        /// The directory of the store.
        directory: PathBuf,
        /// What the machine has returned.
        error: StoreError,
    },
    /// The machine has failed on what the directory holds.
    #[error("{0}")]
    Machine(String),
    /// The node has stopped.
    #[error(transparent)]
    Node(#[from] NodeError),
}
