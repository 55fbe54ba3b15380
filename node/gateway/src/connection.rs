//! Serves one connection of the HTTP port until it ends, stalls, or is evicted.
//!
//! Owns the connection's timeouts, and keeps a response's memory reservation and message leases until the response is
//! written. When a client hangs up, its request's future is dropped and its calls are cancelled. Next: `routes` for the
//! responses, `budget` for the memory limits.

use crate::budget::STALL_TIMEOUT;
use crate::exchange::{ConnectionInfo, Response};
use crate::lifecycle::Phase;
use crate::listener::ConnectionSlot;
use crate::receive::Leases;
use crate::routes::Routes;
use bytes::{Buf, BytesMut};
use client::tls::Wire;
use hyper::body::{Body, Incoming};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use server::memory::pool::MemoryReservation;
use server::security::{HttpCertificate, Revocation};
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep, sleep_until, timeout};

/// The timeout for the TLS handshake and the head of the first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for handling a request, and again for writing the response. Longer than a long poll with a fail-over.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the rest of a refused body is read and dropped. Closing at once would reset the connection, and the client
/// could lose the refusal (RFC 9112 §9.6).
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a send goes on whose client has closed its writing side. It may still read the answer, as netcat does.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a gateway that is shutting down checks whether a connection has become idle.
const IDLE_CHECK_PAUSE: Duration = Duration::from_millis(50);
/// The size of a connection's read buffer, which also limits the size of the request line and headers.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;

pub(crate) struct Connection {
    routes: Rc<Routes>,
    idle_timeout: Duration,
    deadline: Cell<Instant>,
    /// Whether any bytes of an unanswered request have arrived.
    has_input: Cell<bool>,
    is_body_unread: Cell<bool>,
    /// Whether the unanswered request stores messages. Any other is cancelled as soon as its client's input ends.
    is_sending: Cell<bool>,
    /// The memory and the leases of responses that are not fully written to the socket yet.
    unwritten: RefCell<Vec<(MemoryReservation, Option<Leases>)>>,
    /// Dropped last: a stopping gateway looks for leases to give back as soon as all slots are free.
    place: ConnectionSlot,
}

impl Connection {
    pub(crate) fn new(routes: Rc<Routes>, place: ConnectionSlot, idle_timeout: Duration) -> Self {
        let deadline = Cell::new(Instant::now() + FIRST_REQUEST_TIMEOUT);
        let (has_input, is_body_unread, is_sending, unwritten) = Default::default();
        Self {
            routes,
            place,
            idle_timeout,
            deadline,
            has_input,
            is_body_unread,
            is_sending,
            unwritten,
        }
    }

    pub(crate) async fn run(self, stream: TcpStream) {
        let revocation = Revocation::of_keys(self.routes.gateway.security.as_ref());
        tokio::select! {
            biased;
            () = revocation.wait() => {}
            // Errors are ignored: the HTTP client reports them.
            _ = self.serve(stream) => {}
            () = self.wait_for_timeout() => {}
            () = self.place.evicted() => {}
            () = self.wait_until_closing_and_idle() => {}
        }
    }

    async fn wait_for_timeout(&self) {
        // The connection's deadline may move earlier, but is always set at least `step` into the future, so checking it
        // once per `step` is enough.
        let step = self.idle_timeout.min(REQUEST_TIMEOUT);
        while Instant::now() < self.deadline.get() {
            sleep_until(self.deadline.get().min(Instant::now() + step)).await;
        }
    }

    async fn wait_until_closing_and_idle(&self) {
        let lifecycle = &self.routes.gateway.resources.lifecycle;
        let mut closing = pin!(lifecycle.wait_for_phase(Phase::Closing));
        // Polling takes a lock that all edges share. A busy connection needs no wake-up: it becomes idle in this task.
        poll_fn(|cx| if self.place.is_idle() { closing.as_mut().poll(cx) } else { Poll::Pending })
            .await;
        while !self.place.is_idle() || self.has_input.get() {
            sleep(IDLE_CHECK_PAUSE).await;
        }
    }

    /// Completes when a certificate stops authenticating its user. That ends a long poll, which the cluster cannot do: it
    /// sees only the gateway's connection, with a key of the user.
    async fn wait_until_revoked(&self, certificate: Option<&HttpCertificate>) {
        let gateway = &self.routes.gateway;
        if let Some((security, certificate)) = gateway.security.as_ref().zip(certificate) {
            let (mut access, mut before) = (gateway.node.access.clone(), None);
            loop {
                let user = security
                    .authenticate_certificate(certificate, &access.borrow_and_update())
                    .map(|(user, _)| user.id);
                if before.is_some() && user != before {
                    return;
                }
                before = user;
                if access.changed().await.is_err() {
                    break;
                }
            }
        }
        std::future::pending().await
    }

    async fn serve(&self, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let (local, remote) = (stream.local_addr()?, stream.peer_addr()?);
        let (mut wire, certificate) = match &self.routes.gateway.security {
            Some(security) => {
                let (wire, shown) = security.accept_http(stream).await?;
                (wire, security.http_certificate(shown).map(Arc::new))
            }
            None => (Wire::Plain(stream), None),
        };
        let is_encrypted = matches!(wire, Wire::Encrypted(_));
        let arrival = ConnectionInfo { is_encrypted, local, remote, edge: self.routes.edge };
        let service = service_fn(|mut request: hyper::Request<Incoming>| {
            if let Some(certificate) = &certificate {
                request.extensions_mut().insert(certificate.clone());
            }
            self.is_sending.set(is_send(&request));
            self.answer(request, arrival)
        });
        let socket = TokioIo::new(Socket::new(&mut wire, self));
        let mut http = http1::Builder::new();
        // hyper's own `Date` header would read the machine's clock.
        http.auto_date_header(false).max_buf_size(HEAD_BYTES_MAX);
        tokio::select! {
            biased;
            () = self.wait_until_revoked(certificate.as_deref()) => return Ok(()),
            served = http.serve_connection(socket, service) => served.map_err(io::Error::other)?,
        }
        if self.is_body_unread.get() {
            let _in_time =
                timeout(LINGER_TIMEOUT, tokio::io::copy(&mut wire, &mut tokio::io::sink())).await;
        }
        Ok(())
    }

    async fn answer(
        &self,
        request: hyper::Request<Incoming>,
        arrival: ConnectionInfo,
    ) -> Result<Response, Infallible> {
        let resources = &self.routes.gateway.resources;
        self.place.set_busy();
        self.deadline.set(Instant::now() + REQUEST_TIMEOUT);
        let (head, mut body) = request.into_parts();
        let has_body = !body.is_end_stream();
        let (mut response, charge, is_read) =
            self.routes.handle_request(head, &mut body, arrival, &self.place).await;
        self.is_body_unread.set(has_body && !is_read);
        let is_stopping = resources.lifecycle.phase() > Phase::Serving;
        if is_stopping || self.place.is_contended() || self.is_body_unread.get() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        self.unwritten.borrow_mut().push((charge, Leases::take_from_response(&mut response)));
        self.deadline.set(Instant::now() + REQUEST_TIMEOUT);
        Ok(response)
    }

    fn on_flushed(&self) {
        let mut written = self.unwritten.borrow_mut();
        if !written.is_empty() {
            written
                .drain(..)
                .filter_map(|(_, leases)| leases)
                .for_each(Leases::cancel_release_on_drop);
            self.has_input.set(false);
            self.is_sending.set(false);
            self.place.set_idle();
            self.deadline.set(Instant::now() + self.idle_timeout);
        }
    }
}

fn is_send(request: &hyper::Request<Incoming>) -> bool {
    let target = request.headers().get("x-amz-target").map(HeaderValue::as_bytes);
    let is_plain = ["/messages", "/batch", "/transactions"]
        .iter()
        .any(|it| request.uri().path().ends_with(it));
    request.method() == hyper::Method::POST
        && target.map_or(is_plain, |it| it.starts_with(b"AmazonSQS.SendMessage"))
}

/// A socket wrapper that notifies the connection when responses are fully written. A flush signals that, because hyper
/// flushes only once its own buffer is empty.
struct Socket<'a> {
    wire: &'a mut Wire,
    connection: &'a Connection,
    /// A timer that runs while the client reads no bytes.
    stall: Option<Pin<Box<Sleep>>>,
    /// Whether hyper is waiting to read from the socket, and so will detect a client disconnect itself.
    is_reading: bool,
    read_ahead: BytesMut,
    /// A timer that runs from the end of the input during a send.
    half_close: Option<Pin<Box<Sleep>>>,
}

impl<'a> Socket<'a> {
    fn new(wire: &'a mut Wire, connection: &'a Connection) -> Self {
        Self {
            wire,
            connection,
            stall: None,
            is_reading: false,
            read_ahead: BytesMut::new(),
            half_close: None,
        }
    }

    /// Completes when the end of the input is to count as a hang-up.
    fn poll_half_close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.connection.is_sending.get() {
            return Poll::Ready(());
        }
        self.half_close.get_or_insert_with(|| Box::pin(sleep(HALF_CLOSE_TIMEOUT))).as_mut().poll(cx)
    }

    /// Fails if the client has disconnected during a request. hyper does not notice that while it buffers a pipelined
    /// request.
    fn check_hang_up(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Connection { place, unwritten, .. } = self.connection;
        if self.is_reading || place.is_idle() || !unwritten.borrow().is_empty() {
            return Ok(());
        }
        let bytes_max = self.connection.routes.gateway.resources.budget.read_bytes_max;
        while self.read_ahead.len() < HEAD_BYTES_MAX.min(bytes_max) {
            match pin!(self.wire.read_buf(&mut self.read_ahead)).poll(cx)? {
                Poll::Ready(0) if self.poll_half_close(cx).is_pending() => break,
                Poll::Ready(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Poll::Ready(_) => {}
                Poll::Pending => break,
            }
        }
        Ok(())
    }

    /// Returns the result of a write, or a timeout error if the write has stalled while other responses wait for its
    /// memory.
    fn fail_if_stalled<T>(
        &mut self,
        cx: &mut Context<'_>,
        write: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if write.is_ready() {
            self.stall = None;
            return write;
        }
        let stall = self.stall.get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT)));
        loop {
            ready!(stall.as_mut().poll(cx));
            if self.connection.unwritten.borrow().iter().any(|(charge, _)| charge.is_contended()) {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            stall.set(sleep(STALL_TIMEOUT / 4));
        }
    }
}

impl AsyncRead for Socket<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.read_ahead.is_empty() {
            let filled = into.filled().len();
            let bytes_max = self.connection.routes.gateway.resources.budget.read_bytes_max;
            let read = Pin::new(&mut (&mut *self.wire).take(bytes_max as u64)).poll_read(cx, into);
            self.is_reading = read.is_pending();
            ready!(read)?;
            if into.filled().len() == filled {
                ready!(self.poll_half_close(cx));
            }
        } else {
            let count = self.read_ahead.len().min(into.remaining());
            into.put_slice(&self.read_ahead[..count]);
            self.read_ahead.advance(count);
        }
        self.connection.has_input.set(true);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut *self.wire).poll_write(cx, bytes);
        self.fail_if_stalled(cx, write)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut *self.wire).poll_write_vectored(cx, parts);
        self.fail_if_stalled(cx, write)
    }

    /// Always true: without vectored writes, hyper copies each body into a buffer that never shrinks.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flush = Pin::new(&mut *self.wire).poll_flush(cx);
        ready!(self.fail_if_stalled(cx, flush))?;
        self.connection.on_flushed();
        if !self.connection.is_sending.get() && self.half_close.take().is_some() {
            cx.waker().wake_by_ref();
        }
        // hyper flushes whenever it is woken, so this is the place to check for a hang-up.
        Poll::Ready(self.check_hang_up(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.wire).poll_shutdown(cx)
    }
}
