//! Injection points: legal but rare behaviour of a node's driver, made frequent.
//!
//! Owns the effect of each point in the lockstep simulator. A disabled point draws no random numbers. Next:
//! [`crate::scenario::BuggifyPoint`] for their names, `node` for the driver.

use super::node::{Node, NodeInput};
use crate::scenario::BuggifyPoint;
use crate::support::streams::Stream;
use engine::state_machine::StateMachine;
use engine::storage::disk::Lane;

/// The longest wait of a disk job behind unrelated jobs, microseconds.
const CONTENTION_DELAY_US_MAX: u64 = 50_000;

impl<S: StateMachine> Node<S> {
    /// Decides whether the fault injection point fires now; if so, returns a random stream for choosing its effect.
    pub(super) fn try_injection_point(&mut self, point: BuggifyPoint) -> Option<Stream> {
        let ppm = self.points.ppm(point);
        if ppm == 0 {
            return None;
        }
        self.points_met += 1;
        let name = [point as u64, self.id.0, self.points_met];
        let mut stream = Stream::decision(self.seed, "point", name);
        stream.chance(ppm).then_some(stream)
    }

    /// Removes and returns the inputs that are deferred to the next turn.
    pub(super) fn defer_inputs(&mut self, arrivals: &mut Vec<NodeInput>) -> Vec<NodeInput> {
        if self.points.on.is_empty() || arrivals.is_empty() {
            return Vec::new();
        }
        if let Some(mut stream) = self.try_injection_point(BuggifyPoint::InputsShuffled) {
            for end in (1..arrivals.len()).rev() {
                arrivals.swap(end, stream.below(end + 1));
            }
        }
        let mut held = Vec::new();
        if self.try_injection_point(BuggifyPoint::ReportsHeldBack).is_some() {
            let is_report = |arrival: &mut NodeInput| matches!(arrival, NodeInput::Disk(_));
            held.extend(arrivals.extract_if(.., is_report));
        }
        if arrivals.len() > 1 && self.try_injection_point(BuggifyPoint::OneInputATurn).is_some() {
            held.extend(arrivals.drain(1..));
        }
        held
    }

    /// How long a disk job waits behind unrelated jobs, microseconds.
    pub(super) fn contention_delay_us(&mut self, lane: Lane) -> u64 {
        let point = match lane {
            Lane::Write => BuggifyPoint::WriteLaneFull,
            Lane::Read => BuggifyPoint::ReadsOvertaken,
        };
        self.try_injection_point(point)
            .map_or(0, |mut stream| stream.between(0, CONTENTION_DELAY_US_MAX))
    }
}
