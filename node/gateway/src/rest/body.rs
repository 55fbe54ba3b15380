//! The kind of body that each route accepts, its size limit, and the right that it requires.

use super::answer::bad_request;
use crate::caller::Caller;
use crate::exchange::Rejection;
use client::{
    NewMessage, Precondition, Queue, QueueError, QueueSettings, ReceiveMode, SendOptions,
};
use engine::access::Right;
use engine::limits::{MESSAGES_PER_RECEIVE_MAX, QUEUE_LABELS_BYTES_MAX};

/// The kind of a route's body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Body {
    None,
    Message,
    Batch,
    Handles,
    Settings,
    Subscription,
    Transaction,
}

impl Body {
    pub(super) fn bytes_max(self) -> usize {
        match self {
            // Large enough to read options sent in the body by mistake, and answer with where they belong.
            Self::None => 4 << 10,
            // Large enough for a message of 1 MiB however it is escaped.
            Self::Message | Self::Batch | Self::Transaction => 8 << 20,
            // A handle has at most 52 characters; the rest is for quotes and indentation.
            Self::Handles => 128 * MESSAGES_PER_RECEIVE_MAX,
            // A JSON escape turns one byte into up to six.
            Self::Settings | Self::Subscription => 8 * QUEUE_LABELS_BYTES_MAX,
        }
    }

    /// Refuses a body on a route that takes none, because options sent in it would be ignored.
    pub(super) fn check_absent(self, body: &[u8]) -> Result<(), Rejection> {
        match (self, body.trim_ascii()) {
            (Self::None, body) if !matches!(body, b"" | b"{}") => {
                Err(bad_request("this route takes no body; put options into the query string"))
            }
            _ => Ok(()),
        }
    }

    /// Refuses a caller who lacks the right that this kind of body requires, before the body is parsed.
    pub(super) async fn check_right(self, caller: &Caller, queue: &Queue) -> Result<(), Rejection> {
        let right = match self {
            Self::None | Self::Message | Self::Subscription | Self::Transaction => return Ok(()),
            Self::Batch => Right::Send,
            Self::Handles => Right::Receive,
            Self::Settings => Right::Manage,
        };
        if caller.user.as_ref().is_none_or(|user| user.check(right, queue.name()).is_ok()) {
            return Ok(());
        }
        // This node's copy of the rights may be stale, and the leader writes denials to the audit log. So let the
        // leader decide, with a call whose revision precondition always fails, so that it changes nothing.
        let never = queue.clone().provided(Precondition::Revision(u64::MAX));
        let answer = match self {
            Self::Batch => {
                never.send(NewMessage::default(), SendOptions::default()).await.map(drop)
            }
            Self::Handles => never.receive(1, ReceiveMode::Lease { millis: 1 }).await.map(drop),
            Self::Settings
            | Self::None
            | Self::Message
            | Self::Subscription
            | Self::Transaction => never.set(QueueSettings::default()).await,
        };
        match answer {
            Ok(()) | Err(QueueError::Refused { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Like [`check_right`](Self::check_right), for a topic. Only a batch is large enough to be worth it.
    pub(super) async fn check_right_on_topic(
        self,
        caller: &Caller,
        topic: &str,
    ) -> Result<(), Rejection> {
        let may_publish =
            caller.user.as_ref().is_none_or(|user| user.check_topic(Right::Send, topic).is_ok());
        if self != Self::Batch || may_publish {
            return Ok(());
        }
        let never = caller.client.topic(topic).provided(Precondition::Revision(u64::MAX));
        match never.publish(NewMessage::default(), SendOptions::default()).await {
            Ok(_) | Err(QueueError::TopicRefused { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
