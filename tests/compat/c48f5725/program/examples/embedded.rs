//! The examples of embedded nodes in the release's guides, as printed but for `pub`. `main` runs them.
#![allow(dead_code, reason = "those that need other hosts, or never end, are only compiled")]

mod embedding_node {
    use posthaste::machine::{ReplicatedMap, replicate};

    #[tokio::main]
    pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let number: u64 = std::env::args().nth(1).ok_or("give this node's number")?.parse()?;
        let founders = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"].map(String::from);
        let node = replicate::<ReplicatedMap<String, u64>>(format!("data/{number}"));
        let prices = node.founder(number, &founders).start().await?;
        prices.insert(format!("boots {number}"), 90).await?;
        println!("{:?}", prices.range(.., 10).await?);
        Err(prices.serve().await.into())
    }
}

mod embedding_machine {
    use posthaste::machine::{CommandContext, Handle, Machine};
    use posthaste::{Client, Options};
    use serde::{Deserialize, Serialize};
    use std::collections::BTreeMap;

    #[derive(Default, Serialize, Deserialize)]
    pub struct Theatre {
        booked: BTreeMap<u32, String>,
    }

    impl Machine for Theatre {
        const NAME: &str = "theatre";
        type Command = (u32, String);
        type Query = u32;
        /// Who has the seat.
        type Reply = Option<String>;

        fn apply(&mut self, _: CommandContext, (seat, guest): (u32, String)) -> Option<String> {
            Some(self.booked.entry(seat).or_insert(guest).clone())
        }

        fn query(&self, seat: u32) -> Option<String> {
            self.booked.get(&seat).cloned()
        }
    }

    /// A process that is not a node calls the state machine like this.
    pub async fn book(nodes: &[String]) -> Result<Option<String>, Box<dyn std::error::Error>> {
        let theatre = Handle::<Theatre>::new(Client::connect(nodes, Options::default()).await?)?;
        Ok(theatre.command((17, "guest 1".into())).await?)
    }
}

mod embedding_follow {
    use posthaste::machine::{Node, ReplicatedMap};

    pub async fn follow(node: &Node<ReplicatedMap<String, u64>>) -> Result<(), Box<dyn std::error::Error>> {
        // On any handle: the reply to a query, and then each one that differs.
        let mut price = node.watch_key("boots".into());
        while let Some(entry) = price.next().await? {
            println!("boots cost {}", entry.value);
        }
        // On a node: a look at its own state, and every command from there on.
        let (state, mut feed) = node.follow(|map| format!("{map:?}")).await?;
        println!("{state}");
        loop {
            let committed = feed.next().await?;
            println!("entry {}: {:?}", committed.at.index, committed.command);
        }
    }
}

mod map_rename {
    use posthaste::machine::{Condition, Error, Handle, Operation, ReplicatedMap, Transaction};

    pub async fn rename(map: &Handle<ReplicatedMap<String, u64>>, from: String, to: String) -> Result<bool, Error> {
        let Some(entry) = map.get(from.clone()).await? else { return Ok(false) };
        let rename = Transaction::new()
            .when(Condition::Revision(from.clone(), entry.revision))
            .when(Condition::Absent(to.clone()))
            .then(Operation::Remove(from))
            .then(Operation::Put(to, entry.value));
        Ok(map.commit(rename).await?.succeeded)
    }
}

mod map_follow {
    use posthaste::machine::{Error, Handle, MapError, ReplicatedMap, prefix};

    pub async fn follow(map: &Handle<ReplicatedMap<String, String>>) -> Result<(), Error> {
        loop {
            let page = map.scan(prefix("services/"), 1_000).await?;
            println!("{:?}", page.entries);
            let mut watch = map.watch_changes(prefix("services/"), page.revision);
            loop {
                match watch.next().await {
                    Ok(changes) => println!("{changes:?}"),
                    Err(Error::Map(MapError::Compacted { .. } | MapError::FutureRevision { .. })) => break,
                    Err(error) => return Err(error),
                }
            }
        }
    }
}

mod map_register {
    use posthaste::machine::{Error, Handle, ReplicatedMap};
    use std::time::Duration;

    pub async fn register(map: &Handle<ReplicatedMap<String, String>>) -> Result<(), Error> {
        loop {
            let lease = map.grant_lease("services/shop".into(), Duration::from_secs(5)).await?;
            lease.insert("services/shop/http".into(), "10.0.0.7:80".into()).await?;
            lease.insert("services/shop/metrics".into(), "10.0.0.7:9090".into()).await?;
            lease.lost().await;
        }
    }
}

mod locks {
    //! Runs a job on one of several processes at a time. `NODE` is this one's number, and `MEMBERS` lists all addresses.

    use posthaste::machine::{Error, Handle, Lock, Operation, ReplicatedMap, replicate};
    use std::env::var;
    use std::time::Duration;

    type Map = ReplicatedMap<String, u64>;

    /// Counts upwards. The transaction fails if another process has got the lock meanwhile.
    pub async fn job(map: &Handle<Map>, lock: &Lock<String, u64>) -> Result<(), Error> {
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

    pub async fn take_turn(map: &Handle<Map>, number: u64) -> Result<(), Error> {
        let lock = map.lock("job".into(), number, Duration::from_secs(1)).await?;
        println!("node {number} holds token {}", lock.token());
        tokio::select! {
            result = job(map, &lock) => result,
            () = lock.lost() => Ok(()),
        }
    }

    #[tokio::main]
    pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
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
}

mod kv {
    // src/lib.rs
    use posthaste::machine::{CommandContext, Machine};
    use serde::{Deserialize, Serialize};

    #[derive(Default, Debug, Serialize, Deserialize)]
    pub struct Store(std::collections::BTreeMap<String, u64>);

    #[derive(Debug, Serialize, Deserialize)]
    pub enum Command {
        Put(String, u64),
        CompareAndSet(String, Option<u64>, u64),
        Delete(String),
    }

    impl Machine for Store {
        const NAME: &str = "kv";
        const VERSION: u8 = 2;
        type Command = Command;
        type Query = String;
        type Reply = Option<u64>;

        fn version_of(command: &Command) -> u8 {
            if matches!(command, Command::Delete(_)) { 2 } else { 1 }
        }

        fn apply(&mut self, _: CommandContext, command: Command) -> Option<u64> {
            match command {
                Command::Put(key, value) => self.0.insert(key, value),
                Command::CompareAndSet(key, expected, value) => match self.query(key.clone()) {
                    found if found == expected => self.0.insert(key, value),
                    found => found,
                },
                Command::Delete(key) => self.0.remove(&key),
            }
        }

        fn query(&self, key: String) -> Option<u64> {
            self.0.get(&key).copied()
        }
    }
}

mod tutorial_node {
    use crate::kv;
    // src/main.rs
    use posthaste::machine::replicate;

    #[tokio::main]
    pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let args: Vec<String> = std::env::args().skip(1).collect();
        let [data, me, members @ ..] = &args[..] else {
            return Err("usage: kv DIR NUMBER|ADDRESS MEMBER...".into());
        };
        let node = replicate::<kv::Store>(data);
        let node = node.secret(std::env::var("SECRET")?.parse()?);
        let node = match me.parse() {
            Ok(number) => node.founder(number, members),
            Err(_) => node.joining(me, members),
        };
        Err(node.start().await?.serve().await.into())
    }
}

use posthaste::machine::{ReplicatedMap, replicate};
use std::time::Duration;

type Outcome = Result<(), Box<dyn std::error::Error>>;

fn free_address() -> std::io::Result<[String; 1]> {
    Ok([std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string()])
}

#[tokio::main]
async fn main() -> Outcome {
    let pause = || tokio::time::sleep(Duration::from_millis(20));

    let prices = replicate::<ReplicatedMap<String, u64>>("prices").founder(1, &free_address()?).start().await?;
    prices.insert("boots".into(), 90).await?;
    assert!(map_rename::rename(&prices, "boots".into(), "shoes".into()).await?);
    assert_eq!(prices.get("shoes".into()).await?.map(|it| it.value), Some(90));
    tokio::select! {
        ended = locks::take_turn(&prices, 1) => panic!("the job has ended: {ended:?}"),
        () = async { while prices.get("count".into()).await.unwrap().is_none() { pause().await } } => {}
    }
    prices.shutdown().await?;

    let services = replicate::<ReplicatedMap<String, String>>("services").founder(1, &free_address()?).start().await?;
    tokio::select! {
        ended = map_follow::follow(&services) => panic!("the watch has ended: {ended:?}"),
        ended = map_register::register(&services) => panic!("the registration has ended: {ended:?}"),
        () = async { while services.range(.., 10).await.unwrap().len() < 2 { pause().await } } => {}
    }
    services.shutdown().await?;

    let address = free_address()?;
    let theatre = replicate::<embedding_machine::Theatre>("theatre").founder(1, &address).start().await?;
    assert_eq!(embedding_machine::book(&address).await?.as_deref(), Some("guest 1"));
    Ok(theatre.shutdown().await?)
}
