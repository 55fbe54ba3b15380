//! Reads input as one message, or as one message per line.
//!
//! A whole message is read verbatim. Lines are text from any system: a byte order mark and the `\r` of CRLF are
//! stripped.

use client::filter::without_byte_order_mark;
use engine::limits::BODY_BYTES_MAX;
use node::settings::Size;
use rustix::fs::{FileType, fstat};
use std::io::{self, BufRead, Read};
use tokio::sync::mpsc;

/// More than the largest body with its line ending: enough to detect an oversized one, and a bound on endless input.
const READ_BYTES_MAX: u64 = BODY_BYTES_MAX as u64 + 3;
/// How many lines may be read ahead of their use.
const READ_AHEAD_LINES: usize = 1_024;

/// Reads all of the input as one message body.
pub(super) fn read_whole(input: impl Read) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    input.take(READ_BYTES_MAX).read_to_end(&mut body)?;
    Ok(body)
}

/// Reads all of standard input as one message body. Piped text loses the line ending that `echo` adds.
pub(super) fn read_stdin_body() -> io::Result<Vec<u8>> {
    let stdin = io::stdin().lock();
    let is_file = FileType::from_raw_mode(fstat(&stdin)?.st_mode).is_file();
    let body = read_whole(stdin)?;
    Ok(if !is_file && is_text(&body) { without_line_end(body) } else { body })
}

/// Whether this is UTF-8 whose only control characters are white space and the escape of colours.
fn is_text(bytes: &[u8]) -> bool {
    let is_binary = |c: char| c.is_control() && !"\t\n\r\x1b".contains(c);
    str::from_utf8(bytes).is_ok_and(|text| !text.contains(is_binary))
}

fn without_line_end(mut text: Vec<u8>) -> Vec<u8> {
    if text.ends_with(b"\n") {
        text.pop();
        if text.ends_with(b"\r") {
            text.pop();
        }
    }
    text
}

/// Reads the lines of standard input in a thread of its own, as reading it blocks.
pub(super) fn read_stdin_lines() -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (lines, read) = mpsc::channel(READ_AHEAD_LINES);
    std::thread::spawn(move || {
        for line in Lines::new(io::stdin().lock()) {
            let is_last = line.is_err();
            if lines.blocking_send(line).is_err() || is_last {
                return;
            }
        }
    });
    read
}

/// The lines of a text, without their line endings. Empty lines at its end, such as editors leave, do not count.
pub(super) struct Lines<R> {
    input: R,
    is_first: bool,
    /// How many empty lines come before `held`.
    empty_count: u64,
    /// What was read to learn that the empty lines are not the last.
    held: Option<io::Result<Vec<u8>>>,
}

impl<R: BufRead> Lines<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input, is_first: true, empty_count: 0, held: None }
    }

    /// The next line; `None` at the end.
    fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        if self.input.by_ref().take(READ_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
            return Ok(None);
        }
        let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what);
        if line.len() as u64 == READ_BYTES_MAX && !line.ends_with(b"\n") {
            let limit = Size(BODY_BYTES_MAX.into());
            return Err(invalid(&format!(
                "it has no end within {limit}, the largest size of a message"
            )));
        }
        if std::mem::take(&mut self.is_first) {
            if line.contains(&0) {
                return Err(invalid(
                    "it has a zero byte, as UTF-16 and binary data do; save it as UTF-8, or send it as one message \
                     with --file",
                ));
            }
            line = without_byte_order_mark(&line).to_vec();
        }
        Ok(Some(without_line_end(line)))
    }
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.held.is_none() {
            match self.read().transpose()? {
                Ok(line) if line.is_empty() => self.empty_count += 1,
                line => self.held = Some(line),
            }
        }
        if self.empty_count == 0 {
            return self.held.take();
        }
        self.empty_count -= 1;
        Some(Ok(Vec::new()))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;

    fn lines(input: &[u8]) -> Vec<String> {
        Lines::new(input).map(|line| String::from_utf8(line.unwrap()).unwrap()).collect()
    }

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn lines_are_the_same_whatever_system_wrote_them() {
        let expected = ["grüße", "", " two words "];
        for text in [
            "grüße\n\n two words \n",
            "grüße\n\n two words ",
            "grüße\r\n\r\n two words \r\n",
            "\u{feff}grüße\r\n\r\n two words ",
        ] {
            assert_eq!(lines(text.as_bytes()), expected, "{text:?}");
        }
        assert!(lines(b"").is_empty());
    }

    #[test]
    fn a_text_of_two_bytes_a_character_is_refused_by_name() {
        let encodings = [u16::to_le_bytes, u16::to_be_bytes];
        for (text, to_bytes) in ["\u{feff}hello\n", "hello\r\nyou\r\n", "a\n"]
            .iter()
            .flat_map(|text| encodings.map(|to_bytes| (text, to_bytes)))
        {
            let error = Lines::new(utf16(text, to_bytes).as_slice()).next().unwrap().unwrap_err();
            assert!(error.to_string().contains("UTF-16"), "{text:?}: {error}");
        }
    }

    #[test]
    fn one_line_end_is_the_shells_and_further_ones_are_the_messages() {
        assert_eq!(without_line_end(b"hello\n".to_vec()), b"hello");
        assert_eq!(without_line_end(b"hello\r\n".to_vec()), b"hello");
        assert_eq!(without_line_end(b"hello\n\n".to_vec()), b"hello\n");
        assert_eq!(without_line_end(b"hello".to_vec()), b"hello");
    }
}
