//! How a command can fail: the message, the remedy, and the exit code that scripts rely on.

use client::{
    CallEffect, CallError, ConnectError, ErrorKind, OperateError, QueueError, Refusal, Rejected,
};
use engine::ids::MessageId;
use node::cli::error_json;
use node::cli::escape::Escaped;
use serde_json::{Value, json};
use std::io;

/// Exit code: the outcome is unknown.
pub(super) const EXIT_OUTCOME_UNKNOWN: u8 = 3;
/// Exit code: nothing was found, or a lease is lost.
pub(super) const EXIT_NOT_FOUND: u8 = 5;
/// Exit code: something could not be read or written.
pub(super) const EXIT_IO_ERROR: u8 = 6;
/// Exit code: partial success.
pub(super) const EXIT_PARTIAL_SUCCESS: u8 = 7;

/// How a command can fail.
#[derive(Debug)]
pub(super) enum Failure {
    Call(CallError),
    /// A failed send, with the message id under which it can be retried safely.
    Send(CallError, MessageId),
    Connect(ConnectError),
    /// The cluster refused, perhaps temporarily; the text includes the remedy.
    Refused(ErrorKind, String),
    /// Nothing was found.
    Nothing(String),
    Usage(String),
    /// The input to send could not be read.
    Input(String),
    /// A failure of one or more items, such as lines or leases.
    Items {
        kind: ErrorKind,
        what: String,
        exit_code: u8,
    },
    /// A line of a script failed; lines count from 1.
    AtLine(u64, Box<Self>),
    /// A step failed after an earlier one had taken effect. The exit code is that of the step.
    LaterStep(Box<Self>),
    /// The operation has started, but may not have completed.
    InPart(String),
    /// An awaited job has not completed.
    Job(String),
    /// A backup failed, or did not pass verification.
    Backup(String),
    Io(io::Error),
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        Self::Connect(error)
    }
}

impl From<OperateError> for Failure {
    fn from(error: OperateError) -> Self {
        match error {
            OperateError::Call(error) => Self::Call(error),
            error => Self::Refused(error.kind(), error.to_string()),
        }
    }
}

impl From<QueueError> for Failure {
    fn from(error: QueueError) -> Self {
        match error {
            QueueError::Call(error) => Self::Call(error),
            QueueError::Refused {
                refusal: Refusal::NoQueue | Refusal::NoRedrive | Refusal::NoSchedule,
                ..
            }
            | QueueError::TopicRefused {
                refusal: Refusal::NoTopic | Refusal::NoSubscription,
                ..
            } => Self::Nothing(error.to_string()),
            QueueError::Aborted(Refusal::LeaseLost { .. }) => Self::Items {
                kind: error.kind(),
                what: error.to_string(),
                exit_code: EXIT_NOT_FOUND,
            },
            error => Self::Refused(error.kind(), error.to_string()),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl Failure {
    /// Keeps the error of a step from claiming that the whole command had no effect, if an earlier step `has_effect`.
    pub(super) fn of_step(error: impl Into<Self>, has_effect: bool) -> Self {
        let failure = error.into();
        match has_effect && failure.kind().effect() == CallEffect::None {
            true => Self::LaterStep(Box::new(failure)),
            false => failure,
        }
    }

    pub(super) fn of_later_step(error: impl Into<Self>) -> Self {
        Self::of_step(error, true)
    }

    pub(super) fn kind(&self) -> ErrorKind {
        match self {
            Self::Call(error) | Self::Send(error, _) => error.kind(),
            Self::Connect(error) => error.kind(),
            Self::Refused(kind, _) | Self::Items { kind, .. } => *kind,
            Self::Nothing(_) => ErrorKind::NotFound,
            Self::Usage(_) | Self::Input(_) => ErrorKind::InvalidArgument,
            Self::InPart(_) | Self::LaterStep(_) => ErrorKind::PartialFailure,
            Self::Job(_) => ErrorKind::FailedPrecondition,
            Self::AtLine(_, failure) => failure.kind(),
            Self::Backup(_) | Self::Io(_) => ErrorKind::Io,
        }
    }

    pub(super) fn exit_code(&self) -> u8 {
        match self {
            Self::Call(error) | Self::Send(error, _) => match error {
                CallError::Rejected(Rejected::Deadline { .. }) => 4,
                CallError::Rejected(Rejected::NoSuchNode { .. }) => EXIT_NOT_FOUND,
                CallError::Rejected(_) => 1,
                CallError::Unknown(_) => EXIT_OUTCOME_UNKNOWN,
            },
            Self::Connect(error) if error.denied().is_some() => 1,
            Self::Connect(_) => 4,
            Self::Refused(..) => 1,
            Self::Nothing(_) => EXIT_NOT_FOUND,
            Self::Usage(_) => 2,
            Self::InPart(_) | Self::Job(_) => EXIT_PARTIAL_SUCCESS,
            Self::Items { exit_code, .. } => *exit_code,
            Self::AtLine(_, failure) | Self::LaterStep(failure) => failure.exit_code(),
            Self::Input(_) | Self::Backup(_) | Self::Io(_) => EXIT_IO_ERROR,
        }
    }

    pub(super) fn description(&self) -> String {
        match self {
            Self::Call(error) => error.to_string(),
            Self::Send(error @ CallError::Unknown(_), id) => {
                format!("{error}; the message id is {id}")
            }
            Self::Send(error, _) => error.to_string(),
            Self::Connect(error) => error.to_string(),
            Self::Refused(_, what)
            | Self::Nothing(what)
            | Self::Usage(what)
            | Self::InPart(what)
            | Self::Job(what)
            | Self::Input(what)
            | Self::Backup(what) => what.clone(),
            Self::Items { what, .. } => what.clone(),
            Self::AtLine(line, failure) => format!("line {line}: {}", failure.description()),
            Self::LaterStep(failure) => format!(
                "{} (earlier steps of this command have taken effect)",
                failure.description()
            ),
            Self::Io(error) => format!("input or output failed: {error}"),
        }
    }

    fn remedy(&self) -> Option<String> {
        match self {
            Self::Send(CallError::Unknown(_), id) => {
                Some(format!("send it again with --id {id}, which is safe: it is stored once"))
            }
            Self::Call(error) | Self::Send(error, _) => Some(error.remedy().to_owned()),
            Self::AtLine(_, failure) | Self::LaterStep(failure) => failure.remedy(),
            // The node's access-denied message already includes the remedy.
            Self::Connect(error) if error.denied().is_some() => None,
            Self::Connect(_) => Some(
                "specify the nodes with --nodes HOST:PORT,... or POSTHASTE_NODES; `posthasted cluster` starts a \
                 local cluster, and --connect-timeout 1m waits for nodes that are starting"
                    .to_owned(),
            ),
            Self::Items { exit_code: EXIT_PARTIAL_SUCCESS, .. } => {
                Some("resend only the lines that were not stored, to avoid duplicates".to_owned())
            }
            Self::Refused(..)
            | Self::Nothing(_)
            | Self::Usage(_)
            | Self::Input(_)
            | Self::InPart(_)
            | Self::Job(_)
            | Self::Items { .. }
            | Self::Backup(_)
            | Self::Io(_) => None,
        }
    }

    pub(super) fn to_json(&self) -> Value {
        if let Self::AtLine(line, failure) = self {
            let mut value = failure.to_json();
            value["line"] = json!(line);
            return value;
        }
        let mut value = error_json(self.kind(), &self.description());
        (value["remedy"], value["exit_code"]) = (self.remedy().into(), self.exit_code().into());
        let step = if let Self::LaterStep(step) = self { step } else { self };
        if let Self::Send(_, id) = step {
            value["id"] = json!(id.to_string());
        }
        value
    }

    /// The human-readable error: what happened, and what to do next where that is not obvious.
    pub(super) fn to_text(&self) -> String {
        let is_obvious = matches!(
            self,
            Self::Call(CallError::Rejected(Rejected::Invalid(_)))
                | Self::Send(CallError::Rejected(Rejected::Invalid(_)), _)
        );
        let what = Escaped(self.description());
        match self.remedy().filter(|_| !is_obvious) {
            Some(remedy) => format!("{what}\n  next: {remedy}"),
            None => what.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::Unknown;
    use queues::Invalid;
    use std::time::Duration;

    #[test]
    fn each_way_to_fail_has_its_exit_code() {
        let deadline = Rejected::Deadline { timeout: Duration::ZERO, trouble: String::new() };
        let codes = [
            Failure::Call(Rejected::Closed.into()),
            Failure::Usage(String::new()),
            Failure::Call(Unknown::SessionExpired.into()),
            Failure::Call(deadline.into()),
            Failure::Nothing(String::new()),
            Failure::Io(io::Error::other("x")),
            Failure::Items {
                kind: ErrorKind::PartialFailure,
                what: String::new(),
                exit_code: EXIT_PARTIAL_SUCCESS,
            },
        ];
        assert!(codes.iter().map(Failure::exit_code).eq(1..=7));
    }

    #[test]
    fn a_send_whose_outcome_is_unknown_tells_how_to_send_again() {
        let id = MessageId([1; 16]);
        let unknown = Failure::Send(Unknown::Closed.into(), id);
        assert!(unknown.to_text().contains(&format!("--id {id}")), "{}", unknown.to_text());
        assert_eq!(unknown.to_json()["id"], id.to_string());
    }

    #[test]
    fn people_are_not_told_the_obvious_and_programs_get_what_they_always_got() {
        let empty = Failure::Call(Rejected::Invalid(Invalid::QueueName { bytes: 0 }).into());
        assert!(!empty.to_text().contains("next:"), "{}", empty.to_text());
        assert_eq!(empty.to_json()["remedy"], "correct the request");
    }
}
