//! Tape (replay script) lines that say which unsynced writes survive a power failure.

use crate::hardware::disk::UnsyncedOutcome;
use crate::support::line_parser::Words;
use core::fmt;
use core::str::FromStr;

/// `n2 crash 3 after 2+0 leaves kept first=312 lost`: which unsynced writes survive a power failure.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Crash {
    /// The node that loses power.
    pub node: u64,
    /// The number of this power failure among the node's power failures, from 1.
    pub ordinal: u64,
    /// The number of completed operations of each running write job; 0 for jobs not listed.
    pub done: Vec<u64>,
    /// Whether each unsynced disk operation is kept, lost or torn, in order. The last item applies to all further
    /// operations; if the list is empty, all are lost.
    pub fates: Vec<UnsyncedOutcome>,
}

impl Crash {
    /// Whether the unsynced disk operation with index `at` is kept, lost or torn.
    #[must_use]
    pub fn fate(&self, at: usize) -> UnsyncedOutcome {
        self.fates.get(at).or(self.fates.last()).cloned().unwrap_or(UnsyncedOutcome::Lost)
    }

    /// Removes trailing duplicates from `fates`; they are redundant, because the last item applies to all further
    /// operations.
    pub fn shorten(&mut self) {
        while let [.., before, last] = &self.fates[..]
            && before == last
        {
            self.fates.pop();
        }
    }
}

impl fmt::Display for Crash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, ordinal, done, fates } = self;
        write!(f, "n{node} crash {ordinal}")?;
        for (at, count) in done.iter().enumerate() {
            write!(f, "{}{count}", if at == 0 { " after " } else { "+" })?;
        }
        for (at, fate) in fates.iter().enumerate() {
            f.write_str(if at == 0 { " leaves " } else { " " })?;
            match fate {
                UnsyncedOutcome::Lost => f.write_str("lost")?,
                UnsyncedOutcome::Kept => f.write_str("kept")?,
                UnsyncedOutcome::Prefix(bytes) => write!(f, "first={bytes}")?,
                UnsyncedOutcome::Sectors(set) => {
                    f.write_str("sectors=")?;
                    set.iter().try_for_each(|is_there| write!(f, "{}", u8::from(*is_there)))?;
                }
            }
        }
        Ok(())
    }
}

impl FromStr for Crash {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let mut words = Words::of(line);
        let node = words.number("n")?;
        let ordinal = words.number_after("crash")?;
        let (mut done, mut fates) = (Vec::new(), Vec::new());
        if words.takes("after") {
            let counts = words.word("a number of operations")?;
            let read = counts.split('+').map(str::parse).collect::<Result<_, _>>();
            done =
                read.map_err(|_| words.wrong(&format!("{counts:?} is not numbers and \"+\"")))?;
        }
        if done.is_empty() || words.has_more() {
            words.expect("leaves")?;
            fates.push(read_fate(&mut words)?);
            while words.has_more() {
                fates.push(read_fate(&mut words)?);
            }
        }
        Ok(Self { node, ordinal, done, fates })
    }
}

fn read_fate(words: &mut Words<'_>) -> Result<UnsyncedOutcome, String> {
    let word = words.word("what becomes of an operation")?;
    let fate = match word.split_once('=') {
        None if word == "lost" => Some(UnsyncedOutcome::Lost),
        None if word == "kept" => Some(UnsyncedOutcome::Kept),
        Some(("first", bytes)) => bytes.parse().ok().map(UnsyncedOutcome::Prefix),
        Some(("sectors", set)) if set.bytes().all(|digit| matches!(digit, b'0' | b'1')) => {
            Some(UnsyncedOutcome::Sectors(set.bytes().map(|digit| digit == b'1').collect()))
        }
        _ => None,
    };
    fate.ok_or_else(|| words.wrong(&format!("{word:?} is nothing that becomes of an operation")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_read_back_as_it_was_written() {
        for line in [
            "n2 crash 3 leaves kept lost first=312 sectors=0110",
            "n1 crash 1 after 2+0 leaves kept",
            "n1 crash 12 after 0",
            "n3 crash 1 leaves first=0 sectors= lost",
        ] {
            let read = line.parse::<Crash>().map(|read| read.to_string());
            assert_eq!(read, Ok(line.to_owned()));
        }
    }

    #[test]
    fn a_line_that_says_something_else_is_refused_with_the_word_that_is_wrong() {
        for (wrong, what) in [
            ("n2 crash 1", "\"leaves\" is missing"),
            ("n2 crash 1 leaves", "ends where what becomes of an operation is missing"),
            ("n2 crash 1 after 2+ leaves kept", "\"2+\" is not numbers"),
            ("n2 crash 1 after 2 kept", "\"leaves\" is missing"),
            ("n2 crash x leaves kept", "\"x\" is not"),
            ("n2 crash 1 leaves torn", "\"torn\" is nothing"),
            ("n2 crash 1 leaves first=-1", "\"first=-1\" is nothing"),
            ("n2 crash 1 leaves sectors=012", "\"sectors=012\" is nothing"),
        ] {
            let error = wrong.parse::<Crash>().expect_err(wrong);
            assert!(error.contains(what), "{error}");
        }
    }

    #[test]
    fn the_last_word_holds_for_all_further_operations() {
        let mut crash: Crash = "n1 crash 1 leaves lost kept kept kept".parse().expect("a line");
        let fates: Vec<UnsyncedOutcome> = (0..5).map(|at| crash.fate(at)).collect();
        crash.shorten();
        assert_eq!(crash.to_string(), "n1 crash 1 leaves lost kept");
        assert_eq!(fates, (0..5).map(|at| crash.fate(at)).collect::<Vec<_>>());
        crash.fates.clear();
        assert_eq!(crash.fate(0), UnsyncedOutcome::Lost);
    }
}
