//! The calls that wait because no worker has the code for them.

use super::{Finding, Urgency::Soon};
use client::tasks::marks;
use client::{Client, QueueInfo};

/// Reads the notes that workers leave on their queues. Such a call is delayed nearly all the time.
pub async fn task_findings(client: &Client, queues: &[QueueInfo]) -> Vec<Finding> {
    let mut found = Vec::new();
    for QueueInfo { name, .. } in queues.iter().filter(|it| it.delayed > 0) {
        let described = client.queue(name).describe().await;
        found.extend(described.ok().and_then(|it| marks::problem(&it.settings)).map(|reason| {
            Soon.new_finding(
                format!("calls in queue `{name}` wait for another version of their app: {reason}"),
                "deploy a version that can run them, as by giving a new parameter a default; otherwise they become dead letters",
            )
        }));
    }
    found
}
