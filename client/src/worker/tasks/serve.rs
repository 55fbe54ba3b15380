//! Drives a `pool`: feeds it the messages of its queues and the events of its processes, and performs its effects.

use super::app::{App, PoolOptions, Subscriber};
use super::marks::Problem;
use super::metrics::Counted;
use super::pool::{Effect, Pool};
use super::port::{Call, Command, Event, Output, Port, Severity, Status};
use super::reconcile::{Observations, Reconciler};
use crate::api::Client;
use crate::error::{ErrorKind, QueueError};
use crate::leases::lock;
use crate::worker::commit::commit_outputs;
use crate::worker::deferral::DeferralSupport;
use crate::worker::error::WorkError;
use crate::worker::event::WorkEvent;
use crate::worker::extender::begin_progress_report;
use crate::worker::job::Job;
use crate::worker::options::WorkOptions;
use crate::worker::settler::Verdict;
use crate::worker::stream::Jobs;
use engine::limits::MESSAGES_PER_RECEIVE_MAX;
use futures_core::Stream;
use queues::{Settlement, Target};
use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_millis(50);
/// How many messages of a queue a worker may hold beyond those that run, for prefetching and for commits.
const HELD_AHEAD_MAX: usize = 1_024;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

type CallResult = Result<Vec<u8>, String>;

/// Serves an app until [`Event::Stop`]. Waits for a cluster that is down.
///
/// # Errors
/// The worker cannot work again, or has left messages leased. The text is for its operator.
pub async fn serve(
    client: Client,
    app: &App,
    options: PoolOptions,
    port: Port,
) -> Result<(), String> {
    let (observations, log) = (Mutex::default(), port.commands.clone());
    let mut reconciler = Reconciler::new(&client, app, options.sets_up, log.clone(), &observations);
    let driver = Driver::new(&client, app, options, port, &observations);
    let mut is_loaded = driver.is_loaded.subscribe();
    let reconciling = async {
        // A version that cannot run must not take over from one that can.
        let _has_ended = is_loaded.wait_for(|it| *it).await.is_err();
        if let Err(text) = reconciler.set_up().await {
            lock(&observations).failure = Some(text);
            return pending().await;
        }
        let queues = Vec::from_iter(app.sources.iter().map(|it| &*it.queue)).join(", ");
        let text = format!("serving {queues} with {} process(es)", options.processes);
        let _logged = log.send(Command::Log(Severity::Info, text));
        reconciler.keep_up().await
    };
    tokio::select! {
        biased;
        ended = driver.run() => ended,
        never = reconciling => match never {},
    }
}

struct Inlet {
    /// `None` once it is closed.
    jobs: Option<Jobs>,
    capacity: watch::Sender<usize>,
    is_drained: Arc<AtomicBool>,
}

enum CommitEvent {
    Blocked(u64),
    Ended(u64, Counted),
}

struct Driver<'a> {
    client: &'a Client,
    app: &'a App,
    options: PoolOptions,
    port: Port,
    observations: &'a Mutex<Observations>,
    epoch: Instant,
    pool: Pool<'a>,
    inlets: Vec<Inlet>,
    /// By source.
    subscribers: Vec<Option<Subscriber<'a>>>,
    deferrals: Arc<DeferralSupport>,
    /// The calls that wait or run, each with its source.
    jobs: BTreeMap<u64, (usize, Job)>,
    last_number: u64,
    /// The follow-ups of the call that has just finished.
    outputs: Vec<Output>,
    /// The results of calls in `jobs`.
    results: BTreeMap<u64, CallResult>,
    commits: (mpsc::UnboundedSender<CommitEvent>, mpsc::UnboundedReceiver<CommitEvent>),
    /// When a commit last warned that it waits.
    warned_at: Arc<Mutex<Option<Instant>>>,
    /// Whether all processes have once been ready.
    is_loaded: watch::Sender<bool>,
    /// Until then it receives nothing.
    is_set_up: bool,
    is_grace_over: watch::Sender<bool>,
    closing: Vec<JoinHandle<Result<(), WorkError>>>,
    failure: Option<String>,
}

impl<'a> Driver<'a> {
    fn new(
        client: &'a Client,
        app: &'a App,
        options: PoolOptions,
        port: Port,
        observations: &'a Mutex<Observations>,
    ) -> Self {
        let deferrals = Arc::<DeferralSupport>::default();
        let held_max = options.processes * options.concurrency + HELD_AHEAD_MAX;
        let inlets = app.sources.iter().map(|source| {
            let (capacity, is_drained) = (watch::Sender::new(0), Arc::<AtomicBool>::default());
            let log = port.commands.clone();
            let mut work = WorkOptions::default()
                .concurrency(held_max.min(MESSAGES_PER_RECEIVE_MAX))
                .lease(options.lease)
                .name(&app.worker)
                .capacity(capacity.subscribe())
                .on_event(move |event| {
                    if !matches!(event, WorkEvent::Acknowledged { .. }) {
                        let _logged = log.send(Command::Log(Severity::Warning, event.to_string()));
                    }
                });
            (work.is_throttled, work.runs_jobs_apart) = (false, true);
            // The pool survives its processes, so only more attempts than a task has point to a lost worker.
            work.isolated_attempt_min = app.attempts_max() + 1;
            (work.deferrals, work.is_drained) =
                (Arc::clone(&deferrals), Some(Arc::clone(&is_drained)));
            Inlet { jobs: Some(client.queue(&source.queue).jobs(work)), capacity, is_drained }
        });
        Self {
            inlets: inlets.collect(),
            subscribers: app.sources.iter().map(|it| app.subscriber_of(&it.queue)).collect(),
            client,
            app,
            options,
            port,
            observations,
            epoch: Instant::now(),
            pool: Pool::new(app, options),
            deferrals,
            jobs: BTreeMap::new(),
            last_number: 0,
            outputs: Vec::new(),
            results: BTreeMap::new(),
            commits: mpsc::unbounded_channel(),
            warned_at: Arc::default(),
            is_loaded: watch::Sender::new(false),
            is_set_up: false,
            is_grace_over: watch::Sender::new(false),
            closing: Vec::new(),
            failure: None,
        }
    }

    async fn run(mut self) -> Result<(), String> {
        let mut tick = pin!(sleep(Duration::ZERO));
        poll_fn(|cx| {
            self.take_inputs(cx);
            while tick.as_mut().poll(cx).is_ready() {
                tick.set(sleep(TICK.min(self.options.lease / 16)));
                self.on_tick();
            }
            self.advance();
            if self.pool.has_ended() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        for closed in self.closing {
            if let Ok(Err(error)) = closed.await {
                self.failure.get_or_insert(error.to_string());
            }
        }
        self.failure.map_or(Ok(()), Err)
    }

    fn take_inputs(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(event)) = self.port.events.poll_recv(cx) {
            self.on_event(event);
        }
        while let Poll::Ready(Some(event)) = self.commits.1.poll_recv(cx) {
            match event {
                CommitEvent::Blocked(call) => self.pool.on_commit_blocked(call),
                CommitEvent::Ended(call, outcome) => self.pool.on_commit_ended(call, outcome),
            }
        }
        for source in 0..self.inlets.len() {
            while let Some(jobs) = &mut self.inlets[source].jobs
                && let Poll::Ready(Some(next)) = Pin::new(jobs).poll_next(cx)
            {
                let is_optional = self.app.sources[source].yields_to.is_some();
                match next {
                    Ok(job) => self.on_job(source, job),
                    Err(error) if is_optional && error.kind() == ErrorKind::PermissionDenied => {}
                    Err(error) => self.fail(error.to_string()),
                }
            }
        }
    }

    fn on_event(&mut self, event: Event) {
        let now = self.epoch.elapsed();
        match event {
            Event::Ready(process) => {
                self.pool.on_ready(process);
                if self.pool.ready_count() >= self.options.processes {
                    self.is_loaded.send_replace(true);
                }
            }
            Event::Alive(process) => self.pool.on_alive(now, process),
            Event::Progress(call, text) => {
                self.jobs.get(&call).into_iter().for_each(|it| it.1.progress(&text));
            }
            Event::Returned(call, result) => {
                self.results.extend(self.jobs.contains_key(&call).then_some((call, result)));
            }
            Event::Finished(process, end, outputs) => {
                self.pool.on_finished(now, process, end, !outputs.is_empty());
                self.outputs = outputs;
                self.perform_effects();
            }
            Event::Exited(process, exit) => self.pool.on_exit(now, process, exit),
            Event::Stop => self.pool.stop(now, self.options.grace),
            Event::StopNow => self.pool.stop(now, Duration::ZERO),
            Event::Inspect(reply) => {
                let problems = [
                    (self.pool.is_stopping(), "stopping"),
                    (!*self.is_loaded.borrow(), "loading the app"),
                    (!lock(self.observations).is_connected(), "waiting for the cluster"),
                ];
                let problem = problems.iter().find(|it| it.0).map(|it| it.1);
                let _awaited = reply.send(Status { problem, metrics: self.pool.metrics() });
            }
        }
    }

    fn on_job(&mut self, source: usize, job: Job) {
        self.last_number += 1;
        let delivery = &job.delivery;
        // A publisher does not choose the subscriber's task.
        let task = match self.subscribers[source] {
            Some(Subscriber::Task(name)) => Some(name),
            Some(Subscriber::Former) if delivery.topic().is_some() => {
                Some(&*self.app.sources[source].queue)
            }
            _ => delivery.message.task(),
        };
        self.pool.on_delivery(self.epoch.elapsed(), self.last_number, source, task, delivery);
        self.jobs.insert(self.last_number, (source, job));
    }

    fn on_tick(&mut self) {
        let now = self.epoch.elapsed();
        self.perform_effects();
        for (call, (_, job)) in &self.jobs {
            if job.is_lost() {
                self.pool.on_lease_lost(now, *call);
            } else if job.is_cancelled() {
                self.pool.on_cancelled(*call);
            }
        }
        self.pool.on_tick(now);
        self.pool.can_defer = self.deferrals.is_there();
        let mut observations = lock(self.observations);
        self.pool.delivery_limits.clone_from(&observations.delivery_limits);
        self.is_set_up |= observations.is_connected();
        observations.failure.take().into_iter().for_each(|it| self.fail(it));
        if self.pool.is_grace_over(now) {
            self.is_grace_over.send_replace(true);
        }
    }

    fn advance(&mut self) {
        let now = self.epoch.elapsed();
        self.perform_effects();
        if self.pool.is_stopping() {
            let open = self.inlets.iter_mut().filter_map(|it| it.jobs.take());
            self.closing.extend(open.map(|it| tokio::spawn(it.close())));
        }
        self.pool.schedule(now);
        self.perform_effects();
        for (source, capacity) in self.pool.capacities(now).enumerate() {
            let first = self.app.sources[source].yields_to.map(|it| &self.inlets[it]);
            let is_due = first.is_none_or(|it| it.is_drained.load(Ordering::Relaxed));
            let capacity = if is_due && self.is_set_up { capacity } else { 0 };
            self.inlets[source]
                .capacity
                .send_if_modified(|it| std::mem::replace(it, capacity) != capacity);
        }
    }

    fn perform_effects(&mut self) {
        for effect in std::mem::take(&mut self.pool.effects) {
            match effect {
                Effect::Command(command) => self.command(command),
                Effect::Run { process, call, task } => {
                    self.command(Command::Run(process, self.call(call, task)));
                }
                Effect::Report { process, call, task, reason, took } => {
                    self.command(Command::Report(process, self.call(call, task), reason, took));
                }
                Effect::Settle(call, Verdict::Ack) => {
                    let verdict =
                        self.results.remove(&call).map_or(Verdict::Ack, Verdict::Complete);
                    self.take(call).1.guard.settle(verdict);
                }
                Effect::Settle(call, verdict) => self.take(call).1.guard.settle(verdict),
                Effect::Abandon(call) => self.take(call).1.guard.abandon(),
                Effect::Commit(call) => self.commit(call),
                Effect::Mismatch(call, reason) => {
                    let (source, Job { delivery, .. }) = &self.jobs[&call];
                    let problem =
                        Problem::new(delivery.message.id, delivery.handle.0.position, &reason);
                    lock(self.observations).problems.insert(*source, problem);
                }
                Effect::Fail(text) => self.fail(text),
            }
        }
    }

    fn command(&self, command: Command) {
        let _sent = self.port.commands.send(command);
    }

    fn fail(&mut self, text: String) {
        self.failure.get_or_insert(text);
        self.pool.stop(self.epoch.elapsed(), self.options.grace);
    }

    fn take(&mut self, call: u64) -> (usize, Job) {
        self.results.remove(&call);
        self.jobs.remove(&call).expect("the pool ends a call once")
    }

    fn call(&self, number: u64, task: usize) -> Box<Call> {
        let ((source, job), task) = (&self.jobs[&number], &self.app.tasks[task]);
        let (queue, delivery) = (self.app.sources[*source].queue.clone(), job.delivery.clone());
        Box::new(Call { number, task: task.name.clone(), queue, is_async: task.is_async, delivery })
    }

    fn commit(&mut self, call: u64) {
        let (result, (source, job)) = (self.results.remove(&call), self.take(call));
        let commit = Commit {
            result,
            client: self.client.clone(),
            queue: self.app.sources[source].queue.clone(),
            call,
            outputs: std::mem::take(&mut self.outputs),
            events: self.commits.0.clone(),
            log: self.port.commands.clone(),
            warned_at: Arc::clone(&self.warned_at),
        };
        drop(tokio::spawn(commit.run(job, self.is_grace_over.subscribe())));
    }
}

/// The acknowledgement of a call, with its follow-ups.
struct Commit {
    client: Client,
    queue: String,
    call: u64,
    outputs: Vec<Output>,
    result: Option<CallResult>,
    events: mpsc::UnboundedSender<CommitEvent>,
    log: mpsc::UnboundedSender<Command>,
    warned_at: Arc<Mutex<Option<Instant>>>,
}

impl Commit {
    /// If the cluster refuses the follow-ups, the call becomes a dead letter, and does not run again.
    async fn run(mut self, job: Job, mut is_grace_over: watch::Receiver<bool>) {
        let queue = self.client.queue(&self.queue);
        drop(begin_progress_report(job.guard.lease(), &queue).await);
        if self.outputs.iter().any(|it| it.2.track) && queue.supports_jobs().await == Ok(false) {
            self.outputs.iter_mut().for_each(|it| it.2.track = false);
        }
        let (id, began, mut shortage) = (job.delivery.message.id, Instant::now(), None);
        let on_wait = |error: &QueueError| {
            let is_full = matches!(error.kind(), ErrorKind::QuotaExceeded | ErrorKind::DiskFull);
            if is_full && shortage.replace(error.clone()).is_none() {
                let _sent = self.events.send(CommitEvent::Blocked(self.call));
            }
            let mut warned_at = lock(&self.warned_at);
            if warned_at.map_or(began, |it| it.max(began)).elapsed() >= WARNING_INTERVAL {
                *warned_at = Some(Instant::now());
                let text = format!("cannot send the follow-ups of call {id} yet: {error}");
                let _logged = self.log.send(Command::Log(Severity::Warning, text));
            }
        };
        let committed = tokio::select! {
            biased;
            committed = commit_outputs(|| self.transaction(&job), on_wait) => Some(committed),
            _ = is_grace_over.wait_for(|it| *it) => None,
        };
        let outcome = match committed.or(shortage.map(Err)) {
            Some(Ok(())) => {
                job.guard.ack();
                Counted::Succeeded
            }
            Some(Err(error)) if error.kind() != ErrorKind::LeaseLost => {
                let reason =
                    format!("the task has succeeded, but cannot send the follow-ups: {error}");
                let text = format!("call {id} in queue {} is not retried: {reason}", self.queue);
                let _logged = self.log.send(Command::Log(Severity::Error, text));
                job.guard.settle(Verdict::Reject { reason });
                Counted::Dead
            }
            Some(Err(_)) => {
                job.guard.abandon();
                Counted::Interrupted
            }
            None => {
                job.guard.settle(Verdict::Return);
                Counted::Interrupted
            }
        };
        let _sent = self.events.send(CommitEvent::Ended(self.call, outcome));
    }

    fn transaction(&self, job: &Job) -> crate::transaction::Transaction {
        let (all, handle) = (self.client.transaction(), job.delivery.handle);
        let ack = match self.result.clone() {
            Some(result) => all.complete_with(&self.queue, handle, result),
            None => all.settle(&self.queue, handle, Settlement::Acknowledge),
        };
        self.outputs.iter().cloned().fold(ack, |all, (to, message, options)| match to {
            Target::Topic(topic) => all.publish_with(&topic, message, options),
            queue => all.send_with(queue.name(), message, options),
        })
    }
}
