//! Operator requests.
//!
//! They share the connection with the calls of [`client`](super::client), and get either an ordinary response or an
//! [`AdminResponse`]. Their tags continue those of [`ClientFrame`](super::client::ClientFrame) and
//! [`ServerFrame`](super::client::ServerFrame), which cannot gain variants.

use super::access::{SecretKey, SecurityStatus};
use super::evidence::{Condition, Fact};
use super::{Frame, TailCheck, WireError, decode, write_frame};
use crate::access::{User, VerifiedSenders};
use crate::agreement::{AgreementStatus, LEVEL_SAFE_DEFAULTS, LEVEL_SERVED_MIN};
use crate::api::{Ask, AskError};
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, Position};
use crate::limits::usage::Usage;
use crate::raft::{ElectionStatus, TimeoutStatus};
use crate::state_machine::divergence::StateChecks;
use crate::state_machine::unstable::MachineHealth;
use crate::timekeeping::{ClusterTime, TimeRequest, TimeStatus, TimelineStatus};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use bytes::BytesMut;

const ADMIN_REQUEST_TAG: u8 = 2;
const ADMIN_RESPONSE_TAG: u8 = 4;

/// An operator's request.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "a released variant cannot be boxed")]
pub enum AdminRequest {
    /// The cluster level and settings, and the members that block an upgrade to the next level. Sent to the leader,
    /// which alone knows who is reachable.
    Agreement,
    /// An administrative change; sent to the leader. Success is reported in an ordinary response.
    Ask(Ask),
    /// Get the cluster's current time; any node answers.
    Now,
    /// The cluster time, the members' clocks and the error bounds of entry timestamps. Sent to the leader, which has
    /// the latest bounds.
    Time,
    /// The list of users; sent to the leader.
    Users,
    /// Get the caller's own user and rights; sent to the leader.
    Me,
    /// The node's [`SecurityStatus`].
    Security,
    /// The certificate authority that clients of this cluster should trust.
    Authority,
    /// The range of entries whose senders are verified; any node answers.
    Senders,
    /// The timestamps of the leased messages at these positions; sent to the leader.
    Stamps(Vec<Position>),
    /// The clients that hold these leases; sent to the leader.
    Holders(Vec<LeaseToken>),
    /// The URL of the node's HTTP listener.
    Http,
    /// The secret access key for AWS clients that belongs to the caller's token; any node answers.
    SecretKey,
    /// Cancels a long poll (watch) that was started on this connection.
    Unwatch {
        /// The client's number for the watch.
        request: u64,
    },
    /// The node's election timeout and round-trip times; any node answers.
    Timeout,
    /// The usage and the limit of each resource pool; sent to the leader.
    Usage,
    /// The record of log time jumps, and the state of the node's time servers; any node answers.
    Timeline,
    /// What the node knows from comparing states; any node answers.
    StateChecks,
    /// The receivers of this queue; sent to the leader.
    Receivers(String),
    #[doc(hidden)]
    MachineHealth,
    #[doc(hidden)]
    Election,
    #[doc(hidden)]
    Condition,
    /// Ends the reports of the losses that these facts prove; any node answers, with its condition.
    #[doc(hidden)]
    Dismiss(Vec<Fact>),
}

impl AdminRequest {
    /// The protocol that a node needs for this request.
    #[must_use]
    pub fn protocol(&self) -> u16 {
        match self {
            Self::Ask(Ask::AsOf { .. } | Ask::Time(TimeRequest::Once { .. }))
            | Self::Condition
            | Self::Dismiss(_) => LEVEL_SAFE_DEFAULTS,
            _ => LEVEL_SERVED_MIN,
        }
    }
}

/// The answer to an [`AdminRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum AdminResponse {
    /// The cluster level and settings, and the members that block an upgrade to the next level.
    Agreement(Box<AgreementStatus>),
    /// The request was refused, possibly only for now.
    Refused(AskError),
    /// The cluster's time; `None` if the node does not know it.
    Now(Option<ClusterTime>),
    /// The leader's view of the clocks.
    Time(Box<TimeStatus>),
    /// All users.
    Users(Vec<User>),
    /// The caller's user; `None` for a caller without credentials.
    Me(Option<Box<User>>),
    /// The node's security settings and unauthenticated connections.
    Security(SecurityStatus),
    /// The certificate of the cluster's certificate authority, in PEM; `None` if the cluster has no authentication.
    Authority(Option<String>),
    /// The range of entries whose senders are verified.
    Senders(VerifiedSenders),
    /// The timestamp of each requested message; `None` if the message is no longer leased or delayed.
    Stamps(Vec<Option<Hlc>>),
    /// The holder of each lease; `None` if this node did not serve the receive that granted it, or no longer has a
    /// record of it.
    Holders(Vec<Option<Holder>>),
    /// The URL of the node's HTTP listener, if it has one.
    Http(Option<String>),
    /// The caller's secret key.
    SecretKey(SecretKey),
    /// The node's election timeout and round trips.
    Timeout(TimeoutStatus),
    /// The usage and the limit of each resource pool.
    Usage(Box<Usage>),
    /// The record of log time jumps, and the state of the node's time servers.
    Timeline(Box<TimelineStatus>),
    /// What the node knows from comparing states.
    StateChecks(StateChecks),
    /// The receivers of a queue.
    Receivers(Receivers),
    #[doc(hidden)]
    MachineHealth(MachineHealth),
    #[doc(hidden)]
    Election(ElectionStatus),
    #[doc(hidden)]
    Condition(Condition),
}

/// The client that received a message and so holds its lease.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Holder {
    /// The user's name; `None` for a client without credentials, or if the user was removed since.
    pub user: Option<String>,
    /// The remote address of the client's connection. For SQS and HTTP clients it is that of the node that relayed the
    /// receive.
    pub address: String,
}

/// The connections that wait for a queue's messages or hold leases on them.
#[derive(Clone, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Receivers {
    /// The first 100, by address.
    pub listed: Vec<(Holder, Receiver)>,
    /// How many were found.
    pub total: u64,
    /// The leased messages whose receiver the leader does not know, or did not look up.
    pub leased_by_unknown: u64,
}

/// What one connection does with a queue.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct Receiver {
    /// Its calls that wait for a message.
    pub waiting: u64,
    /// The messages that it has leased.
    pub leased: u64,
    /// When the first of these leases ends, in log time.
    pub first_expiry: Option<Hlc>,
}

/// Appends an [`AdminRequest`] with the client's number for it.
pub fn write_question(out: &mut BytesMut, request: u64, question: &AdminRequest) {
    write_frame(out, &(ADMIN_REQUEST_TAG, request, question), &[], TailCheck::Frame);
}

/// Whether a client's frame is an [`AdminRequest`].
#[must_use]
pub fn is_admin_request(frame: &Frame) -> bool {
    frame.head.first() == Some(&ADMIN_REQUEST_TAG)
}

/// Decodes an [`AdminRequest`] and its number.
///
/// # Errors
/// The head does not decode as an [`AdminRequest`].
pub fn read_admin_request(frame: &Frame) -> Result<(u64, AdminRequest), WireError> {
    let (_, request, question): (u8, _, _) = decode("an admin request", &frame.head)?;
    Ok((request, question))
}

/// Appends the response to the [`AdminRequest`] with the number `request`.
pub fn write_admin_response(out: &mut BytesMut, request: u64, told: &AdminResponse) {
    write_frame(out, &(ADMIN_RESPONSE_TAG, request, told), &[], TailCheck::Frame);
}

/// Whether a node's frame is an [`AdminResponse`].
#[must_use]
pub fn is_admin_response(frame: &Frame) -> bool {
    frame.head.first() == Some(&ADMIN_RESPONSE_TAG)
}

/// Decodes an [`AdminResponse`] and the number of its request.
///
/// # Errors
/// The head does not decode as an [`AdminResponse`].
pub fn read_admin_response(frame: &Frame) -> Result<(u64, AdminResponse), WireError> {
    let (_, request, told): (u8, _, _) = decode("an admin response", &frame.head)?;
    Ok((request, told))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use crate::wire::client::{
        ClientFrame, ServerFrame, read_client_frame, read_server_frame, write_client_frame,
    };
    use crate::wire::take_frame;

    fn framed(write: impl FnOnce(&mut BytesMut)) -> Frame {
        let mut bytes = BytesMut::new();
        write(&mut bytes);
        take_frame(&mut bytes).unwrap().unwrap()
    }

    #[test]
    fn no_frame_of_the_first_release_is_taken_for_one_of_these_nor_the_other_way_round() {
        let question = framed(|out| write_question(out, 7, &AdminRequest::Agreement));
        assert!(is_admin_request(&question) && read_client_frame(&question).is_err());
        assert_eq!(read_admin_request(&question).unwrap(), (7, AdminRequest::Agreement));
        let told = AdminResponse::Refused(AskError::Pending);
        let answer = framed(|out| write_admin_response(out, 7, &told));
        assert!(is_admin_response(&answer) && read_server_frame::<u8>(&answer).is_err());
        assert_eq!(read_admin_response(&answer).unwrap(), (7, told));

        assert!(!is_admin_request(&framed(|out| write_client_frame(
            out,
            &ClientFrame::Ping(2),
            &[]
        ))));
        let pong = |out: &mut BytesMut| {
            write_frame(out, &ServerFrame::<u8>::Pong(4), &[], TailCheck::Frame);
        };
        assert!(!is_admin_response(&framed(pong)));
    }
}
