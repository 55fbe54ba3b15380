//! A word-by-word parser for lines in scenario files, with errors that name what is missing.
//!
//! Owns the parsing; each line's meaning is documented at its type. Every line type parses its
//! [`Display`](core::fmt::Display) output back to the same value.

use core::fmt;
use core::iter::Peekable;
use core::str::{FromStr, SplitWhitespace};

/// The unparsed rest of a line.
#[derive(Clone, Debug)]
pub struct Words<'t> {
    line: &'t str,
    rest: Peekable<SplitWhitespace<'t>>,
}

impl<'t> Words<'t> {
    /// Starts parsing at the first word of `line`.
    #[must_use]
    pub fn of(line: &'t str) -> Self {
        Self { line, rest: line.split_whitespace().peekable() }
    }

    /// Builds an error message that quotes the line being parsed.
    #[must_use]
    pub fn wrong(&self, what: &str) -> String {
        format!("{:?}: {what}", self.line)
    }

    /// The next word.
    ///
    /// # Errors
    /// The line has ended; `what` names the expected word.
    pub fn word(&mut self, what: &str) -> Result<&'t str, String> {
        self.rest.next().ok_or_else(|| self.wrong(&format!("ends where {what} is missing")))
    }

    /// Consumes `word` if it comes next, and returns whether it did.
    pub fn takes(&mut self, word: &str) -> bool {
        self.rest.next_if(|next| *next == word).is_some()
    }

    /// Consumes `word`, which must come next.
    ///
    /// # Errors
    /// Something else comes next.
    pub fn expect(&mut self, word: &str) -> Result<(), String> {
        if self.takes(word) { Ok(()) } else { Err(self.wrong(&format!("{word:?} is missing"))) }
    }

    /// Parses a number with the prefix `sign`, as in `q3`. The prefix may be empty.
    ///
    /// # Errors
    /// The next word is missing or has another form.
    pub fn number<T: FromStr>(&mut self, sign: &str) -> Result<T, String> {
        let word = self.word("a number")?;
        let number = word.strip_prefix(sign).and_then(|digits| digits.parse().ok());
        number.ok_or_else(|| self.wrong(&format!("{word:?} is not {sign:?} and a number")))
    }

    /// Consumes `word`, and parses the number after it.
    pub(crate) fn number_after(&mut self, word: &str) -> Result<u64, String> {
        self.expect(word)?;
        self.number("")
    }

    /// Consumes the next word if it is a number, and returns it.
    pub fn maybe_number(&mut self) -> Option<u64> {
        let number = self.rest.peek()?.parse().ok()?;
        self.rest.next();
        Some(number)
    }

    /// Parses seconds with up to six decimals, and returns microseconds.
    ///
    /// # Errors
    /// The next word is missing or is not such a time.
    pub fn time_us(&mut self) -> Result<u64, String> {
        let word = self.word("a time")?;
        let (seconds, decimals) = word.split_once('.').unwrap_or((word, "0"));
        let micros = format!("{decimals:0<6}");
        let is_fine = micros.len() == 6 && decimals.bytes().all(|byte| byte.is_ascii_digit());
        let seconds = seconds.parse::<u64>().ok().filter(|_| is_fine);
        let time_us = seconds
            .and_then(|seconds| seconds.checked_mul(1_000_000)?.checked_add(micros.parse().ok()?));
        time_us.ok_or_else(|| self.wrong(&format!("{word:?} is no time in seconds")))
    }

    /// Whether any words remain.
    pub fn has_more(&mut self) -> bool {
        self.rest.peek().is_some()
    }

    /// Checks that no words remain.
    ///
    /// # Errors
    /// There are more words.
    pub fn end(mut self) -> Result<(), String> {
        match self.rest.next() {
            None => Ok(()),
            Some(word) => Err(self.wrong(&format!("{word:?} is too much"))),
        }
    }
}

/// A time in microseconds that is displayed as seconds with six decimals.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seconds(pub u64);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

/// For `#[serde(with = "lines")]`: a list of values, each a line of text.
pub mod lines {
    use core::fmt::Display;
    use core::str::FromStr;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    /// Writes each value as it is displayed.
    ///
    /// # Errors
    /// The serializer fails.
    pub fn serialize<T: Display, S: Serializer>(
        values: &[T],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(values.iter().map(ToString::to_string))
    }

    /// Reads each value from its line.
    ///
    /// # Errors
    /// The deserializer fails, or a line cannot be parsed.
    pub fn deserialize<'de, T: FromStr<Err = String>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<T>, D::Error> {
        let lines = Vec::<String>::deserialize(deserializer)?;
        lines.iter().map(|line| line.parse().map_err(D::Error::custom)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_as_it_is_written_and_may_be_shorter() {
        for time_us in [0, 7, 1_200_000, 3_600_000_001] {
            let text = Seconds(time_us).to_string();
            assert_eq!(Words::of(&text).time_us(), Ok(time_us));
        }
        assert_eq!(Words::of("1.5").time_us(), Ok(1_500_000));
        assert_eq!(Words::of("2").time_us(), Ok(2_000_000));
        for wrong in ["", "x", "1.1234567", "1.-5", "-1"] {
            assert!(Words::of(wrong).time_us().is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn an_error_says_which_line_and_what_is_missing() {
        let mut words = Words::of("send q1");
        assert!(words.takes("send"));
        assert_eq!(words.number::<u64>("q"), Ok(1));
        let error = words.number::<u64>("m").expect_err("the line is over");
        assert_eq!(error, "\"send q1\": ends where a number is missing");
    }
}
