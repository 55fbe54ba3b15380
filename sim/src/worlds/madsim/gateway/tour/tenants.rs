//! The chapter of the tour that uses the client library's calls on tenants.

use super::Stop;
use super::library::{check, check_without_faults};
use client::{Client, HeldBy, NewMessage, SendOptions, WorkOptions};
use madsim_tokio::time::timeout;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3_600);

pub(super) async fn run(client: &Client, name: &str) -> Result<(), Stop> {
    let queue = client.queue(name);
    let send = async |tenant| {
        queue.send(NewMessage::default().tenant(tenant), SendOptions::default()).await
    };
    let mut jobs = queue.jobs(WorkOptions::default().concurrency(1).lease(HOUR));
    let mut next = async || {
        let job = timeout(Duration::from_secs(5), jobs.recv()).await?;
        Ok::<_, Stop>(job.expect("the stream does not end")?)
    };
    send("ann").await?;
    next().await?.snooze_tenant(HOUR).await?;
    send("ann").await?;
    send("bob").await?;
    let job = next().await?;
    check_without_faults("a job beside a snooze", Some("bob"), job.delivery.message.tenant())?;
    job.snooze(HOUR).await?;
    jobs.close().await?;

    let held = queue.held_back().await?.map(|it| (it.by, it.messages));
    check_without_faults("held_back", Some((HeldBy::TenantSnooze, 1)), held)?;
    let all = queue.tenants().await?;
    let counts = all.iter().map(|it| (&*it.name, it.available, it.delayed)).collect();
    check_without_faults("tenants", vec![("ann", 1, 1), ("bob", 0, 1)], counts)?;
    let page = queue.tenant_page(None, 1).await?;
    check("tenant_page", (1, true), (page.tenants.len(), page.has_more))
}
