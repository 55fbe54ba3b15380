//! The simulated network: which messages arrive, how often and when.
//!
//! Owns link state, and decides whether each message is lost, duplicated or delayed. Links are one-way, between nodes
//! and between a node and all clients. That decision follows from the seed and the message's identity: sender,
//! receiver, kind, and its ordinal among such messages. Never looks into a message. Next: `world` delivers.

use super::node::node_index;
use crate::scenario::tape::{
    Address, Kind, MessageDeliveryDelays, MessageFate, MessageName, Recorder,
};
use crate::scenario::{Fault, Network, PoorLink, Scenario};
use crate::support::fixed_hash::DeterministicHash;
use crate::support::streams::Stream;
use std::collections::{BTreeMap, HashMap};

/// Most nodes a simulated cluster has.
const NODES_MAX: usize = engine::limits::MEMBERS_MAX;

/// The highest latency after the fault phase has ended, in microseconds.
const HEALED_LATENCY_US_MAX: u64 = 2_000;

/// The state of all network links: partitions, latency, loss and duplication.
#[derive(Clone, Debug)]
pub(super) struct Links {
    settings: Network,
    /// Whether links keep messages in order, as connections do, except for injected delays. The rules of the
    /// performance model rely on that.
    is_ordered: bool,
    seed: u64,
    /// The losses, duplicates and delays on the replay tape; unlisted messages arrive normally. `None` if they are
    /// chosen randomly.
    fates: Option<BTreeMap<MessageName, MessageDeliveryDelays>>,
    recorder: Recorder,
    /// Message counts by link and kind.
    sent: HashMap<u64, u64, DeterministicHash>,
    /// Counts of timekeeping messages by link.
    sent_of_time: HashMap<u64, u64, DeterministicHash>,
    /// Which links are down, indexed as `cut[from - 1][to - 1]`.
    cut: [[bool; NODES_MAX]; NODES_MAX],
    hidden: [bool; NODES_MAX],
    lags: [Option<InboundDelay>; NODES_MAX],
    is_healed: bool,
}

/// An extra delay on messages to a node.
#[derive(Clone, Copy, Debug)]
struct InboundDelay {
    since_us: u64,
    by_us: u64,
}

impl InboundDelay {
    /// The extra delay at `now_us`. It ramps up by one microsecond per microsecond, so messages keep arriving at half
    /// their rate. Applying the full delay at once would cause a silence that makes a leader step down.
    fn delay_us_at(self, now_us: u64) -> u64 {
        self.by_us.min(now_us.saturating_sub(self.since_us))
    }
}

/// The delay in microseconds until a message arrives, and until its duplicate does; `None` for no arrival.
pub(super) type ArrivalDelays = [Option<u64>; 2];

impl Links {
    /// A network with the scenario's link quality, and all links up.
    pub(super) fn new(scenario: &Scenario, recorder: &Recorder) -> Self {
        let fates = scenario.tape.as_ref().map(|tape| {
            tape.messages.iter().map(|MessageFate { name, fate }| (*name, *fate)).collect()
        });
        Self {
            settings: scenario.network.clone(),
            is_ordered: scenario.performance_model().is_enabled(),
            seed: scenario.seed,
            fates,
            recorder: recorder.clone(),
            sent: HashMap::default(),
            sent_of_time: HashMap::default(),
            cut: [[false; NODES_MAX]; NODES_MAX],
            hidden: [false; NODES_MAX],
            lags: [None; NODES_MAX],
            is_healed: false,
        }
    }

    /// Applies a fault to the links among `nodes` nodes; false if it is not a link fault.
    pub(super) fn apply_fault(&mut self, fault: &Fault, nodes: u64) -> bool {
        match fault {
            Fault::Partition { group } => self.partition(group),
            Fault::OneWay { from, to } => self.cut(*from, *to),
            Fault::CutPair { one, other } => self.cut_pair(*one, *other),
            Fault::Bridge { node } => self.partition_with_bridge(*node, nodes),
            Fault::Chain { nodes } => self.cut_all_but_chain(nodes),
            Fault::Rejoin { node } => self.restore_links_of(*node),
            Fault::Deafen { node } => (1..=nodes).for_each(|from| self.cut(from, *node)),
            Fault::Mute { node } => (1..=nodes).for_each(|to| self.cut(*node, to)),
            Fault::HideFromClients { node } => self.hidden[node_index(*node)] = true,
            Fault::Heal => self.heal(),
            _ => return false,
        }
        true
    }

    /// Cuts all links between the nodes in `group` and the other nodes.
    pub(super) fn partition(&mut self, group: &[u64]) {
        for from in 1..=NODES_MAX as u64 {
            for to in 1..=NODES_MAX as u64 {
                if group.contains(&from) != group.contains(&to) {
                    self.cut(from, to);
                }
            }
        }
    }

    /// Cuts the one-way link from `from` to `to`.
    fn cut(&mut self, from: u64, to: u64) {
        self.cut[node_index(from)][node_index(to)] = true;
    }

    /// Cuts the link between two nodes in both directions.
    fn cut_pair(&mut self, one: u64, other: u64) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Splits all nodes except `middle` into two halves that cannot reach each other.
    fn partition_with_bridge(&mut self, middle: u64, nodes: u64) {
        let others: Vec<u64> = (1..=nodes).filter(|node| *node != middle).collect();
        let (left, right) = others.split_at(others.len() / 2);
        left.iter().for_each(|one| right.iter().for_each(|other| self.cut_pair(*one, *other)));
    }

    /// Cuts the links among `nodes`, except those between neighbours in the list.
    fn cut_all_but_chain(&mut self, nodes: &[u64]) {
        for (at, one) in nodes.iter().enumerate() {
            nodes.iter().skip(at + 2).for_each(|other| self.cut_pair(*one, *other));
        }
    }

    /// Delays messages to `node` increasingly, up to `by_us`; 0 ends the delay.
    pub(super) fn set_inbound_lag(&mut self, node: u64, now_us: u64, by_us: u64) {
        self.lags[node_index(node)] =
            (by_us > 0).then_some(InboundDelay { since_us: now_us, by_us });
    }

    /// The delay that messages to `node` have, or are going to have.
    pub(super) fn inbound_lag_us(&self, node: u64) -> u64 {
        self.lags[node_index(node)].map_or(0, |lag| lag.by_us)
    }

    /// Restores all links of `node`.
    fn restore_links_of(&mut self, node: u64) {
        self.cut[node_index(node)] = [false; NODES_MAX];
        self.cut.iter_mut().for_each(|row| row[node_index(node)] = false);
        self.hidden[node_index(node)] = false;
        self.lags[node_index(node)] = None;
    }

    /// Restores all links.
    pub(super) fn heal(&mut self) {
        self.cut = [[false; NODES_MAX]; NODES_MAX];
        self.hidden = [false; NODES_MAX];
        self.lags = [None; NODES_MAX];
    }

    /// From now on no message is lost, duplicated, delayed or reordered, and latency is low.
    pub(super) fn repair(&mut self) {
        self.heal();
        self.settings.poor_links.clear();
        self.is_healed = true;
    }

    /// Whether this link delivers messages at all.
    pub(super) fn is_up(&self, from: Address, to: Address) -> bool {
        match (from, to) {
            (Address::Node(from), Address::Node(to)) => !self.cut[node_index(from)][node_index(to)],
            (Address::Node(node), _) | (_, Address::Node(node)) => !self.hidden[node_index(node)],
            _ => true,
        }
    }

    /// Decides whether a message that is sent now is lost or duplicated, and when it arrives.
    pub(super) fn draw_arrival_delays(
        &mut self,
        now_us: u64,
        from: Address,
        to: Address,
        kind: Kind,
    ) -> ArrivalDelays {
        let lag = match (from, to) {
            (Address::Node(_), Address::Node(to)) => self.lags[node_index(to)],
            (Address::Node(_) | Address::Client(_) | Address::Operator, _) => None,
        };
        let lag_us = lag.map_or(0, |lag| lag.delay_us_at(now_us));
        let latency_us_min = self.settings.latency_us_min;
        if self.is_healed {
            // No leader can be elected if a round trip exceeds the election timeout. Latency is constant, so that
            // snapshot chunks arrive in order, as on a connection.
            return [Some(latency_us_min.min(HEALED_LATENCY_US_MAX)), None];
        }
        let name = self.next_message_name(from, to, kind);
        if !self.is_up(from, to) {
            return [None, None];
        }
        let mut ways = Stream::decision(self.seed, "way", name.numbers());
        let poor = self.degraded_link(from, to);
        let mut way_us = || match self.is_ordered {
            true => lag_us + latency_us_min,
            false => lag_us + self.settings.draw_way_us(poor, &mut ways),
        };
        let fate = match &self.fates {
            Some(fates) => fates.get(&name).copied().unwrap_or(MessageDeliveryDelays::CALM),
            None => self.draw_loss_and_delay(name),
        };
        if fate != MessageDeliveryDelays::CALM {
            self.recorder.note(|tape| tape.messages.push(MessageFate { name, fate }));
        }
        let MessageDeliveryDelays { first, copy } = fate;
        let first = first.map(|late_us| way_us() + late_us);
        [first, copy.map(|late_us| way_us() + late_us)]
    }

    /// The latency of a timekeeping message; `None` if it is lost. Always chosen with fixed probabilities and never
    /// recorded on the replay tape, so it stays the same when a scenario is shrunk.
    pub(super) fn time_message_latency_us(
        &mut self,
        now_us: u64,
        from: u64,
        to: u64,
    ) -> Option<u64> {
        let way = from << 8 | to;
        let ordinal = self.sent_of_time.entry(way).or_default();
        *ordinal += 1;
        let mut stream = Stream::decision(self.seed, "message about time", [way, *ordinal]);
        if self.is_healed {
            return Some(self.settings.latency_us_min.min(HEALED_LATENCY_US_MAX));
        }
        let is_lost = stream.one_in(20) || self.cut[node_index(from)][node_index(to)];
        let late_us = if stream.one_in(10) { stream.between(0, 300_000) } else { 0 };
        let lag_us = self.lags[node_index(to)].map_or(0, |lag| lag.delay_us_at(now_us));
        let way_us = self.settings.draw_way_us(self.settings.poor_link(from, to), &mut stream);
        (!is_lost).then_some(way_us + late_us + lag_us)
    }

    /// Microseconds until a request reaches a time server, and until its reply is back. Partitions do not apply, and
    /// the two directions may differ widely.
    pub(super) fn server_latencies_us(&mut self, node: u64, server: usize) -> Option<[u64; 2]> {
        let way = 1 << 32 | node << 8 | server as u64;
        let ordinal = self.sent_of_time.entry(way).or_default();
        *ordinal += 1;
        let mut stream = Stream::decision(self.seed, "question about time", [way, *ordinal]);
        let there_us = stream.skewed(100, 40_000);
        let back_us = there_us + stream.skewed(100, 40_000);
        (!stream.one_in(15)).then_some([there_us, back_us])
    }

    /// Assigns a new message its identity on the replay tape: its sender, receiver, kind and ordinal.
    fn next_message_name(&mut self, from: Address, to: Address, kind: Kind) -> MessageName {
        let name = MessageName { from, to, kind, ordinal: 0 };
        let [from, to, kind, _] = name.numbers();
        let ordinal = self.sent.entry(from << 40 | to << 8 | kind).or_default();
        *ordinal += 1;
        MessageName { ordinal: *ordinal, ..name }
    }

    fn degraded_link(&self, from: Address, to: Address) -> Option<&PoorLink> {
        match (from, to) {
            (Address::Node(from), Address::Node(to)) => self.settings.poor_link(from, to),
            (Address::Node(_) | Address::Client(_) | Address::Operator, _) => None,
        }
    }

    fn draw_loss_and_delay(&self, name: MessageName) -> MessageDeliveryDelays {
        let Network {
            mut loss_ppm, mut duplicate_ppm, mut straggler_ppm, straggler_us_max, ..
        } = self.settings;
        if let Some(poor) = self.degraded_link(name.from, name.to) {
            loss_ppm += poor.loss_ppm;
            duplicate_ppm += poor.duplicate_ppm;
            straggler_ppm += poor.straggler_ppm;
        }
        if loss_ppm == 0 && duplicate_ppm == 0 && straggler_ppm == 0 {
            return MessageDeliveryDelays::CALM;
        }
        let mut stream = Stream::decision(self.seed, "fate", name.numbers());
        let (is_lost, is_doubled) = (stream.chance(loss_ppm), stream.chance(duplicate_ppm));
        let mut late_us = || {
            let is_straggler = stream.chance(straggler_ppm);
            if is_straggler { stream.between(0, straggler_us_max) } else { 0 }
        };
        let (first, copy) = ((!is_lost).then(&mut late_us), is_doubled.then(&mut late_us));
        // If only the duplicate of a message arrives, treat it as the original: they are indistinguishable.
        MessageDeliveryDelays { first: first.or(copy), copy: first.and(copy) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links(network: Network) -> Links {
        Links::new(&Scenario { network, ..Scenario::from_seed(1) }, &Recorder::default())
    }

    fn is_up(links: &Links, from: u64, to: u64) -> bool {
        links.is_up(Address::Node(from), Address::Node(to))
    }

    impl Links {
        fn append(&mut self, now_us: u64, from: u64, to: u64) -> ArrivalDelays {
            self.draw_arrival_delays(now_us, Address::Node(from), Address::Node(to), Kind::Append)
        }
    }

    #[test]
    fn a_partition_cuts_both_ways_and_heals() {
        let mut links = links(Network::default());
        links.partition(&[1, 2]);
        assert!(is_up(&links, 1, 2) && is_up(&links, 3, 4));
        assert!(!is_up(&links, 1, 3) && !is_up(&links, 3, 1));
        links.heal();
        assert!(is_up(&links, 1, 3));
    }

    #[test]
    fn a_one_way_cut_leaves_the_way_back() {
        let mut links = links(Network::default());
        links.cut(1, 2);
        assert_eq!(links.append(0, 1, 2), [None, None]);
        assert!(links.append(0, 2, 1)[0].is_some());
    }

    #[test]
    fn a_node_that_lags_hears_ever_later_and_never_nothing() {
        let mut links = links(Network::default());
        links.set_inbound_lag(2, 1_000, 50_000);
        let mut heard_us = 1_000;
        for now_us in (1_000..200_000).step_by(1_000) {
            let [Some(span_us), None] = links.append(now_us, 1, 2) else {
                panic!("nothing is lost here")
            };
            assert!(now_us + span_us < heard_us + 5_000, "silence after {heard_us} us");
            heard_us = now_us + span_us;
        }
        assert!(heard_us > 240_000, "{heard_us}");
        let back = links.append(200_000, 2, 1);
        assert!(back[0].is_some_and(|span_us| span_us < 5_000), "what it says comes as before");
    }

    #[test]
    fn a_bridge_and_a_chain_leave_only_neighbours() {
        let mut links = links(Network::default());
        links.partition_with_bridge(3, 5);
        assert!(is_up(&links, 1, 2) && is_up(&links, 2, 3) && is_up(&links, 3, 5));
        assert!(!is_up(&links, 1, 4) && !is_up(&links, 5, 2));
        links.heal();
        links.cut_all_but_chain(&[2, 1, 3]);
        assert!(is_up(&links, 2, 1) && is_up(&links, 3, 1) && !is_up(&links, 2, 3));
    }

    #[test]
    fn a_lossy_network_loses_and_doubles_until_it_is_repaired() {
        let network = Network { loss_ppm: 300_000, duplicate_ppm: 300_000, ..Network::default() };
        let mut links = links(network);
        let send = |links: &mut Links| links.append(0, 1, 2).iter().flatten().count();
        let counts: Vec<usize> = (0..1_000).map(|_| send(&mut links)).collect();
        assert!(counts.contains(&0) && counts.contains(&1) && counts.contains(&2));
        links.repair();
        assert!((0..1_000).all(|_| send(&mut links) == 1));
    }

    #[test]
    fn a_poor_link_doubles_and_holds_up_what_all_others_bring_once_and_in_time() {
        let poor =
            PoorLink { duplicate_ppm: 500_000, straggler_ppm: 500_000, ..PoorLink::calm(1, 2) };
        let mut links = links(Network { poor_links: vec![poor], ..Network::default() });
        let mut arrivals =
            |from, to| (0..200).map(|_| links.append(0, from, to)).collect::<Vec<_>>();
        let (there, back) = (arrivals(1, 2), arrivals(2, 1));
        assert!(there.iter().any(|[_, copy]| copy.is_some()));
        assert!(there.iter().any(|[first, _]| *first > Some(100_000)));
        assert!(back.iter().all(|[first, copy]| *first <= Some(1_000) && copy.is_none()));
    }
}
