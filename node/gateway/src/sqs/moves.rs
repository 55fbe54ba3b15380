//! Message move tasks, which are the engine's redrives: they run in the log, and outlive any node.

use super::call::Call;
use super::error::{Error, Kind, Result};
use super::names::queue_in;
use super::output::Output;
use crate::caller::Known;
use client::{Redrive, RedriveState};
use std::rc::Rc;

const HANDLE: &str = "TaskHandle";
const MOVED: &str = "ApproximateNumberOfMessagesMoved";
const RATE: &str = "MaxNumberOfMessagesPerSecond";

pub(super) async fn start<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let per_second = call.input.number(RATE, 1..=500)?;
    let source = &queue_of(call, "SourceArn").await?.description;
    let mut to = None;
    if let Some(arn) = call.input.text("DestinationArn")?.filter(|arn| !arn.is_empty()) {
        let other = &queue_of(call, "DestinationArn").await?.description;
        if other.info.name == source.info.name || other.settings.grouped != source.settings.grouped
        {
            let rule = "Must be another queue of the same type as the source.";
            return Err(Error::value("DestinationArn", arn, rule));
        }
        to = Some(other.info.name.clone());
    }
    let queue = call.caller.client.queue(&source.info.name);
    let redrive = queue.redrive(to.as_deref(), per_second).await?;
    let mut output = call.output();
    output.text(HANDLE, &handle(call, queue.name(), &redrive));
    Ok(output)
}

pub(super) async fn list<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let max = call.input.number("MaxResults", 1..=10)?.unwrap_or(1);
    let source = &queue_of(call, "SourceArn").await?.description;
    let (mut output, redrives) = (call.output(), source.redrives.iter().take(max as usize));
    output.list(["Results", "ListMessageMoveTasksResultEntry"], redrives, |output, redrive| {
        output.object(|output| write(call, output, &source.info.name, redrive));
    });
    Ok(output)
}

pub(super) async fn cancel<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let content = call.seal(HANDLE).open(call.input.required(HANDLE)?).unwrap_or_default();
    let task = content.split_once(' ').and_then(|(id, queue)| Some((id.parse().ok()?, queue)));
    let (id, queue) =
        task.ok_or_else(|| Error::invalid("Value for parameter TaskHandle is invalid."))?;
    let redrive =
        match call.caller.client.queue(queue).cancel_redrive(id).await.map_err(Error::from) {
            Err(error) if error.kind == Kind::QueueDoesNotExist => {
                Err(Error::no_resource("SourceArn"))
            }
            cancelled => cancelled,
        };
    let mut output = call.output();
    output.literal(MOVED, redrive?.moved);
    Ok(output)
}

async fn queue_of(call: &Call<'_>, parameter: &str) -> Result<Rc<Known>> {
    let name = queue_in(call.input.required(parameter)?, ':');
    call.find(&name).await?.ok_or_else(|| Error::no_resource(parameter))
}

fn handle(call: &Call<'_>, source: &str, redrive: &Redrive) -> String {
    call.seal(HANDLE).close(format!("{} {source}", redrive.id))
}

fn write(call: &Call<'_>, output: &mut Output<'_>, source: &str, redrive: &Redrive) {
    let status = match redrive.state {
        RedriveState::Running => {
            output.text(HANDLE, &handle(call, source, redrive));
            "RUNNING"
        }
        RedriveState::Completed => "COMPLETED",
        RedriveState::Cancelled => "CANCELLED",
        RedriveState::Failed => {
            let reason = match redrive.to {
                Some(_) => &Kind::QueueDoesNotExist.code(),
                None => "CouldNotDetermineMessageSource",
            };
            output.text("FailureReason", reason);
            "FAILED"
        }
    };
    output.text("Status", status);
    output.text("SourceArn", &call.arn(source));
    output.optional("DestinationArn", redrive.to.as_ref().map(|to| call.arn(to)).as_deref());
    redrive.per_second.into_iter().for_each(|rate| output.literal(RATE, rate));
    output.literal(MOVED, redrive.moved);
    output.literal("ApproximateNumberOfMessagesToMove", redrive.total);
    output.literal("StartedTimestamp", redrive.started.millis());
}
