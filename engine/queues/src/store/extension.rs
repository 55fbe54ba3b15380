//! What only some messages have: a shared body, a priority, a time to live, the cause of a failure, a job or a tenant.
//! Next: `messages::copies`, which stores it.

use super::job::Job;
use super::message::Slot;
use super::tenancy::Tenancy;
use crate::legacy::Legacy;
use crate::protocol::failure::FailureCause;
use crate::protocol::topic::COPY_OFFSET_FIRST;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::agreement::{LEVEL_DELIVERY_CONTRACT, LEVEL_SAFE_DEFAULTS};
use engine::encoding;
use engine::hlc::Hlc;
use engine::state_machine::{RestoreError, SnapshotReader};

/// Whether a message shares its body.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Sharing {
    #[default]
    None,
    /// The count includes copies that are purged and not freed yet, so it may differ between members.
    Publication {
        copies: u32,
    },
    Copy(CopyOf),
}

/// Where a copy comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CopyOf {
    pub(crate) publication: Slot,
    /// 0 for a copy that its topic retains.
    pub(crate) subscription: u64,
    pub(crate) wrapped: bool,
}

/// A message's priority and time to live. Part of the snapshot format.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
pub(crate) struct Urgency {
    pub(crate) priority: u8,
    /// 0 for none.
    pub(crate) ttl_millis: u64,
    pub(crate) expires_at: Hlc,
}

/// What is still to be done with a message. Part of the snapshot format, since level 9.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) enum Pending {
    /// For a retained message: when its delay ends, and the subscriptions that took it while they were replaying.
    Copies { due: Option<Hlc>, owed_to: Box<[u64]> },
    /// It is delayed until the queue that gets it as a dead letter has room. Its time to live is kept here meanwhile.
    DeadLetter(FailureCause, Urgency),
    /// For a dropped message: when its producer's delay ends. Since level 10.
    Delay(Hlc),
    /// Its delay is a snooze. Since level 11.
    Snooze,
}

/// What snapshots and digests hold of the columns in this module.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Extension {
    pub(crate) role: Role,
    pub(crate) urgency: Urgency,
    pub(crate) subject: Option<Arc<str>>,
    pub(crate) cause: Option<FailureCause>,
    pub(crate) pending: Option<Arc<Pending>>,
    pub(crate) job: Option<Arc<Job>>,
    pub(crate) tenancy: Option<Tenancy>,
}

/// Precedes a job, so that other messages pay nothing for it. No [`Role`] begins with this byte.
const JOB_TAG: u8 = 250;
/// The same for a tenancy, which follows the job.
const TENANCY_TAG: u8 = 249;

impl Extension {
    /// Appends the fields that exist at the current cluster level.
    pub(crate) fn write(&self, legacy: Legacy, out: &mut Vec<u8>) {
        let Self { role, urgency, subject, cause, pending, job, tenancy } = self;
        job.iter().for_each(|job| encoding::encode_into(&(JOB_TAG, job), out));
        tenancy.iter().for_each(|it| encoding::encode_into(&(TENANCY_TAG, it), out));
        encoding::encode_into(&(role, urgency, subject, cause), out);
        if legacy.has_level(LEVEL_DELIVERY_CONTRACT) {
            encoding::encode_into(pending, out);
        }
    }

    pub(crate) fn read(
        legacy: Legacy,
        reader: &mut SnapshotReader<'_>,
    ) -> Result<Self, RestoreError> {
        let what = "a message's extension";
        let is_next = |reader: &SnapshotReader<'_>, tag| {
            legacy.has_level(LEVEL_SAFE_DEFAULTS) && reader.rest().first() == Some(&tag)
        };
        let (mut job, mut tenancy) = (None, None);
        if is_next(reader, JOB_TAG) {
            job = Some(reader.value::<(u8, _)>("a job")?.1);
        }
        if is_next(reader, TENANCY_TAG) {
            tenancy = Some(reader.value::<(u8, _)>("a tenant")?.1);
        }
        let (role, urgency, subject, cause) = reader.value(what)?;
        let pending =
            if legacy.has_level(LEVEL_DELIVERY_CONTRACT) { reader.value(what)? } else { None };
        Ok(Self { role, urgency, subject, cause, pending, job, tenancy })
    }
}

/// [`Sharing`] in terms that are the same on every member.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
pub(crate) enum Role {
    #[default]
    Plain,
    Publication {
        copies_of_entry: u32,
    },
    Copy {
        publication_offset: u32,
        subscription: u64,
        wrapped: bool,
    },
}

/// The most copies of one log entry's messages that can ever be made.
pub(crate) const ENTRY_COPIES_END: u32 = u32::MAX - COPY_OFFSET_FIRST;

impl Urgency {
    pub(crate) fn new(priority: u8, ttl_millis: Option<u64>, stamp: Hlc) -> Self {
        let expires_at = ttl_millis.map_or(Hlc::ZERO, |millis| stamp.after_millis(millis));
        Self { priority, ttl_millis: ttl_millis.unwrap_or(0), expires_at }
    }

    pub(crate) fn expiry(&self) -> Option<Hlc> {
        (self.ttl_millis > 0).then_some(self.expires_at)
    }
}
