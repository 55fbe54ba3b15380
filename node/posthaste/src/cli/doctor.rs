//! `posthaste doctor`: checks a cluster from outside and lists its problems, most urgent first, each with a remedy.
//!
//! Next: `gateway::doctor` for the rules; `status`, `members`, `time` and `security` for the details.

use super::failure::Failure;
use super::inspect::wait_for_connections;
use super::output::Printer;
use super::{GlobalArgs, Outcome};
use clap::{Args, ValueEnum};
use client::admin::Node;
use client::{Client, ErrorKind, Options, QueueError};
use node::cli::doctor::{
    Examination, Finding, HEALTHY_RESPONSE_TIME_MAX, Urgency, ambiguity_findings,
    dead_letter_finding, limit_findings, task_findings,
};
use node::cli::escape::Escaped;
use serde_json::json;
use std::time::{Duration, UNIX_EPOCH};

const OTHER_CLUSTER_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
pub(super) struct DoctorArgs {
    /// Exit with 1 if a finding is this urgent or more; one dead node of three is `soon`
    #[arg(long, value_name = "URGENCY", default_value = "now")]
    fail_on: Threshold,
    /// First end the reports of lost data that a late copy or a node's conflicting log has proven
    #[arg(long)]
    dismiss_losses: bool,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum Threshold {
    Now,
    Soon,
    Later,
}

pub(super) async fn doctor(
    client: &Client,
    shared: &GlobalArgs,
    args: DoctorArgs,
    printer: Printer,
) -> Outcome {
    let client = &client.with_timeout(client.extend_timeout_for_latency(HEALTHY_RESPONSE_TIME_MAX));
    if args.dismiss_losses {
        dismiss_losses(client).await?;
    }
    let (mut found, others) =
        tokio::join!(collect_findings(client), other_clusters(client, shared));
    found.extend(others?);
    found.sort_by_key(|finding| finding.urgency);
    if found.is_empty() {
        return Ok(
            printer.print_result(&json!({"findings": 0}), "nothing is wrong with this cluster")?
        );
    }
    let rows = found.iter().map(|Finding { urgency, what, remedy, .. }| {
        let object = json!({"urgency": urgency.name(), "finding": what, "remedy": remedy});
        (
            object,
            vec![urgency.name().to_owned(), format!("{}\n  {}", Escaped(what), Escaped(remedy))],
        )
    });
    printer.table_multiline(&["mend", "problem and suggested fix"], rows)?;
    let (least_urgent, verdict) = match args.fail_on {
        Threshold::Now => (Urgency::Now, "cannot wait"),
        Threshold::Soon => (Urgency::Soon, "need attention now or soon"),
        Threshold::Later => (Urgency::Later, "need attention"),
    };
    match found.iter().filter(|finding| finding.urgency <= least_urgent).count() {
        0 => Ok(()),
        count => Err(Failure::Refused(
            ErrorKind::FailedPrecondition,
            format!("{count} of these {verdict}"),
        )),
    }
}

/// A finding for each given address at which another cluster answers. Clients use whichever answers first.
async fn other_clusters(client: &Client, shared: &GlobalArgs) -> Result<Vec<Finding>, Failure> {
    let (pass, mut found) = (shared.read_pass()?, Vec::new());
    let given = pass.as_ref().map_or(&shared.nodes, |it| &it.nodes);
    for address in given.iter().filter(|_| given.len() > 1) {
        let options = Options { connect_timeout: OTHER_CLUSTER_TIMEOUT, ..Options::default() };
        let other = match pass.clone() {
            Some(mut pass) => {
                pass.nodes = vec![address.clone()];
                Client::connect_to_running_as(pass, options).await
            }
            None => Client::connect_to_running(std::slice::from_ref(address), options).await,
        };
        let cluster = other.ok().and_then(|it| it.admin().nodes().cluster);
        if let Some((other, own)) =
            cluster.zip(client.admin().nodes().cluster).filter(|(it, own)| it != own)
        {
            found.push(Finding {
                subject: None,
                urgency: Urgency::Now,
                what: format!(
                    "two clusters answer at the given addresses: {own}, and {other} at {address}"
                ),
                remedy:
                    "stop the nodes of one and keep their directories, or correct the addresses"
                        .to_owned(),
            });
        }
    }
    Ok(found)
}

/// Tells each node that reports a loss, because members under a hold do not tell each other.
async fn dismiss_losses(client: &Client) -> Outcome {
    wait_for_connections(client).await;
    for Node { node, .. } in client.admin().nodes().nodes {
        // The findings name a node that does not answer.
        let losses = client.admin().condition(node).await.map(|it| it.losses).unwrap_or_default();
        if !losses.is_empty() {
            client.admin().dismiss(node, &losses).await?;
        }
    }
    Ok(())
}

async fn collect_findings(client: &Client) -> Vec<Finding> {
    wait_for_connections(client).await;
    let queues = async {
        if client.custom_machine().is_some() { Ok(Vec::new()) } else { client.list().await }
    };
    let (examination, queues) = tokio::join!(Examination::of(client), queues);
    let now_millis = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let mut found = [examination.of_failures(), examination.of_answers(now_millis)].concat();
    if queues.is_ok() && client.custom_machine().is_none() {
        match ambiguity_findings(client).await {
            Ok(ambiguous) => found.extend(ambiguous),
            Err(QueueError::Call(error)) => {
                found.extend(
                    examination.of_failed_query("the subscriptions and schedules", &error.into()),
                );
            }
            // The cluster's feature level has neither.
            Err(_) => {}
        }
    }
    found.extend(task_findings(client, queues.as_deref().unwrap_or_default()).await);
    found.extend(limit_findings(client, queues.as_deref().unwrap_or_default(), now_millis).await);
    match queues {
        Ok(queues) => found.extend(queues.iter().filter_map(|it| {
            dead_letter_finding(
                &it.name,
                it.retention.dead_letter.as_deref(),
                it.dead_lettered_total,
            )
        })),
        Err(error) => found.extend(examination.of_failed_query("the queues", &error.into())),
    }
    found
}
