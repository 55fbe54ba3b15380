//! The routes for the records of jobs. Next: `deliveries` for what their consumers report.

use super::answer::{Answer, bad_request, message, ok};
use super::browse::body_max;
use super::call::{Call, decode_name, message_id};
use super::deliveries::long_poll_wait;
use crate::exchange::Rejection;
use crate::job_forms::{parse_state, with_record};
use crate::lifecycle::Phase;
use crate::topic_forms::parse_position;
use client::{JobRecord, JobRef, Message, QueueError, Refusal};
use engine::limits::JOBS_PER_READ_MAX;
use serde_json::{Value, json};
use tokio::time::Instant;

const PAGE_SIZE_DEFAULT: u32 = 100;

pub(super) async fn list(call: Call<'_>) -> Answer {
    let (parameters, body_max) = (&call.parameters, body_max(&call)?);
    let state = parameters.text("state").map(parse_state).transpose().map_err(bad_request)?;
    let cursor = |text| {
        parse_position(text).ok_or_else(|| {
            bad_request(format!(
                "after: `{text}` is not a cursor; give `next` of the previous page"
            ))
        })
    };
    let before = parameters.text("after").map(cursor).transpose()?;
    let max = parameters.number("max", 1..=JOBS_PER_READ_MAX as u32)?.unwrap_or(PAGE_SIZE_DEFAULT);
    let mut next = None;
    let read = async {
        let page = call.queue.records(state, before, max as usize).await?;
        next = page.rest.map(|it| it.to_string());
        Ok(page.records)
    };
    let jobs = fetch(&call, read, body_max).await?;
    ok(&json!({"jobs": jobs, "next": next}))
}

pub(super) async fn get(call: Call<'_>) -> Answer {
    let (job, body_max, wait) = (job(&call)?, body_max(&call)?, long_poll_wait(&call)?);
    let until = Instant::now() + wait;
    // A wait holds no memory for its response.
    while Instant::now() < until {
        tokio::select! {
            biased;
            () = call.caller.resources.lifecycle.wait_for_phase(Phase::Stopping) => break,
            is_ready = call.queue.watch_job(job.clone(), until) => if is_ready? { break },
        }
    }
    let read = async { Ok(Vec::from_iter(call.queue.record(job).await?)) };
    ok(&fetch(&call, read, body_max).await?.pop().ok_or_else(|| not_found(&call))?)
}

pub(super) async fn cancel(call: Call<'_>) -> Answer {
    let (id, state) = call.queue.cancel(job(&call)?).await?.ok_or_else(|| not_found(&call))?;
    ok(&json!({"id": id.to_string(), "state": state.name()}))
}

fn job(call: &Call<'_>) -> Result<JobRef, Rejection> {
    let task = call.parameters.text("task").map(str::to_owned);
    match (call.parameters.text("by").unwrap_or("id"), task) {
        ("key", task) => Ok(JobRef::Key { key: decode_name(call.id)?, task }),
        ("id", None) => Ok(message_id(call.id)?.into()),
        ("id", Some(_)) => Err(bad_request("`task` selects among keys; add by=key")),
        (other, _) => Err(bad_request(format!("by: `{other}` is neither id nor key"))),
    }
}

fn not_found(call: &Call<'_>) -> Rejection {
    QueueError::Refused { queue: call.queue.name().to_owned(), refusal: Refusal::NoJob }.into()
}

async fn fetch(
    call: &Call<'_>,
    read: impl Future<Output = Result<Vec<JobRecord>, QueueError>>,
    body_max: usize,
) -> Result<Vec<Value>, Rejection> {
    let name = call.queue.name();
    // The budget counts messages, so it gets each result with its attempts as one.
    let read = async {
        let all = read.await?;
        let rest = Vec::from_iter(all.iter().map(|it| {
            let errors = it.info.attempts.iter().flat_map(|it| it.error.as_deref());
            let headers = errors.map(|it| (String::new(), it.to_owned())).collect();
            let (Message { id, sent_at, .. }, (from, to)) = (&it.message, Default::default());
            let body = it.result.clone().unwrap_or_default();
            Message { id: *id, from, to, sent_at: *sent_at, headers, body }
        }));
        Ok::<_, QueueError>((all, rest))
    };
    let fetched = call.caller.fetch_within_budget(name, read, |(all, rest)| {
        all.iter().map(|it| &it.message).chain(rest).collect()
    });
    let json = |it: &JobRecord| {
        let position = it.info.receipt.position;
        with_record(message(Some(name), &it.message, position, 0, body_max), it, body_max)
    };
    Ok(fetched.await?.0.iter().map(json).collect())
}
