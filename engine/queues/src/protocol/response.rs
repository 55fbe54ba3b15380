//! The common representation of the answers to commands. Next: `command_codec` and `outcome_codec` encode a response in the
//! format of the release that its request came from.

use super::dropped::DroppedProgress;
use super::job::JobState;
use super::message::{Browsed, Delivered};
use super::outcome::{Accepted, Redrive, Refusal, Settled};
use super::topic::Origin;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, MessageId, Position};
use engine::limits::usage::LimitReached;

/// For each message of a response whose body was relocated: its index in the response, and the body's new log position.
pub(crate) type RelocatedBodies = Vec<(usize, Position)>;

/// The result of a successful request.
#[derive(Debug)]
pub(crate) enum Response {
    /// The result of sending one message. It is the most frequent response, so it avoids an allocation.
    SentOne(Accepted),
    Sent(Vec<Accepted>),
    Received(Batch),
    Settled(Vec<Settled>),
    /// For each id, whether a message was removed.
    Found(Vec<bool>),
    Removed(u64),
    Redrive(Box<Redrive>),
    Dropped(Box<DroppedProgress>),
    Cancelled(MessageId, JobState),
    Done,
}

/// Why a request was refused: the state of its queue, or a resource limit.
#[derive(Debug)]
pub(crate) enum RefusalCause {
    ByQueue(Refusal),
    Full(Box<LimitReached>),
}

impl From<Refusal> for RefusalCause {
    fn from(refusal: Refusal) -> Self {
        Self::ByQueue(refusal)
    }
}

impl From<Box<LimitReached>> for RefusalCause {
    fn from(full: Box<LimitReached>) -> Self {
        Self::Full(full)
    }
}

/// What a receive has delivered.
#[derive(Default, Debug)]
pub(crate) struct Batch {
    pub(crate) token: LeaseToken,
    pub(crate) until: Hlc,
    pub(crate) deliveries: Vec<Delivered>,
    pub(crate) relocated: RelocatedBodies,
    /// Extra metadata of the messages; set only for a receive that records the time of first delivery.
    pub(crate) notes: Option<Box<BatchMetadata>>,
}

/// Extra metadata of a batch's messages. Collected before their delivery, since a taken message is gone after it.
#[derive(Default, Debug)]
pub(crate) struct BatchMetadata {
    /// For each message: when it was enqueued and when it was first delivered.
    pub(crate) times: Vec<(Hlc, Hlc)>,
    /// The indexes of the dead letters, by the queue in which they failed.
    pub(crate) sources: BTreeMap<Arc<str>, Vec<u32>>,
    /// The indexes of the copies, with where they come from.
    pub(crate) origins: Vec<(u32, Origin)>,
    /// Whether an earlier attempt of the same receive already got these messages.
    pub(crate) is_repeated: bool,
}

/// The messages that a read has found.
#[derive(Default, Debug)]
pub(crate) struct Page {
    pub(crate) messages: Vec<Browsed>,
    pub(crate) relocated: RelocatedBodies,
}
