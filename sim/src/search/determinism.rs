//! Checks that two runs are identical, and finds where they diverge.
//!
//! Owns the comparison. The runs execute concurrently and their events are compared as they arrive. So only the last
//! few lines are kept, and no third run is needed, which might differ from both. Next: `trace` for what is compared,
//! `cli::replay` for a caller.

use crate::trace::{HashedEvent, Step, Trace};
use core::fmt;
use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;

/// How many events one of the two compared runs may get ahead of the other.
const EVENTS_AHEAD_MAX: usize = 1_024;
/// Lines shown from before the divergence.
const LINES_BEFORE_DIVERGENCE_MAX: usize = 8;
/// Lines shown of each run after the divergence.
const LINES_AFTER_DIVERGENCE_MAX: usize = 4;

/// The point where two runs diverge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Divergence {
    /// The number of events that both runs have in common.
    pub events: u64,
    /// The last lines that both runs have in common.
    pub before: Vec<String>,
    /// The next lines of each run; empty if the run ends here.
    pub after: [Vec<String>; 2],
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum TraceItem {
    Event(HashedEvent),
    Step(Step),
}

impl fmt::Display for TraceItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Event(mark) => write!(f, "{mark}"),
            Self::Step(step) => write!(f, "{step}"),
        }
    }
}

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "the first {} events are the same, the last of them:", self.events)?;
        self.before.iter().try_for_each(|line| writeln!(f, "    {line}"))?;
        for (run, after) in ["one", "the other"].into_iter().zip(&self.after) {
            writeln!(
                f,
                "then {run} goes on with{}",
                if after.is_empty() { " nothing" } else { ":" }
            )?;
            after.iter().try_for_each(|line| writeln!(f, "    {line}"))?;
        }
        Ok(())
    }
}

/// Calls `run` twice concurrently. Returns both results and the divergence, if any. `read` gets the steps that the runs
/// have in common.
///
/// # Panics
/// If a run panics.
pub fn run_twice_and_compare<T: Send>(
    run: impl Fn(Trace) -> T + Sync,
    mut read: impl FnMut(Step),
) -> ([T; 2], Option<Divergence>) {
    thread::scope(|scope| {
        let [(one, first), (other, second)] = [trace_channel(), trace_channel()];
        let run = &run;
        let runs = [one, other].map(|trace| scope.spawn(move || run(trace)));
        let parting = compare([first, second], &mut read);
        (runs.map(|run| run.join().expect("runs are guarded")), parting)
    })
}

/// Creates a trace that sends its events to a channel, and that channel's receiver. Once the receiver is dropped, the
/// run continues without blocking.
fn trace_channel() -> (Trace, Receiver<TraceItem>) {
    let (events, told) = sync_channel(EVENTS_AHEAD_MAX);
    let steps = events.clone();
    let trace = Trace::read_by(Box::new(move |step| {
        let _ = steps.send(TraceItem::Step(step));
    }));
    let marks = Box::new(move |mark| {
        let _ = events.send(TraceItem::Event(mark));
    });
    (trace.marked(marks), told)
}

fn compare(told: [Receiver<TraceItem>; 2], read: &mut dyn FnMut(Step)) -> Option<Divergence> {
    let (mut before, mut events) = (VecDeque::new(), 0);
    loop {
        let next = [0, 1].map(|run: usize| told[run].recv().ok());
        if next[0] != next[1] {
            let mut run = told.iter();
            let after = next.map(|next| {
                let rest = run.next().into_iter().flatten();
                next.into_iter()
                    .chain(rest)
                    .take(LINES_AFTER_DIVERGENCE_MAX)
                    .map(|told| told.to_string())
                    .collect()
            });
            return Some(Divergence { events, before: before.into(), after });
        }
        let [next, _] = next;
        match next? {
            TraceItem::Event(_) => events += 1,
            TraceItem::Step(step) => {
                before.extend(step.words().map(|_| step.to_string()));
                if before.len() > LINES_BEFORE_DIVERGENCE_MAX {
                    before.pop_front();
                }
                read(step);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::{Party, TraceEventKind};
    use std::sync::atomic::{AtomicU64, Ordering};

    /// Emits 10,000 events. With `odd`, one of them depends on the number of earlier calls.
    fn run(mut trace: Trace, odd: Option<&AtomicU64>) -> u64 {
        for at_us in 0..10_000 {
            let odd =
                odd.filter(|_| at_us == 7_000).map_or(0, |it| it.fetch_add(1, Ordering::Relaxed));
            trace.event(at_us, 1, 2, [at_us, odd]);
            let what = TraceEventKind::Words(format!("event {at_us}"));
            trace.tell(Step { at_us, who: Party::Node(1), role: 'F', what });
        }
        trace.hash()
    }

    #[test]
    fn equal_runs_do_not_part_and_are_read_once() {
        let mut lines = 0;
        let ([one, other], parting) =
            run_twice_and_compare(|trace| run(trace, None), |_| lines += 1);
        assert_eq!((one, parting, lines), (other, None, 10_000));
    }

    #[test]
    fn the_first_event_that_differs_is_found_with_what_came_before_it() {
        let calls = AtomicU64::new(0);
        let ([one, other], parting) =
            run_twice_and_compare(|trace| run(trace, Some(&calls)), |_| {});
        assert_ne!(one, other);
        let parting = parting.expect("one event is not the same");
        assert_eq!(parting.events, 7_000);
        assert_eq!(parting.before.len(), LINES_BEFORE_DIVERGENCE_MAX);
        assert!(parting.before.last().is_some_and(|line| line.ends_with("event 6999")));
        assert_ne!(parting.after[0][0], parting.after[1][0]);
        assert_eq!(parting.after[0][1], parting.after[1][1]);
    }
}
