//! The rules of task workers, with imitations of their processes. A task behaves as its name says.

mod deployments;
mod failures;
mod jobs;

use client::tasks::{
    App, Call, Command, Event, Exit, Finished, Outcome, PoolOptions, Port, Source, Task, Trigger,
    serve,
};
use client::{Client, MessageId, NewMessage, ScheduleSettings, SendOptions, TICK_HEADER, Target};
use madsim_tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use madsim_tokio::task::JoinHandle;
use madsim_tokio::time::{Instant, sleep, timeout};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const OPTIONS: PoolOptions = PoolOptions {
    processes: 2,
    concurrency: 256,
    lease: Duration::from_secs(30),
    grace: Duration::from_secs(3),
    calls_per_process_max: None,
    memory_bytes_max: None,
    sets_up: true,
};

/// Each task is `NAME`, or `NAME@QUEUE` with a tick every second. The app also has the queue `q`.
fn app(tasks: &[&str]) -> App {
    let task = |text: &&str| {
        let (name, queue) = text.split_once('@').map_or((*text, None), |it| (it.0, Some(it.1)));
        let ticks = Trigger::Schedule(ScheduleSettings::new("* * * * * *"));
        Task {
            name: name.to_owned(),
            retries: 3,
            backoff: None,
            time_limit: Some(if name.contains("limited") { 3 * SECOND } else { 600 * SECOND }),
            is_async: name.contains("async"),
            trigger: queue.map(|it| (it.to_owned(), ticks)),
        }
    };
    let tasks = Vec::from_iter(tasks.iter().map(task));
    let queues = tasks.iter().filter_map(|it| Some(it.trigger.clone()?.0)).chain(["q".into()]);
    let queues = BTreeSet::from_iter(queues);
    let source = |queue: &String| Source {
        queue: queue.clone(),
        dead_letter: "dead".into(),
        yields_to: None,
    };
    App {
        name: "shop".into(),
        is_named: false,
        worker: "host:1".into(),
        tasks,
        sources: queues.iter().map(source).collect(),
        queues,
    }
}

async fn send(client: &Client, task: &str, count: usize) -> Vec<MessageId> {
    let ids = Vec::from_iter((0..count).map(|_| client.mint_id()));
    let call = |id: &MessageId| {
        let mut options = SendOptions::default();
        options.track = task.contains("tracked");
        (NewMessage::default().id(*id).header("task", task), options)
    };
    while client.queue("q").send_many(ids.iter().map(call).collect()).await.is_err() {
        sleep(100 * MILLI).await;
    }
    ids
}

async fn held(client: &Client, queue: &str) -> u64 {
    loop {
        if let Ok(all) = client.list().await {
            let info = all.iter().find(|it| it.name == queue);
            return info.map_or(0, |it| it.available + it.leased + it.delayed);
        }
        sleep(100 * MILLI).await;
    }
}

/// What the processes of all workers have seen.
#[derive(Clone, Default)]
struct Ledger(Arc<Mutex<Records>>);

#[derive(Default)]
struct Records {
    /// When each call was started.
    starts: BTreeMap<MessageId, Vec<Instant>>,
    /// The messages of each task's ticks.
    ticks: BTreeMap<(String, String), BTreeSet<MessageId>>,
    process_starts: usize,
    cannot_load: bool,
    log: String,
}

impl Ledger {
    fn lock(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap()
    }

    fn start(&self, client: &Client, app: App) -> Worker {
        self.start_with(client, app, OPTIONS)
    }

    fn start_with(&self, client: &Client, app: App, options: PoolOptions) -> Worker {
        let ((commands, commanded), (events, happened)) =
            (unbounded_channel(), unbounded_channel());
        let processes = Processes {
            ledger: self.clone(),
            events: events.clone(),
            due: Vec::new(),
            blocking: BTreeSet::new(),
            last_started: vec![0; options.processes + 1],
        };
        drop(madsim_tokio::spawn(processes.run(commanded)));
        let (client, port) = (client.clone(), Port { commands, events: happened });
        Worker {
            events,
            ended: madsim_tokio::spawn(async move { serve(client, &app, options, port).await }),
        }
    }
}

struct Worker {
    events: UnboundedSender<Event>,
    ended: JoinHandle<Result<(), String>>,
}

impl Worker {
    async fn stop(self) -> Result<(), String> {
        drop(self.events.send(Event::Stop));
        self.ended.await.unwrap()
    }
}

struct Processes {
    ledger: Ledger,
    events: UnboundedSender<Event>,
    /// What each process will say, and when.
    due: Vec<(Instant, usize, Event)>,
    last_started: Vec<u64>,
    /// The calls that do not notice a cancellation.
    blocking: BTreeSet<u64>,
}

impl Processes {
    async fn run(mut self, mut commands: UnboundedReceiver<Command>) {
        loop {
            let now = Instant::now();
            let next = self.due.iter().map(|it| it.0.saturating_duration_since(now)).min();
            match timeout(next.unwrap_or(SECOND).min(250 * MILLI), commands.recv()).await {
                Ok(Some(command)) => self.obey(command),
                Ok(None) => return,
                Err(_) => {}
            }
            let alive = (0..self.last_started.len()).map(Event::Alive);
            let due = self.due.extract_if(.., |it| it.0 <= Instant::now()).map(|it| it.2);
            alive.chain(due).for_each(|event| drop(self.events.send(event)));
        }
    }

    fn obey(&mut self, command: Command) {
        match command {
            Command::Start(process) => {
                self.ledger.lock().process_starts += 1;
                self.last_started[process] = 0;
                match self.ledger.clone().lock().cannot_load {
                    true => self.exit(process, 0),
                    false => self.say(process, 300, Event::Ready(process)),
                }
            }
            Command::Run(process, call) if !self.is_exiting(process) => {
                self.run_call(process, &call)
            }
            Command::Cancel(_, call) if self.blocking.contains(&call) => {}
            Command::Cancel(process, call) => {
                self.due
                    .retain(|it| !matches!(&it.2, Event::Finished(_, end, _) if end.call == call));
                self.finish(process, call, 1, Outcome::Interrupted, None);
            }
            Command::Stop(process) | Command::Kill { process, .. } => self.exit(process, 0),
            Command::Log(_, line) => self.ledger.lock().log += &format!("{line}\n"),
            Command::Run(..) | Command::Report(..) => {}
        }
    }

    fn run_call(&mut self, process: usize, Call { number, task, delivery, .. }: &Call) {
        self.last_started[process] = *number;
        let (id, ledger) = (delivery.message.id, self.ledger.clone());
        ledger.lock().starts.entry(id).or_default().push(Instant::now());
        for (_, tick) in delivery.message.headers.iter().filter(|it| it.0 == TICK_HEADER) {
            ledger.lock().ticks.entry((task.clone(), tick.clone())).or_default().insert(id);
        }
        let is = |word| task.contains(word);
        self.blocking.extend((!is("async")).then_some(*number));
        if is("tracked") {
            self.say(process, 0, Event::Progress(*number, "begun".into()));
            self.say(process, 0, Event::Returned(*number, Ok(id.0.to_vec())));
        }
        let (outcome, millis) = match () {
            () if is("crash") => return self.exit(process, *number),
            () if is("hang") => return,
            () if is("broken") => (Outcome::Failed("broken".into()), 2),
            () => (Outcome::Succeeded, if is("slow") { 1_000 } else { 5 }),
        };
        let result =
            NewMessage::default().body(if is("huge") { vec![0; 20 << 20] } else { id.0.to_vec() });
        self.finish(process, *number, millis, outcome, is("chain").then_some(result));
    }

    fn finish(
        &mut self,
        process: usize,
        call: u64,
        millis: u32,
        outcome: Outcome,
        result: Option<NewMessage>,
    ) {
        let end =
            Finished { call, outcome, has_blocked: false, spoils_process: false, memory_bytes: 0 };
        let outputs =
            result.map(|it| (Target::Queue("results".into()), it, SendOptions::default()));
        self.say(process, millis, Event::Finished(process, end, Vec::from_iter(outputs)));
    }

    fn is_exiting(&self, process: usize) -> bool {
        self.due.iter().any(|it| it.1 == process && matches!(it.2, Event::Exited(..)))
    }

    fn exit(&mut self, process: usize, running: u64) {
        if !self.is_exiting(process) {
            self.due.retain(|it| it.1 != process);
            let (reason, last_started) =
                ("the process exited".to_owned(), self.last_started[process]);
            self.say(
                process,
                0,
                Event::Exited(process, Exit { reason, place: None, last_started, running }),
            );
        }
    }

    fn say(&mut self, process: usize, millis: u32, event: Event) {
        self.due.push((Instant::now() + millis * MILLI, process, event));
    }
}
