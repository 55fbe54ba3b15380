//! The HTTP endpoint: metrics, liveness and readiness.
//!
//! Owns the endpoint, and the observer that answers it from the node's loop. Between requests it tracks only the number
//! of flushes and the leader's commit index. Simulated nodes have none of this. In a secured cluster metrics require
//! HTTPS and the right to observe; the probes are public. Next: `page` for the metrics, `health` for readiness,
//! `accept` for the format.

mod accept;
mod page;

use crate::exchange::token_in;
use crate::health::Health;
use accept::format_for;
use client::tls::Wire;
use engine::access::Access;
use engine::engine::Status;
use engine::ids::LogIndex;
use engine::queue::{Queues, Reply};
use engine::raft::{Body, Message};
use engine::replica::{Effect, Input, Replica};
use engine::storage::disk::{DiskOp, Lane};
use engine::time::Now;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderMap, HeaderValue, VARY, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use page::{Format, Sample};
use server::Failure;
use server::Observer;
use server::security::{Security, Shown, is_among};
use std::convert::Infallible;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot};

/// The name under which filters know this module.
const LOG_TARGET: &str = "node::cli::metrics";
/// Concurrent requests; further ones wait.
const QUESTIONS_MAX: usize = 8;
/// A connection ends after this, answered or not. A node's loop turns several times a second.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted, for want of file descriptors for example.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const OPEN_METRICS: HeaderValue =
    HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");
const PROMETHEUS: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
const PLAIN: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

/// A request to the node's loop.
enum Question {
    /// Answered with `None` if the token gives no right to observe.
    Metrics(Option<[u8; 32]>, oneshot::Sender<Option<Sample>>),
    Health(oneshot::Sender<Health>),
}

/// Serves the endpoint until the process ends. The returned observer must be attached to the node.
pub fn offer(
    address: &str,
    security: Arc<OnceLock<Security>>,
) -> Result<Box<dyn Observer>, Failure> {
    let refused = |error| {
        format!("cannot offer metrics at {address}: {error}; give a free address with --metrics")
    };
    let listener = std::net::TcpListener::bind(address).map_err(refused)?;
    listener.set_nonblocking(true).map_err(refused)?;
    let (questions, asked) = mpsc::channel(QUESTIONS_MAX);
    let node = Node { questions, is_open: Arc::default(), security: security.clone() };
    let (flushes, leader_commit, is_open) = (0, LogIndex::ZERO, node.is_open.clone());
    let watcher = Watcher { asked, flushes, leader_commit, is_open, security };
    let runtime = server::runtime::runtime()?;
    // Use a separate thread, so that liveness probes are answered while the node opens a long log; otherwise it would
    // be killed.
    let serve = move || {
        runtime.block_on(async {
            match TcpListener::from_std(listener) {
                Ok(listener) => accept_all(listener, node).await,
                Err(error) => tracing::error!(target: LOG_TARGET, "cannot offer metrics: {error}; restart the node"),
            }
        });
    };
    std::thread::Builder::new().name("metrics".to_owned()).spawn(serve).map_err(refused)?;
    Ok(Box::new(watcher))
}

/// Answers pending requests at the end of each turn.
struct Watcher {
    asked: mpsc::Receiver<Question>,
    flushes: u64,
    /// The highest commit index heard from a leader.
    leader_commit: LogIndex,
    is_open: Arc<AtomicBool>,
    security: Arc<OnceLock<Security>>,
}

/// Whether this token grants access to the metrics.
fn may_observe(security: &Security, access: &Access, token: Option<[u8; 32]>) -> bool {
    let Some(token) = token else { return security.is_gradual() };
    let user = access.users().find(|user| is_among(&user.tokens, &token));
    security.is_administrator(&token) || user.is_some_and(|user| user.check_observe().is_ok())
}

impl Observer for Watcher {
    fn on_input(&mut self, _: Now, input: &Input) {
        if let Input::Peer { message: Message { body: Body::Append { commit, .. }, .. }, .. } =
            input
        {
            self.leader_commit = self.leader_commit.max(*commit);
        }
    }

    fn on_effect(&mut self, _: Now, effect: &Effect<Reply>) {
        if let Effect::Disk(job) = effect
            && job.lane == Lane::Write
        {
            let is_flush = job.ops.iter().any(|op| matches!(op, DiskOp::Sync { .. }));
            self.flushes += u64::from(is_flush);
        }
    }

    fn on_turn(&mut self, now: Now, replica: &Replica<Queues>) {
        while let Ok(question) = self.asked.try_recv() {
            // A failed send only means that the requester has gone.
            match question {
                Question::Metrics(token, scrape) => {
                    let security = self.security.get();
                    let may = security.is_none_or(|it| may_observe(it, replica.access(), token));
                    let sample = may.then(|| Sample::of(now, replica, self.flushes, security));
                    let _ = scrape.send(sample);
                }
                Question::Health(probe) => {
                    let _ = probe.send(Health::of(&replica.status(), self.leader_commit));
                }
            }
        }
    }

    fn on_open(&mut self, _: &Status) {
        self.is_open.store(true, Ordering::Relaxed);
    }
}

/// The HTTP side's handle to the node.
#[derive(Clone)]
struct Node {
    questions: mpsc::Sender<Question>,
    /// Whether recovery has finished and the loop runs.
    is_open: Arc<AtomicBool>,
    /// Set when a secured node starts to run; before that there are no metrics to protect.
    security: Arc<OnceLock<Security>>,
}

async fn accept_all(listener: TcpListener, node: Node) {
    let places = Arc::new(Semaphore::new(QUESTIONS_MAX));
    loop {
        let place = places.clone().acquire_owned().await.expect("the semaphore stays open");
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let node = node.clone();
        tokio::spawn(async move {
            // Reporting a failure is left to the HTTP client.
            let _ = tokio::time::timeout(CONNECTION_TIMEOUT, node.serve(stream)).await;
            drop(place);
        });
    }
}

impl Node {
    async fn serve(&self, stream: TcpStream) -> io::Result<()> {
        let (stream, is_plain) = match self.security.get() {
            Some(security) => {
                let (stream, shown) = security.accept_http(stream).await?;
                (stream, matches!(shown, Shown::Nobody))
            }
            None => (Wire::Plain(stream), true),
        };
        let answer = service_fn(move |request| async move {
            Ok::<_, Infallible>(self.answer(request, is_plain).await)
        });
        let mut http = http1::Builder::new();
        let connection = http.keep_alive(false).serve_connection(TokioIo::new(stream), answer);
        connection.await.map_err(io::Error::other)
    }

    async fn answer(&self, request: Request<Incoming>, is_plain: bool) -> Response<String> {
        let path = request.uri().path();
        if !matches!(path, "/metrics" | "/healthz" | "/readyz") {
            let known = "there is only GET /metrics, /healthz and /readyz\n";
            return plain(StatusCode::NOT_FOUND, known);
        }
        // The HTTP library drops the body of a response to HEAD.
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            let mut refusal = plain(StatusCode::METHOD_NOT_ALLOWED, "there is only GET and HEAD\n");
            refusal.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return refusal;
        }
        match path {
            "/metrics" if is_plain && self.security.get().is_some_and(|it| !it.is_gradual()) => {
                let way = "this cluster is secured: ask for https://, and show the token of a user who may observe\n";
                plain(StatusCode::FORBIDDEN, way)
            }
            "/metrics" => self.metrics(request.headers()).await,
            "/healthz" => self.healthz().await,
            _ => self.readyz().await,
        }
    }

    async fn metrics(&self, headers: &HeaderMap) -> Response<String> {
        let (format, token) = (format_for(headers), token_in(headers));
        let sample = self.ask(|scrape| Question::Metrics(token, scrape)).await;
        let Some(sample) = sample else { return stopping() };
        let Some(sample) = sample else {
            let way = "show who you are, with `Authorization: Bearer TOKEN`: `posthaste pass token` prints it, and the user \
                       needs `--observe`\n";
            let mut refusal = plain(StatusCode::UNAUTHORIZED, way);
            refusal.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            return refusal;
        };
        let mut page = Response::new(page::write(sample, format));
        let kind = match format {
            Format::OpenMetrics => OPEN_METRICS,
            Format::Prometheus => PROMETHEUS,
        };
        page.headers_mut().insert(CONTENT_TYPE, kind);
        page.headers_mut().insert(VARY, HeaderValue::from_static("accept"));
        page
    }

    /// Liveness: if this fails, a restart may help.
    async fn healthz(&self) -> Response<String> {
        if !self.is_open() {
            return plain(StatusCode::OK, "alive: the node is starting\n");
        }
        match self.ask(Question::Health).await {
            Some(_) => plain(StatusCode::OK, "alive\n"),
            None => stopping(),
        }
    }

    /// Readiness: whether this node should get clients.
    async fn readyz(&self) -> Response<String> {
        if !self.is_open() {
            return plain(
                StatusCode::SERVICE_UNAVAILABLE,
                "not ready: the node is starting; see its log\n",
            );
        }
        match self.ask(Question::Health).await {
            Some(Health::Ready { remark }) => plain(StatusCode::OK, &format!("ready{remark}\n")),
            Some(Health::NotReady { reason }) => {
                plain(StatusCode::SERVICE_UNAVAILABLE, &format!("not ready: {reason}\n"))
            }
            None => stopping(),
        }
    }

    fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// `None` when the node's loop has ended.
    async fn ask<T>(&self, question: impl FnOnce(oneshot::Sender<T>) -> Question) -> Option<T> {
        let (sender, answer) = oneshot::channel();
        self.questions.send(question(sender)).await.ok()?;
        answer.await.ok()
    }
}

fn stopping() -> Response<String> {
    plain(StatusCode::SERVICE_UNAVAILABLE, "the node is stopping\n")
}

fn plain(status: StatusCode, words: &str) -> Response<String> {
    let mut response = Response::new(words.to_owned());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, PLAIN);
    response
}
