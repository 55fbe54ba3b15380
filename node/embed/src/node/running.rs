//! A node that runs within the user's program: its own state, its leadership, its health and its end.

use super::error::NodeFailure;
use super::lifecycle::Launched;
use crate::error::{Error, LocalError};
use crate::feed::Feed;
use crate::handle::Handle;
use crate::host::link::Batch;
use crate::host::worker::{Follower, Job};
use crate::replicable::Replicable;
use client::NodeId;
use client::admin::Term;
use server::monitor::Phase;
use server::task::AbortOnDrop;
use server::{Monitor, NodeError};
use std::any::Any;
use std::fmt;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use tokio::sync::{Semaphore, oneshot};

/// The most local reads that wait for the machine; further ones wait to be taken.
const LOCAL_READS_MAX: usize = 1_024;

/// A running node. It dereferences to a [`Handle`] with the administrator's rights, which works whoever leads.
///
/// To drop it ends the node at once, as a crash would; [`shutdown`](Self::shutdown) ends it gracefully.
pub struct Node<M> {
    handle: Handle<M>,
    inner: Launched,
    local_reads: Arc<Semaphore>,
    _declaring_key_type: Option<AbortOnDrop>,
}

impl<M> fmt::Debug for Node<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.inner.lifecycle.id.get()).finish_non_exhaustive()
    }
}

impl<M> Deref for Node<M> {
    type Target = Handle<M>;

    fn deref(&self) -> &Handle<M> {
        &self.handle
    }
}

impl<M: Replicable> Node<M> {
    pub(super) fn new(inner: Launched, handle: Handle<M>, declaring: Option<AbortOnDrop>) -> Self {
        Self {
            handle,
            inner,
            local_reads: Arc::new(Semaphore::new(LOCAL_READS_MAX)),
            _declaring_key_type: declaring,
        }
    }

    /// This member's number. A `founder` that finds its cluster running gets a new one when it joins.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.inner.lifecycle.id.get()
    }

    /// The node's metrics and readiness, for the program's own HTTP server.
    #[must_use]
    pub fn monitor(&self) -> &Monitor {
        &self.inner.lifecycle.monitor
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

    /// Waits until this node has applied every command that was answered anywhere before this call. Needs a quorum.
    ///
    /// # Errors
    /// As [`Handle::query`].
    pub async fn catch_up(&self) -> Result<(), Error> {
        let (id, client) = (self.id(), self.client());
        Ok(tokio::select! {
            biased;
            id = self.inner.lifecycle.id.wait_for(|it| (it != id).then_some(it)) => client.read_barrier(id).await,
            done = client.read_barrier(id) => done,
        }?)
    }

    /// A [`read`](Self::read) that is linearizable, on the leader or on a follower.
    ///
    /// # Errors
    /// Those of [`catch_up`](Self::catch_up) and of `read`.
    pub async fn read_linearizable<T: Send + 'static>(
        &self,
        look: impl FnOnce(&M::State) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.catch_up().await?;
        Ok(self.read(look).await?)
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
        self.inner.link.submit(Batch { jobs: [job].into(), ..Batch::default() });
        Ok(answered
            .await
            .map_err(|_| LocalError::Stopped)??
            .unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// The term in which this node leads, if it does. It may have been deposed without knowing yet, so pass the term on
    /// as a fencing token: no two leaders have the same, and a later one has a higher.
    #[must_use]
    pub fn leadership(&self) -> Option<Term> {
        leadership_in(self.monitor().phase().get())
    }

    /// Waits until [`leadership`](Self::leadership) differs from `known`, and returns it.
    pub async fn leadership_changed(&self, known: Option<Term>) -> Option<Term> {
        self.monitor()
            .phase()
            .wait_for(|phase| Some(leadership_in(phase)).filter(|it| *it != known))
            .await
    }

    /// Hands over leadership, answers the calls in flight, and ends. Waits at most the stall timeout for a hung machine.
    ///
    /// # Errors
    /// As [`stopped`](Self::stopped).
    pub async fn shutdown(&self) -> Result<(), NodeFailure> {
        self.inner.lifecycle.is_stop_requested.set(true);
        self.stopped().await
    }

    /// Waits until the node has ended. Safe to cancel, and for any number of tasks.
    ///
    /// # Errors
    /// It has not ended by a [`shutdown`](Self::shutdown), for instance because its disk or its machine has failed.
    pub async fn stopped(&self) -> Result<(), NodeFailure> {
        self.inner.lifecycle.ended().await
    }

    /// As [`shutdown`](Self::shutdown), for the owner of the node.
    ///
    /// # Errors
    /// The node had stopped before, for instance because its disk or its machine has failed.
    ///
    /// # Panics
    /// If the engine has panicked.
    pub async fn stop(self) -> Result<(), NodeError> {
        self.inner.lifecycle.is_stop_requested.set(true);
        self.inner.lifecycle.take_result().await
    }

    /// Serves until the node cannot go on, and returns why.
    ///
    /// # Panics
    /// If the engine panics, or the node was shut down.
    pub async fn serve(self) -> NodeError {
        self.inner.lifecycle.take_result().await.expect_err("nobody has stopped it")
    }
}

fn leadership_in(phase: Phase) -> Option<Term> {
    if let Phase::Leading(term) = phase { Some(term) } else { None }
}
