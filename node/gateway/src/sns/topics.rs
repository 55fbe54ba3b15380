//! The actions on topics themselves. All read linearizably, and change a topic only at the revision that they have
//! read, so a command that reaches the cluster late harms nothing newer.

use super::{arn, topic_attributes};
use crate::aws::call::Call;
use crate::aws::error::{Error, Kind, Result};
use crate::aws::invocation::{
    change_outcome, earlier_result_or, topic_with_retry_deduplication, update_outcome,
};
use crate::aws::names::is_valid_name;
use crate::aws::output::Output;
use crate::aws::tags;
use client::{Precondition, Topic, TopicDescription, TopicSettings};
use engine::limits::TOPIC_NAME_BYTES_MAX;
use std::collections::BTreeMap;

pub(super) async fn describe(call: &Call<'_>, topic: &str) -> Result<TopicDescription> {
    Ok(call.caller.client.topic(topic).describe().await?)
}

/// A handle that applies this call's change once, and only while the topic is as described.
pub(super) fn at_revision(call: &Call<'_>, topic: &TopicDescription) -> Topic {
    topic_with_retry_deduplication(call, &topic.info.name)
        .provided(Precondition::Revision(topic.revision))
}

/// `None` in place of the error that a topic or subscription does not exist.
pub(super) fn if_found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind == Kind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

pub(super) async fn create<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let name =
        call.input.text("Name")?.filter(|name| (1..=TOPIC_NAME_BYTES_MAX).contains(&name.len()));
    let name = name.ok_or_else(|| Error::invalid_parameter("Topic Name"))?;
    if let Err(refusal) = call.retry_on_conflict(async || try_create(call, name).await).await {
        ignore_refusal_if_already_applied(call, name, refusal).await?;
    }
    let mut output = call.output();
    output.text("TopicArn", &call.topic_arn(name));
    Ok(output)
}

async fn try_create(call: &Call<'_>, name: &str) -> Result<()> {
    if call.input.text("DataProtectionPolicy")?.is_some_and(|policy| !policy.is_empty()) {
        return Err(Error::invalid_parameter(
            "DataProtectionPolicy Reason: Not supported, so nothing would be masked or blocked",
        ));
    }
    if let Some(existing) = if_found(describe(call, name).await)? {
        topic_attributes::check_are_equal(call, &existing)?;
        return match tags::are_present(call, &existing.settings.tags)? {
            true => Ok(()),
            false => Err(Error::invalid_parameter(
                "Tags Reason: Topic already exists with different tags",
            )),
        };
    }
    let mut settings = topic_attributes::initial_settings(call)?;
    let is_fifo = topic_attributes::is_fifo(&settings);
    if !if is_fifo { name.strip_suffix(".fifo") } else { Some(name) }.is_some_and(is_valid_name) {
        return Err(Error::invalid_parameter(
            "Topic Name Reason: It takes letters, digits, hyphens and underscores, and ends in .fifo if, and only if, \
             the attribute FifoTopic is true",
        ));
    }
    tags::add(call, &mut settings.tags)?;
    change_outcome(call, topic_with_retry_deduplication(call, name).create(settings).await)
        .map(drop)
}

pub(super) async fn delete<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let name = arn::topic(call.input, "TopicArn")?;
    let attempt = async || {
        let topic = at_revision(call, &describe(call, &name).await?);
        change_outcome(call, topic.delete().await)
    };
    if_found(call.retry_on_conflict(attempt).await)?;
    Ok(call.empty_output())
}

pub(super) async fn attributes<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let topic = describe(call, &arn::topic(call.input, "TopicArn")?).await?;
    let mut output = call.output();
    output.attributes(topic_attributes::read(call, &topic));
    Ok(output)
}

pub(super) async fn update<'a>(
    call: &Call<'a>,
    change: fn(&Call<'_>, &mut TopicDescription) -> Result<()>,
) -> Result<Output<'a>> {
    let name = arn::topic(call.input, "TopicArn")?;
    change_settings(call, &name, &|topic| change(call, topic)).await?;
    Ok(call.empty_output())
}

pub(super) async fn change_tags<'a>(
    call: &Call<'a>,
    change: fn(&Call<'_>, &mut BTreeMap<String, String>) -> Result<()>,
) -> Result<Output<'a>> {
    let name = arn::topic(call.input, "ResourceArn")?;
    let changed =
        change_settings(call, &name, &|topic| change(call, &mut topic.settings.tags)).await;
    if_found(changed)?.ok_or_else(arn::resource_not_found)?;
    Ok(call.output())
}

pub(super) async fn tags<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let topic = if_found(describe(call, &arn::topic(call.input, "ResourceArn")?).await)?;
    let mut output = call.output();
    output.members(
        "Tags",
        topic.ok_or_else(arn::resource_not_found)?.settings.tags,
        |output, (key, value)| {
            output.text("Key", &key);
            output.text("Value", &value);
        },
    );
    Ok(output)
}

/// Changes the settings by compare-and-swap, so that concurrent changes through any nodes all take effect.
async fn change_settings(
    call: &Call<'_>,
    name: &str,
    change: &dyn Fn(&mut TopicDescription) -> Result<()>,
) -> Result<()> {
    let attempt = async || {
        let mut topic = describe(call, name).await?;
        let before = topic.settings.clone();
        change(&mut topic)?;
        let is_so_already = topic.settings == before;
        update_outcome(call, at_revision(call, &topic).set(topic.settings).await, is_so_already)
    };
    match call.retry_on_conflict(attempt).await {
        Ok(()) => Ok(()),
        Err(refusal) => ignore_refusal_if_already_applied(call, name, refusal).await,
    }
}

pub(super) async fn ignore_refusal_if_already_applied(
    call: &Call<'_>,
    name: &str,
    refusal: Error,
) -> Result<()> {
    let topic = topic_with_retry_deduplication(call, name);
    let probe = async |never| topic.provided(never).set(TopicSettings::default()).await;
    earlier_result_or(call, refusal, probe).await.map(drop)
}
