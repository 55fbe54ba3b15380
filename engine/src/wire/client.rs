//! The protocol between a client and a node.
//!
//! A client sends [`Hello`]; the node answers [`Welcome`] or closes with a reason. Then the client sends calls, and the
//! node responds in any order, matched by request number. The node also pushes the list of nodes whenever it changes.
//! Next: `client` (the crate) and `server::listener` for the two ends.

use super::{Frame, TailCheck, WireError, decode, write_frame};
use crate::api::{BackupAnswer, BackupRequest, CommandError, Rejection, Response};
use crate::hlc::Hlc;
use crate::ids::{LogIndex, NodeId, SessionId};
use crate::limits;
use crate::raft::{ChangeRequest, Membership};
use crate::time::Micros;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bincode::{BorrowDecode, Decode, Encode};
use bytes::{Bytes, BytesMut};

pub use super::handshake::{
    Caller, DirectoryIds, Greeting, Hello, MachineBuild, PEER_ADDRESS_BYTES_MAX, Refusal, Welcome,
};
pub use super::status::{ClusterView, Health, NodeStatus, NodeView};

/// From client to node.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum ClientFrame {
    /// A request; `request` is the client's number for it. The frame's tail carries the block of commands or the query.
    Call {
        /// Unique among the pending requests of this connection.
        request: u64,
        /// The kind of request, which determines what the frame's tail contains.
        call: Call,
    },
    /// A liveness probe, answered by a pong with the same number.
    Ping(u64),
}

/// What a client asks for.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Call {
    /// Propose a block of commands, which is in the frame's tail.
    Propose,
    /// A linearizable read on the leader; the query is in the frame's tail.
    Query,
    /// Wait until the query in the frame's tail can be satisfied, or until the timeout.
    Watch {
        /// The longest time to wait.
        timeout: Micros,
    },
    /// A linearizable read that any node can serve; the query is in the frame's tail.
    QueryHere,
    /// A stale read: any node answers at once, and reports how old its state is. The query is in the frame's tail.
    QueryStale,
    /// Change the membership. The frame has no payload (tail).
    Change(ChangeRequest),
    /// Transfer leadership. The frame has no payload (tail).
    Transfer {
        /// The new leader; `None` picks the best candidate.
        to: Option<NodeId>,
    },
    /// Get the node's status. The frame has no payload (tail); every node answers from its local state.
    Status,
    /// The next step of a backup, which any node serves from its own disk. The frame has no payload (tail).
    Backup(BackupRequest),
    /// See [`Request::ProposeWhenReady`](crate::api::Request::ProposeWhenReady); the block is in the frame's tail.
    ProposeWhenReady {
        /// The longest time to wait.
        timeout: Micros,
    },
    /// Lets the call with this request number time out now, if it still waits. It has no answer of its own.
    EndWait,
}

/// From node to client.
#[derive(Clone, PartialEq, Debug, Encode, Decode)]
pub enum ServerFrame<R> {
    /// The response to a call. The frame's tail carries its message bodies, concatenated.
    Response {
        /// The request number from the client's call.
        request: u64,
        /// The response without its message bodies, which are in the frame's tail.
        answer: Answer<R>,
        /// The length of each body in the tail.
        body_lens: Vec<u32>,
    },
    /// The answer to [`Call::Status`].
    Status {
        /// The request number from the client's call.
        request: u64,
        /// The status of the answering node.
        status: Box<NodeStatus>,
    },
    /// The list of nodes and their reachability, pushed whenever it changes.
    View(ClusterView),
    /// The answer to a ping. From protocol [`PROTOCOL_LONG_FRAME_KEEPALIVE`](super::PROTOCOL_LONG_FRAME_KEEPALIVE) on,
    /// the node also sends unsolicited pongs with the number 0 while it receives a long frame, because the client's
    /// ping would be queued behind that frame.
    Pong(u64),
}

/// A [`Response`] of the queue machine without its bodies.
#[derive(Clone, PartialEq, Debug, Encode, Decode)]
#[allow(missing_docs, reason = "the same as in `api::Response`, variant by variant")]
pub enum Answer<R> {
    Applied { index: LogIndex, results: Vec<Result<R, CommandError>> },
    SessionOpened(SessionId),
    SessionClosed,
    Answer { at: LogIndex, reply: R },
    Invalid { command: u32, reply: R },
    TooLarge { bytes: u64, max: u64 },
    Stale { at: LogIndex, log_time: Hlc, reply: R },
    Changed { index: LogIndex, membership: Box<Membership> },
    Transferred { leader: NodeId },
    Ready,
    TimedOut,
    Rejected(Rejection),
    Unknown { leader: Option<NodeId> },
    Backup(BackupAnswer),
    BodyMissing { entry: LogIndex, is_lost: bool },
}

/// Splits a response into its structured part, for the frame's head, and its message bodies, for the frame's tail.
#[must_use]
pub fn split_response<R>(mut response: Response<R>) -> (Answer<R>, Vec<Bytes>) {
    let bodies = response.bodies_mut().map(core::mem::take).unwrap_or_default();
    (response_head(response, |reply| reply, |results, _| results), bodies)
}

/// Converts a response to a frame's head, dropping its bodies. `one` converts a single reply. `all` converts the
/// replies of a block; it is separate so that the queue state machine can reuse its list without copying.
pub(super) fn response_head<R, H, F: FnMut(R) -> H>(
    response: Response<R>,
    mut one: F,
    all: impl FnOnce(Vec<Result<R, CommandError>>, F) -> Vec<Result<H, CommandError>>,
) -> Answer<H> {
    match response {
        Response::Applied { index, results, .. } => {
            Answer::Applied { index, results: all(results, one) }
        }
        Response::Answer { at, reply, .. } => Answer::Answer { at, reply: one(reply) },
        Response::Stale { at, log_time, reply, .. } => {
            Answer::Stale { at, log_time, reply: one(reply) }
        }
        Response::Invalid { command, reply } => Answer::Invalid { command, reply: one(reply) },
        Response::Backup { answer, .. } => Answer::Backup(answer),
        Response::SessionOpened(session) => Answer::SessionOpened(session),
        Response::SessionClosed => Answer::SessionClosed,
        Response::Changed { index, membership } => Answer::Changed { index, membership },
        Response::Transferred { leader } => Answer::Transferred { leader },
        Response::TooLarge { bytes, max } => Answer::TooLarge { bytes, max },
        Response::BodyMissing { entry, is_lost } => Answer::BodyMissing { entry, is_lost },
        Response::Ready => Answer::Ready,
        Response::TimedOut => Answer::TimedOut,
        Response::Rejected(rejection) => Answer::Rejected(rejection),
        Response::Unknown { leader } => Answer::Unknown { leader },
    }
}

/// Rebuilds a response from a frame's head and its message bodies; the inverse of [`split_response`].
#[must_use]
pub fn join_response<R>(answer: Answer<R>, bodies: Vec<Bytes>) -> Response<R> {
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
pub fn write_response<R: Encode>(out: &mut BytesMut, request: u64, response: Response<R>) {
    let (answer, bodies) = split_response(response);
    write_answer(out, request, answer, &bodies);
}

/// Like [`write_response`], for a response that is already split from its bodies.
pub(super) fn write_answer<R: Encode>(
    out: &mut BytesMut,
    request: u64,
    answer: Answer<R>,
    bodies: &[Bytes],
) {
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
        write_answer::<R>(out, request, Answer::TooLarge { bytes, max }, &[]);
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
pub fn read_server_frame<R: for<'a> BorrowDecode<'a, ()>>(
    frame: &Frame,
) -> Result<(ServerFrame<R>, Vec<Bytes>), WireError> {
    let server_frame: ServerFrame<R> = decode("a server frame", &frame.head)?;
    let mut bodies = Vec::new();
    if let ServerFrame::Response { body_lens, .. } = &server_frame {
        let mut tail = frame.tail.clone();
        for len in body_lens {
            let len = *len as usize;
            if len > tail.len() {
                let reason = alloc::format!(
                    "a body of {len} bytes exceeds the remaining {} bytes",
                    tail.len()
                );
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
