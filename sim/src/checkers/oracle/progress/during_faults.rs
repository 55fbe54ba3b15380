//! Progress during faults: while a quorum is healthy, a leader commits within a limit.
//!
//! The limit is counted in *rounds* of an election timeout, two round trips and two disk jobs. Only time with a healthy
//! quorum counts, and one more election is allowed whenever another quorum has to take its place. Next: `lockstep::queues::progress`,
//! which samples the cluster.

use crate::checkers::oracle::{Rule, Violation};
use crate::scenario::{LatencyDistribution, PoorLink, Scenario};
use engine::ids::{LogIndex, NodeId, Term};

/// A leader that hears nobody steps down after one round. The others time out within three, and may need three attempts.
const LIMIT_ROUNDS: u64 = 12;
/// For each such share of lost messages the limit has one more round, so that losses alone exceed it about once in ten
/// million elections.
const LOSS_PPM_PER_ROUND: u64 = 6_000;
/// A link that loses more counts as cut.
const LOSS_PPM_MAX: u64 = 250_000;
const ROUNDS_PER_CHANGE: u64 = 4;
/// A vote may be split (§5.2), or its winner may be faulty.
const ROUNDS_PER_TERM: u64 = 3;
const TERMS_MAX: u64 = 20;
const SAMPLE_INTERVAL_US: u64 = 10_000;

/// A set of nodes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Nodes(u64);

impl FromIterator<NodeId> for Nodes {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        Self(nodes.into_iter().fold(0, |bits, node| bits | 1 << (node.0 - 1)))
    }
}

impl Nodes {
    fn iter(self) -> impl Iterator<Item = u64> {
        (1..=u64::from(u64::BITS - self.0.leading_zeros()))
            .filter(move |node| self.0 >> (node - 1) & 1 == 1)
    }

    const fn includes(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    const fn is_majority_of(self, voters: Self) -> bool {
        2 * (self.0 & voters.0).count_ones() > voters.0.count_ones()
    }
}

/// The faults in force, and the memberships.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Conditions {
    /// The nodes that have run since the last sample, and whose disks are intact and keep up.
    pub(crate) working: Nodes,
    /// The nodes that may have to hear all voters before they help to elect a leader, because of a torn write.
    pub(crate) uncertain: Nodes,
    /// For each machine, the nodes whose messages reach it well, and itself.
    pub(crate) hears: Vec<Nodes>,
    /// Both voter sets of the committed membership, and of each later one in any log.
    pub(crate) voter_sets: Vec<Nodes>,
}

impl Conditions {
    fn voters(&self) -> Nodes {
        Nodes(self.voter_sets.iter().fold(0, |all, it| all | it.0))
    }

    fn is_healthy(&self, group: Nodes) -> bool {
        self.working.includes(group)
            && (group.0 & self.uncertain.0 == 0 || group.includes(self.voters()))
            && group.iter().all(|node| self.hears[node as usize - 1].includes(group))
    }

    /// Keeps only what is healthy in both, with the other's memberships.
    fn intersect(&mut self, other: &Self) {
        self.working.0 &= other.working.0;
        self.uncertain.0 |= other.uncertain.0;
        self.hears.iter_mut().zip(&other.hears).for_each(|(own, other)| own.0 &= other.0);
        self.voter_sets.clone_from(&other.voter_sets);
    }

    fn healthy_quorum(&self) -> Option<Nodes> {
        let candidates = self.working.0 & self.voters().0;
        let subsets =
            std::iter::successors(Some(candidates), |it| Some(it.checked_sub(1)? & candidates));
        subsets.map(Nodes).find(|group| {
            self.voter_sets.iter().all(|it| group.is_majority_of(*it)) && self.is_healthy(*group)
        })
    }
}

/// The cluster at one time.
#[derive(Clone, Default, Debug)]
pub(crate) struct Sample {
    pub(crate) conditions: Conditions,
    /// The last entry that any node has applied.
    pub(crate) applied: LogIndex,
    /// Whether a leader has committed and applied its whole log.
    pub(crate) is_idle: bool,
    pub(crate) highest_term: Term,
    /// The incarnation number of each process.
    pub(crate) lives: Vec<u64>,
    /// The end of each machine's log, and its applied index.
    pub(crate) indices: Vec<(LogIndex, LogIndex)>,
    /// How long the slowest working disk needs for its present jobs.
    pub(crate) disk_us: u64,
    /// For how long a slow node can hold the others up.
    pub(crate) delay_us: u64,
}

/// How a link treats messages.
#[derive(Clone, Copy, Default, Debug)]
struct LinkQuality {
    way_us: u64,
    /// The share that is lost, or too late for an election.
    loss_ppm: u64,
}

impl LinkQuality {
    fn of(scenario: &Scenario, link: PoorLink) -> Self {
        let (network, late_us) = (&scenario.network, scenario.engine.election_timeout_ms * 250);
        let mut way_us = network.latency_us_max * link.slower;
        let mut loss_ppm = u64::from(network.loss_ppm + link.loss_ppm);
        match link.shape.unwrap_or(network.shape) {
            LatencyDistribution::Uniform => {}
            LatencyDistribution::Exponential => way_us *= 2,
            LatencyDistribution::Bimodal if 20 * way_us > late_us => loss_ppm += 1_000_000 / 16,
            LatencyDistribution::Bimodal => way_us *= 2,
        }
        if network.straggler_us_max > late_us {
            loss_ppm += u64::from(network.straggler_ppm + link.straggler_ppm);
        }
        // A script lists its losses.
        if scenario.tape.as_ref().is_some_and(|it| !it.messages.is_empty()) {
            loss_ppm = LOSS_PPM_MAX;
        }
        Self { way_us: way_us + scenario.turns.delay_us_max, loss_ppm }
    }
}

/// Counts the time for which one quorum stays healthy.
#[derive(Default, Debug)]
struct Stopwatch {
    counted_us: u64,
    /// What has been healthy all that time; `None` if the count has not begun.
    lasting: Option<Conditions>,
}

impl Stopwatch {
    /// `passed_us` is 0 without a healthy quorum.
    fn advance(&mut self, now: &Conditions, has_changed: bool, passed_us: u64, round_us: u64) {
        let lasting = self.lasting.get_or_insert_with(|| now.clone());
        if has_changed {
            lasting.intersect(now);
            if lasting.healthy_quorum().is_none() {
                lasting.clone_from(now);
                return self.allow(ROUNDS_PER_CHANGE * round_us);
            }
        }
        self.counted_us += passed_us;
    }

    const fn allow(&mut self, span_us: u64) {
        self.counted_us = self.counted_us.saturating_sub(span_us);
    }
}

/// What has been seen since the cluster last made progress.
#[derive(Default, Debug)]
struct Wait {
    since_us: u64,
    watch: Stopwatch,
    terms: u64,
    disk_us: u64,
    delay_us: u64,
}

#[derive(Default, Debug)]
pub(crate) struct ProgressDuringFaults {
    timeout_us: u64,
    /// The links that count as cut.
    bad_links: Vec<(u64, u64)>,
    /// The latency of the slowest other link.
    way_us: u64,
    /// The worst of all links, since a leader may keep its office over a bad one.
    worst: LinkQuality,
    has_random_faults: bool,
    sampled_us: u64,
    last: Sample,
    quorum: Option<Nodes>,
    wait: Wait,
    /// The longest log at the last progress or new term. Later entries must not prolong a stall.
    backlog_end: LogIndex,
    /// The furthest snapshot chunk that each machine has received.
    chunks: Vec<(Term, LogIndex, u64)>,
    /// The time that would count if the cluster had stalled at the start of the present faults: of any, and of those of a
    /// voter or its links.
    exposures: [Stopwatch; 2],
    /// Whether that has reached the limit.
    pub(crate) was_required: [bool; 2],
}

impl ProgressDuringFaults {
    /// `None` under the performance model, whose rules are in `timeliness`, and for disks that all ignore syncs.
    pub(crate) fn new(scenario: &Scenario) -> Option<Self> {
        if scenario.performance_model().is_enabled() || scenario.disk.lying_sync {
            return None;
        }
        let (network, machines) = (&scenario.network, scenario.machines());
        let mut it = Self {
            timeout_us: scenario.engine.election_timeout_ms * 1_000,
            has_random_faults: network.loss_ppm + network.straggler_ppm + scenario.disk.stall_ppm
                > 0,
            chunks: vec![Default::default(); machines as usize],
            ..Self::default()
        };
        for (from, to) in (1..=machines).flat_map(|from| (1..=machines).map(move |to| (from, to))) {
            let poor = network.poor_link(from, to).copied();
            let LinkQuality { way_us, loss_ppm } =
                LinkQuality::of(scenario, poor.unwrap_or(PoorLink::calm(from, to)));
            if from == to {
                continue;
            } else if loss_ppm > LOSS_PPM_MAX || 4 * way_us > it.timeout_us {
                it.bad_links.push((from, to));
            } else {
                it.way_us = it.way_us.max(way_us);
            }
            it.worst.way_us = it.worst.way_us.max(way_us);
            it.worst.loss_ppm = it.worst.loss_ppm.max(loss_ppm);
        }
        Some(it)
    }

    pub(crate) const fn is_sample_due(&self, now_us: u64) -> bool {
        now_us >= self.sampled_us + SAMPLE_INTERVAL_US
    }

    /// Whether a node had this incarnation number at the last sample.
    pub(crate) fn was_life(&self, node: NodeId, life: u64) -> bool {
        self.last.lives.get(node.0 as usize - 1) == Some(&life)
    }

    pub(crate) fn is_link_good(&self, from: u64, to: u64) -> bool {
        !self.bad_links.contains(&(from, to))
    }

    /// A node receives a snapshot of entry `last`, from `offset` on. A quorum may have to wait for all of it.
    pub(crate) fn on_chunk(&mut self, node: u64, term: Term, last: LogIndex, offset: u64) {
        let furthest = &mut self.chunks[node as usize - 1];
        if *furthest < (term, last, offset) {
            (*furthest, self.wait.watch.counted_us) = ((term, last, offset), 0);
        }
    }

    /// # Errors
    /// [`Rule::Progress`].
    pub(crate) fn check(&mut self, now_us: u64, mut sample: Sample) -> Result<(), Violation> {
        let passed_us = now_us - std::mem::replace(&mut self.sampled_us, now_us);
        // Without any turn for so long, all nodes have been paused.
        if passed_us > 3 * self.timeout_us {
            sample.conditions.working = Nodes::default();
        }
        let has_changed = sample.conditions != self.last.conditions;
        if has_changed {
            self.quorum = sample.conditions.healthy_quorum();
        }
        let has_progress = sample.is_idle || sample.applied > self.last.applied;
        if has_progress {
            self.wait = Wait { since_us: now_us, ..Wait::default() };
        }
        if has_progress || sample.highest_term > self.last.highest_term {
            self.backlog_end = sample.indices.iter().map(|it| it.0).max().unwrap_or_default();
        }
        self.wait.disk_us = self.wait.disk_us.max(sample.disk_us);
        self.wait.delay_us = self.wait.delay_us.max(sample.delay_us);

        let (now, round_us) = (&sample.conditions, self.round_us());
        let passed_us = if self.quorum.is_some() { passed_us } else { 0 };
        if has_progress || self.is_catching_up(&sample) {
            self.wait.watch = Stopwatch::default();
        } else {
            self.wait.watch.advance(now, has_changed, passed_us, round_us);
        }
        if now.voter_sets != self.last.conditions.voter_sets {
            self.wait.watch.allow(ROUNDS_PER_CHANGE * round_us);
        }
        if sample.highest_term > self.last.highest_term && self.wait.terms < TERMS_MAX {
            self.wait.terms += 1;
            self.wait.watch.allow(ROUNDS_PER_TERM * round_us);
        }
        let (limit_us, has_failure) = (self.limit_us(), self.quorum != Some(now.voters()));
        for (at, has_fault) in
            [has_failure || self.has_random_faults, has_failure].into_iter().enumerate()
        {
            match has_fault {
                true => self.exposures[at].advance(now, has_changed, passed_us, round_us),
                false => self.exposures[at] = Stopwatch::default(),
            }
            self.was_required[at] |= passed_us > 0 && self.exposures[at].counted_us > limit_us;
        }
        self.last = sample;
        let Some(quorum) = self.quorum.filter(|_| self.wait.watch.counted_us > limit_us) else {
            return Ok(());
        };
        let explanation = format!(
            "no leader has committed since {} ms, although the nodes {:?} are a healthy quorum; the limit is {} ms",
            self.wait.since_us / 1_000,
            Vec::from_iter(quorum.iter()),
            limit_us / 1_000
        );
        Err(Violation::new(Rule::Progress, now_us, explanation))
    }

    const fn round_us(&self) -> u64 {
        self.timeout_us + 4 * self.way_us + 2 * self.wait.disk_us
    }

    const fn limit_us(&self) -> u64 {
        let rounds = LIMIT_ROUNDS + self.worst.loss_ppm / LOSS_PPM_PER_ROUND;
        rounds * self.round_us() + 4 * self.worst.way_us + self.wait.delay_us
    }

    /// Whether a node of the healthy quorum has stored or applied further entries of a backlog.
    fn is_catching_up(&self, sample: &Sample) -> bool {
        self.quorum.unwrap_or_default().iter().any(|node| {
            let [now, before] = [sample, &self.last].map(|it| it.indices.get(node as usize - 1));
            now.zip(before).is_some_and(|(now, before)| {
                before.0 < now.0 && now.0 < self.backlog_end || before.1 < now.1
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> Nodes {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Three voters and a spare, of which these work.
    fn sample(working: &[u64]) -> Sample {
        let conditions = Conditions {
            working: nodes(working),
            hears: vec![nodes(&[1, 2, 3, 4]); 4],
            voter_sets: vec![nodes(&[1, 2, 3])],
            ..Conditions::default()
        };
        Sample { conditions, indices: vec![Default::default(); 4], ..Sample::default() }
    }

    /// The tenth of a second in which the rule fails, with a round of 100 ms.
    fn fails_at(settings: &str, sample: impl Fn(u64) -> Sample) -> Option<u64> {
        let text = format!(
            "seed = 1\nnodes = 4\nfaults_ms = 1\nhealing_ms = 1\nengine.election_timeout_ms = 100\n\
             event_loop.delay_us_max = 0\n[network]\nlatency_us_min = 0\nlatency_us_max = 0\n{settings}"
        );
        let scenario = Scenario::parse(&text).expect("a scenario");
        let mut rule = ProgressDuringFaults::new(&scenario).expect("the rule applies");
        (0..200).find(|step| rule.check(step * 100_000, sample(*step)).is_err())
    }

    #[test]
    fn a_quorum_has_twelve_rounds_and_more_if_messages_are_lost() {
        assert_eq!(fails_at("", |_| sample(&[1, 2])), Some(13));
        assert_eq!(fails_at("loss_ppm = 60000", |_| sample(&[1, 2])), Some(23));
        assert_eq!(fails_at("", |_| sample(&[1, 4])), None);
        assert_eq!(fails_at("", |_| Sample { is_idle: true, ..sample(&[1, 2]) }), None);
        assert_eq!(
            fails_at("", |at| Sample { applied: LogIndex(at / 12), ..sample(&[1, 2]) }),
            None
        );
    }

    #[test]
    fn another_quorum_gets_an_election_and_so_do_a_bounded_number_of_terms() {
        assert_eq!(fails_at("", |at| sample(if at < 10 { &[1, 2, 3] } else { &[1, 2] })), Some(13));
        assert_eq!(fails_at("", |at| sample(if at < 10 { &[2, 3] } else { &[1, 2] })), Some(18));
        let livelock = |at| Sample { highest_term: Term(at / 3), ..sample(&[1, 2]) };
        assert_eq!(fails_at("", livelock), Some(73));
    }

    #[test]
    fn only_the_backlog_of_the_newest_term_prolongs_a_stall() {
        let with_logs = |leader, follower| {
            let indices = [leader, follower].map(|it| (LogIndex(it), LogIndex::ZERO)).to_vec();
            Sample { indices, highest_term: Term(1), ..sample(&[1, 2]) }
        };
        assert_eq!(fails_at("", |at| with_logs(30 + at, at)), Some(42));
    }

    #[test]
    fn a_node_outside_the_quorum_prolongs_no_stall_by_its_restarts() {
        let restarting = |at: u64| {
            let mut it = sample(&[1, 2]);
            it.indices[2].1 = LogIndex(at % 2);
            it
        };
        assert_eq!(fails_at("", restarting), Some(13));
    }

    #[test]
    fn a_quorum_is_connected_and_a_majority_of_each_voter_set() {
        let quorum = |change: fn(&mut Conditions)| {
            let mut conditions = sample(&[1, 2, 4]).conditions;
            change(&mut conditions);
            conditions.healthy_quorum()
        };
        assert_eq!(quorum(|_| {}), Some(nodes(&[1, 2])));
        assert_eq!(quorum(|it| it.voter_sets.push(nodes(&[2, 3, 4]))), Some(nodes(&[1, 2, 4])));
        assert_eq!(quorum(|it| it.voter_sets.push(nodes(&[3, 4]))), None);
        assert_eq!(quorum(|it| it.hears[0] = nodes(&[1, 3])), None);
        assert_eq!(quorum(|it| it.uncertain = nodes(&[1])), None);
    }
}
