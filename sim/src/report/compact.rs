//! The compact log: a summary of a run that fits a few screens, with one line for each important event.
//!
//! Owns the layout: the time, a column for each node, the term and the commit index of the node that the line is about,
//! and then what happened to nodes, what was broken, and what clients did, each further to the right. Messages are left
//! out; consecutive commits and client operations are collapsed into one line. Lines have at most 120 characters. Next:
//! [`NodeEventKind`] for what the symbols mean.

use crate::trace::step::seconds;
use crate::trace::{LineSink, NodeEventKind, NodeState, Party, Role, Step, TraceEventKind};

/// Maximum length of a line, in characters.
const LINE_CHARS_MAX: usize = 120;
/// Up to this many routine events in a row are printed singly; more are folded into one line.
const UNFOLDED_EVENTS_MAX: usize = 2;
/// Longest time span of routine events that are collapsed into one line, in microseconds.
const COLLAPSED_SPAN_US_MAX: u64 = 500_000;
/// Indentation step between node events, faults and client operations.
const INDENT: usize = 18;

/// The last known state of a node.
#[derive(Clone, Copy, Default)]
struct NodeColumn {
    state: NodeState,
    is_paused: bool,
}

impl NodeColumn {
    /// The character shown in the node's column on lines that have no event of this node.
    const fn idle_symbol(self) -> char {
        match (self.is_paused, self.state.role) {
            (_, Role::Down) => ' ',
            (true, _) | (_, Role::Paused) => '.',
            (false, Role::Follower) => '│',
            (false, Role::PreCandidate | Role::Candidate) => '┆',
            (false, Role::Leader) => '┃',
        }
    }
}

/// A routine event: a commit, a request or an answer.
struct RoutineEvent {
    at_us: u64,
    who: Party,
    what: String,
    is_answer: bool,
}

/// Prints a compact log as the steps of a run come in.
pub struct CompactLogPrinter {
    lanes: Vec<NodeColumn>,
    /// Major events at the current simulated time, buffered until the trace reports the node's resulting state.
    turns: Vec<(u64, u64, NodeEventKind, String)>,
    routine: Vec<RoutineEvent>,
    lines: LineSink,
}

impl CompactLogPrinter {
    /// A log of `machines` nodes, which begins with its legend.
    #[must_use]
    pub fn new(machines: u64, mut lines: LineSink) -> Self {
        legend().iter().for_each(|line| lines(line));
        let names: String =
            (1..=machines).map(|node| format!("{:>3}", format!("n{node}"))).collect();
        lines("");
        let (faults, clients) = ("faults", "clients");
        let head = format!(
            "{:>11} {names}  {:<11}{:<INDENT$}{faults:<INDENT$}{clients}",
            "s", "", "nodes"
        );
        lines(head.trim_end());
        let lanes = (0..machines).map(|_| NodeColumn::default()).collect();
        Self { lanes, turns: Vec::new(), routine: Vec::new(), lines }
    }

    /// Processes the next step of the trace.
    pub fn read(&mut self, step: Step) {
        let Step { at_us, who, what, .. } = step;
        if self.turns.first().is_some_and(|(since_us, ..)| *since_us != at_us) {
            self.print_major_events();
        }
        match (what, who) {
            (TraceEventKind::Turn(sign, words), Party::Node(node)) => {
                self.print_routine_events();
                self.turns.push((at_us, node, sign, words));
            }
            (TraceEventKind::State(state), Party::Node(node)) => self.on_state(at_us, node, state),
            (TraceEventKind::Fault(words) | TraceEventKind::Words(words), who) => {
                self.print_routine_events();
                self.print_major_events();
                self.print(at_us, &who, None, &words);
            }
            (TraceEventKind::Asks { operation, what }, who) => {
                let what = format!("#{operation} {what}");
                self.add_routine_event(RoutineEvent { at_us, who, what, is_answer: false });
            }
            (TraceEventKind::IsTold { operation, what }, who) => {
                let what = format!("#{operation} = {what}");
                self.add_routine_event(RoutineEvent { at_us, who, what, is_answer: true });
            }
            (
                TraceEventKind::Turn(..)
                | TraceEventKind::State(_)
                | TraceEventKind::Applies(_)
                | TraceEventKind::Sends { .. }
                | TraceEventKind::Hears { .. },
                _,
            ) => {}
        }
    }

    fn column_mut(&mut self, node: u64) -> &mut NodeColumn {
        &mut self.lanes[usize::try_from(node - 1).expect("nodes are few")]
    }

    fn on_state(&mut self, at_us: u64, node: u64, state: NodeState) {
        let before = std::mem::replace(&mut self.column_mut(node).state, state);
        self.print_major_events();
        if state.commit > before.commit && state.life == before.life {
            let (who, what) = (Party::Node(node), format!("commits {}", state.commit));
            self.add_routine_event(RoutineEvent { at_us, who, what, is_answer: false });
        }
    }

    fn add_routine_event(&mut self, routine: RoutineEvent) {
        if self
            .routine
            .first()
            .is_some_and(|first| routine.at_us - first.at_us > COLLAPSED_SPAN_US_MAX)
        {
            self.print_routine_events();
        }
        self.routine.push(routine);
    }

    fn print_major_events(&mut self) {
        for (at_us, node, sign, words) in std::mem::take(&mut self.turns) {
            let lane = self.column_mut(node);
            match sign {
                NodeEventKind::Pauses => lane.is_paused = true,
                NodeEventKind::Resumes | NodeEventKind::Starts => lane.is_paused = false,
                NodeEventKind::Crashes | NodeEventKind::Refuses => lane.state.role = Role::Down,
                _ => {}
            }
            self.print(at_us, &Party::Node(node), Some(sign), &words);
        }
    }

    /// Prints the buffered routine events: a few singly, more as one line.
    fn print_routine_events(&mut self) {
        let routine = std::mem::take(&mut self.routine);
        let Some(last) = routine.last() else { return };
        if routine.len() <= UNFOLDED_EVENTS_MAX {
            for RoutineEvent { at_us, who, what, .. } in &routine {
                let sign = matches!(who, Party::Node(_)).then_some(NodeEventKind::Commits);
                self.print(*at_us, who, sign, what);
            }
            return;
        }
        let has_committed = |node: u64| routine.iter().any(|one| one.who == Party::Node(node));
        let columns = |(node, lane): (u64, &NodeColumn)| {
            let sign = if has_committed(node) {
                NodeEventKind::Commits.meaning().0
            } else {
                lane.idle_symbol()
            };
            format!("{sign:>3}")
        };
        let columns: String = (1..).zip(&self.lanes).map(columns).collect();
        let ahead = self.lanes.iter().map(|lane| lane.state).max_by_key(|state| state.commit);
        let told = routine.iter().filter(|one| one.is_answer).count();
        let asked = routine.iter().filter(|one| !matches!(one.who, Party::Node(_))).count() - told;
        let clients = format!("{asked} asked, {told} told");
        let clients = if asked + told == 0 { String::new() } else { clients };
        let numbers = term_and_commit(&ahead.unwrap_or_default());
        let line = format!(
            "{:>11} {columns}  {numbers:<11}{:<indent$}{clients}",
            seconds(last.at_us),
            "...",
            indent = 2 * INDENT
        );
        self.emit_line(&line);
    }

    fn print(&mut self, at_us: u64, who: &Party, sign: Option<NodeEventKind>, words: &str) {
        let (node, indent, name) = match who {
            Party::Node(node) => (*node, 0, String::new()),
            Party::World => (0, INDENT, String::new()),
            who => (0, 2 * INDENT, format!("{who} ")),
        };
        let columns = (1..).zip(&self.lanes).map(|(number, lane)| {
            let sign = if number == node {
                sign.map_or('*', |sign| sign.meaning().0)
            } else {
                lane.idle_symbol()
            };
            format!("{sign:>3}")
        });
        let columns: String = columns.collect();
        let lane = node.checked_sub(1).and_then(|at| self.lanes.get(usize::try_from(at).ok()?));
        let numbers = lane.map_or_else(String::new, |lane| term_and_commit(&lane.state));
        let words = words.replace('\n', " ");
        let line =
            format!("{:>11} {columns}  {numbers:<11}{:indent$}{name}{words}", seconds(at_us), "");
        self.emit_line(&line);
    }

    fn emit_line(&mut self, line: &str) {
        let line = line.trim_end();
        if line.chars().count() <= LINE_CHARS_MAX {
            return (self.lines)(line);
        }
        let cut: String = line.chars().take(LINE_CHARS_MAX - 1).collect();
        (self.lines)(&format!("{cut}…"));
    }
}

impl Drop for CompactLogPrinter {
    /// Prints the buffered events, because a run may end at any step.
    fn drop(&mut self) {
        self.print_routine_events();
        self.print_major_events();
    }
}

fn term_and_commit(state: &NodeState) -> String {
    format!("t{} c{}", state.term, state.commit)
}

/// The lines of the legend, which explains the symbols.
fn legend() -> Vec<String> {
    let signs =
        NodeEventKind::ALL.map(NodeEventKind::meaning).map(|(sign, what)| format!("{sign} {what}"));
    let lines = ["┃ leader", "│ follower", "┆ candidate", ". paused"].map(str::to_owned);
    let others = ["* something else", "... things that went well"].map(str::to_owned);
    let mut legend = vec![String::new()];
    for meaning in signs.into_iter().chain(lines).chain(others) {
        let last = legend.last_mut().expect("there is one");
        if last.is_empty() {
            *last = meaning;
        } else if last.chars().count() + 3 + meaning.chars().count() <= LINE_CHARS_MAX {
            *last += &format!("   {meaning}");
        } else {
            legend.push(meaning);
        }
    }
    legend
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    fn log(steps: Vec<(u64, Party, TraceEventKind)>) -> Vec<String> {
        let (sink, lines) = mpsc::channel();
        let sink = move |line: &str| sink.send(line.to_owned()).expect("the test reads");
        let mut compact = CompactLogPrinter::new(3, Box::new(sink));
        for (at_us, who, what) in steps {
            compact.read(Step { at_us, who, role: ' ', what });
        }
        drop(compact);
        let lines: Vec<String> = lines.iter().collect();
        let head = lines.iter().position(|line| line.is_empty()).expect("a legend") + 2;
        lines[head..].to_vec()
    }

    fn state(role: Role, term: u64, commit: u64) -> TraceEventKind {
        TraceEventKind::State(NodeState { role, term, commit, life: 1, ..NodeState::default() })
    }

    #[test]
    fn a_turning_point_stands_in_the_column_of_its_node_with_the_numbers_of_that_instant() {
        let lines = log(vec![
            (1, Party::Node(1), state(Role::Follower, 1, 0)),
            (
                2,
                Party::Node(2),
                TraceEventKind::Turn(NodeEventKind::Leads, "is elected".to_owned()),
            ),
            (2, Party::Node(2), state(Role::Leader, 4, 7)),
            (9, Party::World, TraceEventKind::Fault("heal".to_owned())),
        ]);
        assert_eq!(lines[0], "   0.000002   │  L     t4 c7      is elected");
        assert!(
            lines[1].starts_with("   0.000009   │  ┃ ") && lines[1].ends_with(" heal"),
            "{lines:?}"
        );
    }

    #[test]
    fn what_goes_well_again_and_again_is_one_line() {
        let mut steps = vec![(0, Party::Node(1), state(Role::Leader, 1, 0))];
        for operation in 0..40 {
            let (at_us, what) = (10 * operation as u64, "send".to_owned());
            steps.push((at_us, Party::Client(1), TraceEventKind::Asks { operation, what }));
            steps.push((at_us, Party::Node(1), state(Role::Leader, 1, at_us + 1)));
        }
        let lines = log(steps);
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert!(lines[0].contains(" c ") && lines[0].contains("40 asked, 0 told"), "{lines:?}");
    }

    #[test]
    fn no_line_is_wider_than_a_terminal() {
        let long = "long ".repeat(100);
        let lines = log(vec![(1, Party::Client(3), TraceEventKind::Words(long))]);
        assert_eq!(lines[0].chars().count(), LINE_CHARS_MAX);
        assert!(legend().iter().all(|line| line.chars().count() <= LINE_CHARS_MAX));
    }
}
