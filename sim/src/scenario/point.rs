//! Injection points: named places in a simulated node's driver that make a rare branch more likely.
//!
//! Owns their names. Modelled on FoundationDB's BUGGIFY (Zhou et al., "FoundationDB", SIGMOD 2021, §4): each seed makes
//! some legal but rare driver behaviour frequent. The engine and the real driver have no switches for this; the
//! engine's interface allows all of it. Next: `lockstep::point` for the implementation.

use serde::{Deserialize, Serialize};

/// A legal but rare behaviour of a node's event loop or disk, which a scenario can make frequent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BuggifyPoint {
    /// An event-loop iteration handles only one input; the others wait for the next iteration.
    OneInputATurn,
    /// The inputs of an event-loop iteration are handled in random order.
    InputsShuffled,
    /// Disk job completions are held until a later loop iteration, so that several arrive at once.
    ReportsHeldBack,
    /// A disk read is slow, and later reads finish first.
    ReadsOvertaken,
    /// The disk's write queue is full, so a job waits for other writes before it begins.
    WriteLaneFull,
    /// The event loop makes an extra iteration without input.
    TurnForNothing,
}

impl BuggifyPoint {
    /// All injection points.
    pub const ALL: [Self; 6] = [
        Self::OneInputATurn,
        Self::InputsShuffled,
        Self::ReportsHeldBack,
        Self::ReadsOvertaken,
        Self::WriteLaneFull,
        Self::TurnForNothing,
    ];
}

/// Which injection points are on in a run.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct InjectionPoints {
    /// Probability that an enabled point fires when a node reaches it, in parts per million.
    pub ppm: u32,
    /// The enabled points.
    pub on: Vec<BuggifyPoint>,
}

impl InjectionPoints {
    /// The probability of a point, in parts per million.
    #[must_use]
    pub fn ppm(&self, point: BuggifyPoint) -> u32 {
        if self.on.contains(&point) { self.ppm } else { 0 }
    }
}
