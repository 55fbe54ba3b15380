//! The calls on the dropped messages of a queue.

use crate::call::{Call, Output};
use crate::convert::{Span, in_range, unix_millis};
use crate::error::Error;
use crate::message::{Message, Source, parse_id};
use crate::queue::Queue;
use gateway::dropped_forms::{NO_ROOM, Selection, TimeBound, missing_queue_text, parse_cause};
use posthaste::{CallEffect, DroppedFilter, ErrorKind, QueueError};
use pyo3::prelude::*;
use pyo3::types::{PyDateTime, PyString};
use std::ops::ControlFlow;
use std::sync::Arc;
use tokio::time::Instant;

const PAGE_SIZE_MAX: i64 = 256;

/// The dropped messages of a queue that match a filter.
#[pyclass(frozen, module = "posthaste._native")]
pub(crate) struct Dropped {
    queue: Py<Queue>,
    selection: Selection,
}

#[pymethods]
impl Dropped {
    #[new]
    #[pyo3(signature = (queue, *, cause = None, id = None, since = None, until = None))]
    fn new(
        queue: Py<Queue>,
        cause: Option<&str>,
        id: Option<&Bound<'_, PyAny>>,
        since: Option<&Bound<'_, PyAny>>,
        until: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Self> {
        let selection = Selection {
            cause: cause.map(parse_cause).transpose().map_err(Error::invalid)?,
            id: id.map(parse_id).transpose()?,
            since: since.map(time_bound).transpose()?,
            until: until.map(time_bound).transpose()?,
        };
        Ok(Self { queue, selection })
    }

    fn page(&self, count: i64, after: Option<&Message>) -> Result<Call, Error> {
        let count = in_range("count", count, 1, PAGE_SIZE_MAX)?;
        after.into_iter().try_for_each(|it| self.queue.get().check_owns(it))?;
        let after = match after.map(|it| &it.source) {
            Some(Source::Dropped(it)) => Some(it.info.place),
            Some(Source::Received(_) | Source::Browsed(_)) => {
                return Err(Error::invalid("`after` must be a message that dropped() returned"));
            }
            None => None,
        };
        self.call(async move |queue, mut filter| {
            filter.after = after;
            let (name, found) = (queue.name().into(), queue.dropped(filter, count).await?.messages);
            Ok(Vec::from_iter(found.into_iter().map(|it| Message::new(&name, Source::Dropped(it)))))
        })
    }

    fn restore(&self, wait: Option<Span>) -> Result<Call, Error> {
        self.call(async move |queue, filter| {
            let (started, mut count) = (Instant::now(), 0);
            let restoring = queue.restore_dropped_with(filter, |it| {
                count = it.count;
                match it.is_blocked && wait.is_some_and(|wait| started.elapsed() >= wait.0) {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            });
            match restoring.await {
                Ok(done) if done.rest.is_none() => Ok(done.count),
                Ok(_) => Err(error_after(count, ErrorKind::QuotaExceeded, NO_ROOM)),
                Err(error) => Err(step_error(count, &error)),
            }
        })
    }

    fn discard(&self) -> Result<Call, Error> {
        self.call(async |queue, filter| {
            let mut count = 0;
            let discarding = queue.discard_dropped_with(filter, |it| {
                count = it.count;
                ControlFlow::Continue(())
            });
            Ok(discarding.await.map_err(|error| step_error(count, &error))?.count)
        })
    }
}

impl Dropped {
    /// A restore may wait for ever, so these calls end when they are cancelled or the client is closed.
    fn call<T: Output, F: Future<Output = Result<T, Error>> + Send + 'static>(
        &self,
        operation: impl FnOnce(posthaste::Queue, DroppedFilter) -> F + Send + 'static,
    ) -> Result<Call, Error> {
        let (name, selection) = (Arc::clone(&self.queue.get().name), self.selection);
        self.queue.get().connection.get().spawn(move |session, mut reply| {
            let (client, closing) = (session.client.clone(), session.closing());
            let running = async move {
                let filter = selection.to_filter(&client).await?;
                operation(client.queue(&*name), filter).await
            };
            async move {
                tokio::select! {
                    biased;
                    () = reply.cancelled() => {}
                    result = running => reply.send(result),
                    // Without a reply, the call reports an unknown outcome.
                    () = closing => {}
                }
            }
        })
    }
}

fn step_error(count: u64, error: &QueueError) -> Error {
    error_after(
        count,
        error.kind(),
        &missing_queue_text(error).unwrap_or_else(|| error.to_string()),
    )
}

/// The error of a call that has already restored or discarded `count` messages.
fn error_after(count: u64, kind: ErrorKind, text: &str) -> Error {
    if count > 0 && kind.effect() == CallEffect::None {
        Error::new(ErrorKind::PartialFailure, format!("stopped after {count} message(s): {text}"))
    } else {
        Error::new(kind, text)
    }
}

fn time_bound(value: &Bound<'_, PyAny>) -> PyResult<TimeBound> {
    if let Ok(text) = value.cast::<PyString>() {
        Ok(text.to_str()?.parse().map_err(Error::invalid)?)
    } else if value.is_instance_of::<PyDateTime>() {
        unix_millis(value).map(TimeBound::UnixMillis)
    } else {
        Ok(TimeBound::MillisAgo(value.extract::<Span>()?.millis()))
    }
}
