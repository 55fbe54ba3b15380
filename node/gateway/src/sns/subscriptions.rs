//! The actions on subscriptions. A topic's revision covers its subscriptions, so changes are made as in `topics`.

use super::topics::{at_revision, describe, if_found, ignore_refusal_if_already_applied};
use super::{arn, subscription_attributes, topic_attributes};
use crate::aws::call::Call;
use crate::aws::error::{Error, Result};
use crate::aws::invocation::{
    ChangeOutcome, change_outcome, earlier_result_or, topic_with_retry_deduplication,
    update_outcome,
};
use crate::aws::output::Output;
use crate::aws::unenforced::Resource;
use crate::sqs;
use client::{Subscription, SubscriptionSettings, SubscriptionsOf};

pub(super) async fn subscribe<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let name = arn::topic(call.input, "TopicArn")?;
    if call.input.text("Protocol")? != Some("sqs") {
        return Err(Error::invalid_parameter(
            "Protocol Reason: Only sqs is supported, since a node never connects to an endpoint",
        ));
    }
    let settings = subscription_attributes::initial_settings(call)?;
    let id =
        match call.retry_on_conflict(async || try_subscribe(call, &name, &settings).await).await {
            Ok(id) => id,
            Err(refusal) => {
                let topic = topic_with_retry_deduplication(call, &name);
                let probe = async |never| topic.provided(never).subscribe(settings).await;
                earlier_result_or(call, refusal, probe).await?
            }
        };
    let mut output = call.output();
    output.text("SubscriptionArn", &subscription_attributes::subscription_arn(call, &name, id));
    Ok(output)
}

async fn try_subscribe(
    call: &Call<'_>,
    name: &str,
    settings: &SubscriptionSettings,
) -> Result<u64> {
    let (topic, queue) = (describe(call, name).await?, settings.target.name());
    if queue.ends_with(".fifo") && !topic_attributes::is_fifo(&topic.settings) {
        return Err(Error::invalid_parameter(
            "Endpoint Reason: FIFO SQS Queues can not be subscribed to standard SNS topics",
        ));
    }
    let of_queue =
        call.caller.client.subscriptions(SubscriptionsOf::Target(settings.target.clone())).await?;
    // One with a pattern or conditions is not what a caller of SNS asks for.
    let is_same = |it: &Subscription| {
        it.topic == name && it.settings.pattern.is_none() && it.settings.conditions.is_empty()
    };
    let existing = of_queue.into_iter().find(is_same);
    let stored = existing.as_ref().map(|it| it.settings.attributes.clone()).unwrap_or_default();
    call.check_enforced(Resource::Subscription, &stored, &settings.attributes)?;
    if let Some(existing) = existing {
        return subscription_attributes::check_are_equal(call, &existing.settings)
            .map(|()| existing.id);
    }
    sqs::apply_delay_to_copies(call, queue).await?;
    Ok(match change_outcome(call, at_revision(call, &topic).subscribe(settings.clone()).await)? {
        ChangeOutcome::Now(subscribed) => subscribed.id,
        ChangeOutcome::Earlier(id) => id,
    })
}

/// No id is used twice, so a repeated or late call finds nothing to remove.
pub(super) async fn unsubscribe<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    if let (topic, Some(id)) = arn::subscription(call.input)? {
        if_found(call.caller.client.topic(topic).unsubscribe(id).await.map_err(Error::from))?;
    }
    Ok(call.empty_output())
}

pub(super) async fn attributes<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let (topic, id) = arn::subscription(call.input)?;
    let subscription = find(call, &topic, id).await?;
    let mut output = call.output();
    output.attributes(subscription_attributes::read(call, &subscription));
    Ok(output)
}

pub(super) async fn update<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let (name, id) = arn::subscription(call.input)?;
    let attempt = async || {
        let topic = describe(call, &name).await?;
        let Subscription { id, settings: before, .. } = find(call, &name, id).await?;
        let mut settings = before.clone();
        if let Err(refusal) = subscription_attributes::set(call, &mut settings) {
            let topic = topic_with_retry_deduplication(call, &name);
            let probe = async |never| topic.provided(never).change(id, before).await;
            return earlier_result_or(call, refusal, probe).await.map(drop);
        }
        let is_so_already = settings == before;
        update_outcome(call, at_revision(call, &topic).change(id, settings).await, is_so_already)
    };
    if if_found(call.retry_on_conflict(attempt).await)?.is_none() {
        ignore_refusal_if_already_applied(call, &name, Error::subscription_not_found()).await?;
    }
    Ok(call.empty_output())
}

async fn find(call: &Call<'_>, topic: &str, id: Option<u64>) -> Result<Subscription> {
    let id = id.ok_or_else(Error::subscription_not_found)?;
    let found = call.caller.client.topic(topic).subscription(id).await;
    if_found(found.map_err(Error::from))?.ok_or_else(Error::subscription_not_found)
}
