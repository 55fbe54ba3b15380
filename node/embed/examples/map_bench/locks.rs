//! The handovers of a contended lock, and the renewals of a lease during a snapshot.

use crate::etcd::Etcd;
use crate::{CALLERS, Map, Outcome, VALUE_BYTES};
use posthaste::machine::{Error, Handle, MapCommand};
use std::cell::Cell;
use std::process::Child;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::sleep;

const TTL: Duration = Duration::from_secs(60);
const PASSES: usize = 5;
const SPAN: Duration = Duration::from_secs(3);
const KEYS_PER_CALLER: usize = 720;

/// The processor time of this process and the servers, on Linux.
fn cpu_micros(servers: &[Child]) -> Outcome<f64> {
    let mut ticks = 0.0;
    for id in servers.iter().map(Child::id).chain([std::process::id()]) {
        for field in
            std::fs::read_to_string(format!("/proc/{id}/stat"))?.split(' ').skip(13).take(2)
        {
            ticks += field.parse::<f64>()?;
        }
    }
    Ok(ticks * 10_000.0)
}

/// Each contender locks and unlocks, again and again.
async fn measure(
    name: &str,
    servers: &[Child],
    contenders: Vec<impl AsyncFnMut() -> Outcome<()> + 'static>,
) -> Outcome<()> {
    let (count, local, mut tasks) = (contenders.len(), LocalSet::new(), JoinSet::new());
    let (turns, is_over) = (Rc::new(Cell::new(0.0)), Rc::new(Cell::new(false)));
    for mut turn in contenders {
        let (turns, is_over) = (turns.clone(), is_over.clone());
        let contend = async move {
            while !is_over.get() {
                turn().await?;
                turns.set(turns.get() + 1.0);
            }
            Ok(())
        };
        tasks.spawn_local_on(contend, &local);
    }
    local.run_until(sleep(SPAN / 3)).await;
    turns.set(0.0);
    let (start, cpu) = (Instant::now(), cpu_micros(servers)?);
    local.run_until(sleep(SPAN)).await;
    let (rate, cost) =
        (turns.get() / start.elapsed().as_secs_f64(), (cpu_micros(servers)? - cpu) / turns.get());
    println!("{name:9} {count:3} contenders: {rate:6.0} handovers/s, {cost:6.0} µs of CPU each");
    is_over.set(true);
    local.run_until(tasks.join_all()).await.into_iter().collect()
}

pub(crate) async fn print_handovers(
    map: &Handle<Map>,
    nodes: &[Child],
    etcd: Option<&String>,
) -> Outcome<()> {
    for count in [25, 400].repeat(PASSES) {
        let contender = |map: Handle<Map>| {
            async move || {
                Ok(map.lock("job".into(), String::new(), TTL).await?.unlock().await.map(drop)?)
            }
        };
        measure("posthaste", nodes, vec![map.clone(); count].into_iter().map(contender).collect())
            .await?;
        let Some(program) = etcd else { continue };
        // A new cluster, because old revisions slow its locks down until they are compacted.
        let (etcd, mut contenders) = (Etcd::start(program).await?, Vec::new());
        for _ in 0..count {
            contenders.push(etcd.contender().await?);
        }
        measure("etcd", &etcd.servers, contenders).await?;
    }
    Ok(())
}

/// Fills the map with about 256 MiB, and has the leader take a snapshot.
pub(crate) async fn print_renewals_during_snapshot(map: &Handle<Map>) -> Outcome<()> {
    let mut callers = JoinSet::new();
    for (caller, map) in vec![map.clone(); CALLERS].into_iter().enumerate() {
        callers.spawn(async move {
            for key in 0..KEYS_PER_CALLER {
                map.insert(format!("{caller}/{key}"), "x".repeat(VALUE_BYTES)).await?;
            }
            Ok::<(), Error>(())
        });
    }
    callers.join_all().await.into_iter().collect::<Result<(), _>>()?;
    let (lease, leader) =
        (map.grant_lease("job".into(), TTL).await?, map.client().admin().members().await?.leader);
    let (start, mut longest) = (Instant::now(), Duration::ZERO);
    let renew = async {
        loop {
            let start = Instant::now();
            if let Err(error) = map.command(MapCommand::RenewLease(lease.id())).await {
                return error;
            }
            longest = longest.max(start.elapsed());
            sleep(Duration::from_millis(5)).await;
        }
    };
    let bytes = tokio::select! {
        header = map.client().admin().backup(leader, |_| Ok(()), drop) => header?.meta.bytes,
        error = renew => return Err(error.into()),
    };
    println!(
        "a backup of {} MiB took {:.1?}, and the slowest renewal {longest:.0?}",
        bytes >> 20,
        start.elapsed()
    );
    Ok(())
}
