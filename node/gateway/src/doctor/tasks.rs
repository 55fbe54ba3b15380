//! The calls that wait because no worker has the code for them.

use super::{Finding, Urgency::Soon};
use client::tasks::marks;
use client::{Client, Description, QueueInfo};

/// Each takes a query.
const QUEUES_MAX: usize = 1_000;

/// Reads the notes that workers leave on their queues. A call that they cannot run is delayed nearly all the time.
pub async fn task_findings(client: &Client, queues: &[QueueInfo]) -> Vec<Finding> {
    let mut found = Vec::new();
    let waiting = queues.iter().filter(|it| it.delayed > 0 || it.available > 0 && it.leased == 0);
    for QueueInfo { name, leased, .. } in waiting.take(QUEUES_MAX) {
        let Ok(Description { settings, .. }) = client.queue(name).describe().await else {
            continue;
        };
        if marks::is_former(&settings) && *leased == 0 {
            found.push(Soon.new_finding(
                format!("calls wait in queue `{name}`, which their app no longer has"),
                "start a worker that has their tasks with --no-setup and this queue in --queues, or delete the queue",
            ));
        } else if let Some(reason) = marks::problem(&settings) {
            found.push(Soon.new_finding(
                format!("calls in queue `{name}` wait for another version of their app: {reason}"),
                "deploy a version that can run them, as by giving a new parameter a default; otherwise they become dead letters",
            ));
        }
    }
    found
}
