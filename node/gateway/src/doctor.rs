//! What can be wrong with a cluster, and how to fix it: the rules of `posthaste doctor` and of the console.
//!
//! Queries the cluster as an ordinary client. A check that cannot run is a finding too; see `unanswered`.

mod ambiguity;
mod election;
mod limits;
mod losses;
mod overdue;
mod proven_losses;
mod records;
mod tasks;
mod unanswered;

pub use ambiguity::ambiguity_findings;
pub(crate) use election::no_leader_finding;
pub use limits::limit_findings;
pub use tasks::task_findings;
pub(crate) use unanswered::no_answer_finding;
pub use unanswered::query_failed_finding;

use Urgency::{Later, Now, Soon};
use client::admin::{Loss, Members, Node};
use client::tls::HandshakeFailure;
use client::{CallError, Client, OperateError, QueueError, ScheduleInfo};
use engine::agreement::{AgreementStatus, LEVEL_SERVED_MIN};
use engine::ids::{LogIndex, NodeId};
use engine::limits::usage::{LimitReached, Pool, PoolUse, Usage};
use engine::raft::{ElectionStatus, TimeoutStatus};
use engine::state_machine::divergence::StateChecks;
use engine::state_machine::unstable::MachineHealth;
use engine::timekeeping::{TimeStatus, TimelineStatus};
use engine::wire::access::SecurityStatus;
use engine::wire::client::NodeStatus;
use engine::wire::evidence::Condition;
use queues::{AppliedDefinitions, DroppedStatus, Target};
use serde::{Deserialize, Serialize};
use server::quantities::Span;
use server::shell::quoted;
use server::time_findings::{self, TimeWarning};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;
use tokio::net::lookup_host;

/// A healthy node on a low-latency link answers within this time.
pub const HEALTHY_RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);

/// How far a member may lag behind its leader, if its build cannot tell whether it has caught up.
const LAG_ENTRIES_MAX: u64 = 10_000;
const DAY_SECONDS: u64 = 86_400;

/// How soon the operator has to act on a finding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Urgency {
    /// Act now: messages are lost or refused, or anybody can read them.
    Now,
    /// Act soon: one more failure would make the problem urgent.
    Soon,
    /// No immediate risk.
    Later,
}

impl Urgency {
    /// A finding of this urgency: what is wrong, and how to fix it.
    fn new_finding(self, what: String, remedy: impl Into<String>) -> Finding {
        Finding { urgency: self, what, remedy: remedy.into(), subject: None }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Now => "now",
            Self::Soon => "soon",
            Self::Later => "later",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    pub urgency: Urgency,
    pub what: String,
    pub remedy: String,
    pub subject: Option<Subject>,
}

/// The one queue that a finding is about.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subject {
    pub queue: String,
    /// What all queues with such a finding have in common. It follows their number, as in "16 queues have dead letters".
    pub group: &'static str,
}

impl Finding {
    fn of_queue(self, queue: &str, group: &'static str) -> Self {
        Self { subject: Some(Subject { queue: queue.to_owned(), group }), ..self }
    }

    fn with_cause(self, cause: &dyn Display) -> Self {
        Self { what: format!("{}: {cause}", self.what), ..self }
    }
}

/// The status that one node reports.
pub(crate) struct NodeReport {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    pub(crate) status: Result<NodeStatus, CallError>,
    /// Why the client has no connection, if something does answer at the node's address.
    handshake_failure: Option<HandshakeFailure>,
    pub(crate) console: Option<String>,
    security: Result<SecurityStatus, OperateError>,
    /// The node's election timeout; `None` also if its build is too old to report it.
    timeout: Option<TimeoutStatus>,
    /// The state of the clock that timestamps the node's log, such as recent jumps; `None` from an older build.
    timeline: Option<TimelineStatus>,
    /// What the node knows from comparing states; `None` from an older build.
    checks: Option<StateChecks>,
    machine: MachineHealth,
    /// What keeps the node from leading or voting; `None` from an older build.
    election: Option<ElectionStatus>,
    /// `None` from an older build.
    condition: Option<Condition>,
    /// Whether other machines can reach the node's address.
    is_exposed: bool,
}

/// The answers of all nodes and of the leader to the diagnostic queries.
pub struct Examination {
    pub(crate) nodes: Vec<NodeReport>,
    pub(crate) members: Result<Members, CallError>,
    pub(crate) time: Result<TimeStatus, OperateError>,
    agreement: Result<AgreementStatus, OperateError>,
    usage: Result<Usage, OperateError>,
    losses: Result<Vec<Loss>, QueueError>,
    dropped: Option<DroppedStatus>,
    overdue: Vec<(Target, u64)>,
    evicted_jobs: Vec<(String, queues::CompletedJobs)>,
    definitions: Result<AppliedDefinitions, QueueError>,
    blocked_schedules: Result<Vec<ScheduleInfo>, QueueError>,
    /// Whether the nodes are those of another program than `posthasted`.
    is_embedded: bool,
}

impl Examination {
    /// Sends all diagnostic queries concurrently, so it takes at most the timeout [`HEALTHY_RESPONSE_TIME_MAX`] plus a
    /// few round trips.
    pub async fn of(client: &Client) -> Self {
        let client =
            client.with_timeout(client.extend_timeout_for_latency(HEALTHY_RESPONSE_TIME_MAX));
        let mut asked = Vec::new();
        for Node { node, address, .. } in client.admin().nodes().nodes {
            let client = client.clone();
            asked.push(tokio::spawn(async move {
                let (
                    status,
                    security,
                    url,
                    timeout,
                    timeline,
                    checks,
                    machine,
                    election,
                    condition,
                ) = tokio::join!(
                    client.admin().status(node),
                    client.admin().security(node),
                    client.admin().http_url(node),
                    client.timeout_status(node),
                    client.timeline_status(Some(node)),
                    client.admin().state_checks(node),
                    client.admin().machine_health(node),
                    client.admin().election_status(node),
                    client.admin().condition(node)
                );
                let is_exposed = is_reachable_from_other_machines(&address).await;
                NodeReport {
                    node,
                    address,
                    status,
                    handshake_failure: client.admin().handshake_failure(node),
                    console: url.ok().flatten(),
                    security,
                    timeout: timeout.ok(),
                    timeline: timeline.ok(),
                    checks: checks.ok(),
                    machine: machine.unwrap_or_default(),
                    election: election.ok(),
                    condition: condition.ok(),
                    is_exposed,
                }
            }));
        }
        let (
            members,
            time,
            agreement,
            usage,
            losses,
            dropped,
            definitions,
            blocked_schedules,
            overdue,
            evicted_jobs,
        ) = tokio::join!(
            client.admin().members(),
            client.admin().time(),
            client.admin().agreement(),
            client.admin().usage(),
            client.admin().losses(),
            client.dropped_status(),
            client.admin().applied_definitions(),
            client.blocked_schedules(),
            client.admin().overdue_limits(),
            client.admin().evicted_jobs()
        );
        let mut nodes = Vec::new();
        for examined in asked {
            nodes.push(examined.await.expect("asking a node does not panic"));
        }
        Self {
            nodes,
            members,
            time,
            agreement,
            usage,
            losses,
            dropped: dropped.ok(),
            overdue: overdue.unwrap_or_default(),
            evicted_jobs: evicted_jobs.unwrap_or_default().1,
            definitions,
            blocked_schedules,
            is_embedded: client.custom_machine().is_some(),
        }
    }

    /// The problems that the nodes' answers show. Certificate expiry is checked against `now_millis` (Unix time).
    pub fn of_answers(&self, now_millis: u64) -> Vec<Finding> {
        let mut found = Vec::from_iter(
            self.nodes
                .iter()
                .flat_map(|it| &it.status)
                .flat_map(|it| node_findings(it, self.members.is_ok())),
        );
        found.extend(self.nodes.iter().filter_map(NodeReport::disk_finding));
        found.extend(self.of_stalled_quorum());
        let security = Vec::from_iter(self.nodes.iter().map(|it| (it.node, it.security.clone())));
        let exposed_at = |node| {
            let known = self.nodes.iter().find(|known| known.node == node && known.is_exposed);
            known.map(|known| known.address.clone())
        };
        found.extend(security_findings(&security, exposed_at, now_millis / 1_000));
        found.extend(
            self.nodes
                .iter()
                .filter_map(|it| election_timeout_finding(it.node, it.timeout.as_ref()?)),
        );
        let is_caught_up = |node| {
            let report = self.nodes.iter().find(|it| it.node == node)?;
            Some(report.condition.as_ref()?.is_caught_up)
        };
        found.extend(
            self.members
                .iter()
                .flat_map(|it| membership_findings(it, is_caught_up, self.is_embedded)),
        );
        found.extend(self.proven_losses().iter().map(proven_losses::finding));
        found.extend(self.out_of_touch_findings());
        found.extend(self.state_machine_findings());
        let timelines = self.nodes.iter().filter_map(|it| Some((it.node, it.timeline.as_ref()?)));
        let timelines = Vec::from_iter(timelines);
        found.extend(log_time_findings(&timelines));
        // Skip the clock findings if the only time server disagrees with all nodes' wall clocks: it is then unknown
        // which side is wrong.
        if timelines.iter().all(|(_, it)| it.lone_server_ahead_micros.is_none()) {
            found.extend(self.time.iter().flat_map(clock_findings));
        }
        found.extend(self.agreement.iter().flat_map(version_findings));
        found.extend(self.usage.iter().flat_map(usage_findings));
        found.extend(self.of_losses(now_millis));
        found.extend(self.overdue.iter().filter_map(overdue::finding));
        found.extend(self.evicted_jobs.iter().filter_map(|it| records::finding(it, now_millis)));
        found
    }

    /// The members that answer this client but not their leader, unless their disk explains that.
    fn out_of_touch_findings(&self) -> impl Iterator<Item = Finding> {
        let silent = self.members.iter().flat_map(|it| &it.list).filter(|it| !it.is_in_touch());
        let reports =
            silent.filter_map(|member| self.nodes.iter().find(|it| it.node == member.node));
        reports.filter(|it| it.status.is_ok() && it.disk_finding().is_none()).map(|it| {
            let what = format!("node {} runs, but does not answer the leader", it.node);
            Soon.new_finding(what, "check its disk, and the network between the two")
        })
    }

    /// The members that any node has seen to differ from a majority, each with the entry after which it did.
    fn diverged(&self) -> Vec<(NodeId, LogIndex)> {
        let all =
            self.nodes.iter().flat_map(|it| &it.checks).flat_map(|it| it.diverged.iter().copied());
        Vec::from_iter(BTreeMap::from_iter(all))
    }

    fn state_machine_findings(&self) -> Vec<Finding> {
        let named = self.diverged().into_iter().map(|(node, index)| {
            Now.new_finding(
                format!("the state of node {node} has diverged: after entry {index} it differed from that of a majority"),
                format!("`posthaste members remove {node}`, check its memory, and let it join with an empty directory; \
                         keep the old one until the cluster is verified"),
            )
        });
        let disputed = self.nodes.iter().flat_map(|it| &it.checks).find_map(|it| it.disputed_at).map(|index| {
            Now.new_finding(
                format!("the states of the voters have diverged after entry {index}, and no majority agrees"),
                "take a backup from each node with `--from`; if you run a custom state machine, check that it is \
                 deterministic",
            )
        });
        let stalled = self.nodes.iter().filter(|it| it.machine.is_stalled).map(|it| {
            Now.new_finding(
                format!("the state machine of node {} hangs", it.node),
                "restart the node; raise `stall_timeout` if its calls are only slow",
            )
        });
        let unsaved = self.nodes.iter().filter_map(|it| {
            let (node, error) = (it.node, it.machine.snapshot_error.as_ref()?);
            Some(Now.new_finding(
                format!("node {node} cannot compact its log: {error}"),
                "change that type, or remove the value, before the disk is full",
            ))
        });
        named.chain(disputed).chain(stalled).chain(unsaved).collect()
    }
}

fn node_findings(status: &NodeStatus, has_leader: bool) -> Vec<Finding> {
    let (node, room, wear) = (status.node, &status.room, &status.wear);
    let mut found = Vec::new();
    if let Some(shortage) = &room.shortage {
        found.push(Now.new_finding(
            format!("node {node} refuses sends: {shortage}"),
            "add disk space, or receive or purge messages",
        ));
    } else if room.is_short {
        let free = room.free_bytes.unwrap_or_default() >> 20;
        let what = format!("node {node} has only {free} MiB of disk space left");
        found.push(Soon.new_finding(what, "add disk space, or receive or purge messages"));
    }
    if status.lost > 0 {
        found.push(Now.new_finding(
            format!("data lost: {} log entries that contain messages are missing on all nodes", status.lost),
            "`posthaste browse QUEUE` reports the unreadable messages; to recover them from a backup, see \
             `posthasted restore --help`; to go on without them, see `posthasted salvage --help`",
        ));
    }
    let damaged = wear.damaged_at_start + wear.damaged_since;
    if damaged > 0 {
        let remedy = if has_leader {
            format!(
                "move the node to another disk: `posthaste members replace {node} HOST:PORT`; keep its directory until \
                 the cluster is verified"
            )
        } else {
            "check the disk, and keep the directory: it may have the only copy of other entries"
                .to_owned()
        };
        found.push(Soon.new_finding(
            format!("node {node} has found disk corruption in {damaged} places since it started"),
            remedy,
        ));
    }
    found
}

fn election_timeout_finding(node: NodeId, status: &TimeoutStatus) -> Option<Finding> {
    let (needed, (farthest, round_trip)) = (Span(status.needed()?), status.farthest()?);
    let (timeout, millis) = (Span(status.election_timeout), round_trip.as_millis());
    Some(Soon.new_finding(
        format!("node {node} has election_timeout set to {timeout}, too short for its round trip of {millis} ms to node {farthest}"),
        format!("start it without that setting, so that the timeout follows the round trip, or with {needed}"),
    ))
}

/// Findings for each bounded resource that is 80% used, and each member with too little memory for the state.
fn usage_findings(usage: &Usage) -> Vec<Finding> {
    let largest = |it: &PoolUse| {
        usage.largest.as_ref().filter(|_| matches!(it.pool, Pool::State | Pool::Keys))
    };
    let shared = usage.pools.iter().map(|pool| (pool, largest(pool)));
    let all = shared.chain(usage.crowded.iter().map(|(queue, pool)| (pool, Some(queue))));
    let near = all.filter(|(pool, _)| pool.is_nearly_full()).map(|(pool, queue)| {
        let full = LimitReached::new(*pool, queue.cloned());
        let is_refusing = pool.is_full() && pool.pool != Pool::Sessions;
        if is_refusing { Now } else { Soon }.new_finding(full.to_string(), full.remedy())
    });
    let small = usage.members_with_too_little_memory().map(|(node, bytes)| {
        Soon.new_finding(
            format!(
                "node {node} has {} MiB of memory, less than twice state_bytes_max",
                bytes >> 20
            ),
            "add memory, or run `posthaste settings set state_bytes_max=auto`",
        )
    });
    near.chain(small).collect()
}

fn membership_findings(
    members: &Members,
    is_caught_up: impl Fn(NodeId) -> Option<bool>,
    is_embedded: bool,
) -> Vec<Finding> {
    let mut found = Vec::new();
    for member in members.list.iter().filter(|member| member.is_in_touch()) {
        let node = member.node;
        let lag = members.last_index.0.saturating_sub(member.match_index.0);
        if is_caught_up(node).map_or(lag > LAG_ENTRIES_MAX, |it| !it && lag > 0) {
            let what = format!("node {node} is {lag} entries behind the leader");
            found.push(Soon.new_finding(what, "check its disk and network throughput"));
        } else if !member.is_complete {
            let what = format!("node {node} is repairing its log from the other nodes");
            found.push(
                Soon.new_finding(what, "wait; `posthaste status` shows how many are missing"),
            );
        } else if !member.is_fit {
            let what = format!("node {node} is too slow or unhealthy to become the leader");
            found.push(Soon.new_finding(
                what,
                "check its log for problems with its disk, clock or state machine",
            ));
        }
    }
    let voters = members.membership.voters().count();
    if voters < 3 {
        found.push(Later.new_finding(
            format!("the cluster has {voters} voting node(s), and stops when one fails"),
            if is_embedded {
                "let further nodes join, until there are three"
            } else {
                "add nodes until there are three: `posthasted join --help`"
            },
        ));
    }
    found.extend(
        members
            .under_way()
            .map(|what| Later.new_finding(what, "`posthaste members` shows the progress")),
    );
    found
}

fn clock_findings(time: &TimeStatus) -> Vec<Finding> {
    let wrong = time.members.iter().filter(|member| member.is_wall_wrong);
    let mut found: Vec<Finding> = wrong
        .map(|member| {
            let what = format!("the clock of node {} is wrong", member.node);
            Soon.new_finding(
                what,
                "check chronyd or ntpd there; `posthaste time` shows by how much",
            )
        })
        .collect();
    if time.cluster.is_none() {
        let what = "the nodes disagree about the time".to_owned();
        found.push(Soon.new_finding(what, "`posthaste time` shows each node's clock"));
    }
    found
}

fn log_time_findings(nodes: &[(NodeId, &TimelineStatus)]) -> Vec<Finding> {
    let rules: [fn(&TimelineStatus) -> Option<TimeWarning>; 3] = [
        time_findings::expiry_suspended_warning,
        time_findings::log_time_skew_warning,
        time_findings::time_server_mismatch_warning,
    ];
    let of_all = rules.into_iter().filter_map(|rule| nodes.iter().find_map(|(_, it)| rule(it)));
    let mut found = Vec::from_iter(of_all.map(|it| Soon.new_finding(it.what, it.remedy)));
    for (node, status) in nodes {
        for (number, fault) in (1..).zip(&status.server_faults) {
            let name = format!("number {number} of node {node}");
            let trouble = fault.map(|fault| time_findings::time_server_warning(&name, fault));
            found.extend(trouble.map(|it| Soon.new_finding(it.what, it.remedy)));
        }
    }
    found
}

fn version_findings(agreement: &AgreementStatus) -> Vec<Finding> {
    let level = agreement.agreement.level;
    if level < LEVEL_SERVED_MIN && agreement.holding_back().next().is_some() {
        let what = format!(
            "the cluster is at feature level {level}, and this release needs level {LEVEL_SERVED_MIN}"
        );
        let advice = "before you upgrade, remove --hold-feature-level from all nodes, and start or remove any that is down";
        return vec![Soon.new_finding(what, advice)];
    }
    let older = agreement.holding_back().filter(|member| member.is_there);
    let older = older.map(|member| {
        let what = format!(
            "node {} runs an older build or has --hold-feature-level, which holds back the cluster's feature level",
            member.node
        );
        Later.new_finding(what, "upgrade it to the same version as the other nodes, and remove the hold once you will not roll back")
    });
    older.collect()
}

/// The finding for the queue `name`, of which `count` messages have gone to its dead-letter queue.
pub fn dead_letter_finding(name: &str, dead_letter: Option<&str>, count: u64) -> Option<Finding> {
    let dead = dead_letter.filter(|_| count > 0)?;
    let what = format!(
        "{count} message(s) of `{name}` were rejected or used up their deliveries, and were moved to `{dead}`"
    );
    let finding = Later.new_finding(what, format!("see why: `posthaste browse {}`", quoted(dead)));
    Some(finding.of_queue(name, "have dead letters"))
}

/// Checks the security status of the nodes that reported one.
fn security_findings(
    nodes: &[(NodeId, Result<SecurityStatus, OperateError>)],
    exposed_at: impl Fn(NodeId) -> Option<String>,
    now: u64,
) -> Vec<Finding> {
    let mut found = Vec::new();
    let known = nodes.iter().filter_map(|(node, status)| Some((*node, status.as_ref().ok()?)));
    let known: Vec<(NodeId, &SecurityStatus)> = known.collect();
    for (node, status) in &known {
        if let Some(address) = exposed_at(*node).filter(|_| status.fingerprint.is_none()) {
            found.push(Now.new_finding(
                format!(
                    "anyone who can connect to node {node} at {address} can read and delete every message"
                ),
                "restrict network access, or secure the cluster: `posthasted secure --help`",
            ));
        }
        found.extend(
            status.certificate_ends_at.and_then(|end| certificate_expiry_finding(*node, end, now)),
        );
        if status.fingerprint.is_some() && status.admits_strangers {
            let what = format!("node {node} still accepts unauthenticated clients");
            found.push(Soon.new_finding(
                what,
                "once all clients have credentials, run `posthaste security require`",
            ));
        }
    }
    let secrets: BTreeSet<&str> =
        known.iter().filter_map(|(_, status)| status.fingerprint.as_deref()).collect();
    if secrets.len() > 1 {
        let what =
            format!("the nodes use different secrets: {}", Vec::from_iter(secrets).join(", "));
        found.push(Soon.new_finding(
            what,
            "complete the same rotation step on all nodes: `posthasted secure --help`",
        ));
    }
    found
}

/// Checks the expiry of an operator-supplied certificate. Both times are in seconds since 1970.
fn certificate_expiry_finding(node: NodeId, end: u64, now: u64) -> Option<Finding> {
    let days = end.saturating_sub(now) / DAY_SECONDS;
    let (urgency, when) = match days {
        _ if end <= now => (Now, "has expired".to_owned()),
        ..7 => (Soon, format!("expires in {days} days")),
        7..30 => (Later, format!("expires in {days} days")),
        _ => return None,
    };
    let what = format!("the HTTPS certificate of node {node} {when}");
    Some(
        urgency.new_finding(
            what,
            "install a new certificate at the paths in tls_certificate and tls_key",
        ),
    )
}

async fn is_reachable_from_other_machines(address: &str) -> bool {
    let addresses = lookup_host(address).await;
    addresses.is_ok_and(|mut addresses| addresses.any(|address| !address.ip().is_loopback()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn security(fingerprint: Option<&str>, admits_strangers: bool) -> SecurityStatus {
        let mut status = SecurityStatus::default();
        status.fingerprint = fingerprint.map(str::to_owned);
        status.admits_strangers = admits_strangers;
        status
    }

    fn of(statuses: Vec<SecurityStatus>, exposed_at: Option<&str>) -> Vec<Finding> {
        let nodes = (1..).map(NodeId).zip(statuses.into_iter().map(Ok));
        security_findings(&nodes.collect::<Vec<_>>(), |_| exposed_at.map(str::to_owned), 0)
    }

    #[test]
    fn an_open_node_is_urgent_if_others_can_reach_it() {
        assert_eq!(of(vec![security(None, true)], None), []);
        let found = of(vec![security(None, true)], Some("10.0.0.1:7400"));
        assert!(found[0].urgency == Now && found[0].what.contains("10.0.0.1:7400"));
    }

    #[test]
    fn half_a_change_of_the_secret_is_found() {
        let whole = || security(Some("81c2"), false);
        assert_eq!(of(vec![whole(), whole()], Some("10.0.0.1:7400")), []);
        let found = of(vec![whole(), security(Some("77aa"), true)], Some("10.0.0.1:7400"));
        assert!(found[0].what.ends_with("accepts unauthenticated clients"));
        assert!(found[1].what.ends_with("different secrets: 77aa, 81c2"));
    }

    #[test]
    fn a_certificate_that_ends_is_more_urgent_by_the_day() {
        let urgency = |days: u64| {
            let mut status = security(Some("81c2"), false);
            status.certificate_ends_at = Some(days * DAY_SECONDS);
            of(vec![status], Some("10.0.0.1:7400")).first().map(|finding| finding.urgency)
        };
        assert_eq!([31, 29, 6].map(urgency), [None, Some(Later), Some(Soon)]);
        assert_eq!(urgency(0), Some(Now));
    }

    #[test]
    fn a_pool_is_named_before_it_is_full_and_urgent_when_it_is() {
        let found = |used| {
            let mut usage = Usage::default();
            usage.pools = vec![PoolUse::new(Pool::State, used, 100)];
            usage.largest = Some(engine::limits::usage::QueueUsage::new("orders", 70));
            usage_findings(&usage).pop().map(|finding| (finding.urgency, finding.what))
        };
        let words = |how: &str, used| {
            format!(
                "the cluster is {how}: it has {used} of 100 bytes of state, and its largest queue is `orders`, with 70 bytes"
            )
        };
        assert_eq!(found(79), None);
        assert_eq!(found(80), Some((Soon, words("nearly full", 80))));
        assert_eq!(found(100), Some((Now, words("full", 100))));
    }

    #[test]
    fn dead_letters_are_named_with_their_queue() {
        assert_eq!(dead_letter_finding("orders", Some("orders.dead"), 0), None);
        let remedy =
            |dead| dead_letter_finding("orders", Some(dead), 3).expect("three are dead").remedy;
        assert!(remedy("orders.dead").ends_with("`posthaste browse orders.dead`"));
        assert!(remedy("a; b").ends_with("`posthaste browse 'a; b'`"));
    }
}
