//! Descriptions for clients of level 9, which cannot decode the settings and pools that level 10 adds.
//!
//! A newer client asks for a description under the inquiry version 3, and under version 2 if the node is older.

use crate::encoding;
use crate::queue::protocol::inquiry::Inquiry;
use crate::queue::protocol::operation_codec::INQUIRY_VERSION;
use crate::queue::protocol::outcome::{Outcome, OutcomeDetail};
use crate::queue::protocol::schedule::TickError;
use crate::queue::protocol::settings::Setting;
use crate::usage::Pool;
use alloc::vec::Vec;

impl Inquiry {
    /// The encoding for nodes of level 9, if that is another.
    #[doc(hidden)]
    #[must_use]
    pub fn encode_for_level_9(&self) -> Option<Vec<u8>> {
        (self.version() != INQUIRY_VERSION).then(|| encoding::encode(&(INQUIRY_VERSION, self)))
    }
}

pub(crate) fn is_inquiry(bytes: &[u8]) -> bool {
    bytes.first() == Some(&INQUIRY_VERSION)
}

pub(crate) fn omit_newer_values(outcome: &mut Outcome, details: &mut Vec<OutcomeDetail>) {
    details.retain(|it| {
        !matches!(it, OutcomeDetail::Setting(Setting::KeepDropped(_) | Setting::Overflow(_)))
    });
    let Outcome::Schedules(all) = outcome else { return };
    for schedule in all {
        schedule.error.take_if(|it| matches!(it, TickError::Full(full) if matches!(full.usage.pool, Pool::QueueMessages | Pool::QueueBytes)));
    }
}
