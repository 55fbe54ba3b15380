//! Operator requests, available from protocol 2.
//!
//! They share the connection with the calls of [`client`](super::client), and get either an ordinary response or an
//! [`AdminResponse`]. Builds of level 1 close the connection on these frames, so both ends send them only after
//! negotiating protocol 2 or later. Their tags continue those of [`ClientFrame`](super::client::ClientFrame) and
//! [`ServerFrame`](super::client::ServerFrame), which cannot gain variants.

use super::access::{SecretKey, SecurityStatus};
use super::evidence::{Condition, Fact};
use super::{Frame, TailCheck, WireError, decode, write_frame};
use crate::access::{User, VerifiedSenders};
use crate::agreement::{AgreementStatus, LEVEL_KEY_PERMISSIONS, LEVEL_SAFE_DEFAULTS};
use crate::api::{Ask, AskError};
use crate::divergence::StateChecks;
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, Position};
use crate::raft::{ElectionStatus, TimeoutStatus};
use crate::state_machine::unstable::MachineHealth;
use crate::timekeeping::{ClusterTime, TimeRequest, TimeStatus, TimelineStatus};
use crate::usage::Usage;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use bytes::BytesMut;

/// The first protocol version that supports administrative requests.
pub const PROTOCOL: u16 = 2;
/// The first protocol version with requests for the cluster's time and clock status.
pub const PROTOCOL_WITH_TIME_REQUESTS: u16 = 3;

/// The first protocol with requests about users.
pub const PROTOCOL_ACCESS: u16 = 4;
/// The first protocol with requests about verified senders.
pub const PROTOCOL_WITH_VERIFIED_SENDERS: u16 = 5;

/// The first protocol version with the requests that the web console needs.
pub const PROTOCOL_CONSOLE: u16 = 7;
/// The first protocol version with the request for a secret access key for AWS clients.
pub const PROTOCOL_WITH_ACCESS_KEYS: u16 = 7;

/// The first protocol in which a watch can be cancelled.
pub const PROTOCOL_WITH_UNWATCH: u16 = 8;
/// The first protocol with the request for a node's election timeout.
pub const PROTOCOL_WITH_TIMEOUT_QUERY: u16 = 8;
/// The first protocol version with requests about resource usage and the limit on the state's size.
pub const PROTOCOL_USAGE: u16 = 8;
/// The first protocol version with requests about large jumps of log time.
pub const PROTOCOL_WITH_TIME_JUMPS: u16 = 8;
/// The first protocol version with the request for the results of comparing states.
pub const PROTOCOL_WITH_STATE_CHECKS: u16 = 8;
/// The first protocol version with the request for a queue's receivers.
pub const PROTOCOL_WITH_RECEIVERS: u16 = 8;
const PROTOCOL_WITH_MACHINE_HEALTH: u16 = 9;
const PROTOCOL_WITH_ELECTION_STATUS: u16 = 10;
const PROTOCOL_WITH_TIME_REQUEST_IDS: u16 = 11;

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
    /// Get the cluster's current time; any node answers. Since protocol [`PROTOCOL_WITH_TIME_REQUESTS`].
    Now,
    /// The cluster time, the members' clocks and the error bounds of entry timestamps. Sent to the leader, which has
    /// the latest bounds. Since protocol [`PROTOCOL_WITH_TIME_REQUESTS`].
    Time,
    /// The list of users; sent to the leader. This request, `Me`, `Security` and `Authority` exist since protocol
    /// [`PROTOCOL_ACCESS`].
    Users,
    /// Get the caller's own user and rights; sent to the leader.
    Me,
    /// The node's [`SecurityStatus`].
    Security,
    /// The certificate authority that clients of this cluster should trust.
    Authority,
    /// The range of entries whose senders are verified; any node answers. Since protocol
    /// [`PROTOCOL_WITH_VERIFIED_SENDERS`].
    Senders,
    /// The timestamps of the leased messages at these positions; sent to the leader. Since protocol
    /// [`PROTOCOL_WITH_VERIFIED_SENDERS`].
    Stamps(Vec<Position>),
    /// The clients that hold these leases; sent to the leader. This request and `Http` exist since protocol
    /// [`PROTOCOL_CONSOLE`].
    Holders(Vec<LeaseToken>),
    /// The URL of the node's HTTP listener.
    Http,
    /// The secret access key for AWS clients that belongs to the caller's token; any node answers. Since protocol
    /// [`PROTOCOL_WITH_ACCESS_KEYS`].
    SecretKey,
    /// Cancels a long poll (watch) that was started on this connection. Since protocol [`PROTOCOL_WITH_UNWATCH`].
    Unwatch {
        /// The client's number for the watch.
        request: u64,
    },
    /// The node's election timeout and round-trip times; any node answers. Since protocol
    /// [`PROTOCOL_WITH_TIMEOUT_QUERY`].
    Timeout,
    /// The usage and the limit of each resource pool; sent to the leader. Since protocol [`PROTOCOL_USAGE`].
    Usage,
    /// The record of log time jumps, and the state of the node's time servers; any node answers. Since protocol
    /// [`PROTOCOL_WITH_TIME_JUMPS`].
    Timeline,
    /// What the node knows from comparing states; any node answers. Since protocol [`PROTOCOL_WITH_STATE_CHECKS`].
    StateChecks,
    /// The receivers of this queue; sent to the leader. Since protocol [`PROTOCOL_WITH_RECEIVERS`].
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
    /// The first protocol that supports this request.
    #[must_use]
    pub fn protocol(&self) -> u16 {
        match self {
            Self::Ask(Ask::AsOf { .. }) | Self::Condition | Self::Dismiss(_) => LEVEL_SAFE_DEFAULTS,
            Self::Ask(Ask::Access(change)) if change.has_key_patterns() => LEVEL_KEY_PERMISSIONS,
            Self::Ask(Ask::Access(_))
            | Self::Users
            | Self::Me
            | Self::Security
            | Self::Authority => PROTOCOL_ACCESS,
            Self::Usage | Self::Ask(Ask::StateBytesMax(_)) => PROTOCOL_USAGE,
            Self::Ask(Ask::Time(TimeRequest::Once { .. })) => PROTOCOL_WITH_TIME_REQUEST_IDS,
            Self::Timeline | Self::Ask(Ask::Time(_)) => PROTOCOL_WITH_TIME_JUMPS,
            Self::Agreement | Self::Ask(_) => PROTOCOL,
            Self::Holders(_) | Self::Http => PROTOCOL_CONSOLE,
            Self::Now | Self::Time => PROTOCOL_WITH_TIME_REQUESTS,
            Self::Senders | Self::Stamps(_) => PROTOCOL_WITH_VERIFIED_SENDERS,
            Self::SecretKey => PROTOCOL_WITH_ACCESS_KEYS,
            Self::Unwatch { .. } => PROTOCOL_WITH_UNWATCH,
            Self::Timeout => PROTOCOL_WITH_TIMEOUT_QUERY,
            Self::StateChecks => PROTOCOL_WITH_STATE_CHECKS,
            Self::Receivers(_) => PROTOCOL_WITH_RECEIVERS,
            Self::MachineHealth => PROTOCOL_WITH_MACHINE_HEALTH,
            Self::Election => PROTOCOL_WITH_ELECTION_STATUS,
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
        assert!(is_admin_response(&answer) && read_server_frame(&answer).is_err());
        assert_eq!(read_admin_response(&answer).unwrap(), (7, told));

        assert!(!is_admin_request(&framed(|out| write_client_frame(
            out,
            &ClientFrame::Ping(2),
            &[]
        ))));
        let pong = |out: &mut BytesMut| {
            write_frame(out, &ServerFrame::Pong(4), &[], TailCheck::Frame);
        };
        assert!(!is_admin_response(&framed(pong)));
    }
}
