//! The error codes that the library, the HTTP API and `--json` share. Next: `error_kinds`.

use std::fmt;

/// What a failed call has changed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum CallEffect {
    /// The call had no effect, and never will.
    None,
    /// The call may have taken effect, or may still do so.
    Unknown,
    /// Only a part of the call has taken effect.
    Partial,
    /// The call has taken effect.
    Applied,
}

impl CallEffect {
    /// The value of the JSON field `effect`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Unknown => "unknown",
            Self::Partial => "partial",
            Self::Applied => "applied",
        }
    }
}

macro_rules! error_kinds {
    ($(#[doc = $doc:literal] $kind:ident = $code:literal, effect $effect:ident, retry $retry:literal;)*) => {
        /// The category of an error, which `kind()` returns on every error of a call. It prints as its code.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[non_exhaustive]
        pub enum ErrorKind {
            $(#[doc = $doc] $kind,)*
        }

        impl ErrorKind {
            /// Each kind with its description.
            #[doc(hidden)]
            pub const ALL: &[(Self, &str)] = &[$((Self::$kind, $doc.trim_ascii()),)*];

            /// The stable code, which is the JSON field `code` in HTTP and `--json`.
            #[must_use]
            pub fn code(self) -> &'static str {
                match self { $(Self::$kind => $code,)* }
            }

            /// Whether the call took effect.
            #[must_use]
            pub fn effect(self) -> CallEffect {
                match self { $(Self::$kind => CallEffect::$effect,)* }
            }

            /// Whether the same call may succeed later. If its [`effect`](Self::effect) is unknown, retry only an
            /// idempotent call, such as a send with a message id.
            #[must_use]
            pub fn is_retryable(self) -> bool {
                match self { $(Self::$kind => $retry,)* }
            }
        }
    };
}

error_kinds! {
    /// A value of the request is malformed or out of range.
    InvalidArgument = "invalid_argument", effect None, retry false;
    /// A message, a batch or the result of a query exceeds a size limit.
    TooLarge = "too_large", effect None, retry false;
    /// The cluster rejects the client, usually because its credentials are missing or invalid.
    Unauthenticated = "unauthenticated", effect None, retry false;
    /// The user lacks a permission, or has lost access since connecting.
    PermissionDenied = "permission_denied", effect None, retry false;
    /// The queue, topic, subscription, message, user or node does not exist.
    NotFound = "not_found", effect None, retry false;
    /// The name or address is already in use.
    AlreadyExists = "already_exists", effect None, retry false;
    /// The current state does not allow the call.
    FailedPrecondition = "failed_precondition", effect None, retry false;
    /// The lease has ended, so another consumer may have the message.
    LeaseLost = "lease_lost", effect None, retry false;
    /// A memory quota or another capacity limit is reached.
    QuotaExceeded = "quota_exceeded", effect None, retry true;
    /// Too many nodes are low on disk space.
    DiskFull = "disk_full", effect None, retry true;
    /// The cluster's feature level, version or state machine does not support the call.
    Unsupported = "unsupported", effect None, retry false;
    /// No leader was reached in time, or the node is overloaded.
    Unavailable = "unavailable", effect None, retry true;
    /// The requested data is corrupt or missing on all nodes.
    DataLoss = "data_loss", effect None, retry false;
    /// The client or the embedded node has been shut down.
    Closed = "closed", effect None, retry false;
    /// The request was sent, but no response arrived.
    OutcomeUnknown = "outcome_unknown", effect Unknown, retry true;
    /// The call succeeded, but its result cannot be returned.
    ReplyLost = "reply_lost", effect Applied, retry false;
    /// The response cannot be decoded, usually because the versions of client and server differ.
    InvalidReply = "invalid_reply", effect Unknown, retry false;
    /// Some items or steps succeeded, and others failed.
    PartialFailure = "partial_failure", effect Partial, retry false;
    /// A local file or stream cannot be read or written, or a backup is incomplete.
    Io = "io", effect Unknown, retry false;
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}
