//! A queue's tenants: their backlogs, their own limits, and their snoozes.

use super::{Queue, QueueError, check_bounds};
use crate::attempts::Attempts;
use crate::error::unexpected;
use engine::limits::TENANT_BYTES_MAX;
use queues::{
    Action, Description, HeldBack, Inquiry, Outcome, Precondition, Refusal, TenantInfo,
    TenantLimits, TenantPage,
};
use std::time::Duration;

impl Queue {
    /// The tenants that have messages here, or limits of their own, in the order of their names.
    pub async fn tenants(&self) -> Result<Vec<TenantInfo>, QueueError> {
        let mut all = Vec::<TenantInfo>::new();
        loop {
            let page = self.tenant_page(all.last().map(|it| &*it.name), u32::MAX).await?;
            all.extend(page.tenants);
            if !page.has_more {
                return Ok(all);
            }
        }
    }

    /// A page of the tenants after this name.
    #[doc(hidden)]
    pub async fn tenant_page(
        &self,
        after: Option<&str>,
        max: u32,
    ) -> Result<TenantPage, QueueError> {
        self.read_tenants(after.map(|it| format!("{it}\0")).unwrap_or_default(), max).await
    }

    /// One tenant. Every name is one, if only without messages and limits.
    pub async fn tenant(&self, name: &str) -> Result<TenantInfo, QueueError> {
        check_tenant(name)?;
        let first = self.read_tenants(name.to_owned(), 1).await?.tenants.pop();
        let mut tenant = first.filter(|it| it.name == name).unwrap_or_default();
        name.clone_into(&mut tenant.name);
        Ok(tenant)
    }

    /// Changes a tenant's own limits, which replace the queue's limits for tenants, and returns the new ones. If another
    /// client changes the queue meanwhile, `change` is called again.
    pub async fn limit_tenant(
        &self,
        name: &str,
        mut change: impl FnMut(&mut TenantLimits),
    ) -> Result<TenantLimits, QueueError> {
        let mut attempts = Attempts::new(&self.client, false);
        let is_pinned = matches!(self.precondition, Precondition::Revision(_));
        loop {
            let seen = match is_pinned {
                true => self.precondition,
                false => Precondition::Revision(self.describe().await?.revision),
            };
            let mut limits = match self.tenant(name).await {
                // The command's own denial names the permission to ask for. No queue has this revision.
                Err(QueueError::Call(denial)) if denial.denied().is_some() => {
                    let never = self.clone().provided(Precondition::Revision(u64::MAX));
                    let own = never
                        .perform(Action::LimitTenant(name.into(), TenantLimits::default()))
                        .await;
                    return Err(own.err().unwrap_or(denial.into()));
                }
                read => read?.limits,
            };
            change(&mut limits);
            let action = Action::LimitTenant(name.to_owned(), limits);
            match self.clone().provided(seen).change(|_| Ok(action.clone())).await {
                Err(error) if !is_pinned && attempts.should_repeat(&error, false) => {}
                done => return done.map(|_| limits),
            }
        }
    }

    /// Ends the snooze of a tenant, or with `None` that of the whole queue. The snoozed messages keep their delays.
    pub async fn wake(&self, tenant: Option<&str>) -> Result<(), QueueError> {
        tenant.map_or(Ok(()), check_tenant)?;
        self.change(|_| Ok(Action::EndSnooze(tenant.map(Into::into)))).await.map(drop)
    }

    /// The limit or snooze that holds back the oldest available message, or else the whole queue.
    pub async fn held_back(&self) -> Result<Option<HeldBack>, QueueError> {
        match self.run_query(Inquiry::HeldBack { queue: self.name.clone() }).await {
            Ok((Outcome::HeldBack(held), _)) => Ok(held),
            Ok((other, _)) => Err(unexpected(&other).into()),
            Err(QueueError::TooOld) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether an available message will be delivered, now or once the limits allow it.
    pub(crate) async fn will_deliver(&self) -> Result<bool, QueueError> {
        let Description { info, settings, .. } = match self.describe().await {
            Err(error) if error.refusal() == Some(Refusal::NoQueue) => return Ok(false),
            other => other?,
        };
        if info.available == 0 || settings.paused {
            return Ok(false);
        }
        // Its group may block a message. A hold may end between two reads, so the wait comes last.
        Ok(!settings.grouped
            || self.held_back().await?.is_some()
            || self.wait(Duration::ZERO).await?)
    }

    async fn read_tenants(&self, from: String, max: u32) -> Result<TenantPage, QueueError> {
        match self.run_query(Inquiry::Tenants { queue: self.name.clone(), from, max }).await?.0 {
            Outcome::Tenants(page) => Ok(page),
            other => Err(unexpected(&other).into()),
        }
    }
}

pub(super) fn check_tenant(name: &str) -> Result<(), QueueError> {
    check_bounds("bytes of a tenant's name", name.len(), TENANT_BYTES_MAX)
}
