//! The commands of the example.

use crate::store::{Command, Store};
use posthaste::machine::{Handle, OnDisk, replicate};
use posthaste::{Client, Options};
use std::error::Error;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const IN_FLIGHT_MAX: usize = 1_024;

pub(crate) async fn run() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [command, first, second, members @ ..] = &arguments[..] else {
        return Err("the head of main.rs lists the commands".into());
    };
    tracing_subscriber::fmt().with_ansi(false).init();
    let began = Instant::now();
    let node = match command.as_str() {
        "found" => replicate::<OnDisk<Store>>(first).founder(second.parse()?, members),
        "join" => replicate(first).joining(second, members),
        "fill" => return fill(first.parse()?..second.parse()?, members).await,
        other => return Err(format!("{other:?} is none of found, join and fill").into()),
    };
    // The store's flushes can hold up the log's for longer than the default allows, where both are on one disk.
    let node = node.election_timeout(Duration::from_secs(1)).start().await?;
    while node.monitor().readiness().await.is_err() || node.read(|_| ()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let writes = node.read(|store| store.writes).await?;
    println!(
        "node {} is ready after {:.1?} and {writes} writes to its store",
        node.id(),
        began.elapsed()
    );
    Err(node.serve().await.into())
}

async fn fill(keys: std::ops::Range<u64>, members: &[String]) -> Result<(), Box<dyn Error>> {
    let options = Options { timeout: Duration::from_secs(60), ..Options::default() };
    let store = Handle::<OnDisk<Store>>::new(Client::connect(members, options).await?)?;
    let (mut puts, count, began) =
        (JoinSet::new(), keys.end.saturating_sub(keys.start), Instant::now());
    for key in keys {
        if puts.len() == IN_FLIGHT_MAX
            && let Some(done) = puts.join_next().await
        {
            done??;
        }
        let store = store.clone();
        puts.spawn(async move {
            store.command(Command::Put(format!("{key:016}"), format!("{key:01000}"))).await
        });
    }
    while let Some(done) = puts.join_next().await {
        done??;
    }
    println!("{count} puts in {:.1?}", began.elapsed());
    Ok(())
}
