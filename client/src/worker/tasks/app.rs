//! What an app declares, and how a worker runs it.

use queues::{ScheduleSettings, SubscriptionSettings};
use std::collections::BTreeSet;
use std::time::Duration;

/// One version of an app, as one worker serves it.
#[derive(Clone, Debug)]
pub struct App {
    /// The same in all versions. It owns their schedules and subscriptions.
    pub name: String,
    /// Whether the user chose the name, and so may have several apps with the same tasks.
    pub is_named: bool,
    /// Each has another name.
    pub tasks: Vec<Task>,
    /// All queues of the app.
    pub queues: BTreeSet<String>,
    /// The queues that this worker serves.
    pub sources: Vec<Source>,
    /// This worker's name in the records of jobs.
    pub worker: String,
}

/// A function that calls name in their header `task`.
#[derive(Clone, Debug)]
pub struct Task {
    /// The value of that header.
    pub name: String,
    /// How often a failed call is repeated.
    pub retries: u32,
    /// The first and the longest delay after a failure.
    pub backoff: Option<(Duration, Duration)>,
    /// When an attempt is ended.
    pub time_limit: Option<Duration>,
    /// Whether its calls can share a process.
    pub is_async: bool,
    /// A queue, and what makes the cluster put calls into it.
    pub trigger: Option<(String, Trigger)>,
}

/// What makes the cluster call a task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Trigger {
    /// The ticks of a schedule.
    Schedule(ScheduleSettings),
    /// The messages of the named topic. Its queue is the task's alone, and has a name that ends in `.events`.
    Subscription(String, SubscriptionSettings),
}

/// A queue that a worker serves.
#[derive(Clone, Debug)]
pub struct Source {
    /// The queue's name.
    pub queue: String,
    /// The dead-letter queue that it gets if it has none.
    pub dead_letter: String,
    /// An earlier source. This one is served only while that is empty, and only if the worker has the permission.
    pub yields_to: Option<usize>,
}

/// The flags of a worker.
#[derive(Clone, Copy, Debug)]
pub struct PoolOptions {
    /// At least one.
    pub processes: usize,
    /// How many async calls a process runs at once.
    pub concurrency: usize,
    /// See [`WorkOptions::lease`](crate::WorkOptions::lease).
    pub lease: Duration,
    /// How long a stop waits for running calls.
    pub grace: Duration,
    /// A process is replaced after this many calls.
    pub calls_per_process_max: Option<u64>,
    /// A process is replaced once it has used this much memory.
    pub memory_bytes_max: Option<u64>,
    /// Whether the worker keeps the app's schedules, subscriptions and limits.
    pub sets_up: bool,
}

/// Who gets the messages of a queue, whatever their headers say.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subscriber<'a> {
    Task(&'a str),
    /// To judge by the queue's name, it was that of a task which the app no longer has.
    Former,
}

impl App {
    pub(super) fn subscriber_of(&self, queue: &str) -> Option<Subscriber<'_>> {
        let subscribers = self.tasks.iter().filter_map(|task| match &task.trigger {
            Some((own, Trigger::Subscription(..))) => Some((&*task.name, own)),
            _ => None,
        });
        if self.queues.contains(queue) {
            return subscribers.filter(|it| it.1 == queue).map(|it| Subscriber::Task(it.0)).next();
        }
        // The app may have had another name.
        let stem = format!(".{}", queue.strip_suffix(".events")?);
        let named = subscribers.map(|it| it.0).filter(|name| stem.ends_with(&format!(".{name}")));
        Some(named.max_by_key(|it| it.len()).map_or(Subscriber::Former, Subscriber::Task))
    }

    /// The most attempts of any task.
    pub(super) fn attempts_max(&self) -> u32 {
        self.tasks.iter().map(|it| it.retries).max().unwrap_or(0) + 1
    }

    pub(super) fn serves(&self, queue: &str) -> bool {
        self.sources.iter().any(|it| it.queue == queue)
    }
}
