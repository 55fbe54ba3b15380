//! Released clients cannot decode the cause `Rejected`, so the inquiry that they use reports a nack.

use crate::queue::protocol::failure::{Failure, FailureCause};

pub(crate) fn for_level_8(failure: Failure) -> Failure {
    match failure.cause {
        FailureCause::Rejected { reason } => {
            Failure { cause: FailureCause::Nacked { reason }, ..failure }
        }
        _ => failure,
    }
}
