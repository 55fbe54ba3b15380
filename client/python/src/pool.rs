//! The worker of an app: `client::tasks` with real processes. Python only passes on its signals, and writes its log.

use crate::call::Call;
use crate::connection::Connection;
use crate::convert::Span;
use crate::error::Error;
use crate::frames::{Request, frame};
use crate::pool_process::{Order, run_process};
use crate::process_local::lock;
use client::Withdrawal;
use client::ambiguity::{check_cron, escape_pattern, unescape_pattern};
use client::tasks::{
    App, Command, Event, PoolOptions, Port, Severity, Source, Task, Trigger, serve,
};
use gateway::topic_forms::parse_condition;
use posthaste::{ErrorKind, ScheduleSettings, SubscriptionSettings};
use pyo3::prelude::*;
use std::ffi::OsString;
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, oneshot};

/// While Python is stalled, further lines are dropped.
const LOG_LINES_MAX: usize = 10_000;

/// Each line has its level, as a number of the module `logging`.
type Log = Arc<Mutex<Vec<(u8, String)>>>;

#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct TaskArguments {
    name: String,
    retries: u32,
    backoff: Option<(Span, Span)>,
    time_limit: Option<Span>,
    is_async: bool,
    track: bool,
    /// The queue, the cron expression, its time zone, the priority and the time to live.
    schedule: Option<(String, String, String, u8, Option<Span>)>,
    /// The queue, the topic, the pattern and the conditions.
    subscription: Option<(String, String, Option<String>, Vec<String>)>,
}

#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct PoolArguments {
    command: Vec<OsString>,
    name: String,
    is_named: bool,
    worker: String,
    tasks: Vec<TaskArguments>,
    queues: Vec<String>,
    sources: Vec<(String, String, Option<usize>)>,
    reports_losses: bool,
    processes: usize,
    concurrency: usize,
    lease: Span,
    grace: Span,
    calls_per_process: Option<u64>,
    memory_per_process: Option<u64>,
    sets_up: bool,
}

#[pyclass(frozen, module = "posthaste._native")]
pub(crate) struct Pool {
    events: mpsc::UnboundedSender<Event>,
    log: Log,
    connection: Py<Connection>,
    /// Completes when the worker ends.
    #[pyo3(get)]
    call: Py<Call>,
}

#[pymethods]
impl Pool {
    #[new]
    fn new(py: Python<'_>, connection: Py<Connection>, arguments: PoolArguments) -> PyResult<Self> {
        let options = PoolOptions {
            processes: arguments.processes,
            concurrency: arguments.concurrency,
            lease: arguments.lease.0,
            grace: arguments.grace.0,
            calls_per_process_max: arguments.calls_per_process,
            memory_bytes_max: arguments.memory_per_process,
            sets_up: arguments.sets_up,
        };
        let sources = arguments.sources.into_iter();
        let app = App {
            name: arguments.name,
            is_named: arguments.is_named,
            worker: arguments.worker,
            tasks: arguments.tasks.into_iter().map(task).collect::<Result<_, _>>()?,
            queues: arguments.queues.into_iter().collect(),
            sources: sources
                .map(|(queue, dead_letter, yields_to)| Source { queue, dead_letter, yields_to })
                .collect(),
        };
        let ((commands, commanded), (events, happened)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let mut processes = Processes {
            command: arguments.command.into(),
            reports_losses: arguments.reports_losses,
            slots: (0..=options.processes).map(|_| Slot::default()).collect(),
            events: events.clone(),
            log: Log::default(),
        };
        let log = Arc::clone(&processes.log);
        let call = connection.get().spawn(move |session, reply| {
            // The last long polls would outlive the worker, and delay `close`.
            let token = Withdrawal::default();
            let client = session.client.with_cancellation(&token);
            async move {
                let (port, mut commanded) = (Port { commands, events: happened }, commanded);
                let obeying = async {
                    while let Some(command) = commanded.recv().await {
                        processes.obey(command);
                    }
                };
                let (ended, ()) = tokio::join!(serve(client, &app, options, port), obeying);
                token.withdraw();
                reply.send(ended.map_err(|text| Error::new(ErrorKind::FailedPrecondition, text)));
            }
        })?;
        Ok(Self { events, log, connection, call: Py::new(py, call)? })
    }

    /// Begins a graceful shutdown, or ends its grace period.
    fn stop(&self, at_once: bool) {
        let _running = self.events.send(if at_once { Event::StopNow } else { Event::Stop });
    }

    fn take_log(&self) -> Vec<(u8, String)> {
        std::mem::take(&mut lock(&self.log))
    }

    /// Why the worker cannot run calls now, and its metrics.
    fn status(&self) -> Result<Call, Error> {
        let (reply, status) = oneshot::channel();
        let _running = self.events.send(Event::Inspect(reply));
        self.connection.get().call(async |_| {
            Ok(status
                .await
                .map_or((Some("stopping"), String::new()), |it| (it.problem, it.metrics)))
        })
    }
}

fn task(it: TaskArguments) -> Result<Task, Error> {
    let TaskArguments { name, retries, is_async, .. } = it;
    let invalid = |verb: &str, error: String| {
        Error::invalid(format!("cannot {verb} the task `{name}`: {error}"))
    };
    let mut trigger = None;
    if let Some((queue, cron, zone, priority, ttl)) = it.schedule {
        let mut settings = ScheduleSettings::new(cron).time_zone(zone).body("{}");
        (settings.priority, settings.track) = (priority, it.track);
        settings.ttl_millis = ttl.map(|it| it.0.as_millis().try_into().unwrap_or(u64::MAX));
        // Before any schedule is removed in favour of this one.
        settings.validate(&name).map_err(|error| invalid("schedule", error.to_string()))?;
        check_cron(&settings.cron).map_err(|error| invalid("schedule", error.to_string()))?;
        trigger = Some((queue, Trigger::Schedule(settings)));
    }
    if let Some((queue, topic, pattern, conditions)) = it.subscription {
        let mut settings = SubscriptionSettings::to_queue(&queue);
        // As the cluster lists it.
        settings.pattern = pattern.map(|it| escape_pattern(&unescape_pattern(&it)));
        let conditions = conditions.iter().map(|it| parse_condition(it));
        settings.conditions =
            conditions.collect::<Result<_, _>>().map_err(|error| invalid("subscribe", error))?;
        trigger = Some((queue, Trigger::Subscription(topic, settings)));
    }
    let (backoff, time_limit) =
        (it.backoff.map(|(first, max)| (first.0, max.0)), it.time_limit.map(|it| it.0));
    Ok(Task { name, retries, backoff, time_limit, is_async, trigger })
}

#[derive(Default)]
struct Slot {
    orders: Option<mpsc::UnboundedSender<Order>>,
    /// The frames for its next process. The calls of the last one bound them.
    losses: Vec<Vec<u8>>,
}

struct Processes {
    command: Arc<[OsString]>,
    reports_losses: bool,
    slots: Vec<Slot>,
    events: mpsc::UnboundedSender<Event>,
    log: Log,
}

impl Processes {
    fn obey(&mut self, command: Command) {
        let (slot, order) = match command {
            Command::Start(slot) => return self.start(slot),
            Command::Run(slot, call) => (slot, Order::Write(frame(&Request::of(*call, None)))),
            Command::Cancel(slot, call) => {
                self.order(slot, Order::NoteCancelled(call));
                (slot, Order::Write(frame(&Request::cancellation(call))))
            }
            Command::Stop(slot) => (slot, Order::Write(frame(&()))),
            Command::Kill { process, wants_stack } => (process, Order::Kill { wants_stack }),
            Command::Report(slot, call, reason, took) => {
                let request = Request::of(*call, Some((reason, took.as_secs_f64())));
                return self.slots[slot]
                    .losses
                    .extend(self.reports_losses.then(|| frame(&request)));
            }
            Command::Log(severity, text) => return add_line(&self.log, severity, text),
        };
        self.order(slot, order);
    }

    /// The process may just have exited.
    fn order(&self, slot: usize, order: Order) {
        let _running = self.slots[slot].orders.as_ref().map(|it| it.send(order));
    }

    fn start(&mut self, slot: usize) {
        let (orders, ordered) = mpsc::unbounded_channel();
        for frame in self.slots[slot].losses.drain(..) {
            let _open = orders.send(Order::Write(frame));
        }
        self.slots[slot].orders = Some(orders);
        let (command, events, log) =
            (Arc::clone(&self.command), self.events.clone(), Arc::clone(&self.log));
        drop(tokio::spawn(async move {
            let (exit, stacks) = run_process(&command, slot, ordered, &events).await;
            if !stacks.is_empty() {
                add_line(
                    &log,
                    Severity::Warning,
                    format!("the stacks of a process that has ended:\n{stacks}"),
                );
            }
            let _running = events.send(Event::Exited(slot, exit));
        }));
    }
}

fn add_line(log: &Log, severity: Severity, text: String) {
    let level = match severity {
        Severity::Info => 20,
        Severity::Warning => 30,
        Severity::Error => 40,
    };
    let mut lines = lock(log);
    lines.push((level, text));
    lines.truncate(LOG_LINES_MAX);
}

/// The processors that this process may use, within the CPU quota of its container.
#[pyfunction]
pub(crate) fn processor_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}
