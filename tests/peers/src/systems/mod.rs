//! The systems under test. Each module starts three servers with one replicated queue, and adapts their client library.

#[cfg(feature = "etcd")]
mod etcd;
mod nats;
mod posthaste;
mod rabbitmq;
mod valkey;

use crate::cluster::{Cluster, output_of};
use crate::sample::Metrics;
use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use std::path::PathBuf;
use std::process::Command;

const QUEUE: &str = "bench";
/// The most messages of one receive.
const BATCH: usize = 256;

pub struct Message {
    pub number: u64,
    pub body: Vec<u8>,
}

/// Nodes are numbered from 0.
#[async_trait(?Send)]
pub trait System {
    /// The node that leads the queue, before any fault.
    async fn leader(&self) -> Result<usize>;
    /// The number of stored messages.
    async fn count(&self, node: usize) -> Result<u64>;
    async fn producer(&self, node: usize) -> Result<Box<dyn Producer>>;
    async fn consumer(&self, node: usize) -> Result<Box<dyn Consumer>>;
    /// Counters with which the servers explain their own latency.
    fn diagnostics(&self) -> Result<Metrics> {
        Ok(Metrics::new())
    }
    fn restartable(&self) -> Option<&dyn Restartable> {
        None
    }
}

pub trait Restartable {
    /// Starts a node on its existing data.
    fn start_node(&self, cluster: &mut Cluster, node: usize) -> Result<()>;
    /// Fails unless `node` stores every message that `other` does.
    fn check_caught_up(&self, node: usize, other: usize) -> Result<()>;
}

#[async_trait(?Send)]
pub trait Producer {
    /// Returns when the system has confirmed that the message is replicated.
    async fn send(&self, message: Message) -> Result<()>;
}

pub type Handler<'a> = &'a mut dyn FnMut(&[u8]) -> Result<()>;

#[async_trait(?Send)]
pub trait Consumer {
    /// Waits for messages, and handles each body. Their acknowledgement may still be in flight when it returns.
    async fn receive(&mut self, handle: Handler<'_>) -> Result<()>;
    /// Waits until the server has processed all acknowledgements.
    async fn flush(&mut self) -> Result<()>;
}

#[derive(Clone, Copy)]
pub enum Kind {
    Posthaste,
    Nats { syncs: bool },
    RabbitMq,
    Valkey,
    Etcd,
}

/// An item of `--systems`.
#[derive(Clone)]
pub struct Subject {
    pub kind: Kind,
    name: String,
    program: PathBuf,
}

impl std::str::FromStr for Subject {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (name, program) = text.split_once('=').unzip();
        let (kind, default) = match name.unwrap_or(text) {
            "posthaste" => (Kind::Posthaste, "posthasted"),
            "nats" => (Kind::Nats { syncs: false }, "nats-server"),
            "nats-sync" => (Kind::Nats { syncs: true }, "nats-server"),
            "rabbitmq" => (Kind::RabbitMq, "rabbitmq-server"),
            "valkey" => (Kind::Valkey, "valkey-server"),
            "etcd" if cfg!(feature = "etcd") => (Kind::Etcd, "etcd"),
            "etcd" => bail!("this build has no etcd client; build with `--features etcd`"),
            _ => bail!("expected posthaste, nats, nats-sync, rabbitmq, valkey or etcd"),
        };
        Ok(Self { kind, name: text.into(), program: program.unwrap_or(default).into() })
    }
}

impl Subject {
    /// Its name and version. Fails if the server is not installed.
    pub fn label(&self) -> Result<String> {
        let output = match self.kind {
            Kind::RabbitMq => rabbitmq::version(&self.program),
            _ => output_of(Command::new(&self.program).arg("--version")),
        };
        let output = output.with_context(|| {
            format!("{} is unavailable; add its server to PATH, or give NAME=PROGRAM", self.name)
        })?;
        let version =
            output.split(|it: char| it != '.' && !it.is_ascii_digit()).find(|it| it.contains('.'));
        Ok(format!("{} {}", self.name, version.unwrap_or("of unknown version")))
    }

    /// Returns when the queue exists and is replicated.
    pub async fn start(&self, cluster: &mut Cluster) -> Result<Box<dyn System>> {
        Ok(match self.kind {
            Kind::Posthaste => Box::new(posthaste::start(&self.program, cluster).await?),
            Kind::Nats { syncs } => Box::new(nats::start(&self.program, cluster, syncs).await?),
            Kind::RabbitMq => Box::new(rabbitmq::start(&self.program, cluster).await?),
            Kind::Valkey => Box::new(valkey::start(&self.program, cluster).await?),
            #[cfg(feature = "etcd")]
            Kind::Etcd => Box::new(etcd::start(&self.program, cluster).await?),
            #[cfg(not(feature = "etcd"))]
            Kind::Etcd => unreachable!("parsing refuses it"),
        })
    }
}
