//! Accepts connections and serves each until it ends or stalls.
//!
//! Owns the bound on connections, their deadlines, and what a response holds until it is written. When a client hangs
//! up, its request's future is dropped. Next: `budget` for the bytes, `routes` for the answers.

use crate::budget::{Budget, Charge};
use crate::exchange::{Arrival, Request, Response};
use crate::poll::Leases;
use crate::routes::Routes;
use bytes::Bytes;
use client::tls::Wire;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// For the TLS handshake and the head of the first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// For answering a request, and again until the next one. Longer than a long poll with a fail-over, and than SDKs and
/// load balancers keep an idle connection.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The read buffer of a connection, which bounds the head of a request.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

struct Listener {
    routes: Routes,
    budget: Budget,
    places: Arc<Semaphore>,
}

/// Connections beyond `connections_max` wait in the kernel's backlog.
pub(crate) async fn accept_all(socket: TcpListener, routes: Routes, connections_max: usize) {
    let places = Arc::new(Semaphore::new(connections_max));
    let listener = Rc::new(Listener { routes, budget: Budget::default(), places });
    loop {
        let Ok((stream, _)) = socket.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let place = listener.places.clone().acquire_owned().await;
        let connection = Connection {
            listener: listener.clone(),
            deadline: Cell::new(Instant::now() + FIRST_REQUEST_TIMEOUT),
            unwritten: RefCell::default(),
        };
        tokio::task::spawn_local(async move {
            tokio::select! {
                biased;
                // Reporting a failure is left to the HTTP client.
                _ = connection.serve(stream) => {}
                () = connection.stalled() => {}
            }
            drop(place);
        });
    }
}

struct Connection {
    listener: Rc<Listener>,
    deadline: Cell<Instant>,
    /// What responses hold until the kernel has all their bytes.
    unwritten: RefCell<Vec<(Charge, Option<Leases>)>>,
}

impl Connection {
    async fn stalled(&self) {
        while Instant::now() < self.deadline.get() {
            tokio::time::sleep_until(self.deadline.get()).await;
        }
    }

    async fn serve(&self, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let (local, remote) = (stream.local_addr()?, stream.peer_addr()?);
        let wire = match &self.listener.routes.gateway.security {
            Some(security) => security.accept_http(stream).await?.0,
            None => Wire::Plain(stream),
        };
        let arrival = Arrival { is_encrypted: matches!(wire, Wire::Encrypted(_)), local, remote };
        let service = service_fn(|request| self.answer(request, arrival));
        let socket = TokioIo::new(Socket { wire, connection: self });
        let mut http = http1::Builder::new();
        let served = http.max_buf_size(HEAD_BYTES_MAX).serve_connection(socket, service);
        served.await.map_err(io::Error::other)
    }

    async fn answer(
        &self,
        request: hyper::Request<Incoming>,
        arrival: Arrival,
    ) -> Result<Response, Infallible> {
        let Listener { routes, budget, places } = &*self.listener;
        self.deadline.set(Instant::now() + STALL_TIMEOUT);
        let (mut head, body) = request.into_parts();
        routes.ingress.resolve(&mut head, arrival);
        let (body, _charge, read) = match budget.read(body).await {
            Ok((body, charge)) => (body, Some(charge), Ok(())),
            Err(rejection) => (Bytes::new(), None, Err(rejection)),
        };
        let mut response = routes.answer(&Request::from_parts(head, body), read).await;
        // Connections take turns while all places are taken.
        if places.available_permits() == 0 {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        let held = (budget.charge(response.body().len()), Leases::detach(&mut response));
        self.unwritten.borrow_mut().push(held);
        self.deadline.set(Instant::now() + STALL_TIMEOUT);
        Ok(response)
    }
}

/// Tells its connection when responses are written: hyper flushes only once its own buffer is empty.
struct Socket<'a> {
    wire: Wire,
    connection: &'a Connection,
}

impl AsyncRead for Socket<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_read(cx, into)
    }
}

impl AsyncWrite for Socket<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.wire).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.wire).poll_write_vectored(cx, parts)
    }

    /// Otherwise hyper copies each body into a buffer that never shrinks.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.wire).poll_flush(cx))?;
        let mut written = self.connection.unwritten.borrow_mut();
        written.drain(..).filter_map(|(_, leases)| leases).for_each(Leases::keep);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_shutdown(cx)
    }
}
