//! `posthaste tenant`: lists the tenants of a queue, sets their own limits, and ends snoozes.

use super::output::{Printer, format_timestamp};
use super::setting_flags::{CHANGE, SettingFlags};
use super::values::escape;
use super::{Failure, Outcome};
use clap::{Args, Subcommand};
use client::{Client, HeldBack, HeldBy, TenantInfo, TenantLimits};
use node::cli::setting_table::SettingTable;
use node::cli::tenant_forms::{rate_text, tenant_json};
use serde_json::{Value, json};

#[derive(Subcommand, Debug)]
pub(super) enum TenantCommand {
    /// List a queue's tenants with their backlogs, their own limits, and what holds each back
    #[command(alias = "show")]
    List {
        /// Name of the queue
        queue: String,
        /// Only this tenant
        tenant: Option<String>,
    },
    /// Give a tenant limits of its own, in place of the queue's limits for tenants; omitted ones stay as they are
    Set {
        #[command(flatten)]
        name: NameArgs,
        #[command(flatten)]
        limits: SettingFlags<TenantLimits, CHANGE>,
    },
    /// Remove a tenant's own limits
    Reset(NameArgs),
    /// End the snooze of a tenant, or of the whole queue; the snoozed messages keep their delays
    Wake {
        /// Name of the queue
        queue: String,
        /// Name of the tenant [default: the whole queue]
        tenant: Option<String>,
    },
}

#[derive(Args, Debug)]
pub(super) struct NameArgs {
    /// Name of the queue
    queue: String,
    /// Name of the tenant
    tenant: String,
}

pub(super) async fn run(client: &Client, command: TenantCommand, printer: Printer) -> Outcome {
    match command {
        TenantCommand::List { queue, tenant } => list(client, &queue, tenant, printer).await,
        TenantCommand::Set { name, limits } => {
            limit(client, name, |it| limits.apply(it), printer).await
        }
        TenantCommand::Reset(name) => {
            limit(client, name, |it| *it = TenantLimits::default(), printer).await
        }
        TenantCommand::Wake { queue, tenant } => {
            let it = client.queue(&queue);
            let before = async { it.tenant(tenant.as_deref()?).await.ok() }.await;
            it.wake(tenant.as_deref()).await?;
            let text = match &tenant {
                Some(name) if before.is_some_and(|it| it.held_back.is_none()) => {
                    format!("tenant `{name}` of queue `{queue}` was not snoozed")
                }
                Some(name) => format!("tenant `{name}` of queue `{queue}` is awake"),
                None => format!("queue `{queue}` is awake; a snoozed tenant is woken by its name"),
            };
            let text = escape(text.as_bytes());
            Ok(printer.print_result(&json!({"queue": queue, "tenant": tenant}), &text)?)
        }
    }
}

async fn list(client: &Client, queue: &str, only: Option<String>, printer: Printer) -> Outcome {
    let all = match only {
        Some(name) => vec![client.queue(queue).tenant(&name).await?],
        None => client.queue(queue).tenants().await?,
    };
    if all.is_empty() {
        return Err(Failure::Nothing(format!(
            "no tenant has messages or limits in `{queue}`; `posthaste send --tenant` names one"
        )));
    }
    let titles = ["tenant", "available", "leased", "delayed", "own limits", "held back by"];
    Ok(printer.table(&titles, all.iter().map(row))?)
}

fn row(it: &TenantInfo) -> (Value, Vec<String>) {
    let counts = [it.available, it.leased, it.delayed].map(|count| count.to_string());
    let states = [describe_limits(it.limits), it.held_back.map(describe_held_back)];
    let states = states.map(|text| text.unwrap_or_else(|| "-".to_owned()));
    let name = if it.name == it.name.trim() { it.name.clone() } else { format!("{:?}", it.name) };
    (tenant_json(it), [name].into_iter().chain(counts).chain(states).collect())
}

async fn limit(
    client: &Client,
    NameArgs { queue, tenant }: NameArgs,
    change: impl FnMut(&mut TenantLimits),
    printer: Printer,
) -> Outcome {
    let limits = client.queue(&queue).limit_tenant(&tenant, change).await?;
    let own = describe_limits(limits).unwrap_or_else(|| "no limits of its own".to_owned());
    let text = escape(format!("tenant `{tenant}` of queue `{queue}`: {own}").as_bytes());
    let mut value = json!({"queue": queue, "tenant": tenant});
    limits.add_to_json(&mut value);
    Ok(printer.print_result(&value, &text)?)
}

/// `None` if there are none.
pub(super) fn describe_limits(limits: TenantLimits) -> Option<String> {
    let leases = |max| if max == 0 { "paused".to_owned() } else { format!("{max} at once") };
    let all = [limits.concurrency.map(leases), limits.rate.map(rate_text)];
    all.into_iter().flatten().reduce(|first, second| format!("{first}, {second}"))
}

pub(super) fn describe_held_back(held: HeldBack) -> String {
    let is_rate = matches!(held.by, HeldBy::Rate | HeldBy::TenantRate);
    let what = if is_rate { "which delivers them all by" } else { "until" };
    let until = held.until.map(|it| format!(", {what} {}", format_timestamp(it)));
    format!("{}{}", held.by.description(), until.unwrap_or_default())
}
