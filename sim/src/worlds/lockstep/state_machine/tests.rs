//! A correct state machine passes, and each common mistake is found.

use super::{Operation, Simulation, each_seed, find_failure};
use crate::checkers::oracle::Rule;
use crate::checkers::outcome::{Outcome, Verdict};
use crate::scenario::Scenario;
use crate::support::streams::Stream;
use engine::ids::NodeId;
use engine::state_machine::{
    CommandContext, RestoreError, SnapshotReader, StateMachine, read_value,
};
use engine::wire;
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

const KEYS_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mistake {
    None,
    /// Eviction depends on the order of a hash map.
    OrderOfHashes,
    /// Eviction depends on the system clock.
    SystemClock,
    /// The snapshot omits the eviction count.
    HalfASnapshot,
    /// The snapshot has an unsupported version.
    OtherVersion,
}

/// Counts the uses of up to four keys; a new key evicts another. Each command and query is one key.
#[derive(Clone)]
struct Cache {
    mistake: Mistake,
    /// Shared between clones, to imitate an external store that survives a node's restart.
    counts: Rc<RefCell<BTreeMap<u8, u64>>>,
    gone: u64,
}

impl Cache {
    fn new(mistake: Mistake) -> Self {
        Self { mistake, counts: Rc::default(), gone: 0 }
    }

    fn key_to_evict(&self) -> Option<u8> {
        let counts = self.counts.borrow();
        match self.mistake {
            Mistake::None | Mistake::HalfASnapshot | Mistake::OtherVersion => {
                counts.keys().next().copied()
            }
            Mistake::OrderOfHashes => {
                let counts: HashMap<u8, u64> = counts.clone().into_iter().collect();
                counts.keys().next().copied()
            }
            Mistake::SystemClock => {
                let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
                let nanos = now.map_or(0, |now| now.as_nanos());
                counts.keys().nth(nanos as usize / 64 % KEYS_MAX).copied()
            }
        }
    }
}

impl StateMachine for Cache {
    /// The key's count, and the number of evictions.
    type Reply = (u64, u64);

    fn validate(&self, command: &[u8]) -> Result<(), (u64, u64)> {
        if command.len() == 1 { Ok(()) } else { Err((0, 0)) }
    }

    fn apply(&mut self, _: CommandContext, command: &[u8]) -> (u64, u64) {
        let key = command.first().copied().unwrap_or_default();
        let is_new = !self.counts.borrow().contains_key(&key);
        if is_new && self.counts.borrow().len() == KEYS_MAX {
            let gone = self.key_to_evict().expect("there are some");
            self.counts.borrow_mut().remove(&gone);
            self.gone += 1;
        }
        *self.counts.borrow_mut().entry(key).or_default() += 1;
        self.query(command)
    }

    fn query(&self, query: &[u8]) -> (u64, u64) {
        let key = query.first().copied().unwrap_or_default();
        (self.counts.borrow().get(&key).copied().unwrap_or_default(), self.gone)
    }

    fn snapshot(&self, out: &mut Vec<u8>) {
        out.push(if self.mistake == Mistake::OtherVersion { 2 } else { 1 });
        let gone = if self.mistake == Mistake::HalfASnapshot { 0 } else { self.gone };
        wire::encode_into(&gone, out);
        let counts: Vec<(u8, u64)> = self.counts.borrow().clone().into_iter().collect();
        wire::encode_into(&counts, out);
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        let mut reader = SnapshotReader::new(bytes, 1)?;
        self.gone = reader.number(u64::MAX, "how many have gone")?;
        let counts: Vec<(u8, u64)> = reader.value("the keys")?;
        self.counts.replace(counts.into_iter().collect());
        reader.finish()
    }

    fn write_reply(reply: &(u64, u64), out: &mut Vec<u8>) {
        wire::encode_into(reply, out);
    }

    fn read_reply(bytes: &mut &[u8]) -> Result<(u64, u64), RestoreError> {
        read_value(bytes, "two numbers")
    }
}

fn random_operation(stream: &mut Stream) -> Operation {
    let key = vec![stream.between(0, 9) as u8];
    if stream.one_in(3) { Operation::Query(key) } else { Operation::Command(key) }
}

fn simulate(seed: u64, mistake: Mistake) -> Outcome {
    Simulation::from_seed(seed, move |_| Cache::new(mistake)).run(random_operation)
}

/// Runs seeds until one fails, and returns the broken rule with its explanation.
fn broken_rule(run: impl Fn(u64) -> Outcome) -> (Rule, String) {
    let (seed, verdict) = find_failure(0..40, run).expect("one of these seeds shows it");
    match verdict {
        Verdict::Safety(violation) => (violation.rule, violation.explanation),
        Verdict::Ok | Verdict::Liveness(_) | Verdict::Crash { .. } => {
            panic!("seed {seed}: {verdict}")
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "long")]
fn a_correct_state_machine_passes_under_random_faults() {
    each_seed(0..100, |seed| simulate(seed, Mistake::None));
}

#[test]
fn commands_are_applied_and_queries_answered_while_nodes_come_and_go() {
    let outcomes: Vec<Outcome> = (0..20).map(|seed| simulate(seed, Mistake::None)).collect();
    let sum = |count: fn(&Outcome) -> u64| outcomes.iter().map(count).sum::<u64>();
    assert!(sum(|outcome| outcome.counts.answered) > 1_000);
    assert!(sum(|outcome| outcome.counts.lives) > 100);
    let calm = Simulation::calm(1, |_| Cache::new(Mistake::None)).run(random_operation);
    assert!(calm.verdict.is_ok() && calm.counts.lives == 3 && calm.counts.answered > 100);
}

#[test]
fn a_state_that_depends_on_the_order_of_hashes_is_found() {
    let (rule, explanation) = broken_rule(|seed| simulate(seed, Mistake::OrderOfHashes));
    assert_eq!(rule, Rule::EqualState);
    assert!(explanation.contains("the commands of entry"), "{explanation}");
}

#[test]
fn a_state_that_depends_on_the_local_clock_is_found() {
    let (rule, _) = broken_rule(|seed| simulate(seed, Mistake::SystemClock));
    assert_eq!(rule, Rule::EqualState);
}

#[test]
fn reapplying_commands_to_an_external_store_after_a_restart_is_detected() {
    let (rule, explanation) = broken_rule(|seed| {
        let stores: RefCell<BTreeMap<NodeId, Cache>> = RefCell::default();
        let open = move |node| {
            let mut stores = stores.borrow_mut();
            stores.entry(node).or_insert_with(|| Cache::new(Mistake::None)).clone()
        };
        Simulation::from_seed(seed, open).run(random_operation)
    });
    assert_eq!(rule, Rule::EqualState, "{explanation}");
}

#[test]
fn an_incomplete_snapshot_is_detected_through_wrong_replies() {
    let (rule, explanation) = broken_rule(|seed| simulate(seed, Mistake::HalfASnapshot));
    assert_eq!(rule, Rule::Linearizability, "{explanation}");
}

#[test]
fn a_snapshot_that_cannot_be_restored_is_found() {
    let (rule, explanation) = broken_rule(|seed| simulate(seed, Mistake::OtherVersion));
    assert_eq!(rule, Rule::Recovery, "{explanation}");
}

#[test]
fn a_violated_invariant_is_reported_with_the_entry_that_broke_it() {
    let (rule, explanation) = broken_rule(|seed| {
        Simulation::from_seed(seed, |_| Cache::new(Mistake::None))
            .invariant(|cache| assert!(cache.gone < 3, "three keys have gone"))
            .run(random_operation)
    });
    assert_eq!(rule, Rule::Application);
    assert!(explanation.starts_with("after entry ") && explanation.contains("three keys"));
}

#[test]
fn a_cluster_that_forgets_what_it_has_committed_is_found() {
    let run = |seed| {
        let mut scenario = Scenario::from_seed(seed);
        scenario.disk.lying_sync = true;
        Simulation::of(scenario, |_| Cache::new(Mistake::None)).run(random_operation)
    };
    assert!((0..40).any(|seed| matches!(run(seed).verdict, Verdict::Safety(_))));
}

#[test]
fn a_zero_time_limit_is_reported_as_a_liveness_violation() {
    let simulation = Simulation::calm(1, |_| Cache::new(Mistake::None)).limit(Duration::ZERO);
    let verdict = simulation.run(random_operation).verdict;
    assert!(matches!(verdict, Verdict::Liveness(_)), "{verdict}");
}

#[test]
fn the_trace_says_that_a_fault_was_skipped() {
    let text = "seed = 1\nnodes = 3\nfaults_ms = 200\nhealing_ms = 20000\n\
                faults = [{ at_ms = 100, fault = 'disk_loss', node = 2 }]";
    let (make, invariant) = (&|_| Cache::new(Mistake::None), &|_: &Cache| ());
    let application =
        super::RandomOperations { make, invariant, draw: &mut random_operation, served: None };
    let case = super::Case::of(Scenario::parse(text).expect("a scenario"));
    let (sender, lines) = std::sync::mpsc::channel();
    let trace =
        crate::trace::Trace::readable(Box::new(move |line| drop(sender.send(line.to_owned()))));
    assert!(super::subject::run_case(&case, application, trace).verdict.is_ok());
    let expected = "skipped, because it cannot be injected here: erase n2's disk";
    assert!(lines.try_iter().any(|line| line.ends_with(expected)));
}
