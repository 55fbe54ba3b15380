//! Encodes each [`Outcome`] inside a [`Reply::Moved`], which otherwise gives the positions of relocated bodies.
//!
//! ```text
//!  its inner reply   | 255 | the outcome in bincode | its details, if any |
//! ```
//!
//! No encoded [`Reply`] begins with 255.

use super::command::Reply;
use crate::protocol::message::{Browsed, Delivered, LeaseRef};
use crate::protocol::outcome::{DeliveryInfo, Outcome, OutcomeDetail};
use crate::protocol::response::{Batch, BatchMetadata, RefusalCause, Response};
use alloc::vec;
use alloc::vec::Vec;
use engine::encoding;
use engine::ids::{LeaseToken, Position};
use engine::limits::usage::weight;
use engine::state_machine::{BodyRef, read_value};

const OUTCOME_TAG: u8 = 255;

/// The reply to an operation that has taken effect.
pub(crate) fn response_to_reply(response: Response, is_detailed: bool) -> Reply {
    let outcome = match response {
        Response::SentOne(accepted) => Outcome::Sent(vec![accepted]),
        Response::Sent(all) => Outcome::Sent(all),
        Response::Received(batch) => return received_reply(batch, is_detailed),
        Response::Settled(all) => Outcome::Settled(all),
        Response::Removed(count) => Outcome::Removed(count),
        Response::Redrive(redrive) => Outcome::Redrive(*redrive),
        Response::Done => Outcome::Done,
        Response::Dropped(progress) => Outcome::DroppedProgress(progress),
        Response::Cancelled(id, state) => Outcome::Cancelled(id, state),
        Response::Found(_) => unreachable!("no operation removes messages by id"),
    };
    outcome.wrap_in_reply()
}

/// The reply to any request that was refused.
#[cold]
pub(crate) fn refusal(refused: RefusalCause) -> Reply {
    match refused {
        RefusalCause::ByQueue(refusal) => Outcome::Refused(refusal).wrap_in_reply(),
        RefusalCause::Full(full) => Outcome::Full(full).wrap_in_reply(),
    }
}

fn received_reply(batch: Batch, is_detailed: bool) -> Reply {
    let Batch { token, until, deliveries, relocated, notes } = batch;
    let BatchMetadata { times, sources, origins, is_repeated } = *notes.unwrap_or_default();
    let mut details = Vec::new();
    if is_detailed {
        details.extend(is_repeated.then_some(OutcomeDetail::Repeated));
        details.extend(
            sources
                .into_iter()
                .map(|(name, handouts)| OutcomeDetail::Source { queue: (*name).into(), handouts }),
        );
        details.extend((!origins.is_empty()).then_some(OutcomeDetail::Origins(origins)));
    }
    let info =
        |(delivered, (stamp, first_delivered))| DeliveryInfo { delivered, stamp, first_delivered };
    let handouts = deliveries.into_iter().zip(times).map(info).collect();
    Outcome::Received { token, until, handouts }
        .wrap_in_reply_with_details(&details)
        .with_relocated_bodies(&relocated)
}

impl Outcome {
    /// The outcome that a reply carries, if any.
    #[must_use]
    pub fn of(reply: &Reply) -> Option<Self> {
        Self::from_reply_with_details(reply).map(|(outcome, _)| outcome)
    }

    /// Like [`of`](Self::of), with the details that follow the outcome.
    #[doc(hidden)]
    #[must_use]
    pub fn from_reply_with_details(reply: &Reply) -> Option<(Self, Vec<OutcomeDetail>)> {
        let Reply::Moved { reply, .. } = reply else { return None };
        let mut rest = reply.strip_prefix(&[OUTCOME_TAG])?;
        let (outcome, mut details) = (read_value(&mut rest, "an outcome").ok()?, Vec::new());
        while !rest.is_empty() {
            details.push(read_value(&mut rest, "a detail").ok()?);
        }
        Some((outcome, details))
    }

    /// The reply that carries this outcome, as a client gets it.
    #[must_use]
    pub fn to_reply(&self) -> Reply {
        self.to_reply_with_details(&[])
    }

    /// Like [`to_reply`](Self::to_reply), with details.
    #[doc(hidden)]
    #[must_use]
    pub fn to_reply_with_details(&self, details: &[OutcomeDetail]) -> Reply {
        let mut reply = self.wrap_in_reply_with_details(details);
        reply.strip_relocated();
        reply
    }

    /// Wraps this outcome in a reply, together with the original log positions of the message bodies that it refers to.
    pub(crate) fn wrap_in_reply(&self) -> Reply {
        self.wrap_in_reply_with_details(&[])
    }

    pub(crate) fn wrap_in_reply_with_details(&self, details: &[OutcomeDetail]) -> Reply {
        let mut bodies = Vec::new();
        if let Self::Received { handouts, .. } = self {
            let delivered = handouts.iter().map(|handout| handout.delivered);
            bodies.extend(delivered.map(|it| BodyRef { position: it.position, len: it.len }));
        } else if let Self::Dropped(page) = self {
            bodies.extend(
                page.messages
                    .iter()
                    .map(|it| BodyRef { position: it.receipt.position, len: it.len }),
            );
        } else if let Self::Jobs(page) = self {
            bodies.extend(page.bodies());
        }
        let mut reply = Vec::with_capacity(self.usual_encoded_bytes());
        reply.push(OUTCOME_TAG);
        encoding::encode_into(self, &mut reply);
        details.iter().for_each(|detail| encoding::encode_into(detail, &mut reply));
        Reply::Moved { bodies, reply }
    }

    /// Enough for most replies to sends, receives and settlements. Growing the buffer costs more than filling it.
    fn usual_encoded_bytes(&self) -> usize {
        match self {
            Self::Sent(all) => 8 + 40 * all.len(),
            Self::Received { handouts, .. } => 24 + 36 * handouts.len(),
            Self::Settled(all) => 8 + all.len(),
            _ => 8,
        }
    }
}

impl Reply {
    /// Appends the log locations of the message bodies that this reply refers to, in order.
    #[inline]
    pub(crate) fn bodies(&self, bodies: &mut Vec<BodyRef>) {
        let delivered = |it: &Delivered| BodyRef { position: it.position, len: it.len };
        let browsed =
            |message: &Browsed| BodyRef { position: message.receipt.position, len: message.len };
        match self {
            Self::Received { deliveries, .. } => bodies.extend(deliveries.iter().map(delivered)),
            Self::Got(message) => bodies.extend(message.iter().map(|message| browsed(message))),
            Self::Browsed(messages) => bodies.extend(messages.iter().map(browsed)),
            Self::Moved { bodies: moved, .. } => bodies.extend(moved),
            Self::SentOne(_)
            | Self::SentMany(_)
            | Self::Settled(_)
            | Self::Deleted(_)
            | Self::Purged(_)
            | Self::Queues(_)
            | Self::Available(_)
            | Self::Invalid(_)
            | Self::Configured => {}
        }
    }

    /// Attaches the new log positions of relocated message bodies. `moved` pairs each with the body's index in this
    /// reply.
    #[inline]
    pub(crate) fn with_relocated_bodies(self, moved: &[(usize, Position)]) -> Self {
        if moved.is_empty() { self } else { self.wrap_with_body_positions(moved) }
    }

    fn wrap_with_body_positions(self, moved: &[(usize, Position)]) -> Self {
        let mut bodies = Vec::new();
        self.bodies(&mut bodies);
        moved.iter().for_each(|(at, position)| bodies[*at].position = *position);
        match self {
            Self::Moved { reply, .. } => Self::Moved { bodies, reply },
            inner => Self::Moved { bodies, reply: encoding::encode(&inner) },
        }
    }

    /// Unwraps [`Reply::Moved`] into the reply for the client.
    pub(crate) fn strip_relocated(&mut self) {
        let Self::Moved { bodies, reply } = self else { return };
        if reply.first() == Some(&OUTCOME_TAG) {
            // Clear the log positions: a client needs only the number of bodies.
            bodies.iter_mut().for_each(|body| body.position = Position::default());
        } else if let Ok(inner) = encoding::decode("an answer", reply) {
            *self = inner;
        }
    }

    /// Whether this is an [`Outcome`] `Sent`, `Received`, `Settled` or `Committed`. Does not decode it.
    pub(crate) fn is_outcome_of_traffic(&self) -> bool {
        matches!(self, Self::Moved { reply, .. } if matches!(reply[..], [OUTCOME_TAG, 2..=4 | 11, ..]))
    }

    /// The number of message bodies that this reply refers to.
    #[doc(hidden)]
    #[must_use]
    pub fn body_count(&self) -> usize {
        match self {
            Self::Received { deliveries, .. } => deliveries.len(),
            Self::Got(message) => usize::from(message.is_some()),
            Self::Browsed(messages) => messages.len(),
            Self::Moved { bodies, .. } => bodies.len(),
            _ => 0,
        }
    }

    /// The weight of this reply's lists in whole KiB, wherever its bodies are stored.
    #[doc(hidden)]
    #[must_use]
    pub fn large_bytes(&self) -> u64 {
        let (items, encoded) = match self {
            Self::SentMany(sent) => (sent.len(), 0),
            Self::Settled(flags) | Self::Deleted(flags) => (0, flags.len()),
            Self::Moved { bodies, reply } if reply.first() == Some(&OUTCOME_TAG) => {
                (bodies.len(), reply.len())
            }
            _ => (self.body_count(), 0),
        };
        (items as u64 * weight::REPLY_ITEM_BYTES + encoded as u64) / 1024 * 1024
    }

    /// The leases, if this is the reply to a leasing receive.
    pub(crate) fn leases(&self) -> Vec<LeaseRef> {
        let (token, positions): (_, Vec<_>) = match (self, Outcome::of(self)) {
            (Self::Received { token, deliveries, .. }, _) => {
                (*token, deliveries.iter().map(|it| it.position).collect())
            }
            (_, Some(Outcome::Received { token, handouts, .. })) => {
                (token, handouts.iter().map(|it| it.delivered.position).collect())
            }
            _ => return Vec::new(),
        };
        positions.into_iter().map(|position| LeaseRef { position, token }).collect()
    }

    /// The lease on the last delivered message, if this is the reply to a leasing receive. Other outcomes are not
    /// decoded.
    #[must_use]
    pub fn last_lease(&self) -> Option<LeaseRef> {
        /// The first bytes of an encoded [`Outcome::Received`].
        const RECEIVED_OUTCOME_PREFIX: [u8; 2] = [OUTCOME_TAG, 3];
        let held = if let Self::Received { token, deliveries, .. } = self {
            LeaseRef { position: deliveries.last()?.position, token: *token }
        } else if matches!(self, Self::Moved { reply, .. } if reply.starts_with(&RECEIVED_OUTCOME_PREFIX))
            && let Outcome::Received { token, handouts, .. } = Outcome::of(self)?
        {
            LeaseRef { position: handouts.last()?.delivered.position, token }
        } else {
            return None;
        };
        (held.token != LeaseToken::ZERO).then_some(held)
    }
}
