//! Membership commands: `members` with its subcommands, and `transfer`.
//!
//! While a change is pending, the command shows what it waits for. This module never decides which changes are legal:
//! the leader refuses with a reason, and only "has not caught up yet" is retried here.

use super::output::{Printer, WaitProgress};
use super::status::fetch_statuses;
use super::values::parse_address;
use super::{Failure, Outcome};
use clap::{Args, Subcommand};
use client::admin::{Changed, MemberRole, MemberStatus, Members};
use client::{CallError, Client, Rejected};
use engine::agreement::{AgreementStatus, MemberLevel};
use engine::ids::{LogIndex, NodeId};
use engine::raft::{Change, ChangeError, ChangeRequest, Leave, Step};
use node::cli::{check_no_loopback_mix, quoted};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Interval for polling progress, and for retrying a change while a node catches up.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Timeout for one poll of the leader.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// A healthy member reports its software version within this time.
const VERSION_QUERY_TIMEOUT: Duration = Duration::from_millis(400);
/// The effectively unlimited timeout that applies without `--timeout`.
const FOREVER: Duration = Duration::from_secs(365 * 86_400);

#[derive(Args, Debug)]
pub(super) struct MembersArgs {
    #[command(subcommand)]
    command: Option<MembersCommand>,
}

#[derive(Subcommand, Debug)]
enum MembersCommand {
    /// Register a new member, which you then start with `posthasted join`
    Add(AddArgs),
    /// Remove a node; its number and its data cannot be used again
    Remove(ChangeArgs),
    /// Replace a voter in one step, once the new node has caught up
    Replace(ReplaceArgs),
    /// Make a learner a voter, once it has caught up
    Promote(ChangeArgs),
    /// Make a voter a learner
    Demote(ChangeArgs),
    /// Change a node's address; a node started with a new address announces it itself
    Move(MoveArgs),
    /// Complete a change of voters that was made with --stay-joint
    Leave,
    /// Cancel a change of voters that is in progress
    Cancel,
}

#[derive(Args, Debug)]
struct AddArgs {
    /// Where the node will be reached, HOST:PORT
    #[arg(value_parser = parse_address)]
    address: String,
    /// Add it as a learner, which gets the log but does not vote until promoted
    #[arg(long)]
    learner: bool,
}

#[derive(Args, Debug)]
struct ChangeArgs {
    /// Node, by number
    node: u64,
    #[command(flatten)]
    end: JointConsensusArgs,
}

#[derive(Args, Debug)]
struct JointConsensusArgs {
    /// Stay in the joint configuration of old and new voters until `members leave` or `cancel`
    #[arg(long)]
    stay_joint: bool,
}

impl JointConsensusArgs {
    fn joint_exit_mode(&self) -> Leave {
        if self.stay_joint { Leave::Explicit } else { Leave::Automatic }
    }
}

#[derive(Args, Debug)]
struct ReplaceArgs {
    /// Node to remove, by number
    old: u64,
    /// Its replacement: the number of a learner, or HOST:PORT of a node that has yet to join
    new: ReplacementNode,
    #[command(flatten)]
    end: JointConsensusArgs,
}

#[derive(Args, Debug)]
struct MoveArgs {
    /// Node, by number
    node: u64,
    /// Where the others and the clients reach it from now on, HOST:PORT
    #[arg(value_parser = node::cli::parse_address)]
    address: String,
}

#[derive(Args, Debug)]
pub(super) struct TransferArgs {
    /// Voter to make leader, by number; the best one if omitted
    node: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum ReplacementNode {
    Node(NodeId),
    Address(String),
}

impl FromStr for ReplacementNode {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(node) => Ok(Self::Node(NodeId(node))),
            Err(_) => parse_address(text).map(Self::Address).map_err(|_| {
                format!("`{text}` is neither a node id nor an address like 10.0.0.4:7400")
            }),
        }
    }
}

/// The context of a membership command.
struct Context<'a> {
    client: &'a Client,
    printer: Printer,
    /// The deadline for waiting: the start plus `limit`.
    until: Instant,
    limit: Duration,
}

pub(super) async fn members(
    client: &Client,
    args: MembersArgs,
    timeout: Option<Duration>,
    printer: Printer,
) -> Outcome {
    let limit = timeout.unwrap_or(FOREVER);
    let context = Context { client, printer, until: Instant::now() + limit, limit };
    match args.command {
        None => context.show().await,
        Some(MembersCommand::Add(args)) => context.add(args).await,
        Some(MembersCommand::Remove(args)) => {
            context.run_single_step_change(Step::Remove, &args).await
        }
        Some(MembersCommand::Promote(args)) => {
            context.run_single_step_change(Step::Promote, &args).await
        }
        Some(MembersCommand::Demote(args)) => {
            context.run_single_step_change(Step::Demote, &args).await
        }
        Some(MembersCommand::Replace(args)) => context.replace(args).await,
        Some(MembersCommand::Move(args)) => context.change_member_address(args).await,
        Some(MembersCommand::Leave) => context.change_and_print(ChangeRequest::Leave).await,
        Some(MembersCommand::Cancel) => context.change_and_print(ChangeRequest::Cancel).await,
    }
}

pub(super) async fn transfer(client: &Client, args: TransferArgs, printer: Printer) -> Outcome {
    let leader = client.admin().transfer(args.node.map(NodeId)).await?;
    Ok(printer.print_result(&json!({"leader": leader.0}), &format!("node {leader} leads"))?)
}

impl Context<'_> {
    async fn show(&self) -> Outcome {
        let members = self.client.admin().members().await?;
        let releases = self.member_versions(&members).await;
        let agreed = self.cluster_feature_level().await?;
        let header = [
            "node", "address", "role", "leads", "health", "match", "lag", "fit", "priority",
            "release",
        ];
        let rows = members.list.iter().map(|member| {
            let release = releases.get(&member.node);
            let mut value = member_json(&members, member);
            value["release"] = json!(release);
            value["level"] = json!(agreed.max_level_of(member.node));
            value["cluster_level"] = json!(agreed.level);
            let mut cells = member_cells(&members, member);
            cells.push(release.map_or("?", String::as_str).to_owned());
            (value, cells)
        });
        self.printer.table(&header, rows)?;
        if !self.printer.is_json() {
            self.printer.print_result(&Value::Null, &format!("\n{}", agreed.words))?;
        }
        if let Some(words) = members.under_way() {
            let value = json!({"under_way": words});
            self.printer.print_result(&value, &format!("\nIn progress: {words}."))?;
        }
        if let Some(to) = members.transfer {
            let value = json!({"transfer_to": to.0});
            self.printer.print_result(
                &value,
                &format!("\nIn progress: leadership transfer to node {to}."),
            )?;
        }
        Ok(())
    }

    /// The software version of each member that answers.
    async fn member_versions(&self, members: &Members) -> BTreeMap<NodeId, String> {
        let client =
            self.client.with_timeout(self.client.extend_timeout_for_latency(VERSION_QUERY_TIMEOUT));
        let nodes = members.list.iter().map(|member| member.node).collect();
        let rows = fetch_statuses(&client, &client.admin().nodes(), nodes).await.into_iter();
        rows.filter_map(|row| Some((row.node, row.answer.ok()?.version))).collect()
    }

    /// The cluster's protocol level, and the members that keep it from being raised.
    async fn cluster_feature_level(&self) -> Result<ClusterFeatureLevel, Failure> {
        Ok(ClusterFeatureLevel::of(self.client.admin().agreement().await?))
    }

    async fn add(&self, args: AddArgs) -> Outcome {
        let AddArgs { address, learner } = args;
        let (node, index) = self.reserve(&address, !learner).await?;
        let join = self.join_command(&address, learner);
        let value = json!({"node": node.0, "address": address, "index": index, "join": join});
        let text = format!("Node {node} is registered at {address}. On its machine:\n\n  {join}");
        Ok(self.printer.print_result(&value, &text)?)
    }

    /// Adds a member for a node that has yet to join. Returns its node number and the log index of the change.
    async fn reserve(&self, address: &str, is_joining: bool) -> Result<(NodeId, u64), Failure> {
        let step = Step::Add { address: address.to_owned(), claim: None, is_joining };
        let change = Change { steps: vec![step], ..Change::default() };
        let changed = self.change(ChangeRequest::Change(change)).await?;
        let member = changed.at_address(address).ok_or_else(|| {
            Failure::Nothing(format!(
                "{address} was added, but has been removed again; see `posthaste members`"
            ))
        })?;
        Ok((member.node, changed.index.0))
    }

    fn join_command(&self, address: &str, learner: bool) -> String {
        let nodes = self.client.admin().nodes().nodes;
        let others = nodes.iter().filter(|node| node.address != address);
        let known: String =
            others.map(|node| format!(" --cluster-address {}", quoted(&node.address))).collect();
        let learner = if learner { " --learner" } else { "" };
        format!("posthasted join --data DIR --address {}{known}{learner}", quoted(address))
    }

    async fn replace(&self, args: ReplaceArgs) -> Outcome {
        let old = NodeId(args.old);
        let (new, is_added) = match args.new {
            ReplacementNode::Node(node) => (node, false),
            ReplacementNode::Address(address) => match self.find_or_reserve_member(&address).await?
            {
                (node, false) if node == old => {
                    return self.replace_at_same_address(old, address, &args.end).await;
                }
                found => found,
            },
        };
        if old == new {
            return Err(Failure::Usage(format!("node {old} cannot replace itself")));
        }
        let steps = vec![Step::Promote(new), Step::Remove(old)];
        let change = Change { steps, leave: args.end.joint_exit_mode() };
        self.change_and_print(ChangeRequest::Change(change))
            .await
            .map_err(|it| Failure::of_step(it, is_added))
    }

    /// Removes a member that has lost its directory, and registers a new one in its place.
    async fn replace_at_same_address(
        &self,
        old: NodeId,
        address: String,
        end: &JointConsensusArgs,
    ) -> Outcome {
        let members = self.client.admin().members().await?;
        if members.member(old).is_some_and(MemberStatus::is_in_touch) {
            return Err(Failure::Usage(format!(
                "node {old} is running at {address}; stop it first, or give the address of another node"
            )));
        }
        if end.stay_joint {
            return Err(Failure::Usage(
                "--stay-joint needs a replacement at another address".to_owned(),
            ));
        }
        let join = self.join_command(&address, false);
        let value = json!({"address": address, "join": join});
        let steps = vec![Step::Remove(old), Step::Add { address, claim: None, is_joining: true }];
        self.change_and_print(ChangeRequest::Change(Change { steps, ..Change::default() })).await?;
        self.printer.print_note(&value, &format!("Start the node with an empty directory, by its bootstrap command or by:\n\n  {join}\n"));
        Ok(())
    }

    /// The id of the member at this address, and whether it had to be added for a node that will join there.
    async fn find_or_reserve_member(&self, address: &str) -> Result<(NodeId, bool), Failure> {
        let members = self.client.admin().members().await?;
        if let Some(member) = members.list.iter().find(|member| member.address == address) {
            return Ok((member.node, false));
        }
        let (node, _) = self.reserve(address, false).await?;
        let join = self.join_command(address, true);
        let value = json!({"node": node.0, "address": address, "join": join});
        self.printer.print_note(
            &value,
            &format!("node {node} is registered at {address}. On its machine:\n\n  {join}\n"),
        );
        Ok((node, true))
    }

    async fn change_member_address(&self, args: MoveArgs) -> Outcome {
        let MoveArgs { node, address } = args;
        let nodes = self.client.admin().nodes().nodes;
        let others = nodes.iter().filter(|other| other.node.0 != node);
        let all = others.map(|other| other.address.as_str()).chain([address.as_str()]);
        check_no_loopback_mix(all).map_err(Failure::Usage)?;
        let Changed { index, .. } =
            self.client.admin().move_member(NodeId(node), address.as_str()).await?;
        let value = json!({"node": node, "address": address, "index": index.0});
        let text = format!("committed at entry {index}: the address of node {node} is {address}");
        Ok(self.printer.print_result(&value, &text)?)
    }

    async fn run_single_step_change(&self, step: fn(NodeId) -> Step, args: &ChangeArgs) -> Outcome {
        let steps = vec![step(NodeId(args.node))];
        let change = Change { steps, leave: args.end.joint_exit_mode() };
        self.change_and_print(ChangeRequest::Change(change)).await
    }

    async fn change_and_print(&self, request: ChangeRequest) -> Outcome {
        let Changed { index, membership } = self.change(request).await?;
        let voters: Vec<u64> = membership.incoming().iter().map(|node| node.0).collect();
        let learners: Vec<u64> = membership.learners().map(|node| node.0).collect();
        let outgoing: Vec<u64> = membership.outgoing().iter().map(|node| node.0).collect();
        let value = json!({
            "index": index.0,
            "voters": voters,
            "outgoing": outgoing,
            "learners": learners,
            "failures_survived": tolerated_failures(&voters, &outgoing),
        });
        let mut text =
            format!("committed at entry {index}: the voters are {}", format_node_list(&voters));
        if membership.is_joint() {
            text = format!(
                "joint configuration at entry {index}: both the voters {} and the voters {} count, until `posthaste \
                 members leave` or `cancel`",
                format_node_list(&outgoing),
                format_node_list(&voters)
            );
        }
        if !learners.is_empty() {
            text.push_str(&format!("; learners: {}", format_node_list(&learners)));
        }
        if tolerated_failures(&voters, &outgoing) == 0 {
            text.push_str(
                "\nThe cluster now tolerates no failure: if one of these voters is down, nothing can be sent or \
                 received. With three voters one may fail.",
            );
        }
        Ok(self.printer.print_result(&value, &text)?)
    }

    /// Makes a change, and shows its progress while waiting.
    async fn change(&self, request: ChangeRequest) -> Result<Changed, Failure> {
        let mut waiting = self.printer.wait_progress();
        let mut reason = "the leader was asked".to_owned();
        loop {
            let left = self.until.saturating_duration_since(Instant::now());
            let client = self.client.with_timeout(left);
            let asked = client.admin().change_membership(request.clone());
            let lagging = tokio::select! {
                biased;
                changed = asked => match changed {
                    Ok(changed) => return Ok(changed),
                    Err(CallError::Rejected(Rejected::Change(ChangeError::NotCaughtUp {
                        node, ..
                    }))) => node,
                    Err(error) => return Err(error.into()),
                },
                never = self.poll_change_progress(&mut waiting) => match never {},
            };
            if let Ok(members) = self.client.with_timeout(POLL_TIMEOUT).admin().members().await {
                reason = self.report_progress(&mut waiting, &members, lagging);
            }
            if Instant::now() + POLL_INTERVAL >= self.until {
                let (timeout, trouble) = (self.limit, reason);
                return Err(CallError::from(Rejected::Deadline { timeout, trouble }).into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Updates the progress display with what the pending membership change is waiting for.
    async fn poll_change_progress(&self, waiting: &mut WaitProgress) -> std::convert::Infallible {
        let client = self.client.with_timeout(POLL_TIMEOUT);
        loop {
            sleep(POLL_INTERVAL).await;
            match client.admin().members().await {
                Ok(members) => {
                    let words = members.under_way();
                    waiting.update(None, words.as_deref().unwrap_or("the leader was asked"));
                }
                Err(error) => waiting.update(None, &error.to_string()),
            }
        }
    }

    fn report_progress(
        &self,
        waiting: &mut WaitProgress,
        members: &Members,
        node: NodeId,
    ) -> String {
        let (share, words) = match members.progress_of(node) {
            Some((share, words)) => (Some(share), format!("node {node} has {words}")),
            None => (None, format!("node {node} is not a member")),
        };
        waiting.update(share, &words);
        words
    }
}

/// The cluster's agreed protocol level, as numbers and as a description.
struct ClusterFeatureLevel {
    level: u16,
    members: Vec<MemberLevel>,
    words: String,
}

impl ClusterFeatureLevel {
    fn of(status: AgreementStatus) -> Self {
        let level = status.agreement.level;
        let mut words = format!("The cluster is at feature level {level}");
        if level < status.level_max {
            words.push_str(&format!(" of {}", status.level_max));
        }
        for (at, member) in status.holding_back().enumerate() {
            words.push_str(if at == 0 { ": " } else { "; " });
            words.push_str(&describe_member_blocking_upgrade(member));
        }
        words.push('.');
        Self { level, members: status.members, words }
    }

    /// The highest protocol level that a member supports, if it has reported one.
    fn max_level_of(&self, node: NodeId) -> Option<u16> {
        self.members.iter().find(|member| member.node == node)?.level
    }
}

fn describe_member_blocking_upgrade(
    MemberLevel { node, level, is_there, .. }: &MemberLevel,
) -> String {
    match level {
        _ if !is_there => format!("node {node} does not answer; start it, or remove it"),
        Some(level) => format!(
            "node {node} allows only level {level}, by its release or its --hold-feature-level"
        ),
        None => format!("node {node} has not reported its feature level yet"),
    }
}

/// How many voters may fail at once; during joint consensus, the minimum over the old and the new voters.
fn tolerated_failures(voters: &[u64], outgoing: &[u64]) -> usize {
    let of = |voters: &[u64]| voters.len().saturating_sub(1) / 2;
    if outgoing.is_empty() { of(voters) } else { of(voters).min(of(outgoing)) }
}

fn format_node_list(nodes: &[u64]) -> String {
    let nodes: Vec<String> = nodes.iter().map(u64::to_string).collect();
    nodes.join(", ")
}

fn health(member: &MemberStatus) -> String {
    if !member.is_taken && member.match_index == LogIndex::ZERO {
        "not there yet".to_owned()
    } else if member.is_in_touch() {
        "in touch".to_owned()
    } else {
        format!("silent for {} s", member.silent_for.as_secs())
    }
}

fn member_cells(members: &Members, member: &MemberStatus) -> Vec<String> {
    let leads = member.node == members.leader;
    vec![
        member.node.to_string(),
        member.address.clone(),
        member.role.name().to_owned(),
        if leads { "yes" } else { "" }.to_owned(),
        health(member),
        member.match_index.to_string(),
        lag(members, member).to_string(),
        if member.is_fit { "yes" } else { "no" }.to_owned(),
        member.priority.to_string(),
    ]
}

fn lag(members: &Members, member: &MemberStatus) -> u64 {
    members.last_index.0.saturating_sub(member.match_index.0)
}

fn member_json(members: &Members, member: &MemberStatus) -> Value {
    json!({
        "node": member.node.0,
        "address": member.address,
        "role": member.role.name(),
        "leader": member.node == members.leader,
        "votes": matches!(member.role, MemberRole::Voter | MemberRole::Outgoing),
        "in_touch": member.is_in_touch(),
        "silent_ms": u64::try_from(member.silent_for.as_millis()).unwrap_or(u64::MAX),
        "match_index": member.match_index.0,
        "lag": lag(members, member),
        "fit": member.is_fit,
        "complete": member.is_complete,
        "short_of_space": member.is_short,
        "priority": member.priority,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_of_all_that_count_must_be_left() {
        for (voters, survived) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
            let voters: Vec<u64> = (1..=voters).collect();
            assert_eq!(tolerated_failures(&voters, &[]), survived);
            assert_eq!(tolerated_failures(&voters, &[1, 2]), 0);
        }
    }

    #[test]
    fn a_newcomer_is_a_number_or_an_address() {
        assert_eq!("4".parse(), Ok(ReplacementNode::Node(NodeId(4))));
        assert_eq!("n4:7400".parse(), Ok(ReplacementNode::Address("n4:7400".to_owned())));
        for text in ["", "four", "n4", "n4:"] {
            assert!(text.parse::<ReplacementNode>().is_err(), "{text}");
        }
    }
}
