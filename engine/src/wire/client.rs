//! The protocol between a client and a node.
//!
//! A client sends [`Hello`]; the node answers [`Welcome`] or closes with a reason. Then the client sends calls, and the
//! node responds in any order, matched by request number. The node also pushes the list of nodes whenever it changes.
//! Next: `client` (the crate) and `node::listener` for the two ends.

use super::{Frame, MAGIC, PROTOCOL_MAX, PROTOCOL_MIN, TailCheck, WireError, decode, write_frame};
use crate::api::{BackupAnswer, BackupRequest, CommandError, Rejection, Response, Room, Wear};
use crate::hlc::Hlc;
use crate::ids::{ClusterId, GroupId, LogIndex, NodeId, SessionId, Term};
use crate::limits;
use crate::queue::Reply;
use crate::raft::{ChangeRequest, Claim, FollowerStatus, Membership};
use crate::time::Micros;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use bytes::{Bytes, BytesMut};

/// The first frame on every connection, sent by the caller.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Hello {
    /// [`MAGIC`].
    pub magic: u32,
    /// Oldest protocol that the caller speaks.
    pub protocol_min: u16,
    /// Newest protocol that the caller speaks.
    pub protocol_max: u16,
    /// Whether the caller is a client or a node.
    pub caller: Caller,
}

/// Longest address in a hello, bytes: a host name has at most 253, a port five and a colon.
pub const PEER_ADDRESS_BYTES_MAX: usize = 300;

/// Who opens a connection.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Caller {
    /// A client.
    Client {
        /// The cluster that the client expects; `None` accepts any.
        cluster: Option<ClusterId>,
    },
    /// Another node. It is refused unless these fields are consistent with the callee.
    Peer {
        /// The caller's cluster.
        cluster: ClusterId,
        /// The caller's Raft group.
        group: GroupId,
        /// The calling node.
        from: NodeId,
        /// The node that the caller expects to reach.
        to: NodeId,
        /// The caller's address, `host:port`: the callee may have to answer a node that is not yet, or no longer, in
        /// its membership. At most [`PEER_ADDRESS_BYTES_MAX`] bytes.
        address: String,
    },
}

/// The claims by which two nodes recognise each other's data directories. Sent in the tail of a node's hello frame,
/// which older builds ignore and leave empty. Clients do not send it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Acquaintance {
    /// The caller's claim, which is lost with its directory.
    pub caller: Claim,
    /// The callee's claim as the caller recorded it; `None` if the callee has never connected to the caller.
    pub callee: Option<Claim>,
}

impl Hello {
    /// The hello of this build.
    #[must_use]
    pub fn new(caller: Caller) -> Self {
        Self { magic: MAGIC, protocol_min: PROTOCOL_MIN, protocol_max: PROTOCOL_MAX, caller }
    }

    /// The newest protocol that both sides speak.
    #[must_use]
    pub fn common_protocol(&self) -> Option<u16> {
        let newest = self.protocol_max.min(PROTOCOL_MAX);
        (self.magic == MAGIC && newest >= self.protocol_min.max(PROTOCOL_MIN)).then_some(newest)
    }
}

/// The answer to a hello.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Greeting {
    /// The connection is accepted.
    Welcome(Welcome),
    /// The connection will be closed.
    Refused(Refusal),
}

/// The identity of the node that accepted a connection.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Welcome {
    /// The protocol spoken from here on.
    pub protocol: u16,
    /// The node's cluster.
    pub cluster: ClusterId,
    /// The answering node.
    pub node: NodeId,
    /// The nodes as this one sees them.
    pub view: ClusterView,
}

/// Why a connection is refused.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
pub enum Refusal {
    /// No protocol in common.
    #[error("this node speaks protocols {min} to {max}; upgrade whichever is older")]
    Protocol {
        /// Oldest protocol that the node speaks.
        min: u16,
        /// Newest protocol that the node speaks.
        max: u16,
    },
    /// The caller expected another cluster.
    #[error("this node belongs to cluster {here}, the caller wants {wanted}; check the address")]
    WrongCluster {
        /// The cluster of the answering node.
        here: ClusterId,
        /// The cluster that the caller expected.
        wanted: ClusterId,
    },
    /// The caller expected another node.
    #[error("this is node {here}, the caller wants node {wanted}; check the address list")]
    WrongNode {
        /// The answering node.
        here: NodeId,
        /// The node that the caller expected.
        wanted: NodeId,
    },
    /// A peer of another group, with this node's own number or without a proper address.
    #[error(
        "node {caller} cannot be a member of cluster {cluster} beside this node; check its data directory"
    )]
    NotAMember {
        /// The calling node.
        caller: NodeId,
        /// The cluster of the answering node.
        cluster: ClusterId,
    },
    /// Too many connections. A limit of 0 means that the node is still waiting for its cluster's founders.
    #[error("{}", words_of_full(*max))]
    Full {
        /// The node's connection limit.
        max: u64,
    },
    /// The caller, or the node that it calls, had another data directory before.
    #[error(
        "node {node} had another data directory before, and has forgotten what it promised; it can only come \
         back as a new node"
    )]
    Forgetful {
        /// The node whose data directory was replaced.
        node: NodeId,
    },
}

fn words_of_full(max: u64) -> String {
    match max {
        0 => "this node waits until all founders of its cluster are started".into(),
        _ => alloc::format!(
            "this node serves {max} connections already; close some or ask another node"
        ),
    }
}

/// From client to node.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum ClientFrame {
    /// A request; `request` is the client's number for it. The tail is the block or the query.
    Call {
        /// Unique among the pending requests of this connection.
        request: u64,
        /// The kind of request, which determines the tail.
        call: Call,
    },
    /// A liveness probe, answered by a pong with the same number.
    Ping(u64),
}

/// What a client asks for.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Call {
    /// Tail: a block.
    Propose,
    /// Tail: a query.
    Query,
    /// Tail: a query; answered when it can be satisfied or after the timeout.
    Watch {
        /// The longest time to wait.
        timeout: Micros,
    },
    /// Tail: a query; any node answers, with the same freshness as the leader.
    QueryHere,
    /// Tail: a query; any node answers at once, and reports how old its state is.
    QueryStale,
    /// Change the membership. No tail.
    Change(ChangeRequest),
    /// Hand leadership over. No tail.
    Transfer {
        /// The new leader; `None` picks the best candidate.
        to: Option<NodeId>,
    },
    /// Get the node's status. No tail; every node answers from its local state.
    Status,
    /// The next step of a backup. No tail; served by every node from its own disk.
    Backup(BackupRequest),
}

/// From node to client.
#[derive(Clone, PartialEq, Debug, Encode, Decode)]
pub enum ServerFrame {
    /// The answer to a call. The tail is its bodies, one after another.
    Response {
        /// The call's number.
        request: u64,
        /// The response without its bodies.
        answer: Answer,
        /// The length of each body in the tail.
        body_lens: Vec<u32>,
    },
    /// The answer to [`Call::Status`].
    Status {
        /// The call's number.
        request: u64,
        /// The status of the answering node.
        status: Box<NodeStatus>,
    },
    /// The nodes, pushed whenever something about them changes.
    View(ClusterView),
    /// The answer to a ping.
    Pong(u64),
}

/// A [`Response`] of the queue machine without its bodies.
#[derive(Clone, PartialEq, Debug, Encode, Decode)]
#[allow(missing_docs, reason = "the same as in `api::Response`, variant by variant")]
pub enum Answer {
    Applied { index: LogIndex, results: Vec<Result<Reply, CommandError>> },
    SessionOpened(SessionId),
    SessionClosed,
    Answer { at: LogIndex, reply: Reply },
    Invalid { command: u32, reply: Reply },
    TooLarge { bytes: u64, max: u64 },
    Stale { at: LogIndex, log_time: Hlc, reply: Reply },
    Changed { index: LogIndex, membership: Box<Membership> },
    Transferred { leader: NodeId },
    Ready,
    TimedOut,
    Rejected(Rejection),
    Unknown { leader: Option<NodeId> },
    Backup(BackupAnswer),
    BodyMissing { entry: LogIndex, is_lost: bool },
}

/// The nodes of a cluster as one of them sees them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
pub struct ClusterView {
    /// The leader, if the node knows one.
    pub leader: Option<NodeId>,
    /// The node's term: of two views the one with the higher term is newer.
    pub term: Term,
    /// The entry that made the list of members: within a term, the higher one is newer.
    pub membership_index: LogIndex,
    /// Every member.
    pub nodes: Vec<NodeView>,
}

/// A node as another sees it.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct NodeView {
    /// The member's id.
    pub node: NodeId,
    /// Where clients and peers reach it, `host:port`.
    pub address: String,
    /// Whether the reporting node can reach it.
    pub health: Health,
}

/// The reachability of a node, as seen by the reporting node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Health {
    /// The reporting node itself.
    Itself,
    /// Heard from recently.
    Reachable,
    /// Not heard from for an election timeout or more.
    Unreachable,
}

/// A node's report of its own state.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct NodeStatus {
    /// The reporting node.
    pub node: NodeId,
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// `follower`, `pre-candidate`, `candidate` or `leader`.
    pub role: String,
    /// The node's current Raft term.
    pub term: Term,
    /// The current leader, if the node knows it.
    pub leader: Option<NodeId>,
    /// First entry in the node's log.
    pub first_index: LogIndex,
    /// Last entry in the node's log.
    pub last_index: LogIndex,
    /// Last entry that is durable here.
    pub durable_index: LogIndex,
    /// Last entry known to be committed.
    pub commit_index: LogIndex,
    /// Last entry applied.
    pub applied_index: LogIndex,
    /// Stamp of the last applied entry.
    pub log_time: u64,
    /// Messages waiting or leased, over all queues.
    pub messages: u64,
    /// The number of queues.
    pub queues: u64,
    /// The number of open sessions.
    pub sessions: u64,
    /// The number of segment files.
    pub segments: u64,
    /// Total size of the segment files.
    pub log_bytes: u64,
    /// The newest membership in its log.
    pub membership: Membership,
    /// The entry that set this membership; 0 for the founding membership.
    pub membership_index: LogIndex,
    /// Whether it was removed from the cluster.
    pub is_removed: bool,
    /// Whether the node may lead: its disk, clock and state machine keep up, and no entry is missing.
    pub is_fit: bool,
    /// The number of missing entries, which the node fetches from other members.
    pub missing: u64,
    /// The number of lost entries: the state refers to them, but no member has them.
    pub lost: u64,
    /// The last entry in its newest snapshot; 0 if it has none.
    pub snapshot_index: LogIndex,
    /// On a leader: the status of each other member.
    pub followers: Vec<FollowerStatus>,
    /// On a leader: the target of a transfer in progress.
    pub transfer: Option<NodeId>,
    /// The node's priority for leadership.
    pub priority: u8,
    /// Time since the process started.
    pub uptime: Micros,
    /// The version of the node's build.
    pub version: String,
    /// Disk space, on this node and in the cluster.
    pub room: Room,
    /// Damage found and repaired since the process started.
    pub wear: Wear,
}

/// Splits a machine's response into what goes into a frame's head and its tail.
#[must_use]
pub fn split_response(response: Response<Reply>) -> (Answer, Vec<Bytes>) {
    match response {
        Response::Applied { index, results, bodies } => {
            (Answer::Applied { index, results }, bodies)
        }
        Response::SessionOpened(session) => (Answer::SessionOpened(session), Vec::new()),
        Response::SessionClosed => (Answer::SessionClosed, Vec::new()),
        Response::Answer { at, reply, bodies } => (Answer::Answer { at, reply }, bodies),
        Response::Stale { at, log_time, reply, bodies } => {
            (Answer::Stale { at, log_time, reply }, bodies)
        }
        Response::Changed { index, membership } => {
            (Answer::Changed { index, membership }, Vec::new())
        }
        Response::Transferred { leader } => (Answer::Transferred { leader }, Vec::new()),
        Response::Invalid { command, reply } => (Answer::Invalid { command, reply }, Vec::new()),
        Response::TooLarge { bytes, max } => (Answer::TooLarge { bytes, max }, Vec::new()),
        Response::Backup { answer, bodies } => (Answer::Backup(answer), bodies),
        Response::BodyMissing { entry, is_lost } => {
            (Answer::BodyMissing { entry, is_lost }, Vec::new())
        }
        Response::Ready => (Answer::Ready, Vec::new()),
        Response::TimedOut => (Answer::TimedOut, Vec::new()),
        Response::Rejected(rejection) => (Answer::Rejected(rejection), Vec::new()),
        Response::Unknown { leader } => (Answer::Unknown { leader }, Vec::new()),
    }
}

/// Joins a head and its bodies again.
#[must_use]
pub fn join_response(answer: Answer, bodies: Vec<Bytes>) -> Response<Reply> {
    match answer {
        Answer::Applied { index, results } => Response::Applied { index, results, bodies },
        Answer::SessionOpened(session) => Response::SessionOpened(session),
        Answer::SessionClosed => Response::SessionClosed,
        Answer::Answer { at, reply } => Response::Answer { at, reply, bodies },
        Answer::Stale { at, log_time, reply } => Response::Stale { at, log_time, reply, bodies },
        Answer::Changed { index, membership } => Response::Changed { index, membership },
        Answer::Transferred { leader } => Response::Transferred { leader },
        Answer::Invalid { command, reply } => Response::Invalid { command, reply },
        Answer::TooLarge { bytes, max } => Response::TooLarge { bytes, max },
        Answer::Backup(answer) => Response::Backup { answer, bodies },
        Answer::BodyMissing { entry, is_lost } => Response::BodyMissing { entry, is_lost },
        Answer::Ready => Response::Ready,
        Answer::TimedOut => Response::TimedOut,
        Answer::Rejected(rejection) => Response::Rejected(rejection),
        Answer::Unknown { leader } => Response::Unknown { leader },
    }
}

/// Appends a node's response to a call. If the head exceeds the frame limit, as the replies of a large block can,
/// appends [`Answer::TooLarge`] instead.
pub fn write_response(out: &mut BytesMut, request: u64, response: Response<Reply>) {
    let (answer, bodies) = split_response(response);
    write_answer(out, request, answer, &bodies);
}

/// Like [`write_response`], for a response that is already split from its bodies.
pub(super) fn write_answer(out: &mut BytesMut, request: u64, answer: Answer, bodies: &[Bytes]) {
    let body_lens = bodies
        .iter()
        .map(|body| u32::try_from(body.len()).expect("bounded by the limits"))
        .collect();
    let start = out.len();
    let frame = ServerFrame::Response { request, answer, body_lens };
    write_frame(out, &frame, bodies, TailCheck::Frame);
    let head_bytes = u32::from_le_bytes(out[start..start + 4].try_into().expect("4 bytes"));
    if head_bytes as usize > limits::FRAME_HEAD_BYTES_MAX {
        out.truncate(start);
        let (bytes, max) = (u64::from(head_bytes), limits::FRAME_HEAD_BYTES_MAX as u64);
        let answer = Answer::TooLarge { bytes, max };
        let frame = ServerFrame::Response { request, answer, body_lens: Vec::new() };
        write_frame(out, &frame, &[], TailCheck::Frame);
    }
}

/// Appends a client's frame; `tail` may be empty.
pub fn write_client_frame(out: &mut BytesMut, frame: &ClientFrame, tail: &[Bytes]) {
    write_frame(out, frame, tail, TailCheck::Frame);
}

/// Decodes what a client sent.
///
/// # Errors
/// The head is not a [`ClientFrame`].
pub fn read_client_frame(frame: &Frame) -> Result<ClientFrame, WireError> {
    decode("a client frame", &frame.head)
}

/// Decodes what a node sent, with the bodies of a response.
///
/// # Errors
/// The head is not a [`ServerFrame`], or the tail does not match its body lengths.
pub fn read_server_frame(frame: &Frame) -> Result<(ServerFrame, Vec<Bytes>), WireError> {
    let server_frame: ServerFrame = decode("a server frame", &frame.head)?;
    let mut bodies = Vec::new();
    if let ServerFrame::Response { body_lens, .. } = &server_frame {
        let mut tail = frame.tail.clone();
        for len in body_lens {
            let len = *len as usize;
            if len > tail.len() {
                let reason = alloc::format!("a body of {len} bytes where {} are left", tail.len());
                return Err(WireError::Tail { bytes: frame.tail.len(), reason });
            }
            bodies.push(tail.split_to(len));
        }
        if !tail.is_empty() {
            let reason = alloc::format!("{} bytes after the last body", tail.len());
            return Err(WireError::Tail { bytes: frame.tail.len(), reason });
        }
    }
    Ok((server_frame, bodies))
}
