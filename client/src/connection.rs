//! One connection to a node: handshake, frames in, frames out.
//!
//! Owns the stream and its two buffers. Never waits: everything but [`dial`] is polled by the one
//! task that owns all connections, so a batch costs one read and one write. Never retries; an error
//! ends the connection. Next: `peers` for who dials again and when.

use crate::pass::Pass;
use crate::tls::{HandshakeFailure, MIN_BYTES_PROVING_LIVENESS, ProgressReportingStream, Wire};
use crate::wake_filter::WakeFilter;
use bytes::{Buf, Bytes, BytesMut};
use engine::agreement::LEVEL_SERVED_MIN;
use engine::ids::ClusterId;
use engine::limits::bounds::network as bounds;
use engine::state_machine::MachineName;
use engine::wire::access::read_denial;
use engine::wire::client::{
    Caller, ClientFrame, Greeting, Hello, MachineBuild, Refusal, Welcome, write_client_frame,
};
use engine::wire::operator::{AdminRequest, write_question};
use engine::wire::{self, Frame, TailCheck, encode};
use rustls::AlertDescription;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

/// The minimum size of the read buffer. The buffer grows to twice the size of the largest read.
const READ_BYTES_MIN: usize = 2 * 1024;
const READ_BYTES_MAX: usize = 256 * 1024;
/// Round trips added to a timeout: enough for a TLS handshake or a TCP retransmission.
pub(crate) const TIMEOUT_EXTRA_ROUND_TRIPS: u32 = 4;

/// A connection after its handshake.
#[derive(Debug)]
pub(crate) struct Connection<S = ProgressReportingStream> {
    stream: S,
    /// Most turns of a client concern only one of its connections.
    readable: WakeFilter,
    inbound: BytesMut,
    /// The size of the next read buffer.
    read_bytes: usize,
    outbound: BytesMut,
    is_flushed: bool,
    /// The round-trip time measured while connecting.
    round_trip: Duration,
    /// Whether data has arrived since the last call of [`take_liveness_flag`](Self::take_liveness_flag).
    has_heard: bool,
    /// The node's state machine; `None` if its build does not tell.
    pub(crate) machine: Option<MachineName>,
}

/// Why a connection failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DialError {
    pub(crate) words: String,
    /// An immediate retry will not help: the name is unknown, the connection or access was refused, or the peer is not
    /// a node.
    pub(crate) is_nobody_there: bool,
    /// The node denied access, because the credentials are missing or invalid.
    pub(crate) is_denial: bool,
    /// The node belongs to another cluster than the expected one.
    pub(crate) is_other_cluster: bool,
    /// Set if something answered, so that the node is not simply down.
    pub(crate) handshake: Option<HandshakeFailure>,
}

impl DialError {
    pub(crate) fn permanent(words: String) -> Self {
        Self {
            words,
            is_nobody_there: true,
            is_denial: false,
            is_other_cluster: false,
            handshake: None,
        }
    }

    pub(crate) fn denial(words: String) -> Self {
        let handshake = Some(HandshakeFailure::Denied);
        Self { words, is_nobody_there: true, is_denial: true, is_other_cluster: false, handshake }
    }

    pub(crate) fn caused_by(self, failure: HandshakeFailure) -> Self {
        Self { handshake: Some(failure), ..self }
    }

    fn timed_out(waited: Duration) -> Self {
        format!("no answer within {} ms", waited.as_millis()).into()
    }

    /// Converts an I/O error of the handshake. In TLS 1.3 a client learns only at its first read that its certificate
    /// was refused.
    fn from_handshake_error(error: io::Error) -> Self {
        use AlertDescription::{
            BadCertificate, CertificateExpired, CertificateUnknown, DecryptError, UnknownCA,
            UnsupportedCertificate,
        };
        match error.get_ref().and_then(|error| error.downcast_ref()) {
            Some(rustls::Error::AlertReceived(
                alert @ (BadCertificate
                | CertificateExpired
                | CertificateUnknown
                | DecryptError
                | UnknownCA
                | UnsupportedCertificate),
            )) => Self::denial(format!(
                "the node rejected the client certificate ({alert:?}); use a certificate from a CA that the nodes \
                 trust"
            )),
            Some(_) | None => format!("handshake failed: {error}").into(),
        }
    }
}

impl From<String> for DialError {
    fn from(words: String) -> Self {
        Self {
            words,
            is_nobody_there: false,
            is_denial: false,
            is_other_cluster: false,
            handshake: None,
        }
    }
}

/// The parameters of a client's handshake: the expected cluster id and the client's credentials.
#[derive(Clone, Debug)]
pub(crate) struct Handshake {
    /// The expected cluster id; `None` accepts any cluster.
    pub(crate) cluster: Option<ClusterId>,
    /// The client's credentials; `None` connects anonymously, without TLS.
    pub(crate) pass: Option<Arc<Pass>>,
    /// The state machine that the client is for; `None` accepts any.
    pub(crate) machine: Option<MachineName>,
}

/// Connects and performs the handshake, within the timeout `patience` plus the round trips that the handshake needs.
///
/// # Errors
/// The TCP connection, TLS or the handshake failed.
pub(crate) async fn dial(
    address: String,
    handshake: Handshake,
    patience: Duration,
) -> Result<(Connection, Welcome), DialError> {
    let begun_at = Instant::now();
    let stream = timeout(patience, TcpStream::connect(address.as_str())).await;
    let stream =
        stream.map_err(|_| DialError::timed_out(patience))?.map_err(|error| DialError {
            words: format!("cannot connect: {error}"),
            is_nobody_there: error.kind() == io::ErrorKind::ConnectionRefused,
            is_denial: false,
            is_other_cluster: false,
            handshake: None,
        })?;
    let connected_in = begun_at.elapsed();
    // Disable Nagle's algorithm, so that small frames do not wait for the acknowledgement of earlier ones.
    stream.set_nodelay(true).map_err(|error| format!("cannot set up the socket: {error}"))?;
    let Handshake { cluster, pass, machine } = handshake;
    let patience = patience + connected_in * TIMEOUT_EXTRA_ROUND_TRIPS;
    let greeted = timeout(patience.saturating_sub(connected_in), async {
        let Some(pass) = pass else {
            return perform_handshake(Wire::Plain(stream), cluster, Bytes::new()).await;
        };
        let wire = pass.tls_handshake(&address, stream).await?;
        perform_handshake(wire, cluster, encode(&pass.credentials()).into()).await
    });
    let (mut connection, welcome) = greeted.await.map_err(|_| DialError::timed_out(patience))??;
    if let Some((own, found)) = machine.zip(connection.machine.as_ref())
        && !own.accepts(found)
    {
        return Err(DialError::denial(format!(
            "this cluster replicates {found}, and the client is for {own}; check the addresses"
        )));
    }
    // Estimate the round-trip time as the shorter of the TCP connect time and the handshake time: packet loss or a busy
    // node inflates only one of them.
    connection.round_trip = connection.round_trip.min(connected_in);
    Ok((connection, welcome))
}

/// Performs the handshake on an open stream. `credentials` are empty for an anonymous client.
async fn perform_handshake(
    mut stream: Wire,
    cluster: Option<ClusterId>,
    credentials: Bytes,
) -> Result<(Connection, Welcome), DialError> {
    let broken = DialError::from_handshake_error;
    let asked_at = Instant::now();
    let mut outbound = BytesMut::new();
    let hello = Hello { protocol_min: LEVEL_SERVED_MIN, ..Hello::new(Caller::Client { cluster }) };
    wire::write_frame(&mut outbound, &hello, &[credentials], TailCheck::Frame);
    stream.write_all(&outbound).await.map_err(broken)?;
    stream.flush().await.map_err(broken)?;

    let mut inbound = BytesMut::new();
    let frame = loop {
        if inbound.starts_with(b"HTTP/") {
            let words =
                "this port serves HTTP, not the native protocol; use the node's main address"
                    .to_owned();
            return Err(DialError::permanent(words).caused_by(HandshakeFailure::Foreign));
        }
        let taken = wire::take_frame(&mut inbound).map_err(|error| {
            DialError::permanent(format!(
                "the server at this address is not a Posthaste node: {error}"
            ))
            .caused_by(HandshakeFailure::Foreign)
        })?;
        if let Some(frame) = taken {
            break frame;
        }
        if stream.read_buf(&mut inbound).await.map_err(broken)? == 0 {
            return Err("connection closed during the handshake".to_owned().into());
        }
    };
    match wire::decode("a greeting", &frame.head).map_err(|error| error.to_string())? {
        Greeting::Welcome(welcome) => {
            let mut connection = Connection::new(stream.into(), inbound, asked_at.elapsed());
            let build = MachineBuild::from_tail(welcome.protocol, &frame.tail);
            connection.machine = build.map_err(|error| error.to_string())?.map(|it| it.name);
            Ok((connection, welcome))
        }
        Greeting::Refused(refusal) => Err(match read_denial(&frame) {
            Some(denial) => DialError::denial(denial.to_string()),
            None => DialError {
                is_other_cluster: matches!(refusal, Refusal::WrongCluster { .. }),
                ..DialError::from(refusal.to_string()).caused_by(HandshakeFailure::Foreign)
            },
        }),
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// `inbound` holds the bytes that were read past the end of the handshake.
    fn new(stream: S, inbound: BytesMut, round_trip: Duration) -> Self {
        let (read_bytes, outbound) = (READ_BYTES_MIN, BytesMut::new());
        Self {
            stream,
            readable: WakeFilter::new(),
            inbound,
            read_bytes,
            outbound,
            is_flushed: true,
            round_trip,
            has_heard: false,
            machine: None,
        }
    }

    /// Queues a frame.
    pub(crate) fn write(&mut self, frame: &ClientFrame, tail: &[Bytes]) {
        write_client_frame(&mut self.outbound, frame, tail);
    }

    /// Queues an admin request.
    pub(crate) fn write_admin_request(&mut self, request: u64, question: &AdminRequest) {
        write_question(&mut self.outbound, request, question);
    }

    /// The number of buffered bytes not yet written to the stream.
    pub(crate) fn outbound_bytes(&self) -> usize {
        self.outbound.len()
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.round_trip
    }

    /// Whether data from the node has shown it to be alive since the last call.
    pub(crate) fn take_liveness_flag(&mut self) -> bool {
        std::mem::take(&mut self.has_heard)
    }

    /// Whether a frame has been partially received.
    pub(crate) fn has_partial_frame(&self) -> bool {
        !self.inbound.is_empty()
    }

    /// Reads available bytes, at most `READS_PER_TURN` times, and appends the complete frames to `frames`.
    ///
    /// # Errors
    /// The connection has failed or closed; frames read before that are in `frames`.
    pub(crate) fn poll_frames(
        &mut self,
        task: &Context<'_>,
        frames: &mut Vec<Frame>,
    ) -> Result<(), String> {
        let Some(cx) = &mut self.readable.context_if_woken(task) else { return Ok(()) };
        for reads in 1..=bounds::CLIENT_READS_PER_TURN.get() {
            bounds::CLIENT_READS_PER_TURN.note(reads);
            while let Some(frame) =
                wire::take_frame(&mut self.inbound).map_err(|error| error.to_string())?
            {
                frames.push(frame);
            }
            reserve_read_buffer(&mut self.inbound, self.read_bytes);
            let before = self.inbound.len();
            let read = pin!(self.stream.read_buf(&mut self.inbound)).poll(cx);
            self.has_heard |= read_proves_liveness(before, &self.inbound);
            match read {
                Poll::Pending => return Ok(()),
                Poll::Ready(Ok(0)) => return Err("connection closed by the node".to_owned()),
                Poll::Ready(Ok(count)) => {
                    self.read_bytes = (2 * count).clamp(self.read_bytes, READ_BYTES_MAX)
                }
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {
                    self.has_heard = true;
                }
                Poll::Ready(Err(error)) => return Err(format!("cannot read: {error}")),
            }
        }
        while let Some(frame) =
            wire::take_frame(&mut self.inbound).map_err(|error| error.to_string())?
        {
            frames.push(frame);
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    /// Writes and flushes as much as the stream takes.
    ///
    /// # Errors
    /// The connection has failed.
    pub(crate) fn poll_write(&mut self, cx: &mut Context<'_>) -> Result<(), String> {
        let failed = |error: io::Error| format!("cannot write: {error}");
        while !self.outbound.is_empty() {
            match Pin::new(&mut self.stream).poll_write(cx, &self.outbound) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Ok(0)) => {
                    return Err("cannot write: the connection accepts no data".to_owned());
                }
                Poll::Ready(Ok(written)) => self.outbound.advance(written),
                Poll::Ready(Err(error)) => return Err(failed(error)),
            }
            self.is_flushed = false;
        }
        if self.is_flushed {
            return Ok(());
        }
        if bounds::CLIENT_BUFFER_KEPT_BYTES.is_exceeded_by(self.outbound.capacity()) {
            self.outbound = BytesMut::new();
        }
        if let Poll::Ready(flushed) = Pin::new(&mut self.stream).poll_flush(cx) {
            flushed.map_err(failed)?;
            self.is_flushed = true;
        }
        Ok(())
    }
}

/// Allocates a new read buffer only when the current one is nearly used up: frames share its memory, so it cannot be
/// reused while one of them is alive.
fn reserve_read_buffer(inbound: &mut BytesMut, read_bytes: usize) {
    let missing = wire::missing_bytes(inbound);
    if inbound.capacity() - inbound.len() < missing.max(read_bytes / 4) {
        inbound.reserve(missing.max(read_bytes));
    }
}

/// Whether a read that has grown `inbound` from `before` bytes shows that the node is alive.
fn read_proves_liveness(before: usize, inbound: &[u8]) -> bool {
    let has_stepped =
        inbound.len() / MIN_BYTES_PROVING_LIVENESS > before / MIN_BYTES_PROVING_LIVENESS;
    has_stepped || inbound.len() > before && wire::has_complete_frame_head(inbound)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    #[test]
    fn frames_that_vanish_behind_a_damaged_length_are_no_sign_of_life() {
        let end = |stream| Connection::new(stream, BytesMut::new(), Duration::ZERO);
        let (near, far) = tokio::io::duplex(1_000);
        let (mut near, mut far, mut frames) = (end(near), end(far), Vec::new());
        let cx = &mut Context::from_waker(Waker::noop());
        for number in 0..5 {
            far.write(&ClientFrame::Ping(number), &[]);
            far.outbound[2] ^= u8::from(number == 1);
            assert_eq!((far.poll_write(cx), near.poll_frames(cx, &mut frames)), (Ok(()), Ok(())));
            assert_eq!(near.take_liveness_flag(), number == 0);
        }
    }

    #[test]
    fn short_answers_share_one_small_buffer() {
        let end = |stream| Connection::new(stream, BytesMut::new(), Duration::ZERO);
        let (near, far) = tokio::io::duplex(1_000);
        let (mut near, mut far, mut frames) = (end(near), end(far), Vec::new());
        let cx = &mut Context::from_waker(Waker::noop());
        for number in 0..20 {
            far.write(&ClientFrame::Ping(number), &[]);
            assert_eq!((far.poll_write(cx), near.poll_frames(cx, &mut frames)), (Ok(()), Ok(())));
        }
        let address = |at: usize| frames[at].head.as_ptr().addr();
        assert!(address(19).abs_diff(address(0)) < READ_BYTES_MIN);
    }
}
