//! Durations and dates from Python, and JSON values to it.

use crate::call::Output;
use crate::error::Error;
use gateway::schedule_forms::parse_date;
use posthaste::QueueInfo;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBool, PyDateTime, PyDelta, PyString};
use serde_json::{Value, json};
use server::quantities;
use std::time::Duration;

/// Longer than any limit of the cluster, and short enough that no clock overflows.
const DURATION_MAX: Duration = Duration::from_secs(1_000 * 365 * 24 * 60 * 60);

/// A duration, from seconds, a `timedelta` or a string.
#[derive(Clone, Copy)]
pub(crate) struct Span(pub(crate) Duration);

impl Span {
    /// Rounds up, because zero often means "none". Less than a microsecond is a float's rounding error.
    pub(crate) fn millis(self) -> u64 {
        u64::try_from(self.0.as_micros().div_ceil(1_000)).expect("at most DURATION_MAX")
    }
}

impl FromPyObject<'_, '_> for Span {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let duration = if let Ok(text) = value.cast::<PyString>() {
            let span: quantities::Span = text.to_str()?.parse().map_err(Error::invalid)?;
            Some(Duration::from_micros(span.0.0))
        } else if value.is_instance_of::<PyDelta>() {
            value.extract().ok()
        } else if let (Ok(seconds), false) = (value.extract(), value.is_instance_of::<PyBool>()) {
            Duration::try_from_secs_f64(seconds).ok()
        } else {
            let expected = "give seconds, a timedelta, or a string like '30s'";
            return Err(PyTypeError::new_err(format!("{value:?} is not a duration; {expected}")));
        };
        let invalid = || format!("invalid duration {value:?}; it must be from 0 to 1,000 years");
        Ok(Self(
            duration.filter(|it| *it <= DURATION_MAX).ok_or_else(|| Error::invalid(invalid()))?,
        ))
    }
}

/// Converts a `datetime` with a time zone, or a string in RFC 3339.
pub(crate) fn unix_millis(date: &Bound<'_, PyAny>) -> PyResult<u64> {
    if let Ok(text) = date.cast::<PyString>() {
        Ok(parse_date(text.to_str()?).map_err(Error::invalid)?)
    } else if !date.is_instance_of::<PyDateTime>() {
        Err(PyTypeError::new_err(format!(
            "{date:?} is not a date; give a datetime, or a string in RFC 3339"
        )))
    } else if date.call_method0("utcoffset")?.is_none() {
        Err(Error::invalid(format!(
            "the date {date} has no time zone; add tzinfo=, or call astimezone()"
        ))
        .into())
    } else {
        unix_millis(&date.call_method0("isoformat")?)
    }
}

/// A result that becomes dictionaries and lists.
pub(crate) struct Json(pub(crate) Value);

impl Output for Json {
    fn into_python(self: Box<Self>, py: Python<'_>) -> PyResult<Py<PyAny>> {
        Ok(py.import("json")?.call_method1("loads", (self.0.to_string(),))?.unbind())
    }
}

pub(crate) fn counters(info: &QueueInfo) -> Value {
    json!({
        "queue": info.name,
        "available": info.available,
        "leased": info.leased,
        "delayed": info.delayed,
        "bytes": info.bytes,
        "sent_total": info.sent_total,
        "dropped_total": info.dropped_total,
        "dead_lettered_total": info.dead_lettered_total,
    })
}

/// A whole number from `min` to `max`.
pub(crate) fn in_range<T: TryFrom<i64>>(
    name: &str,
    value: i64,
    min: i64,
    max: i64,
) -> Result<T, Error> {
    let converted = T::try_from(value).ok().filter(|_| (min..=max).contains(&value));
    converted
        .ok_or_else(|| Error::invalid(format!("invalid {name} {value}; it must be {min} to {max}")))
}

/// Converts a duration for Python's own timers.
#[pyfunction]
pub(crate) fn seconds(duration: Span) -> f64 {
    duration.0.as_secs_f64()
}

/// Converts a size such as "512M" to bytes.
#[pyfunction]
pub(crate) fn size(text: &str) -> Result<u64, Error> {
    Ok(text.parse::<quantities::Size>().map_err(Error::invalid)?.0)
}

/// The name of a tenant, which may be given as an id.
pub(crate) struct Tenant(pub(crate) String);

impl FromPyObject<'_, '_> for Tenant {
    type Error = PyErr;

    fn extract(value: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        static NAME: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
        let name = NAME.import(value.py(), "posthaste._types", "tenant_name")?;
        name.call1((value,))?.extract().map(Self)
    }
}
