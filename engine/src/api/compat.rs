//! Where a [`Rejection`] has its denial; `access::compat` has the text.

use super::Rejection;
use crate::access::Denied;

impl From<Denied> for Rejection {
    fn from(denied: Denied) -> Self {
        Self::Malformed { reason: denied.to_text() }
    }
}

impl Rejection {
    /// The denial, if the caller lacks a right.
    #[must_use]
    pub fn denied(&self) -> Option<Denied> {
        let Self::Malformed { reason } = self else { return None };
        Denied::of_text(reason)
    }
}
