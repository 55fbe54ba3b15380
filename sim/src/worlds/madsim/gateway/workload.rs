//! The workload of the HTTP clients: they create the queues, make random calls on them, and drain them at the end.
//!
//! Each seed uses its own few queues, and each client has its own timeouts and retry behaviour. Next: `sdk` for how
//! calls are made.

use super::context::{Context, Phase};
use super::history::{
    Action, Content, Delivery, Invocation, Reply, SendEntry, Settlement, TestQueue,
};
use super::sdk::{ClientBehaviour, HttpApi, Sdk};
use super::sqs::Protocol;
use crate::scenario::{Fault, Scenario};
use crate::support::streams::Stream;
use crate::worlds::real_nodes::lock;
use crate::worlds::real_nodes::pause::pause_us;
use std::sync::{Arc, Mutex};

/// Limit on received messages that a client keeps to delete or release later; it forgets older ones.
const UNSETTLED_DELIVERIES_MAX: usize = 8;
/// Pause between two rounds of the final drain, which waits for invisible messages, in microseconds.
const DRAIN_PAUSE_US: u64 = 300_000;
/// The lowest `MaximumMessageSize` that clients set, far above the size of any message.
const MESSAGE_SIZE_LIMIT_MIN: u64 = 10_000;

/// The workload settings and state that all HTTP clients of a run share.
#[derive(Clone, Debug)]
pub(super) struct Workload {
    pub(super) context: Context,
    /// The queues in use; each comes before its dead-letter queue.
    queues: Vec<TestQueue>,
    /// Mean pause between two calls of a client.
    pub(super) pause_us: u64,
    /// Relative frequencies of the calls: send, receive, describe, set attribute, and purge or delete queue.
    weights: [u32; 5],
    /// Probability that a client reuses another client's invocation id, as a forked process would, in parts per
    /// million.
    fork_ppm: u32,
    latest: Arc<Mutex<WorkloadState>>,
}

#[derive(Default, Debug)]
struct WorkloadState {
    /// A counter that makes messages, attribute values and invocation ids unique.
    number: u64,
    /// No queue is purged or deleted after this time, because a later purge could hide the loss of a message.
    removes_until_us: u64,
    /// The number of injected faults that clients have already examined.
    faults_seen: usize,
    /// The latest SQS call that had an invocation id, with the number of its client.
    call: Option<(u64, Invocation, TestQueue, Action)>,
}

impl Workload {
    pub(super) fn new(context: &Context, scenario: &Scenario) -> Self {
        let stream = &mut Stream::new(context.seed, "http workload");
        let origins =
            Vec::from_iter(TestQueue::ALL.into_iter().filter(|it| it.source_queue() == *it));
        let chosen = Vec::from_iter((0..stream.between(1, 3)).map(|_| stream.pick(&origins)));
        let queues =
            TestQueue::ALL.into_iter().filter(|it| chosen.contains(&it.source_queue())).collect();
        let weights =
            [40, stream.pick(&[5, 20, 40]), 10, stream.pick(&[0, 4]), stream.pick(&[5, 20])];
        let fork_ppm = stream.pick(&[0, 0, 100_000]);
        let removes_until_us = scenario.healed_us() * stream.between(25, 75) / 100;
        let latest = WorkloadState { removes_until_us, ..WorkloadState::default() };
        Self {
            context: context.clone(),
            queues,
            pause_us: scenario.workload.pause_us,
            weights,
            fork_ppm,
            latest: Arc::new(Mutex::new(latest)),
        }
    }

    pub(super) fn next_number(&self) -> u64 {
        let mut latest = lock(&self.latest);
        latest.number += 1;
        latest.number
    }

    /// A node that was cut off or paused since this function was last called.
    fn newly_isolated_node(&self) -> Option<u64> {
        let world = self.context.shared.lock();
        let seen = std::mem::replace(&mut lock(&self.latest).faults_seen, world.injected.len());
        world.injected[seen..].iter().rev().find_map(|(_, fault)| match *fault {
            Fault::Mute { node } | Fault::Deafen { node } | Fault::Pause { node } => Some(node),
            Fault::OneWay { from: node, .. } | Fault::CutPair { one: node, .. } => Some(node),
            _ => None,
        })
    }

    fn may_purge_or_delete(&self) -> bool {
        self.context.now_us() < lock(&self.latest).removes_until_us
    }

    /// Creates the queues.
    pub(super) async fn set_up(&self, sdk: &mut Sdk) {
        while self.context.lock().ready.is_empty() {
            pause_us(20_000).await;
        }
        for queue in self.queues.iter().rev().copied() {
            let is_plain = queue == TestQueue::Aging;
            sdk.habits.dialect =
                if is_plain { HttpApi::Plain } else { HttpApi::Sqs(Protocol::Json) };
            while sdk.call(queue, Action::CreateQueue, None).await.is_none() {}
        }
        self.context.enter(Phase::Working);
    }

    /// Empties all queues.
    pub(super) async fn drain(&self, sdk: &mut Sdk) {
        sdk.habits.dialect = HttpApi::Sqs(Protocol::Json);
        for queue in self.queues.iter().copied() {
            drain_queue(sdk, queue).await;
        }
        self.context.enter(Phase::Drained);
    }

    /// The main loop of a client.
    pub(super) async fn run_client(self, client: u64) {
        self.context.wait_for_phase(Phase::Working).await;
        let mut worker = Worker::new(self, client);
        while worker.workload.context.phase() == Phase::Working {
            pause_us(worker.stream.between(0, 2 * worker.workload.pause_us)).await;
            worker.step().await;
        }
    }
}

/// Receives and deletes messages until the queue reports that it is empty.
pub(super) async fn drain_queue(sdk: &mut Sdk, queue: TestQueue) {
    loop {
        match sdk.call(queue, Action::Describe, None).await {
            Some(Reply::NoQueue) => break,
            Some(Reply::Described(it)) if it.total() == 0 => break,
            _ => {}
        }
        let receive = Action::Receive { max: 10, visibility_s: 2, wait_s: 0 };
        while let Some(Reply::Received(deliveries)) = sdk.call(queue, receive.clone(), None).await
            && !deliveries.is_empty()
        {
            sdk.call(queue, Action::Settle(Settlement::Delete, deliveries), None).await;
        }
        pause_us(DRAIN_PAUSE_US).await;
    }
}

struct Worker {
    workload: Workload,
    client: u64,
    sdk: Sdk,
    stream: Stream,
    sends_id: bool,
    numbers_attempts: bool,
    /// Received messages that the client may delete or release later, perhaps after their visibility timeout.
    held: Vec<(TestQueue, Delivery)>,
}

impl Worker {
    fn new(workload: Workload, client: u64) -> Self {
        let mut stream = Stream::of(workload.context.seed, "http client", client);
        let (json, query) = (HttpApi::Sqs(Protocol::Json), HttpApi::Sqs(Protocol::Query));
        let dialect = stream.pick(&[json, json, json, query, HttpApi::Plain]);
        let dialect = if workload.queues == [TestQueue::Recreated] { json } else { dialect };
        let habits = ClientBehaviour::draw(&mut stream, dialect);
        let sdk = Sdk::new(&workload.context, client, habits);
        let (sends_id, numbers_attempts) = (!stream.one_in(4), !stream.one_in(4));
        Self { workload, client, sdk, stream, sends_id, numbers_attempts, held: Vec::new() }
    }

    fn uses_plain_http(&self) -> bool {
        self.sdk.habits.dialect == HttpApi::Plain
    }

    async fn step(&mut self) {
        if !self.uses_plain_http()
            && let Some(node) = self.workload.newly_isolated_node()
        {
            return self.change_queue_via(node).await;
        }
        if let Some((invocation, queue, action)) = self.copy_other_clients_call() {
            self.sdk.call(queue, action, Some(invocation)).await;
            return;
        }
        if !self.held.is_empty() && self.stream.one_in(5) {
            let (queue, delivery) = self.held.remove(self.stream.below(self.held.len()));
            return self.settle(queue, vec![delivery]).await;
        }
        let queue = self.stream.pick(&self.workload.queues);
        if self.uses_plain_http() && queue == TestQueue::Recreated {
            return;
        }
        match (self.stream.weighted(&self.workload.weights), queue) {
            (0, _) => {
                let entries = self.draw_entries(queue);
                self.call(queue.source_queue(), Action::Send(entries)).await;
            }
            (1, _) => self.receive(queue).await,
            (3, _) if !self.uses_plain_http() => self.set_attribute(queue).await,
            (4, TestQueue::Purged | TestQueue::Recreated)
                if self.workload.may_purge_or_delete() =>
            {
                self.purge_or_delete(queue).await;
            }
            _ => {
                if self.call(queue, Action::Describe).await == Some(Reply::NoQueue) {
                    self.call(queue, Action::CreateQueue).await;
                }
            }
        }
    }

    /// Changes a queue through a node that has not yet noticed that it is cut off, so that the command may reach the
    /// log late. Random calls seldom hit that moment.
    async fn change_queue_via(&mut self, node: u64) {
        self.sdk.aim = Some(node);
        let mut queues = self.workload.queues.iter().copied();
        match queues.find(|queue| matches!(queue, TestQueue::Purged | TestQueue::Recreated)) {
            Some(queue) if self.workload.may_purge_or_delete() => {
                lock(&self.workload.latest).removes_until_us = 0;
                self.purge_or_delete(queue).await;
            }
            _ => self.set_attribute(self.workload.queues[0]).await,
        }
    }

    async fn set_attribute(&mut self, queue: TestQueue) {
        let value = MESSAGE_SIZE_LIMIT_MIN + self.workload.next_number();
        self.call(queue, Action::SetAttribute(value)).await;
    }

    async fn purge_or_delete(&mut self, queue: TestQueue) {
        if queue == TestQueue::Purged {
            self.call(queue, Action::Purge).await;
        } else {
            self.call(queue, Action::DeleteQueue).await;
            self.call(queue, Action::CreateQueue).await;
        }
    }

    async fn call(&mut self, queue: TestQueue, action: Action) -> Option<Reply> {
        let has_id =
            self.sends_id && (!self.uses_plain_http() || matches!(action, Action::Send(_)));
        let is_numbered = self.numbers_attempts && !self.uses_plain_http();
        let invocation =
            has_id.then(|| Invocation { id: self.workload.next_number(), is_numbered });
        if let Some(invocation) = invocation.filter(|_| !self.uses_plain_http()) {
            lock(&self.workload.latest).call =
                Some((self.client, invocation, queue, action.clone()));
        }
        self.sdk.call(queue, action, invocation).await
    }

    /// Sometimes copies another client's last call with its invocation id, as a forked process would. The copy is
    /// identical, or has other attributes or groups.
    fn copy_other_clients_call(&mut self) -> Option<(Invocation, TestQueue, Action)> {
        if self.uses_plain_http() || !self.stream.chance(self.workload.fork_ppm) {
            return None;
        }
        let latest = lock(&self.workload.latest).call.clone();
        let (_, invocation, queue, mut action) = latest.filter(|it| it.0 != self.client)?;
        let other = self.workload.next_number();
        match (&mut action, self.stream.below(3)) {
            (Action::Send(entries), 0) => {
                entries.iter_mut().for_each(|it| it.content.customer = other)
            }
            (Action::Send(entries), 1) => {
                for group in entries.iter_mut().filter_map(|it| it.content.group.as_mut()) {
                    *group += 1;
                }
            }
            (Action::SetAttribute(value), _) => *value = MESSAGE_SIZE_LIMIT_MIN + other,
            (Action::Settle(..), _) => return None,
            _ => {}
        }
        Some((invocation, queue, action))
    }

    fn draw_entries(&mut self, queue: TestQueue) -> Vec<SendEntry> {
        let count = self.stream.pick(&[1, 1, 1, 2, 4]);
        let entry = |_| {
            let group = (queue == TestQueue::Fifo).then(|| self.stream.between(0, 2));
            let content = Content { body: self.workload.next_number(), customer: 0, group };
            SendEntry { content, delay_s: self.draw_delay_s(queue) }
        };
        (0..count).map(entry).collect()
    }

    /// Draws a message's delay in seconds. In the queue with an age limit, some delays exceed that limit.
    fn draw_delay_s(&mut self, queue: TestQueue) -> u64 {
        match queue {
            TestQueue::Fifo => 0,
            TestQueue::Aging => self.stream.pick(&[0, 0, 1, 4]),
            _ => self.stream.pick(&[0, 0, 0, 0, 1, 2]),
        }
    }

    async fn receive(&mut self, queue: TestQueue) {
        let action = Action::Receive {
            max: self.stream.pick(&[1, 1, 3, 10]),
            visibility_s: self.stream.pick(&[0, 1, 1, 1, 2, 2, 3]),
            wait_s: self.stream.pick(&[0, 0, 0, 1, 2]),
        };
        let Some(Reply::Received(deliveries)) = self.call(queue, action).await else { return };
        if self.stream.one_in(3) {
            self.held.extend(deliveries.into_iter().map(|delivery| (queue, delivery)));
            self.held.drain(..self.held.len().saturating_sub(UNSETTLED_DELIVERIES_MAX));
        } else if !deliveries.is_empty() {
            self.settle(queue, deliveries).await;
        }
    }

    async fn settle(&mut self, queue: TestQueue, deliveries: Vec<Delivery>) {
        let settlement = match self.stream.weighted(&[6, 2, 1]) {
            0 => Settlement::Delete,
            2 if self.uses_plain_http() => Settlement::Nack { delay_s: self.draw_delay_s(queue) },
            _ => Settlement::ChangeVisibility { timeout_s: self.stream.pick(&[0, 0, 1, 3]) },
        };
        if settlement != Settlement::Delete {
            self.held.push((queue, deliveries[0].clone()));
        }
        self.call(queue, Action::Settle(settlement, deliveries)).await;
    }
}
