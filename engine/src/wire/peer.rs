//! The protocol between nodes: Raft messages, one way on each connection.
//!
//! A node dials every other and sends on the connection it dialled. The handshake is that of `wire::client` with
//! [`Caller::Peer`](super::client::Caller::Peer). The log records of an append message are sent in the frame's tail, in
//! their on-disk format. Next: `raft::message` for what the messages mean.

use super::evidence::Evidence;
use super::{Frame, TailCheck, WireError, decode, write_frame, write_frame_start};
use crate::ids::{GroupId, LogIndex, NodeId, Term};
use crate::limits;
use crate::raft::{
    AppendOutcome, Body, LogOutline, LogPosition, Message, SnapshotMeta, Standing, VotersAt,
};
use crate::record::{ChecksumSeed, Record};
use crate::state_machine::divergence::StateDigest;
use crate::timekeeping::TimeMessage;
use alloc::borrow::ToOwned;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use bytes::{Bytes, BytesMut};

/// The acknowledgement byte that a node sends back on an incoming connection, after the handshake. It means that data
/// has arrived since the previous acknowledgement. A sender that gets none for too long treats the connection as dead,
/// whatever TCP reports.
pub const ACK_DATA_RECEIVED: u8 = 0;

/// An acknowledgement byte like [`ACK_DATA_RECEIVED`], which also says that a long message is still arriving. Sent once
/// a heartbeat interval, from protocol [`PROTOCOL_LONG_FRAME_KEEPALIVE`](super::PROTOCOL_LONG_FRAME_KEEPALIVE) on. It
/// is sent in the opposite direction to the messages, so it is never queued behind one.
pub const ACK_STILL_RECEIVING: u8 = 1;

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
struct PeerHead {
    group: GroupId,
    term: Term,
    body: PeerBody,
}

/// A [`Body`] without its records or snapshot chunk, which travel in the frame's tail. It is a separate type because
/// the order of its variants and fields defines the wire format. `Time` exists since level 3, `Memory` and `Digest` since
/// level 8, those of log repair since level 10, and `Evidence` since level 11; they ignore the head's term.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
enum PeerBody {
    PreVoteRequest { last: LogPosition },
    PreVoteResponse { granted: bool },
    VoteRequest { last: LogPosition, is_transfer: bool },
    VoteResponse { granted: bool },
    Append { previous: LogPosition, commit: LogIndex, round: u64, records: u32 },
    AppendResponse { round: u64, standing: Standing, outcome: AppendOutcome },
    Snapshot { round: u64, meta: Box<SnapshotMeta>, offset: u64 },
    SnapshotResponse { round: u64, standing: Standing, last: LogPosition, next_offset: u64 },
    TimeoutNow,
    ReadRequest { id: u64 },
    ReadResponse { id: u64, index: LogIndex },
    Removed { membership_index: LogIndex },
    RecordsRequest { indices: Vec<LogIndex> },
    Records { records: u32, absent: Vec<LogIndex>, applied: LogIndex },
    OlderCopy { matched: LogPosition },
    Vouched { by: BTreeMap<NodeId, LogPosition> },
    Time(TimeMessage),
    Memory { bytes: u64 },
    Digest(StateDigest),
    LogRepairRequest { log: LogOutline, first: LogIndex, count: u32 },
    LogRepairResponse { log: LogOutline, records: u32, voters: VotersAt },
    Evidence(Evidence),
}

/// A message from one node to another.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum PeerMessage {
    /// A message of the Raft protocol.
    Raft(Message),
    /// A timekeeping message.
    Time(TimeMessage),
    /// The bytes of memory that the sender may use.
    Memory(u64),
    /// A digest of the sender's state.
    Digest(StateDigest),
    #[doc(hidden)]
    LogRepair(LogRepairMessage),
    #[doc(hidden)]
    Evidence(Evidence),
}

/// See `replica::log_repair`.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogRepairMessage {
    /// The log that is being repaired, as far as the sender knows it.
    pub(crate) log: LogOutline,
    pub(crate) body: LogRepairBody,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum LogRepairBody {
    /// Asks for up to `count` entries of the log.
    Request { first: LogIndex, count: u32 },
    /// The requested entries, up to the first that the sender lacks, and the voters in its own log.
    Response(Vec<Record>, VotersAt),
}

impl core::fmt::Display for LogRepairMessage {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let LogPosition { term, index } = self.log.last();
        match &self.body {
            LogRepairBody::Request { first, .. } => write!(f, "repair request from entry {first}"),
            LogRepairBody::Response(it, _) => {
                write!(f, "repair response with {} entries", it.len())
            }
        }?;
        write!(f, ", for the log up to entry {index} of term {term}")
    }
}

/// Appends any message as a frame.
pub fn write_peer_message(out: &mut BytesMut, group: GroupId, message: &PeerMessage) {
    match message {
        PeerMessage::Raft(message) => write_message(out, group, message),
        PeerMessage::Time(message) => write_time(out, group, message),
        PeerMessage::Memory(bytes) => write_memory_report(out, group, *bytes),
        PeerMessage::Digest(digest) => write_state_digest(out, group, *digest),
        PeerMessage::LogRepair(message) => write_log_repair(out, group, message),
        PeerMessage::Evidence(evidence) => {
            let body = PeerBody::Evidence(evidence.clone());
            write_frame(out, &PeerHead { group, term: Term::ZERO, body }, &[], TailCheck::Records);
        }
    }
}

fn write_log_repair(out: &mut BytesMut, group: GroupId, message: &LogRepairMessage) {
    let (log, mut tail) = (message.log.clone(), Vec::new());
    let body = match message.body {
        LogRepairBody::Request { first, count } => PeerBody::LogRepairRequest { log, first, count },
        LogRepairBody::Response(ref records, ref voters) => {
            tail.extend(records.iter().map(|record| record.bytes().clone()));
            let records = u32::try_from(records.len()).expect("bounded by the request");
            PeerBody::LogRepairResponse { log, records, voters: voters.clone() }
        }
    };
    write_frame(out, &PeerHead { group, term: Term::ZERO, body }, &tail, TailCheck::Records);
}

fn checked_log_repair(
    log: LogOutline,
    body: LogRepairBody,
    rest: &[u8],
) -> Result<PeerMessage, WireError> {
    const WHAT: &str = "a log repair message";
    match rest.len() {
        0 if log.is_sound() => Ok(PeerMessage::LogRepair(LogRepairMessage { log, body })),
        0 => {
            Err(WireError::Decode { what: WHAT, reason: "its list of terms is invalid".to_owned() })
        }
        extra => Err(WireError::Trailing { what: WHAT, extra }),
    }
}

/// Appends a frame that reports how many bytes of memory this member may use.
pub fn write_memory_report(out: &mut BytesMut, group: GroupId, bytes: u64) {
    let head = PeerHead { group, term: Term::ZERO, body: PeerBody::Memory { bytes } };
    write_frame(out, &head, &[], TailCheck::Records);
}

/// Appends a frame with a digest of this member's state.
pub fn write_state_digest(out: &mut BytesMut, group: GroupId, digest: StateDigest) {
    let head = PeerHead { group, term: Term::ZERO, body: PeerBody::Digest(digest) };
    write_frame(out, &head, &[], TailCheck::Records);
}

/// Appends a timekeeping message as a frame.
pub fn write_time(out: &mut BytesMut, group: GroupId, message: &TimeMessage) {
    let head = PeerHead { group, term: Term::ZERO, body: PeerBody::Time(*message) };
    write_frame(out, &head, &[], TailCheck::Records);
}

/// Up to this average size, copying records is cheaper than a write for each.
const COPIED_RECORD_BYTES_MAX: usize = 64 << 10;

/// Appends a message as a frame.
pub fn write_message(out: &mut BytesMut, group: GroupId, message: &Message) {
    write_message_start(out, group, message)
        .iter()
        .for_each(|record| out.extend_from_slice(record));
}

/// Like [`write_message`], but does not copy large records. Returns them: they have to follow `out` on the wire.
#[must_use]
pub fn write_message_start(out: &mut BytesMut, group: GroupId, message: &Message) -> Vec<Bytes> {
    let mut tail: Vec<Bytes> = Vec::new();
    let mut check = TailCheck::Records;
    let mut to_tail = |records: &[Record]| {
        tail.extend(records.iter().map(|record| record.bytes().clone()));
        u32::try_from(records.len()).expect("bounded by the limits")
    };
    let body = match message.body {
        Body::PreVoteRequest { last } => PeerBody::PreVoteRequest { last },
        Body::PreVoteResponse { granted } => PeerBody::PreVoteResponse { granted },
        Body::VoteRequest { last, is_transfer } => PeerBody::VoteRequest { last, is_transfer },
        Body::VoteResponse { granted } => PeerBody::VoteResponse { granted },
        Body::Append { previous, commit, round, ref records } => {
            PeerBody::Append { previous, commit, round, records: to_tail(records) }
        }
        Body::AppendResponse { round, standing, outcome } => {
            PeerBody::AppendResponse { round, standing, outcome }
        }
        Body::Snapshot { round, ref meta, offset, ref chunk } => {
            check = TailCheck::Frame;
            tail.push(chunk.clone());
            PeerBody::Snapshot { round, meta: meta.clone(), offset }
        }
        Body::SnapshotResponse { round, standing, last, next_offset } => {
            PeerBody::SnapshotResponse { round, standing, last, next_offset }
        }
        Body::TimeoutNow => PeerBody::TimeoutNow,
        Body::ReadRequest { id } => PeerBody::ReadRequest { id },
        Body::ReadResponse { id, index } => PeerBody::ReadResponse { id, index },
        Body::Removed { membership_index } => PeerBody::Removed { membership_index },
        Body::RecordsRequest { ref indices } => {
            PeerBody::RecordsRequest { indices: indices.clone() }
        }
        Body::Records { ref records, ref absent, applied } => {
            PeerBody::Records { records: to_tail(records), absent: absent.clone(), applied }
        }
        Body::OlderCopy { matched } => PeerBody::OlderCopy { matched },
        Body::Vouched { ref by } => PeerBody::Vouched { by: by.clone() },
    };
    let bytes: usize = tail.iter().map(Bytes::len).sum();
    let is_shared =
        matches!(check, TailCheck::Records) && bytes > tail.len() * COPIED_RECORD_BYTES_MAX;
    let (copied, rest, rest_bytes) =
        if is_shared { (Vec::new(), tail, bytes) } else { (tail, Vec::new(), 0) };
    write_frame_start(
        out,
        &PeerHead { group, term: message.term, body },
        &copied,
        check,
        rest_bytes,
    );
    rest
}

/// Decodes a Raft message and verifies every record in it.
///
/// # Errors
/// As for [`read_peer_message`], or the frame is not a Raft message.
pub fn read_message(
    seed: ChecksumSeed,
    group: GroupId,
    frame: &Frame,
) -> Result<Message, WireError> {
    match read_peer_message(seed, group, frame)? {
        PeerMessage::Raft(message) => Ok(message),
        PeerMessage::Time(_)
        | PeerMessage::Memory(_)
        | PeerMessage::Digest(_)
        | PeerMessage::LogRepair(_)
        | PeerMessage::Evidence(_) => {
            let reason = "not a Raft message".to_owned();
            Err(WireError::Decode { what: "a Raft message", reason })
        }
    }
}

/// Decodes any peer message and verifies every record in it.
///
/// # Errors
/// The frame is malformed, has a damaged record, or belongs to another group.
pub fn read_peer_message(
    seed: ChecksumSeed,
    group: GroupId,
    frame: &Frame,
) -> Result<PeerMessage, WireError> {
    let head: PeerHead = decode("a peer message", &frame.head)?;
    let tail_error = |reason| WireError::Tail { bytes: frame.tail.len(), reason };
    if head.group != group {
        return Err(tail_error(alloc::format!("unknown Raft group {}", head.group)));
    }
    let mut tail = frame.tail.clone();
    let body = match head.body {
        PeerBody::PreVoteRequest { last } => Body::PreVoteRequest { last },
        PeerBody::PreVoteResponse { granted } => Body::PreVoteResponse { granted },
        PeerBody::VoteRequest { last, is_transfer } => Body::VoteRequest { last, is_transfer },
        PeerBody::VoteResponse { granted } => Body::VoteResponse { granted },
        PeerBody::Append { previous, commit, round, records: count } => {
            let records = take_records(seed, count, limits::APPEND_RECORDS_MAX, &mut tail)
                .map_err(tail_error)?;
            Body::Append { previous, commit, round, records }
        }
        PeerBody::AppendResponse { round, standing, outcome } => {
            Body::AppendResponse { round, standing, outcome }
        }
        PeerBody::Snapshot { round, meta, offset } => {
            let chunk = tail.split_to(tail.len());
            Body::Snapshot { round, meta, offset, chunk }
        }
        PeerBody::SnapshotResponse { round, standing, last, next_offset } => {
            Body::SnapshotResponse { round, standing, last, next_offset }
        }
        PeerBody::TimeoutNow => Body::TimeoutNow,
        PeerBody::ReadRequest { id } => Body::ReadRequest { id },
        PeerBody::ReadResponse { id, index } => Body::ReadResponse { id, index },
        PeerBody::Removed { membership_index } => Body::Removed { membership_index },
        PeerBody::RecordsRequest { indices } => {
            check_indices(&indices).map_err(tail_error)?;
            Body::RecordsRequest { indices }
        }
        PeerBody::Records { records: count, absent, applied } => {
            check_indices(&absent).map_err(tail_error)?;
            let records = take_records(seed, count, limits::RECORDS_REQUEST_MAX, &mut tail)
                .map_err(tail_error)?;
            Body::Records { records, absent, applied }
        }
        PeerBody::OlderCopy { matched } => Body::OlderCopy { matched },
        PeerBody::Vouched { by } => Body::Vouched { by },
        PeerBody::Time(message) => return Ok(PeerMessage::Time(message)),
        PeerBody::Memory { bytes } => return Ok(PeerMessage::Memory(bytes)),
        PeerBody::Digest(digest) => return Ok(PeerMessage::Digest(digest)),
        PeerBody::Evidence(evidence) => return Ok(PeerMessage::Evidence(evidence)),
        PeerBody::LogRepairRequest { log, first, count } => {
            return checked_log_repair(log, LogRepairBody::Request { first, count }, &tail);
        }
        PeerBody::LogRepairResponse { log, records: count, voters } => {
            if voters.voters.len() > limits::MEMBERS_MAX {
                return Err(tail_error(alloc::format!("too many voters: {}", voters.voters.len())));
            }
            let records = take_records(seed, count, limits::APPEND_RECORDS_MAX, &mut tail)
                .map_err(tail_error)?;
            return checked_log_repair(log, LogRepairBody::Response(records, voters), &tail);
        }
    };
    if !tail.is_empty() {
        return Err(tail_error(alloc::format!("{} bytes after the last record", tail.len())));
    }
    Ok(PeerMessage::Raft(Message { term: head.term, body }))
}

/// Takes `count` verified records off the front of a tail.
fn take_records(
    seed: ChecksumSeed,
    count: u32,
    max: usize,
    tail: &mut Bytes,
) -> Result<Vec<Record>, String> {
    if count as usize > max {
        return Err(alloc::format!(
            "too many records in one message: {count}, and the limit is {max}"
        ));
    }
    let mut records = Vec::with_capacity(count as usize);
    for _ in 0..count {
        records.push(Record::take(seed, tail).map_err(|error| alloc::format!("{error}"))?);
    }
    Ok(records)
}

/// Checks that the indices ascend strictly and that their count is within the limit.
fn check_indices(indices: &[LogIndex]) -> Result<(), String> {
    let max = limits::RECORDS_REQUEST_MAX;
    if indices.len() > max || !indices.is_sorted_by(|a, b| a < b) {
        let count = indices.len();
        return Err(alloc::format!(
            "invalid list of {count} indices: it must be ascending, with at most {max}"
        ));
    }
    Ok(())
}
