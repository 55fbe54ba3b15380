//! The short story of a user's failed run: its commands in the order of the log, its leaders and its faults.

use super::{NodeEventKind, Party, Step, Trace, TraceEventKind};
use engine::ids::{LogIndex, Term};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The most lines of a report, and the most characters of each.
pub(crate) const REPORT_LINES_MAX: usize = 50;
const LINE_CHARS_MAX: usize = 200;
/// So many of the last lines are never left out.
const LAST_LINES: usize = 5;

/// The step for something that a committed entry has done.
pub(crate) fn entry(index: LogIndex, term: Term, words: &str) -> TraceEventKind {
    TraceEventKind::Words(format!("entry {index}, term {term}: {words}"))
}

/// What a story that is too long loses first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Importance {
    Background,
    /// A query, or a command that is not in the log.
    Call,
    Plot,
}

/// The steps of a run that its story tells.
#[derive(Clone, Default)]
pub(crate) struct Story(Arc<Mutex<Vec<Step>>>);

impl Story {
    /// A trace that writes to this story.
    pub(crate) fn trace(&self) -> Trace {
        use NodeEventKind::{Installs, Leads, Leaves, Starts};
        use TraceEventKind::{Asks, Fault, IsTold, Turn, Words};
        let story = self.clone();
        Trace::read_by(Box::new(move |step: Step| {
            let is_told = match &step.what {
                // A start has a line of its own.
                Fault(words) => !words.starts_with("restart") && !words.starts_with("start"),
                Turn(kind, _) => {
                    step.at_us > 0 && matches!(kind, Installs | Leads | Leaves | Starts)
                }
                Words(words) => words.starts_with("entry") || matches!(step.who, Party::Program(_)),
                what => matches!(what, Asks { .. } | IsTold { .. }),
            };
            if is_told {
                story.0.lock().expect("pushing does not panic").push(step);
            }
        }))
    }

    fn steps(&self) -> Vec<Step> {
        self.0.lock().expect("pushing does not panic").clone()
    }

    pub(crate) fn fault_count(&self) -> usize {
        self.steps().iter().filter(|step| matches!(step.what, TraceEventKind::Fault(_))).count()
    }

    /// The story in at most `lines_max` lines.
    pub(crate) fn lines(&self, lines_max: usize) -> Vec<String> {
        let mut lines = self.all_lines();
        let count = lines.len();
        let mut removable = Vec::from_iter(0..count.saturating_sub(LAST_LINES));
        removable.sort_by_key(|at| lines[*at].0);
        removable.truncate(if count > lines_max { count - lines_max + 1 } else { 0 });
        let note = removable.last().map(|at| match lines[*at].0 {
            Importance::Background => "restarts and snapshots",
            Importance::Call => "restarts, snapshots and queries",
            Importance::Plot => "restarts, snapshots, queries and the beginning",
        });
        let note = note.map(|what| format!("   ... without {} lines: {what}", removable.len()));
        removable.into_iter().for_each(|at| lines[at].1.clear());
        let kept = lines.iter().filter(|(_, line)| !line.is_empty());
        note.into_iter().chain(kept.map(|it| it.1.chars().take(LINE_CHARS_MAX).collect())).collect()
    }

    /// A command stands where it was committed, and any other call where it was answered.
    fn all_lines(&self) -> Vec<(Importance, String)> {
        let (mut lines, mut calls) = (Vec::new(), BTreeMap::new());
        let with_reply = |call: &str, reply: &str, step: Step| {
            let what = TraceEventKind::Words(format!("{call} -> {reply}"));
            (Importance::Call, Step { what, ..step }.to_string())
        };
        for step in self.steps() {
            let who = step.who.to_string();
            match &step.what {
                TraceEventKind::Asks { what, .. } => _ = calls.insert(who, (what.clone(), step)),
                TraceEventKind::IsTold { what, .. } => lines.extend(
                    calls.remove(&who).map(|(call, _)| with_reply(&call, what, step.clone())),
                ),
                TraceEventKind::Turn(NodeEventKind::Installs | NodeEventKind::Starts, _) => {
                    lines.push((Importance::Background, step.to_string()));
                }
                _ => {
                    calls.remove(&who);
                    lines.push((Importance::Plot, step.to_string()));
                }
            }
        }
        lines.extend(
            calls.into_values().map(|(call, step)| with_reply(&call, "no reply yet", step)),
        );
        lines
    }
}
