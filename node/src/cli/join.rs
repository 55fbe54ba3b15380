//! `node join`: adds a node to a running cluster.
//!
//! Persists the directory's random id (claim) before it asks to join. The claim identifies the new member, so a second
//! run resumes the first, and a wiped directory cannot be mistaken for the one that joined. Next: `start` for how the
//! node runs, and `engine::raft::membership` for how the leader uses the claim.

use super::addresses::{DialAddress, check_no_loopback_mix, parse_address};
use super::restore_at_start::report_copies;
use super::signals::stop_signal;
use super::start::RunArgs;
use super::{Failure, data, founding, runtime};
use crate::claims::address_of;
use crate::disk::FileDisk;
use crate::settings::MergedSettings;
use client::admin::{MemberRole, Members};
use client::{CallError, Client, Options, Rejected};
use engine::ids::NodeId;
use engine::raft::ChangeError;
use engine::storage::Identity;
use server::addresses::List;
use server::bootstrap::{ClusterSelector, DataDirectory, JoinRequest, identity_if_any};
use server::program::program;
use server::shell::quoted;
use server::task::AbortOnDrop;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::sleep;

/// How long to try to reach the cluster.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout after which a join request is retried, and the reason is logged.
const JOIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a joining node polls its progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Join a running cluster, and run the node.
///
/// The node gets the log first, and votes as soon as it has caught up. Use `start` from then on. If interrupted, run
/// this again to resume.
#[derive(Debug, clap::Args)]
pub(super) struct Join {
    /// Where the others and the clients will reach this node, HOST:PORT; or `address` in the file of --config.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    #[arg(required_unless_present = "config")]
    address: Option<String>,
    /// Members of the cluster to ask; one that answers is enough.
    #[arg(long = "cluster-address", value_name = "HOST:PORT", required = true)]
    cluster_addresses: Vec<List<DialAddress>>,
    /// Get the log and do not vote, until `posthaste members promote`.
    #[arg(long)]
    learner: bool,
    #[command(flatten)]
    run_args: RunArgs,
}

impl Join {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        let Self { address, cluster_addresses, learner, run_args } = self;
        let cluster_addresses = DialAddress::all(cluster_addresses);
        let gathered = run_args.merge_settings();
        let address = address.map_or_else(|| configured_address(&gathered), Ok)?;
        let addresses = cluster_addresses.iter().chain([&address]);
        check_no_loopback_mix(addresses.map(String::as_str))?;
        let named = founding::configured_cluster(&gathered)?;
        let setup = run_args.setup(gathered, "any empty directory will do", false)?;
        setup.closure.check(Some(&address))?;
        check_existing_address(&setup.data, &address)?;
        runtime()?.block_on(async {
            let mut stop = Box::pin(stop_signal()?);
            let (data, secret, nodes) = (&setup.data, &setup.secret, &cluster_addresses);
            let is_new = data::recorded_address(data).is_none();
            let joined = DataDirectory::join_with(data, &address, learner, |request| async move {
                secret.store_secret(data)?;
                request_join(&request, data, nodes, named).await
            });
            let directory = tokio::select! {
                biased;
                _ = &mut stop => return Ok(ExitCode::SUCCESS),
                directory = joined => directory?,
            };
            if is_new {
                report_copies(data, &directory, None);
            }
            let (node, data) = (directory.identity().node, setup.data.clone());
            let _teller = AbortOnDrop(tokio::spawn(async move {
                // This only logs progress; joining does not depend on it.
                if let Err(error) = report_progress(node, &data, &cluster_addresses).await {
                    tracing::warn!("cannot read the progress of node {node}: {error}");
                }
            }));
            setup.serve(directory, stop).await
        })
    }
}

fn configured_address(settings: &MergedSettings) -> Result<String, Failure> {
    let Some((address, place)) =
        settings.startup.address.as_ref().zip(settings.place_of("address"))
    else {
        let missing = "no address: give --address HOST:PORT, or `address` in the file of --config";
        return Err(settings.errors.first().map_or(missing.into(), |it| it.to_string().into()));
    };
    Ok(parse_address(address).map_err(|error| format!("{place}: address: {error}"))?)
}

/// Fails if the directory belongs to a node at another address.
fn check_existing_address(data: &Path, address: &str) -> Result<(), Failure> {
    let shown = data.display();
    let Some(identity) = identity_if_any(&mut FileDisk::create(data)?, data)? else {
        return Ok(());
    };
    match address_of(data, &identity) {
        own if own == address => Ok(()),
        own => Err(format!(
            "{shown} belongs to node {node}, which is reached at {own} and not at {address}. If that node has \
             moved, start it with `{program} start --data {quoted} --address {address}`; to add another node, join \
             with an empty directory",
            node = identity.node,
            program = program(),
            quoted = quoted(data),
        )
        .into()),
    }
}

/// Sends the request to the leader, and retries temporary failures for ever.
async fn request_join(
    request: &JoinRequest,
    data: &Path,
    nodes: &[String],
    named: Option<(String, ClusterSelector)>,
) -> Result<Identity, Failure> {
    let (client, address) = (connect(data, nodes).await?, &request.address);
    if let Some(machine) = client.custom_machine() {
        return Err(format!(
            "this cluster replicates {machine}, not queues; join it with that machine's program"
        )
        .into());
    }
    let cluster = client.admin().nodes().cluster.expect("a connected client knows its cluster");
    if let Some((setting, _)) = named.filter(|(_, selector)| !selector.matches(cluster)) {
        return Err(format!(
            "{setting}, but --cluster-address leads to another cluster, {cluster}; correct one of them"
        )
        .into());
    }
    tracing::info!("asking to join cluster {cluster} at {address}");
    let identity = loop {
        match request.ask(&client).await {
            Ok(identity) => break identity,
            Err(error) => check_retryable(error)?,
        }
        sleep(POLL_INTERVAL).await;
    };
    let gone = || {
        format!("the member at {address} was removed while it was joining; run this command again")
    };
    let identity = identity.ok_or_else(gone)?;
    tracing::info!("the cluster has registered this node as node {}", identity.node);
    Ok(identity)
}

/// `Ok` if the error is temporary, so that the request should be retried.
fn check_retryable(error: CallError) -> Result<(), Failure> {
    match error {
        CallError::Rejected(Rejected::Change(ChangeError::AddressTaken { address, node })) => {
            Err(format!(
                "{address} is the address of node {node}, which has another data directory. If \
                 that directory is lost, remove the node with `posthaste members remove {node}` \
                 and run this again: this machine comes back as a new node. Otherwise start the \
                 node with its own directory, or give another --address"
            )
            .into())
        }
        CallError::Rejected(
            Rejected::Change(
                ChangeError::Pending { .. } | ChangeError::Joint | ChangeError::LeaderTooNew,
            )
            | Rejected::Deadline { .. },
        )
        | CallError::Unknown(_) => {
            tracing::info!("cannot join yet, retrying: {error}");
            Ok(())
        }
        CallError::Rejected(_) => Err(format!("{error}; {}", error.remedy()).into()),
    }
}

async fn connect(data: &Path, nodes: &[String]) -> Result<Client, Failure> {
    let options = Options { connect_timeout: CONNECT_TIMEOUT, ..Options::default() };
    Ok(data::connect(data, nodes, options).await?.with_timeout(JOIN_REQUEST_TIMEOUT))
}

/// Logs the node's progress until it has caught up in its intended role.
async fn report_progress(node: NodeId, data: &Path, nodes: &[String]) -> Result<(), Failure> {
    let client = connect(data, nodes).await?;
    let mut told = String::new();
    loop {
        if let Ok(members) = client.admin().members().await
            && let Some(member) = members.member(node)
            && let Some((share, words)) = members.progress_of(node)
        {
            let line = match member.role {
                MemberRole::Voter | MemberRole::Outgoing if is_final(&members) => {
                    tracing::info!("promoted: node {node} votes from now on");
                    return Ok(());
                }
                MemberRole::Voter | MemberRole::Outgoing => {
                    format!("joining: {}", members.under_way().unwrap_or(words))
                }
                MemberRole::Learner if share >= 1.0 => {
                    tracing::info!("caught up: node {node} is a learner, and does not vote");
                    return Ok(());
                }
                MemberRole::Joining | MemberRole::Learner => format!("joining: {words}"),
            };
            if line != told {
                tracing::info!("{line}");
                told = line;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Until then the cluster may need a majority of the old voters, so an operator must not count on the new one.
fn is_final(members: &Members) -> bool {
    !members.membership.is_joint() && members.membership_index <= members.commit_index
}
