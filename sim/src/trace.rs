//! The trace of a run: a hash over all events, and a [`Step`] for each event if a reader is attached.
//!
//! Equal hashes mean identical runs. Memory is bounded, because steps are passed on immediately. Never influences a
//! run. Next: [`step`] for what readers get, `lockstep::world` for what is hashed.

pub mod format;
mod operations;
pub(crate) mod raft;
pub mod step;
pub(crate) mod story;

use crate::scenario::Scenario;
use crate::support::line_parser::Seconds;
use core::fmt;
use raft::{NodeTracer, RaftTrace};
pub use step::{NodeEventKind, NodeState, Party, Role, Step, Topic, TraceEventKind};
use xxhash_rust::xxh3::Xxh3;

/// A callback for the lines of a readable trace.
pub type LineSink = Box<dyn FnMut(&str) + Send>;

/// A callback for the steps of a run.
pub type StepCallback = Box<dyn FnMut(Step) + Send>;

/// The fields of an event that go into the trace hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HashedEvent {
    /// The simulated time of the event, in microseconds.
    pub time_us: u64,
    /// The kind of event; each runner has its own numbering.
    pub kind: u8,
    /// The node or client concerned.
    pub who: u64,
    /// Details that distinguish events of the same kind.
    pub numbers: [u64; 2],
}

impl fmt::Display for HashedEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { time_us, kind, who, numbers } = self;
        write!(f, "{} event of kind {kind} at {who}: {numbers:?}", Seconds(*time_us))
    }
}

/// A callback that receives each event as it is added to the trace hash.
pub type MarkSink = Box<dyn FnMut(HashedEvent) + Send>;

/// Returns a trace callback that formats each step as a line and passes it to `lines`. Steps without text are skipped.
pub fn line_formatting_reader(mut lines: LineSink) -> StepCallback {
    Box::new(move |step: Step| {
        if step.words().is_some() {
            lines(&step.to_string());
        }
    })
}

/// Hashes events, and passes steps to an optional reader.
pub struct Trace {
    hash: Xxh3,
    events: u64,
    reader: Option<StepCallback>,
    marks: Option<MarkSink>,
    raft: Option<RaftTrace>,
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace").field("events", &self.events).finish_non_exhaustive()
    }
}

impl Default for Trace {
    fn default() -> Self {
        Self::hash_only()
    }
}

impl Trace {
    /// A trace that only hashes events and produces no output.
    #[must_use]
    pub fn hash_only() -> Self {
        Self { hash: Xxh3::new(), events: 0, reader: None, marks: None, raft: None }
    }

    /// A trace that passes each step to the callback `reader`.
    #[must_use]
    pub fn read_by(reader: StepCallback) -> Self {
        Self { reader: Some(reader), ..Self::hash_only() }
    }

    /// A trace that passes each step to `lines` as text, without a trailing newline.
    #[must_use]
    pub fn readable(lines: LineSink) -> Self {
        Self::read_by(line_formatting_reader(lines))
    }

    /// A trace that passes the steps of the specification to `lines`, in the lockstep world.
    pub(crate) fn of_raft(scenario: &Scenario, lines: LineSink) -> Self {
        Self { raft: Some(RaftTrace::new(scenario, lines)), ..Self::hash_only() }
    }

    /// Whether the specification judges the run, instead of the simulator's checkers.
    pub(crate) fn is_for_specification(&self) -> bool {
        self.raft.is_some()
    }

    pub(crate) fn node_tracer(&self) -> Option<NodeTracer> {
        self.raft.clone().map(NodeTracer::new)
    }

    /// Also passes every hashed event to `marks`.
    #[must_use]
    pub fn marked(self, marks: MarkSink) -> Self {
        Self { marks: Some(marks), ..self }
    }

    /// Counts and hashes an event. The arguments are the fields of a [`HashedEvent`].
    pub fn event(&mut self, time_us: u64, kind: u8, who: u64, numbers: [u64; 2]) {
        let mut bytes = [0; 33];
        bytes[..8].copy_from_slice(&time_us.to_le_bytes());
        bytes[8..16].copy_from_slice(&who.to_le_bytes());
        bytes[16..24].copy_from_slice(&numbers[0].to_le_bytes());
        bytes[24..32].copy_from_slice(&numbers[1].to_le_bytes());
        bytes[32] = kind;
        self.hash.update(&bytes);
        self.events += 1;
        if let Some(marks) = &mut self.marks {
            marks(HashedEvent { time_us, kind, who, numbers });
        }
    }

    /// Whether a callback consumes the trace's steps; without one, callers can skip building them.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.reader.is_some()
    }

    /// Passes a step to the reader, if there is one.
    pub fn tell(&mut self, step: Step) {
        if let Some(reader) = &mut self.reader {
            reader(step);
        }
    }

    /// Events so far.
    #[must_use]
    pub fn events(&self) -> u64 {
        self.events
    }

    /// The hash so far.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hash.digest()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_in_any_event_changes_the_hash() {
        let hash = |time: u64, number: u64| {
            let mut trace = Trace::hash_only();
            trace.event(time, 1, 2, [number, 0]);
            trace.event(9, 1, 2, [3, 0]);
            trace.hash()
        };
        assert_eq!(hash(1, 2), hash(1, 2));
        assert_ne!(hash(1, 2), hash(2, 2));
        assert_ne!(hash(1, 2), hash(1, 3));
    }
}
