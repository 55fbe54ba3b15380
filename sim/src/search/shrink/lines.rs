//! Views a scenario as a list of events ("lines") that the shrinker can remove one by one.

use crate::scenario::tape::Tape;
use crate::scenario::{Fault, Scenario};

/// A removable event of a scenario, identified by its kind and its index among the events of that kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EventIndex {
    Crash(usize),
    Damage(usize),
    Stall(usize),
    Message(usize),
    Operation(usize),
    Deed(usize),
    Fault(usize),
}

/// All events of a scenario that the shrinker can remove.
pub(super) fn removable_events(scenario: &Scenario) -> Vec<EventIndex> {
    let mut lines = Vec::new();
    if let Some(tape) = &scenario.tape {
        lines.extend((0..tape.crashes.len()).map(EventIndex::Crash));
        lines.extend((0..tape.damages.len()).map(EventIndex::Damage));
        lines.extend((0..tape.stalls.len()).map(EventIndex::Stall));
        lines.extend((0..tape.messages.len()).map(EventIndex::Message));
        lines.extend((0..tape.operations.len()).map(EventIndex::Operation));
        lines.extend((0..tape.deeds.len()).map(EventIndex::Deed));
    }
    lines.extend((0..scenario.faults.len()).map(EventIndex::Fault));
    lines
}

/// A copy of the scenario with only these events, which must be in the order of [`lines`].
pub(super) fn with_only_events(scenario: &Scenario, lines: &[EventIndex]) -> Scenario {
    let mut faults = Vec::new();
    let (from, mut tape) = (scenario.tape.clone().unwrap_or_default(), Tape::default());
    for line in lines {
        match *line {
            EventIndex::Crash(at) => tape.crashes.push(from.crashes[at].clone()),
            EventIndex::Damage(at) => tape.damages.push(from.damages[at]),
            EventIndex::Stall(at) => tape.stalls.push(from.stalls[at]),
            EventIndex::Message(at) => tape.messages.push(from.messages[at]),
            EventIndex::Operation(at) => tape.operations.push(from.operations[at].clone()),
            EventIndex::Deed(at) => tape.deeds.push(from.deeds[at].clone()),
            EventIndex::Fault(at) => faults.push(scenario.faults[at].clone()),
        }
    }
    let tape = scenario.tape.is_some().then_some(tape);
    Scenario { faults, tape, ..scenario.clone() }
}

/// The number of events in a scenario. A `Fault::Ambush` counts once for each time that it isolates a leader.
pub(super) fn event_count(scenario: &Scenario) -> u64 {
    let weight_of = |fault: &Fault| match fault {
        Fault::Ambush { moments, .. } => moments.len().max(1),
        _ => 1,
    };
    let faults: usize = scenario.faults.iter().map(|timed| weight_of(&timed.fault)).sum();
    (faults + scenario.tape.as_ref().map_or(0, Tape::len)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_fault_does_to_a_disk_can_go_but_is_no_event_of_its_own() {
        let text = "seed = 1\nnodes = 3\nfaults_ms = 1000\nhealing_ms = 5000\n\
                    [[faults]]\nat_ms = 10\nfault = \"disk_rot\"\nnode = 2\nhow = \"page\"\n\
                    [tape]\ndamages = [\"n2 page 1 strikes segment byte 7\"]\n\
                    crashes = [\"n2 crash 1 leaves kept\"]\n";
        let scenario = Scenario::parse(text).expect("a scenario");
        let all = removable_events(&scenario);
        assert_eq!(all, [EventIndex::Crash(0), EventIndex::Damage(0), EventIndex::Fault(0)]);
        assert_eq!(with_only_events(&scenario, &all), scenario);
        let without = with_only_events(&scenario, &all[2..]);
        assert_eq!(without.tape, Some(Tape::default()));
        assert_eq!((event_count(&scenario), event_count(&without)), (1, 1));
    }
}
