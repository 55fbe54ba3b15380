//! The chapter of the tour that uses the client library's calls on jobs.

use super::Stop;
use super::library::{check, check_without_faults};
use client::{Client, JobEnd, JobRef, JobState, NewMessage, ReceiveMode, SendOptions, WorkOptions};
use madsim_tokio::time::{Instant, sleep, timeout};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

pub(super) async fn run(client: &Client, name: &str) -> Result<(), Stop> {
    let queue = client.queue(name);
    let send = async |body: &str| {
        queue.send(NewMessage::default().body(body), SendOptions::default().tracked()).await
    };
    check("supports_jobs", true, queue.supports_jobs().await?)?;

    let first = send("by hand").await?.id;
    let received = queue.receive(1, ReceiveMode::Lease { millis: 3_600_000 }).worker("ann").await?;
    check_without_faults("a receive", 1, received.len())?;
    let handle = received[0].delivery.handle;
    queue.report_progress(handle, "half").await?;
    check("watch_job", false, queue.watch_job(first.into(), Instant::now() + SECOND / 9).await?)?;
    check("cancel", Some((first, JobState::Running)), queue.cancel(first).await?)?;
    check("cancelled_among", vec![handle], queue.cancelled_among(&[handle]).await?)?;
    queue.complete_with(handle, Err("no ink".into())).await?;
    let it = queue.record(first).await?.map(|it| it.info);
    let facts = it.as_ref().map(|it| {
        (it.state, [&it.progress, &it.result_omitted, &it.attempts[0].worker].map(Option::as_deref))
    });
    check("record", Some((JobState::Completed, ["half", "no ink", "ann"].map(Some))), facts)?;
    check("an unknown key", None, queue.record(JobRef::key("none")).await?)?;

    let second = send("in a stream").await?.id;
    let mut jobs = queue.jobs(WorkOptions::default());
    let job = timeout(5 * SECOND, jobs.recv()).await?.expect("the stream does not end")?;
    job.progress(7);
    queue.cancel(second).await?;
    timeout(5 * SECOND, job.cancelled()).await?;
    timeout(SECOND, queue.cancelled(job.delivery.handle)).await?;
    job.complete("all the same").await?;
    jobs.close().await?;
    let result = queue.wait_for(second, SECOND).await?.and_then(|it| it.result);
    check_without_faults("complete", Some(b"all the same".to_vec()), result)?;

    let (_, hanging) = (send("answers").await?, send("hangs").await?.id);
    let handler = |it: client::Delivery| async move {
        if it.message.body == b"hangs" {
            std::future::pending::<()>().await;
        }
        JobEnd::Completed(vec![42])
    };
    let options = WorkOptions::default().concurrency(2).until_empty();
    let working =
        timeout(20 * SECOND, queue.run_jobs(options, std::future::pending::<()>(), handler));
    let cancelling = async {
        sleep(SECOND).await;
        queue.cancel(hanging).await
    };
    let (worked, cancelled) = madsim_tokio::join!(biased; working, cancelling);
    worked??;
    cancelled?;
    let all = queue.records(None, None, 2).await?.records;
    check_without_faults(
        "records",
        vec![(JobState::Cancelled, None), (JobState::Completed, Some(vec![42]))],
        all.into_iter().map(|it| (it.info.state, it.result)).collect(),
    )?;
    check("completed_jobs", 3, queue.completed_jobs().await?.kept)?;
    check("evicted_jobs", 0, client.admin().evicted_jobs().await?.0)
}
