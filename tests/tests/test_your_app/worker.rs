//! The worker and the stream of jobs, one behaviour at a time. Times here are simulated, so they can be asserted.

use client::{
    Backoff, Client, Delivery, FailureCause, NewMessage, Queue, QueueSettings, ReceiveMode,
    SendOptions, Settled, Settlement, WorkError, WorkEvent, WorkOptions,
};
use madsim_tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use madsim_tokio::time::{Instant, sleep};
use sim::app::{Cluster, Simulation};
use sim::scenario::Scenario;
use std::future::{pending, ready};
use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// More than a few calls take on a calm cluster.
const SLACK: Duration = Duration::from_millis(100);

type Done = Result<(), String>;

/// Runs `story` with a client, once the cluster has reached its newest level.
pub(crate) fn run_on<R>(
    simulation: Simulation,
    story: impl FnOnce(Cluster, Client) -> R + Send + 'static,
) where
    R: Future<Output = ()> + Send + 'static,
{
    let outcome = simulation.run(async move |cluster| {
        let client = cluster.connect().await;
        while client.topics().await.is_err() {
            sleep(SLACK).await;
        }
        story(cluster, client).await;
        Done::Ok(())
    });
    assert!(outcome.verdict.is_ok(), "{}", outcome.verdict);
}

pub(crate) fn run<R: Future<Output = ()> + Send + 'static>(
    story: impl FnOnce(Client) -> R + Send + 'static,
) {
    run_on(Simulation::calm(1), |_, client| story(client));
}

/// Three nodes that all lose power at 3 s, and are back at 20 s.
fn outage() -> Simulation {
    let text = "seed = 1\nnodes = 3\nfaults_ms = 20000\nhealing_ms = 20000\n\
        [[faults]]\nat_ms = 3000\nfault = \"crash_all\"\n";
    Simulation::of(Scenario::parse(text).unwrap())
}

async fn queue_with(client: &Client, name: &str, bodies: &[&str]) -> Queue {
    let queue = client.queue(name);
    for body in bodies {
        queue.send(NewMessage::default().body(*body), Default::default()).await.unwrap();
    }
    queue
}

/// The numbers of available or delayed messages, and of leased ones.
async fn waiting_and_leased(queue: &Queue) -> (u64, u64) {
    let info = queue.describe().await.unwrap().info;
    (info.available + info.delayed, info.leased)
}

fn observed(options: WorkOptions) -> (WorkOptions, UnboundedReceiver<WorkEvent>) {
    let (sender, events) = unbounded_channel();
    (options.on_event(move |event| drop(sender.send(event.clone()))), events)
}

/// Starts a worker whose handlers never end. Each reports its delivery with a channel that closes when it is dropped.
fn start_endless(
    queue: &Queue,
    options: WorkOptions,
) -> UnboundedReceiver<(Delivery, UnboundedReceiver<()>)> {
    let (queue, (starts, started)) = (queue.clone(), unbounded_channel());
    let handler = move |job| {
        let (alive, dropped) = unbounded_channel();
        drop(starts.send((job, dropped)));
        async move {
            let _alive = alive;
            pending::<Done>().await
        }
    };
    drop(madsim_tokio::spawn(async move { queue.work(options, handler).await }));
    started
}

#[test]
fn a_worker_holds_no_more_than_it_works_on_and_keeps_that_beyond_its_lease() {
    run(async |client| {
        let queue = queue_with(&client, "q", &["job"; 10]).await;
        let mut started =
            start_endless(&queue, WorkOptions::default().concurrency(3).lease(SECOND));
        sleep(5 * SECOND).await;
        assert_eq!(waiting_and_leased(&queue).await, (7, 3));
        assert_eq!(started.len(), 3);
        assert!(!started.recv().await.unwrap().1.is_closed());
    });
}

#[test]
fn a_handler_is_cancelled_within_a_second_when_its_message_is_deleted() {
    run(async |client| {
        let queue = queue_with(&client, "q", &["job"]).await;
        let (options, mut events) = observed(WorkOptions::default());
        let (job, mut dropped) = start_endless(&queue, options).recv().await.unwrap();
        let start = Instant::now();
        queue.remove(&[job.message.id]).await.unwrap();
        dropped.recv().await;
        assert!(start.elapsed() < SECOND + SLACK, "{:?}", start.elapsed());
        assert!(matches!(events.recv().await, Some(WorkEvent::Deleted { attempt: 1, .. })));
    });
}

#[test]
fn failing_jobs_delay_no_others_and_keep_their_deliveries() {
    for (kinds, deliveries) in [([Some("broken"), Some("sound")], 1), ([None, None], 2)] {
        run(async move |client| {
            let queue = client.queue("q");
            let job = |kind: Option<&str>, body: &str| {
                let message = NewMessage::default().body(body);
                (
                    kind.into_iter().fold(message, |it, kind| it.header("task", kind)),
                    SendOptions::default(),
                )
            };
            let jobs = [vec![job(kinds[0], "bad"); 100], vec![job(kinds[1], "good"); 5]].concat();
            queue.send_many(jobs).await.unwrap();
            queue.update(|it| it.retention.max_deliveries = Some(deliveries)).await.unwrap();
            let (options, mut events) = observed(WorkOptions::default());
            let handler =
                async |job: Delivery| if job.message.body == b"good" { Ok(()) } else { Err("no") };
            queue.work_until(options, sleep(5 * SECOND), handler).await.unwrap();
            let events = std::iter::from_fn(|| events.try_recv().ok());
            assert_eq!(events.filter(|it| matches!(it, WorkEvent::Acknowledged { .. })).count(), 5);
            assert!(waiting_and_leased(&queue).await.0 >= 70, "{kinds:?}");
        });
    }
}

#[test]
fn a_handler_is_cancelled_when_its_extension_is_refused() {
    run(async |client| {
        let queue = queue_with(&client, "q", &["job"]).await;
        let (options, mut events) = observed(WorkOptions::default().lease(8 * SECOND));
        let (job, mut dropped) = start_endless(&queue, options).recv().await.unwrap();
        let start = Instant::now();
        queue.nack(&[job.handle], 60 * SECOND).await.unwrap();
        dropped.recv().await;
        assert!(start.elapsed() < 3 * SECOND + SLACK, "{:?}", start.elapsed());
        assert!(matches!(events.recv().await, Some(WorkEvent::LeaseLost { attempt: 1, .. })));
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_handler_is_cancelled_when_its_message_comes_to_the_same_worker_again() {
    run(async |client| {
        let queue = queue_with(&client, "q", &["job"]).await;
        let mut started = start_endless(&queue, WorkOptions::default().concurrency(2));
        let (job, dropped) = started.recv().await.unwrap();
        queue.nack(&[job.handle], Duration::ZERO).await.unwrap();
        let (_, again) = started.recv().await.unwrap();
        sleep(SLACK).await;
        assert!(dropped.is_closed());
        sleep(40 * SECOND).await;
        assert!(!again.is_closed());
    });
}

#[test]
fn a_worker_that_is_cut_off_cancels_by_its_own_clock_and_goes_on_afterwards() {
    run_on(outage(), async |cluster, client| {
        let queue = queue_with(&client, "q", &["job"]).await;
        let mut started = start_endless(&queue, WorkOptions::default().lease(SECOND));
        started.recv().await.unwrap().1.recv().await;
        assert!((3 * SECOND..4 * SECOND).contains(&cluster.elapsed()), "{:?}", cluster.elapsed());
        assert_eq!(started.recv().await.unwrap().0.attempt, 2);
    });
}

#[test]
fn a_stop_without_a_cluster_ends_and_says_what_it_has_left() {
    run_on(outage(), async |cluster, client| {
        let queue = queue_with(&client, "q", &["job"]).await;
        let options = WorkOptions::default().grace(SECOND);
        let stopped = queue.work_until(options, sleep(4 * SECOND), |_| pending::<Done>()).await;
        assert!(matches!(stopped, Err(WorkError::Unsettled { count: 1, .. })), "{stopped:?}");
        assert!(!cluster.is_repaired());
    });
}

#[test]
fn a_stop_lets_jobs_finish_within_the_grace_period_and_gives_the_others_back_at_once() {
    run(async |client| {
        let queue = queue_with(&client, "q", &["2", "60", "0"]).await;
        queue.update(|it| it.backoff = Some(Backoff::new(60_000, 60_000))).await.unwrap();
        let handler = async |job: Delivery| {
            sleep(SECOND * str::from_utf8(&job.message.body).unwrap().parse().unwrap()).await;
            Done::Ok(())
        };
        let options = WorkOptions::default().concurrency(2).grace(3 * SECOND);
        queue.work_until(options, sleep(SECOND), handler).await.unwrap();
        assert_eq!(waiting_and_leased(&queue).await, (2, 0));
        sleep(SLACK).await;
        assert_eq!(queue.describe().await.unwrap().info.available, 2);
    });
}

#[test]
fn a_dead_letter_has_the_error_the_panic_or_the_time_limit_as_its_reason() {
    run(async |client| {
        let queue = queue_with(&client, "q", &["error", "panic", "early", "slow", "fine"]).await;
        let limit = |it: &mut QueueSettings| {
            (it.retention.max_deliveries, it.retention.dead_letter) =
                (Some(1), Some("dead".into()));
        };
        queue.update(limit).await.unwrap();
        let handler = |job: Delivery| {
            assert!(job.message.body != b"early", "before the future");
            async move {
                match &job.message.body[..] {
                    b"error" => Err("no such customer"),
                    b"panic" => panic!("attempt {}", job.attempt),
                    b"slow" => pending().await,
                    _ => Ok(()),
                }
            }
        };
        queue.work(WorkOptions::default().time_limit(SECOND).until_empty(), handler).await.unwrap();
        assert_eq!(waiting_and_leased(&queue).await, (0, 0));
        let dead = client.queue("dead");
        let ids =
            Vec::from_iter(dead.browse(None, 9).await.unwrap().iter().map(|it| it.message.id));
        let causes = dead.failures(&ids).await.unwrap().into_iter().map(|it| it.unwrap().cause);
        let reasons = [
            "no such customer",
            "the handler panicked: attempt 1",
            "the handler panicked: before the future",
            "the job exceeded its time limit of 1s",
        ];
        let expected = reasons.map(|it| FailureCause::Nacked { reason: Some(it.into()) });
        assert_eq!(Vec::from_iter(causes), expected);
    });
}

/// Fails a message four times, and checks each delay against its range in milliseconds.
async fn assert_delays(queue: Queue, options: WorkOptions, ranges: [(u64, u64); 3]) {
    let mut jobs = queue.jobs(options);
    jobs.recv().await.unwrap().unwrap().nack("no").await.unwrap();
    for (from, to) in ranges {
        let failed_at = Instant::now();
        let job = jobs.recv().await.unwrap().unwrap();
        let range = Duration::from_millis(from) - SLACK..Duration::from_millis(to) + SLACK;
        assert!(range.contains(&failed_at.elapsed()), "{:?}: {range:?}", failed_at.elapsed());
        job.nack("no").await.unwrap();
    }
}

#[test]
fn the_back_off_is_the_workers_or_else_the_queues_or_else_the_default() {
    run(async |client| {
        let plain = queue_with(&client, "plain", &["job"]).await;
        assert_delays(
            plain,
            WorkOptions::default(),
            [(500, 1_000), (1_000, 2_000), (2_000, 4_000)],
        )
        .await;
        let own = WorkOptions::default().backoff(3 * SECOND, 8 * SECOND);
        for (name, options, ranges) in [
            ("queue's", WorkOptions::default(), [(200, 200), (300, 300), (300, 300)]),
            ("own", own, [(1_500, 3_000), (3_000, 6_000), (4_000, 8_000)]),
        ] {
            let queue = queue_with(&client, name, &["job"]).await;
            queue.update(|it| it.backoff = Some(Backoff::new(200, 300))).await.unwrap();
            assert_delays(queue, options, ranges).await;
        }
    });
}

#[test]
fn groups_run_in_parallel_with_one_message_of_each() {
    run(async |client| {
        let (queue, mut settings) = (client.queue("q"), QueueSettings::default());
        settings.grouped = true;
        queue.create(settings).await.unwrap();
        for body in ["a1", "a2", "a3", "b1", "b2", "b3", "c1", "c2"] {
            let options = SendOptions::default().in_group(&body[..1]);
            queue.send(NewMessage::default().body(body), options).await.unwrap();
        }
        let mut started = start_endless(&queue, WorkOptions::default().concurrency(8));
        sleep(SECOND).await;
        let bodies = std::iter::from_fn(|| started.try_recv().ok()).map(|it| it.0.message.body);
        assert_eq!(Vec::from_iter(bodies), [b"a1", b"b1", b"c1"]);
        assert_eq!(waiting_and_leased(&queue).await, (5, 3));
    });
}

#[test]
fn jobs_settle_themselves_and_a_closed_stream_undoes_the_deliveries_that_it_has_not_yielded() {
    run(async |client| {
        let queue = queue_with(&client, "q", &["acked", "nacked", "dropped", "unseen"]).await;
        let mut jobs = queue.jobs(WorkOptions::default().concurrency(4));
        assert_eq!(jobs.recv().await.unwrap().unwrap().ack().await, Ok(Settled::Done));
        let job = jobs.recv().await.unwrap().unwrap();
        assert_eq!(job.nack_after(60 * SECOND, "later").await, Ok(Settled::Done));
        drop(jobs.recv().await);
        sleep(SLACK).await;
        assert_eq!(waiting_and_leased(&queue).await, (2, 1));
        jobs.close().await.unwrap();
        assert_eq!(waiting_and_leased(&queue).await, (3, 0));
        sleep(2 * SECOND).await;
        let left = queue.browse(None, 9).await.unwrap();
        let states = left.iter().map(|it| (it.attempts, it.unavailable_until.is_some()));
        assert_eq!(Vec::from_iter(states), [(1, true), (1, false), (0, false)]);
    });
}

#[test]
fn a_worker_that_is_dropped_gives_its_messages_back() {
    run(async |client| {
        let queue = queue_with(&client, "q", &["job"]).await;
        let work = queue.work(WorkOptions::default(), |_| pending::<Done>());
        madsim_tokio::time::timeout(SECOND, work).await.unwrap_err();
        sleep(SLACK).await;
        assert_eq!(waiting_and_leased(&queue).await, (1, 0));
    });
}

#[test]
fn a_worker_ends_with_an_error_that_will_not_pass() {
    run(async |client| {
        let handler = |_| ready(Done::Ok(()));
        let ended = client.queue("").work(WorkOptions::default(), handler).await;
        assert!(matches!(ended, Err(WorkError::Queue(_))), "{ended:?}");
        let ended = client.queue("q").work(WorkOptions::default().concurrency(0), handler).await;
        let text = "the worker's concurrency is 0; it must be 1 to 4096";
        assert_eq!(ended.unwrap_err().to_string(), text);
    });
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_handler_runs_in_a_span_with_the_senders_trace() {
    run(async |client| {
        let (trace, parent) = ("4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7");
        let job = NewMessage::default().header("traceparent", format!("00-{trace}-{parent}-01"));
        let (queue, id, log) = (client.queue("q"), client.mint_id(), Log::default());
        queue.send(job.id(id), Default::default()).await.unwrap();
        // With a single subscriber, `tracing` would let another test's thread disable the span for all threads.
        let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).without_time();
        let _default = tracing::subscriber::set_default(
            subscriber.with_writer(move || writer.clone()).finish(),
        );
        let handler = async |_| {
            tracing::info!("billing");
            Done::Ok(())
        };
        queue.work(WorkOptions::default().until_empty(), handler).await.unwrap();
        let log = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
        let span = format!(
            r#"job{{queue="q" id={id} attempt=1 trace_id="{trace}" parent_id="{parent}"}}"#
        );
        assert!(log.lines().any(|it| it.contains(&span) && it.ends_with("billing")), "{log}");
    });
}

#[test]
fn a_handler_that_has_acknowledged_its_message_runs_to_its_end() {
    run(async |client| {
        let queue = queue_with(&client, "q", &["transaction", "settle", "ack"]).await;
        let (ends, ended) = unbounded_channel();
        let handler = |job: Delivery| {
            let (client, queue, ends) = (client.clone(), queue.clone(), ends.clone());
            async move {
                let (handle, ack) = (job.handle, Settlement::Acknowledge);
                match &job.message.body[..] {
                    b"transaction" => {
                        drop(client.transaction().settle("q", handle, ack).commit().await.unwrap())
                    }
                    b"settle" => drop(queue.settle(&[(handle, ack)]).await.unwrap()),
                    _ => drop(queue.ack(&[handle]).await.unwrap()),
                }
                sleep(3 * SECOND).await;
                ends.send(())
            }
        };
        queue.work(WorkOptions::default().lease(SECOND).until_empty(), handler).await.unwrap();
        assert_eq!(ended.len(), 3);
    });
}

#[test]
fn a_last_delivery_is_the_only_one_that_a_worker_holds() {
    run(async |client| {
        let queue = queue_with(&client, "q", &["job"; 8]).await;
        queue.update(|it| it.retention.max_deliveries = Some(2)).await.unwrap();
        // The first message is given back, so that the others arrive in a round of several.
        let held = queue.receive(8, ReceiveMode::Lease { millis: 1_000 }).await.unwrap();
        queue.settle(&[(held[0].delivery.handle, Settlement::Return)]).await.unwrap();
        sleep(2 * SECOND).await;
        let handler = |job: Delivery| {
            let queue = queue.clone();
            async move {
                if job.attempt == 2 {
                    sleep(SLACK).await;
                    if waiting_and_leased(&queue).await.1 > 1 {
                        return Err("not alone");
                    }
                }
                Ok(())
            }
        };
        queue.work(WorkOptions::default().concurrency(8).until_empty(), handler).await.unwrap();
        assert_eq!(waiting_and_leased(&queue).await, (0, 0));
        assert_eq!(queue.describe().await.unwrap().info.dropped_total, 0);
    });
}
