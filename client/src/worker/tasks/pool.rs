//! Gives calls to processes in the order of their delivery, and decides whose fault the end of a process is. Does no
//! I/O, and reads no clock: each method takes the time, and adds to the effects. Next: `serve`, which performs them.

use super::app::{App, PoolOptions, Task};
use super::metrics::{self, Counted, TaskMetrics};
use super::placement::{DORMANT, KillCause, Phase, Placement, Process};
use super::port::{Command, Exit, Finished, Outcome, Severity};
use super::retry::{self, SHARED_CRASHES_MAX};
use crate::message::Delivery;
use crate::worker::admission::{Admission, Candidate, Change, Decision, Ending, Ticket};
use crate::worker::event::WorkEvent;
use crate::worker::settler::Verdict;
use engine::ids::MessageId;
use queues::TASK_HEADER;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How much work is received ahead for each process.
const PREFETCH: Duration = Duration::from_millis(50);
const RECEIVED_AHEAD_MAX: usize = 256;
/// A call that has waited this long is left to other workers.
const WAIT_MAX: Duration = Duration::from_millis(750);
/// Its queue then has this long to deliver the call for the next idle process.
const HEAD_START: Duration = Duration::from_millis(250);
/// For how long async calls then pass the exclusive ones that find no process.
const CONTENTION: Duration = Duration::from_secs(5);
/// The time that an async call has to end once it is cancelled.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for a process's exit handlers, such as the one that exports spans.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
const START_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Also what a lost process costs its task.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// The spare process starts once it has been missed for this long.
const SPARE_PATIENCE: Duration = Duration::from_millis(500);
const DEFERRAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
const FAILED_STARTS_MAX: u32 = 5;
/// While this many calls of a task wait for room for their follow-ups, its further calls are deferred.
const BLOCKED_COMMITS_MAX: usize = 64;

#[derive(Debug)]
pub(super) enum Effect {
    Command(Command),
    Run {
        process: usize,
        call: u64,
        task: usize,
    },
    /// See [`Command::Report`].
    Report {
        process: usize,
        call: u64,
        task: usize,
        reason: String,
        took: Duration,
    },
    Settle(u64, Verdict),
    /// The call is cancelled or its lease is lost, and it no longer runs.
    Abandon(u64),
    Commit(u64),
    /// The call waits for another version of the app, for this reason.
    Mismatch(u64, String),
    /// The worker cannot work again.
    Fail(String),
}

#[derive(Debug)]
struct Call {
    source: usize,
    task: usize,
    message: (MessageId, u32),
    tenant: Option<Box<str>>,
    /// When it was received, and then when it started.
    since: Duration,
    ticket: Option<Ticket>,
    /// When its lease was lost.
    lost_at: Option<Duration>,
    is_cancelled: bool,
    waits_for_room: bool,
}

impl Call {
    /// Whether its failure says anything about its task.
    fn is_wanted(&self) -> bool {
        self.lost_at.is_none() && !self.is_cancelled
    }
}

#[derive(Debug)]
struct Source {
    /// The calls that run or commit.
    busy: usize,
    /// A moving average, in which a long call counts as the initial value.
    call_time: Duration,
    /// How many more to receive, because the last ones needed no process of their own.
    burst: usize,
    served_at: Duration,
    /// Its last call has waited in vain.
    has_lost_race: bool,
}

#[derive(Default, Debug)]
struct TaskState {
    /// Its last call blocked its event loop, ran out of time beside others, or may have ended its process.
    runs_alone: bool,
    was_warned: bool,
    /// When the log last said that its calls are deferred.
    deferral_logged_at: Option<Duration>,
    blocked_commits: usize,
    metrics: TaskMetrics,
}

pub(super) struct Pool<'a> {
    app: &'a App,
    options: PoolOptions,
    task_numbers: BTreeMap<&'a str, usize>,
    tasks: Vec<TaskState>,
    unknown_tasks: TaskMetrics,
    has_exclusive: bool,
    sources: Vec<Source>,
    processes: Vec<Process>,
    calls: BTreeMap<u64, Call>,
    waiting: VecDeque<u64>,
    admission: Admission,
    contended_until: Duration,
    misses_spare_since: Option<Duration>,
    /// The source that alone receives for an idle process, and until when.
    head_start: Option<(usize, Duration)>,
    has_started: bool,
    exits: u64,
    /// The end of the grace period, once the worker stops.
    stops_at: Option<Duration>,
    pub(super) can_defer: bool,
    /// By source, as far as they are known.
    pub(super) delivery_limits: Vec<Option<u32>>,
    pub(super) effects: Vec<Effect>,
}

impl<'a> Pool<'a> {
    pub(super) fn new(app: &'a App, options: PoolOptions) -> Self {
        let source = || Source {
            busy: 0,
            call_time: 2 * PREFETCH,
            burst: 0,
            served_at: Duration::ZERO,
            has_lost_race: false,
        };
        let processes = (0..options.processes).map(|_| Process::new(Duration::ZERO, 0));
        let spare = Process { phase: DORMANT, ..Process::new(Duration::ZERO, 0) };
        Self {
            app,
            options,
            task_numbers: app.tasks.iter().map(|it| &*it.name).zip(0..).collect(),
            tasks: app.tasks.iter().map(|_| TaskState::default()).collect(),
            unknown_tasks: TaskMetrics::default(),
            has_exclusive: app.tasks.iter().any(|it| !it.is_async),
            sources: app.sources.iter().map(|_| source()).collect(),
            processes: processes.chain([spare]).collect(),
            calls: BTreeMap::new(),
            waiting: VecDeque::new(),
            admission: Admission::new(app.tasks.len() > 1),
            contended_until: Duration::ZERO,
            misses_spare_since: None,
            head_start: None,
            has_started: false,
            exits: 0,
            stops_at: None,
            can_defer: true,
            delivery_limits: Vec::new(),
            effects: Vec::new(),
        }
    }

    /// `number` is greater than all before it.
    pub(super) fn on_delivery(
        &mut self,
        now: Duration,
        number: u64,
        source: usize,
        task: Option<&str>,
        delivery: &Delivery,
    ) {
        let message = (delivery.message.id, delivery.attempt);
        self.head_start.take_if(|it| it.0 == source);
        self.sources[source].has_lost_race = false;
        if let Some(&task) = task.and_then(|it| self.task_numbers.get(it)) {
            let (since, (ticket, lost_at, is_cancelled, waits_for_room)) =
                (now, Default::default());
            let call = Call {
                source,
                task,
                message,
                tenant: delivery.message.tenant().map(Into::into),
                since,
                ticket,
                lost_at,
                is_cancelled,
                waits_for_room,
            };
            self.calls.insert(number, call);
            return self.waiting.push_back(number);
        }
        let verdict = match task {
            Some(name) => {
                let reason =
                    format!("unknown task `{name}`; deploy it, and import its module with the app");
                self.effects.push(Effect::Mismatch(number, reason.clone()));
                retry::after_mismatch(message.1, reason)
            }
            None => Verdict::Reject {
                reason: format!(
                    "the message is not a call of a task: it has no header `{TASK_HEADER}`"
                ),
            },
        };
        self.unknown_tasks.count(if task.is_some() { Counted::Mismatched } else { Counted::Dead });
        self.grow_burst(source, RECEIVED_AHEAD_MAX);
        self.log_verdict("", source, message, &verdict);
        self.effects.push(Effect::Settle(number, verdict));
    }

    pub(super) fn on_ready(&mut self, process: usize) {
        let process = &mut self.processes[process];
        if let Phase::Starting(_) = process.phase {
            (process.phase, process.failed_starts, self.has_started) = (Phase::Ready, 0, true);
        }
    }

    pub(super) fn on_alive(&mut self, now: Duration, process: usize) {
        self.processes[process].heard_at = now;
    }

    pub(super) fn on_finished(
        &mut self,
        now: Duration,
        slot: usize,
        mut end: Finished,
        has_outputs: bool,
    ) {
        let process = &mut self.processes[slot];
        if !process.calls.remove(&end.call) {
            return;
        }
        process.heard_at = now;
        if end.spoils_process {
            let deadline = now + self.options.grace;
            process.retires_by = Some(process.retires_by.map_or(deadline, |it| it.min(deadline)));
        } else if self.options.memory_bytes_max.is_some_and(|max| end.memory_bytes > max) {
            self.recycle(slot);
        }
        let Call { task, lost_at, is_cancelled, .. } = self.calls[&end.call];
        // It may have swallowed its interruption. Only a job that was cancelled may choose to complete.
        if lost_at.is_some()
            && !is_cancelled
            && self.app.tasks[task].is_async
            && end.outcome == Outcome::Succeeded
        {
            end.outcome = Outcome::Interrupted;
        }
        if end.has_blocked {
            self.on_blocking(task);
        } else if end.outcome == Outcome::Succeeded {
            self.tasks[task].runs_alone = false;
        } else if end.outcome == Outcome::Interrupted && self.calls[&end.call].is_wanted() {
            self.tasks[task].runs_alone = true;
        }
        self.end(now, end.call, end.outcome, has_outputs, Duration::ZERO);
    }

    pub(super) fn on_exit(&mut self, now: Duration, slot: usize, exit: Exit) {
        self.exits += 1;
        let old = std::mem::replace(&mut self.processes[slot], Process::new(now, 0));
        if matches!(old.phase, Phase::Starting(_) | Phase::Killed(KillCause::SlowStart)) {
            return self.on_failed_start(now, slot, &old, &exit.reason);
        }
        if old.phase == Phase::Ready && exit.last_started == 0 {
            self.processes[slot].phase = Phase::Absent(now + RESTART_PAUSE);
        }
        let started = Vec::from_iter(old.calls.range(..=exit.last_started).copied());
        let running = Some(exit.running).filter(|it| started.contains(it));
        let place = exit.place.map(|it| format!(" ({it})")).unwrap_or_default();
        let (suspects, reason) = match old.phase {
            Phase::Killed(KillCause::Overdue(call)) if running.is_none_or(|it| it == call) => {
                let task = self.calls.get(&call).map(|it| &self.app.tasks[it.task]);
                let limit = task.and_then(|it| it.time_limit).unwrap_or_default().as_secs_f64();
                let name = task.map_or("", |it| &it.name);
                let own = Vec::from_iter(started.iter().copied().filter(|it| *it == call));
                (own, format!("the task `{name}` exceeded its time limit of {limit}s{place}"))
            }
            Phase::Killed(KillCause::Overdue(_)) => {
                running.into_iter().for_each(|it| self.on_blocking(self.calls[&it].task));
                (Vec::new(), String::new())
            }
            // A service manager may have signalled the process too.
            Phase::Ready if self.stops_at.is_none() => {
                (running.map_or(started.clone(), |it| vec![it]), format!("{}{place}", exit.reason))
            }
            _ => (Vec::new(), String::new()),
        };
        // Even the call that was running need not have caused a crash, as for lack of memory.
        let is_certain = started.len() == 1 || old.phase != Phase::Ready;
        for &call in &old.calls {
            let Call { task, since, .. } = self.calls[&call];
            let is_suspect = suspects.contains(&call);
            if call <= exit.last_started {
                let reason =
                    if is_suspect { reason.clone() } else { "the process was ended".into() };
                let took = now - since;
                self.effects.push(Effect::Report { process: slot, call, task, reason, took });
            }
            self.tasks[task].runs_alone |=
                is_suspect && (old.phase == Phase::Ready || running.is_some());
            match (is_suspect, is_certain) {
                (true, true) => {
                    self.end(now, call, Outcome::Failed(reason.clone()), false, RESTART_PAUSE)
                }
                (true, false) => self.retry_after_shared_crash(now, call, &reason),
                (false, _) => self.end(now, call, Outcome::Interrupted, false, Duration::ZERO),
            }
        }
    }

    pub(super) fn on_lease_lost(&mut self, now: Duration, number: u64) {
        if let Some(at) = self.waiting.iter().position(|it| *it == number) {
            self.waiting.remove(at);
            self.calls.remove(&number);
            return self.effects.push(Effect::Abandon(number));
        }
        let Some(slot) = self.processes.iter().position(|it| it.calls.contains(&number)) else {
            return;
        };
        let call = self.calls.get_mut(&number).expect("it runs");
        if call.lost_at.is_some() {
            return;
        }
        call.lost_at = Some(now);
        match self.app.tasks[call.task].is_async && self.processes[slot].calls.len() > 1 {
            true => self.effects.push(Effect::Command(Command::Cancel(slot, number))),
            false => self.kill(slot, KillCause::Blameless),
        }
    }

    /// A call that goes on regardless is ended with its lease.
    pub(super) fn on_cancelled(&mut self, number: u64) {
        if let Some(at) = self.waiting.iter().position(|it| *it == number) {
            self.waiting.remove(at);
            let call = self.calls.remove(&number).expect("it waits");
            self.tasks[call.task].metrics.count(Counted::Cancelled);
            self.effects.push(Effect::Settle(number, Verdict::Return));
        } else if let Some(slot) = self.processes.iter().position(|it| it.calls.contains(&number))
            && let Some(call) = self.calls.get_mut(&number).filter(|it| it.is_wanted())
        {
            call.is_cancelled = true;
            self.effects.push(Effect::Command(Command::Cancel(slot, number)));
        }
    }

    pub(super) fn on_commit_blocked(&mut self, number: u64) {
        let call = self.calls.get_mut(&number).expect("it commits");
        self.tasks[call.task].blocked_commits += usize::from(!call.waits_for_room);
        call.waits_for_room = true;
    }

    /// The driver has settled the call.
    pub(super) fn on_commit_ended(&mut self, number: u64, outcome: Counted) {
        let call = self.calls.remove(&number).expect("it commits");
        self.sources[call.source].busy -= 1;
        self.tasks[call.task].blocked_commits -= usize::from(call.waits_for_room);
        self.tasks[call.task].metrics.count(outcome);
    }

    /// Begins a graceful shutdown, or shortens it.
    pub(super) fn stop(&mut self, now: Duration, grace: Duration) {
        self.stops_at = Some(self.stops_at.map_or(now + grace, |it| it.min(now + grace)));
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stops_at.is_some()
    }

    pub(super) fn is_grace_over(&self, now: Duration) -> bool {
        self.stops_at.is_some_and(|it| now >= it)
    }

    pub(super) fn has_ended(&self) -> bool {
        let are_gone = || self.processes.iter().all(|it| matches!(it.phase, Phase::Absent(_)));
        self.is_stopping() && self.calls.is_empty() && are_gone()
    }

    /// Ends what has taken too long. Call it several times a second.
    pub(super) fn on_tick(&mut self, now: Duration) {
        for slot in 0..self.processes.len() {
            let process = &self.processes[slot];
            let mut calls = process.calls.iter().map(|it| (*it, &self.calls[it]));
            let is_overdue = |call: &Call| {
                let Task { time_limit, is_async, .. } = self.app.tasks[call.task];
                let margin = if is_async { CANCEL_TIMEOUT } else { Duration::ZERO };
                time_limit.is_some_and(|limit| now - call.since >= limit + margin)
            };
            let ignores_cancel =
                |call: &Call| call.lost_at.is_some_and(|at| now >= at + CANCEL_TIMEOUT);
            let cause = match process.phase {
                Phase::Absent(_) | Phase::Killed(_) => None,
                Phase::Starting(at) => (now >= at + START_TIMEOUT).then_some(KillCause::SlowStart),
                Phase::Stopping(at) => (now >= at + EXIT_TIMEOUT).then_some(KillCause::Blameless),
                Phase::Ready => match calls.clone().find(|it| is_overdue(it.1)) {
                    Some((call, _)) => Some(KillCause::Overdue(call)),
                    None => (calls.any(|it| ignores_cancel(it.1))
                        || process.retires_by.is_some_and(|at| now >= at)
                        || self.is_grace_over(now))
                    .then_some(KillCause::Blameless),
                },
            };
            cause.into_iter().for_each(|cause| self.kill(slot, cause));
        }
        let misses_spare = self.placement(now).misses_spare();
        self.misses_spare_since = self.misses_spare_since.or(Some(now)).filter(|_| misses_spare);
        let spare = &mut self.processes[self.options.processes].phase;
        if *spare == DORMANT && self.misses_spare_since.is_some_and(|it| now >= it + SPARE_PATIENCE)
        {
            *spare = Phase::Absent(now);
        }
        while let Some(&number) = self.waiting.front()
            && now >= self.calls[&number].since + WAIT_MAX
        {
            self.waiting.pop_front();
            let call = self.calls.remove(&number).expect("it waits");
            let source = &mut self.sources[call.source];
            (source.call_time, source.burst, source.has_lost_race) = (2 * PREFETCH, 0, true);
            if !self.shares(&call) && self.options.processes > 1 {
                self.contended_until = now + CONTENTION;
            }
            self.effects.push(Effect::Settle(number, Verdict::Return));
        }
    }

    /// Starts what can start. Call it after any other input.
    pub(super) fn schedule(&mut self, now: Duration) {
        while let Some(&number) = self.waiting.front()
            && self.dispatch(now, number)
        {
            self.waiting.pop_front();
        }
        self.head_start.take_if(|it| now >= it.1);
        if self.head_start.is_none() && self.placement(now).idle_count() > 0 {
            let losers = self.sources.iter_mut().enumerate().filter(|(_, it)| it.has_lost_race);
            if let Some((at, source)) = losers.min_by_key(|(_, it)| it.served_at) {
                (self.head_start, source.has_lost_race) = (Some((at, now + HEAD_START)), false);
            }
        }
        for slot in 0..self.processes.len() {
            let is_stopping = self.is_stopping();
            let process = &mut self.processes[slot];
            let is_unwanted = is_stopping || process.retires_by.is_some();
            match process.phase {
                Phase::Absent(at) if now >= at && !is_stopping => {
                    process.phase = Phase::Starting(now);
                    self.effects.push(Effect::Command(Command::Start(slot)));
                }
                Phase::Starting(_) if is_stopping => self.kill(slot, KillCause::Blameless),
                Phase::Ready if is_unwanted && process.calls.is_empty() => {
                    process.phase = Phase::Stopping(now);
                    self.effects.push(Effect::Command(Command::Stop(slot)));
                }
                _ => {}
            }
        }
    }

    /// How many messages each source may hold. They race for an idle process.
    pub(super) fn capacities(&self, now: Duration) -> impl Iterator<Item = usize> {
        let placement = self.placement(now);
        let idle = placement.idle_count();
        let has_room = idle > 0 || self.waiting.is_empty() && placement.shared_room() > 0;
        self.sources.iter().enumerate().map(move |(at, it)| {
            let may_race = has_room && self.head_start.is_none_or(|it| it.0 == at);
            let (wanted, burst) = if may_race { (idle.max(1), it.burst) } else { (0, 0) };
            let quick = (PREFETCH.as_nanos() / it.call_time.as_nanos().max(1)) as usize;
            it.busy + wanted + (quick * self.options.processes).max(burst).min(RECEIVED_AHEAD_MAX)
        })
    }

    pub(super) fn ready_count(&self) -> usize {
        self.processes.iter().filter(|it| it.phase == Phase::Ready).count()
    }

    pub(super) fn metrics(&self) -> String {
        let known = self.app.tasks.iter().zip(&self.tasks).map(|(task, state)| {
            let mut metrics = state.metrics.clone();
            metrics.is_throttled = self.admission.is_throttled(&task.name);
            (&*task.name, metrics)
        });
        let all = known.chain([("", self.unknown_tasks.clone())]).collect();
        metrics::render(&all, self.ready_count(), self.exits)
    }
}

impl Pool<'_> {
    fn placement(&self, now: Duration) -> Placement<'_> {
        let Self { processes, options, has_exclusive, .. } = self;
        let is_contended = now < self.contended_until;
        Placement { processes, options, now, has_exclusive: *has_exclusive, is_contended }
    }

    fn shares(&self, call: &Call) -> bool {
        let task = &self.app.tasks[call.task];
        task.is_async
            && !self.tasks[call.task].runs_alone
            && call.message.1 <= task.retries + SHARED_CRASHES_MAX
            && !self.is_last_delivery(call)
    }

    fn is_last_delivery(&self, call: &Call) -> bool {
        let limit = self.delivery_limits.get(call.source).copied().flatten();
        limit.is_some_and(|it| call.message.1 >= it)
    }

    /// Starts the first waiting call, or gives it back. Returns false if it has to wait.
    fn dispatch(&mut self, now: Duration, number: u64) -> bool {
        if self.is_stopping() {
            self.calls.remove(&number);
            self.effects.push(Effect::Settle(number, Verdict::Return));
            return true;
        }
        let (call, placement) = (&self.calls[&number], self.placement(now));
        let (task, shares) = (&self.app.tasks[call.task], self.shares(call));
        let Some(slot) = placement.choose(shares) else {
            let is_passed = !shares && placement.is_contended && placement.shared_room() > 0;
            return is_passed && self.can_defer && self.defer(now, number);
        };
        let candidate = Candidate {
            kind: &task.name,
            tenant: call.tenant.as_deref(),
            is_first_of_several: call.message.1 == 1
                && task.retries > 0
                && !self.is_last_delivery(call),
            needs_reserve: placement.needs_reserve(shares),
        };
        let is_blocked = self.tasks[call.task].blocked_commits >= BLOCKED_COMMITS_MAX;
        let decision = match (self.can_defer, is_blocked) {
            (false, true) => return false,
            (false, false) => {
                Decision::Start(self.admission.start(now, &task.name, candidate.tenant))
            }
            (true, true) => Decision::Refuse,
            (true, false) => self.admission.decide(now, candidate),
        };
        match decision {
            Decision::Start(ticket) => self.start(now, number, slot, shares, ticket),
            Decision::Wait(_) => return false,
            Decision::Refuse => return self.defer(now, number),
        }
        true
    }

    fn start(&mut self, now: Duration, number: u64, slot: usize, shares: bool, ticket: Ticket) {
        let call = self.calls.get_mut(&number).expect("it waits");
        (call.since, call.ticket) = (now, Some(ticket));
        let (source, task, process) = (call.source, call.task, &mut self.processes[slot]);
        if process.calls.is_empty() {
            (process.is_shared, process.heard_at) = (shares, now);
        }
        process.calls.insert(number);
        process.started_calls += 1;
        if self.options.calls_per_process_max.is_some_and(|max| process.started_calls >= max) {
            self.recycle(slot);
        }
        self.tasks[task].metrics.running += 1;
        self.sources[source].busy += 1;
        self.sources[source].served_at = now;
        self.grow_burst(source, if shares { self.placement(now).shared_room() } else { 0 });
        self.effects.push(Effect::Run { process: slot, call: number, task });
    }

    /// Returns true.
    fn defer(&mut self, now: Duration, number: u64) -> bool {
        let call = self.calls.remove(&number).expect("it waits");
        let delay =
            self.admission.deferral(now, &self.app.tasks[call.task].name, call.tenant.as_deref());
        let state = &mut self.tasks[call.task];
        state.metrics.count(Counted::Deferred);
        if state.deferral_logged_at.is_none_or(|it| now >= it + DEFERRAL_LOG_INTERVAL) {
            state.deferral_logged_at = Some(now);
            let (name, running) = (&self.app.tasks[call.task].name, state.metrics.running);
            let text =
                format!("deferring calls of `{name}` for other tasks, while {running} of them run");
            self.log(Severity::Info, text);
        }
        self.grow_burst(call.source, RECEIVED_AHEAD_MAX);
        self.effects.push(Effect::Settle(number, Verdict::Defer(delay)));
        true
    }

    fn grow_burst(&mut self, source: usize, max: usize) {
        let burst = &mut self.sources[source].burst;
        *burst = (*burst + 1).min(max);
    }

    /// A shared process may take long to drain, so only one does at a time.
    fn recycle(&mut self, slot: usize) {
        let is_draining =
            |it: &Process| it.is_shared && it.retires_by.is_some() && !it.calls.is_empty();
        if self.processes[slot].calls.len() <= 1 || !self.processes.iter().any(is_draining) {
            self.processes[slot].retires_by.get_or_insert(Duration::MAX);
        }
    }

    fn kill(&mut self, slot: usize, cause: KillCause) {
        if !matches!(self.processes[slot].phase, Phase::Killed(_)) {
            self.processes[slot].phase = Phase::Killed(cause);
            let wants_stack = matches!(cause, KillCause::Overdue(_));
            self.effects.push(Effect::Command(Command::Kill { process: slot, wants_stack }));
        }
    }

    fn on_failed_start(&mut self, now: Duration, slot: usize, old: &Process, reason: &str) {
        let failures = old.failed_starts + 1;
        self.processes[slot] = Process::new(now + RESTART_PAUSE, failures);
        let text = match old.phase {
            Phase::Killed(_) => format!("cannot load the app within {START_TIMEOUT:?}"),
            _ => format!("cannot load the app: {reason}"),
        };
        match !self.is_stopping() && (!self.has_started || failures >= FAILED_STARTS_MAX) {
            true => self.effects.push(Effect::Fail(text)),
            false => self.log(Severity::Warning, text),
        }
    }

    fn on_blocking(&mut self, task: usize) {
        self.tasks[task].runs_alone = true;
        if !std::mem::replace(&mut self.tasks[task].was_warned, true) {
            let name = &self.app.tasks[task].name;
            let text = format!(
                "the async task `{name}` has blocked its event loop; while it does, each call has a process to itself"
            );
            self.log(Severity::Warning, text);
        }
    }

    /// Ends a call that has left its process.
    fn end(
        &mut self,
        now: Duration,
        number: u64,
        outcome: Outcome,
        has_outputs: bool,
        penalty: Duration,
    ) {
        let Call { task, message, .. } = self.calls[&number];
        let task = &self.app.tasks[task];
        let ending = match outcome {
            Outcome::Succeeded => Ending::Succeeded,
            Outcome::Failed(_) if self.calls[&number].is_wanted() => {
                Ending::Failed { id: message.0, backoff_max: task.backoff.map(|it| it.1), penalty }
            }
            _ => Ending::Excused,
        };
        self.release(now, number, ending);
        let (verdict, counted) = match outcome {
            // A lease that has only expired can still be settled.
            Outcome::Succeeded if has_outputs => return self.effects.push(Effect::Commit(number)),
            Outcome::Succeeded => (Verdict::Ack, Counted::Succeeded),
            Outcome::Interrupted => (Verdict::Return, Counted::Interrupted),
            Outcome::Failed(reason) => {
                (retry::after_failure(task, message, reason, None), Counted::Retried)
            }
            Outcome::Postponed(reason, delay) => {
                (retry::after_failure(task, message, reason, Some(delay)), Counted::Retried)
            }
            Outcome::Snoozed(delay, holds_tenant) => {
                if holds_tenant {
                    self.give_back_calls_of_tenant(number);
                }
                (Verdict::Snooze { delay, holds_tenant }, Counted::Snoozed)
            }
            Outcome::Rejected(reason) => (Verdict::Reject { reason }, Counted::Dead),
            Outcome::Mismatched(reason) => {
                self.effects.push(Effect::Mismatch(number, reason.clone()));
                (retry::after_mismatch(message.1, reason), Counted::Mismatched)
            }
        };
        self.settle(number, verdict, counted);
    }

    /// The cluster cannot hold back the calls that were received ahead of this one's snooze.
    fn give_back_calls_of_tenant(&mut self, snoozed: u64) {
        let Call { source, tenant, .. } = &self.calls[&snoozed];
        let is_held =
            |it: &Call| it.source == *source && (tenant.is_none() || it.tenant == *tenant);
        let (held, others) = self.waiting.iter().partition(|it| is_held(&self.calls[it]));
        self.waiting = others;
        for number in held {
            self.calls.remove(&number);
            self.effects.push(Effect::Settle(number, Verdict::Return));
        }
    }

    fn retry_after_shared_crash(&mut self, now: Duration, number: u64, reason: &str) {
        let Call { task, message, .. } = self.calls[&number];
        self.release(now, number, Ending::Excused);
        let reason = format!("{reason}, while it ran other calls too");
        self.settle(
            number,
            retry::again(&self.app.tasks[task], message, reason, None),
            Counted::Retried,
        );
    }

    fn release(&mut self, now: Duration, number: u64, ending: Ending) {
        let call = self.calls.get_mut(&number).expect("it ran");
        let (took, ticket) = (now - call.since, call.ticket.take().expect("it ran"));
        let (source, metrics) =
            (&mut self.sources[call.source], &mut self.tasks[call.task].metrics);
        source.call_time = (3 * source.call_time + took.min(2 * PREFETCH)) / 4;
        metrics.running -= 1;
        metrics.record(took);
        match self.admission.end(now, ticket, ending) {
            Some(Change::Recovered { kind }) => {
                self.log(Severity::Info, format!("the task `{kind}` is back at full speed"));
            }
            Some(change) => self.log(Severity::Warning, WorkEvent::from(change).to_string()),
            None => {}
        }
    }

    fn settle(&mut self, number: u64, verdict: Verdict, counted: Counted) {
        let call = self.calls.remove(&number).expect("it ran");
        let Call { source, task, message, is_cancelled, .. } = call;
        self.sources[source].busy -= 1;
        if !call.is_wanted() && counted != Counted::Succeeded {
            let counted = if is_cancelled { Counted::Cancelled } else { Counted::Interrupted };
            self.tasks[task].metrics.count(counted);
            return self.effects.push(Effect::Abandon(number));
        }
        let is_dead = matches!(verdict, Verdict::Reject { .. });
        self.tasks[task].metrics.count(if is_dead { Counted::Dead } else { counted });
        let app = self.app;
        self.log_verdict(&app.tasks[task].name, source, message, &verdict);
        self.effects.push(Effect::Settle(number, verdict));
    }

    fn log_verdict(
        &mut self,
        task: &str,
        source: usize,
        (id, attempt): (MessageId, u32),
        verdict: &Verdict,
    ) {
        let (severity, what, reason) = match verdict {
            Verdict::Nack { reason, .. } => (Severity::Warning, "failed", reason),
            Verdict::Reject { reason } => (Severity::Error, "failed and is not retried", reason),
            _ => return,
        };
        let of = if task.is_empty() { String::new() } else { format!(" of {task}") };
        let queue = &self.app.sources[source].queue;
        self.log(
            severity,
            format!("call {id}{of} in queue {queue}, attempt {attempt}, {what}: {reason}"),
        );
    }

    fn log(&mut self, severity: Severity, text: String) {
        self.effects.push(Effect::Command(Command::Log(severity, text)));
    }
}
