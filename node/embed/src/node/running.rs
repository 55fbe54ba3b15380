//! A node that runs within the user's program: its own state, its leadership, its health and its end.

use crate::feed::Feed;
use crate::handle::Handle;
use crate::host::link::{Batch, Link};
use crate::host::worker::{Follower, Job, LocalError};
use crate::replicable::Replicable;
use client::{Cluster, NodeId, Term};
use server::task::AbortOnDrop;
use server::{Monitor, NodeError};
use std::any::Any;
use std::fmt;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use tokio::sync::{Semaphore, oneshot};

pub(super) const NODE_PANICKED: &str = "the node has panicked";
/// The most local reads that wait for the machine; further ones wait to be taken.
pub(super) const LOCAL_READS_MAX: usize = 1_024;

/// A running node. It dereferences to a [`Handle`] with the administrator's rights, which works whoever leads.
///
/// To drop it ends the node at once, as a crash would; [`stop`](Self::stop) ends it in good order.
pub struct Node<M> {
    pub(super) handle: Handle<M>,
    pub(super) id: NodeId,
    pub(super) link: Arc<Link>,
    pub(super) local_reads: Arc<Semaphore>,
    pub(super) monitor: Monitor,
    pub(super) stop: oneshot::Sender<()>,
    pub(super) ended: oneshot::Receiver<Result<(), NodeError>>,
    pub(super) _task: AbortOnDrop,
}

impl<M> fmt::Debug for Node<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<M> Deref for Node<M> {
    type Target = Handle<M>;

    fn deref(&self) -> &Handle<M> {
        &self.handle
    }
}

impl<M: Replicable> Node<M> {
    /// This member's number.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The node's metrics and readiness, for the program's own HTTP server.
    #[must_use]
    pub fn monitor(&self) -> &Monitor {
        &self.monitor
    }

    /// Runs `look` on this node's own state, between two commands. That state may be behind the cluster's, and needs no
    /// leader.
    ///
    /// # Errors
    /// See [`LocalError`].
    pub async fn read<T: Send + 'static>(
        &self,
        look: impl FnOnce(&M::State) -> T + Send + 'static,
    ) -> Result<T, LocalError> {
        self.look(look, None).await
    }

    /// Like [`read`](Self::read), and also returns a feed of every command that is applied to that state from then on.
    ///
    /// # Errors
    /// See [`LocalError`].
    pub async fn follow<T: Send + 'static>(
        &self,
        look: impl FnOnce(&M::State) -> T + Send + 'static,
    ) -> Result<(T, Feed<M>), LocalError> {
        let (feed, follower) = Feed::new();
        Ok((self.look(look, Some(follower)).await?, feed))
    }

    async fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&M::State) -> T + Send + 'static,
        follower: Option<Box<dyn Follower>>,
    ) -> Result<T, LocalError> {
        let place = self.local_reads.clone().acquire_owned().await;
        let (answer, answered) = oneshot::channel();
        let job = Job::Look(Box::new(move |store: Result<&dyn Any, _>| {
            let state = store
                .map(|store| M::state(store.downcast_ref().expect("it is this machine's store")));
            // The state cannot have changed, so a panic is the caller's alone.
            let _caller_gone =
                answer.send(state.map(|state| catch_unwind(AssertUnwindSafe(|| look(state)))));
            drop(place);
            follower.filter(|_| store.is_ok())
        }));
        self.link.submit(Batch { jobs: vec![job], bytes: 0 });
        Ok(answered
            .await
            .map_err(|_| LocalError::Stopped)??
            .unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// The term in which this node leads, if it does. It may have been deposed without knowing yet, so pass the term on
    /// as a fencing token: no two leaders have the same, and a later one has a higher.
    #[must_use]
    pub fn leadership(&self) -> Option<Term> {
        self.leadership_in(&self.client().nodes())
    }

    /// Waits until [`leadership`](Self::leadership) differs from `known`, and returns it.
    pub async fn leadership_changed(&self, known: Option<Term>) -> Option<Term> {
        let mut view = self.client().nodes();
        while self.leadership_in(&view) == known {
            view = self
                .client()
                .nodes_changed(&view)
                .await
                .expect("this handle keeps the client open");
        }
        self.leadership_in(&view)
    }

    fn leadership_in(&self, view: &Cluster) -> Option<Term> {
        (view.leader == Some(self.id)).then_some(view.term)
    }

    /// Hands over leadership, answers the calls under way, and ends.
    ///
    /// # Errors
    /// The node had stopped before, for instance because its disk or its machine has failed.
    ///
    /// # Panics
    /// If the engine has panicked.
    pub async fn stop(self) -> Result<(), NodeError> {
        drop(self.stop);
        self.ended.await.expect(NODE_PANICKED)
    }

    /// Serves until the node cannot go on, and returns why.
    ///
    /// # Panics
    /// If the engine panics.
    pub async fn serve(self) -> NodeError {
        self.ended.await.expect(NODE_PANICKED).expect_err("nobody has stopped it")
    }
}
