//! Keeps a node from serving again whose state has diverged: a restart would restore the same state from its snapshot.

use super::DirectoryIdRegistry;
use super::files::{ClaimError, DIVERGED};
use crate::log;
use engine::ids::{LogIndex, NodeId};
use engine::wire::encode;

/// Why a node serves no more.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Diverged {
    #[error(
        "the state of node {node} has DIVERGED: after entry {index} it differed from that of a majority. Run \
         `posthaste members remove {node}`, and rejoin with an empty directory. The cause is faulty memory, or a \
         state machine that is not deterministic; to start the node anyway, delete {file}"
    )]
    At { node: NodeId, index: LogIndex, file: String },
    #[error(transparent)]
    Unreadable(ClaimError),
}

impl DirectoryIdRegistry {
    pub(crate) fn check_not_diverged(&self, node: NodeId) -> Result<(), Diverged> {
        let Some((_, home)) = &self.own else { return Ok(()) };
        let index = home.read_diverged_at().map_err(Diverged::Unreadable)?;
        index
            .map_or(Ok(()), |index| Err(Diverged::At { node, index, file: home.path_of(DIVERGED) }))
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
