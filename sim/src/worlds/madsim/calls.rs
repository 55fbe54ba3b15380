//! Records of client library calls and of the commands that took effect in the log. The two must be consistent.
//!
//! Next: `clients` records the calls, `matching` pairs them with the effects.

use crate::history::{Action, Request};
use client::Read;
use engine::ids::{LogIndex, Sequence, SessionId};
use queues::Reply;

/// How a call ended. Message lengths in replies are 0.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum CallResult {
    /// A command, or a read that does not report its log index, got this reply.
    Answered(Reply),
    /// A read was answered. `life` is the incarnation number of the answering node; `None` if it restarted during the
    /// call.
    Read { read: Read<Reply>, life: Option<u64> },
    /// The call was rejected, and never takes effect.
    NoEffect(String),
    /// The outcome is unknown.
    Unknown,
}

impl CallResult {
    pub(super) fn reply(&self) -> Option<&Reply> {
        match self {
            Self::Answered(reply) => Some(reply),
            Self::Read { read, .. } => Some(&read.value),
            Self::NoEffect(_) | Self::Unknown => None,
        }
    }
}

/// A call of the client library.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) client: u64,
    pub(super) action: Action,
    /// Whether this is a long-polling receive. It may send several commands; all but the last return no messages.
    pub(super) is_waiting: bool,
    pub(super) invoked_us: u64,
    pub(super) returned_us: u64,
    pub(super) end: CallResult,
}

impl Call {
    pub(super) fn new(client: u64, action: Action, is_waiting: bool, now_us: u64) -> Self {
        let (invoked_us, returned_us) = (now_us, u64::MAX);
        Self { client, action, is_waiting, invoked_us, returned_us, end: CallResult::Unknown }
    }

    /// Records the end of the call.
    pub(super) fn record_result(&mut self, now_us: u64, end: CallResult) {
        assert!(now_us >= self.invoked_us, "a call cannot return before it begins");
        (self.returned_us, self.end) = (now_us, end);
    }

    /// Whether the call got a reply.
    pub(super) fn is_answered(&self) -> bool {
        self.end.reply().is_some()
    }

    /// Whether the call may take effect at `at_us`.
    pub(super) fn may_take_effect_at(&self, at_us: u64) -> bool {
        self.invoked_us <= at_us && at_us <= self.latest_effect_us()
    }

    /// Whether this call may have caused an effect at `at_us`, with `reply` as the library exposes it.
    pub(super) fn may_have_caused(&self, at_us: u64, reply: &Reply) -> bool {
        self.may_take_effect_at(at_us)
            && match &self.end {
                CallResult::Answered(answer) => answer == reply,
                CallResult::Unknown => true,
                CallResult::NoEffect(_) | CallResult::Read { .. } => false,
            }
    }

    /// The latest time at which the call may take effect; unbounded if it was not answered.
    pub(super) fn latest_effect_us(&self) -> u64 {
        if self.is_answered() { self.returned_us } else { u64::MAX }
    }
}

/// A command that took effect.
#[derive(Debug)]
pub(super) struct EffectiveCommand {
    /// When its entry was first applied anywhere, microseconds.
    pub(super) at_us: u64,
    pub(super) index: LogIndex,
    pub(super) name: (SessionId, Sequence),
    pub(super) command: Request,
    pub(super) reply: Reply,
}

/// Sets the message lengths in a reply to 0, because the client library does not expose them.
pub(super) fn without_lengths(reply: &Reply) -> Reply {
    let mut reply = reply.clone();
    match &mut reply {
        Reply::Received { deliveries, .. } => deliveries.iter_mut().for_each(|it| it.len = 0),
        Reply::Got(found) => found.iter_mut().for_each(|browsed| browsed.len = 0),
        Reply::Browsed(found) => found.iter_mut().for_each(|browsed| browsed.len = 0),
        Reply::SentOne(_)
        | Reply::SentMany(_)
        | Reply::Settled(_)
        | Reply::Deleted(_)
        | Reply::Purged(_)
        | Reply::Queues(_)
        | Reply::Available(_)
        | Reply::Configured
        | Reply::Moved { .. }
        | Reply::Invalid(_) => {}
    }
    reply
}
