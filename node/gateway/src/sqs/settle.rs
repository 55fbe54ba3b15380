//! `DeleteMessage`, `ChangeMessageVisibility` and their batches: the valid entries are settled in one operation.

use super::attributes::VISIBILITY_TIMEOUT;
use crate::aws::call::{Call, Entry};
use crate::aws::error::{Error, Result};
use crate::aws::invocation::Invocation;
use crate::aws::names::Receipt;
use crate::aws::output::Output;
use client::{Description, Handle, QueueError, Refusal, Settled, Settlement};

pub(super) async fn settle<'a>(call: &Call<'a>, queue: &Description) -> Result<Output<'a>> {
    let (entries, seal) = (call.entries()?, call.token_codec(&queue.info.name));
    let is_delete = call.action.starts_with("Delete");
    let now_millis = call.gateway.now_millis();
    let mut deliveries = Vec::with_capacity(entries.len());
    let check = |entry: &Entry<'a>| {
        let handle = entry.input.required("ReceiptHandle")?;
        let settlement =
            if is_delete { Settlement::Acknowledge } else { parse_visibility_change(entry)? };
        let receipt = seal.decode_receipt(handle)?;
        check_total_visibility_timeout(receipt, settlement, now_millis)?;
        deliveries.push((receipt.handle, to_stale_tolerant_settlement(settlement)));
        Ok(handle)
    };
    let checked: Vec<Result<&str>> = entries.iter().map(check).collect();
    let mut settled = match deliveries.is_empty() {
        true => call.check_revision_is_current(queue).await.map(|()| Vec::new())?.into_iter(),
        false => match Invocation::from_call(call).filter(|_| !is_delete) {
            Some(invocation) => {
                Box::pin(change_visibility_idempotently(call, queue, invocation, deliveries))
                    .await?
            }
            None => call.queue_at_revision(queue).settle(&deliveries).await?,
        }
        .into_iter(),
    };
    let mut judge = |handle| {
        let reason = match settled.next().expect("one for each delivery") {
            Settled::Expired if queue.settings.grouped => "The receipt handle has expired.",
            Settled::Expired | Settled::Gone if !is_delete => {
                "Message does not exist or is not available for visibility timeout change."
            }
            Settled::Done | Settled::Expired | Settled::Gone => return Ok(()),
        };
        Err(Error::invalid_parameter_value("ReceiptHandle", handle, reason))
    };
    let mut results: Vec<_> = checked.into_iter().map(|it| it.and_then(&mut judge)).collect();
    if call.is_batch() {
        return Ok(call.batch_output(&entries, &results, |_, ()| {}));
    }
    results.remove(0).map(|()| call.empty_output())
}

/// Converts a settlement to one that accepts outdated handles. On Amazon's standard queues, all of a message's earlier
/// receipt handles stay valid, even after it is received again.
fn to_stale_tolerant_settlement(settlement: Settlement) -> Settlement {
    match settlement {
        Settlement::Acknowledge => Settlement::Remove,
        Settlement::Extend { lease_millis } => Settlement::Hide { millis: lease_millis },
        _ => Settlement::Hide { millis: 0 },
    }
}

/// Changes visibility timeouts at most once, so that a delayed duplicate of the call cannot undo later changes. Each
/// entry has an id of its own, so that a retry learns the outcome of each entry.
async fn change_visibility_idempotently(
    call: &Call<'_>,
    queue: &Description,
    invocation: Invocation,
    deliveries: Vec<(Handle, Settlement)>,
) -> Result<Vec<Settled>> {
    let start = |delivery: (Handle, Settlement)| {
        let millis = if let Settlement::Hide { millis } = delivery.1 { millis } else { 0 };
        let id = invocation.entry_id([delivery.0.to_string().as_bytes(), &millis.to_le_bytes()]);
        let queue = call.queue_at_revision(queue).with_idempotency_key(id);
        // Spawn the calls concurrently, so that all entries are batched into one request to the leader.
        tokio::task::spawn_local(async move { queue.settle(&[delivery]).await })
    };
    let mut settled = Vec::new();
    for task in Vec::from_iter(deliveries.into_iter().map(start)) {
        settled.push(match task.await.expect("a settlement does not panic") {
            Err(QueueError::Refused { refusal: Refusal::Repeated { .. }, .. }) => Settled::Done,
            one => one?[0],
        });
    }
    Ok(settled)
}

/// A message stays hidden for at most 12 hours from its receive, counted in whole seconds.
fn check_total_visibility_timeout(
    receipt: Receipt,
    settlement: Settlement,
    now_millis: u64,
) -> Result<()> {
    let (Settlement::Extend { lease_millis }, Some(received_millis)) =
        (settlement, receipt.received_millis)
    else {
        return Ok(());
    };
    let (seconds, max) = (lease_millis / 1_000, *VISIBILITY_TIMEOUT.range().end());
    if now_millis.saturating_sub(received_millis) / 1_000 + seconds <= max.into() {
        return Ok(());
    }
    let reason =
        format!("Total VisibilityTimeout for the message is beyond the limit [{max} seconds]");
    Err(Error::invalid_parameter_value("VisibilityTimeout", &seconds.to_string(), &reason))
}

fn parse_visibility_change(entry: &Entry<'_>) -> Result<Settlement> {
    match entry.input.number("VisibilityTimeout", VISIBILITY_TIMEOUT.range())? {
        None => Err(Error::missing("VisibilityTimeout")),
        Some(0) => Ok(Settlement::Release { delay_millis: 0 }),
        Some(seconds) => Ok(Settlement::Extend { lease_millis: u64::from(seconds) * 1_000 }),
    }
}
