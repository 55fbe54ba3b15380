//! Gives each error its [`ErrorKind`].

use crate::backup::BackupError;
use crate::error::{CallError, ConnectError, ErrorKind, Rejected, Unknown};
use crate::machine::MachineError;
use crate::operate::OperateError;
use crate::queue::QueueError;
use crate::worker::WorkError;
use engine::access::{AccessError, Denied};
use engine::api::{AskError, Rejection, TransferError};
use engine::raft::ChangeError;
use queues::{Invalid, Refusal};

impl CallError {
    /// The error's stable category, which says whether the call took effect and whether a retry can help.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Rejected(rejected) => match rejected {
                Rejected::Invalid(Invalid::Undecodable) => ErrorKind::Unsupported,
                Rejected::Invalid(Invalid::Body { .. }) | Rejected::TooLarge { .. } => {
                    ErrorKind::TooLarge
                }
                Rejected::Invalid(_) => ErrorKind::InvalidArgument,
                Rejected::Malformed { .. } | Rejected::NoQueues(_) => ErrorKind::Unsupported,
                Rejected::Denied { .. } => ErrorKind::PermissionDenied,
                Rejected::Full(_) => ErrorKind::QuotaExceeded,
                Rejected::NoSpace(_) => ErrorKind::DiskFull,
                Rejected::Deadline { .. } => ErrorKind::Unavailable,
                Rejected::BodyLost { .. } => ErrorKind::DataLoss,
                Rejected::NoSuchNode { .. } => ErrorKind::NotFound,
                Rejected::Change(error) => of_membership_change(error),
                Rejected::Transfer(error) => of_transfer(error),
                Rejected::Closed => ErrorKind::Closed,
            },
            Self::Unknown(Unknown::Deadline { .. } | Unknown::SessionExpired | Unknown::Closed) => {
                ErrorKind::OutcomeUnknown
            }
            Self::Unknown(Unknown::ReplyForgotten) => ErrorKind::ReplyLost,
            Self::Unknown(Unknown::Reply { .. }) => ErrorKind::InvalidReply,
        }
    }
}

impl ConnectError {
    /// The error's stable category, which says whether the call took effect and whether a retry can help.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        if self.denied().is_some() { ErrorKind::Unauthenticated } else { ErrorKind::Unavailable }
    }
}

impl QueueError {
    /// The error's stable category, which says whether the call took effect and whether a retry can help.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Call(error) => error.kind(),
            Self::Refused { refusal, .. }
            | Self::TopicRefused { refusal, .. }
            | Self::Aborted(refusal) => of_refusal(*refusal),
            Self::Full(_) => ErrorKind::QuotaExceeded,
            Self::TooOld => ErrorKind::Unsupported,
            Self::Bounds { .. } | Self::NoPrecondition { .. } | Self::BadValue(_) => {
                ErrorKind::InvalidArgument
            }
        }
    }
}

impl OperateError {
    /// The error's stable category, which says whether the call took effect and whether a retry can help.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Call(error) => error.kind(),
            Self::TooOld { .. } => ErrorKind::Unsupported,
            Self::Refused(error) => match error {
                AskError::Rejected(Rejection::Malformed { reason }) => of_malformed(reason),
                AskError::Rejected(Rejection::NoSpace(_)) => ErrorKind::DiskFull,
                AskError::Rejected(Rejection::Change(error)) => of_membership_change(error),
                AskError::Rejected(Rejection::Transfer(error)) => of_transfer(error),
                AskError::Rejected(_) | AskError::Pending | AskError::TimeUnknown => {
                    ErrorKind::Unavailable
                }
                AskError::Level { .. } | AskError::Unknown => ErrorKind::Unsupported,
                AskError::Denied(_) => ErrorKind::PermissionDenied,
                AskError::Access(AccessError::Exists { .. }) => ErrorKind::AlreadyExists,
                AskError::Access(AccessError::NoSuchUser { .. }) => ErrorKind::NotFound,
                AskError::Outdated { .. }
                | AskError::Access(
                    AccessError::HasDependents { .. } | AccessError::MayHaveDependents { .. },
                ) => ErrorKind::FailedPrecondition,
                _ => ErrorKind::InvalidArgument,
            },
        }
    }
}

impl WorkError {
    /// The error's stable category, which says whether the call took effect and whether a retry can help.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Queue(error) => error.kind(),
            Self::ClusterReplaced => ErrorKind::FailedPrecondition,
            Self::InvalidOption { .. } => ErrorKind::InvalidArgument,
            Self::Unsettled { .. } => ErrorKind::OutcomeUnknown,
        }
    }
}

impl BackupError {
    /// The error's stable category, which says whether the call took effect and whether a retry can help.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Call(error) => error.kind(),
            Self::Behind { .. }
            | Self::NotReady { .. }
            | Self::Gone { .. }
            | Self::Absent { .. }
            | Self::Busy { .. } => ErrorKind::Unavailable,
            Self::Wrong { .. } => ErrorKind::InvalidReply,
            Self::Write(_) => ErrorKind::Io,
        }
    }
}

impl<R: std::fmt::Debug> MachineError<R> {
    /// The error's stable category, which says whether the call took effect and whether a retry can help.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Refused { .. } => ErrorKind::InvalidArgument,
            Self::TooLarge { .. } => ErrorKind::TooLarge,
            Self::NoSpace(_) => ErrorKind::DiskFull,
            Self::Malformed { reason } => of_malformed(reason),
            Self::Unreached { .. } => ErrorKind::Unavailable,
            Self::Unknown { .. } => ErrorKind::OutcomeUnknown,
            Self::AnswerTooLarge { .. } | Self::BodyLost { .. } => ErrorKind::ReplyLost,
            Self::Unreadable(_) => ErrorKind::InvalidReply,
        }
    }
}

/// In a [`MachineError`], the text of a denial has a prefix.
fn of_malformed(reason: &str) -> ErrorKind {
    if Denied::of_text(reason.strip_prefix("malformed request: ").unwrap_or(reason)).is_some() {
        ErrorKind::PermissionDenied
    } else {
        ErrorKind::Unsupported
    }
}

fn of_refusal(refusal: Refusal) -> ErrorKind {
    match refusal {
        Refusal::NoQueue
        | Refusal::NoRedrive
        | Refusal::NoTopic
        | Refusal::NoSubscription
        | Refusal::NoSchedule
        | Refusal::NoJob
        | Refusal::NoTarget
        | Refusal::NoMessage => ErrorKind::NotFound,
        Refusal::Exists | Refusal::ScheduleExists => ErrorKind::AlreadyExists,
        Refusal::Reserved
        | Refusal::ExpiresBeforeDue
        | Refusal::SeekToFuture
        | Refusal::DateTooFar
        | Refusal::AmbiguousPosition
        | Refusal::InvalidTenant
        | Refusal::DuplicateOfInput => ErrorKind::InvalidArgument,
        Refusal::LeaseLost { .. } => ErrorKind::LeaseLost,
        Refusal::TooMuchWork { .. } => ErrorKind::TooLarge,
        Refusal::Busy | Refusal::NeedsChoice => ErrorKind::Unavailable,
        Refusal::NoRoom
        | Refusal::TooManySubscriptions { .. }
        | Refusal::TooManySources { .. }
        | Refusal::TooManyFilters { .. }
        | Refusal::TooManySchedules { .. }
        | Refusal::TooManyOverrides { .. }
        | Refusal::TooManyReplays { .. } => ErrorKind::QuotaExceeded,
        Refusal::Repeated { .. } => ErrorKind::ReplyLost,
        _ => ErrorKind::FailedPrecondition,
    }
}

fn of_membership_change(error: &ChangeError) -> ErrorKind {
    match error {
        ChangeError::Pending { .. }
        | ChangeError::LeaderTooNew
        | ChangeError::NotCaughtUp { .. } => ErrorKind::Unavailable,
        ChangeError::Unknown { .. } | ChangeError::Removed { .. } => ErrorKind::NotFound,
        ChangeError::AddressTaken { .. } => ErrorKind::AlreadyExists,
        ChangeError::Joint
        | ChangeError::NotJoint
        | ChangeError::Cancelled
        | ChangeError::NoVoters
        | ChangeError::TooMany { .. } => ErrorKind::FailedPrecondition,
    }
}

fn of_transfer(error: &TransferError) -> ErrorKind {
    match error {
        TransferError::NoCandidate | TransferError::TimedOut { .. } => ErrorKind::Unavailable,
        TransferError::NotAVoter { .. } | TransferError::Replaced { .. } => {
            ErrorKind::FailedPrecondition
        }
    }
}
