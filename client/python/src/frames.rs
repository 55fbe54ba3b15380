//! The frames between a worker and its pool processes, which run the same build. Each follows its length in 8 bytes.

use crate::error::Error;
use crate::message::{NewMessage, is_user_header};
use bincode::config::standard;
use bincode::{Decode, Encode};
use client::tasks::{Call, Event, Finished, Outcome, Output};
use posthaste::{MessageId, SendOptions, Target};
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyDict};
use std::time::Duration;

/// A frame to a process. An empty one asks it to exit.
#[pyclass(frozen, module = "posthaste._native")]
#[derive(Default, Encode, Decode)]
pub(crate) struct Request {
    #[pyo3(get)]
    number: u64,
    #[pyo3(get)]
    is_cancellation: bool,
    #[pyo3(get)]
    is_async: bool,
    /// Why, and after how many seconds, this attempt ended with an earlier process.
    #[pyo3(get)]
    loss: Option<(String, f64)>,
    #[pyo3(get)]
    task: String,
    #[pyo3(get)]
    id: String,
    #[pyo3(get)]
    queue: String,
    #[pyo3(get)]
    attempt: u32,
    #[pyo3(get)]
    topic: Option<String>,
    #[pyo3(get)]
    subject: Option<String>,
    #[pyo3(get)]
    tenant: Option<String>,
    headers: Vec<(String, String)>,
    #[pyo3(get)]
    body: Vec<u8>,
}

#[pymethods]
impl Request {
    #[new]
    fn new(frame: &[u8]) -> Result<Self, Error> {
        let decoded = bincode::decode_from_slice(frame, standard());
        Ok(decoded.map_err(|error| Error::invalid(error.to_string()))?.0)
    }

    #[getter]
    fn headers<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        self.headers.iter().map(|(name, value)| (name, value)).into_py_dict(py)
    }
}

impl Request {
    pub(crate) fn of(call: Call, loss: Option<(String, f64)>) -> Self {
        let Call { number, task, queue, is_async, delivery } = call;
        let (topic, attempt) = (delivery.topic().map(Into::into), delivery.attempt);
        let mut message = delivery.message;
        let (id, subject) = (message.id.to_string(), message.subject().map(Into::into));
        let tenant = message.tenant().map(Into::into);
        message.headers.retain(|it| is_user_header(&it.0));
        let (headers, body, is_cancellation) = (message.headers, message.body, false);
        Self {
            number,
            is_cancellation,
            is_async,
            loss,
            task,
            id,
            queue,
            attempt,
            topic,
            subject,
            tenant,
            headers,
            body,
        }
    }

    pub(crate) fn cancellation(number: u64) -> Self {
        Self { number, is_cancellation: true, ..Self::default() }
    }
}

/// A frame from a process. The first empty one says that it is ready, and each further one that its event loop runs.
#[derive(Encode, Decode)]
enum Report {
    Progress(u64, String),
    End(End),
}

/// An encoded return value, or the reason why a call has none.
#[derive(Clone, Encode, Decode, FromPyObject)]
pub(crate) enum CallResult {
    Omitted(String),
    Value(Vec<u8>),
}

impl From<CallResult> for Result<Vec<u8>, String> {
    fn from(result: CallResult) -> Self {
        match result {
            CallResult::Omitted(reason) => Err(reason),
            CallResult::Value(value) => Ok(value),
        }
    }
}

#[derive(Encode, Decode)]
struct End {
    number: u64,
    result: Option<CallResult>,
    outcome: String,
    reason: String,
    delay_seconds: f64,
    has_blocked: bool,
    spoils_process: bool,
    memory_bytes: u64,
    follow_ups: Vec<FollowUp>,
}

#[derive(Encode, Decode)]
struct FollowUp {
    to: Target,
    id: Option<MessageId>,
    from: String,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
    options: SendOptions,
    /// The options that their own encoding omits.
    later_options: (u8, Option<u64>, Option<u64>, bool),
}

/// The frame that ends a call. `health` has the last three fields of [`Finished`].
#[pyfunction]
pub(crate) fn finished_frame(
    number: u64,
    outcome: (String, String, f64),
    follow_ups: Vec<(String, bool, NewMessage)>,
    result: Option<CallResult>,
    health: (bool, bool, u64),
) -> Vec<u8> {
    let ((outcome, reason, delay_seconds), (has_blocked, spoils_process, memory_bytes)) =
        (outcome, health);
    let follow_ups =
        follow_ups.into_iter().map(|(to, is_topic, NewMessage(message, options))| FollowUp {
            to: if is_topic { Target::Topic(to) } else { Target::Queue(to) },
            id: message.id,
            from: message.from,
            headers: message.headers,
            body: message.body,
            later_options: (
                options.priority,
                options.ttl_millis,
                options.deliver_at_millis,
                options.track,
            ),
            options,
        });
    let follow_ups = follow_ups.collect();
    frame(&Report::End(End {
        number,
        result,
        outcome,
        reason,
        delay_seconds,
        has_blocked,
        spoils_process,
        memory_bytes,
        follow_ups,
    }))
}

#[pyfunction]
pub(crate) fn progress_frame(number: u64, text: String) -> Vec<u8> {
    frame(&Report::Progress(number, text))
}

pub(crate) fn frame(content: &impl Encode) -> Vec<u8> {
    let content = bincode::encode_to_vec(content, standard()).expect("plain data");
    [&(content.len() as u64).to_be_bytes()[..], &content].concat()
}

/// `None` if the bytes are no [`Report`].
pub(crate) fn read_report(process: usize, frame: &[u8]) -> Option<Vec<Event>> {
    let report = match bincode::decode_from_slice(frame, standard()).ok()?.0 {
        Report::Progress(call, text) => return Some(vec![Event::Progress(call, text)]),
        Report::End(end) => end,
    };
    let End { number: call, reason, has_blocked, spoils_process, memory_bytes, .. } = report;
    let delay = Duration::try_from_secs_f64(report.delay_seconds).ok()?;
    let outcome = match &*report.outcome {
        "succeeded" => Outcome::Succeeded,
        "failed" => Outcome::Failed(reason),
        "postponed" => Outcome::Postponed(reason, delay),
        "snoozed" => Outcome::Snoozed(delay, false),
        "snoozed_tenant" => Outcome::Snoozed(delay, true),
        "rejected" => Outcome::Rejected(reason),
        "mismatched" => Outcome::Mismatched(reason),
        "interrupted" => Outcome::Interrupted,
        _ => return None,
    };
    let outputs = report.follow_ups.into_iter().map(FollowUp::into_output).collect();
    let end = Finished { call, outcome, has_blocked, spoils_process, memory_bytes };
    let returned = report.result.map(|it| Event::Returned(call, it.into()));
    Some(returned.into_iter().chain([Event::Finished(process, end, outputs)]).collect())
}

impl FollowUp {
    fn into_output(self) -> Output {
        let Self { to, id, from, headers, body, mut options, later_options } = self;
        (options.priority, options.ttl_millis, options.deliver_at_millis, options.track) =
            later_options;
        (to, posthaste::NewMessage { id, from, to: String::new(), headers, body }, options)
    }
}
