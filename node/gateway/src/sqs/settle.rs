//! `DeleteMessage`, `ChangeMessageVisibility` and their batches: one settlement of the valid entries.

use super::attributes::VISIBILITY;
use super::call::{Call, Entry};
use super::error::{Error, Result};
use super::names::Receipt;
use super::output::Output;
use client::{Description, Settled, Settlement};

pub(super) async fn settle<'a>(call: &Call<'a>, queue: &Description) -> Result<Output<'a>> {
    let (entries, seal) = (call.entries()?, call.seal(&queue.info.name));
    let is_delete = call.action.starts_with("Delete");
    let now_millis = call.gateway.now_millis();
    let mut deliveries = Vec::with_capacity(entries.len());
    let check = |entry: &Entry<'a>| {
        let handle = entry.input.required("ReceiptHandle")?;
        let settlement = if is_delete { Settlement::Acknowledge } else { visibility(entry)? };
        let receipt = seal.open_receipt(handle)?;
        check_total(receipt, settlement, now_millis)?;
        deliveries.push((receipt.handle, settlement));
        Ok(handle)
    };
    let checked: Vec<Result<&str>> = entries.iter().map(check).collect();
    let mut settled = match deliveries.is_empty() {
        true => call.confirm(queue).await.map(|()| Vec::new())?.into_iter(),
        false => call.unchanged(queue).settle(&deliveries).await?.into_iter(),
    };
    let mut judge = |handle| {
        let reason = match settled.next().expect("one for each delivery") {
            Settled::Expired if queue.settings.grouped => "The receipt handle has expired.",
            Settled::Gone if !is_delete => {
                "Message does not exist or is not available for visibility timeout change."
            }
            Settled::Done | Settled::Expired | Settled::Gone => return Ok(()),
        };
        Err(Error::value("ReceiptHandle", handle, reason))
    };
    let mut results: Vec<_> = checked.into_iter().map(|it| it.and_then(&mut judge)).collect();
    if call.is_batch() {
        return Ok(call.batch_output(&entries, &results, |_, ()| {}));
    }
    results.remove(0).map(|()| call.done())
}

/// A message stays hidden for at most 12 hours from its receive, counted in whole seconds.
fn check_total(receipt: Receipt, settlement: Settlement, now_millis: u64) -> Result<()> {
    let (Settlement::Extend { lease_millis }, Some(received_millis)) =
        (settlement, receipt.received_millis)
    else {
        return Ok(());
    };
    let (seconds, max) = (lease_millis / 1_000, *VISIBILITY.range().end());
    if now_millis.saturating_sub(received_millis) / 1_000 + seconds <= max.into() {
        return Ok(());
    }
    let reason =
        format!("Total VisibilityTimeout for the message is beyond the limit [{max} seconds]");
    Err(Error::value("VisibilityTimeout", &seconds.to_string(), &reason))
}

fn visibility(entry: &Entry<'_>) -> Result<Settlement> {
    match entry.input.number("VisibilityTimeout", VISIBILITY.range())? {
        None => Err(Error::missing("VisibilityTimeout")),
        Some(0) => Ok(Settlement::Release { delay_millis: 0 }),
        Some(seconds) => Ok(Settlement::Extend { lease_millis: u64::from(seconds) * 1_000 }),
    }
}
