//! The text of a TOML file: its size, its encoding, its lines, and the problems that are found in it.

use super::error::{Problem, check_none};
use client::filter::without_byte_order_mark;
use std::cell::RefCell;
use std::io::{self, Read};
use toml_parser::lexer::TokenKind;

/// The largest file of definitions.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// The most keys and values that one `apply` takes. Each needs up to a kilobyte of memory.
const WORDS_MAX: usize = 300_000;

/// Reads a file of definitions to its end.
///
/// # Errors
/// It cannot be read, or is too large.
pub fn read_bounded(file: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        let mebibytes = FILE_BYTES_MAX >> 20;
        return Err(io::Error::other(format!("the file exceeds {mebibytes} MiB; split it")));
    }
    Ok(bytes)
}

/// Checks that a file is small enough to be parsed and compared with a cluster in 512 MiB.
///
/// # Errors
/// The limit, at the line that exceeds it.
pub fn check_size(bytes: &[u8]) -> Result<(), Problem> {
    let text = String::from_utf8_lossy(bytes);
    let tokens = toml_parser::Source::new(&text).lex();
    let mut words =
        tokens.filter(|it| it.kind() == TokenKind::Atom || it.kind().encoding().is_some());
    let Some(excess) = words.nth(WORDS_MAX) else { return Ok(()) };
    let line = 1 + text[..excess.span().start()].matches('\n').count();
    Err(Problem::new(line, format!("the file has more than {WORDS_MAX} keys and values; split it")))
}

/// Decodes a TOML file, which is UTF-8.
///
/// # Errors
/// The number of the invalid line, and a remedy.
pub fn decode_text(bytes: &[u8]) -> Result<&str, (usize, String)> {
    let bytes = without_byte_order_mark(bytes);
    let valid = bytes.utf8_chunks().next().map_or("", |it| it.valid());
    let text = valid.split('\0').next().unwrap_or(valid);
    let Some(byte) = bytes.get(text.len()) else { return Ok(text) };
    let reason = format!("the byte {byte:#04x} is not UTF-8 text; save it as UTF-8");
    Err((1 + text.matches('\n').count(), reason))
}

/// The lines of a file that is being read, and the problems so far.
pub(super) struct Source {
    line_ends: Vec<usize>,
    problems: RefCell<Vec<Problem>>,
}

impl Source {
    pub(super) fn new(text: &str) -> Self {
        let line_ends = text.match_indices('\n').map(|(at, _)| at).collect();
        Self { line_ends, problems: RefCell::default() }
    }

    /// The number of the line that has this byte, from 1.
    pub(super) fn line_at(&self, offset: usize) -> usize {
        1 + self.line_ends.partition_point(|end| *end < offset)
    }

    pub(super) fn report(&self, problem: Problem) {
        self.problems.borrow_mut().push(problem);
    }

    pub(super) fn problem_count(&self) -> usize {
        self.problems.borrow().len()
    }

    /// Takes the problems so far.
    pub(super) fn check(&self) -> Result<(), Vec<Problem>> {
        check_none(self.problems.take())
    }
}
