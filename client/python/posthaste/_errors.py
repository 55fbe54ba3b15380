"""One exception for each error code."""

from typing import Literal

Effect = Literal["none", "unknown", "partial", "applied"]


class Error(Exception):
    """The base of all errors of a call."""

    code: str
    """The stable code, which is the same in every interface."""
    effect: Effect = "none"
    """Whether the call took effect."""
    retryable: bool = False
    """Whether the same call may succeed later."""


class InvalidArgumentError(Error, ValueError):
    """A value of the request is malformed or out of range."""

    code = "invalid_argument"


class TooLargeError(Error):
    """A message, a batch or the result of a query exceeds a size limit."""

    code = "too_large"


class UnauthenticatedError(Error):
    """The cluster rejects the client, usually because its credentials are missing or invalid."""

    code = "unauthenticated"


class PermissionDeniedError(Error):
    """The user lacks a permission, or has lost access since connecting."""

    code = "permission_denied"


class NotFoundError(Error):
    """The queue, topic, subscription, message, user or node does not exist."""

    code = "not_found"


class AlreadyExistsError(Error):
    """The name or address is already in use."""

    code = "already_exists"


class FailedPreconditionError(Error):
    """The current state does not allow the call."""

    code = "failed_precondition"


class LeaseLostError(Error):
    """The lease has ended, so another consumer may have the message."""

    code = "lease_lost"


class QuotaExceededError(Error):
    """A memory quota or another capacity limit is reached."""

    code = "quota_exceeded"


class DiskFullError(Error):
    """Too many nodes are low on disk space."""

    code = "disk_full"


class UnsupportedError(Error):
    """The cluster's feature level, version or state machine does not support the call."""

    code = "unsupported"


class UnavailableError(Error):
    """No leader was reached in time, or the node is overloaded."""

    code = "unavailable"


class DataLossError(Error):
    """The requested data is corrupt or missing on all nodes."""

    code = "data_loss"


class ClosedError(Error):
    """The client is closed, or belongs to the parent process."""

    code = "closed"


class OutcomeUnknownError(Error):
    """The request was sent, but no response arrived."""

    code = "outcome_unknown"


class ReplyLostError(Error):
    """The call succeeded, but its result cannot be returned."""

    code = "reply_lost"


class InvalidReplyError(Error):
    """The response cannot be decoded, usually because the versions of client and server differ."""

    code = "invalid_reply"


class PartialFailureError(Error):
    """Some items or steps succeeded, and others failed."""

    code = "partial_failure"


class IoError(Error):
    """A local file or stream cannot be read or written, or a backup is incomplete."""

    code = "io"


_BY_CODE = {error.code: error for error in Error.__subclasses__()}


def from_code(code: str, effect: Effect, retryable: bool, message: str) -> Error:
    error = _BY_CODE.get(code, Error)(message)
    error.code, error.effect, error.retryable = code, effect, retryable
    return error
