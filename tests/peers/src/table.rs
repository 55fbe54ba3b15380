//! Markdown tables of samples: one for each load, with a column for each system.

use crate::sample::{Sample, THROUGHPUT, group_by, spread};
use std::collections::BTreeSet;

pub fn render(samples: &[Sample]) -> String {
    let mut text = String::new();
    for of_load in group_by(samples, |it| &it.load) {
        let systems = group_by(of_load.iter().copied(), |it| &it.system);
        let mut row = |name: &str, cell: &dyn Fn(&[&Sample]) -> String| {
            text += &format!(
                "| {name} | {} |\n",
                Vec::from_iter(systems.iter().map(|it| cell(it))).join(" | ")
            );
        };
        row(&of_load[0].load, &|column| column[0].system.clone());
        row("---", &|_| "---".into());
        for name in BTreeSet::from_iter(of_load.iter().flat_map(|it| it.metrics.keys())) {
            row(name, &|column| {
                summary(column.iter().filter_map(|it| it.metrics.get(name).copied()))
            });
            if name == THROUGHPUT && systems.len() > 1 {
                let ratio = |(a, b): (&&Sample, &&Sample)| {
                    (a.pass == b.pass).then_some(a.metrics.get(name)? / b.metrics.get(name)?)
                };
                row("the first column over this, by pass", &|column| {
                    summary(systems[0].iter().zip(column).filter_map(ratio))
                });
            }
        }
        text += "\n";
    }
    text
}

fn summary(values: impl Iterator<Item = f64>) -> String {
    match spread(values).map(|it| it.map(three_digits)) {
        Some([min, median, max]) if min < max => format!("{median} ({min} to {max})"),
        Some([value, ..]) => value.to_string(),
        None => String::new(),
    }
}

fn three_digits(value: f64) -> f64 {
    format!("{value:.2e}").parse().unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_taken_within_a_pass() {
        let rates = [
            (1, "a", 10),
            (1, "b", 5),
            (2, "b", 40),
            (2, "a", 20),
            (3, "a", 12_345),
            (3, "b", 4_115),
        ];
        let text = render(&rates.map(|(pass, system, rate)| Sample {
            load: "load".into(),
            system: system.into(),
            pass,
            metrics: [(THROUGHPUT.into(), rate.into())].into(),
        }));
        assert!(text.contains("| messages_per_s | 20 (10 to 12300) | 40 (5 to 4120) |"), "{text}");
        assert!(text.contains("by pass | 1 | 2 (0.5 to 3) |"), "{text}");
    }
}
