//! `node cluster`: runs a local cluster for experiments, in the foreground.

use super::children::{CHECK_INTERVAL, DataRoot, Nodes};
use super::signals::stop_signal;
use super::{BOLD_STYLE, Failure, describe_time, runtime};
use client::Client;
use server::program::program;
use server::shell::quoted;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// How long to wait for the cluster time before the start-up output omits it.
const CLUSTER_TIME_TIMEOUT: Duration = Duration::from_secs(2);

/// Run a whole cluster on this machine, to try things out.
///
/// Its nodes are real processes, which end with Ctrl-C. It prints how to use them.
#[derive(Debug, clap::Args)]
pub(super) struct Cluster {
    /// How many nodes, 1 to 7. Three tolerate one failure, and five tolerate two.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=7))]
    nodes: u64,
    /// Where to keep the data directories; an existing cluster there is resumed. Without it, the data is temporary and
    /// removed at the end.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Port of the first node; the others use the following ports [default: free ports, or those of the existing
    /// cluster in --data].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Require authentication, and print the path of the administrator's credentials file.
    #[arg(long)]
    secure: bool,
    /// Serve SQS and HTTP from port 9324 on, or from PORT on, and print the settings for AWS clients [default: free
    /// ports].
    #[arg(long, visible_alias = "http", value_name = "PORT", num_args = 0..=1)]
    #[arg(default_missing_value = "9324", value_parser = clap::value_parser!(u16).range(1..))]
    sqs: Option<u16>,
}

impl Cluster {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        let mut nodes = Nodes::prepare(self.data, self.nodes, self.port)?;
        if self.secure {
            nodes.ensure_cluster_secret()?;
        }
        nodes.listen_for_http(self.sqs)?;
        runtime()?.block_on(async {
            let mut stop = std::pin::pin!(stop_signal()?);
            nodes.start_all()?;
            let (client, leader) = tokio::select! {
                biased;
                _ = &mut stop => return Ok(ExitCode::SUCCESS),
                found = nodes.wait_for_leader() => found?,
            };
            print_instructions(
                &nodes,
                leader.0,
                describe_cluster_time(&client).await,
                self.sqs.is_some(),
            );
            drop(client);
            tokio::select! {
                biased;
                _ = &mut stop => {}
                () = watch(&mut nodes) => {
                    return Err("no node is left running".into());
                }
            }
            say!("\nStopping.");
            nodes.stop_all();
            Ok(ExitCode::SUCCESS)
        })
    }
}

/// Describes the cluster time, as soon as it is known.
async fn describe_cluster_time(client: &Client) -> Option<String> {
    let known = async {
        loop {
            match client.admin().time().await {
                Ok(status) if status.cluster.is_some() => return describe_time(&status),
                _ => tokio::time::sleep(CHECK_INTERVAL).await,
            }
        }
    };
    tokio::time::timeout(CLUSTER_TIME_TIMEOUT, known).await.ok()
}

fn print_instructions(nodes: &Nodes, leader: u64, time: Option<String>, is_for_sqs: bool) {
    say!("{BOLD_STYLE}Cluster {} is up.{BOLD_STYLE:#}\n", nodes.cluster);
    for member in &nodes.members {
        let role = if member.node.0 == leader { "leads  " } else { "follows" };
        let (node, address, data) = (member.node, &member.address, member.data.display());
        let process = member.process_id().unwrap_or_default();
        say!("  node {node}  {address}  {role}  process {process}  {data}");
    }
    if let Some(time) = time {
        say!("\n  {time}");
    }
    let pass = nodes.members[0].data.join("admin.pass");
    let (variable, value, flag) = match pass.exists() {
        true => ("POSTHASTE_PASS", quoted(pass), "--pass"),
        false => ("POSTHASTE_NODES", quoted(nodes.addresses().join(",")), "--nodes"),
    };
    say!("\nTry, in another terminal:\n");
    say!("  export {variable}={value}");
    say!("  posthaste {flag} {value} send orders 'one pair of boots'");
    say!("  posthaste {flag} {value} receive orders");
    say!("  posthaste {flag} {value} nodes");
    say!("  posthaste {flag} {value} time");
    say!("  posthaste {flag} {value} top");
    let leading = nodes.members.iter().find(|member| member.node.0 == leader);
    if let Some(process) = leading.and_then(|member| member.process_id())
        && nodes.members.len() >= 3
    {
        say!("  kill -9 {process}    # the leader; another takes over");
    }
    say!("\nAfter the first line {flag} can be left out.");
    print_http_instructions(nodes, leader, is_for_sqs, flag == "--pass");
    let what = match nodes.home {
        DataRoot::Temporary(_) => "and removes the data",
        DataRoot::Given(_) => "and keeps the data",
    };
    say!("Ctrl-C stops the cluster {what}.");
}

fn print_http_instructions(nodes: &Nodes, leader: u64, is_for_sqs: bool, is_secured: bool) {
    let Some(address) = &nodes.members[0].http else { return };
    let url = format!("{}://{address}", if is_secured { "https" } else { "http" });
    if is_for_sqs {
        say!("\nFor AWS clients:\n");
        say!(
            "  export AWS_ENDPOINT_URL_SQS={url} AWS_ENDPOINT_URL_SNS={url} AWS_REGION=us-east-1 AWS_DEFAULT_REGION=us-east-1"
        );
        if is_secured {
            say!("  posthaste pass authority > authority.pem");
            say!("  export AWS_CA_BUNDLE=$PWD/authority.pem $(posthaste pass aws)");
        } else {
            say!("  export AWS_ACCESS_KEY_ID=any AWS_SECRET_ACCESS_KEY=any");
        }
        say!("  aws sqs create-queue --queue-name orders");
    }
    // Print a follower's console URL: it stays up if the user kills the leader.
    let follower = nodes.members.iter().find(|member| member.node.0 != leader);
    let url = url.replace(address, follower.and_then(|it| it.http.as_ref()).unwrap_or(address));
    say!("\nConsole: {BOLD_STYLE}{url}/{BOLD_STYLE:#}\n");
}

/// Reports every node that exits; completes when none is left.
async fn watch(nodes: &mut Nodes) {
    loop {
        while let Some(words) = nodes.describe_unexpected_exit() {
            anstream::eprintln!("\n{words}");
            for member in nodes.members.iter().filter(|member| member.process_id().is_none()) {
                let (program, data) = (program(), quoted(&member.data));
                let http: String = member.http.iter().flat_map(|it| [" --http ", it]).collect();
                anstream::eprintln!("Start it again: {program} start --data {data}{http}");
            }
        }
        if nodes.members.iter().all(|member| member.process_id().is_none()) {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
