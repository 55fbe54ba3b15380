//! Keeps a node from serving again whose state has diverged: a restart would restore the same state from its snapshot.

use super::DirectoryIdRegistry;
use super::files::{ClaimError, DIVERGED, NodeDirectory};
use crate::log;
use engine::ids::{LogIndex, NodeId};
use engine::storage::Identity;
use engine::wire::encode;
use std::path::Path;

/// Why a node serves no more.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Diverged {
    #[error(
        "the state of node {node} has DIVERGED: after entry {index} it differed from that of a majority. Run \
         `posthaste members remove {node}`, rejoin with an empty directory, and keep this one until the cluster is \
         verified. The cause is faulty memory, or a state machine that is not deterministic; \
         to start the node anyway, delete {file}"
    )]
    At { node: NodeId, index: LogIndex, file: String },
    #[error(transparent)]
    Unreadable(ClaimError),
}

/// Why a stopped node would refuse to start, if its directory is marked as diverged.
#[must_use]
pub fn divergence_of(data: &Path, identity: &Identity) -> Option<String> {
    check(&NodeDirectory::for_directory(data, identity), identity.node)
        .err()
        .map(|it| it.to_string())
}

fn check(home: &NodeDirectory, node: NodeId) -> Result<(), Diverged> {
    let index = home.read_diverged_at().map_err(Diverged::Unreadable)?;
    index.map_or(Ok(()), |index| Err(Diverged::At { node, index, file: home.path_of(DIVERGED) }))
}

impl DirectoryIdRegistry {
    pub(crate) fn check_not_diverged(&self, node: NodeId) -> Result<(), Diverged> {
        let Some((_, home)) = &self.own else { return Ok(()) };
        check(home, node)
    }

    /// Marks the directory, and returns the error that its node stops with.
    pub(crate) fn record_diverged(&self, node: NodeId, index: LogIndex) -> Diverged {
        let home = self.own.as_ref().map(|(_, home)| home);
        if let Some(Err(error)) = home.map(|home| home.write(DIVERGED, &encode(&index))) {
            log::error!("cannot save the divergence marker, so do not restart this node: {error}");
        }
        Diverged::At {
            node,
            index,
            file: home.map_or(DIVERGED.name.to_owned(), |home| home.path_of(DIVERGED)),
        }
    }
}
