//! The actions of Amazon SNS, with queues as the only subscribers. See docs/guide/sns.md.
//!
//! Only translates requests: topics and subscriptions are the engine's, and the client library evaluates filter
//! policies. Never connects to an endpoint. Next: `publish` and `aws::envelope` for the path of a message.

mod arn;
mod listing;
mod publish;
mod subscription_attributes;
mod subscriptions;
mod topic_attributes;
mod topics;

pub use subscription_attributes::{
    WRITABLE_NAMES as SUBSCRIPTION_ATTRIBUTES, defaults as subscription_defaults,
    write_checked as write_subscription_attributes,
};
pub use topic_attributes::{
    is_fifo, writable_names as topic_attribute_names, write_initial as write_topic_attributes,
};

use crate::aws::call::Call;
use crate::aws::error::{Error, Result};
use crate::aws::output::Output;
use crate::aws::tags;

pub(crate) async fn perform<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    match call.action {
        "Publish" | "PublishBatch" => publish::publish(call).await,
        "CreateTopic" => topics::create(call).await,
        "DeleteTopic" => topics::delete(call).await,
        "ListTopics" => listing::topics(call).await,
        "GetTopicAttributes" => topics::attributes(call).await,
        "SetTopicAttributes" => topics::update(call, topic_attributes::set).await,
        "AddPermission" => topics::update(call, topic_attributes::add_permission).await,
        "RemovePermission" => topics::update(call, topic_attributes::remove_permission).await,
        "TagResource" => topics::change_tags(call, tags::add_required).await,
        "UntagResource" => topics::change_tags(call, tags::remove).await,
        "ListTagsForResource" => topics::tags(call).await,
        "Subscribe" => subscriptions::subscribe(call).await,
        "Unsubscribe" => subscriptions::unsubscribe(call).await,
        "ListSubscriptions" | "ListSubscriptionsByTopic" => listing::subscriptions(call).await,
        "GetSubscriptionAttributes" => subscriptions::attributes(call).await,
        "SetSubscriptionAttributes" => subscriptions::update(call).await,
        unknown => Err(Error::unknown_action(unknown)),
    }
}
