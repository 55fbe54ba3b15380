//! The console's summary sentence, findings and list of nodes, from the doctor's checks and the node's own view.
//!
//! The leader and the unreachable nodes come from the view, which needs no network call and records when each changed.

use super::census::QueueStatsSample;
use super::state::{Clock, DatedFinding, Node, State, Status};
use super::timeline::{StartTime, Timeline, is_unreachable};
use crate::doctor::{self, Examination, Finding, Urgency};
use engine::ids::NodeId;
use engine::wire::client::{ClusterView, NodeView};

/// The maximum number of queues whose dead letters are reported as findings; the table of queues shows all.
const DEAD_LETTER_FINDINGS_MAX: usize = 3;

/// The problems found, each with the time at which it was first detected.
#[derive(Default)]
pub(super) struct Findings(Option<Vec<(Finding, StartTime)>>);

impl Findings {
    pub(super) fn update(&mut self, found: Vec<Finding>, now: u64) {
        let (new, before) = (StartTime { millis: now, is_exact: self.0.is_some() }, self.0.take());
        let dated = found.into_iter().map(|finding| {
            let known =
                before.iter().flatten().find(|(it, _)| is_same_ignoring_numbers(it, &finding));
            (finding, known.map_or(new, |(_, since)| *since))
        });
        self.0 = Some(dated.collect());
    }
}

/// Whether two findings are equal apart from the measurements in their text.
fn is_same_ignoring_numbers(a: &Finding, b: &Finding) -> bool {
    fn words_without_numbers(text: &str) -> impl Iterator<Item = (&str, &str)> {
        let pairs = [""].into_iter().chain(text.split(' ')).zip(text.split(' '));
        let is_figure = |word: &str| word.starts_with(|it: char| it.is_ascii_digit());
        pairs.filter(move |(before, word)| {
            *before == "node" || !is_figure(before) && !is_figure(word)
        })
    }
    a.subject == b.subject && words_without_numbers(&a.what).eq(words_without_numbers(&b.what))
}

/// Findings for the queues that have messages in their dead-letter queue.
pub(super) fn dead_letter_findings(census: &QueueStatsSample) -> Vec<Finding> {
    let rows = census.rows.iter().filter(|row| row.dead_letters > 0);
    let found = rows.filter_map(|row| {
        let (name, dead_letter) = (census.name(row), census.dead_letter_queue_name(row)?);
        // Backticks mark the command to run, so a queue name that contains one could inject a command.
        let is_plain = !name.contains('`') && !dead_letter.contains('`');
        doctor::dead_letter_finding(name, is_plain.then_some(dead_letter), row.dead_letters.into())
    });
    found.take(DEAD_LETTER_FINDINGS_MAX).collect()
}

pub(super) fn cluster_findings(examination: &Examination, now_millis: u64) -> Vec<Finding> {
    let silent = examination.nodes.iter().filter(|it| it.status.is_err());
    silent
        .map(|it| doctor::no_answer_finding(it.node, &it.address, examination.members.is_ok()))
        .chain(examination.of_answers(now_millis))
        .collect()
}

/// The results of the health checks, which only users with the `observe` right may see.
#[derive(Default)]
pub(super) struct HealthChecks {
    pub(super) examination: Option<Examination>,
    pub(super) of_cluster: Findings,
    pub(super) of_queues: Findings,
}

/// Builds the console's state, except for the queues; `None` until the node has a view of the cluster.
pub(super) fn build_console_state(
    timeline: &Timeline,
    observed: &HealthChecks,
    now: u64,
) -> Option<State> {
    let view = timeline.view()?;
    let (findings, since) = (findings(timeline, view, observed), timeline.leader_since());
    let node = |it: &NodeView| Node {
        phases: timeline.periods(it.node, now),
        ..node_summary(it, view, observed.examination.as_ref())
    };
    Some(State {
        now_millis: now,
        sentence: summary_sentence(&findings, view, observed.examination.is_some()),
        findings,
        leader: view.leader.map(|leader| leader.0),
        term: view.term.0,
        leader_since_millis: since.millis,
        is_leader_since_exact: since.is_exact,
        nodes: view.nodes.iter().map(node).collect(),
        history_since_millis: timeline.range_start_millis(now),
        events: timeline.events(now),
        ..State::default()
    })
}

fn findings(timeline: &Timeline, view: &ClusterView, observed: &HealthChecks) -> Vec<DatedFinding> {
    let mut all = Vec::new();
    if view.leader.is_none() {
        let explained = observed.examination.as_ref().and_then(Examination::of_missing_leader);
        all.push((explained.unwrap_or_else(doctor::no_leader_finding), timeline.leader_since()));
    }
    for it in view.nodes.iter().filter(|it| is_unreachable(view, it.node)) {
        let since = timeline.unchanged_since(|view| is_unreachable(view, it.node));
        all.push((doctor::no_answer_finding(it.node, &it.address, view.leader.is_some()), since));
    }
    for (finding, since) in observed.of_cluster.0.iter().chain(&observed.of_queues.0).flatten() {
        if all.iter().all(|(known, _)| known.what != finding.what) {
            all.push((finding.clone(), *since));
        }
    }
    all.sort_by_key(|(finding, _)| finding.urgency);
    let dated = all.into_iter().map(|(it, since)| DatedFinding {
        urgency: it.urgency,
        finding: it.what,
        remedy: it.remedy,
        group: it.subject.as_ref().map(|it| it.group.to_owned()),
        queue: it.subject.map(|it| it.queue),
        since_millis: since.millis,
        is_since_exact: since.is_exact,
    });
    dated.collect()
}

fn summary_sentence(findings: &[DatedFinding], view: &ClusterView, is_examined: bool) -> String {
    if let Some(first) = findings.first().filter(|first| first.urgency != Urgency::Later) {
        let mut sentence = first.finding.clone();
        sentence.get_mut(..1).into_iter().for_each(str::make_ascii_uppercase);
        return sentence;
    }
    let leader = view.leader.expect("the lack of a leader is a finding");
    let start = if is_examined { "Healthy: node" } else { "Node" };
    format!("{start} {leader} is the leader, and all nodes respond")
}

fn node_summary(it: &NodeView, view: &ClusterView, examination: Option<&Examination>) -> Node {
    let examined = examination.and_then(|all| all.nodes.iter().find(|own| own.node == it.node));
    let plain = Node { node: it.node.0, address: it.address.clone(), ..Node::default() };
    if is_unreachable(view, it.node) || examined.is_some_and(|it| it.status.is_err()) {
        return Node { role: "unreachable".to_owned(), ..plain };
    }
    let status = examined.and_then(|it| it.status.as_ref().ok());
    let role = match status {
        _ if view.leader == Some(it.node) => "leader",
        Some(status) if status.membership.learners().any(|node| node == it.node) => "learner",
        Some(status) if status.role != "leader" => &status.role,
        _ => "follower",
    };
    let status = status.map(|status| Status {
        lag: examination.and_then(|all| lag_entries(all, it.node)),
        log_bytes: status.log_bytes,
        free_bytes: status.room.free_bytes,
        is_short: status.room.is_short,
        version: status.version.clone(),
    });
    let console = examined.and_then(|it| it.console.clone());
    let clock = examination.and_then(|all| node_clock_status(all, it.node));
    Node { role: role.to_owned(), console, status, clock, ..plain }
}

fn lag_entries(examination: &Examination, node: NodeId) -> Option<u64> {
    let members = examination.members.as_ref().ok()?;
    Some(members.last_index.0.saturating_sub(members.member(node)?.match_index.0))
}

fn node_clock_status(examination: &Examination, node: NodeId) -> Option<Clock> {
    let member = examination.time.as_ref().ok()?.members.iter().find(|it| it.node == node)?;
    Some(Clock {
        ahead_micros: member.wall_ahead_micros?,
        within_micros: member.report.as_ref()?.claim.error().0,
        is_wrong: member.is_wall_wrong,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_keeps_its_date_while_its_figures_and_remedy_change() {
        let lacks = |node, count| Finding {
            urgency: Urgency::Soon,
            what: format!("node {node} lacks {count} entries"),
            remedy: format!("wait for {count}"),
            subject: None,
        };
        let mut findings = Findings::default();
        findings.update(vec![lacks(1, 20_000)], 5);
        findings.update(vec![lacks(1, 30_000), lacks(2, 20_000)], 9);
        let dates = findings.0.iter().flatten().map(|(_, since)| (since.millis, since.is_exact));
        assert_eq!(Vec::from_iter(dates), [(5, false), (9, true)]);
    }
}
