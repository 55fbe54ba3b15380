//! Prints a scenario as a script: one line for each thing that happens, in the order of time.

use crate::scenario::Scenario;
use crate::support::line_parser::Seconds;

/// A readable list of a scenario's events. Lines without a time come last.
#[must_use]
pub fn script(scenario: &Scenario) -> String {
    let mut lines: Vec<(u64, String)> = Vec::new();
    for timed in &scenario.faults {
        let at_us = timed.at_ms * 1_000;
        lines.push((at_us, format!("{} {}", Seconds(at_us), timed.fault)));
    }
    let tape = scenario.tape.clone().unwrap_or_default();
    lines.extend(tape.operations.iter().map(|operation| (operation.at_us, operation.to_string())));
    lines.extend(tape.deeds.iter().map(|deed| {
        let line = deed.to_string();
        let (time, what) = line.split_once(' ').unwrap_or_default();
        (deed.at_us, format!("{time} op {what}"))
    }));
    lines.sort_by_key(|(at_us, _)| *at_us);
    let mut lines: Vec<String> = lines.into_iter().map(|(_, line)| line).collect();
    lines.extend(tape.messages.iter().map(ToString::to_string));
    lines.extend(tape.stalls.iter().map(ToString::to_string));
    lines.extend(tape.damages.iter().map(ToString::to_string));
    lines.extend(tape.crashes.iter().map(ToString::to_string));
    lines.iter().map(|line| format!("  {line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_tells_what_happens_in_the_order_of_time() {
        let text = "seed = 1\nnodes = 3\nfaults_ms = 1000\nhealing_ms = 5000\n\
                    [[faults]]\nat_ms = 10\nfault = \"crash\"\nnode = 2\n\
                    [tape]\noperations = [\"0.002 c0 send q0 m0.1\", \"0.5 c1 list\"]\n\
                    messages = [\"n1>n2 vote 1 lost\"]\ndeeds = [\"0.1 transfer n2\"]\n";
        let scenario = Scenario::parse(text).expect("a scenario");
        assert_eq!(
            script(&scenario),
            "  0.002000 c0 send q0 m0.1\n  0.010000 power off n2\n  0.100000 op transfer n2\n  \
             0.500000 c1 list\n  n1>n2 vote 1 lost\n"
        );
    }
}
