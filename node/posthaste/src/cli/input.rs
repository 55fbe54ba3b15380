//! Reads input as one message, or as one message per line.
//!
//! A whole message is read verbatim. Lines are text from any system: a byte order mark and the `\r` of CRLF are
//! stripped, and UTF-16 or UTF-32 is refused with an error that names the encoding.

use engine::limits::BODY_BYTES_MAX;
use std::io::{self, BufRead, Read};
use tokio::sync::mpsc;

/// One byte over the body limit: enough to detect an oversized body, and a bound on endless input.
const READ_BYTES_MAX: u64 = BODY_BYTES_MAX as u64 + 1;
/// Bytes examined to detect UTF-16 without a byte order mark.
const ENCODING_SNIFF_BYTES: usize = 64;
/// How many lines may be read ahead of their use.
const READ_AHEAD_LINES: usize = 1_024;

/// Reads all of the input as one message body.
pub(super) fn read_whole(input: impl Read) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    input.take(READ_BYTES_MAX).read_to_end(&mut body)?;
    Ok(body)
}

/// Strips one trailing line ending, such as `echo` adds.
pub(super) fn without_line_end(mut text: Vec<u8>) -> Vec<u8> {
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
        if line.len() as u64 == READ_BYTES_MAX && !line.ends_with(b"\n") {
            self.input.skip_until(b'\n')?;
        }
        if std::mem::take(&mut self.is_first) {
            if let Some(name) = detect_utf16_or_utf32(&line) {
                let what = format!(
                    "standard input is {name}, which cannot be split into lines; save it as UTF-8, or send it as one \
                     message with --file"
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, what));
            }
            if let Some(rest) = line.strip_prefix("\u{feff}".as_bytes()) {
                line = rest.to_vec();
            }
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

/// Detects UTF-16 or UTF-32 at the start of a text, by the byte order mark or by every other byte being zero.
fn detect_utf16_or_utf32(text: &[u8]) -> Option<&'static str> {
    if text.starts_with(b"\xff\xfe\0\0") || text.starts_with(b"\0\0\xfe\xff") {
        return Some("UTF-32");
    }
    if text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff") {
        return Some("UTF-16");
    }
    let pairs = || text.chunks_exact(2).take(ENCODING_SNIFF_BYTES / 2);
    let is_wide = |zero: usize| pairs().all(|pair| pair[zero] == 0 && pair[1 - zero] != 0);
    (text.len() >= 2 && (is_wide(0) || is_wide(1))).then_some("UTF-16 without a byte order mark")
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

    #[test]
    fn a_line_without_end_is_read_as_far_as_it_can_be_refused() {
        let endless = io::repeat(b'x').take(2 * READ_BYTES_MAX).chain(&b"\nnext"[..]);
        let lens: Vec<u64> = Lines::new(io::BufReader::new(endless))
            .map(|line| line.unwrap().len() as u64)
            .collect();
        assert_eq!(lens, [READ_BYTES_MAX, 4]);
    }
}
