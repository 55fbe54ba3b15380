//! Messages to send, their receipts, and messages that were received.

use crate::call::Output;
use crate::convert::{Json, Span, Tenant, in_range, unix_millis};
use crate::error::Error;
use client::TASK_HEADER;
use engine::limits::DELAY_MILLIS_MAX;
use gateway::dropped_forms::with_drop;
use posthaste::{
    Accepted, Delivery, DroppedMessage, GROUP_HEADER, Handle, MessageId, Position, Published,
    QueueError, SUBJECT_HEADER, SendOptions, Stored, TENANT_HEADER,
};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{
    IntoPyDict, PyByteArray, PyBytes, PyDict, PyList, PyMapping, PyMemoryView, PyString,
};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use uuid::Uuid;

/// As in `posthaste send`.
const KEY_WINDOW_MILLIS_DEFAULT: u64 = 5 * 60 * 1_000;

/// A body with its options, for `send_many` and `publish_many`.
#[pyclass(frozen, from_py_object, module = "posthaste")]
#[derive(Clone)]
pub(crate) struct NewMessage(pub(crate) posthaste::NewMessage, pub(crate) SendOptions);

#[pymethods]
impl NewMessage {
    #[new]
    #[pyo3(signature = (
        body, *, headers = None, id = None, sender = None, subject = None, delay = None, at = None, group = None,
        key = None, key_window = None, priority = 0, ttl = None, track = false, tenant = None,
    ))]
    #[expect(clippy::too_many_arguments, reason = "keyword arguments")]
    fn new(
        body: &Bound<'_, PyAny>,
        headers: Option<&Bound<'_, PyMapping>>,
        id: Option<&Bound<'_, PyAny>>,
        sender: Option<String>,
        subject: Option<String>,
        delay: Option<Span>,
        at: Option<&Bound<'_, PyAny>>,
        group: Option<String>,
        key: Option<String>,
        key_window: Option<Span>,
        priority: i64,
        ttl: Option<Span>,
        track: bool,
        tenant: Option<Tenant>,
    ) -> PyResult<Self> {
        if key.is_none() && key_window.is_some() {
            return Err(Error::invalid("key_window needs a deduplication key; add key=").into());
        }
        if at.is_some() && delay.is_some() {
            return Err(Error::invalid("give at= or delay=, not both").into());
        }
        if delay.is_some_and(|it| it.millis() > DELAY_MILLIS_MAX) {
            return Err(Error::invalid(
                "the delay is too long: the maximum is 14d; for a later date, use at=",
            )
            .into());
        }
        let message = posthaste::NewMessage {
            id: id.map(parse_id).transpose()?,
            from: sender.unwrap_or_default(),
            to: String::new(),
            headers: headers.map(parse_headers).transpose()?.unwrap_or_default(),
            body: encode_body(body)?,
        };
        let mut options = SendOptions::default().priority(in_range("priority", priority, 0, 255)?);
        options.delay_millis = delay.map_or(0, Span::millis);
        // A date in the past overrides the queue's own delay, which a delay of zero would not.
        options.deliver_at_millis =
            at.map(unix_millis).transpose()?.or(delay.map(Span::millis).filter(|it| *it == 0));
        (options.group, options.track) = (group, track);
        options.key =
            key.map(|key| (key, key_window.map_or(KEY_WINDOW_MILLIS_DEFAULT, Span::millis)));
        options.ttl_millis = ttl.map(Span::millis);
        let message = tenant.into_iter().fold(message, |message, it| message.tenant(it.0));
        Ok(Self(subject.into_iter().fold(message, posthaste::NewMessage::subject), options))
    }
}

impl NewMessage {
    /// Calls of tasks are tracked by default, so a cluster that is too old for that gets them untracked.
    pub(crate) async fn adapt_to(&mut self, queue: &posthaste::Queue) -> Result<(), QueueError> {
        if self.1.track && self.0.headers.iter().any(|it| it.0 == TASK_HEADER) {
            self.1.track = queue.supports_jobs().await?;
        }
        Ok(())
    }

    pub(crate) fn batch(messages: Vec<Self>) -> Vec<(posthaste::NewMessage, SendOptions)> {
        messages.into_iter().map(|Self(message, options)| (message, options)).collect()
    }
}

pub(crate) fn parse_id(id: &Bound<'_, PyAny>) -> PyResult<MessageId> {
    let invalid =
        |_| format!("the message id {id:?} is not a UUID; to deduplicate by any string, use key=");
    let uuid = Uuid::try_parse(id.str()?.to_str()?).map_err(invalid).map_err(Error::invalid)?;
    Ok(MessageId(uuid.into_bytes()))
}

/// The others are attributes of a message.
pub(crate) fn is_user_header(name: &str) -> bool {
    ![GROUP_HEADER, SUBJECT_HEADER, TENANT_HEADER].contains(&name)
}

pub(crate) fn parse_headers(headers: &Bound<'_, PyMapping>) -> PyResult<Vec<(String, String)>> {
    let parse = |item: Bound<'_, PyAny>| {
        item.extract().map_err(|_| {
            PyTypeError::new_err(format!(
                "invalid header {item}; its name and value must be strings"
            ))
        })
    };
    headers.items()?.iter().map(parse).collect()
}

pub(crate) fn encode_body(body: &Bound<'_, PyAny>) -> PyResult<Vec<u8>> {
    static ENCODE: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let py = body.py();
    if let Ok(bytes) = body.cast::<PyBytes>() {
        Ok(bytes.as_bytes().to_vec())
    } else if let Ok(text) = body.cast::<PyString>() {
        Ok(text.to_str()?.into())
    } else if body.is_instance_of::<PyDict>() || body.is_instance_of::<PyList>() {
        encode_body(&ENCODE.import(py, "posthaste._types", "encode_json")?.call1((body,))?)
    } else if body.is_instance_of::<PyByteArray>() || body.is_instance_of::<PyMemoryView>() {
        encode_body(&py.get_type::<PyBytes>().call1((body,))?)
    } else {
        let found = body.get_type().name()?;
        Err(PyTypeError::new_err(format!("a body must be bytes, str, dict or list, not {found}")))
    }
}

/// The confirmation that a quorum has a message on disk.
#[pyclass(frozen, subclass, module = "posthaste")]
pub(crate) struct Receipt(pub(crate) Published);

impl From<Accepted> for Receipt {
    fn from(accepted: Accepted) -> Self {
        Self(Published::new(accepted, (!accepted.sent.duplicate).into()))
    }
}

#[pymethods]
impl Receipt {
    /// For a subclass.
    #[new]
    fn new(receipt: &Self) -> Self {
        Self(receipt.0)
    }

    #[getter]
    fn id(&self) -> String {
        self.0.accepted.id.to_string()
    }

    #[getter]
    fn position(&self) -> (u64, u32) {
        let position = self.0.accepted.sent.receipt.position;
        (position.index.0, position.offset)
    }

    #[getter]
    fn duplicate(&self) -> bool {
        self.0.accepted.sent.duplicate
    }

    #[getter]
    fn copies(&self) -> u32 {
        self.0.copies
    }

    fn __repr__(&self) -> String {
        let duplicate = if self.duplicate() { ", duplicate" } else { "" };
        format!(
            "<Receipt of {} at {}{duplicate}>",
            self.id(),
            self.0.accepted.sent.receipt.position
        )
    }
}

/// What a worker and its handler share about one message.
#[derive(Default)]
pub(crate) struct JobState {
    pub(crate) is_cancelled: AtomicBool,
    /// The message is in a transaction that has not committed, so acknowledging it would lose the outputs.
    pub(crate) awaits_commit: AtomicBool,
}

pub(crate) enum Source {
    Received(Delivery),
    Browsed(Stored),
    Dropped(DroppedMessage),
}

/// A message that was received or browsed.
#[pyclass(frozen, module = "posthaste")]
pub(crate) struct Message {
    pub(crate) queue: Arc<str>,
    pub(crate) source: Source,
    /// Set if a worker holds the lease.
    pub(crate) job: Option<Arc<JobState>>,
}

impl Message {
    pub(crate) fn new(queue: &Arc<str>, source: Source) -> Self {
        Self { queue: Arc::clone(queue), source, job: None }
    }

    pub(crate) fn handle(&self) -> Result<Handle, Error> {
        match &self.source {
            Source::Received(delivery) => Ok(delivery.handle),
            Source::Dropped(_) => {
                Err(Error::invalid("a dropped message has no lease; restore and receive it first"))
            }
            Source::Browsed(_) => {
                Err(Error::invalid("a browsed message has no lease; receive it first"))
            }
        }
    }

    /// Copies from a topic share their id, so it takes both to identify a message.
    pub(crate) fn id_and_position(&self) -> (MessageId, Position) {
        match &self.source {
            Source::Received(it) => (it.message.id, it.handle.0.position),
            Source::Browsed(it) => (it.message.id, it.receipt.position),
            Source::Dropped(it) => (it.message.id, it.info.receipt.position),
        }
    }

    fn content(&self) -> &posthaste::Message {
        match &self.source {
            Source::Received(it) => &it.message,
            Source::Browsed(it) => &it.message,
            Source::Dropped(it) => &it.message,
        }
    }
}

#[pymethods]
impl Message {
    #[getter]
    fn id(&self) -> String {
        self.content().id.to_string()
    }

    #[getter]
    fn queue(&self) -> &str {
        &self.queue
    }

    #[getter]
    fn body(&self) -> &[u8] {
        &self.content().body
    }

    #[getter]
    fn headers<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        self.content().headers.iter().filter(|it| is_user_header(&it.0)).into_py_dict(py)
    }

    #[getter]
    fn sender(&self) -> &str {
        &self.content().from
    }

    #[getter]
    fn group(&self) -> Option<&str> {
        self.content().group()
    }

    #[getter]
    fn tenant(&self) -> Option<&str> {
        self.content().tenant()
    }

    #[getter]
    fn subject(&self) -> Option<&str> {
        self.content().subject()
    }

    #[getter]
    fn topic(&self) -> Option<&str> {
        match &self.source {
            Source::Received(it) => it.topic(),
            Source::Browsed(it) => it.topic(),
            Source::Dropped(it) => it.topic(),
        }
    }

    #[getter]
    fn attempt(&self) -> u32 {
        match &self.source {
            Source::Received(it) => it.attempt,
            Source::Browsed(it) => it.attempts,
            Source::Dropped(it) => it.info.attempts,
        }
    }

    #[getter]
    fn dropped(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let Source::Dropped(it) = &self.source else { return Ok(py.None()) };
        Box::new(Json(with_drop(json!({}), &it.info))).into_python(py)
    }

    #[getter]
    fn cancelled(&self) -> bool {
        self.job.as_ref().is_some_and(|job| job.is_cancelled.load(Ordering::Relaxed))
    }

    fn text<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyString>> {
        PyString::from_bytes(py, self.body())
    }

    fn json<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        static LOADS: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        LOADS.import(py, "json", "loads")?.call1((self.text(py)?,))
    }

    /// From now on only a transaction may acknowledge this message, and its worker may not.
    fn _require_commit(&self) {
        if let Some(job) = &self.job {
            job.awaits_commit.store(true, Ordering::Relaxed);
        }
    }

    fn __repr__(&self) -> String {
        let (id, attempt, bytes) = (self.id(), self.attempt(), self.body().len());
        format!("<Message {id} of queue {:?}, attempt {attempt}, {bytes} bytes>", self.queue)
    }
}
