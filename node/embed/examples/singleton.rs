//! Runs a job on one of several processes at a time. `NODE` is this one's number, and `MEMBERS` lists all addresses.

use posthaste::machine::{Error, Handle, Lock, Operation, ReplicatedMap, replicate};
use std::env::var;
use std::time::Duration;

type Map = ReplicatedMap<String, u64>;

/// Counts upwards. The transaction fails if another process has got the lock meanwhile.
async fn job(map: &Handle<Map>, lock: &Lock<String, u64>) -> Result<(), Error> {
    let mut count = map.get("count".into()).await?.map_or(0, |entry| entry.value);
    loop {
        count += 1;
        let step = lock.transaction().then(Operation::Put("count".into(), count));
        if !map.commit(step).await?.succeeded {
            return Ok(());
        }
        println!("counted {count} with token {}", lock.token());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn take_turn(map: &Handle<Map>, number: u64) -> Result<(), Error> {
    let lock = map.lock("job".into(), number, Duration::from_secs(1)).await?;
    println!("node {number} holds token {}", lock.token());
    tokio::select! {
        result = job(map, &lock) => result,
        () = lock.lost() => Ok(()),
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let number: u64 = var("NODE").map_err(|_| "set NODE to 1, 2 or 3")?.parse()?;
    let members = var("MEMBERS").unwrap_or("127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403".into());
    let members: Vec<String> = members.split(',').map(String::from).collect();
    let node = replicate::<Map>(format!("data/{number}")).founder(number, &members).start().await?;
    let turns = async {
        loop {
            if let Err(error) = take_turn(&node, number).await {
                eprintln!("{error}");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    };
    tokio::select! {
        () = turns => {}
        _ = tokio::signal::ctrl_c() => {}
        _ = node.stopped() => {}
    }
    Ok(node.shutdown().await?)
}
