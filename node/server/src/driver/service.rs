//! The parts of the driver that depend on the state machine: encoding of responses, counts for `status`, and the
//! observer.
//!
//! There are two services: the built-in queues, and any embedded machine. Next: `driver`, which is the same for both.

use crate::metrics::LoopTime;
use crate::monitor::Monitored;
use crate::ports::Observer;
use crate::security::Security;
use crate::text::quantities::Span;
use bytes::BytesMut;
use engine::api::{Response, Token};
use engine::engine::Status;
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::replica::Replica;
use engine::replica::driver::{Input, Output};
use engine::state_machine::StateMachine;
use engine::time::{Micros, Now};
use engine::wire;
use engine::wire::client::{ClusterView, MachineBuild};
use engine::wire::evidence::Condition;
use queues::{
    Action, Command, JobRef, KeepDropped, LeaseRef, Loss, Operation, QueueLeases, Queues, Reply,
    ScheduleAction, TickError, TopicAction, TopicOperation,
};
use std::marker::PhantomData;

/// The reply type of a service's state machine.
pub(crate) type ReplyOf<S> = <<S as Service>::Machine as StateMachine>::Reply;

/// The empty state machine with which a node starts, and the `Service` that serves it.
pub(crate) struct MachineWithService<S: Service> {
    pub(crate) machine: S::Machine,
    pub(crate) service: S,
}

/// How a node serves a state machine. The `on_` methods only observe.
pub(crate) trait Service: Send + 'static {
    /// The replicated state machine.
    type Machine: StateMachine<Reply: Send> + Send + 'static;

    /// Whether anything uses the loop's waker.
    const IS_WOKEN: bool = false;

    /// Whether a reply can be large without message bodies.
    const HAS_LARGE_REPLIES: bool = false;

    /// The name and version of the state machine.
    fn machine_build() -> MachineBuild;

    /// Encodes a response into a connection's send buffer.
    fn write_response(out: &mut BytesMut, request: u64, response: Response<ReplyOf<Self>>);

    /// The numbers of messages and queues, for the node's status; zero for custom state machines.
    fn count(_machine: &Self::Machine) -> (u64, u64) {
        (0, 0)
    }

    /// The timestamp of the log entry of a leased or delayed message.
    fn leased_or_delayed_timestamp(_machine: &Self::Machine, _position: Position) -> Option<Hlc> {
        None
    }

    /// The leases of a queue; `None` for custom state machines.
    fn leases_of(_machine: &Self::Machine, _queue: &str) -> Option<QueueLeases> {
        None
    }

    /// The queues and topics that lost messages last.
    fn recent_losses(_machine: &Self::Machine) -> Vec<Loss> {
        Vec::new()
    }

    /// The queue, the name and the error of each blocked schedule.
    fn blocked_schedules(
        _machine: &Self::Machine,
    ) -> impl Iterator<Item = (&str, &str, &TickError)> {
        std::iter::empty()
    }

    /// The lease of the last message that a reply delivers, if any.
    fn last_lease(_reply: &ReplyOf<Self>) -> Option<LeaseRef> {
        None
    }

    /// Describes a command for the audit log, as in *purges `orders`*; `None` if it is not audited.
    fn describe_for_audit(_command: &[u8]) -> Option<String> {
        None
    }

    /// Whether anything observes the node.
    fn is_observed(&self) -> bool;

    /// See [`Observer::on_loop_time`].
    fn on_loop_time(&mut self, loop_time: LoopTime);

    /// See [`Observer::on_open`].
    fn on_open(&mut self, _status: &Status) {}

    /// See [`Observer::on_input`].
    fn on_input(&mut self, _now: Now, _input: &Input) {}

    /// See [`Observer::on_watch`].
    fn on_watch(&mut self, _token: Token, _query: &[u8]) {}

    /// See [`Observer::on_output`].
    fn on_output(&mut self, _now: Now, _output: &Output<ReplyOf<Self>>) {}

    /// See [`Observer::on_view`].
    fn on_view(&mut self, _view: &ClusterView) {}

    /// See [`Observer::on_leader_link`].
    fn on_leader_link(&mut self, _is_up: bool) {}

    /// See [`Observer::on_condition`].
    fn on_condition(&mut self, condition: &Condition);

    /// See [`Observer::on_turn`].
    fn on_turn(&mut self, _now: Now, _replica: &Replica<Self::Machine>) {}
}

/// The service for the built-in queues, with an optional observer.
pub(crate) struct QueueService(pub(crate) Option<Box<dyn Observer>>);

impl Service for QueueService {
    type Machine = Queues;

    fn machine_build() -> MachineBuild {
        MachineBuild::QUEUES
    }

    fn write_response(out: &mut BytesMut, request: u64, response: Response<Reply>) {
        wire::client::write_response(out, request, response);
    }

    fn count(machine: &Queues) -> (u64, u64) {
        (machine.message_count(), machine.queue_count())
    }

    fn leased_or_delayed_timestamp(machine: &Queues, position: Position) -> Option<Hlc> {
        machine.stamp_of_held(position)
    }

    fn leases_of(machine: &Queues, queue: &str) -> Option<QueueLeases> {
        Some(machine.leases_of(queue))
    }

    fn blocked_schedules(machine: &Queues) -> impl Iterator<Item = (&str, &str, &TickError)> {
        machine.blocked_schedules()
    }

    fn recent_losses(machine: &Queues) -> Vec<Loss> {
        machine.recent_losses().cloned().collect()
    }

    fn last_lease(reply: &Reply) -> Option<LeaseRef> {
        reply.last_lease()
    }

    fn describe_for_audit(command: &[u8]) -> Option<String> {
        if let Some(KeepDropped(millis)) = KeepDropped::decode(command) {
            return Some(format!(
                "sets keep_dropped to {}",
                Span(Micros(millis.saturating_mul(1_000)))
            ));
        }
        if let Ok(TopicOperation { topic, action, .. }) = TopicOperation::decode(command) {
            return Some(match action {
                TopicAction::Create(_) => format!("creates the topic {topic:?}"),
                TopicAction::Delete => format!("deletes the topic {topic:?}"),
                TopicAction::Subscribe { settings, .. } => {
                    format!("subscribes {:?} to the topic {topic:?}", settings.target.name())
                }
                TopicAction::Change { id, .. } => {
                    format!("changes subscription {id} of the topic {topic:?}")
                }
                TopicAction::Unsubscribe { id, .. } => {
                    format!("removes subscription {id} of the topic {topic:?}")
                }
                TopicAction::Seek { queue, purge, .. } => {
                    let purges = if purge { "purges and " } else { "" };
                    format!("{purges}seeks {queue:?} in the topic {topic:?}")
                }
                _ => format!("configures the topic {topic:?}"),
            });
        }
        if let Some(Operation { action, queue, .. }) = Operation::of_queue(command) {
            let does = match action {
                Action::Purge => "purges",
                Action::Create(_) => "creates",
                Action::Delete => "deletes",
                Action::StartRedrive { .. } => "redrives",
                Action::RedriveMessage { .. } | Action::RedriveAt { .. } => "redrives a message of",
                Action::RemoveAt { .. } => "deletes a message of",
                Action::Cancel(JobRef::Id(id)) => &format!("cancels the job {id} of"),
                Action::Cancel(JobRef::Key { key, .. }) => {
                    &format!("cancels the job with the key {key:?} of")
                }
                Action::LimitTenant(name, _) => &format!("limits the tenant {name:?} of"),
                Action::EndSnooze(Some(name)) => &format!("wakes the tenant {name:?} of"),
                Action::EndSnooze(None) => "wakes",
                Action::CancelRedrive { .. } => "cancels the redrive of",
                Action::RestoreDropped { .. } => "restores dropped messages of",
                Action::DiscardDropped(_) => "discards dropped messages of",
                Action::Schedule { name, action } => {
                    let does = match action {
                        ScheduleAction::Pause => "pauses",
                        ScheduleAction::Resume => "resumes",
                        ScheduleAction::Delete => "deletes",
                        _ => "sets",
                    };
                    &format!("{does} the schedule {name:?} of")
                }
                _ => "configures",
            };
            return Some(format!("{does} {queue:?}"));
        }
        match Command::of_queue(command).or_else(|| Command::deletion(command))? {
            noop if noop.is_noop() => None,
            Command::Delete { queue, ids } => {
                Some(format!("deletes {} messages of {queue:?}", ids.len()))
            }
            Command::Purge { queue } => Some(format!("purges {queue:?}")),
            Command::Configure { queue, .. } => Some(format!("configures {queue:?}")),
            _ => None,
        }
    }

    fn on_open(&mut self, status: &Status) {
        if let Some(observer) = &mut self.0 {
            observer.on_open(status);
        }
    }

    fn on_input(&mut self, now: Now, input: &Input) {
        if let Some(observer) = &mut self.0 {
            observer.on_input(now, input);
        }
    }

    fn on_watch(&mut self, token: Token, query: &[u8]) {
        if let Some(observer) = &mut self.0 {
            observer.on_watch(token, query);
        }
    }

    fn on_output(&mut self, now: Now, output: &Output<Reply>) {
        if let Some(observer) = &mut self.0 {
            observer.on_output(now, output);
        }
    }

    fn on_view(&mut self, view: &ClusterView) {
        if let Some(observer) = &mut self.0 {
            observer.on_view(view);
        }
    }

    fn on_leader_link(&mut self, is_up: bool) {
        if let Some(observer) = &mut self.0 {
            observer.on_leader_link(is_up);
        }
    }

    fn on_condition(&mut self, condition: &Condition) {
        self.0.iter_mut().for_each(|it| it.on_condition(condition));
    }

    fn is_observed(&self) -> bool {
        self.0.is_some()
    }

    fn on_loop_time(&mut self, loop_time: LoopTime) {
        self.0.iter_mut().for_each(|it| it.on_loop_time(loop_time));
    }

    fn on_turn(&mut self, now: Now, replica: &Replica<Queues>) {
        if let Some(observer) = &mut self.0 {
            observer.on_turn(now, replica);
        }
    }
}

/// The service for a custom state machine. [`wire::machine`] encodes its responses.
pub(crate) struct MachineService<M> {
    monitored: Option<Monitored>,
    security: Option<Security>,
    machine: PhantomData<fn(M)>,
}

impl<M> MachineService<M> {
    pub(crate) fn new(monitored: Option<Monitored>, security: Option<Security>) -> Self {
        Self { monitored, security, machine: PhantomData }
    }
}

impl<M: StateMachine<Reply: Send> + Send + 'static> Service for MachineService<M> {
    type Machine = M;

    const IS_WOKEN: bool = true;
    const HAS_LARGE_REPLIES: bool = true;

    fn machine_build() -> MachineBuild {
        MachineBuild::of::<M>()
    }

    fn write_response(out: &mut BytesMut, request: u64, response: Response<M::Reply>) {
        wire::machine::write_response::<M>(out, request, response);
    }

    fn on_input(&mut self, now: Now, input: &Input) {
        self.monitored.iter_mut().for_each(|it| it.recorder.on_input(now, input));
    }

    fn on_output(&mut self, now: Now, output: &Output<M::Reply>) {
        self.monitored.iter_mut().for_each(|it| it.recorder.on_output(now, output));
    }

    fn on_leader_link(&mut self, is_up: bool) {
        self.monitored.iter_mut().for_each(|it| it.is_leader_link_up = is_up);
    }

    fn on_condition(&mut self, condition: &Condition) {
        self.monitored.iter_mut().for_each(|it| it.recorder.on_condition(condition));
    }

    fn is_observed(&self) -> bool {
        self.monitored.is_some()
    }

    fn on_loop_time(&mut self, loop_time: LoopTime) {
        self.monitored.iter_mut().for_each(|it| it.recorder.on_loop_time(loop_time));
    }

    fn on_turn(&mut self, now: Now, replica: &Replica<M>) {
        self.monitored.iter_mut().for_each(|it| it.on_turn(now, replica, self.security.as_ref()));
    }
}
