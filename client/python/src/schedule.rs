//! The calls on a schedule.

use crate::call::{Call, Output};
use crate::convert::{Json, Span, Tenant, in_range};
use crate::error::Error;
use crate::message::{encode_body, parse_headers};
use crate::queue::Queue;
use gateway::schedule_forms::schedule_json;
use posthaste::ScheduleSettings;
use pyo3::prelude::*;
use pyo3::types::PyMapping;

#[pyclass(frozen, module = "posthaste._native")]
pub(crate) struct Schedule {
    queue: Py<Queue>,
    name: String,
}

#[pymethods]
impl Schedule {
    #[new]
    fn new(queue: Py<Queue>, name: String) -> Self {
        Self { queue, name }
    }

    #[pyo3(signature = (cron, body, *, tz = "UTC", catch_up = None, headers = None, group = None, priority = 0, ttl = None, track = false, tenant = None))]
    #[expect(clippy::too_many_arguments, reason = "keyword arguments")]
    fn set(
        &self,
        cron: &str,
        body: &Bound<'_, PyAny>,
        tz: &str,
        catch_up: Option<Span>,
        headers: Option<&Bound<'_, PyMapping>>,
        group: Option<String>,
        priority: i64,
        ttl: Option<Span>,
        track: bool,
        tenant: Option<Tenant>,
    ) -> PyResult<Call> {
        let mut it = ScheduleSettings::new(cron).time_zone(tz).body(encode_body(body)?);
        it.catch_up_millis = catch_up.map_or(it.catch_up_millis, Span::millis);
        it.headers = headers.map(parse_headers).transpose()?.unwrap_or_default();
        (it.group, it.ttl_millis, it.track) = (group, ttl.map(Span::millis), track);
        it.tenant = tenant.map(|it| it.0);
        it.priority = in_range("priority", priority, 0, 255)?;
        Ok(self.call(async |schedule| Ok(schedule.set(it).await?))?)
    }

    fn describe(&self) -> Result<Call, Error> {
        self.call(async |it| Ok(Json(schedule_json(&it.describe().await?))))
    }

    fn pause(&self) -> Result<Call, Error> {
        self.call(async |it| Ok(it.pause().await?))
    }

    fn resume(&self) -> Result<Call, Error> {
        self.call(async |it| Ok(it.resume().await?))
    }

    fn delete(&self) -> Result<Call, Error> {
        self.call(async |it| Ok(it.delete().await?))
    }
}

impl Schedule {
    fn call<T: Output, F: Future<Output = Result<T, Error>> + Send + 'static>(
        &self,
        operation: impl FnOnce(posthaste::Schedule) -> F + Send + 'static,
    ) -> Result<Call, Error> {
        let name = self.name.clone();
        self.queue.get().call(move |queue| operation(queue.schedule(name)))
    }
}
