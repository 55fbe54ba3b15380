//! The fault [`Fault::CancelCalls`]: drops the future of a call, as a `timeout` or a `select!` does.

use super::cluster::Cluster;
use super::world::SharedWorld;
use crate::scenario::{Fault, Scenario};
use crate::support::streams::Stream;
use engine::probes::Probe;
use madsim_tokio::time::timeout;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

#[derive(Debug)]
pub(super) struct Cancellations {
    percent: u8,
    stream: Stream,
}

impl Cancellations {
    pub(super) fn of(scenario: &Scenario) -> Self {
        let percent = scenario.faults.iter().find_map(|it| match it.fault {
            Fault::CancelCalls { percent } => Some(percent),
            _ => None,
        });
        Self {
            percent: percent.unwrap_or(0),
            stream: Stream::new(scenario.seed, "cancelled calls"),
        }
    }

    /// How many polls the next call gets, and how much time, if it is to be cancelled.
    fn draw(&mut self) -> Option<(u64, Duration)> {
        let Self { percent, stream } = self;
        (stream.between(1, 100) <= u64::from(*percent))
            .then(|| (stream.skewed(1, 8), Duration::from_millis(stream.skewed(1, 3_000))))
    }
}

impl SharedWorld {
    /// Returns `None` if the call is dropped: while it waits, or when it has just been woken.
    pub(super) async fn cancellable<T>(
        &self,
        mut call: impl Future<Output = T> + Unpin,
    ) -> Option<T> {
        let drawn =
            Some(self.lock()).filter(|it| !it.is_healed).and_then(|mut it| it.cancellations.draw());
        let Some((mut polls, span)) = drawn else { return Some(call.await) };
        let counted = poll_fn(|context| {
            let Some(left) = polls.checked_sub(1) else { return Poll::Ready(None) };
            polls = left;
            std::pin::Pin::new(&mut call).poll(context).map(Some)
        });
        let result = timeout(span, counted).await.ok().flatten();
        Probe("a client drops the future of a call").hit_if(result.is_none());
        result
    }
}

impl Cluster {
    /// Runs `call`, unless the scenario cancels it.
    #[doc(hidden)]
    pub fn cancellable<T>(&self, call: impl Future<Output = T>) -> impl Future<Output = Option<T>> {
        self.shared.cancellable(Box::pin(call))
    }
}
