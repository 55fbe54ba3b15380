//! The text and JSON forms of jobs, which the command line, HTTP and Python share.

use crate::schedule_forms::body_field;
use client::{Attempt, CompletedJobs, DropCause, Hlc, JobRecord, JobState};
use serde_json::{Value, json};

pub fn parse_state(text: &str) -> Result<JobState, String> {
    let all = || JobState::ALL.iter().copied();
    all().find(|it| it.name() == text).ok_or_else(|| {
        let names = Vec::from_iter(all().map(JobState::name)).join(", ");
        format!("unknown state `{text}`; the states are {names}")
    })
}

/// Adds a record to the JSON object of its message, with at most `result_max` bytes of its result.
#[must_use]
pub fn with_record(mut value: Value, record: &JobRecord, result_max: usize) -> Value {
    let JobRecord { info, result, .. } = record;
    value["state"] = info.state.name().into();
    value["key"] = info.key.as_deref().into();
    value["task"] = record.message.task().into();
    value["stored_at_millis"] = info.created.millis().into();
    value["finished_at_millis"] = info.finished.map(Hlc::millis).into();
    value["attempts"] = info.attempts.last().map_or(0, |it| it.number).into();
    value["history"] = info.attempts.iter().map(attempt_json).collect();
    value["progress"] = info.progress.as_deref().into();
    value["cancelling"] = info.is_cancelling.into();
    value["cause"] = cause(record).into();
    value["error"] = error(record).into();
    value["held_by"] = info.held_by.as_deref().into();
    value["result_omitted"] = info.result_omitted.as_deref().into();
    value["result_bytes"] = result.as_ref().map(Vec::len).into();
    if let Some(result) = result {
        let end =
            str::from_utf8(result).map_or(result_max, |it| it.floor_char_boundary(result_max));
        let (name, text) = body_field(&result[..end.min(result.len())]);
        value[name.replace("body", "result")] = text.into();
    }
    value
}

/// Why a job has failed: the cause of its drop, or else the failure that made it a dead letter.
#[must_use]
pub fn cause(JobRecord { info, .. }: &JobRecord) -> Option<&'static str> {
    let cause = info.drop_cause.map(DropCause::name).or(info.failure.as_ref().map(|it| it.name()));
    cause.filter(|_| info.state == JobState::Failed)
}

/// The error of the last attempt that has ended, unless the job has completed.
#[must_use]
pub fn error(JobRecord { info, .. }: &JobRecord) -> Option<&str> {
    let last = info.attempts.iter().rfind(|it| it.end.is_some());
    last.filter(|_| info.state != JobState::Completed)?.error.as_deref()
}

/// What has become of a job, to follow its name in a sentence.
#[must_use]
pub fn describe_state(record: &JobRecord) -> String {
    let (info, why) = (&record.info, error(record).or(cause(record)));
    match (info.state, &info.result_omitted) {
        (JobState::Completed, None) => "has completed".to_owned(),
        (JobState::Completed, Some(why)) => format!("has completed without its result: {why}"),
        (JobState::Failed, _) => format!("has failed: {}", why.unwrap_or("it was moved")),
        (JobState::Cancelled, _) => "was cancelled".to_owned(),
        (state, _) => format!("is still {}", state.name()),
    }
}

#[must_use]
pub fn completed_json(it: &CompletedJobs) -> Value {
    json!({
        "keep_ms": it.keep_millis,
        "kept": it.kept,
        "oldest_millis": it.oldest.map(Hlc::millis),
        "evicted": it.evicted,
    })
}

fn attempt_json(it: &Attempt) -> Value {
    json!({
        "attempt": it.number,
        "started_at_millis": it.started.millis(),
        "ended_at_millis": it.end.map(|end| end.0.millis()),
        "outcome": it.end.map(|end| end.1.name()),
        "worker": it.worker.as_deref(),
        "error": it.error.as_deref(),
    })
}
