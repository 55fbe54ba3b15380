//! The actions of Amazon SQS. See docs/guide/sqs.md.
//!
//! Only translates requests: all state is in the engine, and every queue can be used through SQS. Next: `crate::aws` for
//! the protocols, `call` for the request's queue, `send`, `receive` and `settle` for the path of a message.

mod attributes;
mod call;
mod moves;
mod queues;
mod receive;
mod send;
mod settle;

pub use crate::aws::unenforced::{Protection, Resource, Unenforced};
pub use attributes::{accepted_values, writable_names, write_all as write_attributes};
pub(crate) use queues::apply_delay_to_copies;
pub use queues::check_redrive_target;

use crate::aws::call::Call;
use crate::aws::error::{Error, Result};
use crate::aws::output::Output;
use crate::aws::{permissions, tags};

pub(crate) async fn perform<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    match call.action {
        "SendMessage" | "SendMessageBatch" => call.run_with_cached_settings(send::send).await,
        "ReceiveMessage" => call.run_with_cached_settings(receive::receive).await,
        "DeleteMessage"
        | "DeleteMessageBatch"
        | "ChangeMessageVisibility"
        | "ChangeMessageVisibilityBatch" => call.run_with_cached_settings(settle::settle).await,
        // Boxed, so that the rare actions add nothing to the future of every request.
        _ => Box::pin(manage(call)).await,
    }
}

async fn manage<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    match call.action {
        "CreateQueue" => queues::create(call).await,
        "GetQueueUrl" => queues::url(call).await,
        "ListQueues" => queues::list(call).await,
        "ListDeadLetterSourceQueues" => queues::list_sources(call).await,
        "DeleteQueue" => queues::delete(call).await,
        "PurgeQueue" => queues::purge(call).await,
        "GetQueueAttributes" => queues::attributes(call).await,
        "SetQueueAttributes" => queues::update(call, attributes::set).await,
        "TagQueue" => queues::update(call, |call, it| tags::add_required(call, &mut it.tags)).await,
        "UntagQueue" => queues::update(call, |call, it| tags::remove(call, &mut it.tags)).await,
        "ListQueueTags" => queues::tags(call).await,
        "AddPermission" => queues::update(call, queues::add_permission).await,
        "RemovePermission" => {
            queues::update(call, |call, it| permissions::remove(call, &mut it.attributes)).await
        }
        "StartMessageMoveTask" => moves::start(call).await,
        "ListMessageMoveTasks" => moves::list(call).await,
        "CancelMessageMoveTask" => moves::cancel(call).await,
        unknown => Err(Error::unknown_action(unknown)),
    }
}
