//! What a listener's thread sees of its own node's replica, which may lag behind the leader.

use engine::access::Access;
use engine::engine::Status;
use engine::limits::bounds::gateway as bounds;
use engine::replica::driver::Output;
use engine::replica::{Event, Replica};
use engine::time::{Micros, Now};
use engine::timekeeping::Timeline;
use engine::wire::evidence::Condition;
use queues::{Queues, Reply};
use server::Observer;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

const CLOCK_UPDATE_INTERVAL: Micros = Micros::from_millis(250);

type Inspection = Box<dyn FnOnce(Now, &Replica<Queues>) + Send>;

/// The listener's read-only view of its node.
pub(crate) struct NodeView {
    /// The users and their rights, as last applied on this node.
    pub(crate) access: watch::Receiver<Access>,
    pub(crate) timeline: watch::Receiver<Timeline>,
    /// A reference point for converting local monotonic time to cluster time; `None` while cluster time is unknown.
    clock: watch::Receiver<Option<(Instant, u64)>>,
    facts: Arc<LoopState>,
    inspections: mpsc::Sender<Inspection>,
}

/// Values observed on the node's event loop that the replica itself does not store.
#[derive(Default)]
struct LoopState {
    is_open: AtomicBool,
    is_removed: AtomicBool,
    is_leader_link_down: AtomicBool,
    is_caught_up: AtomicBool,
    bytes_moved_at_us: AtomicU64,
    distance_allowance_us: AtomicU64,
}

/// The observer that updates a [`NodeView`] from the node's loop.
struct Publisher {
    access: watch::Sender<Access>,
    timeline: watch::Sender<Timeline>,
    clock: watch::Sender<Option<(Instant, u64)>>,
    clock_due: Micros,
    facts: Arc<LoopState>,
    inspections: mpsc::Receiver<Inspection>,
}

/// A view, and the observer that feeds it.
pub(crate) fn new_view_and_observer() -> (NodeView, Box<dyn Observer>) {
    let (inspections, pending) = mpsc::channel(bounds::INSPECTIONS_MAX.get());
    let (access, timeline, clock, clock_due, facts) = Default::default();
    let publisher = Publisher { access, timeline, clock, clock_due, facts, inspections: pending };
    let view = NodeView {
        access: publisher.access.subscribe(),
        timeline: publisher.timeline.subscribe(),
        clock: publisher.clock.subscribe(),
        facts: publisher.facts.clone(),
        inspections,
    };
    (view, Box::new(publisher))
}

impl NodeView {
    /// Runs `look` on the node's thread at the end of its next loop iteration, so it must be quick. `None` if the node
    /// has stopped.
    pub(crate) async fn inspect<T: Send + 'static>(
        &self,
        look: impl FnOnce(Now, &Replica<Queues>) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, seen) = oneshot::channel();
        let inspection: Inspection = Box::new(|now, replica| drop(sender.send(look(now, replica))));
        self.inspections.send(inspection).await.ok()?;
        seen.await.ok()
    }

    /// Whether recovery has finished and the loop runs.
    pub(crate) fn is_running(&self) -> bool {
        self.facts.is_open.load(Ordering::Relaxed)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.facts.is_removed.load(Ordering::Relaxed)
    }

    /// Whether the node receives messages from a leader but cannot connect to it.
    pub(crate) fn is_leader_link_down(&self) -> bool {
        self.facts.is_leader_link_down.load(Ordering::Relaxed)
    }

    /// A way to ask, also on the node's thread, whether the node has caught up with its leader.
    pub(crate) fn catch_up_probe(&self) -> impl Fn() -> bool + use<> {
        let facts = self.facts.clone();
        move || facts.is_caught_up.load(Ordering::Relaxed)
    }

    /// When the transfer of a large message between the node and another member last made progress, on the node's
    /// clock.
    pub(crate) fn long_message_progress_at(&self) -> Micros {
        Micros(self.facts.bytes_moved_at_us.load(Ordering::Relaxed))
    }

    /// How much the node's election timeout is extended for the network latency to the other voters.
    pub(crate) fn election_timeout_extension(&self) -> Duration {
        Duration::from_micros(self.facts.distance_allowance_us.load(Ordering::Relaxed))
    }

    /// The cluster's time in milliseconds since 1970, if the node knows it.
    pub(crate) fn cluster_millis(&self) -> Option<u64> {
        self.clock.borrow().map(|(then, millis)| millis + then.elapsed().as_millis() as u64)
    }
}

impl Observer for Publisher {
    fn on_open(&mut self, status: &Status) {
        self.facts.is_removed.store(status.is_removed, Ordering::Relaxed);
        self.facts.is_open.store(true, Ordering::Relaxed);
    }

    fn on_condition(&mut self, condition: &Condition) {
        self.facts.is_caught_up.store(condition.is_caught_up, Ordering::Relaxed);
    }

    fn on_output(&mut self, _: Now, output: &Output<Reply>) {
        if let Output::Event(Event::Removed { .. }) = output {
            self.facts.is_removed.store(true, Ordering::Relaxed);
        }
    }

    fn on_leader_link(&mut self, is_up: bool) {
        self.facts.is_leader_link_down.store(!is_up, Ordering::Relaxed);
    }

    fn on_turn(&mut self, now: Now, replica: &Replica<Queues>) {
        if self.access.borrow().changed_at != replica.access().changed_at {
            self.access.send_replace(replica.access().clone());
        }
        if *self.timeline.borrow() != *replica.timeline() {
            self.timeline.send_replace(*replica.timeline());
        }
        if now.monotonic >= self.clock_due {
            self.clock_due = now.monotonic + CLOCK_UPDATE_INTERVAL;
            let moved_at = replica.long_message_progress_at().unwrap_or_default();
            self.facts.bytes_moved_at_us.store(moved_at.0, Ordering::Relaxed);
            let allowance = replica.raft().distance_allowance();
            self.facts.distance_allowance_us.store(allowance.0, Ordering::Relaxed);
            let time = replica.cluster_time(now);
            self.clock.send_replace(time.map(|it| (Instant::now(), it.claim.middle().as_millis())));
        }
        for count in 1..=bounds::INSPECTIONS_MAX.get() {
            let Ok(inspection) = self.inspections.try_recv() else { break };
            bounds::INSPECTIONS_MAX.note(count);
            inspection(now, replica);
        }
    }
}
