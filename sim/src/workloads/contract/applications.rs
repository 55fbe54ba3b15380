//! Applications, written as the manual advises. Each has its own queues and topics. Next: `generated` for random ones.

use super::broker::{Answer, Request, Task};
use super::checker::facts::{End, Fact, Item, Limits, Name};
use super::user::{User, join_all, message_id, put};
use crate::scenario::WorkloadKind;
use crate::scenario::applications::OUTAGE_MS_MIN;
use queues::{Action, SeekTo, Settlement, SubscriptionSettings, Target, TopicAction};
use std::cell::Cell;

/// A time limit that every planned outage exceeds.
const TIME_LIMIT_MS: u64 = OUTAGE_MS_MIN - 1_000;
pub(super) const CANARY: Name = "canary";
const DELAY_MS: u64 = 2_000;
pub(super) const SUBJECTS: &[Name] = &["eu.paid", "eu.new", "us.paid"];
pub(super) const ALL: (Name, &[Name]) = ("#", SUBJECTS);
pub(super) const PAID: (Name, &[Name]) = ("*.paid", &["eu.paid", "us.paid"]);
pub(super) const EUROPE: (Name, &[Name]) = ("eu.*", &["eu.paid", "eu.new"]);

pub(super) fn run<'a>(workload: WorkloadKind, user: &'a User<'_>, batch: u32) -> Task<'a> {
    match workload {
        WorkloadKind::Generated => Box::pin(super::generated::run(user)),
        WorkloadKind::Workers => Box::pin(workers(user)),
        WorkloadKind::Pipeline => Box::pin(pipeline(user, batch)),
        WorkloadKind::Replay => Box::pin(replay(user)),
        WorkloadKind::TimeLimits => Box::pin(time_limits(user)),
        WorkloadKind::Housekeeping => Box::pin(housekeeping(user)),
        WorkloadKind::Cleanup => Box::pin(super::cleanup::run(user)),
        WorkloadKind::Deadlines => Box::pin(super::deadlines::run(user)),
        WorkloadKind::Definitions => Box::pin(definitions(user)),
        WorkloadKind::Schedules => Box::pin(super::schedules::run(user)),
        WorkloadKind::Jobs => Box::pin(super::jobs::run(user)),
        WorkloadKind::Tenants => Box::pin(super::tenants::run(user)),
        WorkloadKind::Liveness => Box::pin(canary(user)),
        WorkloadKind::Operations
        | WorkloadKind::Tour
        | WorkloadKind::Contract
        | WorkloadKind::Map
        | WorkloadKind::Locks
        | WorkloadKind::Volumes
        | WorkloadKind::Disasters => {
            unreachable!("`{workload}` is no application")
        }
    }
}

pub(super) fn restore(max: usize) -> Action {
    Action::RestoreDropped { filter: Box::default(), places: vec![0; max] }
}

fn event(user: &User<'_>, topic: Name) -> Item {
    Item {
        subject: Some(user.pick(SUBJECTS)),
        delay_ms: user.pick(&[0, 0, 0, DELAY_MS]),
        ..user.new_item(topic)
    }
}

/// Now and then moves the dead letters on, or back to their queues.
async fn redrive(user: &User<'_>, dead: Name, to: Option<Name>, is_over: &Cell<bool>) {
    while !is_over.get() {
        user.pause(1_500).await;
        let per_second = (to.is_some() && user.one_in(2)).then_some(1);
        let started =
            user.act(dead, Action::StartRedrive { to: to.map(Into::into), per_second }).await;
        if let Answer::Done(id) = started.answer
            && per_second.is_some()
        {
            user.act(dead, Action::CancelRedrive { id }).await;
        }
    }
}

async fn workers(user: &User<'_>) {
    let is_over = &Cell::new(false);
    user.create_queue("jobs-dead", |it| it.share_bytes = user.pick(&[None, Some(3_000)])).await;
    user.create_queue("jobs-retry", |it| it.retention.max_messages = Some(2)).await;
    user.create_queue("jobs", |it| {
        (it.retention.max_deliveries, it.retention.dead_letter) =
            (Some(user.pick(&[1, 1, 2])), Some("jobs-dead".into()));
    })
    .await;
    user.declare("jobs-retry", Fact::Serves("jobs"));
    let worker = async || {
        while !is_over.get() {
            for job in user.receive("jobs", 2).await {
                user.pause(100).await;
                if user.one_in(8) {
                    user.settle(job, Settlement::Extend { lease_millis: user.lease_ms }).await;
                }
                let end = match user.pick(&[
                    End::Acknowledged,
                    End::Acknowledged,
                    End::Failed,
                    End::Lapsed,
                ]) {
                    End::Failed if user.uses_level_9 && job.item % 3 == 0 => {
                        user.settle(job, Settlement::Reject).await;
                        End::Rejected
                    }
                    End::Failed => {
                        user.settle(
                            job,
                            Settlement::Release { delay_millis: user.pick(&[0, 300]) },
                        )
                        .await;
                        End::Failed
                    }
                    // Puts the job back under its own id. Whether that is refused or not, the job is still to be done.
                    End::Lapsed if user.one_in(4) => {
                        user.commit(
                            &[job],
                            vec![put(
                                Item { number: job.item, to: "jobs", ..Item::default() },
                                job.item,
                            )],
                        )
                        .await;
                        End::Lapsed
                    }
                    End::Lapsed => End::Lapsed,
                    _ => user.settle(job, Settlement::Acknowledge).await.end(),
                };
                user.finish(&[job], end);
            }
        }
    };
    let producer = async {
        user.produce(|| user.new_item("jobs")).await;
        user.drain(&["jobs", "jobs-dead", "jobs-retry"], is_over).await;
    };
    let operator = redrive(user, "jobs-dead", Some("jobs-retry"), is_over);
    join_all(vec![
        Box::pin(producer),
        Box::pin(worker()),
        Box::pin(worker()),
        Box::pin(operator),
        user.consume("jobs-retry", 2, is_over),
    ])
    .await;
}

/// Has several callers of each kind, so that one that waits for a faulty node does not hide the progress of the cluster.
async fn canary(user: &User<'_>) {
    const CALLERS: usize = 3;
    const DEAD: Name = "canary-dead";
    let is_over = &Cell::new(false);
    user.create_queue(DEAD, |_| {}).await;
    user.create_queue(CANARY, |it| {
        (it.retention.max_deliveries, it.retention.dead_letter) =
            (Some(user.pick(&[1, 1, 3])), Some(DEAD.into()));
    })
    .await;
    user.declare(DEAD, Fact::Serves(CANARY));
    let producers = async {
        // Delayed messages have left the nodes' caches when they are delivered.
        let item = || Item { delay_ms: user.pick(&[0, 0, 10_000]), ..user.new_item(CANARY) };
        let producer = |_| Box::pin(user.produce(item)) as Task<'_>;
        join_all((0..CALLERS).map(producer).collect()).await;
        user.drain(&[CANARY, DEAD], is_over).await;
    };
    let mut tasks = vec![Box::pin(producers), user.consume(DEAD, 32, is_over)];
    tasks.extend((0..CALLERS).map(|_| user.consume(CANARY, 8, is_over)));
    join_all(tasks).await;
}

async fn pipeline(user: &User<'_>, batch: u32) {
    const QUEUES: [Name; 5] = ["stage-1", "stage-2", "stage-3", "results", "stages-dead"];
    let is_over = &Cell::new(false);
    for stage in &QUEUES[..3] {
        user.create_queue(stage, |it| {
            (it.retention.max_deliveries, it.retention.dead_letter) =
                (Some(3), Some("stages-dead".into()))
        })
        .await;
    }
    user.create_queue("results", |_| {}).await;
    user.create_topic("stage-3", None).await;
    user.subscribe("stage-3", "stage-3", ALL, SeekTo::Now).await;
    while user.send(&Vec::from_iter((0..batch).map(|_| user.new_item("stage-1")))).await {}

    let stage = async |from: Name, to: Name| {
        user.declare(from, Fact::Feeds(to));
        // The second stage publishes. Outputs get new ids, so only the transaction keeps them from being duplicated.
        let subject = (to == "stage-3").then_some(SUBJECTS[0]);
        while !is_over.get() {
            let inputs = user.receive(from, batch).await;
            if !inputs.is_empty() {
                user.pause(200).await;
                let outputs = inputs.iter().map(|it| {
                    put(Item { number: it.item, to, subject, ..Item::default() }, user.new_number())
                });
                user.finish(&inputs, user.commit(&inputs, outputs.collect()).await.end());
            }
        }
    };
    let mut tasks = vec![
        user.consume("results", batch, is_over),
        user.drain(&QUEUES, is_over),
        Box::pin(redrive(user, "stages-dead", None, is_over)),
    ];
    tasks.extend(QUEUES[..4].windows(2).map(|pair| Box::pin(stage(pair[0], pair[1])) as Task<'_>));
    join_all(tasks).await;
}

async fn replay(user: &User<'_>) {
    let is_over = &Cell::new(false);
    user.create_topic("sales", Some(10_000)).await;
    user.create_queue("ledger", |_| {}).await;
    user.create_queue("audit", |it| it.retention.max_messages = Some(8)).await;
    let id = user.subscribe("ledger", "sales", PAID, SeekTo::Now).await;
    user.send(&Vec::from_iter((0..12).map(|_| event(user, "sales")))).await;
    let seek = |to| {
        user.call(Request::Topic(
            "sales",
            TopicAction::Seek { id, queue: "ledger".into(), to, purge: false },
        ))
    };
    let subscriber = async {
        user.pause(500).await;
        user.subscribe("ledger", "sales", EUROPE, SeekTo::Start).await;
        user.pause(1_000).await;
        let sought = seek(SeekTo::Start).await;
        for _ in 0..=sought.unknown {
            user.record(
                "ledger",
                sought.reach(),
                Fact::Replayed { topic: "sales", subjects: PAID.1, is_complete: false },
            );
        }
        user.pause(500).await;
        seek(SeekTo::Now).await;
    };
    let owner = async {
        join_all(vec![Box::pin(user.produce(|| event(user, "sales"))), Box::pin(subscriber)]).await;
        user.subscribe("audit", "sales", ALL, SeekTo::Start).await;
        while user.call(Request::Replaying("sales")).await.answer != Answer::Done(0) {
            user.pause(400).await;
        }
        user.drain(&["ledger", "audit"], is_over).await;
    };
    join_all(vec![
        Box::pin(owner),
        user.consume("ledger", 4, is_over),
        user.consume("audit", 8, is_over),
    ])
    .await;
}

async fn time_limits(user: &User<'_>) {
    let is_over = &Cell::new(false);
    user.create_topic("invoices", None).await;
    user.create_queue("quotes", |it| it.retention.max_age_millis = Some(TIME_LIMIT_MS)).await;
    user.create_queue("billing", |it| it.abandon_after_millis = Some(TIME_LIMIT_MS)).await;
    user.subscribe("billing", "invoices", ALL, SeekTo::Now).await;
    let quote = || {
        let (delay_ms, ttl_ms) = user.pick(&[
            (0, None),
            (0, None),
            (DELAY_MS, None),
            (0, Some(300)),
            (DELAY_MS, Some(2 * DELAY_MS)),
        ]);
        Item { delay_ms, ttl_ms, ..user.new_item("quotes") }
    };
    let owner = async {
        join_all(vec![
            Box::pin(user.produce(quote)),
            Box::pin(user.produce(|| event(user, "invoices"))),
        ])
        .await;
        user.drain(&["quotes", "billing"], is_over).await;
        user.list_dropped("quotes").await;
    };
    let monitor = async {
        while user.is_producing() {
            user.count("quotes").await;
            user.pause(400).await;
        }
    };
    join_all(vec![
        Box::pin(owner),
        Box::pin(monitor),
        user.consume("quotes", 2, is_over),
        user.consume("billing", 2, is_over),
    ])
    .await;
}

async fn housekeeping(user: &User<'_>) {
    let is_over = &Cell::new(false);
    user.create_topic("news", Some(3)).await;
    for queue in ["reader", "scratch", "inbox", "archive"] {
        user.create_queue(queue, |_| {}).await;
    }
    user.declare("archive", Fact::Serves("inbox"));
    let reader = user.subscribe("reader", "news", ALL, SeekTo::Now).await;
    let scratch = user.subscribe("scratch", "news", ALL, SeekTo::Now).await;
    let on_topic = |action| user.call(Request::Topic("news", action));
    while user.is_producing() {
        user.send(&[event(user, "news")]).await;
        user.send(&[user.new_item("inbox"), user.new_item("inbox")]).await;
        for it in user.receive("inbox", 1).await {
            user.settle(it, Settlement::Release { delay_millis: 0 }).await;
            user.finish(&[it], End::Failed);
            let (id, position) = (message_id(it.item), it.lease.position);
            if user.one_in(2) {
                user.act("inbox", Action::RedriveAt { id, position, to: Some("archive".into()) })
                    .await;
            } else {
                let removed = user.act("inbox", Action::RemoveAt { id, position }).await;
                if removed.unknown > 0 {
                    user.record("inbox", removed.reach(), Fact::Discarded(Some(it.item)));
                } else if removed.is_done() {
                    user.record("inbox", removed.span, Fact::Removed(it.item));
                }
            }
        }
        let settings =
            SubscriptionSettings::to_queue("reader").matching(user.pick(&["*.*", "#"])).into();
        match user.pick(&[0, 1, 2, 3]) {
            0 => user.destroy("scratch", &[Request::Queue("scratch", Action::Purge)]).await,
            1 => drop(user.act("reader", Action::Update(Box::default())).await),
            2 => drop(on_topic(TopicAction::Change { id: reader, settings }).await),
            _ => drop(on_topic(TopicAction::Update(Box::default())).await),
        }
        user.pause(500).await;
    }
    if user.uses_level_10 {
        user.act("inbox", restore(1)).await;
        user.act("reader", Action::DiscardDropped(Box::default())).await;
    }
    // The reader's copies share their bodies with all that is removed here.
    on_topic(TopicAction::Unsubscribe { id: scratch, target: Target::Queue("scratch".into()) })
        .await;
    user.inspect("scratch").await;
    user.record(
        "scratch",
        user.act("scratch", Action::Delete).await.reach(),
        Fact::Discarded(None),
    );
    on_topic(TopicAction::Delete).await;

    let queues = ["reader", "inbox", "archive"];
    join_all(
        queues
            .iter()
            .map(|queue| user.consume(queue, 8, is_over))
            .chain([user.drain(&queues, is_over)])
            .collect(),
    )
    .await;
}

async fn definitions(user: &User<'_>) {
    const OF_NODES: &str = r#"queues = { reports.max_messages = 3, feed = {} }
        topics.orders = {}
        subscriptions = [{ topic = "orders", queue = "feed", match = "eu.*" }, { topic = "orders", queue = "feed", match = "us.*" }]"#;
    const NEWER: &str = r#"queues = { reports.max_messages = 10_000, feed = {} }
        topics.orders = {}
        subscriptions = [{ topic = "orders", queue = "feed", match = "us.#" }, { topic = "orders", queue = "feed", match = "eu.#" }]"#;
    let (is_over, is_applied) = (&Cell::new(false), &Cell::new(false));
    let start_node = || user.call(Request::Apply { file: OF_NODES, is_start: true });
    let started = start_node().await;
    if !started.is_done() {
        return;
    }
    user.record("reports", started.span, Fact::Created(Limits::default()));
    user.record("feed", started.span, Fact::Subscribed { topic: "orders", subjects: SUBJECTS });
    let operator = async {
        user.call(Request::Apply { file: NEWER, is_start: false }).await;
        is_applied.set(true);
        for _ in 0..2 {
            user.pause(1_000).await;
            start_node().await;
            user.send(&Vec::from_iter((0..5).map(|_| user.new_item("reports")))).await;
        }
    };
    let publisher = async {
        for _ in (0..50).take_while(|_| !is_applied.get()) {
            user.send(&[event(user, "orders")]).await;
        }
    };
    join_all(vec![Box::pin(operator), Box::pin(publisher)]).await;
    join_all(vec![
        user.consume("reports", 8, is_over),
        user.consume("feed", 8, is_over),
        user.drain(&["reports", "feed"], is_over),
    ])
    .await;
}
