//! Generates random tasks (queue `Operation`s and describe requests), and converts them to requests.
//!
//! Tasks target few queues, so that they interact: up to two that plain commands also use, and two extra ones numbered
//! after the workload's queues. A seed decides which of them are usually grouped, which have few receivers, and whether
//! there are redrives, which exempt queues from the rules on order. Next: `scenario::tape::task` for their text.

use super::{Generator, Id, Limit, MessageToSend, REMEMBERED_IDS_MAX, queue_name};
use crate::history::request::{PlannedRequest, Request};
use crate::scenario::dense;
use crate::scenario::tape::ask::ClientOperation;
use crate::scenario::tape::task::{
    SendSpec, Settings, Task, TaskAction, TaskOptions, TaskPrecondition,
};
use crate::support::streams::Stream;
use engine::ids::{LogIndex, Position};
use engine::limits::bounds::STATE_BYTES_MAX;
use engine::limits::usage::weight;
use queues::{
    Action, Backoff, CallId, CallOptions, Inquiry, LeaseRef, Message, Operation, Outcome, Overflow,
    QueueSettings, ReceiveMode, SendOptions, Settlement,
};
use std::collections::hash_map::Entry;

/// The tags of the settings `copy_delay`, `expired_to` and `abandon_after`, as bits.
const TOPIC_SETTINGS_MASK: u32 = 0b1110;

/// The revision and the redrive id that a client last saw for a queue.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct LastSeenQueueState {
    pub(super) revision: u64,
    redrive: u64,
}

impl Generator {
    /// Draws a request by the workload's weights.
    pub(super) fn draw_by_weight(&mut self) -> ClientOperation {
        let percent = u64::from(self.workload.mix.operations_percent());
        if percent == 0 || self.stream.between(1, 100) > percent {
            return self.draw();
        }
        let has_topics = self.workload.mix.has_topics();
        if has_topics && self.stream.one_in(2) {
            return ClientOperation::Topic(self.draw_topic_task());
        }
        let queue = self.draw_task_queue();
        let guard = [TaskPrecondition::None, TaskPrecondition::Exists, TaskPrecondition::Unchanged]
            [self.stream.weighted(&[16, 3, 1])];
        let mut task =
            Task { queue, guard, call: TaskOptions::default(), verb: self.draw_task_action(queue) };
        if Stream::new(self.feature_seed, "calls").one_in(2) {
            self.add_call_options(&mut task);
        }
        if has_topics || dense::SEEDS.contains(&self.seed) {
            self.add_topic_features(&mut task);
        }
        if Stream::new(self.feature_seed, "failures").one_in(3) {
            self.add_failure_features(&mut task.verb);
        }
        self.add_quota(&mut task.verb);
        if Stream::new(self.feature_seed, "dropped").one_in(3) {
            self.add_dropped_features(&mut task.verb);
        }
        ClientOperation::Queue(task)
    }

    /// Restores and discards dropped messages, shortens their retention, and chooses what size limits do.
    fn add_dropped_features(&self, verb: &mut TaskAction) {
        let stream = &mut Stream::decision(self.seed, "dropped", [self.client, self.operations]);
        match verb {
            TaskAction::Create(it) | TaskAction::Update(it) => {
                it.keep_dropped_ms = stream.one_in(3).then(|| stream.pick(&[0, 30, 1_000, 60_000]));
                if stream.one_in(8) {
                    it.overflow = Overflow::Reject;
                } else if stream.one_in(8) {
                    it.overflow = Overflow::DropOldest;
                }
            }
            TaskAction::Describe if !stream.one_in(3) => {
                *verb = if stream.one_in(6) {
                    TaskAction::DiscardDropped
                } else {
                    TaskAction::Restore(stream.pick(&[1, 3, 50]))
                }
            }
            _ => {}
        }
    }

    /// Adds back-offs and reasons, and redrives single messages.
    fn add_failure_features(&self, verb: &mut TaskAction) {
        let stream = &mut Stream::decision(self.seed, "failure", [self.client, self.operations]);
        match *verb {
            TaskAction::Create(ref mut it) | TaskAction::Update(ref mut it) if stream.one_in(2) => {
                let first = stream.skewed(1, 200);
                it.backoff_ms = Some((first, first * stream.pick(&[1, 3, 8])));
            }
            TaskAction::Settle(ref all) if stream.one_in(2) => {
                let (delay_ms, reason_bytes) =
                    (stream.pick(&[0, 0, 30]), stream.pick(&[1, 20, 512]));
                *verb = TaskAction::Nack { count: all.len(), delay_ms, reason_bytes };
            }
            TaskAction::Redrive { .. } | TaskAction::Cancel
                if !self.sent.is_empty() && stream.one_in(2) =>
            {
                let (queue, id) = self.sent[stream.below(self.sent.len())];
                let to = stream.one_in(2).then(|| stream.pick(&[queue, 0, self.workload.queues]));
                *verb = TaskAction::RedriveMessage { id, to };
            }
            _ => {}
        }
    }

    /// Adds the options that gateways use, and age limits shorter than delays and leases. Call ids come from a small
    /// set, so that some collide and look like retries.
    fn add_call_options(&self, Task { call, verb, .. }: &mut Task) {
        let stream = &mut Stream::decision(self.seed, "call", [self.client, self.operations]);
        let once = stream.pick(&[None, None, None, None, Some(0), Some(1), Some(2)]);
        let as_of = stream.one_in(2).then(|| stream.pick(&[0, 0, 3, 30]));
        *call = match verb {
            TaskAction::Send(_) | TaskAction::Describe => TaskOptions::default(),
            TaskAction::Receive { .. } => TaskOptions { once, as_of: None, is_detailed: true },
            _ => TaskOptions { once, as_of, is_detailed: false },
        };
        match verb {
            TaskAction::Settle(all) => {
                for how in all {
                    let hide = Settlement::Hide { millis: stream.pick(&[0, 20, 500]) };
                    *how = stream.pick(&[
                        *how,
                        *how,
                        *how,
                        Settlement::Return,
                        Settlement::Remove,
                        hide,
                    ]);
                }
            }
            TaskAction::Create(settings) | TaskAction::Update(settings) if stream.one_in(4) => {
                settings.limit = Some(Limit::Millis(stream.skewed(1, 300)));
            }
            TaskAction::Cancel if stream.one_in(2) => *verb = TaskAction::Purge,
            _ => {}
        }
    }

    pub(super) fn draw_task_queue(&mut self) -> u64 {
        let queues = self.workload.queues;
        self.stream.pick(&[0, 1 % queues, queues, queues, queues + 1])
    }

    pub(super) fn is_usually_grouped(&self, queue: u64) -> bool {
        Stream::decision(self.feature_seed, "grouped", [queue]).one_in(2)
    }

    fn draw_task_action(&mut self, queue: u64) -> TaskAction {
        // Often create a queue at its first use, so that even short runs have queues with settings.
        if let Entry::Vacant(unknown) = self.known.entry(queue_name(queue)) {
            unknown.insert(LastSeenQueueState::default());
            if self.stream.one_in(2) {
                return TaskAction::Create(self.draw_queue_settings(queue));
            }
        }
        let redrives = u32::from(Stream::new(self.feature_seed, "redrives").one_in(2));
        let receives = Stream::decision(self.feature_seed, "backlog", [queue]).pick(&[12, 40]);
        match self.stream.weighted(&[22, 20, 1, 5, 6, 2, 5 * redrives, 3 * redrives, 7, receives]) {
            1 if !self.leases_of(&queue_name(queue)).is_empty() => TaskAction::Settle(
                (0..self.draw_message_count().min(8)).map(|_| self.draw_settlement()).collect(),
            ),
            0 | 1 => {
                let count = self.stream.skewed(1, self.workload.send_messages_max.max(1));
                TaskAction::Send((0..count).map(|_| self.draw_send_spec(queue)).collect())
            }
            2 => TaskAction::Purge,
            3 => TaskAction::Create(self.draw_queue_settings(queue)),
            4 => TaskAction::Update(self.draw_queue_settings(queue)),
            5 => TaskAction::Delete,
            6 => TaskAction::Redrive {
                to: self.stream.one_in(2).then(|| self.draw_task_queue()),
                per_second: self.stream.pick(&[None, Some(1), Some(1), Some(3)]),
            },
            7 => TaskAction::Cancel,
            8 => TaskAction::Describe,
            _ => {
                let is_take = self.stream.one_in(5);
                let receive = self.receive(queue, is_take);
                let watch_ms = self.draw_watch_timeout_ms();
                let watch_ms = self.stream.one_in(4).then_some(watch_ms);
                TaskAction::Receive { max: receive.max, lease_ms: receive.lease_ms, watch_ms }
            }
        }
    }

    pub(super) fn draw_send_spec(&mut self, queue: u64) -> SendSpec {
        let MessageToSend { id, bytes, .. } = self.draw_message_for_queue(queue);
        let mut options = SendOptions::default();
        if self.stream.one_in(5) {
            options = options.delayed(self.stream.skewed(1, 2_000));
        }
        if self.is_usually_grouped(queue) && !self.stream.one_in(20) {
            options = options.in_group(self.stream.pick(&["a", "a", "b", "c"]));
        }
        if self.stream.one_in(3) {
            let key = self.stream.pick(&["k", "l", "m"]);
            options = options.keyed(key, self.stream.pick(&[1, 50, 500, 5_000]));
        }
        SendSpec { id, bytes, is_wide: self.stream.one_in(40), options }
    }

    pub(super) fn draw_settlement(&mut self) -> Settlement {
        match self.stream.between(0, 5) {
            0 => Settlement::Extend { lease_millis: self.stream.skewed(1, 2_000) },
            1 => Settlement::Release { delay_millis: self.stream.skewed(0, 1_000) },
            2 => Settlement::Release { delay_millis: 0 },
            _ => Settlement::Acknowledge,
        }
    }

    fn draw_queue_settings(&mut self, queue: u64) -> Settings {
        let dead_letter = Some(self.draw_task_queue()).filter(|other| *other != queue);
        let limits = [
            None,
            Some(Limit::Deliveries(self.stream.pick(&[1, 1, 2, 3]), dead_letter)),
            Some(Limit::Messages(self.stream.skewed(1, 50))),
            Some(Limit::Millis(self.stream.skewed(1, 10_000))),
        ];
        Settings {
            grouped: self.is_usually_grouped(queue) != self.stream.one_in(12),
            paused: self.stream.one_in(6),
            unused_ms: self.stream.one_in(6).then(|| self.stream.pick(&[5, 50, 1_000])),
            limit: limits[self.stream.weighted(&[5, 5, 1, 1])],
            ..Settings::default()
        }
    }

    /// The leases that the client holds in `queue`, the newest first.
    fn leases_of(&self, queue: &str) -> Vec<LeaseRef> {
        self.held.iter().rev().filter(|(other, _)| other == queue).map(|(_, held)| *held).collect()
    }

    /// Converts a generated operation to a request; `None` if it settles leases and the client holds none.
    pub(super) fn request_for_task(&self, task: &Task) -> Option<PlannedRequest> {
        let queue = queue_name(task.queue);
        let known = self.known.get(&queue).copied().unwrap_or_default();
        let action = match task.verb {
            TaskAction::Send(ref all) => Action::Send(
                all.iter().map(|it| self.message_with_options(task.queue, it)).collect(),
            ),
            TaskAction::Receive { max, lease_ms, .. } => {
                let mode =
                    lease_ms.map_or(ReceiveMode::Take, |millis| ReceiveMode::Lease { millis });
                Action::Receive { max, mode }
            }
            TaskAction::Settle(ref all) => {
                let held = Some(self.leases_of(&queue)).filter(|held| !held.is_empty())?;
                Action::Settle(held.into_iter().zip(all.iter().copied()).collect())
            }
            TaskAction::Nack { count, delay_ms, reason_bytes } => {
                let mut leases = Some(self.leases_of(&queue)).filter(|held| !held.is_empty())?;
                leases.truncate(count);
                Action::Nack { leases, delay_millis: delay_ms, reason: "r".repeat(reason_bytes) }
            }
            TaskAction::Reject { count, reason_bytes } => {
                let mut leases = Some(self.leases_of(&queue)).filter(|held| !held.is_empty())?;
                leases.truncate(count);
                Action::Reject { leases, reason: "r".repeat(reason_bytes) }
            }
            TaskAction::RedriveMessage { id, to } => {
                Action::RedriveMessage { id: id.minted(), to: to.map(queue_name) }
            }
            TaskAction::RedriveAt { id, to } => Action::RedriveAt {
                id: id.minted(),
                position: self.position_of(id),
                to: to.map(queue_name),
            },
            TaskAction::RemoveAt(id) => {
                Action::RemoveAt { id: id.minted(), position: self.position_of(id) }
            }
            TaskAction::Restore(count) => {
                Action::RestoreDropped { filter: Box::default(), places: vec![0; count] }
            }
            TaskAction::DiscardDropped => Action::DiscardDropped(Box::default()),
            TaskAction::Touch => Action::Touch,
            TaskAction::Purge => Action::Purge,
            TaskAction::Create(settings) => Action::Create(self.queue_settings(settings)),
            TaskAction::Update(settings) => Action::Update(self.queue_settings(settings)),
            TaskAction::Delete => Action::Delete,
            TaskAction::Redrive { to, per_second } => {
                Action::StartRedrive { to: to.map(queue_name), per_second }
            }
            TaskAction::Cancel => Action::CancelRedrive { id: known.redrive },
            TaskAction::Describe => {
                return Some(Request::Inquiry(Inquiry::Describe { queue }).into());
            }
        };
        let mut options = CallOptions::default();
        options.once = task.call.once.map(|number| CallId([number; 16]));
        options.as_of =
            task.call.as_of.map(|back| LogIndex(self.index_last.0.saturating_sub(back)));
        options.is_detailed = task.call.is_detailed;
        options.resets = matches!(task.verb, TaskAction::Update(it) if it.resets_share).into();
        if let Action::Update(it) = &action
            && it.non_default_settings_mask() & TOPIC_SETTINGS_MASK != 0
        {
            // An update that names none of these settings leaves them as they are, like that of an older program.
            options.resets |= TOPIC_SETTINGS_MASK & !it.non_default_settings_mask();
        }
        let operation = Operation::new(&queue, action).with(options);
        let request =
            Request::Operation(operation.provided(task.guard.at_revision(known.revision)));
        let watch_ms =
            if let TaskAction::Receive { watch_ms, .. } = task.verb { watch_ms } else { None };
        Some(PlannedRequest { request, watch: watch_ms.map(|timeout_ms| (queue, timeout_ms)) })
    }

    /// The position in the receipt for this id, or else that of the newest lease, which may be of a copy.
    fn position_of(&self, id: Id) -> Position {
        let sent = self.receipts.iter().rev().find(|it| it.0 == id.minted()).map(|it| it.1);
        sent.or(self.held.back().map(|it| it.1.position)).unwrap_or_default()
    }

    pub(super) fn message_with_options(
        &self,
        queue: u64,
        parcel: &SendSpec,
    ) -> (Message, SendOptions) {
        let SendSpec { id, bytes, is_wide, options } = parcel.clone();
        let mut message = self.message(&MessageToSend { queue, id, bytes });
        if is_wide {
            message.headers.resize(40, ("h".to_owned(), String::new()));
            message.headers[0].1 = "w".repeat(1_100);
        }
        // Copy the group into the message, as the client library does.
        options.group.iter().for_each(|group| message.set_group(group));
        (message, options)
    }

    fn queue_settings(&self, settings: Settings) -> Box<QueueSettings> {
        let Settings { grouped, paused, unused_ms, limit, .. } = settings;
        let mut it = QueueSettings::default();
        (it.grouped, it.paused, it.unused_millis_max) = (grouped, paused, unused_ms);
        it.copy_delay_millis = settings.copy_delay_ms.unwrap_or(0);
        it.expired_to = settings.expired_to.map(queue_name);
        it.abandon_after_millis = settings.abandon_ms;
        it.backoff = settings.backoff_ms.map(|(first, max)| Backoff::new(first, max));
        it.retention = limit
            .map(|first| {
                first.added_to(settings.second_limit.map(Limit::retention).unwrap_or_default())
            })
            .unwrap_or_default();
        it.tags.insert("by".to_owned(), self.client.to_string());
        it.share_bytes = settings.share_bytes;
        it.keep_dropped_millis = settings.keep_dropped_ms;
        it.overflow = settings.overflow;
        Box::new(it)
    }

    /// Adds quotas if `STATE_BYTES_MAX` is lowered, and in a third of the dense runs and of those with topics.
    fn add_quota(&self, verb: &mut TaskAction) {
        let is_update = matches!(verb, TaskAction::Update(_));
        let (TaskAction::Create(it) | TaskAction::Update(it)) = verb else { return };
        if STATE_BYTES_MAX.get() < u64::from(u32::MAX)
            || (self.workload.mix.has_topics() || dense::SEEDS.contains(&self.seed))
                && Stream::new(self.feature_seed, "shares").one_in(3)
        {
            let mut stream = Stream::decision(self.seed, "share", [self.client, self.operations]);
            it.share_bytes = stream.one_in(2).then(|| {
                weight::QUEUE_OVERHEAD_BYTES + stream.skewed(1, 40) * weight::MESSAGE_BYTES
            });
            it.resets_share =
                is_update && it.share_bytes.is_none() && self.operations.is_multiple_of(2);
        }
    }

    pub(super) fn update_from_outcome(
        &mut self,
        Operation { action, queue, .. }: Operation,
        outcome: Option<Outcome>,
    ) {
        match (action, outcome) {
            (_, Some(Outcome::Received { token, handouts, .. })) => {
                handouts
                    .iter()
                    .for_each(|it| self.remember_lease(&queue, it.delivered.position, token));
            }
            (Action::Settle(all), Some(Outcome::Settled(_))) => {
                let ended = all.iter().filter(|(_, how)| {
                    !matches!(how, Settlement::Extend { .. } | Settlement::Hide { .. })
                });
                self.forget_settled_leases(
                    &ended.map(|(held, _)| *held).collect::<Vec<LeaseRef>>(),
                );
            }
            (
                Action::Nack { leases, .. } | Action::Reject { leases, .. },
                Some(Outcome::Settled(_)),
            ) => self.forget_settled_leases(&leases),
            (_, Some(Outcome::Sent(all))) => {
                let indexes = all.iter().map(|it| it.sent.receipt.position.index);
                self.index_last = indexes.fold(self.index_last, LogIndex::max);
                self.receipts.extend(all.iter().map(|it| (it.id, it.sent.receipt.position)));
                self.receipts.drain(..self.receipts.len().saturating_sub(REMEMBERED_IDS_MAX));
            }
            (_, Some(Outcome::Redrive(it))) => self.known.entry(queue).or_default().redrive = it.id,
            _ => {}
        }
    }

    /// Remembers a queue's revision and redrive id, if `outcome` is a description of the queue.
    pub(super) fn update_from_description(&mut self, outcome: Option<Outcome>) {
        if let Some(Outcome::Described(it)) = outcome {
            let redrive = it.redrives.first().map_or(0, |redrive| redrive.id);
            self.known.insert(it.info.name, LastSeenQueueState { revision: it.revision, redrive });
        }
    }
}
