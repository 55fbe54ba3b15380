//! Commands on received messages: `ack`, `nack`, `extend`.

use super::output::Printer;
use super::values::parse_duration;
use super::{Failure, Outcome};
use clap::Args;
use client::{Client, Handle};
use serde_json::json;
use std::time::Duration;

#[derive(Args, Debug)]
pub(super) struct SettleArgs {
    /// Queue that the messages were received from
    queue: String,
    /// Handles as receive printed them, like 42.0.7
    #[arg(required = true, value_name = "HANDLE")]
    handles: Vec<Handle>,
}

#[derive(Args, Debug)]
pub(super) struct NackArgs {
    #[command(flatten)]
    settle: SettleArgs,
    /// Delay redelivery for this long
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration)]
    delay: Duration,
}

#[derive(Args, Debug)]
pub(super) struct ExtendArgs {
    #[command(flatten)]
    settle: SettleArgs,
    /// Hold the messages for this long from now
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    lease: Duration,
}

pub(super) async fn ack(client: &Client, args: SettleArgs, printer: Printer) -> Outcome {
    let held = client.ack(&args.queue, &args.handles).await?;
    settled(printer, "acknowledged", &args.handles, &held)
}

pub(super) async fn nack(client: &Client, args: NackArgs, printer: Printer) -> Outcome {
    let NackArgs { settle, delay } = args;
    let held = client.nack(&settle.queue, &settle.handles, delay).await?;
    settled(printer, "given back", &settle.handles, &held)
}

pub(super) async fn extend(client: &Client, args: ExtendArgs, printer: Printer) -> Outcome {
    let ExtendArgs { settle, lease } = args;
    let held = client.extend(&settle.queue, &settle.handles, lease).await?;
    settled(printer, "extended", &settle.handles, &held)
}

fn settled(printer: Printer, done: &str, handles: &[Handle], held: &[bool]) -> Outcome {
    for (handle, held) in handles.iter().zip(held) {
        let value = json!({"handle": handle.to_string(), "held": held});
        let text = if *held { done } else { "no longer held" };
        printer.line(&value, &format!("{handle} {text}"))?;
    }
    all_held(handles, held)
}

/// Fails if any lease was no longer held.
pub(super) fn all_held(handles: &[Handle], held: &[bool]) -> Outcome {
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
        "no longer held: {}; each was acknowledged before, or its lease ended and another may have it",
        lost.join(", ")
    );
    Err(Failure::Nothing(what))
}
