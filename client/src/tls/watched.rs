//! Reports the arrival of partial TLS records. TLS itself yields nothing until a record of up to 16 KiB is whole, which
//! on a slow link takes longer than an election timeout.

use super::Wire;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};

/// How many bytes of an incomplete message must arrive to count as a sign that the peer is alive, while the message's
/// length is not yet verified by a checksum. If that length is corrupt, later heartbeats and pongs look like parts of
/// one long message; they are too small to reach this threshold in time, so the connection times out.
pub(crate) const MIN_BYTES_PROVING_LIVENESS: usize = 512;

/// A connection whose read ends with [`ErrorKind::Interrupted`] when part of a long TLS record has arrived but no
/// plaintext is available yet. The caller just reads again.
#[derive(Debug)]
pub struct ProgressReportingStream {
    wire: Wire,
    /// Bytes that TLS has consumed since it last yielded plaintext or a partial record was reported.
    hidden_bytes: usize,
}

impl From<Wire> for ProgressReportingStream {
    fn from(wire: Wire) -> Self {
        Self { wire, hidden_bytes: 0 }
    }
}

impl AsyncRead for ProgressReportingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut arrived = 0;
        if let Wire::Encrypted(stream) = &mut self.wire
            // A read error can be ignored here: the socket is then at EOF, which the TLS layer reports after its
            // buffered plaintext.
            && let Poll::Ready(Ok(bytes)) = Pin::new(stream.get_mut().0).poll_fill_buf(cx)
        {
            arrived = bytes.len();
        }
        let read = Pin::new(&mut self.wire).poll_read(cx, into);
        self.hidden_bytes = if read.is_ready() { 0 } else { self.hidden_bytes + arrived };
        if self.hidden_bytes >= MIN_BYTES_PROVING_LIVENESS {
            self.hidden_bytes = 0;
            return Poll::Ready(Err(ErrorKind::Interrupted.into()));
        }
        read
    }
}

impl AsyncWrite for ProgressReportingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.wire).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_shutdown(cx)
    }
}
