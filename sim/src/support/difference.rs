//! Says where two values differ, and nothing of what they have in common.

use core::fmt::Debug;
use queues::{Outcome, Reply};

const DIFFERENCES_MAX: usize = 3;
const VALUE_CHARS_MAX: usize = 160;

/// Such as `Settled[1]: expected Done, got Expired`.
pub(crate) fn between(expected: &dyn Debug, actual: &dyn Debug) -> String {
    let texts = [expected, actual].map(|it| format!("{it:#?}"));
    let [expected, actual] = texts.each_ref().map(|it| parse(&mut it.lines()));
    let mut found = Vec::new();
    for (expected, actual) in expected.iter().zip(&actual) {
        compare("", expected, actual, &mut found);
    }
    if let more @ 1.. = found.len().saturating_sub(DIFFERENCES_MAX) {
        found.splice(DIFFERENCES_MAX.., [format!("and {more} more")]);
    }
    found.join("; ")
}

/// Like [`between`], with the outcomes that the replies carry decoded.
pub(crate) fn between_replies(expected: &Reply, actual: &Reply) -> String {
    match [expected, actual].map(Outcome::from_reply_with_details) {
        [Some(expected), Some(actual)] if expected.0 == actual.0 => between(&expected.1, &actual.1),
        [Some(expected), Some(actual)] => between(&expected.0, &actual.0),
        [Some(expected), None] => between(&expected.0, actual),
        [None, Some(actual)] => between(expected, &actual.0),
        [None, None] => between(expected, actual),
    }
}

/// A value as `{:#?}` prints it.
#[derive(PartialEq)]
struct Value<'a> {
    field: Option<&'a str>,
    /// The whole of a simple value, or the first line of another, such as `Some(`.
    head: &'a str,
    parts: Vec<Self>,
}

fn closing_bracket(head: &str) -> Option<&'static str> {
    [('(', ")"), ('[', "]"), ('{', "}")].into_iter().find(|it| head.ends_with(it.0)).map(|it| it.1)
}

/// Reads values up to the next closing bracket.
fn parse<'a>(lines: &mut impl Iterator<Item = &'a str>) -> Vec<Value<'a>> {
    let mut values = Vec::new();
    while let Some(line) = lines.next().map(|it| it.trim().trim_end_matches(','))
        && !line.starts_with([')', ']', '}'])
    {
        let named = line.split_once(": ").filter(|(name, _)| !name.contains('"'));
        let head = named.map_or(line, |it| it.1);
        let parts = closing_bracket(head).map_or_else(Vec::new, |_| parse(lines));
        values.push(Value {
            field: named.map(|it| it.0),
            head: if head == "[]" { "[" } else { head },
            parts,
        });
    }
    values
}

impl Value<'_> {
    fn text(&self) -> String {
        let part = |it: &Self| {
            it.field.map_or_else(|| it.text(), |field| format!("{field}: {}", it.text()))
        };
        let parts = Vec::from_iter(self.parts.iter().map(part)).join(", ");
        let text =
            format!("{}{parts}{}", self.head, closing_bracket(self.head).unwrap_or_default());
        text.char_indices()
            .nth(VALUE_CHARS_MAX)
            .map_or(text.clone(), |(end, _)| format!("{}...", &text[..end]))
    }
}

fn compare(path: &str, expected: &Value<'_>, actual: &Value<'_>, found: &mut Vec<String>) {
    let mut report =
        |what| found.push(if path.is_empty() { what } else { format!("{path}: {what}") });
    let (wanted, got) = (expected.parts.len(), actual.parts.len());
    let pairs = expected.parts.iter().zip(&actual.parts);
    if expected.head != actual.head {
        return report(format!("expected {}, got {}", expected.text(), actual.text()));
    }
    if wanted != got {
        let at = pairs.take_while(|(expected, actual)| expected == actual).count();
        let (word, longer) =
            if wanted > got { ("missing", expected) } else { ("unexpected", actual) };
        return report(format!(
            "expected {wanted} items, got {got}; {word} at {at}: {}",
            longer.parts[at].text()
        ));
    }
    let path =
        if path.is_empty() { expected.head.trim_end_matches([' ', '(', '[', '{']) } else { path };
    for (at, (part, other)) in pairs.enumerate() {
        let path = match part.field {
            Some(field) => format!("{path}.{field}"),
            None if wanted == 1 && expected.head != "[" => path.to_owned(),
            None => format!("{path}[{at}]"),
        };
        compare(&path, part, other, found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use queues::{Refusal, Retention, Settled};

    #[test]
    fn only_the_difference_is_shown_with_its_path() {
        let limit =
            |max| vec![Retention::default(), Retention { max_bytes: max, ..Retention::default() }];
        assert_eq!(between(&limit(Some(1)), &limit(Some(2))), "[1].max_bytes: expected 1, got 2");
        assert_eq!(
            between(&limit(None), &limit(Some(2))),
            "[1].max_bytes: expected None, got Some(2)"
        );
        assert_eq!(between(&[1, 2, 3], &[1, 3]), "expected 3 items, got 2; missing at 1: 2");
        assert_eq!(
            between(&[0; 0], &["a: ("]),
            "expected 0 items, got 1; unexpected at 0: \"a: (\""
        );
        assert!(between(&[0; 9], &[1; 9]).ends_with("[2]: expected 0, got 1; and 6 more"));
    }

    #[test]
    fn outcomes_are_decoded() {
        let settled = |last| Outcome::Settled(vec![Settled::Done, last]).to_reply();
        let (done, refused) =
            (settled(Settled::Done), Outcome::Refused(Refusal::NoQueue).to_reply());
        assert_eq!(
            between_replies(&done, &settled(Settled::Gone)),
            "Settled[1]: expected Done, got Gone"
        );
        assert_eq!(
            between_replies(&refused, &done),
            "expected Refused(NoQueue), got Settled([Done, Done])"
        );
    }
}
