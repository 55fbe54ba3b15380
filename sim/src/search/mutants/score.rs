//! Aggregates and formats the results of the searches for a planted bug.
//!
//! Searches are ranked by cost, with unsuccessful ones last. A bug counts as found if the search of median rank found
//! it.

use super::Error;
use super::hunt::Trial;
use super::patch::Mutant;
use crate::support::terminal::round_to_hundredths;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The score of one mutant.
#[derive(Clone, PartialEq, Debug)]
pub struct Score {
    /// The mutant's name.
    pub mutant: String,
    /// The name of the detection method.
    pub finder: String,
    /// The rule that detected the bug most often; `None` unless more than half of the searches detected it.
    pub oracle: Option<String>,
    /// Number of searches that found the bug.
    pub found: usize,
    /// Total number of searches.
    pub trials: usize,
    /// The median number of seeds until the bug was detected; `None` if it was not, or if the method uses no seeds.
    pub seeds: Option<u64>,
    /// The median CPU time until the bug was detected, in seconds.
    pub cpu_s: Option<f64>,
    /// Events left after shrinking; `None` if the failure was not shrunk.
    pub shrunk_events: Option<u64>,
}

impl Score {
    /// Sums up the searches for a mutant.
    ///
    /// # Panics
    /// If `trials` is empty.
    #[must_use]
    pub fn of(mutant: &Mutant, trials: &[Trial], shrunk_events: Option<u64>) -> Self {
        let middle = median_trial(trials);
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for oracle in trials.iter().filter_map(|trial| trial.oracle.as_deref()) {
            *counts.entry(oracle).or_default() += 1;
        }
        let most = counts.iter().max_by_key(|(_, count)| **count);
        let is_found = middle.oracle.is_some();
        Self {
            mutant: mutant.name.clone(),
            finder: mutant.finder.name(),
            oracle: most.map(|(oracle, _)| (*oracle).to_owned()).filter(|_| is_found),
            found: trials.iter().filter(|trial| trial.oracle.is_some()).count(),
            trials: trials.len(),
            seeds: middle.seeds.filter(|_| is_found),
            cpu_s: is_found.then_some(middle.cpu_s),
            shrunk_events,
        }
    }

    /// Whether the bug counts as found, which requires that more than half of its searches detected it.
    #[must_use]
    pub const fn is_found(&self) -> bool {
        self.oracle.is_some()
    }

    /// The score as one JSON object.
    #[must_use]
    pub fn to_json(&self) -> Value {
        json!({
            "mutant": self.mutant,
            "found": self.is_found(),
            "oracle": self.oracle,
            "seeds_to_find": self.seeds,
            "cpu_s_to_find": self.cpu_s.map(round_to_hundredths),
            "shrunk_events": self.shrunk_events,
            "finder": self.finder,
            "searches": self.trials,
            "searches_that_found": self.found,
        })
    }
}

/// The JSON object of a mutant that no longer applies or builds, or whose searches could not be run.
#[must_use]
pub fn not_tried(mutant: &Mutant, error: &Error) -> Value {
    json!({
        "mutant": mutant.name,
        "found": false,
        "finder": mutant.finder.name(),
        "error": error.to_string(),
    })
}

/// The median of the searches, ranked by what it cost to detect the bug, with unsuccessful searches last. For an even
/// count, the upper median.
///
/// # Panics
/// If `trials` is empty.
#[must_use]
pub fn median_trial(trials: &[Trial]) -> &Trial {
    let mut sorted: Vec<&Trial> = trials.iter().collect();
    sorted.sort_by(|a, b| {
        let key = |trial: &Trial| (trial.oracle.is_none(), trial.seeds);
        key(a).cmp(&key(b)).then(a.cpu_s.total_cmp(&b.cpu_s))
    });
    sorted[sorted.len() / 2]
}

fn format_or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// A Markdown table, aligned for reading on a terminal.
#[must_use]
pub fn table(scores: &[Score]) -> String {
    let head = ["planted bug", "found by", "rule", "searches", "seeds", "CPU s", "events"];
    let rows = scores.iter().map(|score| {
        let cpu_s = score.cpu_s.map(|cpu_s| format!("{cpu_s:.2}"));
        [
            format!("`{}`", score.mutant),
            score.finder.clone(),
            score.oracle.clone().unwrap_or_else(|| "NOT FOUND".to_owned()),
            format!("{}/{}", score.found, score.trials),
            format_or_dash(score.seeds),
            format_or_dash(cpu_s),
            format_or_dash(score.shrunk_events),
        ]
    });
    let mut lines = vec![head.map(str::to_owned)];
    lines.extend(rows);
    let width = |column: usize| lines.iter().map(|line| line[column].len()).max().unwrap_or(0);
    let widths: [usize; 7] = core::array::from_fn(width);
    let mut out = String::new();
    for (at, line) in lines.iter().enumerate() {
        let cells = line.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}"));
        out.push_str(&format!("| {} |\n", cells.collect::<Vec<_>>().join(" | ")));
        if at == 0 {
            let rule = widths.map(|width| "-".repeat(width));
            out.push_str(&format!("|-{}-|\n", rule.join("-|-")));
        }
    }
    out
}

/// The totals as JSON: how many mutants were detected, and the medians of seeds needed and of events after shrinking.
#[must_use]
pub fn summary(scores: &[Score]) -> Value {
    let found = scores.iter().filter(|score| score.is_found()).count();
    let mut seeds: Vec<u64> = scores.iter().filter_map(|score| score.seeds).collect();
    seeds.sort_unstable();
    let mut events: Vec<u64> = scores.iter().filter_map(|score| score.shrunk_events).collect();
    events.sort_unstable();
    json!({
        "mutants": scores.len(),
        "found": found,
        "median_seeds_to_find": seeds.get(seeds.len() / 2),
        "median_shrunk_events": events.get(events.len() / 2),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trial(seeds: u64, oracle: Option<&str>) -> Trial {
        Trial { start: 0, oracle: oracle.map(str::to_owned), seeds: Some(seeds), cpu_s: 1.0 }
    }

    #[test]
    fn a_bug_that_does_not_apply_has_a_line_that_says_so() {
        let header = "A bug.\nStands for: another\nSeen by: quorum\nFound by: lockstep";
        let mutant = Mutant::parse("old", header).expect("a header");
        let name = mutant.name.clone();
        let line = not_tried(&mutant, &Error::Apply { name, output: "hunk 1".to_owned() });
        assert_eq!((&line["mutant"], &line["found"]), (&json!("old"), &json!(false)));
        assert!(line["error"].as_str().is_some_and(|error| error.contains("does not apply")));
    }

    #[test]
    fn a_search_that_found_nothing_takes_longer_than_any_that_did() {
        let trials = [trial(9, None), trial(700, Some("quorum")), trial(3, Some("quorum"))];
        assert_eq!(median_trial(&trials).seeds, Some(700));
        let trials = [trial(9, None), trial(9, None), trial(3, Some("quorum"))];
        assert_eq!(median_trial(&trials).oracle, None);
    }
}
