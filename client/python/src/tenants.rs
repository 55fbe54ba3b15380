//! The calls on the tenants of a queue.

use crate::call::Call;
use crate::convert::{Json, Tenant};
use crate::error::Error;
use crate::queue::Queue;
use crate::settings::{Changes, Settings};
use gateway::tenant_forms::tenant_json;
use posthaste::TenantLimits;
use pyo3::prelude::*;
use pyo3::types::PyDict;

#[pyclass(frozen, module = "posthaste._native")]
pub(crate) struct Tenants(Py<Queue>);

#[pymethods]
impl Tenants {
    #[new]
    fn new(queue: Py<Queue>) -> Self {
        Self(queue)
    }

    fn all(&self) -> Result<Call, Error> {
        self.0
            .get()
            .call(async |it| Ok(Json(it.tenants().await?.iter().map(tenant_json).collect())))
    }

    fn describe(&self, name: Tenant) -> Result<Call, Error> {
        self.0.get().call(async move |queue| Ok(Json(tenant_json(&queue.tenant(&name.0).await?))))
    }

    fn limit(&self, name: Tenant, limits: &Bound<'_, PyDict>) -> PyResult<Call> {
        let changes = Changes::<TenantLimits>::parse(limits)?;
        Ok(self.0.get().call(async move |queue| {
            Ok(Json(queue.limit_tenant(&name.0, |it| changes.apply(it)).await?.into_keywords()))
        })?)
    }

    fn wake(&self, name: Option<Tenant>) -> Result<Call, Error> {
        self.0.get().call(async move |queue| Ok(queue.wake(name.map(|it| it.0).as_deref()).await?))
    }
}
