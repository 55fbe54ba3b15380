//! Why there is no leader, from what each node says of itself. No remedy here needs a leader.

use super::Urgency::{Later, Now, Soon};
use super::{Examination, Finding, NodeReport};
use engine::ids::NodeId;
use engine::raft::{ElectionStatus, Membership};
use engine::time::Micros;

/// From this latency on, the writes of an election take longer than its default timeout.
const ELECTION_DELAYING_LATENCY: Micros = Micros::from_millis(50);
/// The threshold of the alert `PosthasteSlowDisk`.
const SLOW_DISK_LATENCY: Micros = Micros::from_millis(250);

const NO_LEADER: &str = "there is no leader, so no messages are accepted or delivered";
const DISK_REMEDY: &str =
    "check the disk and what else uses it; the node resumes by itself when the disk responds";

/// The finding for a missing leader whose cause is unknown.
pub(crate) fn no_leader_finding() -> Finding {
    Now.new_finding(
        NO_LEADER.to_owned(),
        "check that a majority of the voters runs and can communicate, and see their logs",
    )
}

fn finding(cause: &str, remedy: impl Into<String>) -> Finding {
    Now.new_finding(format!("{NO_LEADER}: {cause}"), remedy)
}

impl Examination {
    /// The finding for a missing leader, if the nodes' answers show the cause.
    pub(crate) fn of_missing_leader(&self) -> Option<Finding> {
        let statuses = || self.nodes.iter().flat_map(|it| &it.status);
        let membership = &statuses().max_by_key(|it| it.membership_index)?.membership;
        let answers = |node| statuses().any(|it| it.node == node);
        let silent = Vec::from_iter(membership.voters().filter(|node| !answers(*node)));
        // The nodes may be in touch with a leader that this client cannot reach.
        if statuses().any(|it| it.leader.is_some()) {
            return None;
        }
        if !membership.quorum_value(answers) {
            return Some(lost_quorum_finding(membership, &silent));
        }
        let voters = self.nodes.iter().filter(|it| membership.is_voter(it.node));
        let voters = Vec::from_iter(voters.filter_map(|it| Some((it.node, it.election.as_ref()?))));
        let is_slow = |it: &ElectionStatus| {
            it.is_disk_stalled || it.disk_latency >= ELECTION_DELAYING_LATENCY
        };
        let having = |has: &dyn Fn(&ElectionStatus) -> bool| {
            Vec::from_iter(voters.iter().filter(|(_, it)| has(it)).map(|(node, _)| *node))
        };
        let (slow, full) = (having(&is_slow), having(&|it| it.is_disk_full));
        let short = having(&|it| it.missing_entry.is_some() || !it.awaited_voters.is_empty());
        let blocks =
            |nodes: &[NodeId]| !membership.quorum_value(|it| answers(it) && !nodes.contains(&it));
        if !blocks(&[&slow[..], &full, &short].concat()) {
            return None;
        }
        // A node with a bad disk may have an intact copy, so no remedy that gives up data comes before that.
        if !full.is_empty() {
            return Some(finding(
                &format!("the disk is full on {}", list(&full)),
                "free disk space there",
            ));
        }
        if !blocks(&short) || voters.iter().any(|(_, it)| it.is_disk_stalled) {
            let cause = format!(
                "the election waits for the disk of {}, which is slow or stalled",
                list(&slow)
            );
            return Some(finding(&cause, DISK_REMEDY));
        }
        self.of_missing_entries(&voters, &silent).or_else(|| torn_write_finding(&voters, &silent))
    }

    /// The finding for stalled disks that leave a leader without a quorum that can write.
    pub(super) fn of_stalled_quorum(&self) -> Option<Finding> {
        let members = self.members.as_ref().ok()?;
        let is_stalled =
            |it: &&NodeReport| it.election.as_ref().is_some_and(|it| it.is_disk_stalled);
        let stalled = self.nodes.iter().filter(is_stalled).map(|it| it.node);
        let stalled = Vec::from_iter(stalled.filter(|node| members.membership.is_voter(*node)));
        let can_write = |node| {
            let answers = self.nodes.iter().any(|it| it.node == node && it.status.is_ok());
            let is_up = answers || members.member(node).is_some_and(|it| it.is_in_touch());
            is_up && !stalled.contains(&node)
        };
        (!stalled.is_empty() && !members.membership.quorum_value(can_write)).then(|| {
            let what = format!(
                "no quorum can write, so no messages are accepted or delivered: the disk is stalled on {}",
                list(&stalled)
            );
            Now.new_finding(what, DISK_REMEDY)
        })
    }

    fn of_missing_entries(
        &self,
        voters: &[(NodeId, &ElectionStatus)],
        silent: &[NodeId],
    ) -> Option<Finding> {
        let lacks = voters.iter().filter_map(|(node, it)| {
            Some(format!("node {node} lacks entry {}", it.missing_entry?))
        });
        let lacks = Some(Vec::from_iter(lacks)).filter(|it| !it.is_empty())?.join(", ");
        let last_resort = if self.is_embedded {
            "keep the data directories, and restore a backup".to_owned()
        } else {
            let from = "--from DIR ".repeat(voters.len());
            format!(
                "stop all nodes, keep their directories, and run `posthasted salvage {from}--data NEWDIR`"
            )
        };
        let remedy = match silent {
            [] => format!(
                "if this lasts although all members can communicate, none has an intact copy: {last_resort}"
            ),
            _ => format!(
                "start {}, which may have an intact copy; if that data is lost for good, {last_resort}",
                list(silent)
            ),
        };
        Some(finding(&format!("acknowledged log entries are corrupt or missing: {lacks}"), remedy))
    }
}

impl NodeReport {
    pub(super) fn disk_finding(&self) -> Option<Finding> {
        let (node, status) = (self.node, self.election.as_ref()?);
        if status.is_disk_stalled {
            let what =
                format!("the disk of node {node} is stalled: a write or read does not finish");
            return Some(Soon.new_finding(what, DISK_REMEDY));
        }
        (status.disk_latency >= SLOW_DISK_LATENCY).then(|| {
            let what = format!(
                "the disk of node {node} is slow: writes take {} ms or more",
                SLOW_DISK_LATENCY.as_millis()
            );
            Later.new_finding(
                what,
                "check the disk and what else uses it; sends and elections wait for it",
            )
        })
    }
}

fn lost_quorum_finding(membership: &Membership, silent: &[NodeId]) -> Finding {
    let voters = membership.voters().count();
    finding(
        &format!("only {} of {voters} voters answer, which is no quorum", voters - silent.len()),
        format!(
            "start {}, or restore the network; if a majority is lost for good, start all members with \
             --restore-volumes, or else stop the other nodes, keep their directories, and run `posthasted \
             recover-from-lost-quorum --from DIR --data NEWDIR`",
            list(silent)
        ),
    )
}

fn torn_write_finding(voters: &[(NodeId, &ElectionStatus)], silent: &[NodeId]) -> Option<Finding> {
    // A voter that runs reports its log within an election timeout.
    let awaits =
        |status: &ElectionStatus| status.awaited_voters.iter().any(|it| silent.contains(it));
    let torn = Vec::from_iter(voters.iter().filter(|(_, it)| awaits(it)).map(|(node, _)| *node));
    torn.first()?;
    let (torn, awaited) = (list(&torn), list(silent));
    Some(finding(
        &format!(
            "the last write of {torn} is torn or corrupt, and {awaited} may have the only copy"
        ),
        format!(
            "start {awaited}; if that data is lost for good, stop {torn}, run `posthasted discard-torn-write --data DIR` \
             there, and start again. That loses the write if it was acknowledged"
        ),
    ))
}

fn list(nodes: &[NodeId]) -> String {
    let numbers = Vec::from_iter(nodes.iter().map(NodeId::to_string)).join(", ");
    format!("{} {numbers}", if nodes.len() == 1 { "node" } else { "nodes" })
}
