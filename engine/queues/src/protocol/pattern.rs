//! Patterns over subjects. Dots part words; `*` is one word, and `#` any number of words. The empty text has no word.

use super::invalid::BadValue;
use alloc::format;
use alloc::vec::Vec;
use engine::limits;

/// With more than this many `#`, a match would need backtracking.
const HASHES_MAX: usize = 2;

/// Matching a pattern costs one more unit of work for each this many of its bytes.
const BYTES_PER_WORK_UNIT: usize = 32;

pub(crate) fn words(text: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> + Clone {
    text.split(|byte| *byte == b'.').filter(|_| !text.is_empty())
}

pub(crate) fn check(pattern: &str) -> Result<(), BadValue> {
    BadValue::check_bytes("the pattern", pattern.len(), 0..=limits::SUBJECT_BYTES_MAX)?;
    let mut hashes = 0;
    for (number, word) in (1..).zip(pattern.split('.')) {
        hashes += usize::from(word == "#");
        let problem = if word.len() > 1 && word.contains(['*', '#']) {
            "the wildcards `*` and `#` must be whole words; separate them from other text with dots"
        } else if hashes > HASHES_MAX {
            "a pattern may have two `#` at most"
        } else {
            continue;
        };
        return Err(BadValue::new(format!("word {number} of the pattern `{pattern}`"), problem));
    }
    Ok(())
}

pub(crate) fn has_wildcards(pattern: &str) -> bool {
    pattern.contains(['*', '#'])
}

/// The work of trying a pattern: a fixed part, and a part for each word of the subject.
pub(crate) fn work(pattern: &str) -> (u64, u64) {
    let scan = 1 + (pattern.len() / BYTES_PER_WORK_UNIT) as u64;
    (scan, if pattern.matches('#').count() == HASHES_MAX { scan } else { 0 })
}

/// Whether a checked pattern matches the subject that has these words.
pub(crate) fn matches(pattern: &str, mut subject: &[&[u8]]) -> bool {
    let fits = |wanted: &[u8], word: &[u8]| wanted == b"*" || wanted == word;
    let mut wanted = words(pattern.as_bytes());
    loop {
        match (wanted.next(), subject) {
            (None, rest) => return rest.is_empty(),
            (Some(b"#"), _) => break,
            (Some(wanted), [first, rest @ ..]) if fits(wanted, first) => subject = rest,
            (Some(_), _) => return false,
        }
    }
    loop {
        match (wanted.next_back(), subject) {
            (None, _) => return true,
            (Some(b"#"), _) => break,
            (Some(wanted), [rest @ .., last]) if fits(wanted, last) => subject = rest,
            (Some(_), _) => return false,
        }
    }
    let middle: Vec<_> = wanted.collect();
    let is_here = |at: &[&[u8]]| middle.iter().zip(at).all(|(wanted, word)| fits(wanted, word));
    middle.is_empty() || subject.windows(middle.len()).any(is_here)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use proptest::prelude::*;

    fn by_backtracking(pattern: &[&[u8]], subject: &[&[u8]]) -> bool {
        match (pattern, subject) {
            ([b"#", rest @ ..], _) => {
                (0..=subject.len()).any(|at| by_backtracking(rest, &subject[at..]))
            }
            ([wanted, rest @ ..], [word, later @ ..]) => {
                (*wanted == b"*" || wanted == word) && by_backtracking(rest, later)
            }
            _ => pattern.is_empty() && subject.is_empty(),
        }
    }

    proptest! {
        #[test]
        fn a_pattern_matches_what_backtracking_finds(
            pattern in "([ab*#]?(\\.[ab*#]){0,5})",
            subject in "([ab]?(\\.[ab]?){0,6})",
        ) {
            prop_assume!(check(&pattern).is_ok());
            let [wanted, subject] = [&pattern, &subject].map(|it| words(it.as_bytes()).collect::<Vec<_>>());
            prop_assert_eq!(matches(&pattern, &subject), by_backtracking(&wanted, &subject));
        }
    }

    #[test]
    fn a_bad_pattern_is_refused_with_the_number_of_its_word() {
        let refusal = |pattern| check(pattern).expect_err("it is bad").to_string();
        assert!(refusal("eu.de*").starts_with("word 2 of the pattern `eu.de*`: the wildcards"));
        assert!(refusal("#.a.#.#").starts_with("word 4 of the pattern `#.a.#.#`: a pattern may"));
    }
}
