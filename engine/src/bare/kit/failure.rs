//! What the kit reports. Owns the types and their text. Next: `oracle`, which fills them in.

use crate::time::Micros;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// What the runs went through, in total. A zero means that the driver was not tested with it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Report {
    /// Commands that were acknowledged.
    pub commands: u64,
    /// Reads that were answered.
    pub reads: u64,
    /// Terms that had a leader.
    pub elections: u64,
    /// Crashes and power failures of single nodes.
    pub crashes: u64,
    /// Snapshots that were restored, from the disk or from a leader.
    pub restores: u64,
    /// Memberships that were committed.
    pub memberships: u64,
}

/// A property that every run must have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Check {
    /// A term has at most one leader.
    ElectionSafety,
    /// All nodes apply the same commands in the same order, each as it was proposed and at most once.
    StateMachineSafety,
    /// An acknowledged command is never lost.
    Durability,
    /// A read sees all that was acknowledged or read before it began.
    LinearizableReads,
    /// A request gets at most one response, and a true one.
    Responses,
    /// Once the faults end, all members reach the same state, and answer every request that they have taken.
    Convergence,
    /// The driver never panics, and returns an error only when its disk does.
    NoErrors,
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ElectionSafety => "election safety",
            Self::StateMachineSafety => "state machine safety",
            Self::Durability => "durability",
            Self::LinearizableReads => "linearizable reads",
            Self::Responses => "responses",
            Self::Convergence => "convergence",
            Self::NoErrors => "no errors",
        })
    }
}

/// A run that failed. `Debug` prints the same text as `Display`, so a test can simply return it.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// The seed that repeats the run.
    pub seed: u64,
    /// The check that failed.
    pub check: Check,
    /// What was seen.
    pub detail: String,
    /// The faults, elections and restores of the run, with their times.
    pub events: Vec<(Micros, String)>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const EVENTS_SHOWN: usize = 25;
        let Self { seed, check, detail, events } = self;
        writeln!(f, "seed {seed} fails the check \"{check}\": {detail}")?;
        let hidden = events.len().saturating_sub(EVENTS_SHOWN);
        if hidden > 0 {
            writeln!(f, "  ({hidden} earlier events are in `Failure::events`)")?;
        }
        for (at, event) in &events[hidden..] {
            writeln!(f, "  {:>6} ms  {event}", at.as_millis())?;
        }
        write!(f, "repeat it with `kit::check::<YourDriver>([{seed}])`")
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl core::error::Error for Failure {}
