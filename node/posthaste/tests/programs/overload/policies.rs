//! Many publishers meet filter policies that no node has read yet.

use super::{Capped, http};
use client::{Client, NewMessage};
use queues::{Filter, FilterScope, SubscriptionSettings};
use tokio::task::JoinSet;

/// Subscribes a new queue with a policy of about six bytes for each excluded number.
pub(super) async fn subscribe(client: &Client, topic: &str, number: u64, excluded: u64) {
    let queue = format!("{topic}-{number}");
    client.queue(&queue).create(Default::default()).await.unwrap();
    let policy =
        serde_json::json!({"a": [{"anything-but": Vec::from_iter(10_000..10_000 + excluded)}]});
    let mut settings = SubscriptionSettings::to_queue(queue);
    settings.filter = Some(Filter::new(policy.to_string(), FilterScope::Body));
    client.topic(topic).subscribe(settings).await.unwrap();
}

pub(super) async fn create_topic(client: &Client, topic: &str, policies: u64, excluded: u64) {
    client.topic(topic).create(Default::default()).await.unwrap();
    for number in 0..policies {
        subscribe(client, topic, number, excluded).await;
    }
}

/// Each hundredth message passes the policies.
async fn publish_from_900_connections(capped: &Capped) {
    let each = (0..900).map(|number| {
        let (address, body) =
            (capped.http[0].clone(), if number % 100 == 0 { r#"{"a":1}"# } else { "x" });
        let line = format!("POST /topics/t/messages?id={}", capped.client.mint_id());
        async move {
            // At its limit of connections, a node closes those that have sent nothing yet.
            loop {
                if let Ok(status) = http(&address, &line, body.as_bytes()).await {
                    return status;
                }
            }
        }
    });
    let statuses = JoinSet::from_iter(each).join_all().await;
    assert!(statuses.iter().all(|it| it / 100 == 2), "{statuses:?}");
}

#[tokio::test]
async fn a_new_policy_under_900_publishers() {
    Capped::survives(async |capped| {
        create_topic(&capped.client, "t", 199, 680).await;
        publish_from_900_connections(capped).await;
        subscribe(&capped.client, "t", 199, 1).await;
        publish_from_900_connections(capped).await;
        assert_eq!((capped.messages_in("t-0").await, capped.messages_in("t-199").await), (18, 9));
    })
    .await;
}

#[tokio::test]
#[ignore = "`.ci/run full` runs it"]
async fn the_largest_policies_on_two_topics() {
    Capped::survives(async |capped| {
        for topic in ["t", "u"] {
            create_topic(&capped.client, topic, 200, 10_800).await;
        }
        publish_from_900_connections(capped).await;
        // This cache holds one topic at a time.
        let client = capped.connect().await;
        client.share_policy_cache(client::filter::PolicyCache::new(0).into());
        let message = || NewMessage::default().body(r#"{"a":1}"#);
        client
            .transaction()
            .publish("t", message())
            .publish("u", message())
            .commit()
            .await
            .unwrap();
        let both = br#"{"messages":[{"topic":"t","body":"x"},{"topic":"u","body":"x"}]}"#;
        assert_eq!(http(&capped.http[0], "POST /transactions", both).await.unwrap(), 200);
        assert_eq!((capped.messages_in("t-0").await, capped.messages_in("u-0").await), (10, 1));
    })
    .await;
}
