//! What is newer than the error types that released programs match on.
//!
//! [`Rejected`] cannot get a variant. So a denial travels as the text of [`Rejected::Malformed`], and so does a refusal for
//! a full pool: its words for people, then its encoding. A cluster whose level is too low calls a request undecodable.

use super::{CallError, Rejected};
use engine::access::Denied;
use engine::queue::Invalid;
use engine::usage::Full;
use engine::wire;

const FULL: &str = " [posthaste:full:";

pub(crate) fn is_too_old(error: &CallError) -> bool {
    matches!(error, CallError::Rejected(Rejected::Invalid(Invalid::Undecodable)))
}

pub(crate) fn rejected_as_denied(denied: &Denied) -> Rejected {
    Rejected::Malformed { reason: denied.to_text() }
}

/// The text of a failed attempt to connect that was denied for this reason.
pub(crate) fn denial_text(reason: &str) -> String {
    Denied::new(reason.to_owned()).to_text()
}

/// The denial in the reason of a rejection, or in the text of an attempt to connect.
pub(crate) fn denial_in(text: &str) -> Option<Denied> {
    Denied::of_text(text)
}

pub(crate) fn rejected_as_full(full: &Full) -> Rejected {
    Rejected::Malformed { reason: format!("{full}{FULL}{}]", hex::encode(wire::encode(full))) }
}

/// The inverse of [`rejected_as_full`], given the reason.
pub(crate) fn full_in(reason: &str) -> Option<Full> {
    let (_, encoded) = reason.strip_suffix(']')?.rsplit_once(FULL)?;
    wire::decode("a refusal", &hex::decode(encoded).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::usage::{Pool, PoolUse, QueueUse};

    #[test]
    fn a_full_cluster_is_told_with_its_largest_queue_and_the_way_out_whatever_the_name() {
        let name = format!("orders{FULL}00]");
        let full = Full::new(PoolUse::new(Pool::State, 9, 8), Some(QueueUse::new(&name, 7)));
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
