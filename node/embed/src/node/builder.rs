//! Configures a node, and starts it.

use super::error::StartError;
use super::lifecycle::Launched;
#[cfg(not(feature = "sim"))]
use super::real::launch;
use super::running::Node;
use super::settings::{FirstStart, Settings};
#[cfg(feature = "sim")]
use super::simulated::launch;
use crate::disk::DiskMachine;
use crate::handle::Handle;
use crate::host::Build;
use crate::map::declare_key_type;
use crate::replicable::Replicable;
use client::{Client, NodeId};
use engine::replica::OpenError;
use engine::state_machine::RestoreError;
use server::NodeError;
use server::monitor::Phase;
use server::security::Secret;
use server::task::AbortOnDrop;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;
use tokio::time::timeout;

/// How long a start waits until the node can be reached at its own address.
const SELF_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const SOLE_UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);

/// Begins to configure a node of `M` that keeps its files in the directory `data`.
///
/// # Example
/// The first of three initial members. The other two run the same with their own numbers and directories.
///
/// ```no_run
/// use posthaste::machine::{ReplicatedList, replicate};
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let members = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"].map(String::from);
/// let node = replicate::<ReplicatedList<String>>("data/1").founder(1, &members).start().await?;
/// node.push_back("first".to_owned()).await?;
/// node.shutdown().await?;
/// # Ok(())
/// # }
/// ```
pub fn replicate<M: Replicable>(data: impl Into<PathBuf>) -> Builder<M> {
    Builder(Settings { data: data.into(), ..Settings::default() }, PhantomData)
}

/// A node that is not started yet. Without [`founder`](Self::founder), [`joining`](Self::joining) or
/// [`restoring`](Self::restoring), its directory must exist.
#[derive(Debug)]
#[must_use = "call `start`"]
pub struct Builder<M>(Settings, PhantomData<fn() -> M>);

impl<M: Replicable> Builder<M> {
    /// If the directory holds no node yet, bootstraps a cluster as member number `node`, counted from 1. `founders` has
    /// the `host:port` of each, in the order of their numbers, and is the same on all. The cluster serves once all of them
    /// have been up together. If it exists already, the node joins it under a new number, in place of its former self.
    /// At later starts, a changed address says that this member has moved.
    pub fn founder(mut self, node: u64, founders: &[String]) -> Self {
        self.0.first_start = Some(FirstStart::Found {
            node: NodeId(node),
            founders: (1..).map(NodeId).zip(founders.to_vec()).collect(),
        });
        self
    }

    /// If the directory holds no node yet, joins the cluster of `members` as a new member at `address`.
    pub fn joining(mut self, address: &str, members: &[String]) -> Self {
        self.0.first_start =
            Some(FirstStart::Join { address: address.to_owned(), members: members.to_vec() });
        self
    }

    /// With [`joining`](Self::joining): gets the log, and does not vote until it is promoted.
    pub fn learner(mut self) -> Self {
        self.0.is_learner = true;
        self
    }

    /// If the directory holds no node yet, makes a new cluster of one node at `address` from a backup. Others then join
    /// it. The backup of a secured cluster needs a [`secret`](Self::secret); with the old one, the old passes fit.
    pub fn restoring(mut self, address: &str, backup: impl Into<PathBuf>) -> Self {
        self.0.first_start =
            Some(FirstStart::Restore { address: address.to_owned(), backup: backup.into() });
        self
    }

    /// With [`restoring`](Self::restoring): starts terms and a map's revisions at `epoch` times 10^15, instead of
    /// at the time in microseconds. Use it if the clock is wrong. It must exceed the epoch of all earlier tokens, and be
    /// at most 9,000.
    pub fn fencing_epoch(mut self, epoch: u16) -> Self {
        self.0.fencing_epoch = Some(epoch);
        self
    }

    /// Secures a new node with the cluster's secret, which its directory keeps from then on.
    pub fn secret(mut self, secret: Secret) -> Self {
        self.0.secret = Some(secret);
        self
    }

    /// Lets a node without a [`secret`](Self::secret) listen beyond loopback, where anyone who can reach it has full
    /// access. Use it only on a trusted network.
    pub fn insecure(mut self) -> Self {
        self.0.is_insecure = true;
        self
    }

    /// Says that an existing node has moved to `address`. It remembers that, and the cluster adopts it.
    pub fn address(mut self, address: &str) -> Self {
        self.0.address = Some(address.to_owned());
        self
    }

    /// Listens at `address` instead of the member's own, such as `0.0.0.0:7400`.
    pub fn listen(mut self, address: &str) -> Self {
        self.0.listen = Some(address.to_owned());
        self
    }

    /// Waits at least this long for a silent leader, and twice as long for its stalled disk: from 10 ms to 60 s, and the
    /// same on all nodes. The default is 150 ms, and grows with the round trip.
    pub fn election_timeout(mut self, timeout: Duration) -> Self {
        self.0.election_timeout = Some(timeout);
        self
    }

    /// When one call of the machine takes this long, the node turns unready and hands over leadership: from 100 ms to a
    /// day, and 5 s by default.
    pub fn stall_timeout(mut self, timeout: Duration) -> Self {
        self.0.stall_timeout = Some(timeout);
        self
    }

    /// Leadership goes to the healthy node with the highest priority. The default is 0.
    pub fn priority(mut self, priority: u8) -> Self {
        self.0.priority = Some(priority);
        self
    }

    /// Lets the leader answer queries without asking a quorum, if no two clocks differ in rate by more than `drift_ppm`
    /// parts per million: from 1 to 100,000.
    pub fn read_leases(mut self, drift_ppm: u32) -> Self {
        self.0.read_lease_drift_ppm = Some(drift_ppm);
        self
    }

    /// Takes a snapshot after this many bytes of log, or after as many as the last snapshot had: from 1 MiB.
    pub fn snapshot_log_bytes(mut self, bytes: u64) -> Self {
        self.0.snapshot_log_bytes = Some(bytes);
        self
    }

    /// The memory from which buffers and the limit on the state are derived: from 128 MiB, and by default all that the
    /// process may use.
    pub fn memory_bytes(mut self, bytes: u64) -> Self {
        self.0.memory_bytes = Some(bytes);
        self
    }

    /// The I/O threads for connections, up to 64. The default follows the cores, as for `posthasted`.
    pub fn threads(mut self, count: usize) -> Self {
        self.0.threads = Some(count);
        self
    }

    /// Takes the time from these NTP servers instead of the members' wall clocks.
    pub fn time_servers(mut self, servers: &[String]) -> Self {
        self.0.time_servers = servers.to_vec();
        self
    }

    /// Starts the node on threads of its own, and returns when it listens. It waits neither for a leader nor for the other
    /// initial members. The node's client is a task of the current tokio runtime.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(self) -> Result<Node<M>, StartError> {
        const { assert!(M::Store::VERSION >= 1, "VERSION counts from 1") };
        let (node, client, declaring) = start_boxed(self.0, Build::of::<M>()).await?;
        Ok(Node::new(node, Handle::new(client)?, declaring))
    }
}

type Started = Result<(Launched, Client, Option<AbortOnDrop>), StartError>;

/// A future is compiled in the crate that polls it, unless it is boxed. So this keeps the engine out of the user's crate.
#[inline(never)]
fn start_boxed(settings: Settings, build: Build) -> Pin<Box<dyn Future<Output = Started> + Send>> {
    Box::pin(start(settings, build))
}

async fn start(settings: Settings, build: Build) -> Started {
    settings.check()?;
    let (node, endpoint) = launch(settings, build).await?;
    let phase =
        node.lifecycle.monitor.phase().wait_for(|it| (it != Phase::Opening).then_some(it)).await;
    if phase == Phase::Stopped {
        return Err(why_stopped(&node, build).await);
    }
    let (address, client) = (endpoint.addresses[0].clone(), endpoint.client(build.machine_name())?);
    let has_failed = async || {
        match build.hooks {
            // A custom machine may fail in the replay of the log.
            None => drop(node.lifecycle.ended().await),
            Some(_) => std::future::pending().await,
        }
    };
    if phase != Phase::Bootstrapping
        && tokio::select! {
            biased;
            () = has_failed() => return Err(why_stopped(&node, build).await),
            result = timeout(SELF_CONNECT_TIMEOUT, connected(&client)) => result.is_err(),
        }
    {
        tracing::warn!(
            "node {} cannot be reached at its address {address}; if it has moved, start it with `address`",
            node.lifecycle.id.get()
        );
    }
    let Some(hooks) = build.hooks else { return Ok((node, client, None)) };
    // A restored map leaves its old tokens behind only with the newest version, which a single member agrees on at once.
    if node.lifecycle.id.get() != NodeId(1) && client.admin().nodes().nodes.len() == 1 {
        let agreed = node.link.agreed_version.wait_for(|it| (it == build.version).then_some(()));
        let _in_time = timeout(SOLE_UPGRADE_TIMEOUT, agreed).await;
    }
    let declaring = declare_key_type(&client, node.lifecycle.id.clone(), (hooks.key_shape)()).await;
    Ok((node, client, declaring))
}

async fn why_stopped(node: &Launched, build: Build) -> StartError {
    let error = node.lifecycle.take_result().await.expect_err("nobody has stopped it");
    let mut exchange = node.link.exchange();
    // The engine's own formats have versions too.
    let is_machine = exchange.has_newer_snapshot || build.keeps_state;
    let failure = exchange.failure.take().or(newer_version(&error, build).filter(|_| is_machine));
    failure.map_or(error.into(), StartError::Machine)
}

/// Names both versions if a snapshot or a checkpoint is from a newer build.
fn newer_version(error: &NodeError, Build { version: own, .. }: Build) -> Option<String> {
    let NodeError::Open(OpenError::Restore(RestoreError::Version { version })) = error else {
        return None;
    };
    (*version > own).then(|| {
        format!(
            "the members agree on version {version} of the state machine, and this build has version {own}; upgrade \
             this node"
        )
    })
}

async fn connected(client: &Client) {
    let mut view = client.admin().nodes();
    while view.cluster.is_none()
        && let Ok(next) = client.admin().nodes_changed(&view).await
    {
        view = next;
    }
}
