//! The calls on the records of jobs.

use crate::call::{Call, Output};
use crate::convert::{Json, Span, in_range};
use crate::error::Error;
use crate::message::{is_user_header, parse_id};
use crate::queue::Queue;
use client::Withdrawal;
use gateway::job_forms::{describe_state, parse_state, with_record};
use gateway::topic_forms::parse_position;
use posthaste::{ErrorKind, JobRecord, JobRef, Refusal};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

const PAGE_SIZE_MAX: i64 = 256;

/// A job, by its id or key.
#[pyclass(frozen, module = "posthaste._native")]
pub(crate) struct TrackedJob {
    queue: Py<Queue>,
    job: JobRef,
}

#[pymethods]
impl TrackedJob {
    #[new]
    fn new(
        queue: Py<Queue>,
        id: Option<&Bound<'_, PyAny>>,
        key: Option<String>,
        task: Option<String>,
    ) -> PyResult<Self> {
        let job = match (id, key) {
            (Some(id), None) => parse_id(id)?.into(),
            (None, Some(key)) => JobRef::Key { key, task },
            _ => return Err(Error::invalid("give either the id of a job or key=").into()),
        };
        Ok(Self { queue, job })
    }

    /// The record, once the job is finished or `wait` has passed. Without one it waits for ever.
    fn record(&self, wait: Option<Span>) -> Result<Call, Error> {
        let (name, job) = (Arc::clone(&self.queue.get().name), self.job.clone());
        self.queue.get().connection.get().spawn(move |session, mut reply| {
            let (closing, token) = (session.closing(), Withdrawal::default());
            let queue = session.client.with_cancellation(&token).queue(&*name);
            async move {
                tokio::select! {
                    biased;
                    () = reply.cancelled() => {}
                    found = queue.wait_for(job, wait.map_or(Duration::MAX, |it| it.0)) => {
                        let records = found.map(|it| Records(name, Vec::from_iter(it)));
                        return reply.send(records.map_err(Error::from));
                    }
                    () = closing => reply.send(Err::<(), _>(Error::closed())),
                }
                token.withdraw();
            }
        })
    }

    fn cancel(&self) -> Result<Call, Error> {
        let job = self.job.clone();
        self.queue.get().call(async move |queue| match queue.cancel(job).await? {
            Some((_, state)) => Ok(state.name()),
            None => {
                let text = format!("queue `{}`: {}", queue.name(), Refusal::NoJob);
                Err(Error::new(ErrorKind::NotFound, text))
            }
        })
    }
}

pub(crate) fn list(
    queue: &Queue,
    count: i64,
    state: Option<&str>,
    after: Option<&str>,
) -> Result<Call, Error> {
    let (count, name) = (in_range("count", count, 1, PAGE_SIZE_MAX)?, Arc::clone(&queue.name));
    let state = state.map(parse_state).transpose().map_err(Error::invalid)?;
    let invalid = || Error::invalid("`after` must be a record that records() returned");
    let before = after.map(|it| parse_position(it).ok_or_else(invalid)).transpose()?;
    queue.call(async move |queue| {
        Ok(Records(name, queue.records(state, before, count).await?.records))
    })
}

/// The jobs of a queue, which become dictionaries.
struct Records(Arc<str>, Vec<JobRecord>);

impl Output for Records {
    fn into_python(self: Box<Self>, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let json = |it: &JobRecord| {
            let headers = it.message.headers.iter().filter(|it| is_user_header(&it.0)).cloned();
            let own = json!({
                "id": it.info.id.to_string(),
                "queue": &*self.0,
                "tenant": it.message.tenant(),
                "position": it.info.receipt.position.to_string(),
                "headers": Value::from_iter(headers),
                "summary": describe_state(it),
            });
            let mut value = with_record(own, it, 0);
            value.as_object_mut().expect("an object").remove("result_bytes");
            value
        };
        let all = Box::new(Json(self.1.iter().map(json).collect())).into_python(py)?;
        for (record, it) in all.cast_bound::<PyList>(py)?.iter().zip(&self.1) {
            record.set_item("body", PyBytes::new(py, &it.message.body))?;
            record.set_item("result", it.result.as_ref().map(|it| PyBytes::new(py, it)))?;
        }
        Ok(all)
    }
}
