//! Gets an identity for a node with an empty directory: repeats the roll call, and does what `decision` says.
//!
//! Uses only sockets, timers and a [`MetadataStore`], so the simulator runs it too. Next: `empty_directory` for real files.

use super::copy::Offer;
use super::decision::{Decision, InitialState, Observation, Plan, Reply, WaitReason};
use super::error::SetupError;
use super::roll_call::{Role, RollCall};
use crate::Failure;
use crate::disk::claims::{ClaimError, DirectoryIdRegistry, MetadataStore};
use crate::error::NodeError;
use crate::locked::Locked;
use crate::net::listener;
use crate::security::{Secret, SecretError};
use client::{Client, Options};
use engine::ids::ClusterId;
use engine::raft::{ChangeRequest, Step};
use engine::state_machine::MachineName;
use engine::storage::Identity;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Kept stable for existing log filters.
const LOG_TARGET: &str = "node::cli::roll_call";
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often unchanged reasons for waiting are logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// What a node with an empty directory has to write there.
#[derive(Debug)]
pub enum Admission {
    /// An empty log, as an initial member or as one that has joined.
    Member(Identity),
    /// The data that it has offered, as a new cluster that the others will join. If that is incomplete, nobody restores.
    Restore,
}

/// A node that has a directory id, but no identity.
#[derive(Debug)]
pub struct FirstStart {
    roll_call: RollCall,
    secrets: Vec<Secret>,
}

impl FirstStart {
    /// Resumes an earlier first start in `store`, if there was one.
    pub fn new(plan: Plan, store: MetadataStore) -> Result<Self, SetupError> {
        let identity = plan.provisional_identity();
        let (ids, claim) = match DirectoryIdRegistry::provisional(store, &identity) {
            // The id is bound to a node only after the identity is written.
            Err(ClaimError::Damaged { file, .. }) => return Err(SetupError::IdentityLost { file }),
            opened => opened?,
        };
        let role = Locked::new(Role::new(identity, &[]).expect("there are no keys to make"));
        let (offer, callers, new_caller, secrets) = Default::default();
        Ok(Self {
            roll_call: RollCall { plan, claim, ids, role, offer, callers, new_caller },
            secrets,
        })
    }

    /// The first of `secrets` is the active one. An unsecured cluster has none.
    pub fn with_secrets(self, secrets: &[Secret]) -> Result<Self, SecretError> {
        let role = Role::new(self.roll_call.plan.provisional_identity(), secrets)?;
        *self.roll_call.role.lock() = role;
        Ok(Self { secrets: secrets.to_vec(), ..self })
    }

    /// Listens, and returns a future that waits for as long as it takes. `offer` gives the data that this node can
    /// restore.
    pub async fn listen<O: FnMut() -> Option<Offer>>(
        self,
        listen: Option<&str>,
        options: Options,
        mut offer: O,
    ) -> Result<impl Future<Output = Result<Admission, SetupError>> + use<O>, NodeError> {
        let Self { roll_call, secrets } = self;
        let own = roll_call.plan.provisional_identity();
        let listener = listener::bind(listen.unwrap_or(&own.address)).await?;
        // Nobody may get a statement without it.
        *roll_call.offer.lock() = offer();
        let options =
            Options { connect_timeout: CONNECT_TIMEOUT, timeout: CALL_TIMEOUT, ..options };
        let applicant = Applicant { roll_call: Arc::new(roll_call), own, secrets, options };
        Ok(Box::pin(async move {
            let roll_call = &applicant.roll_call;
            let admission = tokio::select! {
                biased;
                admission = applicant.wait_for_admission(offer) => admission,
                never = roll_call.answer_all(listener) => match never {},
            };
            match &admission {
                Admission::Member(founder) if founder.is_founder() => {
                    roll_call.ids.hand_over(founder)?
                }
                Admission::Member(_) | Admission::Restore => roll_call.ids.forget_peers()?,
            }
            Ok(admission)
        }))
    }
}

struct Applicant {
    roll_call: Arc<RollCall>,
    /// The provisional identity.
    own: Identity,
    secrets: Vec<Secret>,
    options: Options,
}

/// A running cluster, and at how many listed addresses it has answered.
struct Discovered {
    client: Client,
    cluster: ClusterId,
    reached: usize,
}

impl Applicant {
    async fn wait_for_admission(&self, mut offer: impl FnMut() -> Option<Offer>) -> Admission {
        let RollCall { plan, .. } = &*self.roll_call;
        tracing::info!(target: LOG_TARGET, "first start at {}: the data directory has no node, so the listed members are asked", self.own.address);
        let (mut logged, mut repeat_at) = (Vec::new(), Instant::now() + LOG_INTERVAL);
        // A running cluster of which this node may be an initial member, and in whose name it asks.
        let mut running = None;
        loop {
            let offer = offer();
            *self.roll_call.offer.lock() = offer;
            let accepted = self.roll_call.ids.accepted();
            let round = self.roll_call.round().await;
            // A directory that has called meanwhile may have a better offer, and be about to restore it.
            if plan.initial != InitialState::Empty && self.roll_call.ids.accepted() != accepted {
                continue;
            }
            let found = match plan.decide(&round, running) {
                Decision::Bootstrap(cluster) => {
                    return Admission::Member(plan.identity_in(cluster));
                }
                Decision::Restore => return Admission::Restore,
                Decision::Discover(addresses) => self.discover(addresses).await,
                Decision::Wait(reason) => Err(reason),
            };
            let cluster = found.as_ref().ok().map(|it| it.cluster);
            let cluster = cluster.filter(|it| plan.may_have_bootstrapped(*it));
            let still_runs = found.is_err() && round.iter().any(|it| it.reply == Reply::Running);
            if cluster != running && !still_runs && self.ask_as_member_of(cluster).is_ok() {
                running = cluster;
                continue;
            }
            let reason = match (found, plan.initial) {
                (Ok(found), _) => match self.join(&round, found).await {
                    Ok(identity) => return Admission::Member(identity),
                    Err(error) => error.to_string(),
                },
                (Err(_), InitialState::Unrestored(old)) => WaitReason::Unrestored(old).to_string(),
                (Err(reason), _) => reason.to_string(),
            };
            let others = round.iter().filter(|it| it.node != self.own.node);
            let lines =
                Vec::from_iter(others.filter_map(describe).chain([format!("waiting: {reason}")]));
            if Instant::now() >= repeat_at {
                lines.iter().for_each(|line| tracing::warn!(target: LOG_TARGET, "still {line}"));
                repeat_at = Instant::now() + LOG_INTERVAL;
            }
            for line in lines.iter().filter(|line| !logged.contains(*line)) {
                tracing::info!(target: LOG_TARGET, "{line}");
            }
            logged = lines;
            let _elapsed = timeout(ROUND_INTERVAL, self.roll_call.new_caller.notified()).await;
        }
    }

    fn ask_as_member_of(&self, running: Option<ClusterId>) -> Result<(), SecretError> {
        let identity = self.roll_call.plan.identity_in(running.unwrap_or(self.own.cluster));
        let role = Role::new(identity, &self.secrets)?;
        *self.roll_call.role.lock() = role;
        Ok(())
    }

    /// The one cluster at `addresses` that this node may belong to.
    async fn discover(&self, addresses: Vec<String>) -> Result<Discovered, WaitReason> {
        let (mut clients, mut found) = (Vec::new(), Vec::new());
        for address in addresses {
            if let Some(client) = self.connect(address).await
                && let Some(cluster) = client.admin().nodes().cluster
            {
                let machine = client.custom_machine().cloned().unwrap_or(MachineName::Queues);
                found.push((cluster, machine));
                clients.push(client);
            }
        }
        let at = self.roll_call.plan.choose(&found)?;
        let cluster = found[at].0;
        let reached = found.iter().filter(|it| it.0 == cluster).count();
        Ok(Discovered { client: clients.swap_remove(at), cluster, reached })
    }

    /// One attempt to join.
    async fn join(&self, round: &[Observation], found: Discovered) -> Result<Identity, Failure> {
        let (RollCall { plan, claim, .. }, Discovered { client, cluster, reached }) =
            (&*self.roll_call, found);
        let members = client.admin().members().await.map_err(|_| {
            format!(
                "cluster {cluster} has no reachable leader to admit this node. Start its members, and mount any missing volume. \
                 If a majority of the data directories is lost, start all members with --restore-volumes {cluster}, or \
                 see `posthasted recover-from-lost-quorum --help`"
            )
        })?;
        let change = plan.join(round, *claim, (cluster, reached), &members)?;
        let changed =
            client.admin().change_membership(ChangeRequest::Change(change.clone())).await?;
        let member =
            changed.claimed_by(*claim).ok_or("this node was removed while it was joining")?;
        let node = member.node;
        if let [Step::Remove(former), ..] = change.steps[..] {
            tracing::warn!(target: LOG_TARGET, "node {former} has lost its data directory, and is replaced by node {node}");
        }
        Ok(Identity { cluster, node, members: Vec::new(), ..self.own.clone() })
    }

    async fn connect(&self, address: String) -> Option<Client> {
        let options = self.options.clone();
        match self.secrets.first() {
            Some(secret) => {
                let pass = secret.administrator(vec![address]).ok()?;
                Client::connect_to_running_as(pass, options).await.ok()
            }
            None => Client::connect_to_running(&[address], options).await.ok(),
        }
    }
}

/// Why a listed member keeps this node from creating a cluster.
fn describe(Observation { node, address, reply, has_called, .. }: &Observation) -> Option<String> {
    let reason = match reply {
        Reply::Waiting | Reply::Running if *has_called => return None,
        Reply::Waiting | Reply::Running => "it is reachable, but has not connected to this node",
        Reply::Late => "it has not noticed the new cluster yet",
        Reply::Rejects => "it remembers another data directory for this node",
        Reply::OtherNode(reason) | Reply::Unreachable(reason) => reason,
    };
    Some(format!("waiting for node {node} at {address}: {reason}"))
}
