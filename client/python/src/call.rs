//! The pending result of an operation, and the two ways to wait for it: on a thread, or in an event loop.

use crate::error::Error;
use crate::process_local::{ProcessLocal, lock};
use posthaste::ErrorKind;
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use std::io::{Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;
use tokio::sync::oneshot;

/// How often a blocked thread returns to the interpreter, which then runs signal handlers.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A result that becomes a Python object on the thread that takes it.
pub(crate) trait Output: Send + 'static {
    fn into_python(self: Box<Self>, py: Python<'_>) -> PyResult<Py<PyAny>>;
}

impl<T: for<'py> IntoPyObject<'py> + Send + 'static> Output for T {
    fn into_python(self: Box<Self>, py: Python<'_>) -> PyResult<Py<PyAny>> {
        (*self).into_py_any(py)
    }
}

type CallResult = Result<Box<dyn Output>, Error>;

/// Completes a [`Call`].
pub(crate) struct Reply(oneshot::Sender<CallResult>);

impl Reply {
    pub(crate) fn send(self, result: Result<impl Output, Error>) {
        let _awaited = self.0.send(result.map(|it| Box::new(it) as _));
    }

    /// Completes when the call is cancelled or dropped.
    pub(crate) async fn cancelled(&mut self) {
        self.0.closed().await;
    }
}

enum State {
    Pending(oneshot::Receiver<CallResult>),
    Ready(CallResult),
    Taken,
}

impl State {
    fn ready(result: Option<CallResult>) -> Self {
        let unanswered =
            "the client was closed before the call was answered; it may have taken effect";
        Self::Ready(
            result.unwrap_or_else(|| Err(Error::new(ErrorKind::OutcomeUnknown, unanswered))),
        )
    }
}

/// A result, with warnings for the logger `posthaste`.
pub(crate) struct WithWarnings<T>(pub(crate) T, pub(crate) Vec<String>);

impl<T: Output> Output for WithWarnings<T> {
    fn into_python(self: Box<Self>, py: Python<'_>) -> PyResult<Py<PyAny>> {
        for warning in self.1 {
            let logger = py.import("logging")?.call_method1("getLogger", ("posthaste",))?;
            logger.call_method1("warning", ("%s", warning))?;
        }
        Box::new(self.0).into_python(py)
    }
}

/// An operation that has been started. It has one waiter at a time.
#[pyclass(frozen, generic, module = "posthaste._native")]
pub(crate) struct Call(ProcessLocal<Mutex<State>>);

impl Call {
    pub(crate) fn new() -> (Self, Reply) {
        let (reply, result) = oneshot::channel();
        (Self(ProcessLocal::new(Mutex::new(State::Pending(result)))), Reply(reply))
    }

    fn is_ready(&self, waker: &Waker) -> Result<bool, Error> {
        let mut state = lock(self.0.get()?);
        if let State::Pending(result) = &mut *state {
            let Poll::Ready(result) = Pin::new(result).poll(&mut Context::from_waker(waker)) else {
                return Ok(false);
            };
            *state = State::ready(result.ok());
        }
        Ok(true)
    }

    fn take(&self) -> Result<State, Error> {
        Ok(std::mem::replace(&mut lock(self.0.get()?), State::Taken))
    }
}

#[pymethods]
impl Call {
    /// Waits briefly without the GIL, and returns whether the result is ready.
    fn wait(&self, py: Python<'_>) -> Result<bool, Error> {
        let waker = Arc::new(Unpark(thread::current())).into();
        if self.is_ready(&waker)? {
            return Ok(true);
        }
        py.detach(|| thread::park_timeout(SIGNAL_CHECK_INTERVAL));
        self.is_ready(&waker)
    }

    /// Returns whether the result is ready. If not, `notifier` reports `token` when it is.
    fn poll(&self, notifier: &Notifier, token: u64) -> Result<bool, Error> {
        self.is_ready(&Arc::new(Notify { queue: Arc::clone(notifier.0.get()?), token }).into())
    }

    /// Whether the call has completed. Does not disturb its waiter.
    fn done(&self) -> Result<bool, Error> {
        let mut state = lock(self.0.get()?);
        if let State::Pending(result) = &mut *state {
            match result.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => return Ok(false),
                result => *state = State::ready(result.ok()),
            }
        }
        Ok(true)
    }

    /// The error of a call that is [`done`](Self::done), unless its result has been taken.
    fn error(&self) -> Result<Option<PyErr>, Error> {
        let error = match &*lock(self.0.get()?) {
            State::Ready(result) => result.as_ref().err().cloned(),
            State::Pending(_) | State::Taken => None,
        };
        Ok(error.map(PyErr::from))
    }

    /// Takes the result of a call that has completed.
    fn result(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.is_ready(Waker::noop())?;
        match self.take()? {
            State::Ready(result) => result?.into_python(py),
            State::Pending(_) | State::Taken => {
                Err(PyRuntimeError::new_err("the call has no result"))
            }
        }
    }

    /// Discards the result.
    fn cancel(&self) {
        drop(self.take());
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Wakes an event loop through a socket, once for each batch of completed calls.
#[pyclass(frozen, module = "posthaste._native")]
pub(crate) struct Notifier(ProcessLocal<Arc<CompletionQueue>>);

struct CompletionQueue {
    tokens: Mutex<Vec<u64>>,
    reader: UnixStream,
    writer: UnixStream,
}

#[pymethods]
impl Notifier {
    #[new]
    fn new() -> PyResult<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        let queue = CompletionQueue { tokens: Mutex::default(), reader, writer };
        Ok(Self(ProcessLocal::new(Arc::new(queue))))
    }

    fn fileno(&self) -> Result<RawFd, Error> {
        Ok(self.0.get()?.reader.as_raw_fd())
    }

    /// The tokens of the calls that have completed.
    fn drain(&self) -> Result<Vec<u64>, Error> {
        let queue = self.0.get()?;
        // Read first: the other order could consume the wake-up of a later token.
        let _read = (&queue.reader).read(&mut [0; 16]);
        Ok(std::mem::take(&mut lock(&queue.tokens)))
    }
}

struct Notify {
    queue: Arc<CompletionQueue>,
    token: u64,
}

impl Wake for Notify {
    fn wake(self: Arc<Self>) {
        let mut tokens = lock(&self.queue.tokens);
        tokens.push(self.token);
        if tokens.len() == 1 {
            drop(tokens);
            // A full socket is readable already.
            let _written = (&self.queue.writer).write(&[0]);
        }
    }
}
