//! The shrinker's simplification passes. Each is applied to the shortest failing scenario so far.

use super::lines::{removable_events, with_only_events};
use super::{Search, events, tasks, thin, topic_tasks};
use crate::checkers::outcome::Verdict;
use crate::scenario::tape::{Operation, ReadTarget, Tape};
use crate::scenario::{Admin, EngineSettings, Fault, PoorLink, Scenario};
use crate::workloads::workload::{ClientOperation, MessageToSend, Receive};
use std::collections::BTreeMap;

/// The shrinker tries to remove pairs of events only from scenarios with at most this many events.
const PAIR_REMOVAL_EVENTS_MAX: usize = 24;
/// Gaps between events of up to this many microseconds are not worth shortening.
const SHORTENABLE_GAP_US_MIN: u64 = 10_000;
/// The sections of a scenario file that the shrinker tries to reset, because their defaults inject no faults.
const RESETTABLE_SECTIONS: [&str; 6] =
    ["engine", "network", "tcp", "disk", "event_loop", "workload"];

impl Search<'_> {
    /// Tries every simplification once. Returns whether any succeeded.
    pub(super) fn run_all_passes(&mut self) -> bool {
        let before = self.best().clone();
        if self.has_many_operations() && (self.best().machines() == 1 || self.throws.start > 0) {
            self.try_without_jitter();
        }
        self.try_lower_limits();
        self.drop_events();
        self.drop_leader_isolation_triggers();
        self.try_fewer_machines();
        self.drop_clients();
        if self.throws.start == 0 {
            self.reset_settings();
            self.simplify_links();
            self.simplify_operations();
            self.shorten_fault_phase();
            self.compress_time();
        } else {
            self.drop_event_pairs();
        }
        *self.best() != before
    }

    /// Tries lower engine limits, with which the failure may need fewer events: for example, a snapshot is then taken
    /// after one entry instead of a thousand. A lower limit is kept only if it saves events, so that this pass and
    /// [`reset_settings`](Self::reset_settings) do not undo each other forever.
    fn try_lower_limits(&mut self) {
        for tighter in LIMIT_TIGHTENERS {
            let before = self.best.clone();
            if self.try_change(|it| tighter(&mut it.engine)) {
                self.shorten_fault_phase();
                self.drop_events();
                if events(&self.best.0, &self.best.1) >= events(&before.0, &before.1) {
                    self.best = before;
                    self.report_progress(true);
                }
            }
        }
    }

    fn has_many_operations(&self) -> bool {
        self.best().tape.as_ref().is_some_and(|it| it.operations.len() > PAIR_REMOVAL_EVENTS_MAX)
    }

    /// Tries to remove all operations that have a word, such as a queue or a verb, the most frequent first. Those are
    /// interleaved with the ones that matter, so halving the tape does not find them.
    fn drop_operations_by_word(&mut self) {
        let mut counts = BTreeMap::<String, usize>::new();
        for operation in self.best().tape.iter().flat_map(|it| &it.operations) {
            operation
                .to_string()
                .split(' ')
                .for_each(|word| *counts.entry(word.to_owned()).or_default() += 1);
        }
        let mut words = Vec::from_iter(counts.into_iter().filter(|(_, count)| *count > 2));
        words.sort_by_key(|(_, count)| core::cmp::Reverse(*count));
        for (word, _) in words {
            let lacks_word = |it: &Operation| it.to_string().split(' ').all(|other| other != word);
            self.try_change(|it| it.tape.get_or_insert_default().operations.retain(lacks_word));
        }
    }

    /// Latencies are drawn by the number of a message or job, so removing one request shifts the timing of all later
    /// ones. With constant latencies it does not. Tries a few, and keeps one only if it saves events.
    fn try_without_jitter(&mut self) {
        self.drop_operations_by_word();
        let before = self.best.clone();
        if (0..JITTER_STEPS).any(|step| self.try_change(|it| remove_jitter(it, step))) {
            self.shorten_fault_phase();
            // One removal often makes another possible.
            let mut count = u64::MAX;
            while events(&self.best.0, &self.best.1) < count {
                count = events(&self.best.0, &self.best.1);
                self.drop_operations_by_word();
                self.drop_events();
            }
            if count >= events(&before.0, &before.1) {
                self.best = before;
                self.report_progress(true);
            }
        }
    }

    /// Applies `change` to a copy of the best scenario, and keeps the copy if it still fails. Returns whether it did.
    fn try_change(&mut self, change: impl FnOnce(&mut Scenario)) -> bool {
        let mut candidate = self.best().clone();
        change(&mut candidate);
        self.try_candidate(candidate)
    }

    fn drop_events(&mut self) {
        let whole = self.best().clone();
        thin(&removable_events(&whole), |left| self.try_candidate(with_only_events(&whole, left)));
    }

    /// Tries to remove events in pairs, because some can only be removed together: a crash and its restart, or a lease
    /// and its acknowledgement.
    fn drop_event_pairs(&mut self) {
        let mut first = 0;
        loop {
            let (whole, all) = (self.best().clone(), removable_events(self.best()));
            if first + 1 >= all.len() || all.len() > PAIR_REMOVAL_EVENTS_MAX {
                return;
            }
            let is_shorter = (first + 1..all.len()).any(|second| {
                let left = all.iter().filter(|line| **line != all[first] && **line != all[second]);
                self.try_candidate(with_only_events(&whole, &left.copied().collect::<Vec<_>>()))
            });
            first = if is_shorter { 0 } else { first + 1 };
        }
    }

    /// Tries to remove trigger points from each `Fault::Ambush`, which isolates the leader at each of them.
    fn drop_leader_isolation_triggers(&mut self) {
        for at in 0..self.best().faults.len() {
            let whole = self.best().clone();
            let Fault::Ambush { moments, blink } = whole.faults[at].fault.clone() else { continue };
            thin(&moments, |left| {
                let mut shorter = whole.clone();
                shorter.faults[at].fault = Fault::Ambush { moments: left.to_vec(), blink };
                !left.is_empty() && self.try_candidate(shorter)
            });
        }
    }

    fn try_fewer_machines(&mut self) {
        let (nodes, spares) = (self.best().nodes, self.best().spares);
        let mut fewer = (0..spares).map(|spares| (nodes, spares)).collect::<Vec<_>>();
        fewer.extend((1..nodes).map(|nodes| (nodes, 0)));
        for (nodes, spares) in fewer {
            if nodes + spares < self.best().machines() {
                self.try_candidate(with_machines(self.best(), nodes, spares));
            }
        }
    }

    /// Tries fewer clients. If the operations are recorded, reassigns one client's operations to another.
    fn drop_clients(&mut self) {
        let clients = self.best().workload.clients;
        if self.best().tape.is_none() {
            let _ = (1..clients).any(|fewer| self.try_change(|it| it.workload.clients = fewer));
            return;
        }
        self.try_candidate(with_clients_reassigned(self.best(), |client| client));
        for gone in (1..self.best().workload.clients).rev() {
            for other in 0..gone {
                let merged = |client| if client == gone { other } else { client };
                if self.try_candidate(with_clients_reassigned(self.best(), merged)) {
                    break;
                }
            }
        }
    }

    /// Resets settings to their defaults, by section and then by key. If the events are not recorded, also lowers the
    /// rates of random ones.
    fn reset_settings(&mut self) {
        let is_taped = self.best().tape.is_some();
        for section in
            RESETTABLE_SECTIONS.into_iter().filter(|section| is_taped || *section != "workload")
        {
            self.try_removing_field(&[section]);
            let table = to_toml_table(self.best());
            let keys = table.get(section).and_then(toml::Value::as_table);
            for key in keys.into_iter().flat_map(toml::Table::keys) {
                self.try_removing_field(&[section, key]);
            }
        }
        if !is_taped {
            for calmer in SCENARIO_SIMPLIFIERS {
                self.try_change(calmer);
            }
        }
    }

    /// Tries to remove degraded network links, then each defect (slowness, loss and so on) of those that remain.
    fn simplify_links(&mut self) {
        let whole = self.best().clone();
        thin(&whole.network.poor_links, |left| {
            let mut candidate = whole.clone();
            candidate.network.poor_links = left.to_vec();
            self.try_candidate(candidate)
        });
        for at in 0..self.best().network.poor_links.len() {
            for better in LINK_SIMPLIFIERS {
                self.try_change(|it| better(&mut it.network.poor_links[at]));
            }
        }
    }

    fn try_removing_field(&mut self, path: &[&str]) {
        let mut table = to_toml_table(self.best());
        match path {
            [section, key] => table[*section].as_table_mut().and_then(|it| it.remove(*key)),
            _ => table.remove(path[0]),
        };
        let clients = self.best().workload.clients;
        // The result may be invalid, because another setting may depend on the removed one.
        let Ok(mut candidate) = table.try_into::<Scenario>() else { return };
        candidate.workload.clients = clients;
        if candidate.check().is_ok() {
            self.try_candidate(candidate);
        }
    }

    /// Replaces operations with smaller ones.
    fn simplify_operations(&mut self) {
        let count = self.best().tape.as_ref().map_or(0, |tape| tape.operations.len());
        for at in 0..count {
            let operation = |scenario: &Scenario| {
                scenario.tape.as_ref().map(|tape| tape.operations[at].clone())
            };
            while let Some(simpler) = operation(self.best()).map(|it| simpler_variants(&it))
                && simpler.into_iter().any(|simpler| {
                    self.try_change(|it| it.tape.get_or_insert_default().operations[at] = simpler)
                })
            {}
        }
    }

    /// Ends the fault phase as early as possible.
    pub(super) fn shorten_fault_phase(&mut self) {
        if let Verdict::Safety(violation) = &self.best.1.verdict {
            let just_after_ms = violation.at_us / 1_000 + 1;
            self.try_candidate(with_faults_ending_at(self.best(), just_after_ms));
        }
        let (mut too_short, mut enough) = (0, self.best().faults_ms);
        while enough - too_short > 1 + enough / 16 {
            let middle = too_short.midpoint(enough);
            if self.try_candidate(with_faults_ending_at(self.best(), middle)) {
                enough = middle;
            } else {
                too_short = middle;
            }
        }
    }

    /// Shortens the time before the first event and between events.
    fn compress_time(&mut self) {
        while self.try_candidate(map_event_times(self.best(), |at_us| at_us / 2)) {}
        while self.try_halving_event_gap() {}
        self.try_candidate(map_event_times(self.best(), |at_us| at_us / 1_000 * 1_000));
    }

    fn try_halving_event_gap(&mut self) -> bool {
        let mut since_us = 0;
        event_times(self.best()).into_iter().any(|at_us| {
            let gap_us = at_us - std::mem::replace(&mut since_us, at_us);
            let earlier = |other| if other >= at_us { other - gap_us / 2 } else { other };
            gap_us > SHORTENABLE_GAP_US_MIN
                && self.try_candidate(map_event_times(self.best(), earlier))
        })
    }
}

/// Functions that set engine limits to the lowest supported values: a snapshot after each entry, and the smallest
/// segments.
const LIMIT_TIGHTENERS: [fn(&mut EngineSettings); 3] = [
    |it| (it.snapshot_log_bytes, it.segment_bytes_max) = (1, 4_096),
    |it| it.snapshot_log_bytes = 1,
    |it| it.segment_bytes_max = 4_096,
];

/// Longer than any run.
const PAUSE_US_MAX: u64 = 3_600_000_000;

/// Simplifications for scenarios whose events are generated from the seed instead of recorded.
const SCENARIO_SIMPLIFIERS: [fn(&mut Scenario); 11] = [
    |it| it.workload.mix.set_topics(false),
    |it| it.workload.mix.set_operations_percent(0),
    |it| it.admin = Admin::default(),
    |it| it.network.loss_ppm = 0,
    |it| it.network.duplicate_ppm = 0,
    |it| it.network.straggler_ppm = 0,
    |it| it.disk.stall_ppm = 0,
    |it| it.workload.pause_us = it.workload.pause_us.saturating_mul(4).min(PAUSE_US_MAX),
    |it| it.workload.window = 1,
    |it| it.workload.send_messages_max = 1,
    |it| it.workload.duplicate_id_ppm = 0,
];

const LINK_SIMPLIFIERS: [fn(&mut PoorLink); 5] = [
    |link| link.slower = 1,
    |link| link.loss_ppm = 0,
    |link| link.duplicate_ppm = 0,
    |link| link.straggler_ppm = 0,
    |link| link.shape = None,
];

/// How many constant latencies are tried, from the lowest to the highest of the scenario.
const JITTER_STEPS: u64 = 16;

fn remove_jitter(Scenario { network, disk, turns, workload, .. }: &mut Scenario, step: u64) {
    let ranges = [
        (&mut network.latency_us_min, &mut network.latency_us_max),
        (&mut disk.latency_us_min, &mut disk.latency_us_max),
    ];
    for (min, max) in ranges {
        *min += (*max - *min) * step / (JITTER_STEPS - 1);
        *max = *min;
    }
    (turns.delay_us_max, turns.points, workload.block_commands_max) = (0, Default::default(), 1);
}

fn to_toml_table(scenario: &Scenario) -> toml::Table {
    toml::Table::try_from(scenario).expect("a scenario is a table")
}

/// A copy of the scenario whose fault phase ends at `end_ms`, without the later events.
fn with_faults_ending_at(scenario: &Scenario, end_ms: u64) -> Scenario {
    let faults_ms = end_ms.clamp(1, scenario.faults_ms);
    let mut shorter = Scenario { faults_ms, ..scenario.clone() };
    shorter.faults.retain(|timed| timed.at_ms < faults_ms);
    if let Some(tape) = &mut shorter.tape {
        tape.operations.retain(|operation| operation.at_us < faults_ms * 1_000);
        tape.deeds.retain(|deed| deed.at_us < faults_ms * 1_000);
    }
    shorter
}

fn with_machines(scenario: &Scenario, nodes: u64, spares: u64) -> Scenario {
    let mut fewer = Scenario { nodes, spares, ..scenario.clone() };
    let machines = nodes + spares;
    fewer.faults.retain(|timed| timed.fault.nodes().iter().all(|node| *node <= machines));
    for operation in fewer.tape.iter_mut().flat_map(|tape| &mut tape.operations) {
        if operation.place.node().is_some_and(|node| node > machines) {
            operation.place = ReadTarget::Leader;
        }
    }
    fewer
}

/// Reassigns operations to clients by `given_to`, and removes the clients left without any.
fn with_clients_reassigned(scenario: &Scenario, given_to: impl Fn(u64) -> u64) -> Scenario {
    let mut fewer = scenario.clone();
    let tape = fewer.tape.get_or_insert_default();
    let mut numbers = BTreeMap::new();
    for operation in &mut tape.operations {
        let next = numbers.len() as u64;
        operation.client = *numbers.entry(given_to(operation.client)).or_insert(next);
    }
    fewer.workload.clients = numbers.len() as u64;
    fewer
}

fn event_times(scenario: &Scenario) -> Vec<u64> {
    let tape = scenario.tape.iter();
    let mut times: Vec<u64> = scenario.faults.iter().map(|timed| timed.at_ms * 1_000).collect();
    times.extend(tape.clone().flat_map(|tape| &tape.operations).map(|operation| operation.at_us));
    times.extend(tape.flat_map(|tape| &tape.deeds).map(|deed| deed.at_us));
    times.push(scenario.healed_us());
    times.sort_unstable();
    times
}

fn map_event_times(scenario: &Scenario, at: impl Fn(u64) -> u64) -> Scenario {
    let mut other = scenario.clone();
    other.faults.iter_mut().for_each(|timed| timed.at_ms = at(timed.at_ms * 1_000) / 1_000);
    let Tape { operations, deeds, .. } = other.tape.get_or_insert_default();
    operations.iter_mut().for_each(|operation| operation.at_us = at(operation.at_us));
    deeds.iter_mut().for_each(|deed| deed.at_us = at(deed.at_us));
    let last_us = event_times(&Scenario { faults_ms: 0, ..other.clone() }).last().copied();
    // Keep the fault phase long enough for the last event.
    other.faults_ms = (at(scenario.healed_us()) / 1_000).max(last_us.unwrap_or(0) / 1_000 + 1);
    other.tape = other.tape.filter(|_| scenario.tape.is_some());
    other
}

/// Possible replacements for an operation. Each is strictly smaller, so the search terminates.
fn simpler_variants(operation: &Operation) -> Vec<Operation> {
    let mut simpler: Vec<Operation> = Vec::new();
    if operation.place != ReadTarget::Leader {
        simpler.push(Operation { place: ReadTarget::Leader, ..operation.clone() });
    }
    let asks = simpler_requests(&operation.ask);
    simpler.extend(asks.into_iter().map(|ask| Operation { ask, ..operation.clone() }));
    simpler
}

fn simpler_requests(operation: &ClientOperation) -> Vec<ClientOperation> {
    match operation {
        ClientOperation::Send(letters) => {
            let first = |letter: &MessageToSend| MessageToSend { bytes: 0, queue: 0, ..*letter };
            let calm: Vec<MessageToSend> = letters.iter().map(first).collect();
            let single = letters.iter().map(|letter| vec![*letter]);
            let single = single.filter(|_| letters.len() > 1).map(ClientOperation::Send);
            single.chain((calm != *letters).then_some(ClientOperation::Send(calm))).collect()
        }
        ClientOperation::Receive(receive) => {
            smaller_receive(*receive).map(ClientOperation::Receive).into_iter().collect()
        }
        ClientOperation::Watch { then, .. } => vec![ClientOperation::Receive(*then)],
        ClientOperation::Acknowledge { max } if *max > 1 => {
            vec![ClientOperation::Acknowledge { max: 1 }]
        }
        ClientOperation::Nack { max, delay_ms } if (*max, *delay_ms) != (1, 0) => {
            vec![ClientOperation::Nack { max: 1, delay_ms: 0 }]
        }
        ClientOperation::Extend { max, lease_ms } if *max > 1 => {
            vec![ClientOperation::Extend { max: 1, lease_ms: *lease_ms }]
        }
        ClientOperation::Browse { queue, is_further: true, max } => {
            vec![ClientOperation::Browse { queue: *queue, is_further: false, max: *max }]
        }
        ClientOperation::Queue(task) => {
            tasks::simpler_variants(task).into_iter().map(ClientOperation::Queue).collect()
        }
        ClientOperation::Topic(task) => {
            topic_tasks::simpler_variants(task).into_iter().map(ClientOperation::Topic).collect()
        }
        _ => Vec::new(),
    }
}

fn smaller_receive(receive: Receive) -> Option<Receive> {
    let smaller = Receive { queue: 0, max: 1, lease_ms: receive.lease_ms };
    (smaller != receive).then_some(smaller)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::oracle::{Rule, Violation};
    use crate::checkers::outcome::Outcome;
    use crate::search::shrink::Target;
    use std::time::{Duration, Instant};

    /// A fake runner that fails once the log is long enough for a snapshot, at 100 bytes per operation.
    fn broken_snapshots(scenario: &Scenario) -> Outcome {
        let operations = scenario.tape.as_ref().map_or(0, |tape| tape.operations.len()) as u64;
        let is_taken = operations > 0 && operations * 100 >= scenario.engine.snapshot_log_bytes;
        let violation = Violation::new(Rule::Snapshots, 1_000, String::new());
        let verdict = if is_taken { Verdict::Safety(violation) } else { Verdict::Ok };
        Outcome::from_verdict(scenario.seed, verdict)
    }

    #[test]
    fn a_snapshot_that_takes_many_operations_comes_after_one() {
        let line = |at| format!("\"0.000{at:03} c0 list\"");
        let operations = (1..=100).map(line).collect::<Vec<String>>().join(", ");
        let text = format!(
            "seed = 1\nnodes = 1\nfaults_ms = 10\nhealing_ms = 5000\n\
             [engine]\nsnapshot_log_bytes = 8000\n[tape]\noperations = [{operations}]\n"
        );
        let scenario = Scenario::parse(&text).expect("a scenario");
        let outcome = broken_snapshots(&scenario);
        let target = Target::of(&outcome.verdict, false).expect("it fails");
        let until = Instant::now() + Duration::from_secs(60);
        let mut told = None;
        let mut report = |progress: crate::search::shrink::Progress<'_>| {
            told = progress.found.map(|(scenario, _)| scenario.clone()).or(told.take());
        };
        let failed = (scenario, outcome);
        let (short, _, _) = Search::new(broken_snapshots, target, failed, until, &mut report).run();
        assert_eq!(short.tape.as_ref().map(Tape::len), Some(1));
        assert_eq!(short.engine.segment_bytes_max, EngineSettings::default().segment_bytes_max);
        assert_eq!(told, Some(short), "the last report has the final scenario");
    }
}
