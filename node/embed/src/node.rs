//! Starts a node within the user's program, on real sockets and files.

use crate::handle::Handle;
use crate::machine::Machine;
use crate::typed::Typed;
use client::{Client, Cluster, ConnectError, NodeId, Options, Term};
use engine::storage::StorageError;
use server::security::{Secret, SecretError, Security};
use server::task::AbortOnDrop;
use server::{DataDirectory, NodeError, RunOptions, SetupError};
use std::marker::PhantomData;
use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};
use tokio::sync::oneshot;

/// How long a node may take to open its log, and then to be reached at its own address.
const OPEN_TIMEOUT: Duration = Duration::from_secs(600);
const NODE_PANICKED: &str = "the node has panicked";

/// Begins to configure a node of `M` that keeps its files in the directory `data`.
pub fn replicate<M: Machine>(data: impl Into<PathBuf>) -> Builder<M> {
    let options = RunOptions::default();
    Builder {
        data: data.into(),
        first_start: None,
        secret: None,
        listen: None,
        options,
        machine: PhantomData,
    }
}

/// A node that is not started yet. Without [`founder`](Self::founder) or [`joining`](Self::joining), its directory must
/// exist.
#[derive(Debug)]
#[must_use = "call `start`"]
pub struct Builder<M> {
    data: PathBuf,
    first_start: Option<FirstStart>,
    secret: Option<Secret>,
    listen: Option<String>,
    options: RunOptions,
    machine: PhantomData<fn() -> M>,
}

/// How a node without a directory becomes a member.
#[derive(Debug)]
enum FirstStart {
    Found { node: NodeId, founders: Vec<String> },
    Join { address: String, members: Vec<String> },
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
    /// The node has stopped.
    #[error(transparent)]
    Node(#[from] NodeError),
}

impl<M: Machine> Builder<M> {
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

    /// Secures a new node with the cluster's secret, which its directory keeps from then on.
    pub fn secret(self, secret: Secret) -> Self {
        Self { secret: Some(secret), ..self }
    }

    /// Listens at `address` instead of the member's own, such as `0.0.0.0:7400`.
    pub fn listen(self, address: &str) -> Self {
        Self { listen: Some(address.to_owned()), ..self }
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
        let (mut config, ports) = directory.into_ports(Box::pin(async { drop(stopped.await) }))?;
        config.listen = self.listen.unwrap_or(config.listen);
        let (end, mut ended) = oneshot::channel();
        let run = server::run_machine_with(config, ports, Typed::<M>::default(), self.options);
        let task = AbortOnDrop(tokio::spawn(async { drop(end.send(run.await)) }));
        let own = std::slice::from_ref(&identity.address);
        let options = Options {
            cluster: Some(identity.cluster),
            connect_timeout: OPEN_TIMEOUT,
            ..Options::default()
        };
        let client = tokio::select! {
            biased;
            ended = &mut ended => return Err(ended.expect(NODE_PANICKED).expect_err("nobody has stopped it").into()),
            client = connect(own, secrets.first(), options) => client?,
        };
        Ok(Node { handle: Handle::new(client)?, id: identity.node, stop, ended, _task: task })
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
        // The secret comes first, so that no interruption leaves a node that is open.
        if let Some(secret) = &self.secret {
            fs::create_dir_all(data)
                .map_err(|error| StartError::Directory { data: data.clone(), error })?;
            secret.keep(data)?;
        }
        match first_start {
            FirstStart::Found { node, founders } => {
                let founders = (1..).map(NodeId).zip(founders.iter().cloned()).collect();
                Ok(DataDirectory::init(data, M::NAME, *node, founders)?)
            }
            FirstStart::Join { address, members } => {
                let cluster = Handle::<M>::new(
                    connect(members, self.secret.as_ref(), Options::default()).await?,
                )?;
                Ok(DataDirectory::join(data, address, cluster.client()).await?)
            }
        }
    }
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

/// A running node. It dereferences to a [`Handle`] with the administrator's rights, which works whoever leads.
///
/// To drop it ends the node at once, as a crash would; [`stop`](Self::stop) ends it in good order.
#[derive(Debug)]
pub struct Node<M> {
    handle: Handle<M>,
    id: NodeId,
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<Result<(), NodeError>>,
    _task: AbortOnDrop,
}

impl<M> Deref for Node<M> {
    type Target = Handle<M>;

    fn deref(&self) -> &Handle<M> {
        &self.handle
    }
}

impl<M: Machine> Node<M> {
    /// This member's number.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The term in which this node leads, if it does. It may have been deposed without knowing yet, so pass the term on
    /// as a fencing token: no two leaders have the same, and a later one has a higher.
    #[must_use]
    pub fn leadership(&self) -> Option<Term> {
        self.leadership_in(&self.client().nodes())
    }

    /// Waits until [`leadership`](Self::leadership) differs from `known`, and returns it.
    pub async fn leadership_changed(&self, known: Option<Term>) -> Option<Term> {
        let mut view = self.client().nodes();
        while self.leadership_in(&view) == known {
            view = self
                .client()
                .nodes_changed(&view)
                .await
                .expect("this handle keeps the client open");
        }
        self.leadership_in(&view)
    }

    fn leadership_in(&self, view: &Cluster) -> Option<Term> {
        (view.leader == Some(self.id)).then_some(view.term)
    }

    /// Hands over leadership, answers the calls under way, and ends.
    ///
    /// # Errors
    /// The node had stopped before, for instance because its disk has failed.
    ///
    /// # Panics
    /// If the machine has panicked.
    pub async fn stop(self) -> Result<(), NodeError> {
        drop(self.stop);
        self.ended.await.expect(NODE_PANICKED)
    }

    /// Serves until the node cannot go on, and returns why.
    ///
    /// # Panics
    /// If the machine panics.
    pub async fn serve(self) -> NodeError {
        self.ended.await.expect(NODE_PANICKED).expect_err("nobody has stopped it")
    }
}
