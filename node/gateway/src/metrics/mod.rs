//! The endpoint for metrics and probes, on a port of its own.
//!
//! In a secured cluster metrics require HTTPS and the right to observe; the probes are public. Next: `server::metrics`
//! for the metrics, `sampler` for how they are taken, `accept` for their format,
//! `health` for the probes.

mod accept;
mod sampler;

use crate::connection::HEAD_BYTES_MAX;
use crate::exchange::{Response, bearer_token};
use crate::guard::{HostNames, UNKNOWN_HOST};
use crate::health::{self, stopping_response, text_response};
use crate::lifecycle::Lifecycle;
use crate::listener::{ConnectionSlot, ConnectionSlots};
use crate::observers;
use crate::view::{self, NodeView};
use accept::format_for;
use client::tls::Wire;
use engine::access::Access;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HOST, HeaderMap, HeaderValue, VARY, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use sampler::Sampler;
use server::Observer;
use server::metrics::{self, Format, Sample};
use server::security::{Security, matches_any_token_hash};
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, io};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

/// The connection limit of this port. Its sockets count against the file descriptors that the node reserves.
const CONNECTIONS_MAX: usize = 32;
/// The maximum lifetime of a connection, answered or not. A healthy node's event loop responds several times a second.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const OPEN_METRICS: HeaderValue =
    HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");
const PROMETHEUS: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// The HTTP endpoint that serves one node's metrics and health probes.
pub struct Endpoint {
    node: NodeView,
    sampler: Sampler,
    /// The node's keys, set when a secured node starts to run; before that there are no metrics to protect.
    security: Arc<OnceLock<Security>>,
    host_names: Arc<OnceLock<HostNames>>,
    lifecycle: Lifecycle,
}

impl Endpoint {
    /// An endpoint, and the observer that must be attached to the node. `lifecycle` is that of the node's gateway.
    #[must_use]
    pub fn new(
        security: Arc<OnceLock<Security>>,
        lifecycle: Lifecycle,
    ) -> (Self, Box<dyn Observer>) {
        let (node, publisher) = view::new_view_and_observer();
        let (sampler, recorder) = sampler::new_sampler_and_observer();
        let endpoint = Self { node, sampler, security, host_names: Arc::default(), lifecycle };
        (endpoint, observers::combine(vec![publisher, recorder]))
    }

    /// Also serves metrics under these names, once they are known.
    #[must_use]
    pub fn with_host_names(self, host_names: Arc<OnceLock<HostNames>>) -> Self {
        Self { host_names, ..self }
    }

    /// Serves for ever. Spawns local tasks, so real tokio must run it in a `LocalSet`.
    pub async fn run(self, listener: TcpListener) {
        let endpoint = Rc::new(self);
        let serve = |stream, place: ConnectionSlot| {
            let endpoint = endpoint.clone();
            tokio::task::spawn_local(async move {
                tokio::select! {
                    biased;
                    // Errors are ignored: the HTTP client reports them.
                    _ = endpoint.serve(stream, &place) => {}
                    () = place.evicted() => {}
                    () = sleep(CONNECTION_TIMEOUT) => {}
                }
            });
        };
        ConnectionSlots::new(CONNECTIONS_MAX)
            .accept_all(listener, std::future::pending(), serve)
            .await;
    }

    async fn serve(&self, stream: TcpStream, place: &ConnectionSlot) -> io::Result<()> {
        let stream = match self.security.get() {
            Some(security) => security.accept_http(stream).await?.0,
            None => Wire::Plain(stream),
        };
        let is_plain = !matches!(stream, Wire::Encrypted(_));
        let answer = service_fn(move |request| async move {
            place.set_busy();
            let response = self.answer(request, is_plain).await;
            // A scraper that does not read its response can be evicted like an idle one.
            place.set_idle();
            Ok::<_, Infallible>(response)
        });
        let mut http = http1::Builder::new();
        http.keep_alive(false)
            .auto_date_header(cfg!(not(feature = "sim")))
            .max_buf_size(HEAD_BYTES_MAX);
        http.serve_connection(TokioIo::new(stream), answer).await.map_err(io::Error::other)
    }

    async fn answer(&self, request: Request<Incoming>, is_plain: bool) -> Response {
        let path = request.uri().path();
        if !matches!(path, "/metrics" | "/healthz" | "/readyz") {
            let known = "not found; the routes are GET /metrics, /healthz and /readyz";
            return text_response(StatusCode::NOT_FOUND, known);
        }
        // The HTTP library drops the body of a response to HEAD.
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            let mut refusal = text_response(
                StatusCode::METHOD_NOT_ALLOWED,
                "method not allowed; use GET or HEAD",
            );
            refusal.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return refusal;
        }
        match path {
            "/metrics" if is_plain && self.security.get().is_some_and(|it| !it.is_gradual()) => {
                let way = "TLS required: use https://, and send the token of a user with the permission to observe";
                text_response(StatusCode::FORBIDDEN, way)
            }
            "/metrics" if is_plain && !self.is_own_host(request.headers()) => {
                text_response(StatusCode::FORBIDDEN, UNKNOWN_HOST)
            }
            "/metrics" => self.metrics(request.headers()).await,
            "/healthz" => health::liveness(&self.node).await,
            _ => health::readiness(&self.node, &self.lifecycle).await,
        }
    }

    fn is_own_host(&self, headers: &HeaderMap) -> bool {
        let none = HostNames::default();
        let names = self.host_names.get().unwrap_or(&none);
        headers.get_all(HOST).iter().all(|host| host.to_str().is_ok_and(|it| names.accepts(it)))
    }

    async fn metrics(&self, headers: &HeaderMap) -> Response {
        let (format, token) = (format_for(headers), bearer_token(headers));
        let security = self.security.clone();
        let sample = self.sampler.sample(move |now, replica, recorder| {
            let may = security.get().is_none_or(|it| may_observe(it, replica.access(), token));
            may.then(|| {
                Sample::of(now, replica, recorder, security.get())
                    .with_queues(now, replica, recorder)
            })
        });
        let Some(sample) = sample.await else { return stopping_response() };
        let Some(sample) = sample else {
            let way = "authentication required: send `Authorization: Bearer TOKEN`; `posthaste pass token` prints it, and \
                 the user needs `--observe`";
            let mut refusal = text_response(StatusCode::UNAUTHORIZED, way);
            refusal.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            return refusal;
        };
        let mut page = Response::new(metrics::write(sample, format));
        let kind = match format {
            Format::OpenMetrics => OPEN_METRICS,
            Format::Prometheus => PROMETHEUS,
        };
        page.headers_mut().insert(CONTENT_TYPE, kind);
        page.headers_mut().insert(VARY, HeaderValue::from_static("accept"));
        page
    }
}

/// Whether this token grants access to the metrics.
fn may_observe(security: &Security, access: &Access, token: Option<[u8; 32]>) -> bool {
    let Some(token) = token else { return security.is_gradual() };
    let user = access.users().find(|user| matches_any_token_hash(&user.tokens, &token));
    security.is_administrator(&token) || user.is_some_and(|user| user.check_observe().is_ok())
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").finish_non_exhaustive()
    }
}
