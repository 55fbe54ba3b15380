//! Selects a bounded part of a run's trace for the HTML report.
//!
//! Owns the selection: major events and faults, the operations nearest to the focus (the moment that the report is
//! about), and every message and state change in a window around it. Omitted items are counted. Next:
//! [`page`](mod@super::page).

use crate::trace::{NodeEventKind, NodeState, Party, Role, Step, TraceEventKind};
use serde::Serialize;
use std::collections::{BTreeSet, VecDeque};

/// Limit on steps in the window, the part of the trace that is kept in full.
const STEPS_MAX: usize = 11_000;
/// Limit on steps kept from before the moment that the report focuses on; the rest of `STEPS_MAX` is for later ones.
const STEPS_BEFORE_FOCUS_MAX: usize = 9_000;
/// Limit on major events and faults.
const MAJOR_EVENTS_MAX: usize = 6_000;
/// Limit on client operations.
const OPERATIONS_MAX: usize = 4_000;

/// An operation as its client sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Operation {
    /// The operation's index in the history.
    pub operation: usize,
    /// The client that made the request.
    pub who: Party,
    /// What was asked for.
    pub what: String,
    /// Time of the request, in microseconds.
    pub asked_us: u64,
    /// When it was answered, if it was.
    pub told_us: Option<u64>,
    /// The answer in words; empty if there was none.
    pub answer: String,
}

/// The part of a run's trace that the HTML report shows.
#[derive(Clone, Debug, Serialize)]
pub struct Recording {
    /// The moment that the page focuses on, in microseconds.
    pub focus_us: u64,
    /// The time of the run's last step, in microseconds.
    pub end_us: u64,
    /// Major events and faults of the whole run.
    pub turns: VecDeque<Step>,
    /// Operations of clients.
    pub operations: Vec<Operation>,
    /// The state of each node at the start of the recorded window, before the first event in `steps`.
    pub before: Vec<NodeState>,
    /// All steps in the window of time around `focus_us`.
    pub steps: VecDeque<Step>,
    /// Counts of omitted items: steps before the window, steps after it, major events, operations.
    pub left_out: [u64; 4],
}

impl Recording {
    /// A recording of `machines` nodes with its window around `focus_us`, or at the end if the run ends earlier.
    #[must_use]
    pub fn new(machines: u64, focus_us: u64) -> Self {
        Self {
            focus_us,
            end_us: 0,
            turns: VecDeque::new(),
            operations: Vec::new(),
            before: (0..machines).map(|_| NodeState::default()).collect(),
            steps: VecDeque::new(),
            left_out: [0; 4],
        }
    }

    /// Processes the next step of the trace.
    pub fn read(&mut self, step: Step) {
        self.read_within(step, STEPS_BEFORE_FOCUS_MAX, STEPS_MAX);
    }

    /// As [`read`](Self::read), with other limits on the window.
    pub(crate) fn read_within(&mut self, step: Step, before_focus_max: usize, steps_max: usize) {
        self.end_us = step.at_us;
        match &step.what {
            TraceEventKind::Applies(_) => return,
            TraceEventKind::Turn(..) | TraceEventKind::Fault(_) => {
                self.keep_major_event(step.clone())
            }
            TraceEventKind::Asks { operation, what } => self.operations.push(Operation {
                operation: *operation,
                who: step.who.clone(),
                what: what.clone(),
                asked_us: step.at_us,
                told_us: None,
                answer: String::new(),
            }),
            TraceEventKind::IsTold { operation, what } => {
                let place = self.operations.binary_search_by_key(operation, |one| one.operation);
                if let Ok(place) = place {
                    let asked = &mut self.operations[place];
                    (asked.told_us, asked.answer) = (Some(step.at_us), what.clone());
                }
            }
            TraceEventKind::Words(_)
            | TraceEventKind::State(_)
            | TraceEventKind::Sends { .. }
            | TraceEventKind::Hears { .. } => {}
        }
        if step.at_us > self.focus_us {
            if self.steps.len() == steps_max {
                self.left_out[1] += 1;
                return;
            }
        } else if self.steps.len() == before_focus_max {
            let gone = self.steps.pop_front().expect("it is full");
            self.left_out[0] += 1;
            self.apply_evicted_step(&gone);
        }
        self.steps.push_back(step);
    }

    fn keep_major_event(&mut self, step: Step) {
        if self.turns.len() < MAJOR_EVENTS_MAX {
            self.turns.push_back(step);
            return;
        }
        self.left_out[2] += 1;
        if step.at_us <= self.focus_us {
            self.turns.pop_front();
            self.turns.push_back(step);
        }
    }

    /// Updates the node states in `before` with a step that is evicted from the front of `steps`.
    fn apply_evicted_step(&mut self, step: &Step) {
        let Party::Node(node) = step.who else { return };
        let Some(before) = usize::try_from(node - 1).ok().and_then(|at| self.before.get_mut(at))
        else {
            return;
        };
        match &step.what {
            TraceEventKind::State(state) => *before = *state,
            TraceEventKind::Turn(NodeEventKind::Crashes | NodeEventKind::Refuses, _) => {
                before.role = Role::Down
            }
            _ => {}
        }
    }

    /// Keeps the operations involved in a violation and those nearest to the focus. Call it once, at the end.
    pub fn choose_operations(&mut self, about: &[usize]) {
        let about: BTreeSet<usize> = about.iter().copied().collect();
        let distance = |one: &Operation| {
            let told_us = one.told_us.unwrap_or(u64::MAX);
            let is_about = about.contains(&one.operation);
            let away_us = self.focus_us.clamp(one.asked_us, told_us).abs_diff(self.focus_us);
            (!is_about, away_us, u64::MAX - one.asked_us)
        };
        let count = self.operations.len();
        if count > OPERATIONS_MAX {
            let mut operations = std::mem::take(&mut self.operations);
            operations.sort_by_cached_key(distance);
            operations.truncate(OPERATIONS_MAX);
            operations.sort_by_key(|one| one.operation);
            self.left_out[3] = (count - OPERATIONS_MAX) as u64;
            self.operations = operations;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(at_us: u64, what: TraceEventKind) -> Step {
        Step { at_us, who: Party::Node(1), role: 'F', what }
    }

    #[test]
    fn a_long_run_is_kept_around_the_moment_that_matters_with_the_numbers_it_begins_with() {
        let focus_us = 50_000;
        let mut recording = Recording::new(1, focus_us);
        for at_us in 0..100_000 {
            let state = NodeState { term: at_us, ..NodeState::default() };
            recording.read(step(at_us, TraceEventKind::State(state)));
        }
        let (first, last) = (&recording.steps[0], &recording.steps[recording.steps.len() - 1]);
        assert_eq!(first.at_us, focus_us + 1 - STEPS_BEFORE_FOCUS_MAX as u64);
        assert_eq!(recording.before[0].term, first.at_us - 1);
        assert_eq!(last.at_us, focus_us + (STEPS_MAX - STEPS_BEFORE_FOCUS_MAX) as u64);
        assert_eq!(recording.left_out[..2], [first.at_us, 99_999 - last.at_us]);
    }

    #[test]
    fn an_operation_that_a_violation_is_about_is_kept_however_long_ago_it_was() {
        let mut recording = Recording::new(1, u64::MAX);
        for operation in 0..2 * OPERATIONS_MAX {
            let what = TraceEventKind::Asks { operation, what: String::new() };
            recording.read(step(operation as u64, what));
            recording.read(step(
                operation as u64,
                TraceEventKind::IsTold { operation, what: String::new() },
            ));
        }
        recording.choose_operations(&[3]);
        assert_eq!(recording.operations.len(), OPERATIONS_MAX);
        assert_eq!(recording.operations[0].operation, 3);
        assert_eq!(recording.operations[1].operation, OPERATIONS_MAX + 1);
    }
}
