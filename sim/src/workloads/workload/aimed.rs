//! Requests that are aimed at the present state of the reference model.
//!
//! A state that needs three features at once rarely comes by chance. So a queue in which features already meet gets a request
//! that disturbs them. Next: `swarm` for the other requests of dense scenarios.

use super::{ClientOperation, Generator, Limit, queue_name};
use crate::scenario::dense;
use crate::scenario::tape::task::{
    SendSpec, Settings, Task, TaskAction, TaskOptions, TaskPrecondition,
};
use crate::support::streams::Stream;

/// The features that meet in one queue at present.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Situation<'a> {
    pub(crate) queue: &'a str,
    pub(crate) has_messages: bool,
    pub(crate) has_leased: bool,
    pub(crate) has_delayed: bool,
    pub(crate) has_dropped: bool,
    /// Whether a dropped message has a delay left.
    pub(crate) has_dropped_delay: bool,
    pub(crate) has_size_limit: bool,
    pub(crate) bytes_max: Option<u64>,
    pub(crate) is_redriving: bool,
    /// Whether its expiry is suspended after a clock jump.
    pub(crate) is_held: bool,
}

#[derive(Clone, Copy)]
enum Disturbance {
    Send,
    /// A message whose body alone fills the queue.
    LargeSend(u64),
    Receive,
    Limit,
    Purge,
    PartialPurge,
    Delete,
    Restore,
    Discard,
    Redrive,
    Cancel,
}

/// What may disturb a situation; more often if it meets more features there.
fn disturbances(it: &Situation<'_>) -> impl Iterator<Item = Disturbance> + use<> {
    use Disturbance::*;
    let table: [(bool, &[Disturbance]); 8] = [
        (it.has_messages, &[Limit]),
        (it.has_leased, &[Limit, PartialPurge, Redrive]),
        (it.has_delayed, &[Limit, PartialPurge, Redrive, Receive]),
        (it.has_dropped, &[Restore, Restore, Receive, Receive, Discard, Delete]),
        (it.has_dropped_delay, &[Restore; 6]),
        (it.has_size_limit, &[Send, Send, Receive]),
        (it.is_redriving, &[Cancel, Purge, PartialPurge, Limit, Send, Delete]),
        (it.is_held && it.has_messages, &[Limit, Limit, PartialPurge, Receive, Redrive, Send]),
    ];
    let large = it.bytes_max.filter(|bytes| *bytes <= 1_000).map(LargeSend);
    table.into_iter().filter(|row| row.0).flat_map(|row| row.1).copied().chain(large)
}

impl Generator {
    /// In two thirds of the dense runs that use tasks, some requests are of this kind.
    pub(crate) fn draw_aimed<'a>(
        &mut self,
        situations: impl Iterator<Item = Situation<'a>>,
    ) -> Option<ClientOperation> {
        let share_ppm = Stream::new(self.feature_seed, "aim").pick(&[0, 100_000, 300_000]);
        let stream = &mut Stream::decision(self.seed, "aim", [self.client, self.operations]);
        let uses_tasks = self.workload.mix.operations_percent() > 0;
        if !dense::SEEDS.contains(&self.seed) || !uses_tasks || !stream.chance(share_ppm) {
            return None;
        }
        let aims = Vec::from_iter(situations.flat_map(|it| {
            let queue = (0..self.workload.queues + 2).find(|queue| queue_name(*queue) == it.queue);
            disturbances(&it).filter_map(move |how| Some((queue?, how)))
        }));
        let (queue, how) = (!aims.is_empty()).then(|| stream.pick(&aims))?;
        let as_of = matches!(how, Disturbance::PartialPurge).then(|| stream.skewed(0, 40));
        let mut task = Task {
            queue,
            guard: TaskPrecondition::None,
            call: TaskOptions { as_of, ..TaskOptions::default() },
            verb: self.disturb(queue, how),
        };
        self.aim_task(&mut task);
        Some(ClientOperation::Queue(task))
    }

    fn disturb(&mut self, queue: u64, how: Disturbance) -> TaskAction {
        match how {
            Disturbance::Send => TaskAction::Send(vec![self.draw_send_spec(queue)]),
            Disturbance::LargeSend(bytes) => {
                TaskAction::Send(vec![SendSpec { bytes, ..self.draw_send_spec(queue) }])
            }
            Disturbance::Receive => {
                TaskAction::Receive { max: 3, lease_ms: Some(1), watch_ms: None }
            }
            Disturbance::Limit => TaskAction::Update(Settings {
                grouped: self.is_usually_grouped(queue),
                limit: Some(self.stream.pick(&[
                    Limit::Messages(1),
                    Limit::Bytes(1),
                    Limit::Millis(1),
                ])),
                ..Settings::default()
            }),
            Disturbance::Purge | Disturbance::PartialPurge => TaskAction::Purge,
            Disturbance::Delete => TaskAction::Delete,
            Disturbance::Restore => TaskAction::Restore(self.stream.pick(&[1, 3, 50])),
            Disturbance::Discard => TaskAction::DiscardDropped,
            Disturbance::Redrive => {
                TaskAction::Redrive { to: Some(self.draw_task_queue()), per_second: Some(3) }
            }
            Disturbance::Cancel => TaskAction::Cancel,
        }
    }
}
