//! Work that is left over when a request is dropped, and for which a stopping gateway waits.
//!
//! It is handed to a task, because a destructor may also run while its runtime ends and cannot spawn. Next: `receive`.

use std::pin::Pin;
use tokio::sync::{mpsc, watch};

type Chore = Pin<Box<dyn Future<Output = ()> + Send>>;

pub(crate) struct Chores {
    /// A request leaves at most one chore at a time, and the receiving task waits for nothing else.
    new: mpsc::UnboundedSender<Chore>,
    /// Each unfinished chore holds a receiver.
    unfinished: watch::Sender<()>,
}

/// Runs the chores.
pub(crate) struct ChoreRunner(mpsc::UnboundedReceiver<Chore>);

impl Chores {
    pub(crate) fn new() -> (Self, ChoreRunner) {
        let (new, arrivals) = mpsc::unbounded_channel();
        (Self { new, unfinished: watch::Sender::default() }, ChoreRunner(arrivals))
    }

    /// Has `work` finished in the background, unless the gateway has stopped.
    pub(crate) fn add(&self, work: impl Future<Output = ()> + Send + 'static) {
        let unfinished = self.unfinished.subscribe();
        drop(self.new.send(Box::pin(async move {
            work.await;
            drop(unfinished);
        })));
    }

    pub(crate) async fn wait_until_done(&self) {
        self.unfinished.closed().await;
    }
}

impl ChoreRunner {
    pub(crate) async fn run(mut self) {
        while let Some(chore) = self.0.recv().await {
            tokio::task::spawn_local(chore);
        }
    }
}
