//! A Rust client and its thread, which starts calls in the order in which Python made them.

use crate::call::{Call, Output, Reply};
use crate::convert::{Json, Span, counters};
use crate::error::Error;
use crate::frames::CallResult;
use crate::message::{Message, NewMessage, Receipt};
use crate::process_local::{ProcessLocal, lock};
use gateway::dropped_forms::status_json;
use gateway::topic_forms::counters_json;
use posthaste::{Client, ErrorKind, Options, Pass, Settlement};
use pyo3::prelude::*;
use std::future::poll_fn;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};

const DEFAULT_NODE_ADDRESS: &str = "127.0.0.1:7400";
/// How many calls may wait for the thread before `enqueue` blocks. Every other call has a caller that waits for it.
const BACKLOG_MAX: usize = 1_024;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;
type Start = Box<dyn FnOnce(&Session, Reply) -> Task + Send>;

struct Request {
    start: Start,
    reply: Reply,
    made_at: Instant,
}

/// What a call can use on the client's thread.
pub(crate) struct Session {
    pub(crate) client: Client,
    /// Nothing is sent; it is dropped when the connection closes.
    open: watch::Sender<()>,
    is_held: Arc<AtomicBool>,
}

impl Session {
    /// Completes when the connection begins to close.
    pub(crate) fn closing(&self) -> impl Future<Output = ()> + use<> {
        let mut open = self.open.subscribe();
        async move { while open.changed().await.is_ok() {} }
    }

    /// Keeps later calls from starting until this call drops the guard.
    pub(crate) fn hold_later_calls(&self) -> OrderGuard {
        self.is_held.store(true, Ordering::Relaxed);
        OrderGuard(Arc::clone(&self.is_held))
    }

    /// Polls the call here before it gets a task, so that the client batches all calls that are waiting.
    async fn start(&self, mut task: Task) {
        let is_finished = poll_fn(|cx| match task.as_mut().poll(cx) {
            Poll::Pending if self.is_held.load(Ordering::Relaxed) => Poll::Pending,
            polled => Poll::Ready(polled.is_ready()),
        });
        if !is_finished.await {
            drop(tokio::spawn(task));
        }
    }
}

pub(crate) struct OrderGuard(Arc<AtomicBool>);

impl Drop for OrderGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

struct Channels {
    requests: mpsc::UnboundedSender<Request>,
    /// Passes the reply to `close`.
    closer: oneshot::Sender<Reply>,
}

/// A connection to a cluster. Dropping it closes it in the background.
#[pyclass(frozen, module = "posthaste._native")]
pub(crate) struct Connection {
    channels: ProcessLocal<Mutex<Option<Channels>>>,
    backlog: Arc<AtomicUsize>,
}

#[pyfunction]
pub(crate) fn connect(
    nodes: Vec<String>,
    credentials: Option<PathBuf>,
    timeout: Span,
    connect_timeout: Span,
) -> PyResult<Call> {
    if timeout.0.is_zero() || connect_timeout.0.is_zero() {
        return Err(Error::invalid("timeout and connect_timeout must be greater than zero").into());
    }
    let mut nodes = server::addresses::parse_nodes(&nodes.join(",")).map_err(Error::invalid)?;
    let options =
        Options { timeout: timeout.0, connect_timeout: connect_timeout.0, ..Options::default() };
    let connecting = async move {
        let Some(file) = credentials else {
            if nodes.is_empty() {
                nodes.push(DEFAULT_NODE_ADDRESS.to_owned());
            }
            return Ok(Client::connect(&nodes, options).await?);
        };
        let mut pass = Pass::read(&file).map_err(|error| Error::invalid(error.to_string()))?;
        if !nodes.is_empty() {
            pass.nodes = nodes;
        }
        Ok(Client::connect_as(pass, options).await?)
    };
    let (call, mut reply) = Call::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("posthaste".into()).spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                () = reply.cancelled() => {}
                connected = connecting => match connected {
                    Ok(client) => serve(client, timeout.0, reply).await,
                    Err(error) => reply.send(Err::<(), _>(error)),
                },
            }
        });
    })?;
    Ok(call)
}

async fn serve(client: Client, timeout: Duration, connected: Reply) {
    let ((requests, mut incoming), (closer, closed)) =
        (mpsc::unbounded_channel(), oneshot::channel());
    let channels = ProcessLocal::new(Mutex::new(Some(Channels { requests, closer })));
    let backlog = Arc::new(AtomicUsize::new(0));
    connected.send(Ok(Connection { channels, backlog: Arc::clone(&backlog) }));

    let session = Session { client, open: watch::Sender::new(()), is_held: Arc::default() };
    while let Some(Request { start, reply, made_at }) = incoming.recv().await {
        backlog.fetch_sub(1, Ordering::Relaxed);
        if made_at.elapsed() < timeout {
            session.start(start(&session, reply)).await;
        } else {
            let message = format!(
                "the call waited for {timeout:?} behind earlier calls, and had no effect; check the cluster, or \
                 keep fewer calls in flight"
            );
            reply.send(Err::<(), _>(Error::new(ErrorKind::Unavailable, message)));
        }
    }
    drop(session.open);
    session.client.close(timeout).await;
    // Lets the tasks of the last calls pass their results on.
    tokio::task::yield_now().await;
    if let Ok(reply) = closed.await {
        reply.send(Ok(()));
    }
}

impl Connection {
    /// Runs an operation on the client's thread to its end, even if the call is cancelled.
    pub(crate) fn call<T: Output, F: Future<Output = Result<T, Error>> + Send + 'static>(
        &self,
        operation: impl FnOnce(Client) -> F + Send + 'static,
    ) -> Result<Call, Error> {
        self.spawn(|session, reply| {
            let running = operation(session.client.clone());
            async move { reply.send(running.await) }
        })
    }

    /// Like [`call`](Self::call), for an operation that sends its own reply.
    pub(crate) fn spawn<F: Future<Output = ()> + Send + 'static>(
        &self,
        operation: impl FnOnce(&Session, Reply) -> F + Send + 'static,
    ) -> Result<Call, Error> {
        self.submit(Box::new(|session, reply| Box::pin(operation(session, reply))))
    }

    fn submit(&self, start: Start) -> Result<Call, Error> {
        let channels = lock(self.channels.get()?);
        let requests = &channels.as_ref().ok_or_else(Error::closed)?.requests;
        let (call, reply) = Call::new();
        self.backlog.fetch_add(1, Ordering::Relaxed);
        requests
            .send(Request { start, reply, made_at: Instant::now() })
            .map_err(|_| Error::closed())?;
        Ok(call)
    }
}

#[pymethods]
impl Connection {
    /// If too many calls wait to be started, returns one that completes after them.
    fn backpressure(&self) -> Result<Option<Call>, Error> {
        let is_full = self.backlog.load(Ordering::Relaxed) >= BACKLOG_MAX;
        is_full.then(|| self.call(async |_| Ok(()))).transpose()
    }

    fn close(&self) -> Call {
        let (call, reply) = Call::new();
        match self.channels.get().ok().and_then(|it| lock(it).take()) {
            Some(channels) => drop(channels.closer.send(reply)),
            None => reply.send(Ok(())),
        }
        call
    }

    fn leader(&self) -> Result<Call, Error> {
        self.call(async |client| Ok(client.admin().members().await?.leader.0))
    }

    fn queues(&self) -> Result<Call, Error> {
        self.call(async |client| Ok(Json(client.list().await?.iter().map(counters).collect())))
    }

    fn dropped_status(&self) -> Result<Call, Error> {
        self.call(async |client| Ok(Json(status_json(&client.dropped_status().await?))))
    }

    fn topics(&self) -> Result<Call, Error> {
        self.call(async |client| {
            Ok(Json(client.topics().await?.iter().map(counters_json).collect()))
        })
    }

    /// Commits a transaction. Each output has a destination, and says whether that is a topic. `result` is that of
    /// the inputs.
    #[pyo3(signature = (inputs, outputs, result = None))]
    fn commit(
        &self,
        inputs: Vec<PyRef<'_, Message>>,
        outputs: Vec<(String, bool, NewMessage)>,
        result: Option<CallResult>,
    ) -> Result<Call, Error> {
        let inputs =
            inputs.iter().map(|it| Ok((Arc::clone(&it.queue), it.handle()?, it.job.clone())));
        let inputs: Vec<_> = inputs.collect::<Result<_, Error>>()?;
        self.call(async move |client| {
            let mut transaction = client.transaction();
            for (queue, handle, _) in &inputs {
                transaction = match result.clone() {
                    Some(result) => transaction.complete_with(queue, *handle, result.into()),
                    None => transaction.settle(queue, *handle, Settlement::Acknowledge),
                };
            }
            for (to, is_topic, mut output) in outputs {
                if !is_topic {
                    output.adapt_to(&client.queue(&to)).await?;
                }
                let NewMessage(message, options) = output;
                transaction = match is_topic {
                    true => transaction.publish_with(&to, message, options),
                    false => transaction.send_with(&to, message, options),
                };
            }
            let published = transaction.commit().await?;
            for job in inputs.into_iter().filter_map(|it| it.2) {
                job.awaits_commit.store(false, Ordering::Relaxed);
            }
            Ok(Vec::from_iter(published.into_iter().map(Receipt)))
        })
    }
}
