//! What can be wrong with a file of definitions, or with applying it.

use client::{CallError, ErrorKind, OperateError, QueueError};
use server::escape::Escaped;
use std::fmt;

/// The most problems that are listed.
const PROBLEMS_MAX: usize = 50;

/// A mistake in a file, or a conflict between the file and the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Problem {
    /// The line, from 1; `None` if the problem is about something that the file does not name.
    pub line: Option<usize>,
    /// What is wrong, and the way out.
    pub message: String,
}

impl Problem {
    pub(super) fn new(line: impl Into<Option<usize>>, message: impl Into<String>) -> Self {
        Self { line: line.into(), message: message.into() }
    }

    /// The problem on one line, behind its place in `file`.
    #[must_use]
    pub fn located_in(&self, file: &str) -> String {
        let line = self.line.map(|line| format!(", line {line}")).unwrap_or_default();
        Escaped(format!("{file}{line}: {}", self.message)).to_string()
    }
}

/// `Ok` if there are no problems; otherwise the first of them, in the order of their lines.
pub(super) fn check_none(mut problems: Vec<Problem>) -> Result<(), Vec<Problem>> {
    problems.sort_by_key(|it| it.line.unwrap_or(usize::MAX));
    problems.dedup();
    if problems.len() > PROBLEMS_MAX {
        let more = problems.drain(PROBLEMS_MAX..).count();
        problems.push(Problem::new(None, format!("further errors that are not shown: {more}")));
    }
    if problems.is_empty() { Ok(()) } else { Err(problems) }
}

/// Why a cluster could not be read or changed.
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// The file does not fit the cluster.
    Problems(Vec<Problem>),
    /// A call was rejected, or its outcome is unknown.
    Call(CallError),
    /// The cluster refused; the text has the remedy.
    Refused(ErrorKind, String),
}

impl Error {
    /// The error's stable category, which says whether the call took effect and whether a retry can help.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Problems(_) => ErrorKind::InvalidArgument,
            Self::Call(error) => error.kind(),
            Self::Refused(kind, _) => *kind,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Problems(_) => f.write_str("the file conflicts with the state of the cluster"),
            Self::Call(error) => error.fmt(f),
            Self::Refused(_, text) => f.write_str(text),
        }
    }
}

impl std::error::Error for Error {}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

impl From<QueueError> for Error {
    fn from(error: QueueError) -> Self {
        match error {
            QueueError::Call(error) => Self::Call(error),
            _ if matches!(error.refusal(), Some(client::Refusal::HoldsMessages { .. })) => {
                Self::Refused(
                    error.kind(),
                    format!("{error}; `posthaste apply --delete-messages` allows that"),
                )
            }
            _ => Self::Refused(error.kind(), error.to_string()),
        }
    }
}

impl From<OperateError> for Error {
    fn from(error: OperateError) -> Self {
        match error {
            OperateError::Call(error) => Self::Call(error),
            _ => Self::Refused(error.kind(), error.to_string()),
        }
    }
}
