//! Workers under the faults of a seed: no job is lost, none runs on without its lease, groups stay in order, and a
//! graceful stop leaves nothing leased.
//!
//! Two workers that are killed now and then share one queue, and some of their leases are taken away. A third has a
//! queue to itself, and is stopped gracefully again and again. `WORKER_SEEDS=500` runs that many seeds, and `WORKER_SEEDS=100..200` a range.

use client::{
    Client, Delivery, Handle, NewMessage, QueueError, QueueSettings, Refusal, SendOptions,
    WorkError, WorkOptions,
};
use engine::ids::{LeaseToken, Position};
use madsim_tokio::time::{Instant, sleep};
use sim::app::{Cluster, Simulation, each_seed};
use sim::outcome::Outcome;
use sim::streams::Stream;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const SHARED: &str = "shared";
const STOPPED: &str = "stopped";
/// The jobs with even numbers go to [`SHARED`], the others to [`STOPPED`].
const JOBS: u64 = 48;
/// A job's group is its number modulo this.
const GROUPS: u64 = 8;
const CONCURRENCY: usize = 3;
const LEASE: Duration = Duration::from_millis(1_500);
/// A running job reports to the ledger this often.
const STEP: Duration = Duration::from_millis(25);

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn workers_lose_no_job_stop_at_a_lost_lease_and_leave_nothing_leased() {
    let seeds = std::env::var("WORKER_SEEDS").unwrap_or_else(|_| "8".to_owned());
    let (from, to) = seeds.split_once("..").unwrap_or(("0", &seeds));
    each_seed(from.parse().unwrap()..to.parse().unwrap(), run);
}

/// This seed drew a limit of fewer connections than the workers and the operator need.
#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn the_workers_leave_the_operator_a_connection() {
    each_seed(401..402, run);
}

fn run(seed: u64) -> Outcome {
    // Some seeds let the leader keep only one or two long polls. A worker that gets none receives twice a minute.
    let mut simulation = Simulation::from_seed(seed).limit(Duration::from_secs(30 * 60));
    let ledger = Ledger::default();
    ledger.lock().are_clocks_right = !simulation.has_clock_faults();
    for name in ["first worker", "second worker"] {
        let ledger = ledger.clone();
        simulation = simulation.program(name, move |cluster| {
            let ledger = ledger.clone();
            async move {
                let queue = cluster.connect().await.queue(SHARED);
                let handler = |job| handle(cluster.clone(), ledger.clone(), job);
                queue.work(options(&cluster, name), handler).await.unwrap();
            }
        });
    }
    simulation.run(move |cluster| story(cluster, ledger))
}

fn options(cluster: &Cluster, name: &'static str) -> WorkOptions {
    let cluster = cluster.clone();
    WorkOptions::default()
        .concurrency(CONCURRENCY)
        .lease(LEASE)
        .backoff(Duration::from_millis(50), Duration::from_millis(400))
        .on_event(move |event| cluster.note(name, &event.to_string()))
}

/// What the handlers have seen.
#[derive(Clone, Default)]
struct Ledger(Arc<Mutex<Records>>);

#[derive(Default)]
struct Records {
    are_clocks_right: bool,
    is_grouped: bool,
    /// For each message, the newest delivery that has begun to run, and when.
    newest: BTreeMap<Position, (LeaseToken, Instant)>,
    /// The delivery from [`SHARED`] that ran last.
    running: Option<Handle>,
    /// The leases that the story tries to end, and when it succeeded.
    revoked: BTreeMap<LeaseToken, Option<Instant>>,
    done: BTreeSet<u64>,
    violation: Option<String>,
}

impl Ledger {
    fn lock(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap()
    }

    fn record_step(&self, number: u64, job: &Delivery) {
        let (records, lease) = (&mut *self.lock(), job.handle.0);
        let own = (lease.token, Instant::now());
        let newest = records.newest.entry(lease.position).or_insert(own);
        if newest.0 < lease.token {
            *newest = own;
        }
        let revoked = records.revoked.get(&lease.token);
        if revoked.is_some_and(|at| at.is_some_and(|at| at.elapsed() >= LEASE)) {
            records.violation = Some(format!("job {number} runs on after its lease was ended"));
        }
        // A worker that is cut off learns only from its own clock that a lease has ended early.
        let may_end_early = revoked.is_some() || !records.are_clocks_right;
        let overlap_max = if may_end_early { LEASE } else { Duration::ZERO };
        if newest.0 > lease.token && newest.1.elapsed() >= overlap_max {
            let late = newest.1.elapsed();
            records.violation = Some(format!("job {number} runs {late:?} after its next delivery"));
        }
        if number.is_multiple_of(2) {
            records.running = Some(job.handle);
        }
        let is_in_group = records.is_grouped && number.is_multiple_of(2);
        if is_in_group && number.checked_sub(GROUPS).is_some_and(|it| !records.done.contains(&it)) {
            records.violation = Some(format!("job {number} has overtaken one of its group"));
        }
    }

    fn is_all_done(&self) -> Result<bool, String> {
        let records = self.lock();
        records.violation.clone().map_or(Ok(records.done.len() as u64 == JOBS), Err)
    }
}

/// One job in four outlasts its first lease. Some fail or panic in their first attempts.
async fn handle(cluster: Cluster, ledger: Ledger, job: Delivery) -> Result<(), &'static str> {
    let number = u64::from_le_bytes(job.message.body[..].try_into().unwrap());
    cluster.note("handler", &format!("begins job {number}, {} as {}", job.message.id, job.handle));
    let mut plan = Stream::of(cluster.seed(), "plan of a job", number);
    let steps = if plan.one_in(4) { plan.between(60, 160) } else { plan.between(0, 8) };
    for _ in 0..steps {
        ledger.record_step(number, &job);
        sleep(STEP).await;
    }
    ledger.record_step(number, &job);
    if job.attempt <= plan.pick(&[0, 0, 0, 1, 2]) {
        assert!(plan.one_in(2), "a planned panic");
        return Err("a planned failure");
    }
    ledger.lock().done.insert(number);
    Ok(())
}

async fn story(cluster: Cluster, ledger: Ledger) -> Result<(), String> {
    let client = cluster.connect().await;
    let sender = send_jobs(cluster.clone(), client.clone(), ledger.clone());
    let sending = madsim_tokio::spawn(sender);
    drop(madsim_tokio::spawn(revoke_leases(cluster.clone(), client.clone(), ledger.clone())));
    let mut stream = cluster.stream("stops");
    loop {
        let is_last = ledger.is_all_done()? && cluster.is_repaired();
        let grace = Duration::from_millis(stream.pick(&[0, 200, 5_000]));
        let stop = sleep(Duration::from_millis(stream.skewed(1, 4_000)));
        let handler = |job| handle(cluster.clone(), ledger.clone(), job);
        let options = options(&cluster, "stopped worker").grace(grace);
        let stopped = client.queue(STOPPED).work_until(options, stop, handler).await;
        cluster.note("stopped worker", &format!("has stopped: {stopped:?}"));
        match stopped {
            Ok(()) => match counts(&client, STOPPED).await {
                (0, _) if is_last => break,
                (0, _) => {}
                (leased, _) => return Err(format!("a graceful stop has left {leased} leased")),
            },
            Err(WorkError::Unsettled { .. }) => wait_out_leases(&client).await,
            Err(error) => return Err(error.to_string()),
        }
    }
    sending.await.unwrap();
    while counts(&client, SHARED).await != (0, 0) {
        sleep(LEASE / 4).await;
    }
    ledger.is_all_done().map(drop)
}

async fn send_jobs(cluster: Cluster, client: Client, ledger: Ledger) {
    let is_grouped = cluster.seed().is_multiple_of(2) && create_grouped(&client).await;
    ledger.lock().is_grouped = is_grouped;
    let mut pauses = cluster.stream("pauses of the sender");
    for number in 0..JOBS {
        let queue = client.queue(if number.is_multiple_of(2) { SHARED } else { STOPPED });
        let job = NewMessage::default().id(client.mint_id()).body(number.to_le_bytes());
        if is_grouped && queue.name() == SHARED {
            let options = SendOptions::default().in_group((number % GROUPS).to_string());
            while queue.send(job.clone(), options.clone()).await.is_err() {}
        } else {
            while queue.send(job.clone(), Default::default()).await.is_err() {}
        }
        sleep(Duration::from_millis(pauses.skewed(1, 800))).await;
    }
}

/// Ends the leases of running jobs, as an operator's nack would.
async fn revoke_leases(cluster: Cluster, client: Client, ledger: Ledger) {
    let mut pauses = cluster.stream("pauses between revocations");
    while !cluster.is_repaired() {
        sleep(Duration::from_millis(pauses.between(300, 2_000))).await;
        let Some(handle) = ledger.lock().running.take() else { continue };
        ledger.lock().revoked.entry(handle.0.token).or_default();
        if client.queue(SHARED).nack(&[handle], Duration::ZERO).await == Ok(vec![true]) {
            ledger.lock().revoked.insert(handle.0.token, Some(Instant::now()));
        }
    }
}

/// Returns false if the cluster's level stays too low for groups.
async fn create_grouped(client: &Client) -> bool {
    let mut settings = QueueSettings::default();
    settings.grouped = true;
    let mut refusals = 0;
    while refusals < 10 {
        match client.queue(SHARED).create(settings.clone()).await {
            Ok(()) | Err(QueueError::Refused { refusal: Refusal::Exists, .. }) => return true,
            Err(QueueError::TooOld) => refusals += 1,
            Err(_) => {}
        }
        sleep(Duration::from_millis(100)).await;
    }
    false
}

/// How many messages of a queue are leased, and how many others it has.
async fn counts(client: &Client, queue: &str) -> (u64, u64) {
    loop {
        if let Ok(all) = client.list().await {
            let info = all.iter().find(|info| info.name == queue);
            return info.map_or((0, 0), |info| (info.leased, info.available + info.delayed));
        }
    }
}

async fn wait_out_leases(client: &Client) {
    // Once a later command is answered, no earlier receive can take effect.
    while client.queue(STOPPED).remove(&[client.mint_id()]).await.is_err() {}
    while counts(client, STOPPED).await.0 > 0 {
        sleep(LEASE / 4).await;
    }
}
