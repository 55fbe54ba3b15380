//! Keeps a [`Recorder`] on the node's loop, and takes the samples of scrapes there.

use engine::api::Token;
use engine::limits::bounds::gateway as bounds;
use engine::replica::Replica;
use engine::replica::driver::{Input, Output};
use engine::time::Now;
use engine::wire::evidence::Condition;
use queues::{Queues, Reply};
use server::Observer;
use server::metrics::{LoopTime, Recorder};
use tokio::sync::{mpsc, oneshot};

type Scrape = Box<dyn FnOnce(Now, &Replica<Queues>, &Recorder) + Send>;

/// The endpoint's way to the node's loop.
pub(super) struct Sampler(mpsc::Sender<Scrape>);

struct RecordingObserver {
    recorder: Recorder,
    scrapes: mpsc::Receiver<Scrape>,
}

/// A sampler, and the observer that serves it.
pub(super) fn new_sampler_and_observer() -> (Sampler, Box<dyn Observer>) {
    let (sender, scrapes) = mpsc::channel(bounds::INSPECTIONS_MAX.get());
    (Sampler(sender), Box::new(RecordingObserver { recorder: Recorder::default(), scrapes }))
}

impl Sampler {
    /// Runs `take` on the node's thread at the end of its next turn. `None` if the node has stopped.
    pub(super) async fn sample<T: Send + 'static>(
        &self,
        take: impl FnOnce(Now, &Replica<Queues>, &Recorder) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, taken) = oneshot::channel();
        let scrape: Scrape =
            Box::new(|now, replica, recorder| drop(sender.send(take(now, replica, recorder))));
        self.0.send(scrape).await.ok()?;
        taken.await.ok()
    }
}

impl Observer for RecordingObserver {
    fn on_input(&mut self, now: Now, input: &Input) {
        self.recorder.on_input(now, input);
    }

    fn on_watch(&mut self, token: Token, query: &[u8]) {
        self.recorder.on_watch(token, query);
    }

    fn on_output(&mut self, now: Now, output: &Output<Reply>) {
        self.recorder.on_output(now, output);
    }

    fn on_condition(&mut self, condition: &Condition) {
        self.recorder.on_condition(condition);
    }

    fn on_loop_time(&mut self, loop_time: LoopTime) {
        self.recorder.on_loop_time(loop_time);
    }

    fn on_turn(&mut self, now: Now, replica: &Replica<Queues>) {
        self.recorder.on_turn(now, replica.raft());
        for _ in 0..bounds::INSPECTIONS_MAX.get() {
            let Ok(scrape) = self.scrapes.try_recv() else { break };
            scrape(now, replica, &self.recorder);
        }
    }
}
