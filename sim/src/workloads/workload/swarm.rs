//! The requests of dense scenarios.
//!
//! Swarm testing (Groce et al., ISSTA 2012): each run omits some kinds of request and makes others rare, since a purge
//! hides what only a backlog shows. Durations come from a few multiples of the clients' pause, so that deadlines
//! coincide with each other and with requests, and limits are small enough to be reached.

use super::{ClientOperation, Generator, Limit};
use crate::scenario::dense;
use crate::scenario::tape::task::{SendSpec, Settings, Task, TaskAction};
use crate::scenario::tape::topic_task::{SeekSpec, TopicTask, TopicVerb};
use crate::support::streams::Stream;
use engine::limits::usage::weight;
use queues::Settlement;

/// After this many rejected draws, the next request is taken whatever its kind.
const REJECTIONS_MAX: usize = 16;

impl Generator {
    /// Like [`draw`](Self::draw), but the workload's `operations_percent` of the results are tasks on queues and topics.
    pub fn draw_any(&mut self) -> ClientOperation {
        let mut spec = self.draw_by_weight();
        if !dense::SEEDS.contains(&self.seed) {
            return spec;
        }
        for _ in 0..REJECTIONS_MAX {
            if self.accepts(&spec) {
                break;
            }
            spec = self.draw_by_weight();
        }
        match &mut spec {
            ClientOperation::Queue(it) => self.aim_task(it),
            ClientOperation::Topic(it) => self.aim_topic_task(it),
            basic => self.aim_basic(basic),
        }
        spec
    }

    /// Whether a request has a feature, which a run uses never, sometimes or nearly always.
    fn uses(&mut self, feature: &str) -> bool {
        self.stream.chance(Stream::new(self.feature_seed, feature).pick(&[0, 0, 250_000, 800_000]))
    }

    fn accepts(&mut self, spec: &ClientOperation) -> bool {
        let (kind, is_optional) = match spec {
            ClientOperation::Queue(it) => match it.verb {
                TaskAction::Send(_) => ("send", false),
                TaskAction::Receive { lease_ms: None, .. } => ("take", true),
                TaskAction::Receive { .. } => ("lease", false),
                TaskAction::Settle(_) | TaskAction::Nack { .. } | TaskAction::Reject { .. } => {
                    ("settle", false)
                }
                TaskAction::Purge => ("purge", true),
                TaskAction::Update(_) => ("update", true),
                TaskAction::Delete => ("delete", true),
                TaskAction::Cancel => ("cancel", true),
                _ => return true,
            },
            ClientOperation::Topic(TopicTask::Transaction(_)) => ("transact", false),
            ClientOperation::Topic(TopicTask::On { verb, .. }) => match verb {
                TopicVerb::Delete => ("delete a topic", true),
                TopicVerb::Unsubscribe(_) => ("unsubscribe", true),
                TopicVerb::Subscribe(..) => ("subscribe", false),
                TopicVerb::Seek { .. } => ("seek", true),
                _ => return true,
            },
            _ => return true,
        };
        let rates_ppm = &[0, 200_000, 1_000_000, 1_000_000][usize::from(!is_optional)..];
        self.stream.chance(Stream::new(self.feature_seed, kind).pick(rates_ppm))
    }

    fn draw_duration_ms(&mut self) -> u64 {
        let multiples = Stream::new(self.feature_seed, "durations").pick(&[
            [1, 2, 3, 4],
            [1, 5, 5, 20],
            [10, 10, 20, 200],
        ]);
        self.workload.pause_us.div_ceil(1_000).clamp(1, 100) * self.stream.pick(&multiples)
    }

    fn duration_if_used(&mut self, feature: &str) -> Option<u64> {
        self.uses(feature).then(|| self.draw_duration_ms())
    }

    /// Keeps zero, which has a meaning of its own.
    fn aim_duration(&mut self, millis: &mut u64) {
        if *millis > 0 {
            *millis = self.draw_duration_ms();
        }
    }

    fn aim_limit(&mut self, limit: &mut Limit) {
        match limit {
            Limit::Deliveries(..) => {}
            Limit::Messages(max) => *max = self.stream.pick(&[1, 2, 5, *max]),
            Limit::Bytes(max) => *max = self.stream.between(1, 400),
            Limit::Millis(max) => self.aim_duration(max),
        }
    }

    fn aim_basic(&mut self, operation: &mut ClientOperation) {
        match operation {
            ClientOperation::Receive(it) | ClientOperation::Watch { then: it, .. } => {
                it.lease_ms.iter_mut().for_each(|millis| self.aim_duration(millis));
            }
            ClientOperation::Nack { delay_ms: millis, .. }
            | ClientOperation::Extend { lease_ms: millis, .. } => self.aim_duration(millis),
            ClientOperation::Limit { limit, .. } => self.aim_limit(limit),
            _ => {}
        }
    }

    pub(super) fn aim_task(&mut self, Task { queue, verb, .. }: &mut Task) {
        match verb {
            TaskAction::Send(all) => {
                all.iter_mut().for_each(|it| self.aim_send(it));
                all.iter_mut().for_each(|it| self.add_date(it));
            }
            TaskAction::Receive { lease_ms, watch_ms, .. } => {
                lease_ms.iter_mut().chain(watch_ms).for_each(|millis| self.aim_duration(millis));
            }
            TaskAction::Settle(all) => all.iter_mut().for_each(|it| self.aim_settlement(it)),
            &mut TaskAction::Nack { count, reason_bytes, .. } if self.uses("reject") => {
                *verb = TaskAction::Reject { count, reason_bytes }
            }
            TaskAction::Nack { delay_ms, .. } => self.aim_duration(delay_ms),
            TaskAction::Create(it) | TaskAction::Update(it) => self.aim_settings(*queue, it),
            TaskAction::Redrive { per_second, .. } if !self.uses("slow redrive") => {
                *per_second = None
            }
            TaskAction::Describe if self.uses("single messages") => {
                let recent = self.sent.iter().rev().nth(self.stream.below(8));
                let Some(&(sent_to, id)) = recent else { return };
                let to = self.stream.one_in(2).then(|| self.draw_task_queue());
                *queue = self.stream.pick(&[sent_to, *queue]);
                *verb = match self.stream.below(5) {
                    0 => TaskAction::Touch,
                    1 | 2 => TaskAction::RemoveAt(id),
                    _ => TaskAction::RedriveAt { id, to },
                };
            }
            _ => {}
        }
    }

    fn aim_send(&mut self, SendSpec { options, .. }: &mut SendSpec) {
        options.delay_millis = self.duration_if_used("delay").unwrap_or(0);
        // A time to live that ends within the delay is usually refused.
        let start_ms = if self.stream.one_in(8) { 0 } else { options.delay_millis };
        options.ttl_millis = self.duration_if_used("time to live").map(|millis| start_ms + millis);
        options.key =
            options.key.take().and_then(|(key, _)| Some((key, self.duration_if_used("key")?)));
    }

    /// Log time is up to a tenth of a second off, so the date may have passed, or lie beyond the delay.
    fn add_date(&mut self, SendSpec { options, .. }: &mut SendSpec) {
        if let Some(utc_ms) = self.utc_ms
            && Stream::new(self.feature_seed, "dates").one_in(3)
        {
            let ahead_ms = self.duration_if_used("date");
            options.deliver_at_millis = ahead_ms.map(|ms| utc_ms + self.stream.pick(&[ms, 8 * ms]));
        }
    }

    fn aim_settlement(&mut self, settlement: &mut Settlement) {
        if matches!(settlement, Settlement::Release { .. }) && self.uses("reject") {
            *settlement = Settlement::Reject;
        }
        if let Settlement::Release { delay_millis: millis }
        | Settlement::Extend { lease_millis: millis }
        | Settlement::Hide { millis } = settlement
        {
            self.aim_duration(millis);
        }
    }

    fn aim_settings(&mut self, queue: u64, it: &mut Settings) {
        it.unused_ms = self.duration_if_used("unused");
        it.abandon_ms = it.abandon_ms.and(self.duration_if_used("abandon"));
        it.copy_delay_ms.iter_mut().for_each(|millis| self.aim_duration(millis));
        it.backoff_ms = self
            .duration_if_used("back-off")
            .map(|first| (first, first * self.stream.between(1, 5)));
        if self.uses("dead letters") {
            let to = Some(self.draw_task_queue()).filter(|to| *to != queue);
            it.limit = Some(Limit::Deliveries(self.stream.pick(&[1, 1, 2]), to));
        }
        if it.limit.is_some() && self.uses("second limit") {
            it.second_limit =
                Some(self.stream.pick(&[Limit::Messages(8), Limit::Bytes(1), Limit::Millis(1)]));
        }
        it.limit.iter_mut().chain(&mut it.second_limit).for_each(|limit| self.aim_limit(limit));
        if let Some(bytes) = &mut it.share_bytes {
            *bytes =
                weight::QUEUE_OVERHEAD_BYTES + self.stream.between(1, 60) * weight::MESSAGE_BYTES;
        }
    }

    fn aim_topic_task(&mut self, task: &mut TopicTask) {
        match task {
            TopicTask::Transaction(it) => {
                for settlement in &mut it.settle {
                    if self.uses("settlements of gateways") {
                        *settlement = self.stream.pick(&[
                            Settlement::Return,
                            Settlement::Remove,
                            Settlement::Hide { millis: 1 },
                        ]);
                    }
                    self.aim_settlement(settlement);
                }
                it.put.iter_mut().for_each(|put| self.aim_send(&mut put.message));
            }
            TopicTask::On { verb, .. } => match verb {
                TopicVerb::Update(_) if self.uses("isolation") => {
                    *verb = TopicVerb::Isolate(!self.stream.one_in(4))
                }
                TopicVerb::Create(Some(it)) | TopicVerb::Update(Some(it))
                    if self.uses("short retention") =>
                {
                    self.aim_limit(it)
                }
                TopicVerb::Subscribe(_, SeekSpec::MillisAgo(millis))
                | TopicVerb::Seek { to: SeekSpec::MillisAgo(millis), .. } => {
                    self.aim_duration(millis)
                }
                _ => {}
            },
        }
    }
}
