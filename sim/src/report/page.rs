//! Renders a run as one self-contained HTML file.
//!
//! Owns the insertion of data into the template `page.html`, which displays it. Data from a run never becomes markup:
//! it is embedded as JSON with every `<` escaped, and displayed as text.

use super::recording::Recording;
use crate::checkers::outcome::{Outcome, Verdict};
use crate::trace::NodeEventKind;
use serde::Serialize;
use serde_json::json;

const TEMPLATE: &str = include_str!("page.html");
/// The template's placeholder for the data.
const DATA_PLACEHOLDER: &str = "{{RUN}}";

/// The run's metadata that the HTML report shows in addition to its steps.
#[derive(Clone, Debug, Serialize)]
pub struct Caption {
    /// What was run: a seed or a file.
    pub name: String,
    /// The command that runs it again.
    pub replay: String,
    /// When the fault phase ended, in microseconds.
    pub healed_us: u64,
}

/// Renders the HTML report of a run.
#[must_use]
pub fn page(caption: &Caption, outcome: &Outcome, recording: Recording) -> String {
    let data = serde_json::to_string(&PageData::new(caption, outcome, recording))
        .expect("all keys are strings");
    TEMPLATE.replacen(DATA_PLACEHOLDER, &data.replace('<', "\\u003c"), 1)
}

/// The argument of the template's `showRun`.
#[derive(Serialize)]
pub(crate) struct PageData {
    #[serde(flatten)]
    summary: serde_json::Value,
    run: Recording,
}

impl PageData {
    pub(crate) fn new(caption: &Caption, outcome: &Outcome, mut recording: Recording) -> Self {
        let (rule, explanation, at_us, about) = match &outcome.verdict {
            Verdict::Ok => (None, String::new(), None, Vec::new()),
            Verdict::Safety(violation) | Verdict::Liveness(violation) => {
                let (what, about) = (violation.explanation.clone(), violation.about.clone());
                (outcome.verdict.oracle(), what, Some(violation.at_us), about)
            }
            Verdict::Crash { message } => {
                (outcome.verdict.oracle(), message.clone(), None, Vec::new())
            }
        };
        recording.choose_operations(&about);
        let signs = NodeEventKind::ALL.map(|sign| {
            let (letter, means) = sign.meaning();
            json!({ "name": sign, "letter": letter, "means": means })
        });
        let summary = json!({
            "caption": caption,
            "verdict": { "word": outcome.verdict.word(), "rule": rule, "explanation": explanation,
                         "at_us": at_us, "about": about },
            "counts": outcome.counts,
            "signs": signs,
        });
        Self { summary, run: recording }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::{Party, Step, TraceEventKind};

    #[test]
    fn nothing_that_a_run_says_is_markup() {
        let mut recording = Recording::new(1, 0);
        let what = TraceEventKind::Words("</script><script>alert(1)</script>".to_owned());
        recording.read(Step { at_us: 0, who: Party::Program("<b>".to_owned()), role: ' ', what });
        let outcome = Outcome::crashed(1, "<img src=x>".to_owned());
        let (name, replay) = ("<i>".to_owned(), String::new());
        let page = page(&Caption { name, replay, healed_us: 0 }, &outcome, recording);
        for markup in ["<b>", "<i>", "<img", "<script>alert"] {
            assert!(!page.contains(markup), "{markup}");
        }
        assert_eq!(page.matches("</script>").count(), TEMPLATE.matches("</script>").count());
    }

    #[test]
    fn the_template_is_one_file_that_asks_for_no_other() {
        assert_eq!(TEMPLATE.matches(DATA_PLACEHOLDER).count(), 1);
        for other in ["http:", "https:", "src=", "@import", "url(", "fetch("] {
            assert!(!TEMPLATE.contains(other), "{other}");
        }
    }
}
