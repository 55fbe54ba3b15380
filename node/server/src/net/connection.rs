//! Reads frames from a connection, and defines the events that connections send to the driver.
//!
//! Reads all available bytes with one call, hands over all complete frames at once, and waits while the driver is
//! behind: a full inbox applies back-pressure to the socket. Never interprets a request. Next: `driver` for what
//! becomes of the events.

use crate::memory::pool::MemoryReservation;
use crate::net::address_book::DialledAddresses;
use crate::net::outbound::Outbound;
use crate::net::peers::DialerId;
use crate::net::proposal_room::ProposalReservation;
use crate::security::PresentedIdentity;
use bytes::{Bytes, BytesMut};
use engine::ids::{ClusterId, NodeId};
use engine::limits::bounds::network as bounds;
use engine::wire::client::{ClientFrame, read_client_frame};
use engine::wire::operator::{self, AdminRequest};
use engine::wire::peer::PeerMessage;
use engine::wire::{self, Frame, WireError};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A connection that has not sent its hello within this time is closed.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const HANDSHAKE_TIMEOUT_ERROR: ConnectionError =
    ConnectionError::Silent { millis: HANDSHAKE_TIMEOUT.as_millis() };
/// The maximum size of a handshake frame (hello or greeting), in bytes. A greeting lists every member.
pub(crate) const HANDSHAKE_BYTES_MAX: usize = 16 * 1024;
/// The initial read size, kept until a read fills the buffer.
const READ_BYTES_MIN: usize = 8 * 1024;
/// The read size on a busy connection. For a longer frame the buffer grows as data arrives, so that memory use depends
/// on the bytes received, not on an untrusted length field.
const READ_BYTES_MAX: usize = 64 * 1024;
/// A new buffer is allocated once less than this is free. Frames share the buffer's memory, so allocating earlier would
/// let a small record keep a large buffer alive.
const READ_CAPACITY_MIN: usize = 2 * 1024;

/// Identifies a connection; ids are assigned in the order of acceptance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ConnectionId(pub(crate) u64);

/// Events from connections to the driver.
#[derive(Debug)]
pub(crate) enum Inbound {
    /// The events of one round of an edge, in their order.
    Batch(Vec<Inbound>),
    /// A client or peer has sent a valid hello. The driver completes the handshake by sending the greeting.
    Opened { connection: ConnectionId, caller: AdmittedCaller, outbound: Arc<Outbound> },
    /// Frames from a client, with the proposal budget that their commands reserve until they are answered.
    Calls {
        connection: ConnectionId,
        calls: Vec<DecodedFrame>,
        room: InboxPermit,
        share: ProposalReservation,
        upload: Option<MemoryReservation>,
    },
    /// A long frame of a client is still arriving.
    Uploading { connection: ConnectionId },
    /// A client's commands wait for proposal budget, and its connection is not read meanwhile.
    HeldBack { connection: ConnectionId },
    /// The client is gone.
    Closed { connection: ConnectionId },
    /// Messages from another node.
    Messages { from: NodeId, messages: Vec<PeerMessage>, room: InboxPermit },
    /// The transfer of a long message to or from a peer has made progress.
    BytesMoving { node: NodeId },
    /// The handshake with a peer took this long.
    RoundTrip { node: NodeId, round_trip: Duration },
    /// The connection on which a peer sends has ended, after its last messages.
    PeerClosed { from: NodeId },
    /// An outgoing connection was established, or has ended (`reached` is `None`).
    Dialled { dialer: DialerId, to: NodeId, reached: Option<DialledAddresses> },
    /// A peer announced its protocol level and, unless its build is too old, its state machine's version.
    Speaks { node: NodeId, level: u16, machine_version: Option<u8> },
    /// A peer allows this level, which no handshake of this node has shown.
    Announces { node: NodeId, level: u16 },
    /// A packet from the time server with this index.
    ServerTime { server: usize, packet: Vec<u8> },
    /// Peer `by` has recorded a different data directory id for this node, so this node has lost its earlier data.
    Disowned { by: NodeId },
    /// A node of another cluster with this one's name answers in the place of a peer.
    Displaced { peer: NodeId, at: String, by: ClusterId },
}

impl Inbound {
    /// Appends this event to `events`; of a batch, the events in it.
    pub(crate) fn unpack_into(self, events: &mut Vec<Self>) {
        match self {
            Self::Batch(batch) => events.extend(batch),
            event => events.push(event),
        }
    }
}

/// A decoded frame of a client.
#[derive(Debug)]
pub(crate) enum DecodedFrame {
    /// An ordinary frame, and the raw bytes that follow its encoded part.
    Frame(ClientFrame, Bytes),
    /// An operator request.
    Question { request: u64, question: AdminRequest },
}

impl DecodedFrame {
    pub(crate) fn read(frame: Frame) -> Result<Self, WireError> {
        if operator::is_admin_request(&frame) {
            let (request, question) = operator::read_admin_request(&frame)?;
            return Ok(Self::Question { request, question });
        }
        read_client_frame(&frame).map(|call| Self::Frame(call, frame.tail))
    }
}

/// A budget for the bytes queued for the driver, shared by all connections of a kind. When it is used up, connections
/// stop reading, so the queue is bounded however many there are.
#[derive(Debug)]
pub(crate) struct InboxBudget {
    kilobytes: Arc<Semaphore>,
    kilobytes_max: u32,
}

/// A share of the budget, returned on drop.
#[derive(Debug)]
pub(crate) struct InboxPermit {
    _permit: OwnedSemaphorePermit,
}

impl InboxBudget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let kilobytes_max = u32::try_from(bytes_max / 1024).expect("less than 4 TiB");
        Self { kilobytes: Arc::new(Semaphore::new(kilobytes_max as usize)), kilobytes_max }
    }

    /// Waits until the budget can hold `frames`. A batch larger than the budget takes the whole budget.
    pub(crate) async fn acquire(&self, frames: &[Frame]) -> InboxPermit {
        let bytes: usize = frames
            .iter()
            .map(|frame| frame.head.len() + frame.tail.len() + size_of::<DecodedFrame>())
            .sum();
        let wanted = u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX);
        let wanted = wanted.min(self.kilobytes_max);
        bounds::INBOX_BYTES_MAX.note_if(self.kilobytes.available_permits() <= wanted as usize);
        let permit = self.kilobytes.clone().acquire_many_owned(wanted).await;
        InboxPermit { _permit: permit.expect("the semaphore stays open") }
    }
}

/// A client or peer whose handshake was accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AdmittedCaller {
    /// A client, with its address, protocol version and the identity that it presents.
    Client { address: SocketAddr, protocol: u16, claimed: PresentedIdentity },
    /// A peer, with its advertised address.
    Peer { from: NodeId, address: String, protocol: u16 },
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Wire(#[from] WireError),
    #[error("the first frame exceeds {max} bytes; the client uses another protocol")]
    LongHello { max: usize },
    #[error("no handshake within {millis} ms")]
    Silent { millis: u128 },
    #[error(
        "a request of {bytes} bytes is arriving too slowly, and its buffer is needed for other requests"
    )]
    StalledUpload { bytes: usize },
}

/// Reads frames from a byte stream.
#[derive(Debug)]
pub(crate) struct FrameReader<S> {
    stream: S,
    buffer: BytesMut,
    read_bytes: usize,
    /// A decaying maximum of the bytes consumed in one batch of frames. For a frame of up to twice this size, the whole
    /// buffer is allocated at once.
    taken_bytes: usize,
    /// Whether the last read brought only a part of a long TLS record; see [`Watched`](client::tls::Watched).
    is_within_record: bool,
}

impl<S: AsyncRead + Unpin> FrameReader<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
            read_bytes: READ_BYTES_MIN,
            taken_bytes: 0,
            is_within_record: false,
        }
    }

    /// Continues with the buffered bytes of an earlier reader.
    pub(crate) fn with_buffered_bytes(stream: S, buffer: BytesMut) -> Self {
        Self { buffer, ..Self::new(stream) }
    }

    /// The bytes that were read but not consumed.
    pub(crate) fn into_unread_bytes(self) -> BytesMut {
        self.buffer
    }

    /// Reads once; `false` at the end of the stream.
    async fn fill(&mut self) -> Result<bool, ConnectionError> {
        let missing = wire::missing_bytes(&self.buffer);
        let room = self.buffer.capacity() - self.buffer.len();
        if room < READ_CAPACITY_MIN.max(missing) {
            // The buffer grows by doubling, so a long frame is copied once on average, whatever its length.
            let wanted =
                missing.min(self.buffer.len().max(2 * self.taken_bytes)).max(self.read_bytes);
            if wanted <= READ_BYTES_MAX {
                self.buffer.reserve(wanted);
            } else if room < READ_CAPACITY_MIN || wanted == missing {
                // `reserve` would round up to twice the old capacity.
                self.replace_buffer(self.buffer.len() + wanted);
            }
        }
        self.read_into_buffer().await
    }

    fn replace_buffer(&mut self, capacity: usize) {
        let old = std::mem::replace(&mut self.buffer, BytesMut::with_capacity(capacity));
        self.buffer.extend_from_slice(&old);
    }

    async fn read_into_buffer(&mut self) -> Result<bool, ConnectionError> {
        let room = self.buffer.capacity() - self.buffer.len();
        let read = self.stream.read_buf(&mut self.buffer).await;
        self.is_within_record =
            read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::Interrupted);
        if self.is_within_record {
            return Ok(true);
        }
        let count = read?;
        if count == room && self.read_bytes < READ_BYTES_MAX {
            self.read_bytes *= 2;
        }
        Ok(count > 0)
    }

    /// Waits for a complete frame or for a further part of a long one, and appends all complete frames in the buffer.
    /// Returns `false` at the end of the stream.
    pub(crate) async fn next_frames(
        &mut self,
        frames: &mut Vec<Frame>,
    ) -> Result<bool, ConnectionError> {
        let mut has_read = false;
        loop {
            let buffered = self.buffer.len();
            while let Some(frame) = wire::take_frame(&mut self.buffer)? {
                frames.push(frame);
                self.taken_bytes = (buffered - self.buffer.len()).max(self.taken_bytes / 8 * 7);
            }
            if !frames.is_empty() || has_read && self.is_within_long_frame() {
                return Ok(true);
            }
            if !self.fill().await? {
                return Ok(false);
            }
            has_read = true;
        }
    }

    /// For a client: reads once, and appends all complete frames. Returns the bytes read, or `None` at the end of the
    /// stream. The buffer has about `buffer_bytes`, or exactly the size of a [long frame](Self::long_frame_bytes).
    pub(crate) async fn read_within(
        &mut self,
        buffer_bytes: usize,
        frames: &mut Vec<Frame>,
    ) -> Result<Option<usize>, ConnectionError> {
        let (before, missing) = (self.buffer.len(), wire::missing_bytes(&self.buffer));
        let room = self.buffer.capacity() - before;
        self.read_bytes = self.read_bytes.min(buffer_bytes).max(READ_BYTES_MIN);
        let long = self.long_frame_bytes(buffer_bytes);
        if room < missing || long.is_none() && room < READ_CAPACITY_MIN {
            self.replace_buffer(long.unwrap_or(self.read_bytes.max(before + missing)));
        }
        if missing > 0 && !self.read_into_buffer().await? {
            return Ok(None);
        }
        let count = self.buffer.len() - before;
        while let Some(frame) = wire::take_frame(&mut self.buffer)? {
            frames.push(frame);
        }
        if long.is_some() && !frames.is_empty() {
            // The rest would keep the frame's memory alive.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        Ok(Some(count))
    }

    /// The size of the frame that is arriving, if a read buffer cannot hold it.
    pub(crate) fn long_frame_bytes(&self, buffer_bytes: usize) -> Option<usize> {
        let missing = wire::missing_bytes(&self.buffer);
        Some(self.buffer.len() + missing).filter(|bytes| {
            missing > 0 && *bytes > buffer_bytes.clamp(READ_BYTES_MIN, READ_BYTES_MAX)
        })
    }

    /// Whether the last read ended inside a frame that may be long.
    pub(crate) fn is_within_long_frame(&self) -> bool {
        self.is_within_record || wire::is_tail_pending(&self.buffer)
    }

    /// Waits for the first frame, which is short; `None` when the stream ends before it.
    pub(crate) async fn first_frame(
        &mut self,
        bytes_max: usize,
    ) -> Result<Option<Frame>, ConnectionError> {
        loop {
            // A caller may send its first calls along with its hello; those stay in the buffer.
            if let Some(frame) = wire::take_frame(&mut self.buffer)? {
                return Ok(Some(frame));
            }
            if self.buffer.len() + wire::missing_bytes(&self.buffer) > bytes_max {
                return Err(ConnectionError::LongHello { max: bytes_max });
            }
            if !self.fill().await? {
                return Ok(None);
            }
        }
    }
}

#[cfg(all(test, not(feature = "sim")))]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::*;
    use engine::wire::TailCheck;
    use engine::wire::client::write_client_frame;
    use std::pin::Pin;
    use std::task::{Context, Poll};
    use tokio::io::ReadBuf;

    /// A test stream that returns at most `piece` bytes per read.
    struct Pieces {
        bytes: Bytes,
        piece: usize,
    }

    impl AsyncRead for Pieces {
        fn poll_read(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            into: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            let count = self.piece.min(self.bytes.len()).min(into.remaining());
            into.put_slice(&self.bytes.split_to(count));
            Poll::Ready(Ok(()))
        }
    }

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
    }

    #[test]
    fn what_waits_for_the_driver_is_bounded_by_its_bytes() {
        block_on(async {
            let frame = |bytes| Frame { head: Bytes::new(), tail: Bytes::from(vec![0; bytes]) };
            let room = InboxBudget::new(10 * 1024);
            let first = room.acquire(&[frame(2_800), frame(2_800)]).await;
            let second = room.acquire(&[frame(3_800)]).await;
            let small = [frame(1)];
            let mut third = std::pin::pin!(room.acquire(&small));
            let poll = poll_once(third.as_mut());
            assert!(poll.is_pending(), "ten kilobytes are taken");
            drop(second);
            assert!(poll_once(third.as_mut()).is_ready());
            drop(first);
            // A batch larger than the budget takes all of it, and does not block for ever.
            let all = room.acquire(&[frame(100_000)]).await;
            assert!(poll_once(std::pin::pin!(room.acquire(&small))).is_pending());
            drop(all);
        });
    }

    fn poll_once<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(std::task::Waker::noop()))
    }

    fn three_frames() -> (Bytes, Vec<usize>) {
        let mut bytes = BytesMut::new();
        let tails = [0_usize, 300, 200_000];
        for tail in tails {
            let tail = Bytes::from(vec![7_u8; tail]);
            write_client_frame(&mut bytes, &ClientFrame::Ping(tail.len() as u64), &[tail]);
        }
        (bytes.freeze(), tails.to_vec())
    }

    #[test]
    fn frames_survive_being_cut_anywhere() {
        let (bytes, tails) = three_frames();
        for piece in [1, 2, 23, 24, 25, 4_095, 8_192, 8_193, 65_536, 1_000_000] {
            let mut reader = FrameReader::new(Pieces { bytes: bytes.clone(), piece });
            let mut frames = Vec::new();
            let mut seen = Vec::new();
            while block_on(reader.next_frames(&mut frames)).unwrap() {
                seen.extend(frames.drain(..).map(|frame| frame.tail.len()));
            }
            assert_eq!(seen, tails, "in pieces of {piece}");
        }
    }

    #[test]
    fn a_partial_frame_payload_is_reported_as_progress_and_a_partial_head_is_not() {
        for (tail, reports) in [(0, 0), (1_000, 100)] {
            let mut bytes = BytesMut::new();
            write_client_frame(&mut bytes, &ClientFrame::Ping(1), &[vec![7; tail].into()]);
            let mut reader = FrameReader::new(Pieces { bytes: bytes.freeze(), piece: 10 });
            let (mut frames, mut whole, mut parts) = (Vec::new(), 0, 0);
            while block_on(reader.next_frames(&mut frames)).unwrap() {
                whole += frames.drain(..).count();
                parts += usize::from(reader.is_within_long_frame());
            }
            assert_eq!((whole, parts), (1, reports));
        }
    }

    #[test]
    fn a_claimed_length_reserves_no_memory_before_bytes_come() {
        let mut bytes = BytesMut::new();
        let tail = Bytes::from(vec![0; 10 * 1024 * 1024]);
        wire::write_frame(&mut bytes, &0_u8, &[tail], TailCheck::Records);
        let head = bytes.freeze().slice(..100);
        let mut reader = FrameReader::new(Pieces { bytes: head, piece: 100 });
        while block_on(reader.next_frames(&mut Vec::new())).unwrap() {}
        assert!(reader.buffer.capacity() < 64 * 1024, "{}", reader.buffer.capacity());
    }

    #[test]
    fn a_frame_like_the_one_before_gets_its_whole_buffer_at_once() {
        let (mut bytes, tail) = (BytesMut::new(), Bytes::from(vec![0; 300_000]));
        wire::write_frame(&mut bytes, &0_u8, &[tail], TailCheck::Records);
        let bytes = Bytes::from([&bytes[..], &bytes[..100]].concat());
        let mut reader = FrameReader::new(Pieces { bytes, piece: 1_000 });
        while block_on(reader.next_frames(&mut Vec::new())).unwrap() {}
        assert!(reader.buffer.len() == 100 && reader.buffer.capacity() > 300_000);
    }

    #[test]
    fn a_foreign_protocol_is_recognised_by_its_first_bytes() {
        let bytes = Bytes::from_static(b"GET / HTTP/1.1\r\nHost: example.org\r\n\r\n");
        let mut reader = FrameReader::new(Pieces { bytes, piece: 1_000 });
        assert!(block_on(reader.first_frame(4_096)).is_err());
    }

    #[test]
    fn frames_behind_the_first_one_are_kept() {
        let (bytes, tails) = three_frames();
        let mut reader = FrameReader::new(Pieces { bytes, piece: 1_000_000 });
        block_on(reader.first_frame(4_096)).unwrap().unwrap();
        let mut frames = Vec::new();
        let mut seen = Vec::new();
        while block_on(reader.next_frames(&mut frames)).unwrap() {
            seen.extend(frames.drain(..).map(|frame| frame.tail.len()));
        }
        assert_eq!(seen, tails[1..]);
    }
}
