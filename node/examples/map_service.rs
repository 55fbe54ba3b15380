//! A replicated map as a service: three nodes with files, and a client, over TCP.
//!
//! ```text
//! cargo run -p node --example map_service
//! ```
//!
//! `Map` is the only code that you have to write; any other [`StateMachine`] works the same way. `serve` is a whole
//! node: in a real program each machine runs one. `story` starts three in this process, and stops the leader.

use client::{MachineClient, Options};
use engine::ids::NodeId;
use engine::state_machine::{
    CommandContext, RestoreError, SnapshotReader, StateMachine, read_value,
};
use engine::wire;
use node::DataDirectory;
use std::collections::BTreeMap;
use std::error::Error;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

pub(crate) type Failure = Box<dyn Error + Send + Sync>;

/// Strings by name. A command sets a name's value and returns the previous one; a query returns the current one.
#[derive(Default)]
struct Map(BTreeMap<String, String>);

impl StateMachine for Map {
    type Reply = Option<String>;

    fn validate(&self, command: &[u8]) -> Result<(), Self::Reply> {
        let entry = wire::decode::<(String, String)>("an entry", command);
        entry.map(drop).map_err(|error| Some(error.to_string()))
    }

    fn apply(&mut self, _: CommandContext, command: &[u8]) -> Self::Reply {
        let (name, value) = wire::decode("an entry", command).ok()?;
        self.0.insert(name, value)
    }

    fn query(&self, query: &[u8]) -> Self::Reply {
        self.0.get(str::from_utf8(query).ok()?).cloned()
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.push(1);
        wire::encode_into(&(self.0.len() as u64), out);
        self.0.iter().for_each(|entry| wire::encode_into(&entry, out));
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        let mut reader = SnapshotReader::new(bytes, 1)?;
        self.0.clear();
        for _ in 0..reader.number(u64::MAX, "the number of entries")? {
            let (name, value) = reader.value("an entry")?;
            self.0.insert(name, value);
        }
        reader.finish()
    }

    fn write_reply(reply: &Self::Reply, out: &mut Vec<u8>) {
        wire::encode_into(reply, out);
    }

    fn read_reply(bytes: &mut &[u8]) -> Result<Self::Reply, RestoreError> {
        read_value(bytes, "a value")
    }
}

/// Runs the node of this directory until `stop` completes.
async fn serve(directory: DataDirectory, stop: oneshot::Receiver<()>) -> Result<(), Failure> {
    let shutdown = Box::pin(async { drop(stop.await) });
    let (config, ports) = directory.into_ports(shutdown)?;
    node::run_machine(config, ports, Map::default()).await?;
    Ok(())
}

/// A node of this process.
struct Node {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), Failure>>,
}

impl Node {
    fn start(directory: DataDirectory) -> Self {
        let (stop, stopped) = oneshot::channel();
        Self { stop, task: tokio::spawn(serve(directory, stopped)) }
    }

    async fn stop(self) -> Result<(), Failure> {
        drop(self.stop);
        self.task.await?
    }
}

async fn set(client: &mut MachineClient<Map>, name: &str, value: &str) -> Result<(), Failure> {
    let before = client.command(&wire::encode(&(name, value))).await?.reply;
    println!("{name} = {value}, before: {before:?}");
    Ok(())
}

/// Runs three nodes at these addresses. Returns the final value in the map.
pub(crate) async fn story(addresses: &[String]) -> Result<Option<String>, Failure> {
    let home = tempfile::tempdir()?;
    let data = |node: NodeId| home.path().join(node.to_string());
    let founders: Vec<_> = (1..).map(NodeId).zip(addresses.iter().cloned()).collect();
    let mut nodes = BTreeMap::new();
    for (node, _) in &founders {
        // Only at a node's first start; later starts use `DataDirectory::open`, as below.
        let directory = DataDirectory::init(&data(*node), "map", *node, founders.clone())?;
        nodes.insert(*node, Node::start(directory));
    }

    let mut client = MachineClient::connect(addresses, Options::default()).await?;
    set(&mut client, "boots", "brown").await?;

    let leader = client.leader().ok_or("whoever answered leads")?;
    println!("Node {leader} leads, and is stopped.");
    nodes.remove(&leader).ok_or("it runs")?.stop().await?;
    set(&mut client, "boots", "black").await?;

    println!("Node {leader} starts again, from its directory.");
    nodes.insert(leader, Node::start(DataDirectory::open(&data(leader))?));
    let boots = client.query(b"boots").await?.reply;
    println!("boots: {boots:?}");

    client.close().await?;
    for node in nodes.into_values() {
        node.stop().await?;
    }
    Ok(boots)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    if cfg!(feature = "sim") {
        return Err("this example uses real sockets; run it without `--features sim`".into());
    }
    let boots = story(&[7411, 7412, 7413].map(|port| format!("127.0.0.1:{port}"))).await?;
    assert_eq!(boots.as_deref(), Some("black"));
    Ok(())
}
