//! Commands on received messages: `ack`, `nack`, `reject`, `extend`.

use super::failure::EXIT_NOT_FOUND;
use super::output::Printer;
use super::values::{millis, parse_duration};
use super::{Failure, Outcome};
use clap::Args;
use client::{Client, ErrorKind, Handle, Settled, Settlement};
use serde_json::json;
use std::time::Duration;

#[derive(Args, Debug)]
pub(super) struct SettleArgs {
    /// Queue that the messages were received from
    queue: String,
    /// Handles as receive printed them, like 42.0.7
    #[arg(required = true, value_name = "HANDLE")]
    handles: Vec<Handle>,
    /// Accept an expired lease, unless the message has been redelivered; not in a grouped queue
    #[arg(long)]
    late: bool,
}

#[derive(Args, Debug)]
pub(super) struct AckArgs {
    #[command(flatten)]
    settle: SettleArgs,
    /// Store this result in the record of each job. Implies --late
    #[arg(long, value_name = "TEXT")]
    result: Option<String>,
}

#[derive(Args, Debug)]
pub(super) struct NackArgs {
    #[command(flatten)]
    settle: SettleArgs,
    /// Delay redelivery for this long; with 0s the queue's backoff applies
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration)]
    delay: Duration,
    /// Why the messages failed; one that becomes a dead letter keeps the first 512 bytes. Implies --late
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Like --delay, but without a failure: the next delivery has the same attempt; at most 12h. Implies --late
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with_all = ["delay", "reason"])]
    snooze: Option<Duration>,
    /// With --snooze, hold back all messages of the tenant as long, or without a tenant those of the queue
    #[arg(long, requires = "snooze")]
    hold_tenant: bool,
}

#[derive(Args, Debug)]
pub(super) struct ExtendArgs {
    #[command(flatten)]
    settle: SettleArgs,
    /// New lease duration, from now
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    lease: Duration,
}

#[derive(Args, Debug)]
pub(super) struct RejectArgs {
    /// Queue that the messages were received from
    queue: String,
    /// Handles as receive printed them, like 42.0.7
    #[arg(required = true, value_name = "HANDLE")]
    handles: Vec<Handle>,
    /// Why the messages failed; a dead letter keeps the first 512 bytes
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub(super) async fn ack(client: &Client, args: AckArgs, printer: Printer) -> Outcome {
    let AckArgs { settle: args, result } = args;
    let (queue, mut settled) = (client.queue(&args.queue), Vec::new());
    let held = match (result, args.late) {
        (Some(result), _) => {
            for handle in &args.handles {
                let done = queue.complete(*handle, &*result).await;
                settled.push(done.map_err(|it| Failure::of_step(it, !settled.is_empty()))?);
            }
            are_done(&settled)
        }
        (None, true) => {
            args.settle_allowing_expired_leases(client, Settlement::Acknowledge).await?
        }
        (None, false) => queue.ack(&args.handles).await?,
    };
    print_settlement(printer, "acknowledged", &args.handles, &held)
}

pub(super) async fn nack(client: &Client, args: NackArgs, printer: Printer) -> Outcome {
    let NackArgs { settle, delay, reason, snooze, hold_tenant: holds_tenant } = args;
    if let Some(delay) = snooze {
        let snooze = Settlement::Snooze { delay_millis: millis(delay).max(1), holds_tenant };
        let held = settle.settle_allowing_expired_leases(client, snooze).await?;
        return print_settlement(printer, "snoozed", &settle.handles, &held);
    }
    let release = Settlement::Release { delay_millis: millis(delay) };
    let queue = client.queue(&settle.queue);
    let held = match reason {
        Some(reason) => {
            let each = Vec::from_iter(settle.handles.iter().map(|it| (*it, release)));
            are_done(&queue.settle(&each).reason(&reason).await?)
        }
        None if settle.late => settle.settle_allowing_expired_leases(client, release).await?,
        None => queue.nack(&settle.handles, delay).await?,
    };
    print_settlement(printer, "given back", &settle.handles, &held)
}

pub(super) async fn reject(client: &Client, args: RejectArgs, printer: Printer) -> Outcome {
    let all = Vec::from_iter(args.handles.iter().map(|it| (*it, Settlement::Reject)));
    let settled =
        client.queue(args.queue).settle(&all).reason(&args.reason.unwrap_or_default()).await?;
    print_settlement(printer, "rejected", &args.handles, &are_done(&settled))
}

pub(super) async fn extend(client: &Client, args: ExtendArgs, printer: Printer) -> Outcome {
    let ExtendArgs { settle, lease } = args;
    let extend = Settlement::Extend { lease_millis: millis(lease) };
    let held = match settle.late {
        true => settle.settle_allowing_expired_leases(client, extend).await?,
        false => client.queue(&settle.queue).extend(&settle.handles, lease).await?,
    };
    print_settlement(printer, "extended", &settle.handles, &held)
}

impl SettleArgs {
    async fn settle_allowing_expired_leases(
        &self,
        client: &Client,
        how: Settlement,
    ) -> Result<Vec<bool>, Failure> {
        let all: Vec<_> = self.handles.iter().map(|handle| (*handle, how)).collect();
        Ok(are_done(&client.queue(&self.queue).settle(&all).await?))
    }
}

fn are_done(settled: &[Settled]) -> Vec<bool> {
    settled.iter().map(|settled| *settled == Settled::Done).collect()
}

fn print_settlement(printer: Printer, done: &str, handles: &[Handle], held: &[bool]) -> Outcome {
    for (handle, held) in handles.iter().zip(held) {
        let value = json!({"handle": handle.to_string(), "held": held});
        let text = if *held { done } else { "no longer held" };
        printer.print_result(&value, &format!("{handle} {text}"))?;
    }
    check_all_leases_held(handles, held)
}

/// Fails if any lease was no longer held.
pub(super) fn check_all_leases_held(handles: &[Handle], held: &[bool]) -> Outcome {
    let lost: Vec<String> = handles
        .iter()
        .zip(held)
        .filter(|(_, held)| !**held)
        .map(|(handle, _)| handle.to_string())
        .collect();
    if lost.is_empty() {
        return Ok(());
    }
    let what = format!(
        "lease no longer held: {}; the message was already acknowledged, or its lease expired and it may have been \
         redelivered",
        lost.join(", ")
    );
    let kind = if held.contains(&true) { ErrorKind::PartialFailure } else { ErrorKind::LeaseLost };
    Err(Failure::Items { kind, what, exit_code: EXIT_NOT_FOUND })
}
