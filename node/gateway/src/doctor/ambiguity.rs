//! Stored subscriptions and schedules that may mean something else than their author intended.

use super::{Finding, Urgency::Later};
use crate::conditions::check_short_form;
use client::ambiguity::{check_cron, check_pattern, unescape_pattern};
use client::{Client, QueueError, SubscriptionsOf};

/// Lists all subscriptions and schedules, which takes many requests in a large cluster.
///
/// # Errors
/// The cluster refused, or did not answer.
pub async fn ambiguity_findings(client: &Client) -> Result<Vec<Finding>, QueueError> {
    let mut found = Vec::new();
    for it in client.subscriptions(SubscriptionsOf::Cluster).await? {
        let pattern = it.settings.pattern.iter();
        let pattern = pattern.filter_map(|it| check_pattern(&unescape_pattern(it)).err());
        let conditions = it.settings.conditions.iter().filter_map(|it| check_short_form(it).err());
        let what = format!(
            "subscription {} of {} to `{}` matches literally what other systems read as syntax",
            it.id, it.settings.target, it.topic
        );
        let remedies = pattern.map(|it| it.to_string()).chain(conditions);
        found.extend(remedies.map(|remedy| Later.new_finding(what.clone(), remedy)));
    }
    for it in client.schedules().await? {
        if let Err(remedy) = check_cron(&it.settings.cron) {
            let what = format!(
                "schedule `{}` of queue `{}` has other ticks in other dialects of cron",
                it.name, it.queue
            );
            found.push(Later.new_finding(what, remedy.to_string()));
        }
    }
    Ok(found)
}
