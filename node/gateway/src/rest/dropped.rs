//! The routes for dropped messages. A restore or discard works for a bounded time, and returns a cursor for the rest.

use super::answer::{Answer, bad_request, message, ok};
use super::browse::body_max;
use super::call::{Call, message_id};
use crate::dropped_forms::{Selection, missing_queue_text, parse_cause, status_json, with_drop};
use crate::exchange::Rejection;
use crate::topic_forms::parse_position;
use client::{
    CallEffect, DroppedFilter, DroppedMessage, DroppedProgress, LogIndex, Position, QueueError,
};
use engine::limits::FAILURES_PER_READ_MAX;
use hyper::StatusCode;
use serde_json::{Value, json};
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::time::Instant;

const PAGE_SIZE_DEFAULT: u32 = 100;
/// A request begins no further step after this long.
const WORK_TIME_MAX: Duration = Duration::from_secs(20);

pub(super) async fn status(call: Call<'_>) -> Answer {
    let _memory = call.caller.admit_listing().await?;
    ok(&status_json(&call.caller.client.dropped_status().await?))
}

pub(super) async fn list(call: Call<'_>) -> Answer {
    let (name, filter, body_max) = (call.queue.name(), filter(&call)?, body_max(&call)?);
    let max = call.parameters.number("max", 1..=FAILURES_PER_READ_MAX as u32)?;
    let fetch = call.queue.dropped(filter, max.unwrap_or(PAGE_SIZE_DEFAULT) as usize);
    let page = call.caller.fetch_within_budget(name, fetch, |page| {
        page.messages.iter().map(|it| &it.message).collect()
    });
    let page = page.await?;
    let json = |it: &DroppedMessage| {
        let stored_at = call.caller.utc_millis(it.info.receipt.stamp);
        let mut value =
            message(Some(name), &it.message, it.info.receipt.position, stored_at, body_max);
        value["place"] = it.info.place.to_string().into();
        with_drop(value, &it.info)
    };
    let mut value = json!({"kept": page.kept, "next": page.rest.map(cursor)});
    value["messages"] = Value::from_iter(page.messages.iter().map(json));
    ok(&value)
}

pub(super) async fn restore(call: Call<'_>) -> Answer {
    let wait = Duration::from_millis(call.parameters.millis("wait")?.unwrap_or_default());
    if wait > WORK_TIME_MAX {
        return Err(bad_request(format!(
            "wait: {wait:?} is more than {WORK_TIME_MAX:?}; repeat the request with `after`"
        )));
    }
    let (filter, mut steps) = (fenced_filter(&call).await?, Steps::new(wait));
    let result = call.queue.restore_dropped_with(filter, |it| steps.on_progress(it)).await;
    let done = steps.finish(result)?;
    ok(&json!({"restored": done.count, "blocked": done.is_blocked, "next": done.rest.map(cursor)}))
}

pub(super) async fn discard(call: Call<'_>) -> Answer {
    let (filter, mut steps) = (fenced_filter(&call).await?, Steps::new(Duration::ZERO));
    let result = call.queue.discard_dropped_with(filter, |it| steps.on_progress(it)).await;
    let done = steps.finish(result)?;
    ok(&json!({"discarded": done.count, "next": done.rest.map(cursor)}))
}

/// The steps of one request.
struct Steps {
    started: Instant,
    wait: Duration,
    progress: DroppedProgress,
}

impl Steps {
    fn new(wait: Duration) -> Self {
        Self { started: Instant::now(), wait, progress: DroppedProgress::default() }
    }

    fn on_progress(&mut self, progress: &DroppedProgress) -> ControlFlow<()> {
        self.progress = *progress;
        let limit = if progress.is_blocked { self.wait } else { WORK_TIME_MAX };
        if self.started.elapsed() < limit {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }

    fn finish(
        self,
        result: Result<DroppedProgress, QueueError>,
    ) -> Result<DroppedProgress, Rejection> {
        result.or_else(|error| match missing_queue_text(&error) {
            // The error would claim that the request had no effect. If it lasts, the next request gets it.
            _ if self.progress.count > 0 && error.kind().effect() == CallEffect::None => {
                Ok(self.progress)
            }
            Some(text) => Err(Rejection::new(StatusCode::NOT_FOUND, text)),
            None => Err(error.into()),
        })
    }
}

/// The filter of a change. It ends at the current log index, for the reason that `fence` gives.
async fn fenced_filter(call: &Call<'_>) -> Result<DroppedFilter, Rejection> {
    let mut filter = filter(call)?;
    if filter.up_to.is_none() {
        filter.up_to = Some(Position { index: call.queue.read_index().await?, offset: u32::MAX });
    }
    Ok(filter)
}

fn filter(call: &Call<'_>) -> Result<DroppedFilter, Rejection> {
    let selection = Selection {
        cause: parameter(call, "cause", parse_cause)?,
        id: call.parameters.text("id").map(message_id).transpose()?,
        since: parameter(call, "since", str::parse)?,
        until: parameter(call, "until", str::parse)?,
    };
    let mut filter = selection.to_filter_at(call.gateway.now_millis());
    let range =
        match (parameter(call, "place", parse_place)?, parameter(call, "after", parse_cursor)?) {
            (Some(_), Some(_)) => {
                return Err(bad_request("give `place` or `after`, not both"));
            }
            (place, after) => place.or(after),
        };
    (filter.after, filter.up_to) = range.unzip();
    Ok(filter)
}

fn parameter<T>(
    call: &Call<'_>,
    name: &'static str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>, Rejection> {
    call.parameters
        .text(name)
        .map(parse)
        .transpose()
        .map_err(|why| bad_request(format!("{name}: {why}")))
}

fn cursor(rest: DroppedFilter) -> String {
    format!("{}-{}", rest.after.unwrap_or_default(), rest.up_to.unwrap_or_default())
}

fn parse_cursor(text: &str) -> Result<(Position, Position), String> {
    let range = text
        .split_once('-')
        .and_then(|(after, up_to)| parse_position(after).zip(parse_position(up_to)));
    range.ok_or_else(|| {
        format!("invalid cursor `{text}`; use the field `next` of the previous response")
    })
}

/// The range that has only this place.
fn parse_place(text: &str) -> Result<(Position, Position), String> {
    let place = parse_position(text)
        .ok_or_else(|| format!("`{text}` is not the `place` of a dropped message"))?;
    let (offset, borrows) = place.offset.overflowing_sub(1);
    Ok((Position { index: LogIndex(place.index.0.saturating_sub(borrows.into())), offset }, place))
}
