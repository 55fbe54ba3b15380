//! One run for the playground, as JSON in and out. Next: `sim/playground`, which has the page.
//!
//! The page keeps no simulator alive. Each action adds a fault to the scenario, which then runs again from its start.

use crate::checkers::outcome::Outcome;
use crate::history::{self, History};
use crate::report::page::{Caption, PageData};
use crate::report::recording::Recording;
use crate::scenario::{Scenario, TimedFault, WorkloadKind, World};
use crate::trace::{NodeState, Party, Role, Step, Trace, TraceEventKind};
use crate::worlds::lockstep;
use engine::ids::LogIndex;
use queues as queue;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

/// The steps that are kept around the focus. The page asks again when it leaves them.
const STEPS_MAX: usize = 24_000;

#[derive(Deserialize)]
struct Request {
    source: Source,
    #[serde(default)]
    add: Vec<TimedFault>,
    /// The end of the run by default.
    focus_us: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Source {
    /// The seed is text, because JavaScript's numbers are too small.
    Seed(String, WorkloadKind),
    File(String),
}

#[derive(Serialize)]
struct Response<'a> {
    scenario: String,
    faults: &'a [TimedFault],
    /// `None` after a panic.
    hash: Option<String>,
    can_send: bool,
    messages: Option<MessageCounts>,
    /// The number of voters, which are the first nodes; `None` if the membership may change.
    voters: Option<u64>,
    term_starts: BTreeMap<u64, (u64, u64)>,
    page: PageData,
}

/// What is kept of a run's steps.
struct Observer {
    recording: Recording,
    /// The index and term of each node's last entry.
    log_ends: BTreeMap<Party, (u64, u64)>,
    /// For each term, the index and term of the entry before its first. With these, a log's last entry gives the terms
    /// of all others (Log Matching, Raft §5.3).
    term_starts: BTreeMap<u64, (u64, u64)>,
}

/// The times at which the counts of distinct messages rise.
#[derive(Default, Serialize)]
struct MessageCounts {
    acknowledged_us: Vec<u64>,
    delivered_us: Vec<u64>,
    /// Acknowledged messages that are lost at the end of the run; `None` if that is unknown.
    lost: Option<usize>,
}

/// A valid request. Clones share what has been recorded.
#[derive(Clone)]
pub struct Session {
    scenario: Scenario,
    observer: Arc<Mutex<Observer>>,
}

impl Session {
    /// The error is a message for the page's user.
    pub fn new(request: &[u8]) -> Result<Self, String> {
        let Request { source, add, focus_us } =
            serde_json::from_slice(request).map_err(|error| error.to_string())?;
        let mut scenario = match source {
            Source::File(text) => Scenario::parse_for(&text, World::Lockstep)?,
            Source::Seed(text, workload) => {
                let seed =
                    text.trim().parse().map_err(|_| format!("`{text}` is not a seed, like 109"))?;
                World::Lockstep.draw_with(seed, &[workload])?
            }
        };
        if i64::try_from(scenario.seed).is_err() {
            return Err(format!("the seed is {}; it must be at most {}", scenario.seed, i64::MAX));
        }
        for timed in add {
            scenario.add_unforeseen(timed);
        }
        scenario.check().map_err(|error| error.to_string())?;
        let observer = Observer::new(scenario.machines(), focus_us.unwrap_or(u64::MAX));
        Ok(Self { scenario, observer: Arc::new(Mutex::new(observer)) })
    }

    #[must_use]
    pub fn run(&self) -> String {
        let observer = self.observer.clone();
        let trace = Trace::read_by(Box::new(move |step| {
            observer.lock().unwrap_or_else(PoisonError::into_inner).read(step);
        }));
        let (run, lost) = lockstep::run_with_losses(&self.scenario, trace);
        let messages = (!self.scenario.has_applications())
            .then(|| MessageCounts::of(&run.history, lost.as_deref()));
        self.response(&run.outcome, Some(format!("{:016x}", run.outcome.trace_hash)), messages)
    }

    /// The response for a panic hook, since WebAssembly cannot unwind.
    #[must_use]
    pub fn panicked(&self, message: String) -> String {
        self.response(&Outcome::crashed(self.scenario.seed, message), None, None)
    }

    fn response(
        &self,
        outcome: &Outcome,
        hash: Option<String>,
        messages: Option<MessageCounts>,
    ) -> String {
        let scenario = &self.scenario;
        let mut observer = self.observer.lock().unwrap_or_else(PoisonError::into_inner);
        let Observer { recording, term_starts, .. } =
            std::mem::replace(&mut *observer, Observer::new(0, 0));
        let has_operator = scenario.admin.pause_ms > 0
            || scenario.tape.as_ref().is_some_and(|it| !it.deeds.is_empty());
        let caption = Caption {
            name: format!("seed {}", scenario.seed),
            replay: String::new(),
            healed_us: scenario.healed_us(),
        };
        let response = Response {
            scenario: scenario.to_short_text(),
            faults: &scenario.faults,
            hash,
            can_send: !scenario.has_applications() && scenario.workload.clients > 0,
            messages,
            voters: (!has_operator).then_some(scenario.nodes),
            term_starts,
            page: PageData::new(&caption, outcome, recording),
        };
        serde_json::to_string(&response).expect("all keys are strings")
    }
}

impl Observer {
    fn new(machines: u64, focus_us: u64) -> Self {
        let mut recording = Recording::new(machines, focus_us);
        // All nodes start at time 0, but the trace shows that only after the first event.
        recording.before.fill(NodeState { role: Role::Follower, life: 1, ..NodeState::default() });
        Self { recording, log_ends: BTreeMap::new(), term_starts: BTreeMap::new() }
    }

    fn read(&mut self, step: Step) {
        if let TraceEventKind::State(NodeState { log: (_, last), log_term, .. }) = step.what {
            let before =
                self.log_ends.insert(step.who.clone(), (last, log_term)).unwrap_or_default();
            // The leader is the first node to have an entry of its term.
            if log_term > before.1 {
                self.term_starts.entry(log_term).or_insert(before);
            }
        }
        self.recording.read_within(step, STEPS_MAX / 2, STEPS_MAX);
    }
}

impl MessageCounts {
    fn of(history: &History, lost: Option<&[LogIndex]>) -> Self {
        let (mut counts, mut acknowledged, mut delivered) =
            (Self::default(), BTreeMap::new(), BTreeSet::new());
        let mut commands =
            Vec::from_iter(history.operations.iter().filter(|it| it.command.is_some()));
        commands.sort_by_key(|it| it.returned_us);
        for operation in commands {
            let history::Outcome::Replied { index, reply, messages } = &operation.outcome else {
                continue;
            };
            let sent = match queue::Outcome::of(reply) {
                Some(queue::Outcome::Sent(all)) => all.iter().map(|it| it.sent).collect(),
                _ => operation.sent().to_vec(),
            };
            let new =
                sent.iter().filter(|it| acknowledged.insert(it.receipt.position, *index).is_none());
            counts.acknowledged_us.extend(new.map(|_| operation.returned_us));
            let new = messages.iter().filter(|id| delivered.insert(**id));
            counts.delivered_us.extend(new.map(|_| operation.returned_us));
        }
        counts.lost = lost
            .map(|lost| acknowledged.values().filter(|it| lost.binary_search(it).is_ok()).count());
        counts
    }
}
