//! Message move tasks, which are the engine's redrives: they are driven by the replicated log, and survive the failure
//! of any node.

use crate::account::CachedQueue;
use crate::aws::Service;
use crate::aws::call::Call;
use crate::aws::error::{Error, Kind, Result};
use crate::aws::invocation::{ChangeOutcome, change_outcome, with_retry_deduplication};
use crate::aws::names::{is_foreign_arn, queue_name_from_url_or_arn};
use crate::aws::output::Output;
use crate::fence;
use client::{Description, Redrive, RedriveState};
use std::sync::Arc;

const TASK_HANDLE_FIELD: &str = "TaskHandle";
const MESSAGES_MOVED_FIELD: &str = "ApproximateNumberOfMessagesMoved";
const MAX_RATE_FIELD: &str = "MaxNumberOfMessagesPerSecond";

pub(super) async fn start<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let per_second = call.input.number(MAX_RATE_FIELD, 1..=500)?;
    let source = &queue_from_arn_parameter(call, "SourceArn").await?.description;
    let mut to = None;
    if let Some(arn) = call.input.text("DestinationArn")?.filter(|arn| !arn.is_empty()) {
        let other = &queue_from_arn_parameter(call, "DestinationArn").await?.description;
        if other.info.name == source.info.name || other.settings.grouped != source.settings.grouped
        {
            let rule = "Must be another queue of the same type as the source.";
            return Err(Error::invalid_parameter_value("DestinationArn", arn, rule));
        }
        to = Some(other.info.name.clone());
    }
    let start = async |queue| {
        with_retry_deduplication(call, queue).redrive(to.as_deref(), per_second).await
    };
    let id = match change_outcome(
        call,
        fence::run_fenced_change(call.caller, &source.info.name, start).await,
    )? {
        ChangeOutcome::Now(redrive) => redrive.id,
        ChangeOutcome::Earlier(id) => id,
    };
    let mut output = call.output();
    output.text(TASK_HANDLE_FIELD, &encode_task_handle(call, &source.info.name, id));
    Ok(output)
}

pub(super) async fn list<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let max = call.input.number("MaxResults", 1..=10)?.unwrap_or(1);
    let source = &queue_from_arn_parameter(call, "SourceArn").await?.description;
    let (mut output, redrives) = (call.output(), source.redrives.iter().take(max as usize));
    output.list(["Results", "ListMessageMoveTasksResultEntry"], redrives, |output, redrive| {
        output.object(|output| write(call, output, source, redrive));
    });
    Ok(output)
}

pub(super) async fn cancel<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let content = call
        .token_codec(TASK_HANDLE_FIELD)
        .decode_token(call.input.required(TASK_HANDLE_FIELD)?)
        .unwrap_or_default();
    let task = content.split_once(' ').and_then(|(id, queue)| Some((id.parse().ok()?, queue)));
    let (id, queue) =
        task.ok_or_else(|| Error::invalid("Value for parameter TaskHandle is invalid."))?;
    let cancelled =
        with_retry_deduplication(call, call.caller.client.queue(queue)).cancel_redrive(id).await;
    let moved = match change_outcome(call, cancelled) {
        Ok(ChangeOutcome::Now(redrive)) => redrive.moved,
        Ok(ChangeOutcome::Earlier(_)) => {
            let known =
                call.find(queue).await?.ok_or_else(|| Error::resource_not_found("SourceArn"))?;
            let redrive = known.description.redrives.iter().find(|redrive| redrive.id == id);
            redrive.ok_or_else(|| Error::resource_not_found(TASK_HANDLE_FIELD))?.moved
        }
        Err(error) if error.kind == Kind::QueueDoesNotExist => {
            return Err(Error::resource_not_found("SourceArn"));
        }
        Err(error) => return Err(error),
    };
    let mut output = call.output();
    output.literal(MESSAGES_MOVED_FIELD, moved);
    Ok(output)
}

async fn queue_from_arn_parameter(call: &Call<'_>, parameter: &str) -> Result<Arc<CachedQueue>> {
    let arn = call.input.required(parameter)?;
    if is_foreign_arn(arn) {
        return Err(Error::resource_not_found(parameter).in_other_account());
    }
    let name = queue_name_from_url_or_arn(arn, ':');
    call.find(&name).await?.ok_or_else(|| Error::resource_not_found(parameter))
}

fn encode_task_handle(call: &Call<'_>, source: &str, id: u64) -> String {
    call.token_codec(TASK_HANDLE_FIELD).encode_token(format!("{id} {source}"))
}

fn write(call: &Call<'_>, output: &mut Output<'_>, queue: &Description, redrive: &Redrive) {
    let source = &queue.info.name;
    let status = match redrive.state {
        RedriveState::Running => {
            output.text(TASK_HANDLE_FIELD, &encode_task_handle(call, source, redrive.id));
            "RUNNING"
        }
        RedriveState::Completed => "COMPLETED",
        RedriveState::Cancelled => "CANCELLED",
        RedriveState::Failed => {
            output.text("FailureReason", &failure_reason(queue, redrive));
            "FAILED"
        }
    };
    output.text("Status", status);
    output.text("SourceArn", &call.queue_arn(source));
    output.write_optional_text(
        "DestinationArn",
        redrive.to.as_ref().map(|to| call.queue_arn(to)).as_deref(),
    );
    redrive.per_second.into_iter().for_each(|rate| output.literal(MAX_RATE_FIELD, rate));
    output.literal(MESSAGES_MOVED_FIELD, redrive.moved);
    output.literal("ApproximateNumberOfMessagesToMove", redrive.total);
    output.literal("StartedTimestamp", call.caller.utc_millis(redrive.started));
}

/// Why a move task failed: Amazon's error code, and which messages were left behind if their source queue is gone.
fn failure_reason(queue: &Description, redrive: &Redrive) -> String {
    let skipped = queue.redrive_skipped.iter().find(|skipped| skipped.redrive == redrive.id);
    match (&redrive.to, skipped.and_then(|it| Some((it.count, it.source.as_ref()?)))) {
        (Some(_), _) => Kind::QueueDoesNotExist.code(Service::Sqs),
        (None, None) => "CouldNotDetermineMessageSource".to_owned(),
        (None, Some((count, source))) => format!(
            "CouldNotDetermineMessageSource: {count} message(s) stay in {}, as their source, such as {source}, does not \
             exist. Create it, or give a DestinationArn.",
            queue.info.name
        ),
    }
}
