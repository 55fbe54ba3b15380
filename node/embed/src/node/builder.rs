//! Prepares a node's directory and its machine's store, and starts both.

use super::running::{LOCAL_READS_MAX, NODE_PANICKED, Node};
use crate::disk::{DiskMachine, StoreError};
use crate::handle::Handle;
use crate::host::backend::Encoded;
use crate::host::{Bounds, Build, Hosted};
use crate::replicable::Replicable;
use crate::storage::{self, Place, Storage};
use bytes::Bytes;
use client::{Client, ConnectError, MachineName, NodeId, Options};
use engine::backup::check_with_state;
use engine::storage::StorageError;
use engine::time::Micros;
use server::claims::OtherMachine;
use server::security::{Secret, SecretError, Security};
use server::task::AbortOnDrop;
use server::{DataDirectory, NodeError, RunOptions, SetupError, memory};
use std::fs::{self, File};
use std::io::{self, Read};
use std::marker::PhantomData;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, oneshot};

/// How long a node may take to open its log, and then to be reached at its own address.
const OPEN_TIMEOUT: Duration = Duration::from_secs(600);
const ELECTION_TIMEOUTS: RangeInclusive<Duration> =
    Duration::from_millis(10)..=Duration::from_secs(60);
/// The directory of a machine's store, within its node's.
const STORE_DIRECTORY: &str = "state";

/// Begins to configure a node of `M` that keeps its files in the directory `data`.
pub fn replicate<M: Replicable>(data: impl Into<PathBuf>) -> Builder<M> {
    let options = RunOptions::default();
    Builder {
        data: data.into(),
        first_start: None,
        secret: None,
        listen: None,
        election_timeout: None,
        options,
        machine: PhantomData,
    }
}

/// A node that is not started yet. Without [`founder`](Self::founder), [`joining`](Self::joining) or
/// [`restoring`](Self::restoring), its directory must exist.
#[derive(Debug)]
#[must_use = "call `start`"]
pub struct Builder<M> {
    data: PathBuf,
    first_start: Option<FirstStart>,
    secret: Option<Secret>,
    listen: Option<String>,
    election_timeout: Option<Duration>,
    options: RunOptions,
    machine: PhantomData<fn() -> M>,
}

/// How a node without a directory becomes a member.
#[derive(Debug)]
enum FirstStart {
    Found { node: NodeId, founders: Vec<String> },
    Join { address: String, members: Vec<String> },
    Restore { address: String, backup: PathBuf },
}

/// Why a node has not started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The directory cannot be made or opened.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// The directory for the secret cannot be made.
    #[error("cannot make {}: {error}", data.display())]
    Directory {
        /// The data directory.
        data: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The secret cannot be kept, or is not the directory's.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// A secret was given for a node that was made without one.
    #[error("{} belongs to an open cluster; start it without a secret, or see `posthasted secure --help`", .0.display())]
    NotSecured(PathBuf),
    /// No member answers.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The cluster replicates another machine.
    #[error(transparent)]
    Cluster(#[from] crate::Error),
    /// The election timeout is out of range.
    #[error("the election timeout is {0:?}; give one from 10 ms to 60 s")]
    ElectionTimeout(Duration),
    /// The directory belongs to another machine.
    #[error(transparent)]
    OtherMachine(#[from] OtherMachine),
    /// The backup cannot be restored.
    #[error("cannot restore {}: {error}", backup.display())]
    Backup {
        /// The file of the backup.
        backup: PathBuf,
        /// What is wrong.
        error: StoreError,
    },
    /// The machine's store cannot be opened.
    #[error(
        "cannot open the store in {}: {error}; if it is damaged, delete that directory, and the node builds it again",
        directory.display()
    )]
    Store {
        /// The directory of the store.
        directory: PathBuf,
        /// What the machine has returned.
        error: StoreError,
    },
    /// The machine has failed on what the directory holds.
    #[error("{0}")]
    Machine(String),
    /// The node has stopped.
    #[error(transparent)]
    Node(#[from] NodeError),
}

impl<M: Replicable> Builder<M> {
    /// If the directory holds no node yet, founds a cluster as member number `node`, counted from 1. `founders` has the
    /// `host:port` of each, in the order of their numbers, and is the same on all.
    pub fn founder(self, node: u64, founders: &[String]) -> Self {
        let first_start = FirstStart::Found { node: NodeId(node), founders: founders.to_vec() };
        Self { first_start: Some(first_start), ..self }
    }

    /// If the directory holds no node yet, joins the cluster of `members` as a new member at `address`.
    pub fn joining(self, address: &str, members: &[String]) -> Self {
        let first_start =
            FirstStart::Join { address: address.to_owned(), members: members.to_vec() };
        Self { first_start: Some(first_start), ..self }
    }

    /// If the directory holds no node yet, makes a new cluster of one node at `address` from a backup. Others then join
    /// it. The backup of a secured cluster needs a [`secret`](Self::secret); with the old one, the old passes fit.
    pub fn restoring(self, address: &str, backup: impl Into<PathBuf>) -> Self {
        let first_start =
            FirstStart::Restore { address: address.to_owned(), backup: backup.into() };
        Self { first_start: Some(first_start), ..self }
    }

    /// Secures a new node with the cluster's secret, which its directory keeps from then on.
    pub fn secret(self, secret: Secret) -> Self {
        Self { secret: Some(secret), ..self }
    }

    /// Listens at `address` instead of the member's own, such as `0.0.0.0:7400`.
    pub fn listen(self, address: &str) -> Self {
        Self { listen: Some(address.to_owned()), ..self }
    }

    /// Waits at least this long for a silent leader, and twice as long for its stalled disk: from 10 ms to 60 s, and the
    /// same on all nodes. The default is 150 ms, and grows with the round trip.
    pub fn election_timeout(self, timeout: Duration) -> Self {
        Self { election_timeout: Some(timeout), ..self }
    }

    /// Takes the time from these NTP servers instead of the members' wall clocks.
    pub fn time_servers(mut self, servers: &[String]) -> Self {
        self.options.time_servers = servers.to_vec();
        self
    }

    /// Starts the node as a task of the current tokio runtime, and returns when it has opened its log and listens. It
    /// does not wait for a leader.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(mut self) -> Result<Node<M>, StartError> {
        if let Some(timeout) = self.election_timeout.filter(|it| !ELECTION_TIMEOUTS.contains(it)) {
            return Err(StartError::ElectionTimeout(timeout));
        }
        let directory = self.open_directory().await?;
        let identity = directory.identity().clone();
        let mut addresses = vec![identity.address.clone()];
        addresses.extend(
            identity
                .members
                .iter()
                .map(|(_, address)| address.clone())
                .filter(|it| *it != identity.address),
        );
        let secrets = Secret::all_of(&self.data)?;
        if let Some(secret) = secrets.first() {
            secret.keep_pass(&self.data, addresses)?;
            let security = Security::of_all(&secrets, &identity, Secret::is_gradual(&self.data))?;
            self.options.security = Some(security.kept_in(&self.data));
        }
        let (stop, stopped) = oneshot::channel();
        let (mut config, mut ports) =
            directory.into_ports(Box::pin(async { drop(stopped.await) }))?;
        config.listen = self.listen.unwrap_or(config.listen);
        if let Some(micros) = self.election_timeout.map(|timeout| timeout.as_micros() as u64) {
            (config.election_timeout, config.heartbeat_interval) =
                (Micros(micros), Micros(micros / 5));
        }
        if let Some((bytes, _)) = memory::effective_memory_limit(&memory::SystemMemory) {
            memory::shrink_buffers_to_fit(&mut config, bytes);
        }
        ports.claims.check_machine(&MachineName::of::<Hosted<M>>())?;
        let (machine, closed) =
            start_machine::<M>(self.data.join(STORE_DIRECTORY), ports.waker()).await?;
        let (link, monitor) = (machine.link(), ports.monitor());
        let (end, mut ended) = oneshot::channel();
        let run = server::run_machine_with(config, ports, machine, self.options);
        let task = AbortOnDrop(tokio::spawn(async {
            let result = run.await;
            let _ = closed.await;
            drop(end.send(result));
        }));
        let own = std::slice::from_ref(&identity.address);
        let options = Options {
            cluster: Some(identity.cluster),
            connect_timeout: OPEN_TIMEOUT,
            ..Options::default()
        };
        let client = tokio::select! {
            biased;
            ended = &mut ended => {
                let error = ended.expect(NODE_PANICKED).expect_err("nobody has stopped it");
                return Err(link.exchange().failure.take().map_or(error.into(), StartError::Machine));
            }
            client = connect(own, secrets.first(), options) => client?,
        };
        let (handle, local_reads) =
            (Handle::new(client)?, Arc::new(Semaphore::new(LOCAL_READS_MAX)));
        Ok(Node { handle, id: identity.node, link, local_reads, monitor, stop, ended, _task: task })
    }

    async fn open_directory(&self) -> Result<DataDirectory, StartError> {
        let data = &self.data;
        let first_start = match (DataDirectory::open(data), &self.first_start) {
            (Ok(directory), _) => {
                if let Some(secret) = &self.secret {
                    Secret::of(data)?.ok_or_else(|| StartError::NotSecured(data.clone()))?;
                    secret.keep(data)?;
                }
                return Ok(directory);
            }
            (Err(error), Some(first_start)) if holds_no_node(&error) => first_start,
            (Err(error), _) => return Err(error.into()),
        };
        match first_start {
            FirstStart::Restore { address, backup } => {
                let (data, secret, address, file) =
                    (data.clone(), self.secret.clone(), address.clone(), backup.clone());
                let restored = tokio::task::spawn_blocking(move || {
                    restore::<M>(&data, secret.as_ref(), &address, &file)
                });
                restored
                    .await
                    .expect(NODE_PANICKED)
                    .map_err(|error| StartError::Backup { backup: backup.clone(), error })
            }
            FirstStart::Found { node, founders } => {
                keep_secret(data, self.secret.as_ref())?;
                let founders = (1..).map(NodeId).zip(founders.iter().cloned()).collect();
                Ok(DataDirectory::init(data, M::Store::NAME, *node, founders)?)
            }
            FirstStart::Join { address, members } => {
                keep_secret(data, self.secret.as_ref())?;
                let cluster = Handle::<M>::new(
                    connect(members, self.secret.as_ref(), Options::default()).await?,
                )?;
                Ok(DataDirectory::join(data, address, cluster.client()).await?)
            }
        }
    }
}

/// The secret comes before the node, so that no interruption leaves one that is open.
fn keep_secret(data: &Path, secret: Option<&Secret>) -> Result<(), StartError> {
    let Some(secret) = secret else { return Ok(()) };
    fs::create_dir_all(data)
        .map_err(|error| StartError::Directory { data: data.to_owned(), error })?;
    Ok(secret.keep(data)?)
}

/// Checks the whole backup before anything is written.
fn restore<M: Replicable>(
    data: &Path,
    secret: Option<&Secret>,
    address: &str,
    backup: &Path,
) -> Result<DataDirectory, StoreError> {
    let reader = || {
        File::open(backup).map(|file| {
            move |len: usize| {
                let mut bytes = Vec::new();
                (&file).take(len as u64).read_to_end(&mut bytes).map(|_| Bytes::from(bytes))
            }
        })
    };
    let (contents, state) = check_with_state(reader()?, drop)?;
    let (own, found) =
        (MachineName::of::<Hosted<M>>(), state.custom_machine().unwrap_or(&MachineName::Queues));
    if *found != own {
        return Err(format!("it is a backup of {found}, and this program replicates {own}").into());
    }
    if state.has_users() && secret.is_none() {
        return Err("it is a backup of a secured cluster; give a secret".into());
    }
    keep_secret(data, secret)?;
    DataDirectory::restore(data, address, (&contents.header, &own), reader()?)
}

/// Opens the machine's store on the thread that will work on it. The receiver completes when the store is closed.
async fn start_machine<M: Replicable>(
    directory: PathBuf,
    wake: Arc<Notify>,
) -> Result<(Hosted<M>, oneshot::Receiver<()>), StartError> {
    let ((open, opened), (close, closed), place) =
        (oneshot::channel(), oneshot::channel(), directory.clone());
    let work = move || {
        let opening = || -> Result<_, StoreError> {
            let lock = M::KEEPS_STATE.then(|| storage::lock(&place)).transpose()?;
            let backend =
                Box::new(Encoded(M::Store::open(Storage(Place::Directory(place.clone())))?));
            Ok((Hosted::<M>::new(backend, Build::of::<M>(), Bounds::DEFAULT)?, lock))
        };
        match opening() {
            Ok((machine, _lock)) => {
                let link = machine.link();
                drop(open.send(Ok(machine)));
                link.serve(|| wake.notify_one());
            }
            Err(error) => drop(open.send(Err(error))),
        }
        drop(close);
    };
    let opened = match std::thread::Builder::new().name("machine".to_owned()).spawn(work) {
        Ok(_) => opened.await.unwrap_or_else(|_| Err("it panicked".into())),
        Err(error) => Err(error.into()),
    };
    Ok((opened.map_err(|error| StartError::Store { directory, error })?, closed))
}

fn holds_no_node(error: &SetupError) -> bool {
    matches!(
        error,
        SetupError::Missing { .. } | SetupError::Storage { error: StorageError::NoIdentity, .. }
    )
}

/// Connects as the administrator.
async fn connect(
    addresses: &[String],
    secret: Option<&Secret>,
    options: Options,
) -> Result<Client, StartError> {
    Ok(match secret {
        Some(secret) => {
            Client::connect_as(secret.administrator(addresses.to_vec())?, options).await?
        }
        None => Client::connect(addresses, options).await?,
    })
}
