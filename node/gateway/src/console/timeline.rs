//! Elections, leadership transfers and outages, as this node has seen them since its start.
//!
//! Records the cluster views that the node sends to its clients, and derives events and per-node periods from them on
//! request. Causes no network traffic.

use super::state::{Event, Period, Phase};
use engine::ids::{NodeId, Term};
use engine::raft::{Body, Message};
use engine::replica::Replica;
use engine::replica::driver::{Input, Output};
use engine::time::Now;
use engine::wire::client::{ClusterView, Health};
use queues::{Queues, Reply};
use server::Observer;
use tokio::sync::watch;

const HOUR_MILLIS: u64 = 3_600_000;
/// The maximum number of cluster views kept; a new one evicts the oldest.
const VIEWS_MAX: usize = 1_024;
/// A starting node connects to its peers within this time; those first connections are not shown as the end of an
/// outage.
const STARTUP_GRACE_MILLIS: u64 = 2_000;
/// A shorter period without a leader is normal during an election, and is not reported as a separate event.
const LEADERLESS_MILLIS_MIN: u64 = 1_000;
const FIRST_CONTACT_MILLIS_MAX: u64 = 2_000;

/// The cluster's time, or the node's wall clock while that is unknown.
pub(super) fn cluster_time_millis(now: Now, replica: &Replica<Queues>) -> u64 {
    replica.cluster_time(now).map_or(now.wall, |time| time.claim.middle()).as_millis()
}

/// The time since which a condition has been true. Not exact if it was already true when recording began.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct StartTime {
    pub(super) millis: u64,
    pub(super) is_exact: bool,
}

struct TimedView {
    at_millis: u64,
    view: ClusterView,
    /// Whether the term began with a leadership transfer; `None` if the node missed its election.
    is_handover: Option<bool>,
}

#[derive(Default)]
pub(super) struct Timeline {
    moments: Vec<TimedView>,
}

pub(super) fn is_unreachable(view: &ClusterView, node: NodeId) -> bool {
    view.nodes.iter().any(|it| it.node == node && it.health == Health::Unreachable)
}

fn node_phase(view: &ClusterView, node: NodeId) -> Phase {
    match view.leader {
        _ if is_unreachable(view, node) => Phase::Unreachable,
        None => Phase::Leaderless,
        Some(leader) if leader == node => Phase::Leads,
        Some(_) => Phase::Follows,
    }
}

fn leader_and_term(view: &ClusterView) -> Option<(NodeId, Term)> {
    view.leader.map(|leader| (leader, view.term))
}

impl Timeline {
    fn push(&mut self, mut moment: TimedView) {
        let last = self.moments.last().map_or(0, |last| last.at_millis);
        moment.at_millis = moment.at_millis.max(last);
        let is_starting = matches!(&self.moments[..], [TimedView { view, .. }]
            if view.nodes.iter().any(|it| node_phase(view, it.node) >= Phase::Leaderless));
        if is_starting && moment.at_millis < last + STARTUP_GRACE_MILLIS
            || self.moments.len() == VIEWS_MAX
        {
            self.moments.remove(0);
        }
        self.excuse_first_contacts(&moment);
        self.moments.push(moment);
    }

    /// A new leader and a follower count as unreachable until they first hear from each other. That is no outage.
    fn excuse_first_contacts(&mut self, next: &TimedView) {
        let leader = leader_and_term(&next.view);
        let before = self.moments.iter().rposition(|it| leader_and_term(&it.view) != leader);
        let Some([before, since @ ..]) = before.map(|at| &mut self.moments[at..]) else { return };
        let is_new = |it: &TimedView| next.at_millis < it.at_millis + FIRST_CONTACT_MILLIS_MAX;
        if leader.is_none() || !since.first().is_some_and(is_new) {
            return;
        }
        for it in since.iter_mut().flat_map(|it| &mut it.view.nodes) {
            let is_live = [&*before, next].iter().all(|at| !is_unreachable(&at.view, it.node));
            if is_live && it.health == Health::Unreachable {
                it.health = Health::Reachable;
            }
        }
    }

    /// The latest cluster view; `None` until the node has opened its log.
    pub(super) fn view(&self) -> Option<&ClusterView> {
        self.moments.last().map(|last| &last.view)
    }

    /// The start of the time range that is shown.
    pub(super) fn range_start_millis(&self, now: u64) -> u64 {
        self.moments[0].at_millis.max(now.saturating_sub(HOUR_MILLIS))
    }

    /// The time since which the property that `aspect` extracts from the cluster view has had its current value.
    pub(super) fn unchanged_since<T: PartialEq>(
        &self,
        aspect: impl Fn(&ClusterView) -> T,
    ) -> StartTime {
        let present = self.view().map(&aspect);
        let other = self.moments.iter().rposition(|it| Some(aspect(&it.view)) != present);
        let first = other.map_or(0, |other| other + 1);
        StartTime { millis: self.moments[first].at_millis, is_exact: other.is_some() }
    }

    /// Since when the current leader has led, or the cluster has had no leader.
    pub(super) fn leader_since(&self) -> StartTime {
        let since = self.unchanged_since(leader_and_term);
        StartTime { is_exact: since.is_exact || self.moments[0].is_handover.is_some(), ..since }
    }

    pub(super) fn periods(&self, node: NodeId, now: u64) -> Vec<Period> {
        let (mut periods, start) = (Vec::<Period>::new(), self.range_start_millis(now));
        let ends = self.moments.iter().skip(1).map(|next| next.at_millis).chain([now]);
        for (TimedView { at_millis, view, .. }, until_millis) in self.moments.iter().zip(ends) {
            if until_millis < start || view.nodes.iter().all(|it| it.node != node) {
                continue;
            }
            let (phase, from_millis) = (node_phase(view, node), start.max(*at_millis));
            match periods.last_mut() {
                Some(last) if last.phase == phase => last.until_millis = until_millis,
                _ => periods.push(Period { phase, from_millis, until_millis }),
            }
        }
        periods
    }

    pub(super) fn events(&self, now: u64) -> Vec<Event> {
        let mut events = self.leadership_events(now);
        for (before, moment) in self.moments.iter().zip(&self.moments[1..]) {
            for node in moment.view.nodes.iter().map(|it| it.node) {
                let (kind, is) = match [before, moment].map(|it| is_unreachable(&it.view, node)) {
                    [false, true] => ("outage", "unreachable"),
                    [true, false] => ("return", "back"),
                    _ => continue,
                };
                events.push(moment.event(kind, Some(node), format!("Node {node} is {is}")));
            }
        }
        events.retain(|event| event.at_millis >= self.range_start_millis(now));
        events.sort_by_key(|event| event.at_millis);
        events
    }

    fn leadership_events(&self, now: u64) -> Vec<Event> {
        let runs =
            self.moments.chunk_by(|a, b| leader_and_term(&a.view) == leader_and_term(&b.view));
        let mut changes = runs.map(|run| &run[0]).enumerate().peekable();
        let (mut events, mut last_term) = (Vec::new(), None);
        while let Some((index, moment)) = changes.next() {
            let Some((node, term)) = leader_and_term(&moment.view) else {
                let end = changes.peek().map_or(now, |(_, next)| next.at_millis);
                let millis = end.saturating_sub(moment.at_millis);
                if millis >= LEADERLESS_MILLIS_MIN {
                    events.push(moment.event("leaderless", None, "Nobody leads".to_owned()));
                }
                continue;
            };
            let is_same = last_term.replace(term) == Some(term);
            let (kind, text) = match moment.is_handover {
                None if index == 0 => continue,
                _ if is_same => ("return", format!("Node {node} remains the leader")),
                Some(true) => ("handover", format!("Leadership is transferred to node {node}")),
                _ => ("election", format!("Node {node} is elected for term {term}")),
            };
            events.push(moment.event(kind, Some(node), text));
        }
        events
    }
}

impl TimedView {
    fn event(&self, kind: &str, node: Option<NodeId>, text: String) -> Event {
        Event { at_millis: self.at_millis, kind: kind.into(), node: node.map(|it| it.0), text }
    }
}

/// The observer that records the timeline on the node's event loop.
#[derive(Default)]
pub(super) struct Recorder {
    pub(super) timeline: watch::Sender<Timeline>,
    /// The last election that the node took part in, and whether a leadership transfer caused it.
    election: Option<(Term, bool)>,
    /// A new cluster view, to be timestamped at the end of this iteration of the node's loop.
    changed: Option<ClusterView>,
}

impl Recorder {
    fn on_message(&mut self, message: &Message) {
        if let Body::VoteRequest { is_transfer, .. } = message.body {
            self.election = self.election.max(Some((message.term, is_transfer)));
        }
    }
}

impl Observer for Recorder {
    fn on_input(&mut self, _: Now, input: &Input) {
        if let Input::Packet { packet, .. } = input
            && let Some(message) = packet.raft()
        {
            self.on_message(message);
        }
    }

    fn on_output(&mut self, _: Now, output: &Output<Reply>) {
        if let Output::Send { packet, .. } = output
            && let Some(message) = packet.raft()
        {
            self.on_message(message);
        }
    }

    fn on_view(&mut self, view: &ClusterView) {
        self.changed = (self.timeline.borrow().view() != Some(view)).then(|| view.clone());
    }

    fn on_turn(&mut self, now: Now, replica: &Replica<Queues>) {
        let Some(view) = self.changed.take() else { return };
        let is_handover = self.election.filter(|(term, _)| *term == view.term).map(|(_, is)| is);
        let moment = TimedView { at_millis: cluster_time_millis(now, replica), view, is_handover };
        self.timeline.send_modify(|timeline| timeline.push(moment));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::wire::client::NodeView;

    /// Builds a timeline from `[second, term, leader, unreachable node]` items; node 0 means none.
    fn timeline(moments: impl IntoIterator<Item = [u64; 4]>) -> Timeline {
        let mut timeline = Timeline::default();
        for [second, term, leader, gone] in moments {
            let nodes = Vec::from_iter((1..=3).map(|node| NodeView {
                node: NodeId(node),
                address: String::new(),
                health: if node == gone { Health::Unreachable } else { Health::Reachable },
            }));
            let leader = (leader > 0).then_some(NodeId(leader));
            let view = ClusterView { leader, term: Term(term), nodes, ..Default::default() };
            timeline.push(TimedView { at_millis: second * 1_000, view, is_handover: None });
        }
        timeline
    }

    #[test]
    fn a_start_is_no_outage_and_a_fail_over_is_told_in_order() {
        let it = timeline([[0, 0, 0, 2], [1, 1, 1, 0], [9, 1, 0, 1], [12, 2, 2, 1], [20, 2, 2, 0]]);
        let kinds = Vec::from_iter(it.events(30_000).into_iter().map(|event| event.kind));
        assert_eq!(kinds, ["leaderless", "outage", "election", "return"]);
        let periods = it.periods(NodeId(1), 30_000).into_iter();
        assert_eq!(
            Vec::from_iter(periods.map(|it| (it.phase, it.until_millis))),
            [(Phase::Leads, 9_000), (Phase::Unreachable, 20_000), (Phase::Follows, 30_000)]
        );
    }

    #[test]
    fn a_node_that_a_new_leader_hears_at_once_had_no_outage() {
        let kinds = |heard_at| {
            let it = timeline([[0, 1, 1, 0], [9, 2, 2, 3], [heard_at, 2, 2, 0]]);
            Vec::from_iter(it.events(30_000).into_iter().map(|event| event.kind))
        };
        assert_eq!(kinds(9), ["election"]);
        assert_eq!(kinds(20), ["election", "outage", "return"]);
    }

    #[test]
    fn an_election_leaves_the_strip_after_an_hour_and_still_dates_the_leader() {
        let (it, now) = (timeline([[0, 1, 1, 0], [9, 2, 2, 0]]), 2 * HOUR_MILLIS);
        assert!(it.events(now).is_empty());
        assert_eq!(it.periods(NodeId(2), now)[0].from_millis, HOUR_MILLIS);
        assert_eq!(it.leader_since(), StartTime { millis: 9_000, is_exact: true });
    }

    #[test]
    fn a_flapping_node_cannot_fill_the_memory() {
        let it = timeline((0..5_000).map(|second| [second, 1, 1, second % 2 * 3]));
        assert_eq!((it.moments.len(), it.leader_since().is_exact), (VIEWS_MAX, false));
    }
}
