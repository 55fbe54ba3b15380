//! An open-loop load: messages arrive at a fixed rate, while consumers wait for them.
//!
//! Latency counts from the time at which a message was due, not from its send. So a stall counts against every message
//! that it delays, which avoids coordinated omission.

use super::{MessageSource, WARM_UP, connect_consumers};
use crate::sample::{Latencies, Metrics, OFFERED_RATE, THROUGHPUT};
use crate::systems::System;
use anyhow::Result;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use std::cell::RefCell;
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Further messages wait in the client, and that time counts as latency.
const IN_FLIGHT_MAX: usize = 4_096;
/// How long the consumer continues after the last message was due.
const DRAIN_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
struct Arrivals {
    start: Instant,
    rate: u64,
}

impl Arrivals {
    fn due(self, number: u64) -> Instant {
        self.start + Duration::from_nanos(number * 1_000_000_000 / self.rate)
    }

    fn count_within(self, elapsed: Duration) -> u64 {
        (elapsed.as_nanos() * u128::from(self.rate)).div_ceil(1_000_000_000) as u64
    }

    /// Reports message numbers as they become due. It uses a thread, because tokio's timers round up to a millisecond.
    fn pace(self, total: u64) -> mpsc::Receiver<Range<u64>> {
        let ((sender, receiver), mut next) = (mpsc::channel(1), 0);
        std::thread::spawn(move || {
            while next < total && !sender.is_closed() {
                std::thread::sleep(self.due(next).saturating_duration_since(Instant::now()));
                let end = self.count_within(self.start.elapsed()).min(total);
                let _ = sender.blocking_send(std::mem::replace(&mut next, end)..end);
            }
        });
        receiver
    }
}

/// The deliveries of the messages that are due after the warm-up.
struct Tally {
    arrivals: Arrivals,
    measured: Range<u64>,
    is_delivered: Vec<bool>,
    latencies: Latencies,
}

impl Tally {
    fn new(arrivals: Arrivals, duration: Duration) -> Self {
        let measured = arrivals.count_within(WARM_UP)..arrivals.count_within(WARM_UP + duration);
        Self {
            arrivals,
            is_delivered: vec![false; measured.end as usize],
            measured,
            latencies: Latencies::new(),
        }
    }

    fn record(&mut self, number: u64, now: Instant) {
        if self.measured.contains(&number)
            && !std::mem::replace(&mut self.is_delivered[number as usize], true)
        {
            self.latencies.record(now - self.arrivals.due(number));
        }
    }

    fn undelivered(&self) -> u64 {
        self.measured.end - self.measured.start - self.latencies.count()
    }

    /// An undelivered message counts with its age, which is a lower bound of its latency.
    fn finish(mut self, now: Instant) -> Metrics {
        let [start, end] = [self.measured.start, self.measured.end].map(|it| self.arrivals.due(it));
        let mut metrics = Metrics::from([
            (OFFERED_RATE.into(), self.arrivals.rate as f64),
            (
                THROUGHPUT.into(),
                self.latencies.count() as f64 / (now.max(end) - start).as_secs_f64(),
            ),
            ("undelivered".into(), self.undelivered() as f64),
        ]);
        self.measured.clone().for_each(|number| self.record(number, now));
        metrics.extend(self.latencies.metrics());
        metrics
    }
}

/// Opts out of tokio's cooperative budget. With it, only 128 sends complete in each poll of this task, and all other
/// confirmed ones are polled in vain. That quadratic work can keep the client from catching up after a stall.
async fn send_each<F: Future<Output = Result<()>>>(
    due: impl Stream,
    mut send: impl FnMut() -> F,
) -> Result<()> {
    tokio::task::unconstrained(due.map(Ok).try_for_each_concurrent(IN_FLIGHT_MAX, |_| send())).await
}

pub(super) async fn run(
    system: &dyn System,
    source: &MessageSource,
    rate: u64,
    consumers: u16,
    duration: Duration,
) -> Result<Metrics> {
    let leader = system.leader().await?;
    let producer = system.producer(leader).await?;
    let mut consumers = connect_consumers(system, leader, consumers).await?;
    let arrivals = Arrivals { start: Instant::now(), rate };
    let tally = RefCell::new(Tally::new(arrivals, duration));
    let mut due = arrivals.pace(tally.borrow().measured.end);
    let due = stream::poll_fn(|context| due.poll_recv(context)).flat_map(stream::iter);
    let produce = send_each(due, || producer.send(source.next()));
    let mut consumers = FuturesUnordered::from_iter(consumers.iter_mut().map(async |consumer| {
        let mut handle = |body: &[u8]| {
            source.number_of(body).map(|it| tally.borrow_mut().record(it, Instant::now()))
        };
        while tally.borrow().undelivered() > 0 {
            consumer.receive(&mut handle).await?;
        }
        anyhow::Ok(())
    }));
    // Only the consumer of the last message ends.
    let consume = consumers.try_next();
    let both = async { tokio::try_join!(produce, consume) };
    // Running out of time is a result: the system cannot sustain this rate.
    tokio::time::timeout(WARM_UP + duration + DRAIN_TIME, both).await.ok().transpose()?;
    drop(consumers);
    Ok(tally.into_inner().finish(Instant::now()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{P50, P99};
    use futures_util::FutureExt;
    use std::cell::Cell;
    use std::future::poll_fn;
    use tokio::sync::oneshot;

    /// Ten seconds at 1,000 a second. `delivery` maps the millisecond at which a message is due to that of its delivery.
    fn metrics_of(delivery: fn(u64) -> Option<u64>) -> [f64; 4] {
        let arrivals = Arrivals { start: Instant::now(), rate: 1_000 };
        let mut tally = Tally::new(arrivals, Duration::from_secs(10));
        for (number, at) in (0..11_000).filter_map(|it| Some((it, arrivals.due(delivery(it)?)))) {
            tally.record(number, at);
            tally.record(number, at + Duration::from_secs(30));
        }
        let metrics = tally.finish(arrivals.due(11_000));
        [P50, P99, THROUGHPUT, "undelivered"].map(|name| metrics[name].round())
    }

    #[test]
    fn a_stall_counts_against_every_message_that_it_delays() {
        let stalled =
            metrics_of(|due| Some(if (5_000..5_300).contains(&due) { 5_300 } else { due }));
        assert_eq!(stalled, [0.0, 200.0, 1_000.0, 0.0]);
    }

    #[test]
    fn undelivered_messages_count_with_their_age() {
        assert_eq!(metrics_of(|due| (due < 10_700).then_some(due)), [0.0, 200.0, 970.0, 300.0]);
    }

    #[tokio::test]
    async fn sends_that_are_confirmed_together_are_polled_twice_each() -> Result<()> {
        let (polls, unconfirmed) = (&Cell::new(0), RefCell::new(Vec::new()));
        let send = || {
            let (confirm, mut confirmation) = oneshot::channel();
            let mut unconfirmed = unconfirmed.borrow_mut();
            unconfirmed.push(confirm);
            if unconfirmed.len() == IN_FLIGHT_MAX {
                let all = std::mem::take(&mut *unconfirmed);
                tokio::spawn(async { all.into_iter().try_for_each(|it| it.send(())) });
            }
            poll_fn(move |context| {
                polls.set(polls.get() + 1);
                confirmation.poll_unpin(context).map_err(Into::into)
            })
        };
        send_each(stream::iter(0..IN_FLIGHT_MAX), send).await?;
        assert!(polls.get() <= 2 * IN_FLIGHT_MAX, "{} polls", polls.get());
        Ok(())
    }
}
