//! Encodes newer errors within the error types that released programs match on.
//!
//! Adding a variant to [`Rejected`] would break them. So an access denial is encoded in the text of
//! [`Rejected::Malformed`], and so is a refusal because a resource is full: a readable message, followed by the refusal
//! in hexadecimal. So is a call on queues to a cluster of another state machine. A cluster whose feature level is too
//! low rejects a request as undecodable.

use super::{CallError, ConnectError, QueueError, Rejected};
use engine::access::Denied;
use engine::queue::Invalid;
use engine::state_machine::MachineName;
use engine::usage::LimitReached;
use engine::wire;

const FULL_ERROR_MARKER: &str = " [posthaste:full:";
const NO_QUEUES_PREFIX: &str = "this cluster has no queues: ";

impl CallError {
    /// The reason for the denial, if the call was rejected for lack of rights, or because the credentials are no longer
    /// valid. A command that was in flight when they became invalid has an [`Unknown`](super::Unknown) outcome instead.
    #[must_use]
    pub fn denied(&self) -> Option<String> {
        match self {
            Self::Rejected(Rejected::Malformed { reason }) => {
                Denied::of_text(reason).map(|denied| denied.reason)
            }
            Self::Rejected(_) | Self::Unknown(_) => None,
        }
    }

    /// The exhausted resource, if the call was rejected because the cluster or the queue is at capacity. A retry may
    /// succeed later.
    #[must_use]
    pub fn full(&self) -> Option<LimitReached> {
        let Self::Rejected(Rejected::Malformed { reason }) = self else { return None };
        parse_full_error(reason)
    }
}

impl ConnectError {
    /// The reason for the denial, if the credentials are missing or invalid. Trying again will not help.
    #[must_use]
    pub fn denied(&self) -> Option<String> {
        self.attempts.iter().find_map(|(_, trouble)| Some(Denied::of_text(trouble)?.reason))
    }
}

/// Whether the reason of a `Malformed` error is a denial. In a `MachineError` it has a prefix.
pub(crate) fn is_denial(reason: &str) -> bool {
    Denied::of_text(reason.strip_prefix("malformed request: ").unwrap_or(reason)).is_some()
}

pub(super) fn malformed_error_text(reason: &str) -> String {
    match (Denied::of_text(reason), parse_full_error(reason)) {
        (Some(denied), _) => denied.reason,
        (None, Some(full)) => full.to_string(),
        (None, None) if reason.starts_with(NO_QUEUES_PREFIX) => reason.to_owned(),
        (None, None) => format!("the leader could not decode the request: {reason}"),
    }
}

pub(super) fn remedy_for_malformed_error(reason: &str) -> &'static str {
    match (Denied::of_text(reason), parse_full_error(reason)) {
        (Some(_), _) => "`posthaste whoami` shows this user's permissions",
        (None, Some(full)) => full.remedy(),
        (None, None) if reason.starts_with(NO_QUEUES_PREFIX) => {
            "check the addresses, or use the client for that state machine"
        }
        (None, None) => "check that client and nodes are of compatible versions",
    }
}

pub(crate) fn no_queues(machine: &MachineName) -> Rejected {
    Rejected::Malformed { reason: format!("{NO_QUEUES_PREFIX}it replicates {machine}") }
}

pub(crate) fn denied(why: &str) -> Rejected {
    rejection_for_denial(&Denied::new(why.to_owned()))
}

/// Marks the connection attempts whose error text is `denial`, so that [`ConnectError::denied`] recognises them.
pub(crate) fn mark_access_denied_attempts(attempts: &mut [(String, String)], denial: &str) {
    for (_, trouble) in attempts.iter_mut().filter(|(_, trouble)| trouble == denial) {
        *trouble = Denied::new(denial.to_owned()).to_text();
    }
}

pub(crate) fn is_unsupported_by_cluster(error: &CallError) -> bool {
    matches!(error, CallError::Rejected(Rejected::Invalid(Invalid::Undecodable)))
}

pub(crate) fn rejection_for_denial(denied: &Denied) -> Rejected {
    Rejected::Malformed { reason: denied.to_text() }
}

/// For the released calls that return a [`CallError`].
pub(crate) fn to_call_error(error: QueueError) -> CallError {
    match error {
        QueueError::Call(error) => error,
        QueueError::Full(full) => rejected_as_full(&full).into(),
        QueueError::TooOld => super::invalid(Invalid::Undecodable),
        other => super::unexpected(&other),
    }
}

fn rejected_as_full(full: &LimitReached) -> Rejected {
    Rejected::Malformed {
        reason: format!("{full}{FULL_ERROR_MARKER}{}]", hex::encode(wire::encode(full))),
    }
}

/// Parses the [`LimitReached`] that [`rejected_as_full`] encoded into a rejection's `reason`.
fn parse_full_error(reason: &str) -> Option<LimitReached> {
    let (_, encoded) = reason.strip_suffix(']')?.rsplit_once(FULL_ERROR_MARKER)?;
    wire::decode("a refusal", &hex::decode(encoded).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::usage::{Pool, PoolUse, QueueUsage};

    #[test]
    fn a_full_cluster_is_told_with_its_largest_queue_and_the_way_out_whatever_the_name() {
        let name = format!("orders{FULL_ERROR_MARKER}00]");
        let full =
            LimitReached::new(PoolUse::new(Pool::State, 9, 8), Some(QueueUsage::new(&name, 7)));
        let error = CallError::from(rejected_as_full(&full));
        assert_eq!((error.full(), error.denied()), (Some(full), None));
        let words = "rejected: the cluster is full: it has 9 of 8 bytes of state";
        assert_eq!(
            error.to_string(),
            format!("{words}, and its largest queue is `{name}`, with 7 bytes")
        );
        assert_eq!(error.remedy(), Pool::State.remedy());
    }
}
