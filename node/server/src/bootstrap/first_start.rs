//! Gets an identity for a node with an empty directory: repeats the roll call, and does what `decision` says.
//!
//! Uses only sockets, timers and a [`MetadataStore`], so the simulator runs it too. Next: `empty_directory` for real files.

use super::decision::{Decision, Observation, Plan, Reply};
use super::error::SetupError;
use super::roll_call::RollCall;
use crate::Failure;
use crate::disk::claims::{ClaimError, DirectoryIdRegistry, MetadataStore};
use crate::error::NodeError;
use crate::net::listener;
use crate::security::{Secret, SecretError, Security};
use client::{Client, Options, Pass};
use engine::raft::{ChangeRequest, LogPosition, Step};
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
    /// The data that it has offered, as a new cluster that the others will join.
    Restore,
}

/// A node that has a directory id, but no identity.
#[derive(Debug)]
pub struct FirstStart {
    roll_call: RollCall,
    pass: Option<Pass>,
}

impl FirstStart {
    /// Resumes an earlier first start in `store`, if there was one.
    pub fn new(plan: Plan, store: MetadataStore) -> Result<Self, SetupError> {
        let (ids, claim) = match DirectoryIdRegistry::provisional(store, &plan.founder) {
            // The id is bound to a node only after the identity is written.
            Err(ClaimError::Damaged { file, .. }) => return Err(SetupError::IdentityLost { file }),
            opened => opened?,
        };
        let (security, callers, new_caller, pass) = Default::default();
        Ok(Self { roll_call: RollCall { plan, claim, ids, security, callers, new_caller }, pass })
    }

    /// The first of `secrets` is the active one. An unsecured cluster has none.
    pub fn with_secrets(mut self, secrets: &[Secret]) -> Result<Self, SecretError> {
        if let Some(active) = secrets.first() {
            let founder = &self.roll_call.plan.founder;
            self.pass = Some(active.administrator(vec![founder.address.clone()])?);
            self.roll_call.security = Some(Security::of_all(secrets, founder, false)?);
        }
        Ok(self)
    }

    /// Listens, and returns a future that waits for as long as it takes. `offer` gives the last entry of the data that
    /// this node can restore.
    pub async fn listen<O: FnMut() -> Option<LogPosition>>(
        self,
        listen: Option<&str>,
        options: Options,
        offer: O,
    ) -> Result<impl Future<Output = Result<Admission, SetupError>> + use<O>, NodeError> {
        let listener =
            listener::bind(listen.unwrap_or(&self.roll_call.plan.founder.address)).await?;
        let options =
            Options { connect_timeout: CONNECT_TIMEOUT, timeout: CALL_TIMEOUT, ..options };
        let applicant = Applicant { roll_call: Arc::new(self.roll_call), pass: self.pass, options };
        Ok(Box::pin(async move {
            let roll_call = &applicant.roll_call;
            let admission = tokio::select! {
                biased;
                admission = applicant.wait_for_admission(offer) => admission,
                never = roll_call.answer_all(listener) => match never {},
            };
            if !matches!(&admission, Admission::Member(identity) if identity.is_founder()) {
                roll_call.ids.forget_peers()?;
            }
            Ok(admission)
        }))
    }
}

struct Applicant {
    roll_call: Arc<RollCall>,
    pass: Option<Pass>,
    options: Options,
}

impl Applicant {
    async fn wait_for_admission(
        &self,
        mut offer: impl FnMut() -> Option<LogPosition>,
    ) -> Admission {
        let plan = &self.roll_call.plan;
        tracing::info!(target: LOG_TARGET, "first start at {}: the data directory is empty, so the listed members are asked", plan.founder.address);
        let (mut logged, mut repeat_at) = (Vec::new(), Instant::now() + LOG_INTERVAL);
        loop {
            let round = self.roll_call.round(offer()).await;
            let reason = match plan.decide(&round) {
                Decision::Bootstrap => return Admission::Member(plan.founder.clone()),
                Decision::Restore => return Admission::Restore,
                Decision::Discover(addresses) => match self.join(&round, addresses).await {
                    Ok(identity) => return Admission::Member(identity),
                    Err(error) => error.to_string(),
                },
                Decision::Wait(reason) => reason.to_string(),
            };
            let others = round.iter().filter(|it| it.node != plan.founder.node);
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

    /// One attempt to join the cluster that runs at `addresses`.
    async fn join(
        &self,
        round: &[Observation],
        addresses: Vec<String>,
    ) -> Result<Identity, Failure> {
        let RollCall { plan, claim, .. } = &*self.roll_call;
        let (mut clients, mut found) = (Vec::new(), Vec::new());
        for address in addresses {
            if let Some(client) = self.connect(address).await
                && let Some(cluster) = client.nodes().cluster
            {
                found.push((
                    cluster,
                    client.custom_machine().cloned().unwrap_or(MachineName::Queues),
                ));
                clients.push(client);
            }
        }
        let at = plan.choose(&found)?;
        let (client, cluster) = (&clients[at], found[at].0);
        let members = client.members().await.map_err(|_| {
            format!(
                "cluster {cluster} has no reachable leader to admit this node. Start its members, and mount any missing volume. \
                 If a majority of the data directories is lost, see `posthasted recover-from-lost-quorum --help`"
            )
        })?;
        let change = plan.join(round, *claim, cluster, &members)?;
        let changed = client.change_membership(ChangeRequest::Change(change.clone())).await?;
        let member =
            changed.claimed_by(*claim).ok_or("this node was removed while it was joining")?;
        let (node, address) = (member.node, plan.founder.address.clone());
        if let [Step::Remove(former), ..] = change.steps[..] {
            tracing::warn!(target: LOG_TARGET, "node {former} has lost its data directory, and is replaced by node {node}");
        }
        Ok(Identity { cluster, group: plan.founder.group, node, address, members: Vec::new() })
    }

    async fn connect(&self, address: String) -> Option<Client> {
        let options = self.options.clone();
        match self.pass.clone() {
            Some(mut pass) => {
                pass.nodes = vec![address];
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
        Reply::Rejects => "it remembers another data directory for this node",
        Reply::OtherNode(reason) | Reply::Unreachable(reason) => reason,
    };
    Some(format!("waiting for node {node} at {address}: {reason}"))
}
