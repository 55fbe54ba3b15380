//! The routes for the tenants of a queue, and for ending snoozes.

use super::answer::{Answer, ok};
use super::call::{Call, decode_name};
use super::settings::apply_table;
use crate::fence::run_fenced_change;
use crate::setting_table::SettingTable;
use crate::tenant_forms::tenant_json;
use client::{Queue, TenantLimits};
use serde_json::{Value, json};

const PAGE_SIZE_MAX: u32 = 1_000;

pub(super) async fn list(call: Call<'_>) -> Answer {
    let _memory = call.caller.admit_listing().await?;
    let max = call.parameters.number("max", 1..=PAGE_SIZE_MAX)?.unwrap_or(PAGE_SIZE_MAX);
    let page = call.queue.tenant_page(call.parameters.text("after"), max).await?;
    let next = page.tenants.last().filter(|_| page.has_more).map(|it| &it.name);
    ok(&json!({"tenants": Value::from_iter(page.tenants.iter().map(tenant_json)), "next": next}))
}

pub(super) async fn describe(call: Call<'_>) -> Answer {
    ok(&tenant_json(&call.queue.tenant(&decode_name(call.id)?).await?))
}

pub(super) async fn change(call: Call<'_>) -> Answer {
    call.parse(|body| apply_table(body, &mut TenantLimits::default(), &[]))?;
    limit(&call, |it| _ = apply_table(call.body, it, &[]).expect("they were applied above")).await
}

pub(super) async fn reset(call: Call<'_>) -> Answer {
    limit(&call, |it| *it = TenantLimits::default()).await
}

async fn limit(call: &Call<'_>, change: impl Fn(&mut TenantLimits)) -> Answer {
    let name = decode_name(call.id)?;
    let limit = async |queue: Queue| queue.limit_tenant(&name, &change).await;
    let mut value = json!({"tenant": name});
    run_fenced_change(call.caller, call.queue.name(), limit).await?.add_to_json(&mut value);
    ok(&value)
}

pub(super) async fn wake(call: Call<'_>) -> Answer {
    let name = call.parameters.text("tenant");
    let wake = async |queue: Queue| queue.wake(name).await;
    run_fenced_change(call.caller, call.queue.name(), wake).await?;
    ok(&json!({"tenant": name}))
}
