//! `node bench native`: rates, latency and processor time through the client library, on three nodes of its own.

use super::rig::{Figures, Rig, RigArgs};
use super::{BATCH, QUEUE, connect};
use crate::cli::Failure;
use client::compact::{CompactCalls, ReceiveOptions};
use client::{NewMessage, Queue, ReceiveMode};
use engine::limits::LEASE_MILLIS_MAX;
use hdrhistogram::Histogram;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Native {
    #[command(flatten)]
    rig: RigArgs,
    /// Clients, each with a session and connections of its own.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=4_096))]
    connections: u16,
    /// Messages in flight for each client; with 1, it makes one call at a time.
    #[arg(long, default_value_t = 1_024, value_parser = clap::value_parser!(u16).range(1..=1_024))]
    window: u16,
    /// The phases to run: sends with their latency, and full message lifecycles (send, receive and acknowledge).
    #[arg(long, value_delimiter = ',', default_value = "send,lives")]
    phases: Vec<Phase>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum Phase {
    Send,
    Lives,
}

/// What the tasks of a phase share.
struct Work {
    body: Vec<u8>,
    messages_left: Cell<u64>,
    latencies_us: RefCell<Histogram<u64>>,
}

impl Native {
    pub(super) async fn run(self) -> Result<ExitCode, Failure> {
        let mut rig = Rig::start(&self.rig, false).await?;
        let mut queues = Vec::new();
        for _ in 0..self.connections {
            let queue = connect(&rig.nodes, TIMEOUT).await?.queue(QUEUE);
            // Opens the client's session, which is not to be measured.
            queue.send(NewMessage::default(), Default::default()).await?;
            queues.push(queue);
        }
        for (phase, name, waiting) in [
            (Phase::Send, "send", self.rig.messages),
            (Phase::Lives, "send, receive and acknowledge", 0),
        ] {
            if self.phases.contains(&phase) {
                queues[0].purge().await?;
                let figures = self.measure(&rig, &queues, phase).await?;
                rig.check_queue((waiting, 0)).await?;
                rig.report(name, &figures);
            }
        }
        rig.nodes.stop_all();
        Ok(ExitCode::SUCCESS)
    }

    async fn measure(&self, rig: &Rig, queues: &[Queue], phase: Phase) -> Result<Figures, Failure> {
        let work = Rc::new(Work {
            body: self.rig.body().into(),
            messages_left: Cell::new(self.rig.messages),
            latencies_us: RefCell::new(Histogram::new_with_max(TIMEOUT.as_micros() as u64, 3)?),
        });
        let window = usize::from(self.window);
        let load = async {
            let mut tasks = JoinSet::new();
            for queue in queues {
                if phase == Phase::Send {
                    tasks.spawn_local(work.clone().send(queue.clone(), window));
                    continue;
                }
                // The window is divided among tasks, so that one sends while another receives.
                for first in (0..window).step_by(BATCH) {
                    tasks.spawn_local(work.clone().live(queue.clone(), BATCH.min(window - first)));
                }
            }
            tasks.join_all().await.into_iter().collect()
        };
        let mut figures = rig.measure(self.rig.messages, load).await?;
        figures.latencies_us = (phase == Phase::Send).then(|| work.latencies_us.borrow().clone());
        Ok(figures)
    }
}

impl Work {
    /// Claims up to `count` of the phase's messages, and returns how many.
    fn claim(&self, count: usize) -> usize {
        let claimed = self.messages_left.get().min(count as u64);
        self.messages_left.update(|left| left - claimed);
        claimed as usize
    }

    fn message(&self) -> NewMessage {
        NewMessage::default().body(self.body.clone())
    }

    /// Keeps `window` sends in flight.
    async fn send(self: Rc<Self>, queue: Queue, window: usize) -> Result<(), Failure> {
        let mut in_flight = VecDeque::with_capacity(window);
        loop {
            while in_flight.len() < window && self.claim(1) > 0 {
                in_flight.push_back((Instant::now(), queue.enqueue_compact(self.message()).await?));
            }
            let Some((began, sent)) = in_flight.pop_front() else { return Ok(()) };
            sent.await?;
            self.latencies_us.borrow_mut().saturating_record(began.elapsed().as_micros() as u64);
        }
    }

    /// Sends `batch` messages, each with a call of its own, then receives and acknowledges as many together; repeats.
    async fn live(self: Rc<Self>, queue: Queue, batch: usize) -> Result<(), Failure> {
        let mut sends = Vec::with_capacity(batch);
        while let mut max @ 1.. = self.claim(batch) {
            for _ in 0..max {
                sends.push(queue.enqueue_compact(self.message()).await?);
            }
            for sent in sends.drain(..) {
                sent.await?;
            }
            while max > 0 {
                let mode = ReceiveMode::Lease { millis: LEASE_MILLIS_MAX };
                let deliveries =
                    queue.receive_compact(ReceiveOptions { max, mode, wait: TIMEOUT }).await?;
                if deliveries.is_empty() {
                    return Err(format!("{max} messages were sent, but are not delivered").into());
                }
                queue.ack(&Vec::from_iter(deliveries.iter().map(|it| it.handle))).await?;
                max -= deliveries.len();
            }
        }
        Ok(())
    }
}
