//! The lists of topics and subscriptions, in pages. A continuation token holds the key of its page's last item.

use super::{arn, subscription_attributes};
use crate::aws::call::Call;
use crate::aws::error::{Error, Result};
use crate::aws::output::Output;
use client::{QueueError, SubscriptionsOf};
use std::str::FromStr;

const PAGE_ITEMS: usize = 100;

pub(super) async fn topics<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let read = async |after, max| call.caller.client.topics_page(after, max).await;
    page(
        call,
        "Topics",
        read,
        |topic| topic.name.clone(),
        |output, topic| {
            output.text("TopicArn", &call.topic_arn(&topic.name));
        },
    )
    .await
}

pub(super) async fn subscriptions<'a>(call: &Call<'a>) -> Result<Output<'a>> {
    let of = match call.action {
        "ListSubscriptions" => SubscriptionsOf::Cluster,
        _ => SubscriptionsOf::Topic(arn::topic(call.input, "TopicArn")?),
    };
    let read = async |after: Option<u64>, max| {
        let mut page =
            call.caller.client.subscriptions_page(of.clone(), after.unwrap_or(0), max).await?;
        // They are large, and not listed.
        page.iter_mut().for_each(|it| it.settings.filter = None);
        Ok(page)
    };
    page(
        call,
        "Subscriptions",
        read,
        |subscription| subscription.id,
        |output, subscription| {
            let summary = subscription_attributes::summary(call, subscription);
            summary.iter().for_each(|(name, value)| output.text(name, value));
        },
    )
    .await
}

async fn page<'a, T, K: FromStr + ToString>(
    call: &Call<'a>,
    name: &str,
    read: impl AsyncFn(Option<K>, u32) -> Result<Vec<T>, QueueError>,
    key: impl Fn(&T) -> K,
    write: impl Fn(&mut Output<'a>, &T),
) -> Result<Output<'a>> {
    let _memory = call.caller.admit_listing().await.map_err(QueueError::from)?;
    let codec = call.token_codec(call.action);
    let decode = |token| {
        let key = codec.decode_token(token).and_then(|text| text.parse().ok());
        key.ok_or_else(|| Error::invalid_parameter("NextToken"))
    };
    let token = call.input.text("NextToken")?.filter(|token| !token.is_empty());
    let (mut after, mut items) = (token.map(decode).transpose()?, Vec::new());
    // One more than a page tells whether another follows.
    while items.len() <= PAGE_ITEMS {
        let more = read(after, (PAGE_ITEMS + 1 - items.len()) as u32).await?;
        let Some(last) = more.last() else { break };
        after = Some(key(last));
        items.extend(more);
    }
    let mut output = call.output();
    output.members(name, items.iter().take(PAGE_ITEMS), write);
    if items.len() > PAGE_ITEMS {
        output.text("NextToken", &codec.encode_token(key(&items[PAGE_ITEMS - 1]).to_string()));
    }
    Ok(output)
}
